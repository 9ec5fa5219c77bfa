//! A log directory's reserved space: a file that is shrunk when the disk is full, so that the writes needed to free
//! space still succeed.
//!
//! Ordinary records must not consume the released space, so the caller rejects them while the directory is full. The
//! directory counts as full from the first failed write until the reserve is restored and the free space is at least
//! the reserve's size.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ottla_sys::threads::Mutex;

use crate::format::RESERVE_FILE;
use crate::storage::{
    Shortage, Storage, StorageFile, if_exists, ignore_shortage, sync_dir_entries, sync_file,
};

/// How much of the reserve a write may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Priority {
    /// Records of internal topics, which consumers need in order to join a group. May use half of the reserve.
    InternalTopic,
    /// Checkpoints, recovery and deletion. May use three quarters of the reserve.
    Housekeeping,
    /// The metadata log and the quorum's files. May use the entire reserve.
    Metadata,
}

impl Priority {
    /// The number of bytes of a reserve of `size` bytes that this priority must leave unused.
    fn min_remaining_bytes(self, size: u64) -> u64 {
        match self {
            Self::InternalTopic => size / 2,
            Self::Housekeeping => size / 4,
            Self::Metadata => 0,
        }
    }
}

/// The reserved space of one log directory.
#[derive(Debug)]
pub struct Reserve<S> {
    storage: Arc<S>,
    dir: PathBuf,
    /// The reserve's full size in bytes.
    size: u64,
    /// The last observed length of the file.
    remaining: AtomicU64,
    full: AtomicBool,
    /// Whether housekeeping or metadata writes have shrunk the reserve to less than half its size, which is the limit
    /// for writes to internal topics.
    scarce: AtomicBool,
    /// Held while the file's length changes.
    resizing: Mutex<()>,
}

/// The reserve's size is the file system's size divided by this value, limited by `SIZE_MIN` and `SIZE_MAX`.
const SIZE_DIVISOR: u64 = 32;
/// Maximum size of the reserve: enough for days of an idle metadata log, and for the checkpoints of 100,000 partitions.
const SIZE_MAX: u64 = 32 << 20;
/// Minimum size of the reserve, because XFS needs a few hundred KiB free to create a file. On very small file systems,
/// the reserve is an eighth of the file system instead.
const SIZE_MIN: u64 = 1 << 20;
/// The first retry of a write releases the reserve's size divided by this value; each further retry doubles the amount.
/// Small steps limit how much of the released space another program on the same disk can take.
const FIRST_STEP_DIVISOR: u64 = 128;

impl<S: Storage> Reserve<S> {
    /// Computes the reserve's size without allocating it. The size is 0 for storage without a size limit.
    pub(crate) fn new(storage: Arc<S>, dir: &Path) -> io::Result<Self> {
        let total = storage.space(dir)?.map_or(0, |space| space.total);
        let size = (total / SIZE_DIVISOR).clamp(SIZE_MIN.min(total / 8), SIZE_MAX);
        let (remaining, full, scarce, resizing) = Default::default();
        Ok(Self { storage, dir: dir.to_path_buf(), size, remaining, full, scarce, resizing })
    }

