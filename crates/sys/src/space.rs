//! Free space of a file system.

use std::fs::File;
use std::io;
use std::path::Path;

/// The size and free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Total size.
    pub total: u64,
    /// Space available to the current user.
    pub usable: u64,
}

/// Reads the size and free space of the file system that contains `path`.
///
/// # Errors
/// The path does not exist, or `statvfs` failed.
pub fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let stat = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok(DiskSpace { total: bytes(stat.f_blocks), usable: bytes(stat.f_bavail) })
}

/// Like [`disk_space`], except that when running as root, `usable` includes the blocks reserved for root.
///
/// # Errors
/// Same as [`disk_space`].
pub fn writable_space(path: &Path) -> io::Result<DiskSpace> {
    let stat = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    let free = if rustix::process::geteuid().is_root() { stat.f_bfree } else { stat.f_bavail };
    Ok(DiskSpace { total: bytes(stat.f_blocks), usable: bytes(free) })
}

/// Extends a file to `len` bytes and allocates its blocks without writing them. Returns false if the operating system
/// or the file system does not support that.
///
/// # Errors
/// Same as `fallocate`. Some blocks may have been allocated.
pub fn allocate(file: &File, len: u64) -> io::Result<bool> {
    #[cfg(target_os = "linux")]
    loop {
        match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, len) {
            Ok(()) => return Ok(true),
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => return Ok(false),
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (file, len);
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_current_directory_has_space() {
        let space = super::disk_space(std::path::Path::new(".")).unwrap();
        assert!(space.usable <= space.total && space.total > 0);
    }
}
