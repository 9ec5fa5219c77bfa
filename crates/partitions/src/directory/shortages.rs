//! Handles a full disk or file descriptor exhaustion in a log directory.
//!
//! Neither is a directory failure. While the disk is full, records are rejected before they are written, so that the
//! space released by the [`Reserve`] remains available for metadata and checkpoints. Partitions that hit a shortage are
//! tracked as write-blocked: housekeeping retries their syncs and lets other replicas lead in the meantime.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use ottla_log::format::META_PROPERTIES_FILE;
use ottla_log::{Priority, Reserve, Shortage, Storage};
use ottla_sys::threads::Mutex;

use super::DirectoryHandle;
use crate::partitions::PartitionId;

/// The resource shortage state of one log directory.
#[derive(Debug)]
pub(super) struct Shortages<S> {
    /// Not set if the directory failed before it was opened.
    reserve: OnceLock<(Arc<Reserve<S>>, Arc<S>)>,
    /// Whether the disk-full error has been logged.
    full_logged: AtomicBool,
    /// Whether a call has run out of file descriptors or memory since the last check.
    descriptors_suspect: AtomicBool,
    /// Whether the last check confirmed that file descriptors are exhausted.
    descriptors_exhausted: AtomicBool,
    /// Whether an append may probe for free space. Limited to once per housekeeping check: with an exhausted quota the
    /// file system still reports free space, so every append would probe.
    may_probe: AtomicBool,
    rejected_appends: AtomicU64,
    write_blocked: Mutex<BTreeSet<PartitionId>>,
}

impl<S> Default for Shortages<S> {
    fn default() -> Self {
        Self {
            reserve: OnceLock::new(),
            full_logged: AtomicBool::new(false),
            descriptors_suspect: AtomicBool::new(false),
            descriptors_exhausted: AtomicBool::new(false),
            may_probe: AtomicBool::new(true),
            rejected_appends: AtomicU64::new(0),
            write_blocked: Mutex::default(),
        }
    }
}

/// Number of files that the probe must be able to open at once before file descriptors count as available. A segment
/// roll and a sync need several.
const PROBE_DESCRIPTORS: usize = 4;

impl<S: Storage> DirectoryHandle<S> {
    pub(crate) fn set_reserve(&self, reserve: Arc<Reserve<S>>, storage: Arc<S>) {
        let _ = self.shortages.reserve.set((reserve, storage));
        self.log_space_change();
    }

    pub(crate) fn disk_reserve(&self) -> Option<&Reserve<S>> {
        self.shortages.reserve.get().map(|(reserve, _)| &**reserve)
    }

    pub(super) fn storage(&self) -> Option<&S> {
        self.shortages.reserve.get().map(|(_, storage)| &**storage)
    }

