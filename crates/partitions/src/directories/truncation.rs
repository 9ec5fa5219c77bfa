//! Truncates follower logs. The checkpoints are lowered first, so that a crash never leaves a checkpoint that refers to
//! removed records.

use std::sync::Arc;

use ottla_log::Storage;
use ottla_replica::Position;
use ottla_types::Offset;

use super::LogDirectories;
use crate::partition::{CheckpointLimits, FollowError, Partition};

/// The kind of truncation to apply to a follower's log.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    /// Truncates the log to this offset.
    To(Offset),
    /// Truncates the log fully and restarts it at this offset.
    StartOver(Offset),
    /// Keeps the records and rebuilds the leader epoch cache. The leader has the fetch offset but rejects the last
    /// record's epoch, so the local cache must be wrong.
    RecountEpochs,
}

/// Truncations to apply, each with the position of the fetch that triggered it.
pub type Cuts<S> = Vec<(Arc<Partition<S>>, Position, Cut)>;

impl Cut {
    /// Upper bound on the new log end offset, if records are removed. Truncating an epoch without records changes no
    /// file.
    fn limit(self, sent: &Position) -> Option<Offset> {
        match self {
            Self::To(to) => (to < sent.offset).then_some(to),
            Self::StartOver(start) => Some(start),
            Self::RecountEpochs => None,
        }
    }
}

impl<S: Storage> LogDirectories<S> {
    /// Applies the truncations and returns the partitions for which they failed. Blocks on disk I/O.
    pub fn cut(&self, cuts: Cuts<S>) -> Vec<Arc<Partition<S>>> {
        // Announce all truncations first, so that each checkpoint is written only once.
        let announce = |(partition, sent, cut): &(Arc<Partition<S>>, Position, Cut)| {
            let empties = matches!(cut, Cut::StartOver(start) if *start != sent.offset);
            Some(partition.announce_truncation(cut.limit(sent)?, empties))
        };
        let limits: Vec<_> = cuts.iter().map(announce).collect();
        let now = self.node.clock.wall();
        let mut failed = Vec::new();
        for ((partition, sent, cut), limits) in cuts.into_iter().zip(limits) {
            let done = match cut {
                _ if limits.is_some_and(|it| !self.prepare_truncation(&partition, it)) => {
                    Err(FollowError::Failed)
                }
                Cut::To(to) => partition.truncate(&sent, to, now),
                Cut::StartOver(start) => partition.start_over(&sent, start, now),
                Cut::RecountEpochs => {
                    partition.recount_epochs();
                    Ok(())
                }
            };
            // The cause was logged where it occurred.
            if let Err(FollowError::Failed) = done {
                failed.push(partition);
            }
        }
        failed
    }

    /// Lowers the checkpoints for an announced truncation. On failure, cancels the truncation and returns false.
    pub(super) fn prepare_truncation(
        &self,
        partition: &Partition<S>,
        limits: CheckpointLimits,
    ) -> bool {
        let limit = |which| Some(limits.of(which));
        // A move may replace the log before it is truncated.
        let mut places = self.move_target(partition).into_iter().chain([partition.directory()]);
        let lowered = places
            .try_for_each(|at| self.lower_checkpoints(at, partition.topic_partition(), limit));
        if lowered.is_err() {
            partition.cancel_truncation();
        }
        self.write_checkpoints_soon();
        lowered.is_ok()
    }
}
