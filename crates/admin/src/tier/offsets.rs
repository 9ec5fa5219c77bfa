//! Looks up the offsets of partitions, including those that only tiered storage defines.

use ottla_cli_support::leader_requests::{PartitionResults, list_offsets};
use ottla_client::{Admin, OffsetSpec, TopicMetadata};
use ottla_types::{Offset, PartitionIndex, Timestamp};

/// The ListOffsets timestamps of KIP-405 and KIP-1005.
pub(super) const EARLIEST_LOCAL: OffsetSpec = OffsetSpec::At(Timestamp(-4));
pub(super) const LATEST_TIERED: OffsetSpec = OffsetSpec::At(Timestamp(-5));

/// One offset of each partition.
pub(super) struct Offsets(PartitionResults<Option<Offset>>);

impl Offsets {
    pub(super) async fn look_up(admin: &Admin, topics: &[TopicMetadata], spec: OffsetSpec) -> Self {
        Self(list_offsets(admin.client(), topics, spec, false).await)
    }

    pub(super) fn get(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<Option<Offset>, String> {
        match self.0.get(topic).and_then(|partitions| partitions.get(&partition)) {
            Some(Ok(offset)) => Ok(*offset),
            Some(Err(error)) => {
                Err(format!("failed to look up the offsets of {topic}-{partition}: {error}"))
            }
            None => Err(format!("the leader did not report the offsets of {topic}-{partition}")),
        }
    }
}
