//! The four checkpoint files of each log directory: their contents, and when they must be rewritten.
//!
//! An entry identifies a partition, not a particular log, so it must not outlive the log that it describes: recovery
//! would mistake a stale log start offset for a deletion, and a stale recovery point for corruption. Entries are
//! removed before another log takes the same name, and lowered before a log is truncated.

mod moved_logs;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use ottla_log::{Checkpoint, DirectoryError, LogDirectory, Offsets, Shortage, Storage};
use ottla_types::{Offset, TopicPartition};

use super::LogDirectories;
use super::data_dir::DataDir;
use crate::partition::Partition;

const ALL: [Checkpoint; 4] = [
    Checkpoint::LogStarts,
    Checkpoint::HighWatermarks,
    Checkpoint::RecoveryPoints,
    Checkpoint::CleanerOffsets,
];

type Entry = (TopicPartition, Offset);

/// The checkpoints of one directory.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    files: [CheckpointFile; 4],
    /// Partitions from an earlier run that are not open. Their entries are preserved unchanged.
    preserved: BTreeSet<TopicPartition>,
}

#[derive(Debug, Default)]
struct CheckpointFile {
    offsets: Offsets,
    /// The last write failed, so the file on disk may have different entries.
    uncertain: bool,
}

fn file_index(which: Checkpoint) -> usize {
    ALL.iter().position(|kind| *kind == which).expect("every checkpoint is listed")
}

impl Checkpoints {
    pub(super) fn read<S: Storage>(log: &LogDirectory<S>) -> Result<Self, DirectoryError> {
        let mut read = Self::default();
        for (file, which) in read.files.iter_mut().zip(ALL) {
            let is_hint = matches!(which, Checkpoint::HighWatermarks | Checkpoint::CleanerOffsets);
            match log.read_checkpoint(which) {
                // These two checkpoints can be rebuilt: high watermarks by replication, cleaner offsets by compaction.
                Err(error @ DirectoryError::Malformed { .. }) if is_hint => {
                    tracing::warn!(%error, "ignoring a corrupt checkpoint");
                    file.uncertain = true;
                }
                offsets => file.offsets = offsets?,
            }
            read.preserved.extend(file.offsets.keys().cloned());
        }
        Ok(read)
    }

    pub(super) fn get(&self, which: Checkpoint, partition: &TopicPartition) -> Option<Offset> {
        self.file(which).offsets.get(partition).copied()
    }

    /// The preserved entries of a checkpoint. Both collections are sorted, so one pass finds them.
    fn preserved_entries(&self, which: Checkpoint) -> impl Iterator<Item = Entry> {
        let mut entries = self.file(which).offsets.iter().peekable();
        self.preserved.iter().filter_map(move |name| {
            while entries.next_if(|(other, _)| *other < name).is_some() {}
            let (_, offset) = entries.next_if(|(other, _)| *other == name)?;
            Some((name.clone(), *offset))
        })
    }

    /// Whether a partition's entries are still those of the previous run.
    pub(super) fn is_preserved(&self, partition: &TopicPartition) -> bool {
        self.preserved.contains(partition)
    }

    /// Whether the last write of every file succeeded.
    pub(super) fn last_writes_succeeded(&self) -> bool {
        self.files.iter().all(|file| !file.uncertain)
    }

    /// Stops preserving a partition's entries, because it is now open or deleted.
    pub(super) fn stop_preserving(&mut self, partition: &TopicPartition) {
        self.preserved.remove(partition);
    }

    /// Stops preserving the entries of all partitions except `retained`.
    pub(super) fn preserve_only(&mut self, retained: &BTreeSet<TopicPartition>) {
        self.preserved.retain(|partition| retained.contains(partition));
    }

    /// Whether the partition's offset in the checkpoint file may exceed `limit`. If `limit` is `None`, whether the file
    /// may have any entry for the partition.
    fn may_exceed_on_disk(
        &self,
        which: Checkpoint,
        partition: &TopicPartition,
        limit: Option<Offset>,
    ) -> bool {
        self.file(which).uncertain || limit < self.get(which, partition)
    }

    #[expect(clippy::indexing_slicing, reason = "there is a file for each kind")]
    fn file(&self, which: Checkpoint) -> &CheckpointFile {
        &self.files[file_index(which)]
    }

    #[expect(clippy::indexing_slicing, reason = "there is a file for each kind")]
    fn file_mut(&mut self, which: Checkpoint) -> &mut CheckpointFile {
        &mut self.files[file_index(which)]
    }
}

impl<S: Storage> LogDirectories<S> {
    /// Writes all checkpoints of a directory.
    pub(crate) fn write_checkpoints(&self, dir_index: usize) {
        if let Some(due) = self.checkpoints_due.get(dir_index) {
            due.store(false, Ordering::Release);
        }
        ALL.into_iter().for_each(|which| self.write_checkpoint(which, dir_index));
    }

    /// Schedules all checkpoints to be written by housekeeping within a second.
    pub fn write_checkpoints_soon(&self) {
        self.checkpoints_due.iter().for_each(|due| due.store(true, Ordering::Release));
    }

    /// Writes one checkpoint of a directory. Errors are reported to the directory.
    pub(crate) fn write_checkpoint(&self, which: Checkpoint, dir_index: usize) {
        if let Some((dir, writing)) =
            self.dirs.get(dir_index).zip(self.checkpointing.get(dir_index))
        {
            let _writing = writing.lock();
            drop(dir.write_checkpoint(which, self.live_offsets(which, dir_index)));
        }
    }

