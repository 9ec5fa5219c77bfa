//! Partitions that are assigned to this broker but that it cannot serve.
//!
//! Their logs may hold the only copy of acknowledged records, so they stay unmodified while offline. The controller is
//! notified through the replica's directory assignment (KIP-858), and elects another replica if one is eligible.

use ottla_log::{OpenError, PartitionLog, Shortage, Storage};
use ottla_metadata::{ClusterImage, LeaderRecovery, PartitionState};
use ottla_types::{DirectoryId, NodeId, TopicPartition};

use super::assignments::write_blocked_directory_id;
use super::data_dir::FoundLog;
use super::find_logs::LogOnDisk;
use super::open::OpenRequest;
use super::{Assignment, LogDirectories};
use crate::partitions::PartitionId;

pub(super) struct OfflinePartition<S: Storage> {
    pub(super) name: TopicPartition,
    pub(super) reason: OfflineReason<S>,
    /// The partition directory, if one was found and is not open.
    pub(super) found: Option<Box<FoundLog>>,
    /// Whether the partition was assigned to this broker before startup, and so should have a log.
    pub(super) log_expected: bool,
}

/// Why a partition cannot be served.
pub(super) enum OfflineReason<S: Storage> {
    /// The disk returned an error. Opening is retried when the partition's metadata changes.
    Disk,
    /// A resource shortage. Opening is retried every second.
    Shortage,
    /// The partition's path exists but is not a directory.
    Unreachable,
    /// The topic uses tiered storage, which this broker has not enabled.
    Tiered,
    /// The log is corrupt. Once the replica is neither in sync nor eligible, and the leader has confirmed that it
    /// serves the partition, the corrupt part is quarantined and re-replicated.
    Corrupt,
    /// The log is missing or too short, so the replica must not lead while another one may have more records.
    Incomplete {
        /// The remaining log, and the index of its log directory.
        log: Option<(usize, Box<PartitionLog<S>>)>,
        /// Whether the controller has recorded the replica as lost.
        confirmed: bool,
    },
}