    /// The resource shortage that prevents appends to the directory, if any.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let exhausted = self.shortages.descriptors_exhausted.load(Ordering::Acquire);
        let full = self.disk_reserve().is_some_and(Reserve::is_disk_full);
        full.then_some(Shortage::Space).or_else(|| exhausted.then_some(Shortage::Descriptors))
    }

    /// Whether the disk is full, or so nearly full that optional work such as compaction would fill it.
    pub(crate) fn is_low_on_space(&self) -> bool {
        self.disk_reserve().is_some_and(Reserve::is_low)
    }

    /// Whether records of non-internal topics may be written. On a full disk, first probes whether space was freed.
    pub(crate) fn admits_records(&self) -> bool {
        let Some(reserve) = self.disk_reserve().filter(|reserve| reserve.is_disk_full()) else {
            return true;
        };
        let may_probe = &self.shortages.may_probe;
        may_probe.load(Ordering::Acquire)
            && reserve.may_replenish()
            && may_probe.swap(false, Ordering::AcqRel)
            && self.replenish_reserve()
    }

    /// Whether records of internal topics and transaction markers may be written.
    pub(crate) fn admits_internal_records(&self) -> bool {
        !self.disk_reserve().is_some_and(Reserve::is_critically_low) || self.admits_records()
    }

    /// Runs an idempotent write, retrying it with reserved space if the disk is full.
    pub(crate) fn with_reserve<T, E: std::error::Error + 'static>(
        &self,
        priority: Priority,
        mut write: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        match self.disk_reserve() {
            Some(reserve) => reserve.retry(priority, write),
            None => write(),
        }
    }

    /// Records that an I/O operation failed because of a resource shortage.
    pub(super) fn record_shortage(&self, shortage: Shortage) {
        if shortage != Shortage::Space {
            return self.shortages.descriptors_suspect.store(true, Ordering::Release);
        }
        if let Some(Err(error)) = self.disk_reserve().map(Reserve::record_disk_full) {
            self.report_error(&error);
        }
        self.log_space_change();
    }

    /// Records that a partition could not be written because of a shortage.
    pub(crate) fn mark_write_blocked(&self, partition: PartitionId) {
        let is_new = self.shortages.write_blocked.lock().insert(partition);
        if is_new && self.shortage().is_some() {
            self.alarm.notify_one();
        }
    }

    /// Counts an append that was rejected because of a shortage.
    pub(crate) fn record_rejected_append(&self) {
        self.shortages.rejected_appends.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of appends rejected since startup because of a shortage.
    pub(crate) fn rejected_appends(&self) -> u64 {
        self.shortages.rejected_appends.load(Ordering::Relaxed)
    }

    /// Whether a partition has hit a shortage that still persists.
    pub(crate) fn is_write_blocked(&self, partition: PartitionId) -> bool {
        self.shortage().is_some() && self.shortages.write_blocked.lock().contains(&partition)
            || self.is_symlink_target_full(partition)
    }

    /// The partitions that have hit a shortage.
    pub(crate) fn write_blocked_partitions(&self) -> BTreeSet<PartitionId> {
        self.shortages.write_blocked.lock().clone()
    }

    /// Like [`Self::write_blocked_partitions`], but also clears the set if the shortage is over.
    pub(crate) fn take_write_blocked(&self) -> BTreeSet<PartitionId> {
        let full_symlink_targets = self.full_symlink_targets();
        let mut write_blocked = self.shortages.write_blocked.lock();
        match self.shortage() {
            Some(_) => write_blocked.clone(),
            None => {
                std::mem::replace(&mut *write_blocked, full_symlink_targets.into_iter().collect())
            }
        }
    }

    /// Checks whether the shortages still persist. Called every second.
    pub(crate) fn check_shortages(&self) {
        self.shortages.may_probe.store(true, Ordering::Release);
        self.flusher.set_journal_suspended(!self.replenish_reserve());
        self.prune_full_symlink_targets();
        let Shortages { descriptors_suspect, descriptors_exhausted, .. } = &self.shortages;
        let suspect = descriptors_suspect.swap(false, Ordering::AcqRel);
        let was_exhausted = descriptors_exhausted.load(Ordering::Acquire);
        let exhausted = (suspect || was_exhausted) && !self.can_open_files();
        descriptors_exhausted.store(exhausted, Ordering::Release);
        let dir = &self.path;
        match (was_exhausted, exhausted) {
            (false, true) => tracing::error!(
                dir,
                "out of file descriptors: reads and writes that must open a file fail with a retriable error; raise \
                 the limit (ulimit -n, LimitNOFILE=), or close connections"
            ),
            (true, false) => tracing::info!(dir, "file descriptors are available again"),
            (false, false) if suspect => {
                tracing::warn!(dir, "briefly ran out of file descriptors");
            }
            _ => {}
        }
    }

    fn can_open_files(&self) -> bool {
        let Some(storage) = self.storage() else { return true };
        let path = Path::new(&self.path).join(META_PROPERTIES_FILE);
        let opened: Result<Vec<_>, _> =
            (0..PROBE_DESCRIPTORS).map(|_| storage.open(&path)).collect();
        !opened.is_err_and(|error| Shortage::of(&error).is_some())
    }

    /// Tries to reallocate the released part of the reserve, and returns whether the disk has space.
    fn replenish_reserve(&self) -> bool {
        self.log_space_change();
        let has_space = self.disk_reserve().map_or(Ok(true), Reserve::replenish);
        self.log_space_change();
        has_space.inspect_err(|error| self.report_error(error)).unwrap_or(false)
    }

    /// Logs a line when the disk becomes full or has space again.
    fn log_space_change(&self) {
        let Some(reserve) = self.disk_reserve() else { return };
        let dir = &self.path;
        let full = reserve.is_disk_full();
        match (self.shortages.full_logged.swap(full, Ordering::AcqRel), full) {
            (false, true) => tracing::error!(
                dir,
                resumes_at_free_bytes =
                    2 * reserve.size() - reserve.remaining().min(reserve.size()),
                "the disk or its quota is full (No space left on device): records are rejected with a retriable error \
                 until space is freed; lower retention, delete records or topics, or enlarge the disk"
            ),
            (true, false) => tracing::info!(dir, "the disk has space again: accepting records"),
            _ => {}
        }
    }
}
