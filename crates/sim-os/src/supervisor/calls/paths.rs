//! The calls that take a path. The real kernel executes them, and the disk model records their effects.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context as _, Result};
use syscalls::Sysno;

use super::{CallResult, Outcome, SUCCESS, checked, errno, unsupported};
use crate::control::CONTROL_DEVICE;
use crate::supervisor::disk::{DiskIndex, FileChange, InodeNumber};
use crate::supervisor::kernel::Kernel;
use crate::supervisor::objects::ObjectKind;
use crate::supervisor::tracee::Call;

/// Whether each path argument follows the descriptor of the directory to which it is relative.
fn has_directory_arguments(call: &Call) -> bool {
    use Sysno::{
        faccessat, faccessat2, linkat, mkdirat, newfstatat, openat, renameat, statx, unlinkat,
        utimensat,
    };

    [
        faccessat, faccessat2, linkat, mkdirat, newfstatat, openat, renameat, statx, unlinkat,
        utimensat,
    ]
    .contains(&call.kind)
}

/// The index of the argument with the first (0) or second (1) path.
fn path_argument(call: &Call, number: usize) -> usize {
    if has_directory_arguments(call) { 2 * number + 1 } else { number }
}

impl Kernel {
    /// The first (0) or second (1) path of a call, in a form that the supervisor can use.
    pub(super) fn path_of(&mut self, call: &Call, number: usize) -> Result<PathBuf> {
        if matches!(call.kind, Sysno::fstat | Sysno::fstatfs) {
            return Ok(call.pid.proc_path(format!("fd/{}", call.int(0))));
        }

        let argument = path_argument(call, number);
        let path = call.tid.read_path(call.args[argument])?;
        self.trace.record_path(&path);

        let base = if has_directory_arguments(call) && call.int(argument - 1) != libc::AT_FDCWD {
            call.pid.proc_path(format!("fd/{}", call.int(argument - 1)))
        } else {
            call.pid.proc_path("cwd")
        };
        Ok(if path.as_os_str().is_empty() { base } else { base.join(path) })
    }

    pub(super) fn disk_of_device(&self, device: u64) -> Option<DiskIndex> {
        self.disks.iter().position(|disk| disk.device == device)
    }

    fn identify(&self, metadata: &Metadata) -> Option<(DiskIndex, InodeNumber)> {
        Some((self.disk_of_device(metadata.dev())?, metadata.ino()))
    }

    /// `None` if the path does not exist, or is on no simulated disk.
    pub(super) fn locate(&self, path: &Path) -> Option<(DiskIndex, InodeNumber)> {
        self.identify(&path.metadata().ok()?)
    }

    /// Applies the faults of the disk on which the path is, or would be created.
    pub(super) fn check_path(&mut self, call: &Call, path: &Path) -> CallResult<()> {
        if self.disks.iter().all(|disk| disk.is_healthy()) {
            return Ok(());
        }

        match path.ancestors().find_map(|path| self.locate(path)) {
            Some((disk, _)) => self.check_disk(call, disk),
            None => Ok(()),
        }
    }

    pub(super) fn access_path(&mut self, call: &Call) -> CallResult {
        let path = self.path_of(call, 0)?;

        self.check_path(call, &path)?;
        Ok(Outcome::Native)
    }

    pub(super) fn open(&mut self, call: &Call) -> CallResult {
        let argument = path_argument(call, 0);
        let flags = call.int(argument + 1);
        let path = self.path_of(call, 0)?;

        if path == Path::new(CONTROL_DEVICE) {
            return self.create_descriptor(call, ObjectKind::ControlDevice, flags);
        }
        if path == Path::new("/dev/urandom") || path == Path::new("/dev/random") {
            return self.create_descriptor(call, ObjectKind::RandomDevice, flags);
        }
        if path.starts_with("/proc")
            && let Ok(name) = call.tid.read_path(call.args[argument])?.strip_prefix("/proc")
        {
            return self.open_proc_file(call, name, call.args[argument]);
        }
        if flags & libc::O_DSYNC != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE {
            return unsupported("O_SYNC, O_DSYNC or O_TMPFILE");
        }

        self.check_path(call, &path)?;
        let is_new = flags & libc::O_CREAT != 0 && !path.exists();
        let descriptor = checked(call.execute()?)?;

        let file = self.processes[&call.pid].duplicate(descriptor as i32)?;
        if let Some((disk, inode)) = self.identify(&file.metadata()?) {
            if is_new {
                self.record_entries(call, &[&path])?;
            }

            let file = self.disks[disk].open(disk, inode, file, flags);
            if flags & libc::O_TRUNC != 0 && !is_new {
                self.record_change(&file, FileChange::SetLen(0))?;
            }

            let id = self.objects.add(ObjectKind::File(Rc::new(file)));
            self.install(call.pid, descriptor as i32, id);
        }
        Ok(Outcome::Return(descriptor))
    }

    pub(super) fn create_entry(&mut self, call: &Call) -> CallResult {
        let is_link = matches!(call.kind, Sysno::symlink | Sysno::linkat);
        let path = self.path_of(call, is_link.into())?;
        self.check_path(call, &path)?;

        // A directory needs a block on a real file system, but not on a tmpfs.
        if let Some((disk, _)) = path.parent().and_then(|parent| self.locate(parent))
            && !is_link
            && !path.exists()
            && self.disks[disk].is_full()?
        {
            return errno(libc::ENOSPC);
        }

        self.change_entries(call, &[&path])
    }

    pub(super) fn remove_entry(&mut self, call: &Call) -> CallResult {
        let path = self.path_of(call, 0)?;

        self.check_path(call, &path)?;
        self.change_entries(call, &[&path])
    }

    pub(super) fn rename(&mut self, call: &Call) -> CallResult {
        let from = self.path_of(call, 0)?;
        let to = self.path_of(call, 1)?;

        self.check_path(call, &from)?;
        self.change_entries(call, &[&from, &to])
    }

    fn change_entries(&mut self, call: &Call, paths: &[&Path]) -> CallResult {
        checked(call.execute()?)?;

        self.record_entries(call, paths)?;
        SUCCESS
    }

    /// Records the new state of these directory entries, which are on one disk, as one atomic change.
    fn record_entries(&mut self, call: &Call, paths: &[&Path]) -> Result<()> {
        let parent = paths[0].parent().context("the path has no parent")?;
        let Some((disk, _)) = self.locate(parent) else { return Ok(()) };

        let now = self.wall_clock(self.disks[disk].host);
        self.disks[disk].record_entries(paths, now)?;
        self.count_change(call, paths[paths.len() - 1])
    }
}
