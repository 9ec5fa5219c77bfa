//! The handle through which partitions use their log directory: syncs, open files and failures.
//!
//! A failed directory stays offline until the next restart, as in Kafka. A full disk is not a failure, and neither is
//! running out of file descriptors or memory: see [`shortages`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use ottla_log::{FsStorage, Journal, Shortage, Storage};
use tokio::sync::Notify;

use crate::flusher::{CompletedSync, Flusher, SyncTarget};

mod full_symlink_targets;
mod open_files;
mod running_syncs;
mod shortages;

use full_symlink_targets::FullSymlinkTargets;
pub(crate) use open_files::FileOwner;
use open_files::OpenFiles;
use running_syncs::RunningSyncs;
use shortages::Shortages;

/// Handle to one log directory.
#[derive(Debug)]
pub struct DirectoryHandle<S: Storage = FsStorage> {
    index: usize,
    path: String,
    flusher: Flusher<S>,
    open_files: OpenFiles,
    shortages: Shortages<S>,
    full_symlink_targets: FullSymlinkTargets,
    running_syncs: RunningSyncs,
    /// Whether an operation has been running for a second or more, so that the disk may turn out to be hung.
    is_slow: AtomicBool,
    is_hung: AtomicBool,
    /// The number of replicas that have been moved here from another directory.
    pub(crate) completed_moves: AtomicU64,
    /// The number of partitions in service whose log is in this directory.
    pub(crate) partition_count: AtomicUsize,
    failed: AtomicBool,
    /// Notified when a directory fails or a partition hits a resource shortage.
    alarm: Arc<Notify>,
}

impl<S: Storage> DirectoryHandle<S> {
    /// Starts the directory's flusher. At most `max_open_partitions` partitions may keep files open.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(
        index: usize,
        path: String,
        alarm: Arc<Notify>,
        max_open_partitions: usize,
    ) -> io::Result<Self> {
        let flusher = Flusher::start(&index.to_string())?;
        let open_files = OpenFiles::new(max_open_partitions);
        let (shortages, full_symlink_targets, failed) = Default::default();
        Ok(Self {
            index,
            path,
            flusher,
            open_files,
            shortages,
            full_symlink_targets,
            running_syncs: RunningSyncs::default(),
            is_slow: AtomicBool::new(false),
            is_hung: AtomicBool::new(false),
            completed_moves: AtomicU64::new(0),
            partition_count: AtomicUsize::new(0),
            failed,
            alarm,
        })
    }

    pub(crate) fn open_files(&self) -> &OpenFiles {
        &self.open_files
    }

    /// Index in the broker's list of log directories.
    pub(crate) fn index(&self) -> usize {
        self.index
    }

    /// Queues a partition for a sync. `urgent` means that a client or replica is waiting for it.
    pub(crate) fn request_flush(&self, partition: Arc<dyn SyncTarget<S>>, urgent: bool) {
        self.flusher.request_sync(partition, urgent);
    }

    /// Syncs the queued partitions immediately, because a client or replica is waiting.
    pub(crate) fn expedite_flush(&self) {
        self.flusher.expedite();
    }

    pub(crate) fn sync_on_current_thread(&self) {
        self.flusher.sync_on_current_thread();
    }

    pub(crate) fn set_sync_histogram(&self, histogram: Arc<ottla_metrics::Histogram>) {
        self.flusher.set_sync_histogram(histogram);
    }

    pub(crate) fn record_sync_time(&self, time: std::time::Duration) {
        self.flusher.record_sync_time(time);
    }

    pub(crate) fn record_load(&self, sync: CompletedSync) {
        self.flusher.record_load(sync);
    }

    pub(crate) fn is_saturated(&self) -> bool {
        self.flusher.is_saturated()
    }

    pub(crate) fn is_known_saturated(&self) -> bool {
        self.flusher.is_known_saturated()
    }

    pub(crate) fn set_io_threads(&self, io_threads: crate::config::IoThreads) {
        self.flusher.set_io_threads(io_threads);
    }

    /// The moving average of the duration of this directory's syncs.
    pub(crate) fn recent_sync_time(&self) -> std::time::Duration {
        self.flusher.recent_sync_time()
    }

    /// Enables group commit through `journal`.
    pub(crate) fn enable_group_commit(self: &Arc<Self>, journal: Journal<S>) {
        self.flusher.enable_group_commit(journal, Arc::downgrade(self));
    }

    /// Removes the journal. Called once all partitions have closed without error.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) fn close_journal(&self) -> io::Result<()> {
        self.flusher.journal().map_or(Ok(()), |journal| journal.close())
    }

    /// Syncs the queued partitions, then stops the flusher.
    pub(crate) fn close(&self) {
        self.flusher.close();
    }

    pub(crate) fn running_syncs(&self) -> &RunningSyncs {
        &self.running_syncs
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Acquire)
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Acquire)
    }

    /// Returns whether the directory was hung before.
    pub(crate) fn set_responsiveness(&self, is_slow: bool, is_hung: bool) -> bool {
        self.is_slow.store(is_slow, Ordering::Release);
        self.is_hung.swap(is_hung, Ordering::AcqRel)
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// Handles an I/O error. The first error that indicates a disk failure takes the directory offline.
    pub(crate) fn report_error(&self, error: &io::Error) {
        if let Some(shortage) = Shortage::of(error) {
            return self.record_shortage(shortage);
        }
        if !is_name_taken(error) && !self.failed.swap(true, Ordering::AcqRel) {
            let dir = &self.path;
            tracing::error!(dir, %error, "the log directory failed and is offline");
            // Keep the journal for the next startup, because the partitions' files will no longer be synced.
            if let Some(journal) = self.flusher.journal() {
                journal.disable_file_reuse();
            }
            self.alarm.notify_one();
        }
    }
}

/// Whether the error is a directory name conflict, which does not indicate a disk failure.
fn is_name_taken(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::DirectoryNotEmpty)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disk_failures_take_a_directory_offline() {
        for (error, failed) in [
            (io::ErrorKind::StorageFull.into(), false),
            (io::ErrorKind::OutOfMemory.into(), false),
            (io::Error::from_raw_os_error(24), false),
            (io::Error::from_raw_os_error(5), true),
            (io::Error::from_raw_os_error(30), true),
            (io::ErrorKind::NotFound.into(), true),
        ] {
            let directory = <DirectoryHandle>::start(0, String::new(), Arc::default(), 1).unwrap();
            directory.report_error(&error);
            assert_eq!(directory.is_failed(), failed, "{error}");
            directory.close();
        }
    }
}
