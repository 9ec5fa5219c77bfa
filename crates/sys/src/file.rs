//! File I/O: vectored writes and zero-copy sends.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{Errno, ReadWriteFlags};
use smallvec::SmallVec;

// Maximum number of slices per system call (Linux's `IOV_MAX`).
const MAX_SLICES: usize = 1024;

/// `O_NOATIME` and `O_DIRECT` exist only on Linux.
#[cfg(target_os = "linux")]
const NO_ATIME: OFlags = OFlags::NOATIME;
#[cfg(target_os = "linux")]
const DIRECT_IO: OFlags = OFlags::DIRECT;
#[cfg(not(target_os = "linux"))]
const NO_ATIME: OFlags = OFlags::empty();
#[cfg(not(target_os = "linux"))]
const DIRECT_IO: OFlags = OFlags::empty();

/// Opens a file so that reads do not update its access time. Otherwise the first read after each write would needlessly
/// update the file's metadata. Only the file's owner may use `O_NOATIME`; for other users the file is opened normally.
///
/// # Errors
/// Same as `open`.
pub fn open_without_atime(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    open_with_optional_flags(options, NO_ATIME, path)
}

/// Opens a file for writing whole 4 KiB blocks from aligned memory. Uses direct I/O, which bypasses the page cache, if
/// the file system supports it.
///
/// # Errors
/// Same as `open`.
pub fn open_for_direct_io(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    open_with_optional_flags(options, DIRECT_IO, path)
}

fn open_with_optional_flags(
    options: &mut OpenOptions,
    flags: OFlags,
    path: &Path,
) -> io::Result<File> {
    options.custom_flags(flags.bits().cast_signed());
    match options.open(path) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::PERM | Errno::INVAL)) => {
            options.custom_flags(0).open(path)
        }
        other => other,
    }
}

