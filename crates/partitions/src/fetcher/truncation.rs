//! Truncates a follower's log when it does not match the leader's. After a leader change, records that were never
//! committed are removed. After a long absence the leader may have deleted the records that the follower needs next, in
//! which case the log is fully truncated and restarts at the leader's log start offset.

use std::sync::Arc;

use ottla_client::{BrokerError, ClientError};
use ottla_log::Storage;
use ottla_protocol::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::list_offsets_response::ListOffsetsPartitionResponse;
use ottla_record::BatchHeader;
use ottla_replica::{EpochEnd, Position};
use ottla_sys::blocking::on_blocking_thread;
use ottla_types::{ErrorCode, LeaderEpoch, Offset};

use super::{FetchOutcome, FetcherTask, topic_name};
use crate::directories::{Truncation, Truncations};
use crate::partition::{LeaderFetchResponse, Partition};

/// Special ListOffsets timestamps.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;

/// A tiered partition stays out of range for as long as the store is down, and each attempt takes four round trips. The
/// fetcher's other partitions wait for at most this many attempts.
const TIERED_ATTEMPTS_MAX: usize = 8;

impl<S: Storage> FetcherTask<S> {
    /// Truncates logs to the point where they diverge from the leader's (KIP-101, KIP-279).
    pub(super) async fn truncate_diverged(
        &mut self,
        diverged: Vec<(Arc<Partition<S>>, Position, Option<EpochEnd>)>,
    ) {
        let truncations = diverged.into_iter().filter_map(|(partition, sent, epoch_end)| {
            let to = match epoch_end {
                Some(epoch_end) => partition.truncation_point(epoch_end)?,
                None => sent.log_start,
            };
            Some((partition, sent, Truncation::To(to)))
        });
        let truncations = truncations.collect();
        self.truncate_logs(truncations).await;
    }

    /// Fully truncates logs, restarts them at the first fetched offset and appends the fetched records; see
    /// [`FetchOutcome::RestartAt`].
    pub(super) async fn restart_logs(
        &mut self,
        to_restart: Vec<(Arc<Partition<S>>, Position, Offset, LeaderFetchResponse)>,
        gap_epochs: &[(LeaderEpoch, Offset)],
    ) -> Vec<Arc<Partition<S>>> {
        let truncations = to_restart.iter().map(|(partition, sent, first, _)| {
            (partition.clone(), *sent, Truncation::FullyAndStartAt(*first))
        });
        self.truncate_logs(truncations.collect()).await;
        let mut appended = Vec::new();
        for (partition, sent, first, fetched) in to_restart {
            // A mirror that has missed a cut restarts before the response, which would then leave a gap.
            let base = BatchHeader::parse(&fetched.records).map(|header| header.base_offset);
            if first < sent.offset && !base.is_ok_and(|base| base <= first) {
                continue;
            }

            let at = Position { offset: first, ..sent };
            if let FetchOutcome::Appended = self.append(&partition, &at, fetched, gap_epochs) {
                appended.push(partition);
            }
        }
        appended
    }

    /// Requests the leader's log start and end offsets, and truncates the local logs to match.
    pub(super) async fn handle_out_of_range(
        &mut self,
        out_of_range: Vec<(Arc<Partition<S>>, Position)>,
    ) {
        let (mut tiered, untiered): (Vec<_>, Vec<_>) =
            out_of_range.into_iter().partition(|(partition, _)| partition.is_tiered());

        // The others are fetched again at once, and take turns.
        if let Some(first) =
            self.out_of_range_rounds.wrapping_mul(TIERED_ATTEMPTS_MAX).checked_rem(tiered.len())
        {
            tiered.rotate_left(first);
            self.out_of_range_rounds = self.out_of_range_rounds.wrapping_add(1);
        }
        tiered.truncate(TIERED_ATTEMPTS_MAX);

        let mut truncations = Vec::new();
        for (partition, sent) in untiered.into_iter().chain(tiered) {
            // Back off first, so that two logs that never converge do not keep both brokers busy.
            let key = (partition.topic_id(), partition.topic_partition().partition);
            let max_backoff = self.node.config.load().replication.fetch_backoff;
            self.core.record_failure(key, self.node.clock.now(), max_backoff);

            match self.truncation_for_out_of_range(&partition, &sent).await {
                Ok(truncation) => truncations.extend(truncation.map(|it| (partition, sent, it))),
                Err(error) => {
                    let partition = partition.topic_partition();
                    tracing::warn!(%partition, leader = %self.leader, %error, "failed to list the leader's offsets");
                }
            }
        }

        self.truncate_logs(truncations).await;
    }