    /// Whether the partition's entry in a checkpoint is known to be at least `offset`.
    pub(super) fn is_checkpointed_up_to(
        &self,
        which: Checkpoint,
        partition: &Partition<S>,
        offset: Offset,
    ) -> bool {
        self.dirs.get(partition.dir_index()).is_some_and(|dir| {
            let checkpoints = dir.checkpoints.lock();
            !checkpoints.file(which).uncertain
                && Some(offset) <= checkpoints.get(which, partition.topic_partition())
        })
    }

    /// Checkpoints a recovery point of at least `until`, and returns whether that succeeded. Required before compacting
    /// up to `until`: power-loss recovery treats a gap between segments after the recovery point as lost writes.
    pub(crate) fn ensure_recovery_point(&self, partition: &Partition<S>, until: Offset) -> bool {
        let is_covered =
            || self.is_checkpointed_up_to(Checkpoint::RecoveryPoints, partition, until);
        is_covered() || {
            self.write_checkpoint(Checkpoint::RecoveryPoints, partition.dir_index());
            is_covered()
        }
    }

    /// Checkpoints a partition's log start offset in the directory that it is about to move to, so that a crash after
    /// the move does not resurrect deleted records. Returns whether that succeeded.
    pub(super) fn checkpoint_log_start(&self, partition: &Partition<S>, target: usize) -> bool {
        let which = Checkpoint::LogStarts;
        let name = partition.topic_partition();
        let start = partition.checkpoint_offset(which);
        let is_stored = || {
            self.dirs.get(target).is_some_and(|dir| {
                let checkpoints = dir.checkpoints.lock();
                !checkpoints.file(which).uncertain && start <= checkpoints.get(which, name)
            })
        };
        is_stored() || {
            self.write_checkpoint(which, target);
            is_stored()
        }
    }

    /// Rewrites each checkpoint of a directory whose entry for `partition` is above `limit`, or that has any entry for
    /// it if `limit` returns `None`. The partition must already have lowered its own offsets, or not be in the
    /// directory.
    ///
    /// # Errors
    /// Fails if a write fails, in which case a stale entry may remain.
    pub(super) fn lower_checkpoints(
        &self,
        dir_index: usize,
        partition: &TopicPartition,
        limit: impl Fn(Checkpoint) -> Option<Offset>,
    ) -> Result<(), DirectoryError> {
        let Some(dir) = self.dirs.get(dir_index) else { return Ok(()) };
        // Wait for any checkpoint write in progress: it may have collected the entry before the entry became stale.
        let _writing = self.checkpointing.get(dir_index).map(|writing| writing.lock());
        dir.checkpoints.lock().stop_preserving(partition);
        for which in ALL {
            if dir.checkpoints.lock().may_exceed_on_disk(which, partition, limit(which)) {
                dir.write_checkpoint(which, self.live_offsets(which, dir_index))?;
            }
        }
        Ok(())
    }

    /// The current checkpoint entries of a directory's open logs, including future logs. Locks no partition of another
    /// directory, which may be hung.
    fn live_offsets(&self, which: Checkpoint, dir_index: usize) -> Vec<Entry> {
        let mut offsets = self.future_log_entries(which, dir_index);
        let is_in_dir = |partition: &Partition<S>| partition.dir_index() == dir_index;
        for partition in self.partitions.all().iter().filter(|it| is_in_dir(it)) {
            // A move may complete in the meantime, and the offset then describes the log in the other directory.
            if let Some(offset) = partition.checkpoint_offset(which)
                && is_in_dir(partition)
            {
                offsets.push((partition.topic_partition().clone(), offset));
            }
        }
        offsets
    }
}

impl<S: Storage> DataDir<S> {
    /// Writes a checkpoint with the preserved entries and `live`, unless nothing has changed. Later entries win.
    fn write_checkpoint(&self, which: Checkpoint, live: Vec<Entry>) -> Result<(), DirectoryError> {
        let log = self.if_online().ok_or_else(|| self.offline_error())?;

        let checkpoints = self.checkpoints.lock();
        let mut entries = live;
        // Prepend the preserved entries, so that live ones replace them.
        entries.splice(..0, checkpoints.preserved_entries(which));
        sort_and_keep_last(&mut entries);

        let file = checkpoints.file(which);
        if !file.uncertain && file.offsets.iter().eq(entries.iter().map(|(name, at)| (name, at))) {
            return Ok(());
        }
        drop(checkpoints);

        // Collecting fills the map's nodes, whereas inserting in order leaves them half empty.
        let offsets = Offsets::from_iter(entries);
        let written = log.write_checkpoint(which, &offsets);

        let mut checkpoints = self.checkpoints.lock();
        let file = checkpoints.file_mut(which);
        let had_failed = file.uncertain;
        file.uncertain = written.is_err();
        match &written {
            Ok(()) => file.offsets = offsets,
            Err(error) => {
                drop(checkpoints);
                if let Some(shortage) = Shortage::of(error)
                    && !had_failed
                {
                    tracing::warn!(%error, "out of {shortage} while writing a checkpoint; will retry later");
                }
                self.report_io_error(error);
            }
        }
        written
    }
}

/// Sorts the entries by partition, and keeps only the last one of each.
fn sort_and_keep_last(entries: &mut Vec<Entry>) {
    entries.sort_by(|(name, _), (other, _)| name.cmp(other));
    entries.dedup_by(|(later_name, later_offset), (kept_name, kept_offset)| {
        let is_same = later_name == kept_name;
        if is_same {
            *kept_offset = *later_offset;
        }
        is_same
    });
}