/// Writes all `parts` consecutively, starting at `position`, with as few system calls as possible.
///
/// # Errors
/// Same as `pwritev`. Part of the data may have been written.
pub fn write_all_at(file: &File, parts: &[&[u8]], mut position: u64) -> io::Result<()> {
    // Most writes consist of the header and body of one batch.
    let mut slices: SmallVec<[IoSlice<'_>; 2]> =
        parts.iter().filter(|part| !part.is_empty()).map(|part| IoSlice::new(part)).collect();
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let chunk = rest.get(..rest.len().min(MAX_SLICES)).unwrap_or_default();
        match rustix::io::pwritev(file, chunk, position) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                position += u64::try_from(written).map_err(io::Error::other)?;
                IoSlice::advance_slices(&mut rest, written);
            }
            Err(Errno::INTR) => {}
            // Direct I/O rejected the alignment, as on a disk with blocks above 4 KiB: retry without direct I/O.
            Err(Errno::INVAL) if disable_direct_io(file)? => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Turns off direct I/O for a file; returns false if it was already off.
fn disable_direct_io(file: &File) -> io::Result<bool> {
    let flags = fcntl_getfl(file)?;
    let is_direct = !DIRECT_IO.is_empty() && flags.contains(DIRECT_IO);
    if is_direct {
        fcntl_setfl(file, flags - DIRECT_IO)?;
    }
    Ok(is_direct)
}

/// Sends up to `len` bytes of `file`, starting at `position`, to the socket `out` without copying them through this
/// process. Returns the number of bytes sent; 0 means end of file.
///
/// # Errors
/// Same as `sendfile`; `WouldBlock` if a non-blocking socket is full.
pub fn sendfile(out: impl AsFd, file: &File, position: u64, len: usize) -> io::Result<usize> {
    let mut at = position;
    loop {
        match rustix::fs::sendfile(&out, file, Some(&mut at), len) {
            Err(Errno::INTR) => {}
            other => return Ok(other?),
        }
    }
}

/// Estimates whether a file range is in the page cache, so that sending it will not block on the disk. Probes the
/// first, middle and last byte.
///
/// Returns `true` if the file system does not support the probe, so that the caller treats the range as cached.
pub fn is_resident(file: &File, position: u64, len: usize) -> bool {
    let Some(last) = u64::try_from(len).ok().and_then(|len| len.checked_sub(1)) else {
        return true;
    };
    [0, last / 2, last].into_iter().all(|at| {
        let mut byte = [0];
        let mut slices = [IoSliceMut::new(&mut byte)];
        match rustix::io::preadv2(file, &mut slices, position + at, ReadWriteFlags::NOWAIT) {
            Ok(_) => true,
            Err(error) => error != Errno::AGAIN,
        }
    })
}

/// Loads a file range into the page cache and waits for it, without copying the data.
///
/// # Errors
/// Reading from the disk failed.
pub fn make_resident(file: &File, position: u64, len: usize) -> io::Result<()> {
    // Load the range by sending it to /dev/null. Unlike `fadvise`, `sendfile` blocks until the data is loaded, and lets
    // the kernel read ahead in large pages.
    let dev_null = OpenOptions::new().write(true).open("/dev/null")?;
    let mut done = 0;
    while done < len {
        match sendfile(&dev_null, file, position + done as u64, len - done)? {
            0 => break,
            sent => done += sent,
        }
    }
    Ok(())
}

/// Whether this user may write to a path. Only checks the permission; nothing is written.
pub fn is_writable(path: &Path) -> bool {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek, Write};
    use std::os::unix::net::UnixStream;

    use super::*;

    fn anonymous_file() -> File {
        File::from(
            rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC).expect("memfd"),
        )
    }

    #[test]
    fn parts_are_written_in_order() {
        let mut file = anonymous_file();
        file.write_all(b"..........").unwrap();
        let many = vec![&b"x"[..]; 3000];
        write_all_at(&file, &[b"ab", b"", b"cd"], 2).unwrap();
        write_all_at(&file, &many, 6).unwrap();
        file.rewind().unwrap();
        let mut got = Vec::new();
        file.read_to_end(&mut got).unwrap();
        assert_eq!(&got[..8], b"..abcdxx");
        assert_eq!(got.len(), 3006);
    }

    #[test]
    fn unaligned_write_to_a_direct_io_file_succeeds() {
        let dir = std::env::temp_dir().join(format!("ottla-blocks-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("file");
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true);
        let file = open_for_direct_io(&mut options, &path).unwrap();
        write_all_at(&file, &[b"ab", b"c"], 1).unwrap();
        drop(file);
        let file = open_without_atime(&mut options, &path).unwrap();
        write_all_at(&file, &[b"d"], 4).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"\0abcd");
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn sendfile_sends_the_range() {
        let mut file = anonymous_file();
        file.write_all(b"hello world").unwrap();
        let (out, mut incoming) = UnixStream::pair().unwrap();
        assert_eq!(sendfile(&out, &file, 6, 100).unwrap(), 5);
        assert_eq!(sendfile(&out, &file, 11, 100).unwrap(), 0);
        drop(out);
        let mut got = String::new();
        incoming.read_to_string(&mut got).unwrap();
        assert_eq!(got, "world");
    }

    #[test]
    fn make_resident_accepts_a_range_past_end_of_file() {
        let file = File::open(std::env::current_exe().unwrap()).unwrap();
        let len = file.metadata().unwrap().len();
        make_resident(&file, len - 100_000, 200_000).unwrap();
        assert!(is_resident(&file, len - 100_000, 100_000));
    }

    #[test]
    fn in_memory_file_is_resident() {
        let mut file = anonymous_file();
        file.write_all(&[7; 10_000]).unwrap();
        assert!(is_resident(&file, 0, 10_000));
        assert!(is_resident(&file, 0, 0));
    }

    #[test]
    fn is_writable_detects_writable_and_missing_paths() {
        assert!(is_writable(&std::env::temp_dir()));
        assert!(!is_writable(Path::new("/nowhere")));
    }
}
