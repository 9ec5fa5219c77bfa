//! A read-only partition, whose records are another cluster's remote segments, and its change to a writable one.

use std::sync::Arc;

use ottla_log::{AppendOrigin, LogError, RestartState, Storage};
use ottla_record::TransactionMarker;
use ottla_replica::Changes;
use ottla_tier::{FIRST_OWN_EPOCH, Mode};
use ottla_types::{ErrorCode, Offset, ProducerEpoch, WallTime};

use super::append::notify_followers;
use super::mirror::mirror_rejection;
use super::{ANY_EPOCH, Partition, PartitionConfig, leader_replica};
use crate::error_code;
use crate::rejection::Rejection;

impl PartitionConfig {
    fn is_import(&self) -> bool {
        self.tiering.is_some_and(|it| it.policy.mode == Mode::ReadOnly)
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.is_import() || self.is_mirror()
    }

    /// Whether the log may have transactions that began in another cluster.
    pub(super) fn may_have_ownerless_transactions(&self) -> bool {
        self.tiering.is_some() || self.mirror.is_some()
    }

    pub(super) fn read_only_rejection(&self) -> Rejection {
        if let Some(topic) = self.mirror.as_deref().filter(|it| !it.is_promoted()) {
            return mirror_rejection(topic);
        }

        let text = "the topic is read-only, because ottla.tier.source is set; see `ottla tier restore --help`";
        Rejection::with_static_message(ErrorCode::PolicyViolation, text)
    }
}

impl<S: Storage> Partition<S> {
    /// Whether the topic has `ottla.tier.source` or `ottla.mirror.source`.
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
        if !self.config.load().is_import() {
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

    /// On the leader of a writable partition, aborts the transactions that were open at the end of the imported or
    /// mirrored records. Their outcome is unknown, and a new producer with the same id must not continue them. A promotion's
    /// gap comes first.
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
        if config.is_read_only() {
            return Ok(());
        }
        // A promotion's config arrives just before its leader epoch.
        if replica.role().epoch() < config.first_own_epoch() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }

        let before = replica.log().end_offset();
        let (failure, changes) = match Self::append_promotion_gap(replica, &config, now) {
            Ok(None) if markers.is_empty() => return Ok(()),
            Ok(gap) => {
                let (results, changes) =
                    replica.append(&markers, now).ok_or(ErrorCode::NotLeaderOrFollower)?;
                let committed = changes.committed.or_else(|| gap?.committed);
                (
                    results.into_iter().find_map(Result::err),
                    Changes { grown: true, committed, ..changes },
                )
            }
            Err(error) => (Some(error), Changes::default()),
        };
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
        if !markers.is_empty() {
            tracing::warn!(partition = %self.topic_partition, count = markers.len(), "aborted the transactions that were open at the end of the restored or mirrored records");
        }
        Ok(())
    }
}
