//! Follower state transitions: appending the leader's records, and truncating where the logs diverge.

use bytes::Bytes;
use ottla_log::{AppendError, LogError, PartitionLog, RestartState, Storage};
use ottla_types::{NodeId, Offset, WallTime};

use super::{Changes, Replica};
use crate::follower::{ends_at_leader_log_start, truncation_offset};
use crate::{EpochEnd, Position, Role};

/// The leader's response to a follower's fetch.
#[derive(Clone, Debug)]
pub struct LeaderFetchResponse {
    /// The leader's high watermark.
    pub high_watermark: Option<Offset>,
    /// The leader's log start offset.
    pub log_start: Option<Offset>,
    /// The batches.
    pub records: Bytes,
}

/// Why a follower could not append the leader's records.
#[derive(Debug)]
pub enum FollowError {
    /// The role or the log has changed since the fetch was sent.
    Moved,
    /// The log must be restarted at this offset with [`Replica::truncate_fully_and_start_at`] before the response can
    /// be appended. Either the first batch begins below the local or the leader's log start offset, or the leader has
    /// deleted all records that this log has. If the offset is before the first batch, a mirror has missed a cut, and the
    /// response must be discarded.
    Begins(Offset),
    /// The log rejected the records. If they were corrupt or the disk was full, a later fetch may succeed.
    Refused(AppendError),
    /// The log has failed.
    Failed,
}

/// Why a follower's log was not truncated.
#[derive(Debug)]
pub enum TruncateError {
    /// The role or the log has changed since the fetch was sent, or [`Replica::begin_truncation`] was not called
    /// first. The next fetch reveals whether a truncation is still needed.
    Moved,
    /// The log failed during this call or earlier.
    Log(LogError),
}

/// The result of a truncation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TruncationOutcome {
    /// The new log start offset.
    pub start: Offset,
    /// The new log end offset.
    pub end: Offset,
    /// The log end offset before the truncation.
    pub before: Offset,
    /// Whether records were removed.
    pub removed: bool,
    /// Number of committed offsets that were truncated. Non-zero only after an unclean leader election.
    pub lost: u64,
}

impl<S: Storage> Replica<S> {
    /// The position for the next fetch from `leader`. Returns `None` if this broker is not following it, or the log has
    /// failed.
    pub fn position(&self, leader: NodeId) -> Option<Position> {
        if self.log.is_failed() { None } else { self.role.position(leader, &self.log_bounds()) }
    }

    /// Applies the leader's response to the fetch that was sent from position `sent`.
    ///
    /// # Errors
    /// On an error nothing was appended; see [`FollowError`].
    pub fn append_from_leader(
        &mut self,
        sent: &Position,
        fetched: LeaderFetchResponse,
        now: WallTime,
    ) -> Result<Changes, FollowError> {
        let old_start = self.log.log_start_offset();
        let old_end = self.log.end_offset();
        if !self.role.is_fetch_current(sent, old_end) {
            return Err(FollowError::Moved);
        }
        if self.log.is_failed() {
            return Err(FollowError::Failed);
        }

        let LeaderFetchResponse { high_watermark, log_start: leader_start, records } = fetched;
        if let Some(leader_start) = leader_start
            && ends_at_leader_log_start(&self.log_bounds(), sent.leader_epoch, leader_start)
        {
            return Err(FollowError::Begins(old_end));
        }
        if let Some(leader_start) = leader_start
            && self.has_missed_cut(&self.log_bounds(), leader_start)
        {
            return Err(FollowError::Begins(leader_start));
        }

        if !records.is_empty() {
            match self.log.append_as_follower(records, sent.leader_epoch, now) {
                Ok(_) => {}
                // A batch overlaps this log, and begins below its start (the log is empty) or below the leader's.
                Err(AppendError::UnexpectedOffset { first, end })
                    if first < end && (end == old_start || Some(first) < leader_start) =>
                {
                    return Err(FollowError::Begins(first));
                }
                Err(error) => return Err(FollowError::Refused(error)),
            }
        }

        let end = self.log.end_offset();
        debug_assert!(old_end <= end, "an append must not lower the log end offset");

        let committed = high_watermark.and_then(|to| self.raise_high_watermark(to.min(end)));
        if let Role::Follower { lag, .. } = &mut self.role {
            *lag = Some(high_watermark.unwrap_or_default().0.saturating_sub(end.0));
        }

        let mut new_start = old_start;
        if let Some(leader_start) = leader_start {
            self.leader_log_start = leader_start;
            self.log.lower_log_start_offset(leader_start);
            if old_start < leader_start {
                let deleted = self.delete_records(leader_start.min(self.high_watermark));
                new_start = deleted.map_err(|_| FollowError::Failed)?;
            }
        }
        let log_start = (old_start < new_start).then_some(new_start);

        Ok(Changes { grown: old_end < end, committed, log_start, ..Changes::default() })
    }