    async fn truncation_for_out_of_range(
        &mut self,
        partition: &Partition<S>,
        sent: &Position,
    ) -> Result<Option<Truncation>, ClientError> {
        let end = self.fetch_leader_offset(partition, sent, LATEST).await?;
        if end < sent.offset {
            return Ok(Some(Truncation::To(end)));
        }
        let local_start = self.fetch_leader_offset(partition, sent, EARLIEST_LOCAL).await?;
        if local_start <= sent.offset {
            return Ok(Some(Truncation::RebuildEpochs));
        }
        // The leader's word decides whether records are in remote storage, because this broker's metadata may lag.
        let start = self.fetch_leader_offset(partition, sent, EARLIEST).await?;
        if local_start <= start {
            return Ok(Some(Truncation::FullyAndStartAt(start)));
        }
        self.restart_after_remote(partition, sent, start..local_start).await
    }

    async fn fetch_leader_offset(
        &mut self,
        partition: &Partition<S>,
        sent: &Position,
        timestamp: i64,
    ) -> Result<Offset, ClientError> {
        let found = self.list_leader_offset(partition, sent, timestamp).await?;

        match Offset::from_wire(found.offset) {
            Some(offset) if found.error_code == 0 => Ok(offset),
            _ => Err(partition_error(partition, Some(found.error_code))),
        }
    }

    pub(super) async fn list_leader_offset(
        &mut self,
        partition: &Partition<S>,
        sent: &Position,
        timestamp: i64,
    ) -> Result<ListOffsetsPartitionResponse, ClientError> {
        let index = partition.topic_partition().partition.to_wire();
        let request_partition = ListOffsetsPartition {
            partition_index: index,
            current_leader_epoch: sent.leader_epoch.to_wire(),
            timestamp,
        };
        let topic =
            ListOffsetsTopic { name: topic_name(partition), partitions: vec![request_partition] };
        let request = ListOffsetsRequest {
            replica_id: self.node.id().to_wire(),
            topics: vec![topic],
            ..Default::default()
        };
        let response = self.send(&request).await?;
        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        found.cloned().ok_or_else(|| partition_error(partition, None))
    }

    async fn truncate_logs(&mut self, mut truncations: Truncations<S>) {
        if truncations.is_empty() {
            return;
        }

        // Compaction has removed the values that the truncated records had replaced, and only the leader still has them.
        for (partition, sent, truncation) in &mut truncations {
            if let Truncation::To(to) = truncation
                && *to < sent.offset
                && partition.may_be_compacted_beyond(*to)
            {
                *to = sent.log_start.min(*to);
            }
        }

        let keys: Vec<_> = truncations.iter().map(|(partition, ..)| partition.id()).collect();
        let directories = self.directories.clone();
        let truncate = move || directories.truncate_logs(truncations);
        let failed = tokio::task::spawn_blocking(|| on_blocking_thread(truncate)).await;
        // Have the next Fetch reread these positions. A failed log has no position, so it is omitted.
        keys.into_iter().for_each(|key| self.core.mark_position_changed(key));
        let max_backoff = self.node.config.load().replication.fetch_backoff;
        match failed {
            Ok(failed) => {
                failed.iter().for_each(|it| {
                    self.core.record_failure(it.id(), self.node.clock.now(), max_backoff)
                });
            }
            Err(error) => tracing::error!(%error, "failed to truncate logs"),
        }
    }
}

/// The error for a response that lacks the partition or has this error code for it.
pub(super) fn partition_error<S: Storage>(
    partition: &Partition<S>,
    code: Option<i16>,
) -> ClientError {
    let code = code.and_then(ErrorCode::from_code).unwrap_or(ErrorCode::UnknownServerError);
    BrokerError { what: partition.topic_partition().to_string(), code, message: None }.into()
}
