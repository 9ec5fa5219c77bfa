//! Partitions that are symbolic links to another file system, which is full while their log directory is not.
//!
//! Each is starved on its own. The directory's reserve is of no use to them, and its other partitions keep working.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_log::storage::if_exists;
use ottla_log::{Shortage, Storage, StorageFile as _};
use ottla_sys::threads::Mutex;

use super::Directory;
use crate::partition::Partition;
use crate::partitions::PartitionId;

/// The links whose targets are full.
#[derive(Debug, Default)]
pub(super) struct FullLinks {
    paths: Mutex<BTreeMap<PartitionId, PathBuf>>,
    /// Whether there has been one, so that appends otherwise take no lock.
    any: AtomicBool,
}

/// A target has space again once this fraction of its file system is free, or [`RESUME_BYTES_MAX`].
const RESUME_FRACTION: u64 = 16;
const RESUME_BYTES_MAX: u64 = 64 << 20;

/// Recovery removes it by its suffix.
const PROBE_FILE: &str = "ottla-probe.tmp";

impl<S: Storage> Directory<S> {
    /// As [`Directory::report`], for an error of a partition's own files.
    pub(crate) fn report_of(&self, partition: &Partition<S>, error: &io::Error) {
        let path = Path::new(&self.path).join(partition.topic_partition().to_string());
        let is_link = |storage: &S| matches!(storage.link_target(&path), Ok(Some(_)));
        let is_elsewhere = Shortage::of(error) == Some(Shortage::Space)
            && self.storage().is_some_and(is_link)
            && !self.is_low_on_space();
        if !is_elsewhere {
            return self.report(error);
        }
        self.full_links.any.store(true, Ordering::Release);
        if self.full_links.paths.lock().insert(partition.id(), path.clone()).is_none() {
            tracing::error!(
                path = %path.display(),
                "the disk behind a partition's symbolic link is full (No space left on device): its records are rejected \
                 with a retriable error until space is freed; lower retention, delete records, or enlarge that disk"
            );
            self.alarm.notify_one();
        }
    }

    /// Whether a partition's link leads to a full disk.
    pub(crate) fn has_full_link(&self, partition: PartitionId) -> bool {
        self.full_links.any.load(Ordering::Acquire)
            && self.full_links.paths.lock().contains_key(&partition)
    }

    /// The partitions whose links lead to a full disk.
    pub(crate) fn full_links(&self) -> Vec<PartitionId> {
        self.full_links.paths.lock().keys().copied().collect()
    }

    /// Forgets the links whose targets have space again, or that are gone.
    pub(super) fn check_full_links(&self) {
        let all = self.full_links.paths.lock().clone();
        for (partition, path) in all {
            let probed = self.storage().map_or(Ok(()), |storage| probe(storage, &path));
            let path = path.display();
            match probed {
                Ok(()) => {
                    tracing::info!(%path, "the disk behind a partition's symbolic link has space again");
                }
                Err(error) if Shortage::of(&error).is_some() => continue,
                // The partition was deleted or moved.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // The partition's own writes show whether its disk has failed.
                Err(error) => {
                    tracing::warn!(%path, %error, "cannot check the free space behind a partition's symbolic link");
                }
            }
            self.full_links.paths.lock().remove(&partition);
        }
    }
}

/// Only an allocation shows whether a quota or the inodes are still exhausted.
fn probe<S: Storage>(storage: &S, dir: &Path) -> io::Result<()> {
    let Some(space) = storage.space(dir)? else { return Ok(()) };
    let needed = RESUME_BYTES_MAX.min(space.total / RESUME_FRACTION);
    if space.usable < needed {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = dir.join(PROBE_FILE);
    if_exists(storage.remove_file(&path))?;
    let file = storage.create(&path)?;
    let allocated = file.allocate(needed);
    // XFS frees the blocks of a removed file only in the background.
    file.set_len(0).and_then(|()| storage.remove_file(&path)).and(allocated)
}
