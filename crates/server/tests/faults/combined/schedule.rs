//! The steps of a phase: overlapping faults that begin and end in any order, under a changing load.
//!
//! Every fault is healed within its phase, and the cluster must recover fully before the next phase. Each phase may
//! therefore destroy the replicas of one broker without losing data.

mod display;
mod generator;

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_sim_os::{DiskState, LinkState};
use ottla_types::NodeId;

use super::feature::Feature;
use super::store::StoreState;
pub(super) use generator::draw_phase;

/// Longer than the default retention of tombstones, and the expiration of producer ids.
pub(super) const LONG_OUTAGE: Duration = Duration::from_secs(2 * 86_400);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Phase {
    /// If set, a disk is full during all steps, and its space is reclaimed afterwards.
    pub(super) reclaim: Option<FullDiskScenario>,
    /// Precedes the steps. The cluster must be available while this fault lasts.
    pub(super) single_fault: Option<Fault>,
    pub(super) steps: Vec<Step>,
    /// Follows the recovery from the steps.
    pub(super) procedure: Option<Procedure>,
    /// Each injected fault, with each operation and each fault that is active at the time.
    pub(super) overlaps: BTreeSet<(Feature, Feature)>,
}

/// The backup for a restore is made at the start of the phase.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Procedure {
    ReplaceMetadata(NodeId),
    ReplaceBroker(NodeId),
    /// The controller that becomes the only voter.
    RecoverQuorum(NodeId),
    /// The same, from a backup of that controller's metadata.
    RecoverStaleQuorum(NodeId),
    RestoreBroker(NodeId),
    RestoreCluster,
    RestartProxy,
}

/// A full-disk scenario: a topic fills one of `broker`'s disks, and after the steps `remedy` must free the space.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct FullDiskScenario {
    pub(super) broker: NodeId,
    pub(super) partitions: u32,
    pub(super) is_replicated: bool,
    pub(super) remedy: FullDiskRemedy,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum FullDiskRemedy {
    RetentionTime,
    RetentionSize,
    DeleteRecords,
    TopicDeletion,
    Tiering,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) action: Action,
    /// The load pattern, which applies from just before the action until the next step.
    pub(super) load: LoadPattern,
    /// Whether to wait, for a bounded time, until a write is acknowledged after the action.
    pub(super) awaits_progress: bool,
    /// Time until the next step.
    pub(super) delay: Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Inject(Fault),
    Heal(FaultEffect),
    Wait,
}

/// The producers' write pattern. Group commit, segment rolls and the cleaner behave differently under each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadPattern {
    /// Concurrent requests with many partitions each.
    Wide,
    /// As `Wide`, at ten times the rate.
    Burst,
    /// As `Wide`, with records of several KiB, so that the journal rotates.
    Heavy,
    /// One request at a time per broker, with one partition.
    Serial,
    Idle,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Fault {
    /// The nodes go down together and restart one by one; `tampering` is applied to the first node while it is down.
    Outage {
        nodes: Vec<NodeId>,
        shutdown: Shutdown,
        tampering: Option<Tampering>,
    },
    Pause(NodeId),
    Network(NodeId, LinkFault),
    /// The node's wall clock steps back by this much.
    ClockSkew(NodeId, Duration),
    SlowDisk {
        node: NodeId,
        sync_delay: Duration,
    },
    /// With `keeps_filling`, any space that the node frees is consumed as well.
    FullDisk {
        node: NodeId,
        disk: usize,
        free_bytes: u64,
        keeps_filling: bool,
    },
    DescriptorLimit {
        node: NodeId,
        headroom: i64,
    },
    ConnectionFlood(NodeId),
    Store(StoreState),
    /// The index after the last log directory's is that of `metadata.log.dir`.
    FaultyDisk {
        node: NodeId,
        disk: usize,
        state: DiskState,
    },
    /// The node is killed, and the wall clock steps by [`LONG_OUTAGE`].
    LongOutage(NodeId),
}

