//! Describes a partition's log for the log directory's checkpoints and for the controller.

use ottla_log::{Checkpoint, PartitionLog, Storage};
use ottla_metadata::controller::ReplicaLog;
use ottla_types::{LeaderEpoch, Offset};

use super::Partition;

/// Maximum number of leader epochs in a log report; the latest ones are sent. Replicas that have none of these epochs
/// in common are compared by log length alone.
const MAX_REPORTED_EPOCHS: usize = 4;

/// Upper bounds on the checkpoint entries of a log that is about to be truncated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckpointLimits {
    end: Offset,
    /// The log is guaranteed to reach this offset even after a crash during the truncation. It is the base offset of
    /// the segment that contains `end`, because `end` may be inside a batch. It must not be lower, or recovery would
    /// mistake compaction gaps after the recovery point for lost writes.
    guaranteed_end: Offset,
    /// Whether the truncation has failed midway.
    is_interrupted: bool,
}

impl CheckpointLimits {
    pub(crate) fn for_checkpoint(self, which: Checkpoint) -> Offset {
        match which {
            Checkpoint::RecoveryPoints | Checkpoint::HighWatermarks => self.guaranteed_end,
            Checkpoint::LogStarts | Checkpoint::CleanerOffsets => self.end,
        }
    }
}

impl<S: Storage> Partition<S> {
    /// The partition's entry in a checkpoint. Returns `None` if it needs no entry or is deleted.
    pub(crate) fn checkpoint_offset(&self, which: Checkpoint) -> Option<Offset> {
        let state = self.state.lock();
        let replica = state.replica.as_ref()?;
        let offset = match which {
            Checkpoint::RecoveryPoints => replica.log().recovery_point(),
            Checkpoint::LogStarts => replica.log().requested_log_start_offset(),
            // Cap it at the durable offset, because a follower adopts the leader's high watermark before syncing.
            Checkpoint::HighWatermarks => replica.high_watermark().min(replica.durable_to()),
            Checkpoint::CleanerOffsets => self.cleaned_offset()?,
        };
        let offset = state
            .truncating_to
            .as_ref()
            .map_or(offset, |limits| offset.min(limits.for_checkpoint(which)));
        (which != Checkpoint::LogStarts || offset > Offset::ZERO).then_some(offset)
    }

    /// Prepares a truncation to `to`; `empties` means that the entire log will be removed. From now on,
    /// [`Partition::checkpoint_offset`] stays within the returned limits. The caller must write the checkpoints before
    /// truncating, or a crash could leave a checkpoint that refers to the removed records.
    pub(crate) fn prepare_truncation(&self, to: Offset, empties: bool) -> CheckpointLimits {
        let mut state = self.state.lock();
        let base = match state.log() {
            Some(log) if !empties => log.segment_base_of(to),
            _ => None,
        };

        let mut limits = CheckpointLimits {
            end: to,
            guaranteed_end: base.unwrap_or_default(),
            is_interrupted: false,
        };
        if let Some(earlier) = &state.truncating_to {
            limits.end = limits.end.min(earlier.end);
            limits.guaranteed_end = limits.guaranteed_end.min(earlier.guaranteed_end);
            limits.is_interrupted = earlier.is_interrupted;
        }

        state.truncating_to = Some(Box::new(limits));
        if let Some(replica) = &mut state.replica {
            replica.begin_truncation();
        }
        limits
    }

    /// Fills in a report for the controller. Returns false if the log has failed, or may still grow because this
    /// replica has not reached the report's leader epoch yet.
    pub(crate) fn fill_log_report(&self, report: &mut ReplicaLog) -> bool {
        let Ok(state) = self.lock_for_read() else { return false };
        let Some(replica) = &state.replica else { return false };
        fill_end_offsets(replica.log(), report);
        !replica.log().is_failed() && replica.role().epoch() == report.leader_epoch
    }

    /// Undoes [`Partition::prepare_truncation`] without truncating.
    pub(crate) fn cancel_truncation(&self) {
        let mut state = self.state.lock();
        let limits = state.truncating_to.take();
        state.keep_limits_if_interrupted(limits);

        if let Some(replica) = &mut state.replica {
            replica.cancel_truncation();
        }
    }
}

impl<S: Storage> super::PartitionInner<S> {
    /// A truncation that has failed midway may have removed records, although the log still has its old offsets. The
    /// limits then apply until the log is recovered.
    pub(super) fn keep_limits_of_failed_log(&mut self, limits: Option<Box<CheckpointLimits>>) {
        if self.replica.as_ref().is_some_and(|replica| replica.log().is_failed()) {
            self.truncating_to =
                limits.map(|it| Box::new(CheckpointLimits { is_interrupted: true, ..*it }));
        }
    }

    /// For a truncation that is not attempted.
    pub(super) fn keep_limits_if_interrupted(&mut self, limits: Option<Box<CheckpointLimits>>) {
        self.truncating_to = limits.filter(|it| it.is_interrupted);
    }
}

/// Fills in the end offsets of a log and of its latest leader epochs.
pub(crate) fn fill_end_offsets<S: Storage>(log: &PartitionLog<S>, report: &mut ReplicaLog) {
    report.end = log.end_offset();
    let mut end = report.end;
    // Skip epochs without records, since they may or may not survive a restart.
    while report.epochs.len() < MAX_REPORTED_EPOCHS
        && let Some(epoch) = end.0.checked_sub(1).and_then(|last| log.epoch_at(Offset(last)))
    {
        report.epochs.push((epoch, end));
        let before =
            epoch.0.checked_sub(1).and_then(|it| log.end_offset_for_epoch(LeaderEpoch(it)));
        end = before.map_or(Offset::ZERO, |before| before.end_offset);
    }
}
