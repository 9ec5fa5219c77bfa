//! One broker's machine: its disks, its active faults, and the process running on it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{LogDirectory, MetaProperties};
use ottla_types::{DirectoryId, NodeId, Uuid};

use crate::controller::CLUSTER_ID;
use crate::disk::{Device, Disk, FaultTrigger};
use crate::plan::Plan;
use crate::process::Process;
use crate::scheduler::{Signal, now, with_random};

/// A disk with one log directory.
pub(crate) struct Volume {
    pub(crate) path: String,
    pub(crate) storage: SimStorage,
    /// Number of bytes that the broker's files may currently use.
    pub(crate) capacity: usize,
}

pub(crate) struct Host {
    pub(crate) id: NodeId,
    pub(crate) volumes: Vec<Volume>,
    pub(crate) device: Arc<Device>,
    block_bytes: usize,
    /// Number of reboots of the operating system.
    pub(crate) boot: u32,
    pub(crate) process: Option<Arc<Process>>,
    /// No process starts before this time.
    pub(crate) down_until: Duration,
    pub(crate) isolated: bool,
    /// Maximum number of open files per disk.
    pub(crate) descriptors_max: Option<usize>,
    /// Time until which the process may have been out of file descriptors.
    pub(crate) lacked_descriptors_until: Duration,
    /// Whether a call may have failed with EIO since boot. If so, the page cache is unreliable, so `kill` also reboots.
    pub(crate) has_io_error: bool,
    /// Notified when this broker appends records as the leader.
    pub(crate) appended: Signal,
}

impl Host {
    /// Creates a machine with formatted disks.
    pub(crate) fn new(id: NodeId, plan: &Plan) -> Self {
        let volume = |number| {
            let (path, storage) = (format!("/data-{number}"), SimStorage::new());
            let directory_id =
                Some(DirectoryId(Uuid::from_parts(u64::from(id.0), 1_000 + number as u64)));
            let meta = MetaProperties {
                cluster_id: CLUSTER_ID.to_owned(),
                node_id: id,
                directory_id,
                other: BTreeMap::new(),
            };
            let opened = LogDirectory::open(Arc::new(storage.clone()), Path::new(&path));
            opened
                .and_then(|mut dir| dir.write_meta(meta))
                .expect("an empty disk can be formatted");
            Volume { path, storage, capacity: plan.disk_bytes }
        };
        let tripwire = Arc::new(FaultTrigger::new());
        let device =
            Device { tripwire, sync_micros: plan.sync_micros, total_bytes: plan.disk_bytes as u64 };
        let host = Self {
            id,
            volumes: (0..plan.directories).map(volume).collect(),
            device: Arc::new(device),
            block_bytes: plan.block_bytes,
            boot: 0,
            process: None,
            down_until: Duration::ZERO,
            isolated: false,
            descriptors_max: None,
            lacked_descriptors_until: Duration::ZERO,
            has_io_error: false,
            appended: Signal::new(),
        };
        host.apply_limits();
        host
    }

    /// Disk handles for a new process.
    pub(crate) fn disks(&self) -> Vec<(String, Arc<Disk>)> {
        let disk =
            |volume: &Volume| Disk { storage: volume.storage.clone(), device: self.device.clone() };
        self.volumes.iter().map(|volume| (volume.path.clone(), Arc::new(disk(volume)))).collect()
    }

    pub(crate) fn apply_limits(&self) {
        for Volume { storage, capacity, .. } in &self.volumes {
            storage.set_block_size(self.block_bytes);
            storage.set_capacity(Some(*capacity));
            storage.set_descriptor_limit(self.descriptors_max);
        }
    }

    /// Whether calls may fail for a reason other than a full disk.
    pub(crate) fn is_unreliable(&self) -> bool {
        self.has_io_error || self.descriptors_max.is_some() || now() < self.lacked_descriptors_until
    }

    /// Kills the process immediately. Its threads run to completion on disks that fail every call.
    pub(crate) fn kill(&mut self, cuts_power: bool) {
        let cuts_power = cuts_power || self.volumes.iter().any(|it| it.storage.needs_remount());
        for volume in &mut self.volumes {
            let cached = volume.storage.kill();
            volume.storage = if cuts_power { cached.crash(crash_mode()) } else { cached };
        }
        // The effects of a failed sync outlive the process.
        self.has_io_error &= !cuts_power;
        self.boot += u32::from(cuts_power);
        self.apply_limits();
        self.process.take().inspect(|process| process.kill());
    }
}

pub(crate) fn crash_mode() -> CrashMode {
    let seed = with_random(|random| random.next_u64());
    let modes = [
        CrashMode::Nothing,
        CrashMode::Nothing,
        CrashMode::Prefix(seed),
        CrashMode::Subset(seed),
        CrashMode::Blocks { seed, size: 512 },
        CrashMode::Names,
        CrashMode::Content,
    ];
    with_random(|random| *random.choose(&modes))
}
