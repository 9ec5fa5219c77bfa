//! A read-only partition, whose records are another cluster's remote segments, and its change to a writable one.

use std::sync::Arc;

use ottla_log::{AppendOrigin, LogError, RestartState, Storage};
use ottla_record::TransactionMarker;
use ottla_tier::{FIRST_OWN_EPOCH, Mode};
use ottla_types::{ErrorCode, Offset, ProducerEpoch, WallTime};

use super::append::notify_followers;
use super::{ANY_EPOCH, Partition, PartitionConfig, leader_replica};
use crate::error_code;
use crate::rejection::Rejection;

impl PartitionConfig {
    pub(super) fn is_read_only(&self) -> bool {
        self.tiering.is_some_and(|it| it.policy.mode == Mode::ReadOnly)
    }
}

pub(super) fn read_only_rejection() -> Rejection {
    let text =
        "the topic is read-only, because ottla.tier.source is set; see `ottla tier restore --help`";
    Rejection::with_static_message(ErrorCode::PolicyViolation, text)
}

impl<S: Storage> Partition<S> {
    /// Whether the topic has `ottla.tier.source`.
    pub fn is_read_only(&self) -> bool {
        self.config.load().is_read_only()
    }

    /// Moves the start and the end of a read-only leader's log forward to those of its source. The catalog must have the
    /// segments in between. Does nothing if the partition has become writable.
    pub fn extend_to_import(
        &self,
        start: Offset,
        end: Option<RestartState>,
        now: WallTime,
    ) -> Result<(), ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let replica = leader_replica(&mut state.replica, ANY_EPOCH)?;

        // Checked under the lock, so that nothing is imported after the first append.
        if !self.is_read_only() {
            return Ok(());
        }
        if replica.role().epoch() < FIRST_OWN_EPOCH {
            return Err(ErrorCode::InvalidConfig);
        }

        let start_before = replica.log().log_start_offset();
        let end_before = replica.log().end_offset();
        let extend = || {
            let changes = match end {
                Some(end) => replica.skip_remote_records(start, end, now)?,
                None => None,
            };
            let start_after = replica.delete_records(start.min(replica.high_watermark()))?;
            Ok((changes, start_after))
        };
        let (changes, start_after) = extend().map_err(|error: LogError| {
            self.handle_log_error(&mut state, &error);
            error_code::log_error_code(&error)
        })?;

        if let Some(changes) = changes {
            self.notify_waiters(&mut state.waiting, &changes);
            notify_followers(&mut state, end_before);
        }
        if start_before < start_after {
            state.waiting.wake_fetches();
            state.waiting.replicas.mark_changed();
        }
        Ok(())
    }

    /// Prepares a DeleteRecords request. If the partition is read-only and ends before `offset`, its log moves there,
    /// because the source may have no segment left that would show its offsets.
    pub fn extend_for_deletion(&self, offset: i64, now: WallTime) -> Result<(), ErrorCode> {
        match Offset::from_wire(offset).filter(|it| it.0 < 1 << 62) {
            Some(start) => self.extend_to_import(start, Some(RestartState::empty(start)), now),
            None => Ok(()),
        }
    }

    /// On the leader of a writable partition, aborts the transactions that were open at the end of the imported records.
    /// Their outcome was not in the bucket, and a new producer with the same id must not continue them.
    pub fn abort_ownerless_transactions(self: &Arc<Self>, now: WallTime) -> Result<(), ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let config = self.config.load();
        let replica = leader_replica(&mut state.replica, ANY_EPOCH)?;

        let abort = |producer| {
            let marker = TransactionMarker {
                producer,
                epoch: ProducerEpoch(0),
                committed: false,
                coordinator_epoch: 0,
            };
            let batch = marker.batch(now.timestamp()).ok()?;
            config.log.prepare(batch, AppendOrigin::Marker { bumps_epochs: false }, now).ok()
        };
        let markers: Option<Vec<_>> = replica.log().ownerless_transactions().map(abort).collect();
        let markers = markers.ok_or(ErrorCode::UnknownServerError)?;
        if markers.is_empty() || config.is_read_only() {
            return Ok(());
        }

        let before = replica.log().end_offset();
        let (results, changes) =
            replica.append(&markers, now).ok_or(ErrorCode::NotLeaderOrFollower)?;
        let failure = results.into_iter().find_map(Result::err);
        if let Some(error) = &failure {
            self.handle_append_error(&mut state, error);
        }

        self.notify_waiters(&mut state.waiting, &changes);
        notify_followers(&mut state, before);
        self.unlock_and_track_files(state, changes.grown);
        let is_urgent = true;
        self.request_flush(is_urgent);

        if failure.is_some() {
            return Err(ErrorCode::KafkaStorageError);
        }
        tracing::warn!(partition = %self.topic_partition, count = markers.len(), "aborted the transactions that were open at the end of the restored records");
        Ok(())
    }
}
