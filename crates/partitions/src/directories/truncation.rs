//! Truncates follower logs. The checkpoints are lowered first, so that a crash never leaves a checkpoint that refers to
//! removed records.

use std::sync::Arc;

use ottla_log::{RestartState, Storage};
use ottla_replica::Position;
use ottla_types::Offset;

use super::LogDirectories;
use crate::partition::{CheckpointLimits, FollowError, Partition};

/// The kind of truncation to apply to a follower's log.
#[derive(Clone, Debug)]
pub enum Truncation {
    /// Truncates the log to this offset.
    To(Offset),
    /// Truncates the log fully and restarts it at this offset.
    FullyAndStartAt(Offset),
    /// Truncates the log fully and restarts it after a remote segment.
    RestartAfterRemote {
        /// The leader's log start offset.
        log_start: Offset,
        /// The state at the end of the segment.
        state: Box<RestartState>,
    },
    /// Keeps the records and rebuilds the leader epoch cache. Used when the fetch offset is within the leader's log but
    /// the leader rejects the last record's epoch, which means that the local cache is wrong.
    RebuildEpochs,
}

/// Truncations to apply, each with the position of the fetch that triggered it.
pub type Truncations<S> = Vec<(Arc<Partition<S>>, Position, Truncation)>;

impl Truncation {
    /// Upper bound on the new log end offset. Returns `None` if no records are removed, as when only an empty leader
    /// epoch is dropped; the checkpoints then need no lowering.
    fn max_end_offset(&self, fetch_position: &Position) -> Option<Offset> {
        match *self {
            Self::To(to) => (to < fetch_position.offset).then_some(to),
            Self::FullyAndStartAt(start) | Self::RestartAfterRemote { log_start: start, .. } => {
                Some(start)
            }
            Self::RebuildEpochs => None,
        }
    }

    /// Whether the log is emptied and continues at another offset.
    fn empties_log(&self, fetch_position: &Position) -> bool {
        match self {
            Self::FullyAndStartAt(start) => *start != fetch_position.offset,
            Self::RestartAfterRemote { .. } => true,
            Self::To(_) | Self::RebuildEpochs => false,
        }
    }
}

impl<S: Storage> LogDirectories<S> {
    /// Applies the truncations and returns the partitions for which they failed. Blocks on disk I/O.
    pub fn truncate_logs(&self, truncations: Truncations<S>) -> Vec<Arc<Partition<S>>> {
        // Set the checkpoint limits of all partitions first, so that each checkpoint file is written only once.
        let limits: Vec<_> = truncations
            .iter()
            .map(|(partition, fetch_position, truncation)| {
                let end = truncation.max_end_offset(fetch_position)?;
                Some(partition.prepare_truncation(end, truncation.empties_log(fetch_position)))
            })
            .collect();
        let now = self.node.clock.wall();

        let mut tiered = Vec::new();
        for (partition, _, truncation) in &truncations {
            if partition.is_tiered() && !matches!(truncation, Truncation::RebuildEpochs) {
                tiered.push(partition.clone());
            }
        }

        let mut failed = Vec::new();
        for ((partition, fetch_position, truncation), limits) in truncations.into_iter().zip(limits)
        {
            if let Some(limits) = limits
                && !self.prepare_truncation(&partition, limits)
            {
                failed.push(partition);
                continue;
            }

            let result = match truncation {
                Truncation::To(to) => partition.truncate(&fetch_position, to, now),
                Truncation::FullyAndStartAt(start) => {
                    partition.truncate_fully_and_start_at(&fetch_position, start, now)
                }
                Truncation::RestartAfterRemote { log_start, state } => {
                    partition.apply_truncation(|replica| {
                        replica.restart_after_remote(&fetch_position, log_start, *state, now)
                    })
                }
                Truncation::RebuildEpochs => {
                    partition.rebuild_epochs();
                    Ok(())
                }
            };
            // The cause was logged where it occurred.
            if let Err(FollowError::Failed) = result {
                failed.push(partition);
            }
        }

        self.checkpoint_tiered_starts(&tiered);
        failed
    }

    /// Lowers the checkpoints to `limits` before a truncation. On failure, cancels the truncation and returns false.
    pub(super) fn prepare_truncation(
        &self,
        partition: &Partition<S>,
        limits: CheckpointLimits,
    ) -> bool {
        let limit = |which| Some(limits.for_checkpoint(which));
        // Also lower the checkpoints of a move's target directory: the move may finish before the truncation.
        let mut dir_indexes =
            self.move_target(partition).into_iter().chain([partition.dir_index()]);
        let lowered = dir_indexes
            .try_for_each(|at| self.lower_checkpoints(at, partition.topic_partition(), limit));
        if lowered.is_err() {
            partition.cancel_truncation();
        }
        self.write_checkpoints_soon();
        lowered.is_ok()
    }
}