    /// Allocates the reserve at startup. If that would take more than half of the free space, the reserve stays
    /// incomplete and the directory is considered full.
    ///
    /// # Errors
    /// The disk failed.
    pub fn allocate_at_startup(&self) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let established = self.read_remaining().and_then(|remaining| {
            if_exists(self.storage.remove_file(&self.probe_path()))?;
            self.grow_to(self.size.min(remaining + self.free_space()? / 2))
        });
        if self.remaining() < self.size {
            self.full.store(true, Ordering::Release);
        }
        ignore_shortage(established).map(drop)
    }

    /// Whether the disk is full, so that ordinary records must be rejected.
    pub fn is_disk_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Whether records of internal topics must be rejected too, so that they do not consume the space released for
    /// checkpoints and metadata.
    pub fn is_critically_low(&self) -> bool {
        self.scarce.load(Ordering::Acquire)
    }

    /// The reserve's full size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Bytes that have not been released.
    pub fn remaining(&self) -> u64 {
        self.remaining.load(Ordering::Acquire)
    }

    /// Whether free space is so low that optional work, such as compaction, would fill the disk.
    pub fn is_low(&self) -> bool {
        self.is_disk_full() || self.free_space().is_ok_and(|free| free < self.size)
    }

    /// The space that work may use temporarily if it frees more: half of what is free, or none if that is unknown.
    pub fn scratch_bytes(&self) -> u64 {
        if self.is_critically_low() { 0 } else { self.free_space().map_or(0, |free| free / 2) }
    }

    /// Records that a write failed because the disk is full. The first call releases an eighth of the reserve, for
    /// small writes that are not retried.
    ///
    /// # Errors
    /// The disk failed.
    pub fn record_disk_full(&self) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        if self.full.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        ignore_shortage(self.shrink(self.size / 8, self.size - self.size / 8)).map(drop)
    }

    /// Runs `write`, and retries it with more released space for as long as the disk is full and `priority` allows.
    /// `write` must be safe to retry.
    ///
    /// # Errors
    /// The last error from `write`.
    pub fn retry<T, E: Error + 'static>(
        &self,
        priority: Priority,
        mut write: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        let mut attempt = 0;
        loop {
            match write() {
                Err(error) if Shortage::of(&error) == Some(Shortage::Space) => {
                    if !self.release(priority, attempt) {
                        return Err(error);
                    }
                    attempt += 1;
                }
                other => return other,
            }
        }
    }

    /// Releases space for a write that has already been retried `attempt` times on a full disk. Returns false if none
    /// is left for this priority, or if the reserve cannot be shrunk.
    pub fn release(&self, priority: Priority, attempt: u32) -> bool {
        let _resizing = self.resizing.lock();
        self.full.store(true, Ordering::Release);

        let step = (self.size / FIRST_STEP_DIVISOR).max(1).saturating_mul(1 << attempt.min(16));
        let shrunk = self.shrink(step, priority.min_remaining_bytes(self.size));
        if priority != Priority::InternalTopic
            && self.remaining() < Priority::InternalTopic.min_remaining_bytes(self.size)
        {
            self.scarce.store(true, Ordering::Release);
        }

        match shrunk {
            // The reserve is empty, but the disk may be out of inodes: remove the file to free one.
            Ok(false) if priority == Priority::Metadata => {
                self.storage.remove_file(&self.path()).is_ok()
            }
            released => released.unwrap_or(false),
        }
    }

    /// Whether the file system reports enough free space for [`Reserve::replenish`] to succeed.
    pub fn may_replenish(&self) -> bool {
        let needed = (2 * self.size).saturating_sub(self.remaining());
        // Return true if the query fails, so that `replenish` runs into the error and reports it.
        !self.free_space().is_ok_and(|free| free < needed)
    }

    /// Restores the reserve and clears the disk-full state, if at least the reserve's size would remain free
    /// afterwards. Returns whether the disk has space now.
    ///
    /// # Errors
    /// The disk failed.
    pub fn replenish(&self) -> io::Result<bool> {
        let _resizing = self.resizing.lock();
        if !self.is_disk_full() {
            return Ok(true);
        }
        if !self.may_replenish() {
            return Ok(false);
        }

        // Allocate a probe file: the reported free space does not show an exhausted quota or a lack of inodes.
        let probe = self.probe_path();
        let replenished = self.storage.create(&probe).and_then(|file| {
            let allocated = if self.size == 0 { Ok(()) } else { file.allocate(self.size) };
            let grown = allocated.and_then(|()| self.grow_to(self.size));
            // Truncate the probe first, because XFS frees the blocks of a removed file only in the background.
            file.set_len(0).and_then(|()| self.storage.remove_file(&probe)).and(grown)
        });

        let has_space = ignore_shortage(replenished)?.is_some();
        self.scarce.fetch_and(!has_space, Ordering::AcqRel);
        self.full.store(!has_space, Ordering::Release);
        Ok(has_space)
    }

    fn grow_to(&self, len: u64) -> io::Result<()> {
        let before = self.read_remaining()?;
        if len <= before {
            return Ok(());
        }

        let file = match if_exists(self.storage.open(&self.path()))? {
            Some(file) => file,
            None => self.storage.create(&self.path())?,
        };
        if let Err(error) = file.allocate(len) {
            // A failed allocation may have taken all free space.
            file.set_len(before)?;
            return Err(error);
        }
        self.remaining.store(len, Ordering::Release);

        // Sync the reserve: it is needed most after a power failure, to replay the journal.
        sync_file(&file)?;
        sync_dir_entries(&*self.storage, &self.dir)
    }

    /// Releases up to `bytes`, but leaves `floor`; returns whether anything was released.
    fn shrink(&self, bytes: u64, floor: u64) -> io::Result<bool> {
        let before = self.read_remaining()?;
        let len = before.saturating_sub(bytes).max(floor);
        if before <= len {
            return Ok(false);
        }
        self.storage.open(&self.path())?.set_len(len)?;
        self.remaining.store(len, Ordering::Release);
        Ok(true)
    }

    // Reads the reserve file's length. A missing file counts as 0: an operator may have deleted it to reclaim space.
    fn read_remaining(&self) -> io::Result<u64> {
        let len = if_exists(self.storage.open(&self.path()))?.map_or(Ok(0), |file| file.len())?;
        self.remaining.store(len, Ordering::Release);
        Ok(len)
    }

    fn free_space(&self) -> io::Result<u64> {
        Ok(self.storage.space(&self.dir)?.map_or(u64::MAX / 2, |space| space.usable))
    }

    fn path(&self) -> PathBuf {
        self.dir.join(RESERVE_FILE)
    }

    fn probe_path(&self) -> PathBuf {
        self.dir.join(format!("{RESERVE_FILE}.tmp"))
    }
}
