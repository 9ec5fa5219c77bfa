//! A file system with simulated power cuts: ext4 or XFS in an image file, mounted through a loop device.
//!
//! The ioctl `EXT4_IOC_SHUTDOWN`, which XFS calls `XFS_IOC_GOINGDOWN`, shuts a mounted file system down immediately and
//! discards whatever its journal has not written yet, as a power failure does. It needs root and a kernel with loop
//! devices.

#![allow(unsafe_code, reason = "an ioctl that no crate wraps; the call has a SAFETY comment")]

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use rustix::ioctl::{Setter, ioctl};

use crate::temp_dir::TempDir;

/// `_IOR('X', 125, __u32)`: EXT4_IOC_SHUTDOWN and XFS_IOC_GOINGDOWN.
const SHUTDOWN: rustix::ioctl::Opcode = 0x8004_587d;
/// EXT4_GOING_FLAGS_NOLOGFLUSH and XFS_FSOP_GOING_FLAGS_NOLOGFLUSH: not even the journal is written.
const NO_LOG_FLUSH: u32 = 2;

/// A file system that supports the shutdown ioctl.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerCutFileSystem {
    /// ext4.
    Ext4,
    /// XFS.
    Xfs,
}

impl PowerCutFileSystem {
    /// All variants.
    pub const ALL: [Self; 2] = [Self::Ext4, Self::Xfs];

    /// The `mkfs` program, its options, and the minimum file system size in MiB.
    fn mkfs_spec(self) -> (&'static str, &'static [&'static str], u64) {
        match self {
            // No blocks are reserved for root, so that free space means the same for every user.
            Self::Ext4 => ("mkfs.ext4", &["-q", "-F", "-m", "0"], 64),
            Self::Xfs => ("mkfs.xfs", &["-q", "-f"], 300),
        }
    }
}

/// A command that runs `program`, preferring the copy downloaded by `cargo xtask peers xfs` to the system's.
fn command(program: &str) -> Command {
    let peer = crate::peer::peer_path("xfs");
    let fetched = peer.join("sbin").join(program);
    if !fetched.exists() {
        return Command::new(program);
    }
    let mut command = Command::new(fetched);
    command
        .env("LD_LIBRARY_PATH", peer.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH)));
    command
}

/// A mounted disk whose power can be cut. On drop, it is unmounted and its image file is deleted.
#[derive(Debug)]
pub struct PowerCutDisk {
    dir: TempDir,
    file_system: PowerCutFileSystem,
}

impl PowerCutDisk {
    /// Creates and mounts a small empty disk.
    ///
    /// # Errors
    /// The machine does not permit mounting, or lacks the `mkfs` program; the message names the step that failed.
    pub fn create(file_system: PowerCutFileSystem) -> Result<Self> {
        Self::with_size(file_system, 0)
    }

    /// Like [`Self::create`], with a size in MiB, which is raised to the file system's minimum if needed.
    ///
    /// # Errors
    /// Same as [`Self::create`].
    pub fn with_size(file_system: PowerCutFileSystem, mebibytes: u64) -> Result<Self> {
        let disk = Self { dir: TempDir::new("cut-disk")?, file_system };
        let image = disk.image();
        let (mkfs, options, min_mebibytes) = file_system.mkfs_spec();
        File::create(&image)?.set_len(mebibytes.max(min_mebibytes) << 20)?;
        std::fs::create_dir(disk.path())?;
        run(command(mkfs).args(options).arg(&image))?;
        disk.mount()?;
        Ok(disk)
    }

    /// The mount point.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    /// Cuts the power: from now on every access to its files fails.
    ///
    /// # Errors
    /// The file system cannot be shut down.
    pub fn cut_power(&self) -> Result<()> {
        let root = File::open(self.path())?;
        // SAFETY: the kernel reads one `u32` through the pointer, which is what a `Setter` of that type passes. It does
        // not retain the pointer or modify this process's memory.
        let result = unsafe { ioctl(&root, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) };
        result.context("the file system shutdown ioctl failed")
    }

    /// Makes all writes to the disk durable.
    ///
    /// # Errors
    /// The disk is not mounted, or its power is cut.
    pub fn sync(&self) -> Result<()> {
        rustix::fs::syncfs(File::open(self.path())?).context("syncfs")
    }

    /// Replaces each occurrence of `bytes` with zeros, but only on the disk: the page cache keeps them as clean pages, as
    /// it does after a failed fsync.
    ///
    /// # Errors
    /// The disk does not have these bytes.
    pub fn lose_beneath_page_cache(&self, bytes: &[u8]) -> Result<()> {
        self.sync()?;
        let content = std::fs::read(self.image())?;
        let image = File::options().write(true).open(self.image())?;

        let mut is_found = false;
        for (position, window) in (0..).zip(content.windows(bytes.len())) {
            if window == bytes {
                image.write_all_at(&vec![0; bytes.len()], position)?;
                is_found = true;
            }
        }

        ensure!(is_found, "the disk does not have the bytes");
        Ok(())
    }

    /// Restores power by remounting the disk; no file on it may be open.
    ///
    /// # Errors
    /// Unmounting or mounting failed.
    pub fn restore_power(&self) -> Result<()> {
        self.unmount()?;
        self.mount()?;
        let probe = self.path().join("probe");
        match File::create(&probe) {
            Ok(_) => Ok(std::fs::remove_file(probe)?),
            // Another mount namespace still holds the shut-down file system, so the mount reused it. Mount a copy of
            // the image instead.
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => {
                self.unmount()?;
                let copy = self.image().with_extension("copy");
                run(Command::new("cp").arg("--sparse=always").arg(self.image()).arg(&copy))?;
                std::fs::rename(copy, self.image())?;
                self.mount()
            }
            // The mount works; creating the file failed because the disk is full.
            Err(_) => Ok(()),
        }
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    fn mount(&self) -> Result<()> {
        // Without `nouuid`, XFS refuses to mount a copy of an image while the original is mounted (see
        // `restore_power`).
        let options = if matches!(self.file_system, PowerCutFileSystem::Xfs) {
            "loop,nouuid"
        } else {
            "loop"
        };
        run(Command::new("mount").args(["-o", options]).arg(self.image()).arg(self.path()))
    }

    fn unmount(&self) -> Result<()> {
        run(Command::new("umount").arg(self.path()))
    }
}

impl Drop for PowerCutDisk {
    fn drop(&mut self) {
        if is_mounted(&self.path())
            && let Err(error) = self.unmount()
        {
            // A lazy unmount releases the loop device when the last file is closed.
            let lazy_unmount = run(Command::new("umount").arg("-l").arg(self.path()));
            if lazy_unmount.is_err() {
                eprintln!("failed to unmount {}: {error:#}", self.path().display());
            }
        }
    }
}

fn is_mounted(path: &Path) -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    mounts.lines().any(|line| line.split(' ').nth(1) == path.to_str())
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
