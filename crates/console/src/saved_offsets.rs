//! Loads saved group offsets from a file, and validates them against the existing topics.
//!
//! The entire file is validated before any offset is set, since it may cover hundreds of topics and several groups.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{Client, ClientError, ClusterMetadata};

use crate::offsets_file::{Offsets, by_group, rows};
use crate::text_file::{LineError, read_text};
use crate::unknown_topic;

/// The offsets for each group in a file.
pub type Plans = BTreeMap<String, Offsets>;

/// Why a file's offsets cannot be applied.
#[derive(Debug)]
pub enum Unusable {
    /// The file is unreadable. The string is a message suffix to append to the file name.
    Unreadable(String),
    /// The file has invalid lines; each message includes the file name and line number.
    Invalid(Vec<String>),
    /// The metadata request failed.
    Client(ClientError),
}

/// Loads the offsets of `groups` from a file, along with any warnings. The file must contain every group in `named`; a
/// file without a group column applies to the single named group.
pub async fn load(
    client: &Client,
    path: &str,
    groups: &[String],
    named: &[&str],
) -> Result<(Plans, Vec<String>), Unusable> {
    let text = read_text(path).map_err(Unusable::Unreadable)?;
    let only = match named {
        [one] => Some(*one),
        _ => None,
    };
    let at = |wrong: &dyn std::fmt::Display| format!("{path}, {wrong}");
    let read = rows(&text).and_then(|rows| by_group(rows, only));
    let (mut plans, twice) = read.map_err(|wrong| Unusable::Invalid(vec![at(&wrong)]))?;
    let missing = |group: &&&str| !plans.contains_key(**group);
    let lost = named
        .iter()
        .filter(missing)
        .map(|group| format!("{path} has no offsets for group {group}"));
    let lost: Vec<String> = lost.collect();
    if !lost.is_empty() {
        return Err(Unusable::Invalid(lost));
    }
    plans.retain(|group, _| groups.contains(group));
    let topics = plans.values().flat_map(|plan| plan.keys().map(|(topic, _)| topic.as_str()));
    let topics: Vec<&str> = topics.collect::<BTreeSet<&str>>().into_iter().collect();
    let known = client.metadata(Some(&topics), false).await.map_err(Unusable::Client)?;
    if unknown(&plans, &known, &[]).is_empty() {
        return Ok((plans, twice.iter().map(|wrong| at(wrong)).collect()));
    }
    let all = client.metadata(None, false).await.map_err(Unusable::Client)?.topics;
    let all: Vec<&str> = all.iter().map(|topic| topic.name.as_str()).collect();
    Err(Unusable::Invalid(unknown(&plans, &known, &all).iter().map(|wrong| at(wrong)).collect()))
}

/// Errors for lines that refer to unknown topics or partitions, without duplicates. `all` lists the existing topic
/// names, for suggestions.
fn unknown(plans: &Plans, known: &ClusterMetadata, all: &[&str]) -> Vec<LineError> {
    let mut wrong = BTreeMap::new();
    let mut said = BTreeSet::new();
    for ((topic, index), (_, line)) in plans.values().flatten() {
        let found = known.topic(topic).map(|found| &found.partitions).filter(|it| !it.is_empty());
        let why = match found {
            None => unknown_topic(topic, all.iter().copied()),
            Some(there) if there.iter().any(|one| one.index == *index) => continue,
            Some(there) => {
                let count = there.len();
                format!("{topic} has no partition {index}: it has {count}, numbered from 0")
            }
        };
        if said.insert(why.clone()) {
            wrong.insert(*line, why);
        }
    }
    wrong.into_iter().map(|(line, why)| LineError::new(line, why)).collect()
}
