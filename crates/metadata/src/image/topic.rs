//! Topics and their partitions, as stored in the metadata log.
//!
//! The controller decides how a partition's state may change.

use std::sync::Arc;

use imbl::OrdMap;
use ottla_types::{
    DirectoryId, LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId, TopicName, Uuid,
};

use super::error::ApplyError;
use crate::features::MetadataVersion;
use crate::generated::{PartitionChangeRecord, PartitionRecord, TopicRecord};
use crate::record::Record;

/// Value of the leader field in a change record that does not change the leader.
pub(crate) const NO_LEADER_CHANGE: i32 = -2;
/// Value of the leader field if there is no leader.
pub(crate) const NO_LEADER: i32 = -1;

/// Whether the leader may have lost committed records (KIP-704).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i8)]
pub enum LeaderRecovery {
    /// The leader was in sync when it was elected, or has recovered.
    #[default]
    Recovered = 0,
    /// The leader was elected although it was not known to be in sync.
    Recovering = 1,
}

impl LeaderRecovery {
    /// The state with this code.
    pub fn from_code(code: i8) -> Option<Self> {
        match code {
            0 => Some(Self::Recovered),
            1 => Some(Self::Recovering),
            _ => None,
        }
    }

    /// Code in records and requests.
    pub fn code(self) -> i8 {
        self as i8
    }
}

/// State of a partition. Source: Kafka's `PartitionRegistration`.
///
/// Invariants of a state written by this controller: `isr` is a subset of `replicas`, `elr` and
/// `isr` are disjoint, the leader is in `isr`, and `directories` has the length of `replicas`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionState {
    /// Brokers with a replica; the first one is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// Log directory of each replica, in the same order.
    pub directories: Vec<DirectoryId>,
    /// Replicas that are in sync.
    pub isr: Vec<NodeId>,
    /// Replicas that a reassignment will remove.
    pub removing: Vec<NodeId>,
    /// Replicas that a reassignment is adding.
    pub adding: Vec<NodeId>,
    /// Replicas outside the ISR that have every committed record (KIP-966).
    pub elr: Vec<NodeId>,
    /// The last known leader while the partition is leaderless; otherwise empty.
    pub last_known_elr: Vec<NodeId>,
    /// The leader.
    pub leader: Option<NodeId>,
    /// Whether the leader may have lost committed records.
    pub recovery: LeaderRecovery,
    /// Increases with every new leader.
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change.
    pub partition_epoch: PartitionEpoch,
}

impl PartitionState {
    /// Converts from a record.
    pub fn from_record(record: &PartitionRecord) -> Result<Self, ApplyError> {
        let bad = |field| ApplyError::BadField { record: "Partition", field };
        let node_ids = |field, raw: &[i32]| nodes_from_wire(raw).ok_or_else(|| bad(field));
        let replicas = node_ids("Replicas", &record.replicas)?;
        let directories = directories_from_wire(&record.directories, replicas.len())
            .ok_or_else(|| bad("Directories"))?;

        Ok(Self {
            directories,
            replicas,
            isr: node_ids("Isr", &record.isr)?,
            removing: node_ids("RemovingReplicas", &record.removing_replicas)?,
            adding: node_ids("AddingReplicas", &record.adding_replicas)?,
            elr: match &record.eligible_leader_replicas {
                Some(raw) => node_ids("EligibleLeaderReplicas", raw)?,
                None => Vec::new(),
            },
            last_known_elr: match &record.last_known_elr {
                Some(raw) => node_ids("LastKnownElr", raw)?,
                None => Vec::new(),
            },
            leader: NodeId::from_wire(record.leader),
            recovery: LeaderRecovery::from_code(record.leader_recovery_state)
                .ok_or_else(|| bad("LeaderRecoveryState"))?,
            leader_epoch: LeaderEpoch::from_wire(record.leader_epoch)
                .ok_or_else(|| bad("LeaderEpoch"))?,
            partition_epoch: PartitionEpoch::from_wire(record.partition_epoch)
                .ok_or_else(|| bad("PartitionEpoch"))?,
        })
    }

    /// The state after a change record.
    pub fn merge(&self, record: &PartitionChangeRecord) -> Result<Self, ApplyError> {
        let bad = |field| ApplyError::BadField { record: "PartitionChange", field };
        let mut next = self.clone();

        let lists = [
            ("Replicas", &record.replicas, &mut next.replicas),
            ("Isr", &record.isr, &mut next.isr),
            ("RemovingReplicas", &record.removing_replicas, &mut next.removing),
            ("AddingReplicas", &record.adding_replicas, &mut next.adding),
            ("EligibleLeaderReplicas", &record.eligible_leader_replicas, &mut next.elr),
            ("LastKnownElr", &record.last_known_elr, &mut next.last_known_elr),
        ];
        for (field, new, list) in lists {
            if let Some(raw) = new {
                *list = nodes_from_wire(raw).ok_or_else(|| bad(field))?;
            }
        }

        let old: Vec<Uuid> = self.directories.iter().map(|dir| dir.0).collect();
        next.directories = directories_from_wire(
            record.directories.as_deref().unwrap_or(&old),
            next.replicas.len(),
        )
        .ok_or_else(|| bad("Directories"))?;

        if record.leader != NO_LEADER_CHANGE {
            next.leader = NodeId::from_wire(record.leader);
            next.leader_epoch = self.leader_epoch.next();
        }
        if record.leader_recovery_state != -1 {
            next.recovery = LeaderRecovery::from_code(record.leader_recovery_state)
                .ok_or_else(|| bad("LeaderRecoveryState"))?;
        }

        next.partition_epoch = self.partition_epoch.next();
        Ok(next)
    }

