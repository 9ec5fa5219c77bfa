//! Periodic log directory tasks: retention, closing idle files, and removing deleted files.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_log::storage::if_exists;
use ottla_log::{Checkpoint, Storage};
use ottla_types::{MonoTime, WallTime};

use super::LogDirectories;
use crate::partition::Partition;

/// Free memory is returned to the operating system after this many producer ids have expired.
const MANY_PRODUCERS: usize = 1000;

impl<S: Storage> LogDirectories<S> {
    /// The partitions in a log directory.
    pub(crate) fn partitions_in(&self, dir_index: usize) -> Vec<Arc<Partition<S>>> {
        let mut partitions = self.partitions.all();
        partitions.retain(|partition| partition.dir_index() == dir_index);
        partitions
    }

    /// Syncs closed segments, and records that have been unsynced for `flush.ms`.
    pub(crate) fn sync_old_records(&self, dir_index: usize, now: MonoTime) {
        if let Some(dir) = self.dirs.get(dir_index) {
            dir.handle.open_files().sync_old_records(now);
        }
    }

    /// Closes the files of partitions that have had no append since the last call.
    pub(crate) fn close_idle_files(&self, dir_index: usize) {
        if let Some(dir) = self.dirs.get(dir_index) {
            dir.handle.open_files().close_idle();
        }
    }

    /// Whether any log directory has a partition's `-stray` directory.
    pub fn has_strays(&self) -> bool {
        self.dirs.iter().any(|dir| !dir.strays.lock().is_empty())
    }

    /// Forgets the `-stray` directories that the operator has removed, up to the first that still exists.
    pub(crate) fn forget_removed_strays(&self, dir_index: usize) {
        let Some(dir) = self.dirs.get(dir_index) else { return };
        let Some(log) = dir.if_online() else { return };
        let first = || dir.strays.lock().first().cloned();

        while let Some(path) = first()
            && matches!(if_exists(log.storage().list(&path)), Ok(None))
        {
            dir.strays.lock().remove(&path);
        }
    }

    /// Writes pending checkpoints, removes deleted files that are due, and returns free memory to the operating system
    /// after a large metadata change.
    pub(crate) fn run_housekeeping(&self, dir_index: usize, now: MonoTime) {
        if self.should_release_memory.swap(false, Ordering::AcqRel) {
            ottla_sys::release_free_memory();
        }
        if self.checkpoints_due.get(dir_index).is_some_and(|due| due.load(Ordering::Acquire)) {
            self.write_checkpoints(dir_index);
        }
        self.empty_trash(dir_index, Some(now));

        let is_recovered =
            self.strays_renamed.load(Ordering::Acquire) && self.count_awaiting_resources() == 0;
        if is_recovered && !self.has_incomplete_replicas() {
            // Keep the old boot id while a log has failed to open, so that it still gets power-loss recovery later.
            let all_logs_open =
                || self.offline.lock().values().all(|it| it.dir_index() != Some(dir_index));
            if let Some(dir) = self.dirs.get(dir_index)
                && (dir.has_unstored_boot_id() || dir.is_restored() || dir.has_failed_writes())
                && dir.are_all_logs_accounted_for()
                && all_logs_open()
            {
                dir.store_boot_id();
                dir.clear_marks();
            }
        }
    }

    /// Applies retention and producer id expiration to a directory's partitions.
    pub(crate) fn delete_expired(&self, dir_index: usize) {
        let now = self.node.clock.wall();
        let all = self.partitions_in(dir_index);
        let expired_producers: usize =
            all.iter().map(|partition| partition.expire_producers(now)).sum();
        if expired_producers >= MANY_PRODUCERS {
            self.should_release_memory.store(true, Ordering::Release);
        }
        all.iter().for_each(|partition| self.delete_local_segments(partition, now));

        let mut expired = Vec::new();
        for partition in all {
            if let Some(expiry) = partition.advance_start_past_expired(now) {
                let start = partition.checkpoint_offset(Checkpoint::LogStarts);
                expired.push((start, partition, expiry));
            }
        }
        if expired.is_empty() {
            return;
        }

        // Checkpoint the new log start offsets first: they hide any deleted segments that a power loss brings back.
        self.write_checkpoint(Checkpoint::LogStarts, dir_index);
        for (start, partition, expiry) in expired {
            let name = partition.topic_partition();
            let is_checkpointed = start.is_some_and(|start| {
                self.is_checkpointed_up_to(Checkpoint::LogStarts, &partition, start)
            });
            if !is_checkpointed {
                // Purging needs neither a checkpoint nor free space.
                self.purge_expired(&partition, now);
                continue;
            }

            let Some(deleted) = partition.delete_expired(expiry) else { continue };
            if !deleted.segments.is_empty() {
                let count = deleted.segments.len();
                tracing::info!(partition = %name, count, "deleted segments due to retention");
            }
            self.schedule_file_removal(&partition, deleted);
        }
    }

    /// Applies local retention, if the partition is tiered.
    fn delete_local_segments(&self, partition: &Partition<S>, now: WallTime) {
        let mut count = 0;
        // Each segment requires syncs, so the partition is unlocked in between.
        while let Some(deleted) = partition.delete_local_segment(now) {
            count += deleted.segments.len();
            self.schedule_file_removal(partition, deleted);
        }
        if count > 0 {
            tracing::info!(partition = %partition.topic_partition(), count, "deleted local segments due to local retention");
            // With `remote.log.copy.disable`, the log start offset may have advanced.
            self.write_checkpoints_soon();
        }
    }

    /// Removes a partition's expired segments immediately: slower, but needs neither free space nor a checkpoint.
    pub(super) fn purge_expired(&self, partition: &Partition<S>, now: WallTime) {
        let (count, bytes) = partition.purge_expired(now);
        if count > 0 {
            tracing::info!(partition = %partition.topic_partition(), count, bytes, "deleted segments due to retention and removed their files immediately");
            self.write_checkpoints_soon();
        }
    }
}
