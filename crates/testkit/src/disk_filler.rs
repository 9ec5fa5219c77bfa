//! A file that takes up the free space of a file system, as another program on the same disk would.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

/// The ballast file grows in multiples of this many bytes, the smallest block size of ext4.
const BLOCK: u64 = 1024;

/// Available bytes of the file system that contains `path`.
pub fn free_bytes(path: &Path) -> Result<u64> {
    let stats = statvfs(path).with_context(|| format!("statvfs failed for {}", path.display()))?;
    Ok(stats.f_bavail * stats.f_frsize)
}

/// A ballast file, which is deleted on drop. It is not kept open, so its file system can be unmounted.
#[derive(Debug)]
pub struct DiskFiller(PathBuf);

impl DiskFiller {
    /// Creates an empty ballast file in the root of a small file system that the test has mounted.
    pub fn create(mount_point: &Path) -> Result<Self> {
        let path = mount_point.join("ballast");
        File::create(&path)?.sync_all()?;
        File::open(mount_point)?.sync_all()?;
        Ok(Self(path))
    }

    /// Grows the file until at most `remaining` bytes are free, or the file system allocates no more. The allocation
    /// survives a power cut.
    pub fn fill_until_free(&self, remaining: u64) -> Result<()> {
        let file = File::options().write(true).open(&self.0)?;
        let before = file.metadata()?.len();
        let mut step = u64::MAX;
        loop {
            step = step.min(free_bytes(&self.0)?.saturating_sub(remaining)) / BLOCK * BLOCK;
            if step == 0 {
                break;
            }
            match fallocate(&file, FallocateFlags::empty(), file.metadata()?.len(), step) {
                Ok(()) | Err(Errno::INTR) => {}
                // The file system needs some of the space for its own metadata.
                Err(Errno::NOSPC) => step /= 2,
                Err(error) => return Err(error).context("failed to grow the ballast file"),
            }
        }
        if before < file.metadata()?.len() {
            file.sync_all()?;
        }
        Ok(())
    }
}

impl Drop for DiskFiller {
    fn drop(&mut self) {
        // Truncation frees the blocks immediately, whereas XFS frees an unlinked file's blocks in the background.
        File::create(&self.0).and_then(|file| file.sync_all()).ok();
        std::fs::remove_file(&self.0).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SmallDisk, TempDir};

    #[test]
    fn fills_to_the_requested_level_and_frees_the_space_on_drop() {
        let dir = TempDir::new("ballast").unwrap();
        let Some(disk) = SmallDisk::mount(dir.path(), 4) else {
            return eprintln!("SKIPPED ballast: a tmpfs cannot be mounted here");
        };
        let ballast = DiskFiller::create(disk.path()).unwrap();
        for remaining in [1 << 20, 0] {
            ballast.fill_until_free(remaining).unwrap();
            assert_eq!(free_bytes(disk.path()).unwrap(), remaining);
        }
        drop(ballast);
        assert_eq!(free_bytes(disk.path()).unwrap(), 4 << 20);
    }
}
