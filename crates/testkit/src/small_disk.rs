//! A small disk, for disk-full tests.

use std::io;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// An in-memory file system (tmpfs) that is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a disk on an existing directory; `None` where that is not allowed, as in some containers.
    pub fn mount(dir: &Path, mebibytes: u32) -> Option<Self> {
        mount_tmpfs(dir, mebibytes, MsFlags::empty()).ok()?;
        Some(Self(dir.to_owned()))
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Resizes the disk while it is in use.
    pub fn resize(&self, mebibytes: u32) -> io::Result<()> {
        mount_tmpfs(&self.0, mebibytes, MsFlags::MS_REMOUNT)
    }
}

fn mount_tmpfs(dir: &Path, mebibytes: u32, flags: MsFlags) -> io::Result<()> {
    let options = format!("size={}", u64::from(mebibytes) << 20);
    Ok(mount(Some("tmpfs"), dir, Some("tmpfs"), flags, Some(options.as_str()))?)
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node that is being killed may still have files open.
        umount2(&self.0, MntFlags::MNT_DETACH).ok();
    }
}
