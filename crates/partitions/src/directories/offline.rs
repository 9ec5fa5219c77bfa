//! Partitions that are assigned to this broker but that it cannot serve.
//!
//! Their logs may hold the only copy of acknowledged records, so they are never modified. The controller is notified
//! through the replica's directory assignment (KIP-858), and elects another replica if one is eligible.

use ottla_log::{OpenError, PartitionLog, Shortage, Storage};
use ottla_metadata::{LeaderRecovery, PartitionState};
use ottla_types::{DirectoryId, NodeId, TopicPartition};

use super::assignments::starved;
use super::data_dir::FoundLog;
use super::find::OnDisk;
use super::open::Wanted;
use super::{Assignment, LogDirectories};
use crate::partitions::PartitionId;

/// A partition that cannot be served.
pub(super) struct Offline<S: Storage> {
    pub(super) name: TopicPartition,
    pub(super) obstacle: Obstacle<S>,
    /// The partition directory, if one was found and is not open.
    pub(super) found: Option<Box<FoundLog>>,
    /// Whether the partition was assigned to this broker before startup, and so should have a log.
    pub(super) expected: bool,
}

/// Why a partition cannot be served.
pub(super) enum Obstacle<S: Storage> {
    /// The disk returned an error. Opening is retried when the partition's metadata changes.
    Disk,
    /// A resource shortage. Opening is retried every second.
    Shortage,
    /// The partition's path exists but is not a directory.
    Unreachable,
    /// The topic uses tiered storage.
    Tiered,
    /// The log is corrupt. Once the replica is neither in sync nor eligible, the corrupt part is quarantined and
    /// re-replicated from the leader.
    Corrupt,
    /// The log is missing or too short, so the replica must not lead while another one may have more records.
    Incomplete {
        /// The remaining log, and the index of its log directory.
        log: Option<(usize, Box<PartitionLog<S>>)>,
        /// Whether the controller has recorded the replica as lost.
        confirmed: bool,
    },
}

impl<S: Storage> Obstacle<S> {
    pub(super) fn of(error: &OpenError) -> Self {
        match error {
            OpenError::Disk { .. } if Shortage::of(error).is_some() => Self::Shortage,
            OpenError::Disk { .. } => Self::Disk,
            OpenError::Exists { .. } => Self::Unreachable,
            _ => Self::Corrupt,
        }
    }
}

/// Whether another broker is leader, and this replica can be elected only after catching up with it. Kafka's controller
/// leaves a lost replica in the ELR, but does not elect it.
pub(super) fn is_replaceable(state: &PartitionState, node: NodeId) -> bool {
    state.leader.is_some_and(|leader| leader != node)
        && !state.isr.contains(&node)
        && (!state.elr.contains(&node) || state.directory(node) == Some(DirectoryId::LOST))
}

impl<S: Storage> Offline<S> {
    /// Index of the log directory that contains the partition's files.
    pub(super) fn place(&self) -> Option<usize> {
        match &self.obstacle {
            Obstacle::Incomplete { log: Some((place, _)), .. } => Some(*place),
            _ => self.found.as_ref().map(|found| found.place),
        }
    }

    /// Whether the partition may be opened, given its current metadata.
    fn may_open(&self, state: &PartitionState, node: NodeId) -> bool {
        let replaceable = is_replaceable(state, node);
        match self.obstacle {
            Obstacle::Disk | Obstacle::Shortage | Obstacle::Tiered => true,
            Obstacle::Unreachable => false,
            Obstacle::Corrupt => replaceable,
            Obstacle::Incomplete { confirmed, .. } => {
                // The controller elects a lost replica only after comparing the logs, or at the operator's request.
                let elected =
                    state.leader == Some(node) && state.recovery == LeaderRecovery::Recovering;
                replaceable || state.replicas == [node] || confirmed && elected
            }
        }
    }
}

