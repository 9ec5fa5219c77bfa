//! Deletes the oldest records of a topic.

use std::collections::BTreeMap;

use ottla_auth::Operation;
use ottla_cli_support::offset_reset::{LeaderlessPolicy, lookup_offsets};
use ottla_client::{Admin, BrokerError, ConfigResource, OffsetSpec, ResourceType};
use ottla_protocol::{MetadataRequest, metadata_request::MetadataRequestTopic};
use ottla_types::{ErrorCode, Offset, PartitionIndex, Timestamp};

use super::{requested_partitions, require_topic};
use crate::{Failure, Reporter};

const ONLY_COMPACTED: &str = "cleanup.policy does not include delete";

/// The records to delete from some partitions of a topic.
#[derive(Debug)]
pub struct TrimPlan {
    topic: String,
    partitions: Vec<(String, PartitionIndex)>,
    /// The offset before which to delete in each partition; `None` for all records.
    targets: BTreeMap<PartitionIndex, Option<Offset>>,
}

impl TrimPlan {
    /// Plans to delete the records before `offset`. With `None`, it deletes all that exist when it is executed.
    /// An empty `partitions` selects all partitions.
    pub async fn before_offset(
        admin: &Admin,
        topic: &str,
        partitions: &[u32],
        offset: Option<Offset>,
    ) -> Result<Self, Failure> {
        let mut plan = Self::without_targets(admin, topic, partitions).await?;
        plan.targets = plan.partitions.iter().map(|(_, index)| (*index, offset)).collect();
        Ok(plan)
    }

    /// Plans to delete the records that exist now, and to keep those that are produced later. An empty `partitions`
    /// selects all partitions.
    pub async fn existing_records(
        admin: &Admin,
        topic: &str,
        partitions: &[u32],
    ) -> Result<Self, Failure> {
        let mut plan = Self::without_targets(admin, topic, partitions).await?;
        plan.look_up_targets(admin, OffsetSpec::Latest).await?;
        Ok(plan)
    }

    /// Stops at the first record at or after `time` instead, in the partitions that have one.
    pub async fn stop_at_time(&mut self, admin: &Admin, time: Timestamp) -> Result<(), Failure> {
        self.look_up_targets(admin, OffsetSpec::At(time)).await
    }

    /// The number of partitions to trim.
    pub fn partition_count(&self) -> usize {
        self.targets.len()
    }

    /// Deletes the records, and reports the new log start offsets. Returns a failure for each rejected partition.
    pub async fn execute(
        &self,
        admin: &Admin,
        reporter: &dyn Reporter,
    ) -> Result<Vec<Failure>, Failure> {
        let Self { topic, targets, .. } = self;

        let mut failures = Vec::new();
        for (index, result) in admin.delete_records(topic, targets).await? {
            match result {
                Ok(start) => {
                    reporter.info(&format!("{topic}-{index}: log start offset is now {start}"));
                }
                Err(mut rejection) => {
                    // The response has no message, and the error code has only this cause.
                    if rejection.code == ErrorCode::PolicyViolation {
                        rejection.message = Some(ONLY_COMPACTED.to_owned());
                    }
                    failures.push(rejection.into());
                }
            }
        }
        Ok(failures)
    }

    /// The partitions' errors that [`Self::execute`] would get. DeleteRecords cannot validate without deleting.
    pub async fn predict_failures(
        &self,
        admin: &Admin,
        reporter: &dyn Reporter,
    ) -> Result<Vec<Failure>, Failure> {
        let Self { topic, targets, .. } = self;
        if !may_delete(admin, topic).await? {
            let what = format!("records of {topic} (requires Delete on topic {topic})");
            return Err(BrokerError {
                what,
                code: ErrorCode::TopicAuthorizationFailed,
                message: None,
            }
            .into());
        }

        let resource = ConfigResource::new(ResourceType::Topic, topic.as_str());
        let configs = match admin.describe_configs(&resource, None, false).await {
            Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                reporter.warn(&format!(
                    "checking cleanup.policy requires DescribeConfigs on topic {topic}"
                ));
                Vec::new()
            }
            configs => configs?,
        };

        let config =
            |name| configs.iter().find(|it| it.name == name).and_then(|it| it.value.as_deref());
        let is_only_compacted = config("cleanup.policy")
            .is_some_and(|it| it.contains("compact") && !it.contains("delete"));
        // A topic that is being restored can skip records that it has not imported yet.
        let is_restoring = config("ottla.tier.source").is_some_and(|source| !source.is_empty());

        let partitions = Vec::from_iter(targets.keys().copied());
        let mut failures = Vec::new();

        for (index, end) in admin.list_offsets(topic, &partitions, OffsetSpec::Latest).await? {
            let before = targets.get(&index).copied().flatten();
            let rejection = |code, message| BrokerError {
                what: format!("records of {topic}-{index}"),
                code,
                message: Some(message),
            };

            let error = match end.map(|end| end.offset.unwrap_or_default()) {
                Err(error) => error,
                Ok(end) if before.is_some_and(|before| before > end) && !is_restoring => {
                    rejection(ErrorCode::OffsetOutOfRange, format!("the log ends at offset {end}"))
                }
                Ok(_) if is_only_compacted => {
                    rejection(ErrorCode::PolicyViolation, ONLY_COMPACTED.to_owned())
                }
                Ok(_) => continue,
            };
            failures.push(error.into());
        }
        Ok(failures)
    }

    async fn without_targets(
        admin: &Admin,
        topic: &str,
        partitions: &[u32],
    ) -> Result<Self, Failure> {
        let indexes = requested_partitions(&require_topic(admin, topic).await?, partitions)?;
        let partitions = indexes.into_iter().map(|index| (topic.to_owned(), index)).collect();
        Ok(Self { topic: topic.to_owned(), partitions, targets: BTreeMap::new() })
    }

    async fn look_up_targets(&mut self, admin: &Admin, spec: OffsetSpec) -> Result<(), Failure> {
        let offsets = lookup_offsets(admin, &self.partitions, spec, LeaderlessPolicy::Fail).await?;
        for ((_, index), offset) in offsets {
            self.targets.insert(index, Some(offset));
        }
        Ok(())
    }
}

async fn may_delete(admin: &Admin, topic: &str) -> Result<bool, Failure> {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic { name: Some(topic.into()), ..Default::default() }]),
        allow_auto_topic_creation: false,
        include_topic_authorized_operations: true,
        ..MetadataRequest::default()
    };
    let response = admin.client().send_to_any_broker(&request).await?;

    // A broker that does not report the operations returns a negative number.
    let operations = response.topics.first().map_or(-1, |topic| topic.topic_authorized_operations);
    Ok(operations < 0 || operations & (1 << Operation::Delete.code()) != 0)
}
