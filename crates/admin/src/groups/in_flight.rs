//! Releases or archives an in-flight record of a share group.

use std::fmt;

use ottla_client::{Admin, ClientError};
use ottla_types::{ErrorCode, Offset, PartitionIndex};

use super::add_group_hint;
use crate::topics::{requested_partitions, require_topic};
use crate::{Exit, Failure};

/// A record in a share-partition. It is displayed as `offset 7 of orders-0`.
#[derive(Clone, Copy, Debug)]
pub struct ShareRecord<'a> {
    /// The share group ID.
    pub group: &'a str,
    /// The topic name.
    pub topic: &'a str,
    /// The partition index.
    pub partition: PartitionIndex,
    /// The record's offset.
    pub offset: Offset,
}

/// What to do with an in-flight record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordAction {
    /// Makes the record available for redelivery.
    Release,
    /// Never delivers the record to the group again.
    Archive,
}

impl ShareRecord<'_> {
    /// Fails unless the group and the partition exist, and the group has consumed from the partition.
    pub async fn require_share_partition(self, admin: &Admin) -> Result<(), Failure> {
        let Self { group, topic, partition, .. } = self;
        if admin.describe_share_group(group).await?.is_none() {
            let failure =
                Failure::new(Exit::NotFound, format!("share group {group} does not exist"));
            return Err(add_group_hint(admin, group, failure).await);
        }

        requested_partitions(&require_topic(admin, topic).await?, &[partition.0])?;

        let offsets = admin.share_group_offsets(group).await?;
        if !offsets.contains_key(&(topic.to_owned(), partition)) {
            let message = format!("group {group} has not consumed from {topic}-{partition}");
            return Err(Failure::new(Exit::NotFound, message));
        }
        Ok(())
    }

    /// Releases or archives the record. Fails if it is not in flight, or its leader is not an Ottla broker.
    pub async fn apply(self, admin: &Admin, action: RecordAction) -> Result<(), Failure> {
        let record = (self.topic, self.partition, self.offset);
        let archive = action == RecordAction::Archive;
        let result = admin.release_or_archive_record(self.group, record, archive).await;
        result.map_err(|error| self.explain(error))
    }

    fn explain(self, error: ClientError) -> Failure {
        let Self { group, topic, partition, .. } = self;
        match error.code() {
            Some(ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch) => {
                let message = format!(
                    "the leader of {topic}-{partition} is not an Ottla broker and does not support this operation"
                );
                Failure::new(Exit::Failed, message)
            }
            Some(ErrorCode::InvalidRecordState) => {
                let hint = format!(
                    "Run `ottla group describe {group}` to see the oldest in-flight record."
                );
                Failure::new(Exit::NotFound, format!("{self} is not in flight")).with_hint(hint)
            }
            _ => error.into(),
        }
    }
}

impl fmt::Display for ShareRecord<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {} of {}-{}", self.offset, self.topic, self.partition)
    }
}
