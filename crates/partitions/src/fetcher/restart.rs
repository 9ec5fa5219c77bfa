//! Restarts a follower's log after a remote segment, if the leader no longer has the next records on its disk.
//!
//! The segment's indexes are downloaded in the background. Until they arrive, the partition backs off like after any
//! fetch error, so a slow store delays no other partition.

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::Poll;

use ottla_client::ClientError;
use ottla_log::Storage;
use ottla_protocol::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_replica::Position;
use ottla_types::{LeaderEpoch, Offset};

use super::truncation::partition_error;
use super::{FetcherTask, topic_name};
use crate::directories::Truncation;
use crate::partition::Partition;

/// A failure is forgotten before the next attempt, so a lost object would always seem to be pending.
const DOWNLOADS_MAX: usize = 3;

impl<S: Storage> FetcherTask<S> {
    /// `remote` are the offsets that the leader has only in remote storage. Returns `None` if the restart is not
    /// possible yet.
    pub(super) async fn restart_after_remote(
        &mut self,
        partition: &Partition<S>,
        sent: &Position,
        remote: Range<Offset>,
    ) -> Result<Option<Truncation>, ClientError> {
        let name = partition.topic_partition();
        let found = partition.remote_storage().and_then(|(storage, log)| {
            let candidates = storage.restart_candidates(&log, remote.end)?;
            Ok((storage, log, candidates))
        });
        let Ok((storage, log, candidates)) = found else {
            if !ottla_config::TieringConfig::is_enabled(self.node.layers.load().texts()) {
                tracing::warn!(partition = %name, leader = %self.leader, "cannot replicate: the leader has the next records only in tiered storage, which this broker has not enabled");
            }
            return Ok(None);
        };

        let mut pending_downloads = 0;
        let mut epoch_ends = BTreeMap::new();
        for segment in candidates {
            let Some(last_epoch) = segment.last_epoch() else { continue };
            let leader_end = match epoch_ends.get(&last_epoch) {
                Some(known) => *known,
                None => self.fetch_leader_epoch_end(partition, sent, last_epoch).await?,
            };
            epoch_ends.insert(last_epoch, leader_end);

            let matches_leader_log =
                leader_end.is_some_and(|(epoch, end)| segment.is_within(epoch, end));
            if !matches_leader_log {
                continue;
            }

            match storage.restart_state(&log.partition, &segment) {
                Poll::Ready(Ok(state)) => {
                    tracing::info!(partition = %name, offset = %state.offset(), "restarting the log after a remote segment");
                    return Ok(Some(Truncation::RestartAfterRemote {
                        log_start: remote.start,
                        state: Box::new(state),
                    }));
                }
                // The storage logs and counts a failed download.
                Poll::Ready(Err(_)) => {}
                Poll::Pending => {
                    pending_downloads += 1;
                    if pending_downloads == DOWNLOADS_MAX {
                        break;
                    }
                }
            }
        }
        if pending_downloads > 0 {
            return Ok(None);
        }

        tracing::warn!(partition = %name, leader = %self.leader, local_log_start = %remote.end, "cannot replicate yet: no readable remote segment reaches the leader's local log");
        Ok(None)
    }

    /// The leader's largest epoch at or below `epoch`, and its end offset.
    async fn fetch_leader_epoch_end(
        &mut self,
        partition: &Partition<S>,
        sent: &Position,
        epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, ClientError> {
        let requested = OffsetForLeaderPartition {
            partition: partition.topic_partition().partition.to_wire(),
            current_leader_epoch: sent.leader_epoch.to_wire(),
            leader_epoch: epoch.to_wire(),
        };
        let topics = vec![OffsetForLeaderTopic {
            topic: topic_name(partition),
            partitions: vec![requested],
        }];
        let request = OffsetForLeaderEpochRequest { replica_id: self.node.id().to_wire(), topics };
        let response = self.send(&request).await?;
        match response.topics.first().and_then(|topic| topic.partitions.first()) {
            Some(found) if found.error_code == 0 => {
                Ok(LeaderEpoch::from_wire(found.leader_epoch)
                    .zip(Offset::from_wire(found.end_offset)))
            }
            found => Err(partition_error(partition, found.map(|it| it.error_code))),
        }
    }
}
