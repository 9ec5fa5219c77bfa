//! Third-party programs (peers), which may be missing on a developer's machine but not in CI.

use std::path::PathBuf;
use std::sync::OnceLock;

static CHOSEN: OnceLock<PathBuf> = OnceLock::new();

/// Whether this process runs in CI, according to the `CI` environment variable.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|v| v == "true" || v == "1")
}

/// Sets the peers directory for the rest of this process; only the first call has an effect.
pub fn use_peers(folder: PathBuf) {
    CHOSEN.get_or_init(|| folder);
}

/// The directory to which `cargo xtask peers` downloads the peers: `OTTLA_PEERS`, or `peers` in the target directory.
pub fn peers_folder() -> PathBuf {
    let chosen = std::env::var_os("OTTLA_PEERS").filter(|p| !p.is_empty());
    chosen.map_or_else(|| crate::binary::target_folder().join("peers"), PathBuf::from)
}

/// Prints that `test` is skipped because `peer` is missing.
///
/// # Panics
/// In CI, where a missing peer is a failure, unless its registry was unreachable; xtask lists those peers in
/// `OTTLA_UNREACHABLE`.
pub fn note_skip(test: &str, peer: &str, why: &str) {
    let unreachable = std::env::var("OTTLA_UNREACHABLE").unwrap_or_default();
    let excused = !is_ci() || is_named(&unreachable, peer);
    assert!(excused, "{test}: peer {peer} is missing in CI: {why}");
    eprintln!("SKIPPED {test}: no {peer}: {why}; `cargo xtask peers {peer}` fetches it");
}

fn is_named(list: &str, peer: &str) -> bool {
    list.split(',').any(|name| name == peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_are_excused() {
        for (list, peer, expected) in [
            ("", "node", false),
            ("node", "node", true),
            ("go,python", "python", true),
            ("python-old", "python", false),
            ("python", "python-old", false),
        ] {
            assert_eq!(is_named(list, peer), expected, "{peer} in {list:?}");
        }
    }
}
