//! Describes a topic: its config overrides, its partitions and their log offsets.

use std::collections::BTreeMap;

use ottla_client::{
    Admin, BrokerError, ConfigResource, ConfigSource, OffsetAt, OffsetSpec, PartitionMetadata,
    ResourceType,
};
use ottla_types::{ErrorCode, PartitionIndex};
use serde::Serialize;

use super::require_topic;
use crate::partitions::raw_ids;
use crate::{Failure, Reporter};

/// The description of a topic.
#[derive(Debug, Serialize)]
pub struct TopicReport {
    /// The topic name.
    pub name: String,
    /// The topic ID.
    pub id: String,
    /// Whether it is an internal topic, such as `__consumer_offsets`.
    pub internal: bool,
    /// The configs that are set on the topic; `None` if the user may not read them.
    pub configs: Option<BTreeMap<String, Option<String>>>,
    /// All its partitions.
    pub partitions: Vec<PartitionReport>,
}

/// The replicas and log offsets of one partition.
#[derive(Debug, Serialize)]
pub struct PartitionReport {
    /// The partition index.
    pub partition: u32,
    /// The leader's broker ID; `None` if the partition is offline.
    pub leader: Option<u32>,
    /// The broker IDs of the replicas, with the preferred leader first.
    pub replicas: Vec<u32>,
    /// The in-sync replicas.
    pub isr: Vec<u32>,
    /// The offline replicas.
    pub offline: Vec<u32>,
    /// The log start offset, if [`add_log_offsets`] found it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_offset: Option<u64>,
    /// The latest offset, if [`add_log_offsets`] found it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_offset: Option<u64>,
}

/// Describes a topic, without log offsets.
pub async fn describe_topic(
    admin: &Admin,
    name: &str,
    reporter: &dyn Reporter,
) -> Result<TopicReport, Failure> {
    let topic = require_topic(admin, name).await?;
    let configs = config_overrides(admin, name, reporter).await?;

    Ok(TopicReport {
        name: name.to_owned(),
        id: topic.id.to_string(),
        internal: topic.internal,
        configs,
        partitions: topic.partitions.iter().map(partition_report).collect(),
    })
}

/// The configs that are set on the topic; `None`, after a warning, if the user may not read them.
async fn config_overrides(
    admin: &Admin,
    name: &str,
    reporter: &dyn Reporter,
) -> Result<Option<BTreeMap<String, Option<String>>>, Failure> {
    let resource = ConfigResource::new(ResourceType::Topic, name);
    let configs = match admin.describe_configs(&resource, None, false).await {
        Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
            reporter.warn(&format!("showing the configs requires DescribeConfigs on topic {name}"));
            return Ok(None);
        }
        configs => configs?,
    };

    let overrides = configs.into_iter().filter(|entry| entry.source == ConfigSource::Topic);
    Ok(Some(overrides.map(|entry| (entry.name, entry.value)).collect()))
}

fn partition_report(partition: &PartitionMetadata) -> PartitionReport {
    PartitionReport {
        partition: partition.index.0,
        leader: partition.leader.map(|id| id.0),
        replicas: raw_ids(&partition.replicas),
        isr: raw_ids(&partition.isr),
        offline: raw_ids(&partition.offline),
        start_offset: None,
        end_offset: None,
    }
}

/// Fetches the start and end offsets. Those of a partition whose lookup fails stay `None`.
pub async fn add_log_offsets(admin: &Admin, topic: &mut TopicReport) -> Result<(), Failure> {
    let indexes = Vec::from_iter(topic.partitions.iter().map(|it| PartitionIndex(it.partition)));
    let starts = admin.list_offsets(&topic.name, &indexes, OffsetSpec::Earliest).await?;
    let ends = admin.list_offsets(&topic.name, &indexes, OffsetSpec::Latest).await?;

    for partition in &mut topic.partitions {
        let index = PartitionIndex(partition.partition);
        partition.start_offset = starts.get(&index).and_then(raw_offset);
        partition.end_offset = ends.get(&index).and_then(raw_offset);
    }
    Ok(())
}

fn raw_offset(lookup: &Result<OffsetAt, BrokerError>) -> Option<u64> {
    let offset = lookup.as_ref().ok()?.offset?;
    Some(offset.0)
}
