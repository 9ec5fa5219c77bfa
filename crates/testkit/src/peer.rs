//! Third-party programs (peers), which may be missing on a developer's machine but not in CI.

use std::path::PathBuf;
use std::sync::OnceLock;

static OVERRIDE: OnceLock<PathBuf> = OnceLock::new();

/// Whether this process runs in CI, according to the `CI` environment variable.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|v| v == "true" || v == "1")
}

/// Sets the peers directory for the rest of this process; only the first call has an effect.
pub fn set_peers_dir(dir: PathBuf) {
    OVERRIDE.get_or_init(|| dir);
}

/// The directory to which `cargo xtask peers` downloads the peers: `OTTLA_PEERS`, or `peers` in the target directory.
pub fn peers_dir() -> PathBuf {
    let configured = std::env::var_os("OTTLA_PEERS").filter(|p| !p.is_empty()).map(PathBuf::from);
    OVERRIDE
        .get()
        .cloned()
        .or(configured)
        .unwrap_or_else(|| crate::binary::target_dir().join("peers"))
}

/// A path below [`peers_dir`], whose first component is the name of a peer.
///
/// # Panics
/// Panics if the running suite does not list that peer in `OTTLA_ALLOWED_PEERS`. Otherwise the test would depend on
/// what other suites have fetched.
pub fn peer_path(path: &str) -> PathBuf {
    if let Ok(allowed) = std::env::var("OTTLA_ALLOWED_PEERS") {
        let peer = path.split('/').next().unwrap_or_default();
        assert!(
            is_listed(&allowed, peer),
            "this test needs a suite that lists peer {peer}; see xtask/src/test/suites/table.rs"
        );
    }
    peers_dir().join(path)
}

/// Prints that `test` is skipped because `peer` is missing.
///
/// # Panics
/// Panics in CI, where all peers must be installed. The exception is a peer that xtask listed in `OTTLA_UNREACHABLE`
/// because it could not be fetched, which xtask reports itself.
pub fn report_skip(test: &str, peer: &str, reason: &str) {
    let unreachable = std::env::var("OTTLA_UNREACHABLE").unwrap_or_default();
    let may_skip = !is_ci() || is_listed(&unreachable, peer);
    assert!(may_skip, "{test}: peer {peer} is missing in CI: {reason}");
    eprintln!("SKIPPED {test}: no {peer}: {reason}; `cargo xtask peers {peer}` fetches it");
}

fn is_listed(list: &str, peer: &str) -> bool {
    list.split(',').any(|name| name == peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_peer_names_match() {
        for (list, peer, expected) in [
            ("", "node", false),
            ("node", "node", true),
            ("go,python", "python", true),
            ("python-old", "python", false),
            ("python", "python-old", false),
        ] {
            assert_eq!(is_listed(list, peer), expected, "{peer} in {list:?}");
        }
    }
}
