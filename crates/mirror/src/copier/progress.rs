//! How far a partition has come, and the checkpoints from which the next leader learns that.

use std::time::Duration;

use ottla_types::{LeaderEpoch, Offset, WallTime};

use super::{Copier, Phase};
use crate::state::Checkpoint;
use crate::status::{PartitionState, PartitionStatus};

const CHECKPOINT_INTERVAL_MAX: Duration = Duration::from_secs(300);
const IDLE_TIME: Duration = Duration::from_secs(5);
/// A checkpoint may overstate the lag by this fraction of `delete.retention.ms`.
const CHECKPOINTS_PER_RETENTION: u32 = 10;

#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The source's high watermark, and when it was requested.
    pub(super) source_end: Option<(Offset, WallTime)>,
    /// The log has everything that the source had at this time. It does not advance while the source is unreachable.
    caught_up_at: WallTime,
    /// When the oldest of the log's records was fetched.
    pub(super) first_copy_at: WallTime,
    pub(super) lost_offsets: u64,
    /// When the log's last batch was requested.
    pub(super) appended_at: WallTime,
    /// An earlier value of `source_end`. Reaching it advances `caught_up_at`, even if the source is always ahead.
    target: Option<(Offset, WallTime)>,
    /// A checkpoint whose records are not committed yet.
    candidate: Option<Checkpoint>,
    /// The stored checkpoint, and when it was taken.
    stored: Option<(Checkpoint, WallTime)>,
}

impl Progress {
    pub(super) fn new(since: WallTime) -> Self {
        Self {
            source_end: None,
            caught_up_at: since,
            first_copy_at: since,
            lost_offsets: 0,
            appended_at: since,
            target: None,
            candidate: None,
            stored: None,
        }
    }

    pub(super) fn aim_at(&mut self, source_end: Offset, time: WallTime) {
        if self.target.is_none_or(|(end, _)| source_end <= end) {
            self.target = Some((source_end, time));
        }
    }

    pub(super) fn reach(&mut self, end: Offset) {
        let reached = self.target.take_if(|(target, _)| *target <= end);
        let newest = self.source_end.filter(|(source_end, _)| *source_end <= end);

        if let Some((_, time)) = newest.or(reached) {
            self.caught_up_at = self.caught_up_at.max(time);
        }
    }

    /// Every tombstone that the log needs and lacks was written after this time.
    pub(super) fn complete_at(&self) -> WallTime {
        self.caught_up_at.max(self.first_copy_at)
    }
}

impl Copier {
    /// Whether [`Self::restore`] has been called.
    pub fn is_restored(&self) -> bool {
        self.is_restored
    }

    /// Applies what earlier leaders have stored, if anything. The local log ends at `end`.
    pub fn restore(&mut self, checkpoint: Option<Checkpoint>, end: Offset, now: WallTime) {
        if std::mem::replace(&mut self.is_restored, true) {
            return;
        }
        let Some(checkpoint) = checkpoint else { return };

        let progress = &mut self.progress;
        progress.lost_offsets += checkpoint.lost_offsets;
        if progress.source_end.is_none() {
            progress.source_end =
                checkpoint.source_end.map(|(end, at)| (Offset(end), WallTime::from_millis(at)));
        }

        // After an unclean election, the log may lack records that the checkpoint counts.
        if checkpoint.end <= end.0 {
            progress.caught_up_at =
                progress.caught_up_at.max(WallTime::from_millis(checkpoint.caught_up_at_ms));
            progress.first_copy_at =
                progress.first_copy_at.max(WallTime::from_millis(checkpoint.first_copy_at_ms));

            let epoch =
                checkpoint.source_epoch.map(|(epoch, end)| (LeaderEpoch(epoch), Offset(end)));
            self.last_epoch = self.last_epoch.or(epoch);

            let last_batch = checkpoint.last_batch.map(|(end, crc)| (Offset(end), crc));
            self.last_batch = self.last_batch.or(last_batch);
        }

        self.keep_retention(checkpoint.delete_retention_ms.map(Duration::from_millis), now);

        if !self.has_matched && checkpoint.stop.is_some() && !self.has_changed_history() {
            self.stop.clone_from(&checkpoint.stop);
            self.reset();
        }
        self.progress.stored = Some((checkpoint, now));
    }