/// The state of the links from and to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkFault {
    pub(super) outbound: LinkState,
    pub(super) inbound: LinkState,
    /// A node whose links stay open.
    pub(super) spared_peer: Option<NodeId>,
    /// Whether the links to the clients and the S3 server are faulty too.
    pub(super) affects_clients: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shutdown {
    Clean,
    /// A kill during a clean shutdown.
    Interrupted,
    Kill,
    PowerCut,
    /// The thread with this name panics, if there is one. Otherwise the node is killed.
    Panic(&'static str),
}

/// A change to the files of a stopped broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tampering {
    RemovePartitions,
    ReplaceLogDirectory,
    SymlinkPartitions,
    CorruptSegments,
    RemoveIndexes,
    RepairOffline,
    MovePartitions,
}

/// The effect of a fault, until it is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultEffect {
    Down(NodeId),
    Paused(NodeId),
    FaultyLinks(NodeId),
    ClockSkew(NodeId),
    SlowDisk(NodeId),
    FullDisk(NodeId, usize),
    OutOfDescriptors(NodeId),
    StoreDown,
    FaultyDisk(NodeId, usize),
}

impl LoadPattern {
    pub(super) fn is_concurrent(self) -> bool {
        !matches!(self, Self::Serial | Self::Idle)
    }
}

impl Tampering {
    pub(super) fn destroys_replicas(self) -> bool {
        matches!(self, Self::RemovePartitions | Self::ReplaceLogDirectory | Self::CorruptSegments)
    }
}

impl Fault {
    /// The first node that the fault affects.
    pub(super) fn node(&self) -> Option<NodeId> {
        match self.conditions()[0] {
            FaultEffect::Down(node)
            | FaultEffect::Paused(node)
            | FaultEffect::FaultyLinks(node)
            | FaultEffect::ClockSkew(node)
            | FaultEffect::SlowDisk(node)
            | FaultEffect::FullDisk(node, _)
            | FaultEffect::OutOfDescriptors(node)
            | FaultEffect::FaultyDisk(node, _) => Some(node),
            FaultEffect::StoreDown => None,
        }
    }

    /// The same fault on another node with the same roles.
    pub(super) fn moved_to(mut self, target: NodeId) -> Self {
        match &mut self {
            Self::Outage { nodes, .. } => *nodes = vec![target],
            Self::Pause(node)
            | Self::ConnectionFlood(node)
            | Self::LongOutage(node)
            | Self::Network(node, _)
            | Self::ClockSkew(node, _)
            | Self::SlowDisk { node, .. }
            | Self::FullDisk { node, .. }
            | Self::DescriptorLimit { node, .. }
            | Self::FaultyDisk { node, .. } => *node = target,
            Self::Store(_) => {}
        }
        self
    }

    pub(super) fn conditions(&self) -> Vec<FaultEffect> {
        vec![match *self {
            Self::Outage { ref nodes, .. } => {
                return nodes.iter().copied().map(FaultEffect::Down).collect();
            }
            Self::Pause(node) => FaultEffect::Paused(node),
            Self::Store(_) => FaultEffect::StoreDown,
            Self::FaultyDisk { node, disk, .. } => FaultEffect::FaultyDisk(node, disk),
            Self::LongOutage(node) => FaultEffect::Down(node),
            Self::ClockSkew(node, _) => FaultEffect::ClockSkew(node),
            Self::Network(node, _) => FaultEffect::FaultyLinks(node),
            Self::SlowDisk { node, .. } => FaultEffect::SlowDisk(node),
            Self::FullDisk { node, disk, .. } => FaultEffect::FullDisk(node, disk),
            Self::DescriptorLimit { node, .. } | Self::ConnectionFlood(node) => {
                FaultEffect::OutOfDescriptors(node)
            }
        }]
    }
}

impl Phase {
    pub(super) fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Inject(fault) => Some(fault),
            _ => None,
        })
    }
}
