//! Computes the next state of one partition: its leader, ISR and eligible leader replicas (ELR).
//!
//! Source: Kafka's `PartitionChangeBuilder` and KIP-966. Election order: (1) the current leader, if still acceptable;
//! (2) the first acceptable ISR member; (3) an ELR member, if the ISR is empty; (4) the last known leader, if the ISR
//! and ELR are empty and it has not reported its log for [unclean recovery](super::recovery); (5) any live replica, if
//! unclean elections are enabled, or if it is the only replica.
//! A broker in maintenance mode comes last among the replicas that are equally safe.

use std::collections::BTreeSet;

use ottla_types::{DirectoryId, NodeId, PartitionIndex, TopicId};

use super::BrokerMode;
use super::op::ControllerOperation;
use crate::generated::PartitionChangeRecord;
use crate::image::topic::{NO_LEADER, NO_LEADER_CHANGE, nodes_to_wire};
use crate::image::{LeaderRecovery, PartitionState};
use crate::record::Record;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Election {
    /// Like `Online`, but elects the first replica if it is eligible, even if the partition has a leader.
    Preferred,
    /// Any replica in the ISR or ELR.
    #[default]
    Online,
    /// Like `Online`, but falls back to any live replica.
    Unclean,
}

/// Builds the record for a requested change to one partition.
pub(super) struct PartitionChangeBuilder<'a> {
    state: &'a PartitionState,
    topic: TopicId,
    partition: PartitionIndex,
    pub(super) election: Election,
    pub(super) isr: Vec<NodeId>,
    pub(super) recovery: LeaderRecovery,
    /// A broker that shut down uncleanly and may have lost unflushed records.
    pub(super) unclean_shutdown: Option<NodeId>,
    /// A replica and the directory that it is being assigned to.
    pub(super) directory: Option<(NodeId, DirectoryId)>,
    pub(super) replicas: Vec<NodeId>,
    pub(super) removing: Vec<NodeId>,
    pub(super) adding: Vec<NodeId>,
    elr: Vec<NodeId>,
    /// Whether unclean recovery has reset `isr` to the elected replica, which clears the ELR.
    resets_isr: bool,
}

/// Overrides which brokers are acceptable leaders, for one change.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderFilter {
    /// Excludes a broker that is being fenced or shut down.
    pub(super) excluded: Option<NodeId>,
    /// Excludes a broker that may have lost unflushed records.
    pub(super) excluded_unclean: Option<NodeId>,
    /// Includes a broker that is being unfenced, although the image still shows it as fenced.
    pub(super) included: Option<NodeId>,
}

impl<'a> PartitionChangeBuilder<'a> {
    pub(super) fn new(
        state: &'a PartitionState,
        topic: TopicId,
        partition: PartitionIndex,
    ) -> Self {
        Self {
            state,
            topic,
            partition,
            election: Election::Online,
            isr: state.isr.clone(),
            recovery: state.recovery,
            unclean_shutdown: None,
            directory: None,
            replicas: state.replicas.clone(),
            removing: state.removing.clone(),
            adding: state.adding.clone(),
            elr: state.elr.clone(),
            resets_isr: false,
        }
    }

    /// Makes `node` the only ISR member of a leaderless partition, and clears the ELR.
    pub(super) fn reset_isr_to(&mut self, node: NodeId, recovery: LeaderRecovery) {
        self.isr = vec![node];
        self.recovery = recovery;
        self.resets_isr = true;
    }

    /// Builds the change record; `None` if nothing changes.
    pub(super) fn build(
        mut self,
        op: &ControllerOperation<'_>,
        filter: LeaderFilter,
    ) -> Option<Record> {
        let elr_enabled = op.image.elr_enabled();
        let mut record = PartitionChangeRecord {
            topic_id: self.topic.0,
            partition_id: self.partition.to_wire(),
            ..Default::default()
        };

        self.complete_reassignment();
        if self.resets_isr {
            self.elr.clear();
        } else if elr_enabled {
            self.update_elr(op.min_isr(self.topic));
        }

        let (leader, unclean) = self.choose_leader(op, filter);
        self.set_leader_fields(&mut record, leader, unclean);

        // A leader that was elected from the ELR may be able to commit records without its other members.
        if !self.elr.is_empty() && self.isr.len() >= op.min_isr(self.topic) {
            self.elr.clear();
        }

        // Setting the leader, even to the current one, bumps the leader epoch.
        let removes_replica = self.state.replicas.iter().any(|node| !self.replicas.contains(node));
        if record.leader == NO_LEADER_CHANGE && removes_replica {
            record.leader = NodeId::option_to_wire(self.state.leader);
        }

        self.set_isr_fields(op, &mut record, elr_enabled);
        self.set_assignment_fields(op, &mut record);
        if self.recovery != self.state.recovery {
            record.leader_recovery_state = self.recovery.code();
        }

        let no_op = PartitionChangeRecord {
            topic_id: record.topic_id,
            partition_id: record.partition_id,
            ..Default::default()
        };
        (record != no_op).then(|| Record::versioned(record, op.version.partition_record_version()))
    }