    /// Converts to a record for a snapshot or a new topic. Eligible leader replicas are written only if that feature is
    /// enabled, and directories only if the metadata version supports them.
    pub fn to_record(
        &self,
        topic: TopicId,
        partition: PartitionIndex,
        version: MetadataVersion,
        elr_enabled: bool,
    ) -> Record {
        let elr_to_wire =
            |list: &[NodeId]| (elr_enabled && !list.is_empty()).then(|| nodes_to_wire(list));
        let record = PartitionRecord {
            partition_id: partition.to_wire(),
            topic_id: topic.0,
            replicas: nodes_to_wire(&self.replicas),
            isr: nodes_to_wire(&self.isr),
            removing_replicas: nodes_to_wire(&self.removing),
            adding_replicas: nodes_to_wire(&self.adding),
            leader: NodeId::option_to_wire(self.leader),
            leader_recovery_state: self.recovery.code(),
            leader_epoch: self.leader_epoch.to_wire(),
            partition_epoch: self.partition_epoch.to_wire(),
            directories: if version.supports_directory_assignment() {
                self.directories.iter().map(|dir| dir.0).collect()
            } else {
                Vec::new()
            },
            eligible_leader_replicas: elr_to_wire(&self.elr),
            last_known_elr: elr_to_wire(&self.last_known_elr),
        };
        Record::versioned(record, version.partition_record_version())
    }

    /// The preferred leader.
    pub fn preferred(&self) -> Option<NodeId> {
        self.replicas.first().copied()
    }

    /// Whether the preferred replica is the leader.
    pub fn has_preferred_leader(&self) -> bool {
        self.leader == self.preferred()
    }

    /// Directory of a replica; `None` if the broker has no replica.
    pub fn directory(&self, replica: NodeId) -> Option<DirectoryId> {
        let at = self.replicas.iter().position(|node| *node == replica)?;
        self.directories.get(at).copied()
    }

    /// Whether the broker is the leader or in the ISR or ELR, and so should have every committed record.
    pub fn is_leader_or_in_isr_or_elr(&self, node: NodeId) -> bool {
        self.leader == Some(node) || self.isr.contains(&node) || self.elr.contains(&node)
    }

    /// Whether the ISR or ELR has a replica whose directory is not lost, so that a leader can be elected without
    /// inspecting the logs.
    pub fn has_eligible_replica(&self) -> bool {
        let mut eligible = self.isr.iter().chain(&self.elr);
        eligible.any(|node| self.directory(*node) != Some(DirectoryId::LOST))
    }

    /// Asserts the invariants that every controller change must preserve; `old` is the previous state.
    ///
    /// # Panics
    /// Panics if an epoch decreased, or if the change leaves a broker in the ISR that is not a replica.
    pub(crate) fn assert_valid_transition(&self, old: &Self) {
        assert!(old.leader_epoch <= self.leader_epoch, "the leader epoch decreased");
        assert!(old.partition_epoch <= self.partition_epoch, "the partition epoch decreased");
        let is_stray_isr_member =
            |state: &Self, node| state.isr.contains(node) && !state.replicas.contains(node);
        // Tolerate existing violations, which another controller may have written.
        let found = self
            .isr
            .iter()
            .find(|node| is_stray_isr_member(self, node) && !is_stray_isr_member(old, node));
        assert!(found.is_none(), "{found:?} is in the ISR but is not a replica");
    }

    /// Whether a reassignment is in progress.
    pub fn is_reassigning(&self) -> bool {
        !self.removing.is_empty() || !self.adding.is_empty()
    }
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicImage {
    /// Name.
    pub name: TopicName,
    /// The topic id; it changes if the topic is deleted and recreated.
    pub id: TopicId,
    /// Partitions by index.
    pub partitions: OrdMap<PartitionIndex, Arc<PartitionState>>,
}

impl TopicImage {
    /// The record that creates the topic.
    pub fn to_record(&self) -> Record {
        Record::new(TopicRecord { name: self.name.as_str().into(), topic_id: self.id.0 })
    }
}

/// Converts node ids from a record; `None` if any is negative.
pub(crate) fn nodes_from_wire(raw: &[i32]) -> Option<Vec<NodeId>> {
    raw.iter().map(|id| NodeId::from_wire(*id)).collect()
}

pub(crate) fn nodes_to_wire(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|id| id.to_wire()).collect()
}

/// Converts the replicas' directory ids. An empty or all-zero list means that the directories are not known yet.
/// Returns `None` for any other list that does not have one id per replica.
fn directories_from_wire(raw: &[Uuid], replicas: usize) -> Option<Vec<DirectoryId>> {
    if raw.iter().all(|dir| dir.is_zero()) {
        return Some(vec![DirectoryId::MIGRATING; replicas]);
    }
    (raw.len() == replicas).then(|| raw.iter().copied().map(DirectoryId).collect())
}
