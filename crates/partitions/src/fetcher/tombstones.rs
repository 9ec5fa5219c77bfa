//! Asks the leader whether a follower's compacted log has missed tombstones or transaction markers.

use std::sync::Arc;

use ottla_client::ClientError;
use ottla_log::Storage;
use ottla_replica::Position;
use ottla_types::ErrorCode;

use super::FetcherTask;
use super::truncation::partition_error;
use crate::partition::{Partition, TOMBSTONES_COMPLETE_FROM, TOMBSTONES_KEPT_FROM};

type FetchedLogs<S> = Vec<(Arc<Partition<S>>, Position)>;

impl<S: Storage> FetcherTask<S> {
    /// Returns the logs that must be replicated again from their start. The others repeat their fetch.
    pub(super) async fn find_logs_with_missed_tombstones(
        &mut self,
        logs: FetchedLogs<S>,
    ) -> FetchedLogs<S> {
        let mut outdated = Vec::new();

        for (partition, sent) in logs {
            let name = partition.topic_partition();
            self.core.mark_position_changed(partition.id());

            match self.may_have_missed_tombstones(&partition, &sent).await {
                Ok(false) => partition.confirm_tombstones(self.leader),
                Ok(true) => {
                    tracing::warn!(partition = %name, "the leader may have removed tombstones that this log lacks; replicating it again");
                    outdated.push((partition, sent));
                }
                Err(error) => {
                    tracing::warn!(partition = %name, leader = %self.leader, %error, "failed to check for missed tombstones; will retry");
                    let max_backoff = self.node.config.load().replication.fetch_backoff;
                    self.core.record_failure(partition.id(), self.node.clock.now(), max_backoff);

                    // If the leader is gone, each further request would wait for its timeout.
                    break;
                }
            }
        }

        outdated
    }

    fn is_in_isr(&self, partition: &Partition<S>) -> bool {
        let image = self.node.image.load();
        let (topic, index) = partition.id();
        let state = image.topic_by_id(topic).and_then(|topic| topic.partitions.get(&index));

        state.is_some_and(|state| state.isr.contains(&self.node.id()))
    }

    async fn may_have_missed_tombstones(
        &mut self,
        partition: &Partition<S>,
        sent: &Position,
    ) -> Result<bool, ClientError> {
        // These gaps come from the source's compaction. The leader keeps its tombstones for a replica that is in sync.
        if partition.has_mirrored_batches() && self.is_in_isr(partition) {
            return Ok(false);
        }

        // The leader does not know what it has removed before its last start. The age of this log decides about that.
        let is_old = partition
            .is_older_than_delete_retention(self.node.clock.wall())
            .map_err(|code| partition_error(partition, Some(code.code())))?;
        let query = if is_old { TOMBSTONES_COMPLETE_FROM } else { TOMBSTONES_KEPT_FROM };
        let found = self.list_leader_offset(partition, sent, query).await?;

        match ErrorCode::from_code(found.error_code) {
            Some(ErrorCode::None) if found.timestamp == query => {
                Ok(sent.offset.to_wire() < found.offset)
            }
            // Kafka, or a release that does not report the offset.
            Some(ErrorCode::None | ErrorCode::UnsupportedVersion) => Ok(is_old),
            _ => Err(partition_error(partition, Some(found.error_code))),
        }
    }
}
