//! The health and the reassignments of partitions.

mod list;

use std::collections::BTreeMap;

use ottla_client::{
    Admin, ClientError, ClusterMetadata, PartitionMetadata, Reassignment, TopicMetadata,
    TopicPartition,
};
use ottla_types::NodeId;

pub use self::list::{PartitionFilter, PartitionList, PartitionRow, list_partitions};
use crate::suggest::with_suggestion;
use crate::{Exit, Failure};

/// Whether the partition has a leader and all its replicas are in sync, ignoring replicas that a reassignment is
/// adding.
pub fn is_healthy(partition: &PartitionMetadata, moving: Option<&Reassignment>) -> bool {
    let adding = moving.map(|moving| moving.adding.as_slice()).unwrap_or_default();
    let in_sync = |id: &NodeId| partition.isr.contains(id) || adding.contains(id);
    partition.leader.is_some() && partition.replicas.iter().all(in_sync)
}

/// Ongoing reassignments by partition; empty if the broker does not support listing them.
pub async fn fetch_reassignments(
    admin: &Admin,
) -> Result<BTreeMap<TopicPartition, Reassignment>, ClientError> {
    let moving = match admin.list_reassignments(None).await {
        Err(ClientError::Unsupported { .. }) => Vec::new(),
        other => other?,
    };
    Ok(moving.into_iter().map(|moving| (moving.partition.clone(), moving)).collect())
}

/// The named topics, or all topics if `names` is empty, sorted by name.
pub(crate) fn select_topics<'m>(
    metadata: &'m ClusterMetadata,
    names: &[String],
) -> Result<Vec<&'m TopicMetadata>, Failure> {
    let mut topics = Vec::new();
    for name in names {
        topics.push(find_topic(metadata, name)?);
    }
    if names.is_empty() {
        topics.extend(&metadata.topics);
    }

    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

/// If the topic does not exist, the failure suggests a similar name.
pub(crate) fn find_topic<'m>(
    metadata: &'m ClusterMetadata,
    name: &str,
) -> Result<&'m TopicMetadata, Failure> {
    metadata.topic(name).ok_or_else(|| {
        let all = metadata.topics.iter().map(|topic| topic.name.as_str());
        let failure = Failure::new(Exit::NotFound, format!("topic {name} does not exist"));
        with_suggestion(name, all, failure)
    })
}

/// Broker IDs as they appear in a serialized result.
pub(crate) fn raw_ids(ids: &[NodeId]) -> Vec<u32> {
    ids.iter().map(|id| id.0).collect()
}