    /// Like [`Self::elect`], but avoids a broker in maintenance mode if another choice is equally safe.
    fn choose_leader(
        &self,
        op: &ControllerOperation<'_>,
        filter: LeaderFilter,
    ) -> (Option<NodeId>, bool) {
        let use_last_known = op.image.elr_enabled() && !self.expects_report_from_last_known(op);
        let may_lead = |node| self.may_lead(op, filter, node);
        let in_maintenance = |node| BrokerMode::Maintenance.applies_to(&op.image, node);

        let (leader, is_unclean) = self.elect(use_last_known, &may_lead);
        if !leader.is_some_and(in_maintenance) {
            return (leader, is_unclean);
        }

        let (other, is_other_unclean) =
            self.elect(use_last_known, &|node| may_lead(node) && !in_maintenance(node));
        // The last known leader probably has the most records, so no other unclean choice is as safe.
        let is_last_known = use_last_known && self.state.last_known_elr.first() == leader.as_ref();
        let is_equally_safe = !is_other_unclean || (is_unclean && !is_last_known);
        if other.is_some() && is_equally_safe {
            (other, is_other_unclean)
        } else {
            (leader, is_unclean)
        }
    }

    /// Whether the broker is acceptable as the leader, and the replica is in an online directory.
    fn may_lead(&self, op: &ControllerOperation<'_>, filter: LeaderFilter, node: NodeId) -> bool {
        if Some(node) == filter.excluded || Some(node) == filter.excluded_unclean {
            return false;
        }
        if Some(node) != filter.included && !op.image.is_active(node) {
            return false;
        }
        let Some(broker) = op.image.broker(node) else { return false };

        let current_dir = self.state.directory(node).unwrap_or(DirectoryId::UNASSIGNED);
        // A replica whose current directory is offline may lead if this change assigns it an online one.
        let assigned_online = self
            .directory
            .is_some_and(|(assignee, dir)| assignee == node && broker.has_online_dir(dir));
        assigned_online || broker.has_online_dir(current_dir)
    }

    /// Whether a last known leader has reported its log for unclean recovery, or may do so in its first heartbeat.
    fn expects_report_from_last_known(&self, op: &ControllerOperation<'_>) -> bool {
        let key = (self.topic, self.partition);
        self.state.last_known_elr.iter().any(|node| {
            let has_reported =
                op.recoveries.reported_log(&op.image, key, self.state, *node).is_some();
            let may_report =
                op.image.is_active(*node) && !op.hints.heartbeat_senders.contains(node);
            has_reported || may_report
        })
    }

    /// Completes a reassignment if its new replicas are in sync.
    fn complete_reassignment(&mut self) {
        if self.removing.is_empty() && self.adding.is_empty() {
            return;
        }

        let is_retained = |node: &&NodeId| !self.removing.contains(node);
        let isr: Vec<NodeId> = self.isr.iter().filter(is_retained).copied().collect();
        let replicas: Vec<NodeId> = self.replicas.iter().filter(is_retained).copied().collect();
        if isr.is_empty() || replicas.is_empty() {
            return;
        }

        let adding = self.adding.iter().filter(is_retained);
        if !adding.clone().all(|node| isr.contains(node)) {
            return;
        }
        // If the number of replicas decreases, all remaining ones must be in sync.
        let shrinks = adding.count() < self.removing.len();
        if shrinks && !replicas.iter().all(|node| isr.contains(node)) {
            return;
        }

        self.isr = isr;
        self.replicas = replicas;
        self.removing.clear();
        self.adding.clear();
    }

    /// Updates the eligible leader replicas. While fewer than `min_isr` replicas are in sync, no
    /// record is committed, so a replica that leaves the ISR still has all committed records.
    fn update_elr(&mut self, min_isr: usize) {
        if self.isr.len() >= min_isr {
            self.elr.clear();
            return;
        }
        let candidates: BTreeSet<NodeId> =
            self.elr.iter().chain(&self.state.isr).copied().collect();
        self.elr = candidates
            .into_iter()
            .filter(|node| !self.isr.contains(node) && Some(*node) != self.unclean_shutdown)
            // A replica that a reassignment removed is about to be deleted.
            .filter(|node| self.replicas.contains(node))
            .collect();
    }