    /// The checkpoint to store, if one is due and its records are below `high_watermark`. Call it periodically.
    pub fn due_checkpoint(&mut self, high_watermark: Offset, now: WallTime) -> Option<Checkpoint> {
        // Without the log's offsets, a checkpoint would claim too much for an empty log.
        let knows_log = self.log.end >= high_watermark;
        if !self.is_restored {
            return None;
        }

        let mut current = self.checkpoint();
        if !knows_log {
            current.end = high_watermark.0;
        }
        if self.progress.candidate.as_ref().is_none_or(|it| it.stop != current.stop) {
            self.progress.candidate = self.is_due(&current, now).then_some(current);
        }
        self.progress.candidate.take_if(|it| it.end <= high_watermark.0)
    }

    /// Records that a checkpoint has been stored.
    pub fn on_stored(&mut self, checkpoint: Checkpoint, now: WallTime) {
        self.progress.stored = Some((checkpoint, now));
    }

    fn is_due(&self, current: &Checkpoint, now: WallTime) -> bool {
        let Some((stored, at)) = &self.progress.stored else { return true };
        let epoch = |it: &Checkpoint| it.source_epoch.map(|(epoch, _)| epoch);
        let interval = self.stale_after().map(|it| it / CHECKPOINTS_PER_RETENTION);
        let interval =
            interval.map_or(CHECKPOINT_INTERVAL_MAX, |it| it.min(CHECKPOINT_INTERVAL_MAX));

        // The last batch of an idle partition is about to leave the disk.
        let is_idle = self.progress.appended_at.plus(IDLE_TIME) <= now;

        stored.stop != current.stop
            || (self.rules.is_tiered && is_idle && stored.last_batch != current.last_batch)
            || epoch(stored) != epoch(current)
            || stored.delete_retention_ms != current.delete_retention_ms
            || stored.lost_offsets != current.lost_offsets
            || stored.source_end.is_some() != current.source_end.is_some()
            || (stored != current && at.plus(interval) <= now)
    }

    fn checkpoint(&self) -> Checkpoint {
        let progress = &self.progress;

        Checkpoint {
            end: self.log.end.0,
            source_epoch: self.last_epoch.map(|(epoch, end)| (epoch.0, end.0)),
            last_batch: self.last_batch.map(|(end, crc)| (end.0, crc)),
            source_end: progress.source_end.map(|(end, at)| (end.0, at.as_millis())),
            caught_up_at_ms: progress.caught_up_at.as_millis(),
            first_copy_at_ms: progress.first_copy_at.as_millis(),
            delete_retention_ms: self
                .shortest_retention()
                .and_then(|it| it.as_millis().try_into().ok()),
            lost_offsets: progress.lost_offsets,
            stop: self.stop.clone().filter(|it| it.reason.is_changed_history()),
        }
    }

    /// Fills in what the copier knows.
    pub fn describe(&self, status: &mut PartitionStatus, now: WallTime) {
        let age_ms =
            |time: WallTime| now.as_millis().saturating_sub(time.as_millis()).max(0).unsigned_abs();
        let progress = &self.progress;

        status.state = match (&self.stop, &self.error, self.phase) {
            (Some(_), ..) => PartitionState::Stopped,
            (None, Some(_), _) => PartitionState::Waiting,
            (None, None, Phase::Copying(_)) => PartitionState::Copying,
            (None, None, _) => PartitionState::Verifying,
        };
        status.stop_reason = self.stop.as_ref().map(|it| it.reason);
        status.detail =
            self.stop.as_ref().map(|it| it.detail.clone()).or_else(|| self.error.clone());
        status.is_unverified = self.is_unverified;

        status.source_end = progress.source_end.map(|(end, _)| end.0);
        status.source_end_age_ms = progress.source_end.map(|(_, at)| age_ms(at));
        status.lag_ms = age_ms(progress.caught_up_at);
        status.lost_offsets = progress.lost_offsets;

        let stale_at =
            self.stale_after().map(|it| (age_ms(progress.complete_at()), it.as_millis()));
        status.stale_percent = stale_at.map(|(age, limit)| {
            u64::try_from(u128::from(age) * 100 / limit.max(1)).unwrap_or(u64::MAX)
        });
    }
}
