//! The commands with which a simulated test sets up hosts and injects faults.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

/// A device that exists only in a simulation. Each write is one command, as JSON.
pub(crate) const CONTROL_DEVICE: &str = "/dev/shm/.simulator";

/// A file in `/proc` that exists only in a simulation.
pub(crate) const HUNG_THREADS_FILE: &str = "hung_threads";

/// A machine, with its own boot id, disks and network links. The test runs on host 0.
///
/// All hosts share the loopback address, so their listeners need different ports.
pub type HostId = u32;

/// The state of the network from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LinkState {
    /// Packets pass.
    Open,
    /// Packets are dropped. TCP retransmits them until the link is open again, or the connection times out.
    Dropping,
    /// Connections are reset, and new ones are refused.
    Rejecting,
    /// Packets take about 150 ms, and some take seconds.
    Slow,
    /// Random segments are lost together with their connection.
    Resetting,
}

/// How a disk responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DiskState {
    /// All calls work.
    Healthy,
    /// All calls block.
    Hung,
    /// Syncs block.
    HungSyncs,
    /// Syncs of modified files fail with EIO. Some of their pages become clean without being written.
    FailingSyncs,
    /// Reads at an offset fail with EIO.
    FailingReads,
    /// All calls fail with EIO.
    Failed,
    /// Random calls other than syncs fail with EIO.
    Flaky,
    /// Random attempts to open a file fail with ENFILE.
    ShortOfDescriptors,
}

/// Selects calls by their path, unlike [`DiskState::Hung`], so the directory needs no disk of its own.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hang {
    /// The process.
    pub pid: u32,
    /// An absolute path. The calls on all paths below it block.
    pub directory: PathBuf,
    /// System call numbers, each with the index of its path argument, or `None` if its first argument is a descriptor.
    pub calls: Vec<(i64, Option<usize>)>,
}

impl Hang {
    /// The number of threads that the current hang blocks.
    pub fn blocked_threads() -> Result<usize> {
        Ok(std::fs::read_to_string(Path::new("/proc").join(HUNG_THREADS_FILE))?.parse()?)
    }
}

/// A command for the supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Control {
    /// Selects the host of the processes that the calling thread starts from now on, and powers it on.
    SpawnOn(HostId),
    /// Mounts an empty disk of this many bytes on an existing directory.
    Mount(HostId, PathBuf, u64),
    /// Sets the state of the disk that contains this path. It affects only the processes of the disk's host.
    SetDisk(PathBuf, DiskState),
    /// Blocks selected calls of one process, until the next such command.
    SetHang(Option<Hang>),
    /// Sets the state of the link from the first host to the second.
    SetLink(HostId, HostId, LinkState),
    /// Ends a host's processes without closing their connections, and discards a random part of its unsynced data.
    CutPower(HostId),
    /// Makes the next clock read fail in the first thread of this host whose name has this prefix. Rust then panics.
    Panic(HostId, String),
    /// Waits, at most this long, until a thread of this host has created, renamed or removed a file in a way that is rare
    /// in this run. That thread then stalls for 12 to 400 ms, so that the caller's next fault interrupts its operation.
    AwaitRareChange(HostId, Duration),
    /// Steps the wall clock of all hosts. Monotonic clocks are not affected.
    StepWallClock(Duration),
    /// Sets how far the wall clock of one host is behind that of the others.
    SetClockLag(HostId, Duration),
    /// Advances all clocks, as if no thread had run for this long.
    SkipTime(Duration),
    /// Excludes the rest of the run from its hash, for example because it saves files outside the simulation.
    FreezeHash,
}

impl Control {
    /// Applies the command. Fails outside a simulation.
    pub fn apply(&self) -> Result<()> {
        let mut device = File::options()
            .write(true)
            .open(CONTROL_DEVICE)
            .with_context(|| format!("{self:?} works only in a simulation"))?;

        Ok(device.write_all(&serde_json::to_vec(self)?)?)
    }
}

/// Whether this process runs in a simulation.
pub fn is_simulated() -> bool {
    Path::new(CONTROL_DEVICE).exists()
}
