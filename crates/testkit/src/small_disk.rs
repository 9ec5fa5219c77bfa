//! A small disk, for disk-full tests.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// An in-memory file system (tmpfs) that is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a disk on an existing directory; `None` where that is not allowed, as in some containers.
    pub fn mount(dir: &Path, mebibytes: u32) -> Option<Self> {
        let size = format!("size={mebibytes}m");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir);
        mount.output().ok()?.status.success().then(|| Self(dir.to_owned()))
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Resizes the disk while it is in use.
    pub fn resize(&self, mebibytes: u32) -> io::Result<()> {
        let mut mount = Command::new("mount");
        mount.arg("-o").arg(format!("remount,size={mebibytes}m")).arg(&self.0);
        if mount.status()?.success() { Ok(()) } else { Err(io::Error::other("remount failed")) }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node that is being killed may still have files open.
        Command::new("umount").arg("-l").arg(&self.0).status().ok();
    }
}
