//! The state of hung log directories, as the [monitor](crate::hang_monitor) finds it. Their replicas are write-blocked,
//! as on a full disk, so that the directory comes back by itself.

use std::sync::atomic::Ordering;

use ottla_log::Storage;

use super::LogDirectories;

impl<S: Storage> LogDirectories<S> {
    /// The paths of the hung directories.
    pub fn hung_paths(&self) -> impl Iterator<Item = &str> {
        self.dirs.iter().filter(|dir| dir.handle.is_hung()).map(|dir| dir.path.as_str())
    }

    /// The number of replicas that have been moved between directories.
    pub(crate) fn completed_moves(&self) -> u64 {
        self.dirs.iter().map(|dir| dir.handle.completed_moves.load(Ordering::Acquire)).sum()
    }

    /// The number of the oldest running sync of each directory.
    pub(crate) fn oldest_syncs(&self) -> impl Iterator<Item = Option<u64>> {
        self.dirs.iter().map(|dir| dir.handle.running_syncs().oldest())
    }

    /// Records the result of a check, and reports to the controller which replicas can write.
    pub(crate) fn set_responsiveness(&self, dir_index: usize, is_slow: bool, is_hung: bool) {
        let Some(dir) = self.dirs.get(dir_index) else { return };
        match (dir.handle.set_responsiveness(is_slow, is_hung), is_hung) {
            (false, false) => return,
            (false, true) => tracing::error!(
                dir = dir.path,
                "the log directory is hung: a write or fsync has not returned within \
                 ottla.log.dir.hang.timeout.ms; its partitions reject records and in-sync replicas on other \
                 brokers take over; check the disk"
            ),
            (true, false) => tracing::info!(dir = dir.path, "the log directory responds again"),
            (true, true) => {}
        }
        let partitions = self.partitions.all();
        let affected = partitions.iter().filter(|partition| partition.dir_index() == dir_index);
        affected.for_each(|partition| self.reconcile_directory(partition));
    }

    /// Makes the thread that applies the metadata run again.
    pub(crate) fn request_retry(&self) {
        self.retry_due.notify_one();
    }
}