    /// The offset to which this follower must truncate its log after its leader has reported a diverging epoch.
    pub fn truncation_point(&self, leader_epoch_end: EpochEnd) -> Offset {
        truncation_offset(leader_epoch_end, self.log.end_offset(), |epoch| self.end_of_epoch(epoch))
    }

    /// Prepares a truncation: until it happens, [`Self::recovery_point`] returns zero. The caller must checkpoint that
    /// value before truncating, or a power loss could leave a recovery point beyond the log end offset.
    pub fn begin_truncation(&mut self) {
        self.truncation_pending = true;
    }

    /// Undoes [`Self::begin_truncation`].
    pub fn cancel_truncation(&mut self) {
        self.truncation_pending = false;
    }

    /// Truncates a follower's log to `to`. If that is below the log start offset, the log is emptied.
    ///
    /// # Errors
    /// See [`TruncateError`].
    pub fn truncate(
        &mut self,
        sent: &Position,
        to: Offset,
        now: WallTime,
    ) -> Result<TruncationOutcome, TruncateError> {
        let shortens = to < self.log.end_offset();
        self.truncate_if_current(sent, shortens, |log| match to < log.log_start_offset() {
            true => log.truncate_fully(to, now),
            false => log.truncate_to(to).map(drop),
        })
    }

    /// Fully truncates a follower's log and restarts it at `start`.
    ///
    /// # Errors
    /// See [`TruncateError`].
    pub fn truncate_fully_and_start_at(
        &mut self,
        sent: &Position,
        start: Offset,
        now: WallTime,
    ) -> Result<TruncationOutcome, TruncateError> {
        self.truncate_if_current(sent, true, |log| log.truncate_fully(start, now))
    }

    /// Restarts a follower's tiered log after a remote segment; see [`PartitionLog::restart_after_remote`].
    /// `log_start` is the leader's log start offset.
    ///
    /// # Errors
    /// See [`TruncateError`]. It is `Moved` if the log is no longer tiered.
    pub fn restart_after_remote(
        &mut self,
        sent: &Position,
        log_start: Offset,
        state: RestartState,
        now: WallTime,
    ) -> Result<TruncationOutcome, TruncateError> {
        self.truncation_pending &= self.log.is_tiered();
        self.truncate_if_current(sent, true, |log| log.restart_after_remote(log_start, state, now))
    }

    fn truncate_if_current(
        &mut self,
        sent: &Position,
        shortens: bool,
        truncate: impl FnOnce(&mut PartitionLog<S>) -> Result<(), LogError>,
    ) -> Result<TruncationOutcome, TruncateError> {
        let announced = std::mem::take(&mut self.truncation_pending);
        if !self.role.is_fetch_current(sent, self.log.end_offset()) || (shortens && !announced) {
            return Err(TruncateError::Moved);
        }
        self.apply_truncation(truncate).map_err(TruncateError::Log)
    }

    /// Truncates the log before the corrupt segment that starts at `from`, so that the follower fetches the rest again.
    /// The last batch of the preceding segment is removed too, so that the corrupt segment is never read. The removed
    /// records are quarantined, because the leader's copy of some of them may be corrupt too.
    ///
    /// # Errors
    /// Fails if the log fails or has failed earlier.
    pub fn truncate_corrupt_tail(
        &mut self,
        from: Offset,
        now: WallTime,
    ) -> Result<TruncationOutcome, LogError> {
        self.truncation_pending = false;
        self.apply_truncation(|log| {
            log.quarantine_from(Offset(from.0.saturating_sub(1)), now).map(drop)
        })
    }

    /// Applies a truncation. Apart from log recovery, this is the only place where the high watermark moves backward.
    pub(super) fn apply_truncation(
        &mut self,
        truncate: impl FnOnce(&mut PartitionLog<S>) -> Result<(), LogError>,
    ) -> Result<TruncationOutcome, LogError> {
        let old_start = self.log.log_start_offset();
        let before = self.log.end_offset();
        truncate(&mut self.log)?;

        let start = self.log.log_start_offset();
        let end = self.log.end_offset();
        let lost = self.high_watermark.0.saturating_sub(end.0);
        self.high_watermark = self.high_watermark.clamp(super::known_committed_to(&self.log), end);
        self.assert_invariants();

        Ok(TruncationOutcome {
            start,
            end,
            before,
            removed: end < before && old_start < before,
            lost,
        })
    }
}
