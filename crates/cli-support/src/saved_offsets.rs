//! Loads saved group offsets from a file, and validates them against the existing topics.
//!
//! The entire file is validated before any offset is set, since it may cover hundreds of topics and several groups.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{Client, ClientError, ClusterMetadata};

use crate::offset_reset::PartitionOffsets;
use crate::offsets_file::{Offsets, offsets_by_group, parse_rows};
use crate::text_file::{LineError, read_partition_list};
use crate::unknown_topic;

/// The offsets for each group in a file.
pub type OffsetsByGroup = BTreeMap<String, PartitionOffsets>;

/// Why a file's offsets cannot be applied.
#[derive(Debug)]
pub enum LoadOffsetsError {
    /// The file is unreadable. Holds the reason as a suffix for the file name, or an empty string if the file does not
    /// exist.
    Unreadable(String),
    /// The file has invalid lines; each message includes the file name and line number.
    Invalid(Vec<String>),
    /// The metadata request failed.
    Client(ClientError),
}

/// Loads the offsets of `groups` from a file. Also returns warnings about repeated partitions.
///
/// `named` lists the groups given on the command line; each must be in the file. If the file has no group column,
/// `named` must contain exactly one group.
pub async fn load(
    client: &Client,
    path: &str,
    groups: &[String],
    named: &[&str],
) -> Result<(OffsetsByGroup, Vec<String>), LoadOffsetsError> {
    let text = read_partition_list(path).map_err(LoadOffsetsError::Unreadable)?;
    let default_group = match named {
        [one] => Some(*one),
        _ => None,
    };
    let with_path = |error: &dyn std::fmt::Display| format!("{path}, {error}");
    let read = parse_rows(&text).and_then(|rows| offsets_by_group(rows, default_group));
    let (mut plans, duplicates) =
        read.map_err(|error| LoadOffsetsError::Invalid(vec![with_path(&error)]))?;

    let missing_groups: Vec<String> = named
        .iter()
        .filter(|group| !plans.contains_key(**group))
        .map(|group| format!("{path} has no offsets for group {group}"))
        .collect();
    if !missing_groups.is_empty() {
        return Err(LoadOffsetsError::Invalid(missing_groups));
    }

    plans.retain(|group, _| groups.contains(group));
    let unknown =
        find_unknown_partitions(client, &plans).await.map_err(LoadOffsetsError::Client)?;
    if !unknown.is_empty() {
        return Err(LoadOffsetsError::Invalid(
            unknown.iter().map(|error| with_path(error)).collect(),
        ));
    }

    let without_lines =
        |plan: Offsets| plan.into_iter().map(|(key, (offset, _line))| (key, offset)).collect();
    let offsets = plans.into_iter().map(|(group, plan)| (group, without_lines(plan))).collect();
    let warnings = duplicates.iter().map(|error| with_path(error)).collect();
    Ok((offsets, warnings))
}

/// Looks up the topics of `plans`, and returns the errors for those topics and partitions that do not exist.
async fn find_unknown_partitions(
    client: &Client,
    plans: &BTreeMap<String, Offsets>,
) -> Result<Vec<LineError>, ClientError> {
    let topics = plans.values().flat_map(|plan| plan.keys().map(|(topic, _)| topic.as_str()));
    let topics: Vec<&str> = topics.collect::<BTreeSet<&str>>().into_iter().collect();
    let metadata = client.metadata(Some(&topics), false).await?;
    if unknown_partition_errors(plans, &metadata, &[]).is_empty() {
        return Ok(Vec::new());
    }

    // Build the errors again, with suggestions. Only those need the names of all topics.
    let all = client.metadata(None, false).await?.topics;
    let names: Vec<&str> = all.iter().map(|topic| topic.name.as_str()).collect();
    Ok(unknown_partition_errors(plans, &metadata, &names))
}

/// Errors for lines that refer to unknown topics or partitions, without duplicates. `all` lists the existing topic
/// names, for suggestions.
fn unknown_partition_errors(
    plans: &BTreeMap<String, Offsets>,
    metadata: &ClusterMetadata,
    all: &[&str],
) -> Vec<LineError> {
    let mut errors = BTreeMap::new();
    let mut reported = BTreeSet::new();
    for ((topic, index), (_, line)) in plans.values().flatten() {
        let message = match metadata.topic(topic).filter(|it| !it.partitions.is_empty()) {
            None => unknown_topic(topic, all.iter().copied()),
            Some(found) if found.partition(*index).is_some() => continue,
            Some(found) => {
                let count = found.partitions.len();
                format!("{topic} has no partition {index}: it has {count}, numbered from 0")
            }
        };
        if reported.insert(message.clone()) {
            errors.insert(*line, message);
        }
    }
    errors.into_iter().map(|(line, message)| LineError::new(line, message)).collect()
}
