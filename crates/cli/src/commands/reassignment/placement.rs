//! Replica placement: which brokers get the replicas of a partition.
//!
//! Pure: the caller passes in the brokers and assignments, and executes the plan. Each operation turns one
//! [`Assignment`] into new target replicas and updates the replica counts, so that operations can be combined.
//!
//! The controller rejects any target that includes a cordoned broker, even one that already has the replica (KIP-1066).
//! An operation that changes a partition therefore also moves it off cordoned brokers.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::TopicPartition;
use ottla_types::NodeId;

/// The registered brokers. A broker that is not listed counts as down.
pub(crate) type Brokers = BTreeMap<NodeId, Broker>;

/// A broker's rack and state.
#[derive(Clone, Debug)]
pub(crate) struct Broker {
    pub(crate) rack: Option<String>,
    pub(crate) state: BrokerState,
}

/// Whether a broker can receive and keep replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrokerState {
    /// Can receive replicas.
    Available,
    /// Receives no replicas, but can keep those that it has.
    Down,
    /// All its log directories are cordoned, so it cannot be part of a new target.
    Cordoned,
}

/// The replicas of a partition. The two lists are equal unless a reassignment is in progress.
#[derive(Clone, Debug)]
pub(crate) struct Assignment {
    pub(crate) partition: TopicPartition,
    /// The replicas, without those that a reassignment is adding.
    pub(crate) original: Vec<NodeId>,
    /// The replicas, without those that a reassignment is removing. Its length is the replication factor.
    pub(crate) target: Vec<NodeId>,
}

impl Assignment {
    /// The reassignment that leads to `to`; `None` if the partition already has these replicas.
    pub(crate) fn reassign_to(&self, to: Vec<NodeId>) -> Option<PlannedReassignment> {
        let is_running = to == self.target;
        if is_running && self.original == self.target {
            return None;
        }
        let (partition, from) = (self.partition.clone(), self.original.clone());
        Some(PlannedReassignment { partition, from, to, is_running })
    }
}

/// A partition with its current and target replicas.
#[derive(Clone, Debug)]
pub(crate) struct PlannedReassignment {
    pub(crate) partition: TopicPartition,
    pub(crate) from: Vec<NodeId>,
    pub(crate) to: Vec<NodeId>,
    /// Whether this reassignment is already in progress, and so must not be submitted again.
    pub(crate) is_running: bool,
}

/// Plans the removal of all replicas from the `leaving` brokers, including the reassignments that are already doing
/// so. The error is the first partition for which there are too few brokers.
pub(crate) fn plan_drain<'a>(
    brokers: &Brokers,
    assignments: &'a [Assignment],
    leaving: &BTreeSet<NodeId>,
) -> Result<Vec<PlannedReassignment>, &'a Assignment> {
    let mut planner = PlacementPlanner::new(brokers, assignments);
    let is_affected = |replicas: &[NodeId]| replicas.iter().any(|id| leaving.contains(id));
    let mut plan = Vec::new();
    for assignment in assignments {
        if is_affected(&assignment.target) {
            let to = planner.replace(assignment, leaving).ok_or(assignment)?;
            plan.extend(assignment.reassign_to(to));
        } else if is_affected(&assignment.original) {
            plan.extend(assignment.reassign_to(assignment.target.clone()));
        }
    }
    Ok(plan)
}

/// Chooses brokers by rack first, and then by replica count.
#[derive(Debug)]
pub(crate) struct PlacementPlanner<'a> {
    brokers: &'a Brokers,
    /// Replicas per broker once all running and planned reassignments have completed.
    replica_counts: BTreeMap<NodeId, usize>,
}

impl<'a> PlacementPlanner<'a> {
    /// Creates a planner; `assignments` are those of the whole cluster.
    pub(crate) fn new(brokers: &'a Brokers, assignments: &[Assignment]) -> Self {
        let mut planner = Self { brokers, replica_counts: BTreeMap::new() };
        for assignment in assignments {
            planner.update_counts(&[], &assignment.target);
        }
        planner
    }

    /// Grows or shrinks the target to `factor` replicas, keeping the first one unless its broker is cordoned. Returns
    /// `None` if there are too few brokers.
    pub(crate) fn resize(&mut self, assignment: &Assignment, factor: usize) -> Option<Vec<NodeId>> {
        let factor = factor.max(1);
        let mut to = assignment.target.clone();
        if to.len() == factor {
            return Some(to);
        }
        to.retain(|id| self.state(*id) != BrokerState::Cordoned);
        while to.len() < factor {
            to.push(self.choose(assignment, &to, &BTreeSet::new())?);
        }
        while factor < to.len() {
            let removal_priority = |id: &NodeId| {
                let is_down = self.state(*id) == BrokerState::Down;
                (is_down, self.replicas_in_rack(*id, &to), self.replica_count(*id))
            };
            let removed = to.iter().copied().skip(1).max_by_key(removal_priority)?;
            to.retain(|id| *id != removed);
        }
        self.update_counts(&assignment.target, &to);
        Some(to)
    }

    /// Replaces the `leaving` and the cordoned brokers in the target, each in its position. Returns `None` if there are
    /// too few brokers.
    fn replace(
        &mut self,
        assignment: &Assignment,
        leaving: &BTreeSet<NodeId>,
    ) -> Option<Vec<NodeId>> {
        let stays = |id: &NodeId| !leaving.contains(id) && self.state(*id) != BrokerState::Cordoned;
        let mut to = assignment.target.clone();
        let mut placed: Vec<NodeId> = to.iter().copied().filter(stays).collect();
        for id in &mut to {
            if !stays(id) {
                *id = self.choose(assignment, &placed, leaving)?;
                placed.push(*id);
            }
        }
        self.update_counts(&assignment.target, &to);
        Some(to)
    }

    /// The best broker for one more replica, next to those in `placed`.
    fn choose(
        &self,
        assignment: &Assignment,
        placed: &[NodeId],
        leaving: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let is_candidate = |id: &NodeId| {
            self.state(*id) == BrokerState::Available
                && !placed.contains(id)
                && !leaving.contains(id)
        };
        let cost = |id: &NodeId| {
            // Avoid a broker from which a running reassignment is removing this partition.
            let is_being_removed = assignment.original.contains(id);
            (self.replicas_in_rack(*id, placed), is_being_removed, self.replica_count(*id), *id)
        };
        self.brokers.keys().copied().filter(is_candidate).min_by_key(cost)
    }

    fn update_counts(&mut self, old: &[NodeId], new: &[NodeId]) {
        for id in old {
            let count = self.replica_counts.entry(*id).or_default();
            *count = count.saturating_sub(1);
        }
        for id in new {
            *self.replica_counts.entry(*id).or_default() += 1;
        }
    }

    /// How many of `replicas` are on other brokers in the rack of `id`; 0 if it has no rack.
    fn replicas_in_rack(&self, id: NodeId, replicas: &[NodeId]) -> usize {
        let Some(rack) = self.rack(id) else { return 0 };
        replicas.iter().filter(|other| **other != id && self.rack(**other) == Some(rack)).count()
    }

    fn rack(&self, id: NodeId) -> Option<&str> {
        self.brokers.get(&id)?.rack.as_deref()
    }

    fn state(&self, id: NodeId) -> BrokerState {
        self.brokers.get(&id).map_or(BrokerState::Down, |broker| broker.state)
    }

    fn replica_count(&self, id: NodeId) -> usize {
        self.replica_counts.get(&id).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;
