//! After a failure: reports which topics of a command do not exist, and suggests similar names.
//!
//! Kafka's tools often print only "this server does not host this topic-partition", which does not help with a file of
//! hundreds of topics. The hints go to stderr, so that stdout stays the same for scripts.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::Client;
use ottla_console::unknown_topic;

use crate::output::print_error;

/// Prints a hint for each of these topics that does not exist. A name may be followed by a colon and partitions.
pub(crate) async fn hint_missing<'a>(client: &Client, topics: impl IntoIterator<Item = &'a str>) {
    let names = topics.into_iter().map(|name| name.split(':').next().unwrap_or(name));
    let names: BTreeSet<&str> = names.filter(|name| is_name(name)).collect();
    if names.is_empty() {
        return;
    }
    let asked = tokio::time::timeout(PATIENCE, client.metadata(None, false)).await;
    let Ok(Ok(metadata)) = asked else { return };
    let there = || metadata.topics.iter().map(|topic| topic.name.as_str());
    let mut missing = names.into_iter().filter(|name| there().all(|known| known != *name));
    for name in missing.by_ref().take(SHOWN_MAX) {
        print_error(&format!("Hint: {}", unknown_topic(name, there())));
    }
    match missing.count() {
        0 => {}
        more => print_error(&format!("Hint: {more} more topics do not exist")),
    }
}

/// Whether a string is a topic name rather than a regular expression.
fn is_name(text: &str) -> bool {
    let plain = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    !text.is_empty() && text.chars().all(plain)
}

/// Timeout of the Metadata request; if it expires, no hint is printed.
const PATIENCE: Duration = Duration::from_secs(1);
/// Maximum number of topics that are reported.
const SHOWN_MAX: usize = 20;
