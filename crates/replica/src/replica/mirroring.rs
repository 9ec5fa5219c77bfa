//! State transitions of a partition that mirrors another cluster's: appends at given offsets, restarts and cuts.

use ottla_log::{AppendError, LogError, NO_OWN_EPOCH, Storage};
use ottla_record::Batch;
use ottla_types::{LeaderEpoch, Offset, WallTime};

use super::{Changes, FollowError, Replica, TruncateError, TruncationOutcome, UNKNOWN_START};
use crate::{FollowerFetch, LogBounds, Role};

impl<S: Storage> Replica<S> {
    /// Whether this broker leads a mirror in `epoch`. What was requested from the source in another epoch must be
    /// discarded.
    pub fn leads_mirror(&self, epoch: LeaderEpoch) -> bool {
        self.log.first_own_epoch() == NO_OWN_EPOCH
            && self.leader().is_some_and(|leader| leader.epoch() == epoch)
    }

    /// Appends the source's batches, whose checksums the caller has verified. The records before `log_start` are deleted
    /// when they are committed, so that no consumer reads them.
    ///
    /// # Errors
    /// [`FollowError::Moved`] unless this broker [leads the mirror](Self::leads_mirror).
    pub fn append_mirrored(
        &mut self,
        batches: &[Batch],
        log_start: Offset,
        epoch: LeaderEpoch,
        now: WallTime,
    ) -> Result<Changes, FollowError> {
        if !self.leads_mirror(epoch) {
            return Err(FollowError::Moved);
        }

        let old_start = self.log.log_start_offset();
        let appended =
            self.log.append_mirrored(batches, epoch, now).map_err(FollowError::Refused)?;

        self.leader_log_start = self.pending_log_start().unwrap_or_default().max(log_start);
        self.apply_pending_log_start();
        let changes = self.advance_high_watermark();

        let new_start = self.log.log_start_offset();
        let log_start = (old_start < new_start).then_some(new_start);
        Ok(Changes { grown: appended.is_some(), log_start, ..changes })
    }

    /// The log start offset that a mirror's leader sets as soon as the high watermark allows it.
    fn pending_log_start(&self) -> Option<Offset> {
        let is_pending = self.leader_log_start != UNKNOWN_START && self.leader().is_some();
        is_pending.then_some(self.leader_log_start)
    }

    pub(super) fn apply_pending_log_start(&mut self) {
        let Some(pending) = self.pending_log_start() else { return };
        let start = pending.min(self.high_watermark);

        // It fails only if the log has failed, which every other call reports.
        if self.delete_records(start).is_ok() && start == pending {
            self.leader_log_start = UNKNOWN_START;
        }
    }

    /// Appends an empty batch that only skips offsets, as the first one after a promotion. Returns `None` if this broker is
    /// not the leader of a promoted mirror.
    ///
    /// # Errors
    /// The disk failed.
    pub fn append_gap(
        &mut self,
        batch: Batch,
        now: WallTime,
    ) -> Result<Option<Changes>, AppendError> {
        let Some(epoch) = self.leader().map(|it| it.epoch()) else { return Ok(None) };
        if epoch < self.log.first_own_epoch() {
            return Ok(None);
        }

        self.log.append_mirrored(&[batch], epoch, now)?;
        Ok(Some(Changes { grown: true, ..self.advance_high_watermark() }))
    }

    /// Deletes all records of a mirror's leader, and continues at `start`, which must be after them. Call
    /// [`Self::begin_truncation`] first.
    ///
    /// # Errors
    /// See [`TruncateError`].
    pub fn restart_mirror(
        &mut self,
        start: Offset,
        epoch: LeaderEpoch,
        now: WallTime,
    ) -> Result<TruncationOutcome, TruncateError> {
        let announced = std::mem::take(&mut self.truncation_pending);
        if !announced || !self.leads_mirror(epoch) || start <= self.log.end_offset() {
            return Err(TruncateError::Moved);
        }

        let restarted = self.apply_truncation(|log| log.truncate_fully(start, now));
        let outcome = restarted.map_err(TruncateError::Log)?;
        self.log.start_epoch(epoch);
        Ok(outcome)
    }

    /// Whether the log has records from `offset` on that were written before `epoch`, which a cut discards.
    pub fn needs_cut(&self, offset: Offset, epoch: LeaderEpoch) -> bool {
        offset < self.log.end_offset()
            && self.log.last_record_epoch().is_some_and(|last| last < epoch)
    }

    /// Whether a follower must restart at its leader's log start offset. A mirror's log that was restarted at a later
    /// offset has no epoch from which a cut could be recognized, and would lack the records that were copied after it.
    pub(super) fn has_missed_cut(&self, follower: &LogBounds, leader_start: Offset) -> bool {
        let is_restarted = follower.start == follower.end && follower.last_epoch.is_none();

        self.log.first_own_epoch() > LeaderEpoch::ZERO
            && is_restarted
            && leader_start < follower.start
    }

    /// Whether a follower will restart its log when it gets the response to this fetch. The leader must not count such a
    /// fetch: the follower lacks the records before its offset, and would join the ISR without them.
    pub fn follower_must_restart(
        &self,
        fetched: &FollowerFetch,
        last_epoch: Option<LeaderEpoch>,
    ) -> bool {
        let follower = LogBounds { start: fetched.log_start, end: fetched.offset, last_epoch };
        self.has_missed_cut(&follower, self.log.log_start_offset())
    }

    /// Discards the records from `offset` on, whatever the role. Every replica does this before it takes its role in the
    /// cut's leader epoch. Call [`Self::begin_truncation`] first.
    ///
    /// # Errors
    /// The log has failed.
    pub fn cut(&mut self, offset: Offset) -> Result<TruncationOutcome, LogError> {
        self.truncation_pending = false;
        self.leader_log_start = UNKNOWN_START;
        let outcome = self.apply_truncation(|log| log.truncate_to(offset).map(drop))?;

        if let Role::Leader(leader) = &mut self.role {
            leader.limit_epoch_start(outcome.end);
            self.log.start_epoch(leader.epoch());
        }
        Ok(outcome)
    }
}
