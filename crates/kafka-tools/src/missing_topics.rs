//! After a failure: reports which topics of a command do not exist, and suggests similar names.
//!
//! Kafka's tools often print only "this server does not host this topic-partition", which does not help with a file of
//! hundreds of topics. The hints go to stderr, so that stdout stays the same for scripts.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_cli_support::unknown_topic;
use ottla_client::Client;

use crate::output::print_error;

/// Prints a hint for each of these topics that does not exist. A partition suffix, as in `orders:0,1`, is ignored.
pub(crate) async fn hint_missing_topics<'a>(
    client: &Client,
    topics: impl IntoIterator<Item = &'a str>,
) {
    let names = topics.into_iter().map(|name| name.split(':').next().unwrap_or(name));
    let names: BTreeSet<&str> = names.filter(|name| is_topic_name(name)).collect();
    if names.is_empty() {
        return;
    }

    let response = tokio::time::timeout(METADATA_TIMEOUT, client.metadata(None, false)).await;
    let Ok(Ok(metadata)) = response else { return };

    let existing = || metadata.topics.iter().map(|topic| topic.name.as_str());
    let mut missing = names.into_iter().filter(|name| existing().all(|known| known != *name));
    for name in missing.by_ref().take(MAX_HINTS) {
        print_error(&format!("Hint: {}", unknown_topic(name, existing())));
    }

    match missing.count() {
        0 => {}
        more => print_error(&format!("Hint: {more} more topics do not exist")),
    }
}

/// Whether a string is a topic name rather than a regular expression.
fn is_topic_name(text: &str) -> bool {
    let is_legal = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    !text.is_empty() && text.chars().all(is_legal)
}

/// Timeout of the Metadata request; if it expires, no hint is printed.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of topics that are reported.
const MAX_HINTS: usize = 20;
