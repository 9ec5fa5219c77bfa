//! The file systems that back the log directories, and which of them this machine can mount.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, Result};
use ottla_sim_os::{Control, DiskState};
use ottla_testkit::{DiskFiller, PowerCutDisk, PowerCutFileSystem, SmallDisk, TempDir};
use ottla_types::NodeId;

use super::feature::{Feature, Features};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileSystem {
    /// A plain directory, which can neither fill up nor lose power.
    Host,
    Tmpfs,
    Ext4,
    Xfs,
    Simulated,
}

/// The file systems that can be mounted here.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MountSupport {
    tmpfs: bool,
    ext4: bool,
    xfs: bool,
}

impl MountSupport {
    pub(super) const ALL: Self = Self { tmpfs: true, ext4: true, xfs: true };

    /// Tries each file system once per process, and prints a line for each that is unavailable.
    pub(super) fn probe() -> Self {
        static PROBED: OnceLock<MountSupport> = OnceLock::new();
        let can_mount = |file_system| {
            let mounted = TempDir::new("probe").and_then(|dir| {
                Disk::mount(file_system, NodeId(1), &dir.path().join("disk"), 1).map(drop)
            });
            mounted
                .inspect_err(|error| eprintln!("SKIPPED disks on {file_system:?}: {error:#}"))
                .is_ok()
        };
        *PROBED.get_or_init(|| Self {
            tmpfs: can_mount(FileSystem::Tmpfs),
            ext4: can_mount(FileSystem::Ext4),
            xfs: can_mount(FileSystem::Xfs),
        })
    }

    pub(super) fn allows(self, feature: Feature) -> bool {
        !self.candidates(&Features::from([feature])).is_empty()
    }

    /// Chooses a file system that supports all these faults. A run that balances avoids the host's, on which balancing
    /// moves nothing if it is nearly full.
    pub(super) fn choose(
        self,
        features: &Features,
        balances: bool,
        random_bits: u64,
    ) -> FileSystem {
        let candidates = self.candidates(features);
        match candidates[usize::try_from(random_bits % candidates.len() as u64).unwrap()] {
            FileSystem::Host if balances && self.tmpfs => FileSystem::Tmpfs,
            chosen => chosen,
        }
    }

    fn candidates(self, features: &Features) -> Vec<FileSystem> {
        let loses_power = features.contains(&Feature::PowerCut);
        let fills_up = features.iter().any(|feature| feature.fills_a_disk());
        let all = [
            (FileSystem::Host, !loses_power && !fills_up),
            (FileSystem::Tmpfs, self.tmpfs && !loses_power),
            (FileSystem::Ext4, self.ext4),
            (FileSystem::Xfs, self.xfs),
        ];
        all.into_iter().filter(|(_, is_usable)| *is_usable).map(|(kind, _)| kind).collect()
    }
}

/// A file system with one log directory. It is unmounted on drop.
#[derive(Debug)]
pub(super) struct Disk {
    // Fields are dropped in this order: the ballast must be removed while the file system is still mounted.
    ballast: Option<DiskFiller>,
    image: Option<PowerCutDisk>,
    _tmpfs: Option<SmallDisk>,
    root: PathBuf,
    state: Cell<DiskState>,
}

impl Disk {
    /// Creates a disk at `directory`. Ext4 and XFS ignore `directory`: their image files have their own mount points.
    pub(super) fn mount(
        file_system: FileSystem,
        node: NodeId,
        directory: &Path,
        mebibytes: u32,
    ) -> Result<Self> {
        let image = |kind| PowerCutDisk::with_size(kind, mebibytes.into()).map(Some);
        let (image, tmpfs) = match file_system {
            FileSystem::Host => (None, None),
            FileSystem::Ext4 => (image(PowerCutFileSystem::Ext4)?, None),
            FileSystem::Xfs => (image(PowerCutFileSystem::Xfs)?, None),
            FileSystem::Simulated => {
                std::fs::create_dir_all(directory)?;
                Control::Mount(node.0, directory.into(), u64::from(mebibytes) << 20).apply()?;
                (None, None)
            }
            FileSystem::Tmpfs => {
                std::fs::create_dir_all(directory)?;
                let tmpfs = SmallDisk::mount(directory, mebibytes);
                (None, Some(tmpfs.context("mounting a tmpfs needs root")?))
            }
        };
        let root = image.as_ref().map_or_else(|| directory.to_owned(), PowerCutDisk::path);
        let disk = Self {
            ballast: None,
            image,
            _tmpfs: tmpfs,
            root,
            state: Cell::new(DiskState::Healthy),
        };
        std::fs::create_dir_all(disk.log_dir())?;
        disk.sync()?;
        Ok(disk)
    }

    pub(super) fn log_dir(&self) -> PathBuf {
        self.root.join("data")
    }

    pub(super) fn wipe(&self) -> Result<()> {
        std::fs::remove_dir_all(self.log_dir())?;
        std::fs::create_dir(self.log_dir())?;
        self.sync()
    }

    pub(super) fn free_bytes(&self) -> Result<u64> {
        ottla_testkit::free_bytes(&self.root)
    }

    /// Fills the disk until only `free_bytes` remain.
    pub(super) fn fill(&mut self, free_bytes: u64) -> Result<()> {
        let ballast = self.ballast.take().map_or_else(|| DiskFiller::create(&self.root), Ok)?;
        self.ballast.insert(ballast).fill_until_free(free_bytes)
    }

    pub(super) fn is_filled(&self) -> bool {
        self.ballast.is_some()
    }

    pub(super) fn remove_ballast(&mut self) {
        self.ballast = None;
    }

    /// Discards all unsynced data and remounts the file system. No file on it may be open.
    pub(super) fn cut_power(&self) -> Result<()> {
        let image = self.image.as_ref().context("only an image-backed disk supports power cuts")?;
        image.cut_power()?;
        image.restore_power()
    }

    /// Makes the test's own changes to the disk durable, so that a later power cut does not undo them.
    pub(super) fn sync(&self) -> Result<()> {
        if ottla_sim_os::is_simulated() {
            return Ok(ottla_sys::sync_file_system(&std::fs::File::open(&self.root)?)?);
        }
        self.image.as_ref().map_or(Ok(()), PowerCutDisk::sync)
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.state.get() == DiskState::Healthy
    }

    pub(super) fn set_state(&self, state: DiskState) -> Result<()> {
        self.state.set(state);
        Control::SetDisk(self.root.clone(), state).apply()
    }
}
