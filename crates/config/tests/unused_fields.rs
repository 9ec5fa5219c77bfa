//! Checks that the broker's source code reads every field of the typed configuration, so that every key documented as
//! supported has an effect. A key that has none must be marked `no_effect` or `not_implemented` in the table.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this test reads other crates' source files, which the crate itself never does"
)]

use std::fs;
use std::path::{Path, PathBuf};

/// Fields that are deliberately not read through the typed configuration.
const UNREAD_FIELDS: [&str; 1] = [
    // The controller looks up this key directly for each topic.
    "unclean_leader_election",
];

fn crates_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Appends the contents of all Rust files under a directory to `all`.
fn append_sources(dir: &Path, all: &mut String) {
    for entry in fs::read_dir(dir).expect("the crate directory must exist").flatten() {
        let path = entry.path();
        if path.is_dir() {
            append_sources(&path, all);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            all.push_str(&fs::read_to_string(path).unwrap_or_default());
        }
    }
}

/// The names of all public struct fields in `text`.
fn public_fields(text: &str) -> Vec<&str> {
    text.lines()
        .filter_map(|line| line.strip_prefix("    pub ")?.split_once(':'))
        .map(|(name, _)| name)
        .filter(|name| name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_'))
        .collect()
}

#[test]
fn every_config_field_is_read_by_the_broker() {
    let (mut config_sources, mut consumer_sources) = (String::new(), String::new());
    append_sources(&crates_dir().join("config/src/broker"), &mut config_sources);
    let broker_crates =
        ["node-context", "partitions", "coordinator-service", "metadata-service", "telemetry"];
    for crate_name in broker_crates.into_iter().chain(["broker", "server", "admin", "cli"]) {
        append_sources(&crates_dir().join(crate_name).join("src"), &mut consumer_sources);
    }
    let is_read = |name: &str| {
        let is_word_boundary =
            |rest: &str| !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_');
        consumer_sources.split(&format!(".{name}")).skip(1).any(is_word_boundary)
    };
    let all = public_fields(&config_sources);
    assert!(all.len() > 100, "only {} fields were found", all.len());
    let mut unread: Vec<&str> = all.into_iter().filter(|name| !is_read(name)).collect();
    unread.sort_unstable();
    assert_eq!(unread, UNREAD_FIELDS, "fields that are never read");
}
