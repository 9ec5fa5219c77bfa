//! A temporary directory that is deleted on drop, unless the test panics or `OTTLA_KEEP` is set.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};

use crate::small_disk::SmallDisk;

/// The size of the file system of [`TempDir::on_empty_disk`]. Only the files in it use memory.
const EMPTY_DISK_MEBIBYTES: u32 = 4096;

static NEXT_ID: AtomicU32 = AtomicU32::new(0);

/// A unique directory, by default under the system's temporary directory.
#[derive(Debug)]
pub struct TempDir {
    path: PathBuf,
    disk: Option<SmallDisk>,
}

impl TempDir {
    /// Creates a directory whose name includes `name`.
    pub fn new(name: &str) -> Result<Self> {
        Self::new_in(&std::env::temp_dir(), name)
    }

    /// Like [`Self::new`], under `parent`.
    pub fn new_in(parent: &Path, name: &str) -> Result<Self> {
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("ottla-{name}-{}-{number}", std::process::id()));
        // Delete a leftover directory of an earlier process with the same pid.
        if path.exists() {
            std::fs::remove_dir_all(&path)?;
        }
        std::fs::create_dir_all(&path).with_context(|| path.display().to_string())?;
        Ok(Self { path, disk: None })
    }

    /// Like [`Self::new`], for tests whose result depends on how full the disk is, such as those of balancing. Mounts a
    /// tmpfs, or else uses `/dev/shm` if that has 1 GiB free. Without either, the directory is on the host's disk.
    pub fn on_empty_disk(name: &str) -> Result<Self> {
        let mut dir = Self::new(name)?;
        dir.disk = SmallDisk::mount(&dir.path, EMPTY_DISK_MEBIBYTES);
        let shared_memory = Path::new("/dev/shm");
        let has_room = rustix::fs::statvfs(shared_memory)
            .is_ok_and(|space| 1 << 30 <= space.f_bavail.saturating_mul(space.f_frsize));
        if dir.disk.is_none() && has_room { Self::new_in(shared_memory, name) } else { Ok(dir) }
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // A tmpfs uses memory until it is unmounted, so a panic alone does not keep it.
        let keeps_for_panic = std::thread::panicking() && self.disk.is_none();
        if keeps_for_panic || std::env::var_os("OTTLA_KEEP").is_some() {
            let hint = if self.disk.is_some() { "; remove it with umount" } else { "" };
            eprintln!("kept temporary directory {}{hint}", self.path.display());
            std::mem::forget(self.disk.take());
            return;
        }
        drop(self.disk.take());
        std::fs::remove_dir_all(&self.path).ok();
    }
}
