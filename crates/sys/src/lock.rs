//! Locks a directory against other processes, including Java ones, and against being opened twice in this process.
//!
//! Where possible, a single open file description (OFD) lock is used. Combining `flock` with a record lock fails on
//! NFS, which turns `flock` into a record lock, so that the two conflict.

#![allow(
    unsafe_code,
    reason = "rustix has no open file description locks; each call has a SAFETY comment"
)]

use std::fs::File;
use std::io;

use rustix::fs::FlockOperation;
use rustix::io::Errno;

/// Locks a file against other processes, including Java's `FileLock`, and against another open of the file in this
/// process. The lock is released when the file is closed.
///
/// The file must be open for writing. Returns whether the lock was acquired.
///
/// # Errors
/// Any failure other than the lock being held elsewhere; `ENOLCK` if the file system does not support locks.
pub fn lock_exclusive(file: &File) -> io::Result<bool> {
    let result = match lock_ofd(file) {
        // Linux before 3.15, gVisor and other systems lack OFD locks, so take two locks: a record lock to exclude Java,
        // and `flock` to exclude a second open in this process, which a record lock would allow.
        Err(Errno::INVAL | Errno::NOSYS) => {
            rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive).and_then(|()| {
                rustix::fs::fcntl_lock(file, FlockOperation::NonBlockingLockExclusive)
            })
        }
        result => result,
    };
    match result {
        Ok(()) => Ok(true),
        Err(Errno::AGAIN | Errno::ACCESS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Locks the whole file with an OFD lock (`F_OFD_SETLK`): a record lock owned by the open file description, not by the
/// process.
#[cfg(target_os = "linux")]
#[allow(clippy::cast_possible_truncation, reason = "both constants are below 2")]
fn lock_ofd(file: &File) -> Result<(), Errno> {
    use std::os::fd::AsRawFd as _;

    // SAFETY: all zeros is a valid value for this struct of integers. It selects the whole file and pid 0, as OFD locks
    // require.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    // SAFETY: the descriptor stays open while `file` is borrowed, and the call reads one `flock` through the pointer,
    // which outlives the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) };
    match result {
        -1 => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
        _ => Ok(()),
    }
}

#[cfg(not(target_os = "linux"))]
fn lock_ofd(_: &File) -> Result<(), Errno> {
    Err(Errno::NOSYS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_excludes_a_second_open_and_java() {
        let path = std::env::temp_dir().join(format!("ottla-sys-lock-{}", std::process::id()));
        let open = || File::create(&path).unwrap();
        let (first, second) = (open(), open());
        assert!(lock_exclusive(&first).unwrap());
        assert!(!lock_exclusive(&second).unwrap());
        // The kind of lock that Java's FileChannel takes. It conflicts with an OFD lock, even in the same process.
        let lock_like_java = || {
            let file = open();
            rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).map(|()| file)
        };
        assert_eq!(lock_like_java().unwrap_err(), Errno::AGAIN);
        drop(first);
        let java = lock_like_java().unwrap();
        assert!(!lock_exclusive(&second).unwrap());
        drop(java);
        // Only the OFD lock is held, so `flock` must still succeed. Holding both locks would fail on NFS.
        assert!(lock_exclusive(&second).unwrap());
        assert!(rustix::fs::flock(open(), FlockOperation::NonBlockingLockExclusive).is_ok());
        std::fs::remove_file(&path).unwrap();
    }
}