impl<S: Storage> OfflineReason<S> {
    pub(super) fn from_error(error: &OpenError) -> Self {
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
pub(super) fn can_refetch_from_leader(state: &PartitionState, node: NodeId) -> bool {
    state.leader.is_some_and(|leader| leader != node)
        && !state.isr.contains(&node)
        && (!state.elr.contains(&node) || state.directory(node) == Some(DirectoryId::LOST))
}

impl<S: Storage> OfflinePartition<S> {
    /// Index of the log directory that contains the partition's files.
    pub(super) fn dir_index(&self) -> Option<usize> {
        match &self.reason {
            OfflineReason::Incomplete { log: Some((dir_index, _)), .. } => Some(*dir_index),
            _ => self.found.as_ref().map(|found| found.dir_index),
        }
    }

    /// Whether the partition may be opened, given its current metadata.
    fn may_open(&self, state: &PartitionState, node: NodeId) -> bool {
        let replaceable = can_refetch_from_leader(state, node);
        match self.reason {
            OfflineReason::Disk | OfflineReason::Shortage | OfflineReason::Tiered => true,
            OfflineReason::Unreachable => false,
            OfflineReason::Corrupt => replaceable,
            OfflineReason::Incomplete { confirmed, .. } => {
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
    pub(super) fn set_offline(&self, request: &OpenRequest<'_>, mut offline: OfflinePartition<S>) {
        let assigned = request.state.directory(self.node.id());
        if let OfflineReason::Incomplete { confirmed, .. } = &mut offline.reason {
            *confirmed |= assigned == Some(DirectoryId::LOST);
        }

        let dir = offline.dir_index().and_then(|dir_index| self.dirs.get(dir_index));
        let directory = match offline.reason {
            // Offline directories are reported in heartbeats.
            OfflineReason::Disk if dir.is_none_or(|dir| dir.is_offline()) => None,
            OfflineReason::Shortage | OfflineReason::Tiered => {
                let id = dir.and_then(|dir| dir.id).or_else(|| self.online_directories().pop());
                // A lost replica stays marked as lost until its log has been checked.
                let may_report_write_blocked =
                    request.state.replicas.len() > 1 && assigned != Some(DirectoryId::LOST);
                if may_report_write_blocked { id.map(write_blocked_directory_id) } else { None }
            }
            _ => Some(DirectoryId::LOST),
        };

        // Schedule the repair as a retry: after a restart the controller may already have the replica marked as lost,
        // and then no metadata change would trigger it.
        let is_repairable = matches!(offline.reason, OfflineReason::Corrupt)
            && offline.found.as_ref().is_some_and(|found| !found.info.accept_damage)
            && can_refetch_from_leader(request.state, self.node.id());
        self.offline.lock().insert(request.id, offline);
        if is_repairable {
            self.retry.lock().insert(request.id);
        }

        if let Some(directory) = directory.filter(|id| Some(*id) != assigned) {
            self.queue_assignment(Assignment {
                directory,
                topic: request.id.0,
                partition: request.id.1,
            });
        }
    }

    /// Finds a partition's state on disk. Returns `None` if the partition is offline and must remain so, and then reports
    /// a corrupt or unreachable replica as lost. If an offline partition may open, `request` is marked as a retry.
    pub(super) fn find_openable_log(&self, request: &mut OpenRequest<'_>) -> Option<LogOnDisk<S>> {
        let mut offline_partitions = self.offline.lock();
        let Some(offline) = offline_partitions.get_mut(&request.id) else {
            drop(offline_partitions);
            return Some(self.find_log(request));
        };

        // Opening a corrupt log repairs it by truncation, which uses up a confirmation that the leader has the records.
        // `accept_damage` marks an earlier repair that failed, for example on a full disk; its retry needs a new one.
        let would_truncate = matches!(offline.reason, OfflineReason::Corrupt)
            || offline.found.as_ref().is_some_and(|found| found.info.accept_damage);
        let take_confirmation =
            || self.take_confirmed_leader_end(request.id, &request.name, request.state).is_some();
        let may_open = offline.may_open(request.state, self.node.id())
            && (!would_truncate || take_confirmation());
        if !may_open {
            if matches!(offline.reason, OfflineReason::Corrupt | OfflineReason::Unreachable) {
                self.ensure_reported_lost(request);
            }
            return None;
        }

        // The entry stays until the partition is served, so that clients get the same error meanwhile.
        request.log_expected = offline.log_expected;
        request.is_retry = true;
        let mut found = offline.found.clone();
        match &mut offline.reason {
            OfflineReason::Incomplete { log, .. } => {
                request.accepts_loss = true;
                let Some((dir_index, log)) = log.take() else { return Some(LogOnDisk::Missing) };
                return Some(LogOnDisk::Log(dir_index, *log));
            }
            OfflineReason::Corrupt => {
                if let Some(found) = &mut found {
                    found.info.accept_damage = true;
                }
            }
            _ => {}
        }
        drop(offline_partitions);

        let found =
            found.and_then(|found| self.dirs.get(found.dir_index)?.find_after_failed_open(found));
        let Some(mut found) = found else { return Some(self.find_log(request)) };
        found.info.config = request.config.log.clone();
        found.info.now = self.node.clock.wall();
        Some(LogOnDisk::Unrecovered(found))
    }

    /// Reports the replica as lost again if a reassignment away from this broker and back has reset its directory;
    /// otherwise the broker would stay fenced.
    fn ensure_reported_lost(&self, request: &OpenRequest<'_>) {
        if request.state.directory(self.node.id()) != Some(DirectoryId::LOST) {
            let (topic, partition) = request.id;
            self.queue_assignment(Assignment { directory: DirectoryId::LOST, topic, partition });
        }
    }

    /// Records that the controller has accepted a replica as lost.
    pub(super) fn confirm_lost(&self, id: PartitionId) {
        // Schedule a retry, because the metadata does not change if an earlier repair left the replica marked lost.
        let is_repairing = self.corrupt.lock().contains_key(&id);
        if is_repairing {
            self.retry.lock().insert(id);
        }
        if let Some(OfflinePartition {
            reason: OfflineReason::Incomplete { confirmed, .. }, ..
        }) = self.offline.lock().get_mut(&id)
        {
            *confirmed = true;
            self.heartbeat_soon.notify_one();
        }
    }

    /// Whether the controller has yet to mark any incomplete, corrupt or unreachable replica as lost. The broker stays
    /// fenced until then, or the replica could be elected although it cannot serve.
    pub fn has_unreported_losses(&self, image: &ClusterImage) -> bool {
        self.offline.lock().iter().any(|((topic, index), offline)| match offline.reason {
            OfflineReason::Incomplete { confirmed, .. } => !confirmed,
            OfflineReason::Corrupt | OfflineReason::Unreachable => image
                .topic_by_id(*topic)
                .and_then(|topic| topic.partitions.get(index)?.directory(self.node.id()))
                .is_some_and(|directory| directory != DirectoryId::LOST),
            OfflineReason::Disk | OfflineReason::Shortage | OfflineReason::Tiered => false,
        })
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
