//! Partitions that are symbolic links to another file system, which is full while their log directory is not.
//!
//! Each is starved on its own. The directory's reserve is of no use to them, and its other partitions keep working.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ottla_log::{Shortage, Storage};
use ottla_sys::threads::Mutex;

use super::Directory;
use crate::partition::Partition;
use crate::partitions::PartitionId;

/// The paths of the links whose targets are full.
pub(super) type FullLinks = Mutex<BTreeMap<PartitionId, PathBuf>>;

/// A target has space again once this fraction of its file system is free, or [`RESUME_BYTES_MAX`].
const RESUME_FRACTION: u64 = 16;
const RESUME_BYTES_MAX: u64 = 64 << 20;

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
        if self.full_links.lock().insert(partition.id(), path.clone()).is_none() {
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
        self.full_links.lock().contains_key(&partition)
    }

    /// The partitions whose links lead to a full disk.
    pub(crate) fn full_links(&self) -> Vec<PartitionId> {
        self.full_links.lock().keys().copied().collect()
    }

    /// Forgets the links whose targets have space again, or that are gone.
    pub(super) fn check_full_links(&self) {
        let all = self.full_links.lock().clone();
        for (partition, path) in all {
            let space = self.storage().and_then(|storage| storage.space(&path).ok()?);
            if space.is_none_or(|it| RESUME_BYTES_MAX.min(it.total / RESUME_FRACTION) <= it.usable)
            {
                self.full_links.lock().remove(&partition);
                tracing::info!(path = %path.display(), "the disk behind a partition's symbolic link has space again");
            }
        }
    }
}