impl<S: Storage> LogDirectories<S> {
    /// Records a partition that cannot be served, and notifies the controller.
    pub(super) fn set_offline(&self, wanted: &Wanted<'_>, mut offline: Offline<S>) {
        let assigned = wanted.state.directory(self.node.id());
        if let Obstacle::Incomplete { confirmed, .. } = &mut offline.obstacle {
            *confirmed |= assigned == Some(DirectoryId::LOST);
        }
        let dir = offline.place().and_then(|place| self.dirs.get(place));
        let directory = match offline.obstacle {
            // Offline directories are reported in heartbeats.
            Obstacle::Disk if dir.is_none_or(|dir| dir.is_offline()) => None,
            Obstacle::Shortage | Obstacle::Tiered => {
                let id = dir.and_then(|dir| dir.id).or_else(|| self.online_directories().pop());
                // A lost replica stays marked as lost until its log has been checked.
                let may_yield =
                    1 < wanted.state.replicas.len() && assigned != Some(DirectoryId::LOST);
                id.map(starved).filter(|_| may_yield)
            }
            _ => Some(DirectoryId::LOST),
        };
        // After a restart the controller may already have the replica marked as lost, in which case no metadata change
        // follows.
        let is_repairable = matches!(offline.obstacle, Obstacle::Corrupt)
            && offline.found.as_ref().is_some_and(|found| !found.info.accept_damage)
            && is_replaceable(wanted.state, self.node.id());
        self.offline.lock().insert(wanted.id, offline);
        if is_repairable {
            self.retry.lock().insert(wanted.id);
        }
        if let Some(directory) = directory.filter(|id| Some(*id) != assigned) {
            self.assign(Assignment { directory, topic: wanted.id.0, partition: wanted.id.1 });
        }
    }

    /// Finds a partition's state on disk. Returns `None` if the partition is offline and must remain so.
    pub(super) fn look_for(&self, wanted: &mut Wanted<'_>) -> Option<OnDisk<S>> {
        let mut all = self.offline.lock();
        let Some(offline) = all.get_mut(&wanted.id) else {
            drop(all);
            return Some(self.find(wanted));
        };
        if !offline.may_open(wanted.state, self.node.id()) {
            return None;
        }
        // The entry stays until the partition is served, so that clients get the same error meanwhile.
        (wanted.expected, wanted.is_retry) = (offline.expected, true);
        let mut found = offline.found.clone();
        match &mut offline.obstacle {
            Obstacle::Incomplete { log, .. } => {
                wanted.accepts_loss = true;
                return Some(
                    log.take().map_or(OnDisk::Nothing, |(place, log)| OnDisk::Log(place, log)),
                );
            }
            Obstacle::Corrupt => found.iter_mut().for_each(|it| it.info.accept_damage = true),
            _ => {}
        }
        drop(all);
        let found = found.and_then(|found| self.dirs.get(found.place)?.locate(found));
        let Some(mut found) = found else { return Some(self.find(wanted)) };
        (found.info.config, found.info.now) = (wanted.config.log.clone(), self.node.clock.wall());
        Some(OnDisk::Unrecovered(found))
    }

    /// Records that the controller has accepted a replica as lost.
    pub(super) fn confirm_lost(&self, id: PartitionId) {
        if let Some(Offline { obstacle: Obstacle::Incomplete { confirmed, .. }, .. }) =
            self.offline.lock().get_mut(&id)
        {
            *confirmed = true;
            self.beat_soon.notify_one();
        }
    }

    /// Whether any incomplete replica has not yet been marked as lost by the controller. The broker stays fenced until
    /// it is, so that the replica cannot be elected.
    pub fn has_unreported_losses(&self) -> bool {
        let unreported =
            |it: &Offline<S>| matches!(it.obstacle, Obstacle::Incomplete { confirmed: false, .. });
        self.offline.lock().values().any(unreported)
    }

    /// Whether this broker hosts the partition but cannot serve it.
    pub(crate) fn is_offline(&self, id: PartitionId) -> bool {
        self.offline.lock().contains_key(&id)
    }

    /// Number of partitions that this broker hosts but cannot serve.
    pub fn offline_count(&self) -> usize {
        self.offline.lock().len()
    }
}
