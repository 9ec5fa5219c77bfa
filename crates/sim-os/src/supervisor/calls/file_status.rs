//! The status of files and file systems, with simulated times and device numbers.

use std::mem::offset_of;

use syscalls::Sysno;

use super::time::read_timespec;
use super::{CallResult, SUCCESS, checked};
use crate::supervisor::kernel::Kernel;
use crate::supervisor::tracee::Call;

/// Linux reserves this major number for local use. The minor number is the index of the disk.
const DEVICE_MAJOR: u32 = 240;

/// The positions of the fields in `struct stat` or `struct statx`, in 64-bit words.
struct StatusLayout {
    inode: usize,
    device: usize,
    /// Each time is a word of seconds and one of nanoseconds.
    times: std::ops::Range<usize>,
}

const STAT: StatusLayout = StatusLayout {
    inode: offset_of!(libc::stat, st_ino) / 8,
    device: offset_of!(libc::stat, st_dev) / 8,
    times: offset_of!(libc::stat, st_atime) / 8..offset_of!(libc::stat, st_ctime) / 8 + 2,
};

const STATX: StatusLayout = StatusLayout {
    inode: offset_of!(libc::statx, stx_ino) / 8,
    device: offset_of!(libc::statx, stx_dev_major) / 8,
    times: offset_of!(libc::statx, stx_atime) / 8..offset_of!(libc::statx, stx_mtime) / 8 + 2,
};

impl Kernel {
    pub(super) fn stat(&mut self, call: &Call) -> CallResult {
        // Even a network file system has the cached attributes of an open file at once.
        const CACHED: i32 = libc::AT_EMPTY_PATH | libc::AT_STATX_DONT_SYNC;

        let is_statx = call.kind == Sysno::statx;
        if !is_statx || call.int(2) & CACHED != CACHED {
            self.access_path(call)?;
        }
        checked(call.execute()?)?;

        let (address, layout) = match call.kind {
            Sysno::statx => (call.args[4], STATX),
            Sysno::newfstatat => (call.args[2], STAT),
            _ => (call.args[1], STAT),
        };
        let mut words = call.tid.read_words(address, layout.times.end.max(layout.device + 1))?;

        // `statx` has the major number in the lower half of the word, and the minor number in the upper half.
        let device = words[layout.device];
        let device =
            if is_statx { libc::makedev(device as u32, (device >> 32) as u32) } else { device };
        let Some(disk) = self.disk_of_device(device) else { return SUCCESS };

        words[layout.device] = if is_statx {
            u64::from(DEVICE_MAJOR) | (disk as u64) << 32
        } else {
            libc::makedev(DEVICE_MAJOR, disk as u32)
        };

        let modified = self.disks[disk].modified(words[layout.inode]);
        for time in words[layout.times].chunks_mut(2) {
            time.copy_from_slice(&[modified.as_secs(), modified.subsec_nanos().into()]);
        }

        call.tid.write_words(address, &words)?;
        SUCCESS
    }

    /// A simulated disk appears as ext4, so that programs treat it as they do in production.
    pub(super) fn statfs(&mut self, call: &Call) -> CallResult {
        let path = self.path_of(call, 0)?;
        self.check_path(call, &path)?;
        checked(call.execute()?)?;

        if let Some((disk, _)) = self.locate(&path) {
            let field = |offset: usize| call.args[1] + offset as u64;

            call.tid.write_words(
                field(offset_of!(libc::statfs, f_type)),
                &[libc::EXT4_SUPER_MAGIC as u64],
            )?;
            call.tid.write_words(field(offset_of!(libc::statfs, f_fsid)), &[disk as u64 + 1])?;
        }
        SUCCESS
    }

    pub(super) fn set_times(&mut self, call: &Call) -> CallResult {
        let path = self.path_of(call, 0)?;
        self.check_path(call, &path)?;
        checked(call.execute()?)?;

        // The modification time follows the access time.
        let address = call.args[2] + size_of::<libc::timespec>() as u64;
        let nanoseconds = match call.args[2] {
            0 => libc::UTIME_NOW,
            _ => call.tid.read_words(address, 2)?[1] as i64,
        };
        let modified = match nanoseconds {
            libc::UTIME_OMIT => return SUCCESS,
            libc::UTIME_NOW => self.wall_clock(self.host_of(call)),
            _ => read_timespec(call.tid, address)?,
        };

        if let Some((disk, inode)) = self.locate(&path) {
            self.disks[disk].set_modified(inode, modified);
        }
        SUCCESS
    }
}
