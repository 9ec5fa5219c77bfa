//! Describes steps in a timeline. Faults have their command-line names.

use std::fmt;

use ottla_sim_os::{DiskState, LinkState};
use ottla_types::NodeId;

use super::{Action, Fault, FaultEffect, LinkFault, Shutdown, Step, Tampering};
use crate::combined::feature::Feature;
use crate::combined::store::StoreState;

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.action {
            Action::Inject(fault) => write!(f, "{fault}; ")?,
            Action::Heal(effect) => write!(f, "{}; ", describe_healing(*effect))?,
            Action::Wait => {}
        }

        let progress = if self.awaits_progress { " after a write" } else { "" };
        write!(f, "{} load for {:?}{progress}", lowercase(self.load), self.delay)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.feature().name())?;
        self.node().into_iter().try_for_each(|node| write!(f, " of node {node}"))?;

        match self {
            Self::Outage { nodes, shutdown, tampering } => {
                nodes.iter().skip(1).try_for_each(|node| write!(f, ", {node}"))?;
                match shutdown {
                    Shutdown::Interrupted => write!(f, ", killed during its shutdown")?,
                    Shutdown::Panic(thread) => write!(f, ", in thread {thread}")?,
                    _ => {}
                }
                tampering.iter().try_for_each(|it| write!(f, ", then {}", it.feature().name()))
            }
            Self::Network(_, LinkFault { outbound, inbound, spared_peer, .. }) => {
                write!(f, ", outbound {}, inbound {}", lowercase(outbound), lowercase(inbound))?;
                spared_peer
                    .iter()
                    .try_for_each(|NodeId(peer)| write!(f, ", except with node {peer}"))
            }
            Self::ClockSkew(_, time) | Self::SlowDisk { sync_delay: time, .. } => {
                write!(f, ", by {time:?}")
            }
            Self::FullDisk { disk, keeps_filling: true, .. } => {
                write!(f, ", disk {disk}, kept full")
            }
            Self::FullDisk { disk, free_bytes, .. } => {
                write!(f, ", disk {disk}, {free_bytes} bytes free")
            }
            Self::DescriptorLimit { headroom, .. } => write!(f, ", {headroom} spare"),
            Self::FaultyDisk { disk, state: DiskState::HungSyncs, .. } => {
                write!(f, ", disk {disk}, only syncs")
            }
            Self::FaultyDisk { disk, .. } => write!(f, ", disk {disk}"),
            Self::Store(StoreState::Rejecting(topic)) => write!(f, " {topic}"),
            Self::Pause(_) | Self::ConnectionFlood(_) | Self::LongOutage(_) | Self::Store(_) => {
                Ok(())
            }
        }
    }
}

impl Fault {
    fn feature(&self) -> Feature {
        match self {
            Self::Outage { shutdown, .. } => match shutdown {
                Shutdown::Clean | Shutdown::Interrupted => Feature::Restart,
                Shutdown::Kill => Feature::Kill,
                Shutdown::PowerCut => Feature::PowerCut,
                Shutdown::Panic(_) => Feature::Panic,
            },
            Self::Network(_, links) => match links.outbound {
                LinkState::Slow => Feature::SlowNetwork,
                LinkState::Resetting => Feature::ConnectionResets,
                _ => Feature::NetworkPartition,
            },
            Self::FaultyDisk { state, .. } => match state {
                DiskState::Hung | DiskState::HungSyncs => Feature::HungDisk,
                DiskState::FailingSyncs => Feature::FailedFsync,
                DiskState::FailingReads => Feature::FailedReads,
                DiskState::Flaky => Feature::FlakyDisk,
                DiskState::ShortOfDescriptors => Feature::FullFileTable,
                _ => Feature::FailedDisk,
            },
            Self::Pause(_) => Feature::Pause,
            Self::ClockSkew(..) => Feature::ClockSkew,
            Self::SlowDisk { .. } => Feature::SlowDisk,
            Self::FullDisk { free_bytes: 0, .. } => Feature::FullDisk,
            Self::FullDisk { .. } => Feature::NearlyFullDisk,
            Self::DescriptorLimit { .. } => Feature::DescriptorLimit,
            Self::ConnectionFlood(_) => Feature::ConnectionFlood,
            Self::Store(StoreState::Unreliable) => Feature::StoreErrors,
            Self::Store(StoreState::Rejecting(_)) => Feature::RejectedTopic,
            Self::Store(_) => Feature::StoreOutage,
            Self::LongOutage(_) => Feature::LongOutage,
        }
    }
}

impl Tampering {
    fn feature(self) -> Feature {
        match self {
            Self::RemovePartitions => Feature::LostPartition,
            Self::ReplaceLogDirectory => Feature::LostLogDirectory,
            Self::SymlinkPartitions => Feature::SymlinkPartition,
            Self::CorruptSegments => Feature::CorruptSegment,
            Self::RemoveIndexes => Feature::LostIndexes,
            Self::RepairOffline => Feature::OfflineRepair,
            Self::MovePartitions => Feature::OfflineMove,
        }
    }
}

fn describe_healing(effect: FaultEffect) -> String {
    match effect {
        FaultEffect::Down(node) => format!("start node {node}"),
        FaultEffect::Paused(node) => format!("resume node {node}"),
        FaultEffect::FaultyLinks(node) => format!("restore the network of node {node}"),
        FaultEffect::ClockSkew(node) => format!("restore the clock of node {node}"),
        FaultEffect::SlowDisk(node) => format!("restore the disk speed of node {node}"),
        FaultEffect::FullDisk(node, disk) => format!("free disk {disk} of node {node}"),
        FaultEffect::OutOfDescriptors(node) => format!("free the descriptors of node {node}"),
        FaultEffect::StoreDown => "repair the store".to_owned(),
        FaultEffect::FaultyDisk(node, disk) => format!("repair disk {disk} of node {node}"),
    }
}

fn lowercase(variant: impl fmt::Debug) -> String {
    format!("{variant:?}").to_lowercase()
}