    /// Elects a leader, falling back to the last known leader if `use_last_known` is set. Returns the leader and
    /// whether the election is unclean, meaning that the leader may lack committed records.
    fn elect(
        &self,
        use_last_known: bool,
        may_lead: &dyn Fn(NodeId) -> bool,
    ) -> (Option<NodeId>, bool) {
        // The ELR counts only while the ISR is empty.
        let is_clean_choice = |node: &NodeId| {
            let in_isr = self.isr.contains(node);
            (in_isr || (self.isr.is_empty() && self.elr.contains(node))) && may_lead(*node)
        };
        let current = self.state.leader.filter(is_clean_choice);
        let first_clean = self.replicas.iter().copied().find(is_clean_choice);
        let preferred = self.replicas.first().copied().filter(is_clean_choice);
        let clean = match self.election {
            Election::Preferred => preferred.or(current).or(first_clean),
            Election::Online | Election::Unclean => current.or(first_clean),
        };
        if clean.is_some() {
            return (clean, false);
        }

        if use_last_known
            && self.elr.is_empty()
            && self.isr.is_empty()
            && let [last] = self.state.last_known_elr.as_slice()
            // A cancelled reassignment may have removed the replica.
            && self.replicas.contains(last)
            && may_lead(*last)
        {
            return (Some(*last), true);
        }

        // Kafka's controller can leave the ISR, the ELR and the last known ELR all empty. A single replica sends no
        // log report, so it is elected here even if unclean elections are disabled.
        let is_only_choice = self.state.replicas.len() == 1
            && self.replicas == self.state.replicas
            && !self.state.has_eligible_replica()
            && self.state.last_known_elr.is_empty();
        if self.election == Election::Unclean || is_only_choice {
            let alive = self.replicas.iter().copied().find(|node| may_lead(*node));
            return (alive, alive.is_some());
        }
        (None, false)
    }

    fn set_leader_fields(
        &mut self,
        record: &mut PartitionChangeRecord,
        leader: Option<NodeId>,
        unclean: bool,
    ) {
        if leader == self.state.leader {
            return;
        }

        record.leader = NodeId::option_to_wire(leader);
        let Some(leader) = leader else { return };
        if self.elr.contains(&leader) {
            self.isr = vec![leader];
            self.elr.retain(|node| *node != leader);
        }
        if unclean {
            record.isr = Some(vec![leader.to_wire()]);
            if self.state.recovery != LeaderRecovery::Recovering {
                record.leader_recovery_state = LeaderRecovery::Recovering.code();
            }
        }
    }

    fn set_isr_fields(
        &mut self,
        op: &ControllerOperation<'_>,
        record: &mut PartitionChangeRecord,
        elr_enabled: bool,
    ) {
        // Only an unclean election has set the ISR so far.
        let unclean = record.isr.is_some();
        if unclean || !elr_enabled {
            self.elr.clear();
        }
        if self.elr != self.state.elr {
            record.eligible_leader_replicas = Some(nodes_to_wire(&self.elr));
        }

        let isr_may_be_empty = elr_enabled;
        if !unclean && (isr_may_be_empty || !self.isr.is_empty()) && self.isr != self.state.isr {
            record.isr = Some(nodes_to_wire(&self.isr));
        }

        if let Some(isr) = &record.isr {
            let shrinks = self.state.isr.iter().any(|node| !isr.contains(&node.to_wire()));
            let needs_epoch = !op.version.keeps_epoch_on_isr_shrink();
            if needs_epoch && shrinks && record.leader == NO_LEADER_CHANGE {
                record.leader = NodeId::option_to_wire(self.state.leader);
            }
        }

        if elr_enabled {
            self.set_last_known_elr(record);
        }
    }

    /// Records the last leader when the partition becomes leaderless, and clears it when a leader is elected.
    fn set_last_known_elr(&self, record: &mut PartitionChangeRecord) {
        let last_known = &self.state.last_known_elr;
        match (record.leader, self.state.leader) {
            (NO_LEADER, Some(leader)) if last_known.is_empty() => {
                record.last_known_elr = Some(vec![leader.to_wire()]);
            }
            (leader, _) if leader >= 0 && !last_known.is_empty() => {
                record.last_known_elr = Some(Vec::new());
            }
            // The partition was offline before the feature was enabled.
            (NO_LEADER_CHANGE, None) if last_known.is_empty() && self.isr.is_empty() => {
                record.last_known_elr = self.state.isr.first().map(|last| vec![last.to_wire()]);
            }
            _ => {}
        }
    }

    fn set_assignment_fields(
        &self,
        op: &ControllerOperation<'_>,
        record: &mut PartitionChangeRecord,
    ) {
        if op.version.supports_directory_assignment() {
            let default_dir = |node: NodeId| {
                op.image.broker(node).map_or(DirectoryId::UNASSIGNED, |b| b.default_dir())
            };
            let directory = |node: NodeId| match self.directory {
                Some((assignee, dir)) if assignee == node => dir,
                _ => self.state.directory(node).unwrap_or_else(|| default_dir(node)),
            };
            let directories: Vec<DirectoryId> =
                self.replicas.iter().copied().map(directory).collect();
            if directories != self.state.directories {
                record.directories = Some(directories.into_iter().map(|dir| dir.0).collect());
            }
        }
        let lists = [
            (&self.replicas, &self.state.replicas, &mut record.replicas),
            (&self.removing, &self.state.removing, &mut record.removing_replicas),
            (&self.adding, &self.state.adding, &mut record.adding_replicas),
        ];
        for (new, old, field) in lists {
            if new != old {
                *field = Some(nodes_to_wire(new));
            }
        }
    }
}
