//! Restarts and cuts the logs of mirrors. As for a follower's truncation, the checkpoints are lowered first.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_log::{Checkpoint, Storage};
use ottla_types::{LeaderEpoch, Offset};

use super::LogDirectories;
use crate::partition::Partition;

/// Empties the log of a mirror's leader, so that it continues at a later offset.
#[derive(Debug)]
pub struct MirrorRestart<S: Storage = ottla_log::FsStorage> {
    /// The partition.
    pub partition: Arc<Partition<S>>,
    /// The leader epoch in which the restart was decided.
    pub epoch: LeaderEpoch,
    /// The log end offset at that time.
    pub end: Offset,
    /// The new log start offset.
    pub start: Offset,
}

impl<S: Storage> LogDirectories<S> {
    /// Applies the restarts, and returns for each whether it succeeded. Blocks on disk I/O.
    pub fn restart_mirrors(&self, restarts: &[MirrorRestart<S>]) -> Vec<bool> {
        // Set the limits of all partitions first, so that each checkpoint file is written only once.
        let limits = Vec::from_iter(
            restarts.iter().map(|it| it.partition.prepare_truncation(it.start, true)),
        );
        let now = self.node.clock.wall();

        let results = restarts.iter().zip(limits).map(|(it, limits)| {
            self.prepare_truncation(&it.partition, limits)
                && it.partition.restart_mirror(it.epoch, it.end, it.start, now).is_ok()
        });
        let results = results.collect();

        self.checkpoint_tiered_starts(restarts.iter().map(|it| &it.partition));
        results
    }

    /// Discards the records that a cut of the partition's topic names. Blocks on disk I/O.
    pub(crate) fn apply_pending_cut(&self, partition: &Arc<Partition<S>>) {
        let Some(offset) = partition.pending_cut() else { return };

        let limits = partition.prepare_truncation(offset, offset == Offset::ZERO);
        if self.prepare_truncation(partition, limits) && partition.cut(offset).is_ok() {
            tracing::warn!(partition = %partition.topic_partition(), %offset, "discarded the records from this offset on, as `ottla mirror resync` or `reverse` has requested");
        } else {
            tracing::error!(partition = %partition.topic_partition(), %offset, "failed to cut the log; it is offline until it has been recovered");
            partition.fail_until_recovered();
        }

        self.checkpoint_tiered_starts([partition]);
    }

    /// The first segment of a tiered log does not show where it starts. After a crash with an older checkpoint, it would
    /// adopt remote segments that may not precede the records that it is about to fetch.
    pub(super) fn checkpoint_tiered_starts<'a>(
        &self,
        partitions: impl IntoIterator<Item = &'a Arc<Partition<S>>>,
    ) {
        let mut dir_indexes = BTreeSet::new();
        for partition in partitions.into_iter().filter(|it| it.is_tiered()) {
            dir_indexes.extend(self.move_target(partition));
            dir_indexes.insert(partition.dir_index());
        }

        for dir_index in dir_indexes {
            self.write_checkpoint(Checkpoint::LogStarts, dir_index);
        }
    }
}
