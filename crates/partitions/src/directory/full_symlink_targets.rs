//! Tracks partitions whose directory is a symbolic link to a full file system, while the log directory has space.
//!
//! Only these partitions reject writes; the log directory's other partitions keep working. The directory's space
//! reserve cannot help them, because it is on a different file system.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_log::storage::if_exists;
use ottla_log::{Shortage, Storage, StorageFile as _};
use ottla_sys::threads::Mutex;

use super::DirectoryHandle;
use crate::partition::Partition;
use crate::partitions::PartitionId;

/// The links whose targets are full.
#[derive(Debug, Default)]
pub(super) struct FullSymlinkTargets {
    paths: Mutex<BTreeMap<PartitionId, PathBuf>>,
    /// Whether any link has ever been full. Lets appends skip the lock in the common case.
    ever_full: AtomicBool,
}

/// A full link target accepts writes again once `1 / RESUME_FRACTION` of its file system is free, or
/// [`RESUME_BYTES_MAX`] bytes if that is less.
const RESUME_FRACTION: u64 = 16;
const RESUME_BYTES_MAX: u64 = 64 << 20;

/// Temporary file that is allocated to test for free space. If one is left behind, recovery removes it because of its
/// `.tmp` suffix.
const PROBE_FILE: &str = "ottla-probe.tmp";

impl<S: Storage> DirectoryHandle<S> {
    /// Like [`DirectoryHandle::report_error`], but a full link target affects only this partition, not the directory.
    pub(crate) fn report_partition_error(&self, partition: &Partition<S>, error: &io::Error) {
        let path = Path::new(&self.path).join(partition.topic_partition().to_string());
        let is_link = |storage: &S| matches!(storage.link_target(&path), Ok(Some(_)));
        let is_link_target_full = Shortage::of(error) == Some(Shortage::Space)
            && self.storage().is_some_and(is_link)
            && !self.is_low_on_space();
        if !is_link_target_full {
            return self.report_error(error);
        }
        self.full_symlink_targets.ever_full.store(true, Ordering::Release);
        if self.full_symlink_targets.paths.lock().insert(partition.id(), path.clone()).is_none() {
            tracing::error!(
                path = %path.display(),
                "the disk behind a partition's symbolic link is full (No space left on device): its records are rejected \
                 with a retriable error until space is freed; lower retention, delete records, or enlarge that disk"
            );
            self.alarm.notify_one();
        }
    }

    /// Whether a partition's link points to a full disk.
    pub(crate) fn is_symlink_target_full(&self, partition: PartitionId) -> bool {
        self.full_symlink_targets.ever_full.load(Ordering::Acquire)
            && self.full_symlink_targets.paths.lock().contains_key(&partition)
    }

    /// The partitions whose links point to a full disk.
    pub(crate) fn full_symlink_targets(&self) -> Vec<PartitionId> {
        self.full_symlink_targets.paths.lock().keys().copied().collect()
    }

    /// Stops tracking the links whose targets have space again or no longer exist.
    pub(super) fn prune_full_symlink_targets(&self) {
        let links = self.full_symlink_targets.paths.lock().clone();
        for (partition, path) in links {
            let probed = self.storage().map_or(Ok(()), |storage| probe_free_space(storage, &path));
            let path = path.display();
            match probed {
                Ok(()) => {
                    tracing::info!(%path, "the disk behind a partition's symbolic link has space again");
                }
                Err(error) if Shortage::of(&error).is_some() => continue,
                // The partition was deleted or moved.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // The partition's own writes will reveal whether its disk has failed.
                Err(error) => {
                    tracing::warn!(%path, %error, "failed to check the free space at the target of a partition's symbolic link");
                }
            }
            self.full_symlink_targets.paths.lock().remove(&partition);
        }
    }
}

/// Checks that `dir` has space again. Only a real allocation reveals whether a quota or the inodes are still exhausted.
fn probe_free_space<S: Storage>(storage: &S, dir: &Path) -> io::Result<()> {
    let Some(space) = storage.space(dir)? else { return Ok(()) };
    let needed = RESUME_BYTES_MAX.min(space.total / RESUME_FRACTION);
    if space.usable < needed {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = dir.join(PROBE_FILE);
    if_exists(storage.remove_file(&path))?;
    let file = storage.create(&path)?;
    let allocated = file.allocate(needed);
    // Truncate before removing, because XFS frees the blocks of a removed file only in the background.
    file.set_len(0).and_then(|()| storage.remove_file(&path)).and(allocated)
}
