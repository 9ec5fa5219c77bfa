//! Reconciliation: moves a member one step from its current assignment towards its target assignment.
//!
//! A member is assigned a partition only when no other member owns it. A partition becomes free only when its owner has
//! acknowledged the revocation.

use std::collections::{BTreeSet, HashMap};

use ottla_types::{PartitionIndex, TopicId};

use super::member::{AssignedPartitions, CurrentAssignment, MemberState, Partitions};
use super::partitions::{PartitionCursor, PartitionMap, PartitionSet};
use crate::types::Epoch;

/// The input to one reconciliation step.
pub(super) struct Reconciliation<'a> {
    pub(super) current: &'a CurrentAssignment,
    pub(super) target_epoch: Epoch,
    pub(super) target: &'a Partitions,
    /// Whether the subscribed topics have changed.
    pub(super) subscription_changed: bool,
    /// Subscribed topics that exist.
    pub(super) subscribed: BTreeSet<TopicId>,
    /// Partitions that any member owns, including this one.
    pub(super) partition_epochs: &'a HashMap<TopicId, PartitionMap<Epoch>>,
    /// Partitions that the member reports as owned; `None` if it does not report them.
    pub(super) owned: Option<&'a [(TopicId, Vec<PartitionIndex>)]>,
}

impl Reconciliation<'_> {
    pub(super) fn next_assignment(&self) -> CurrentAssignment {
        let current = self.current;
        match current.state {
            MemberState::Stable if current.epoch != self.target_epoch => {
                self.step_towards_target(current.epoch)
            }
            MemberState::Stable if self.subscription_changed => self.revoke_unsubscribed(),
            MemberState::Stable => current.clone(),
            MemberState::Unrevoked if self.owns_any(&current.revoking) => {
                if self.subscription_changed { self.revoke_unsubscribed() } else { current.clone() }
            }
            MemberState::Unrevoked | MemberState::Unreleased => {
                self.step_towards_target(current.epoch)
            }
            // In this state, `check_heartbeat` accepts only a member that reports owning no partitions.
            MemberState::Unknown => self.step_towards_target(self.target_epoch),
        }
    }

    /// Whether the member reports owning any partition in `held`. Without a report, it is assumed to own them.
    fn owns_any(&self, held: &AssignedPartitions) -> bool {
        let Some(owned) = self.owned else { return true };
        owned.iter().any(|(topic, partitions)| {
            let held = held.get(topic);
            held.is_some_and(|held| partitions.iter().any(|index| held.contains(*index)))
        })
    }

    /// Revokes the partitions of unsubscribed topics without waiting for a new target assignment.
    fn revoke_unsubscribed(&self) -> CurrentAssignment {
        let mut next = self.current.clone();
        for (topic, partitions) in &self.current.assigned {
            if !self.subscribed.contains(topic) {
                next.assigned.remove(topic);
                next.revoking.entry(*topic).or_default().merge(partitions, |_, later| later);
            }
        }
        if next.assigned.len() == self.current.assigned.len() {
            return next;
        }
        next.previous_epoch = next.epoch;
        if self.owns_any(&next.revoking) {
            next.state = MemberState::Unrevoked;
        } else {
            next.revoking = self.current.revoking.clone();
        }
        next
    }

    fn step_towards_target(&self, epoch: Epoch) -> CurrentAssignment {
        let current = self.current;
        let mut retained = AssignedPartitions::new();
        let mut revoked = AssignedPartitions::new();

        for (topic, held) in &current.assigned {
            let target =
                if self.subscribed.contains(topic) { self.target.get(topic) } else { None };
            let mut target = PartitionCursor::new(target.map(PartitionSet::as_map));
            let (retain, revoke): (Vec<_>, Vec<_>) =
                held.iter().partition(|(index, _)| target.seek(*index));
            insert_nonempty(&mut retained, *topic, retain);
            insert_nonempty(&mut revoked, *topic, revoke);
        }

        // The member gets no new partitions, and stays at `epoch`, until it has revoked the others.
        if !revoked.is_empty() && self.owns_any(&revoked) {
            return CurrentAssignment {
                epoch,
                previous_epoch: current.epoch,
                state: MemberState::Unrevoked,
                assigned: retained,
                revoking: revoked,
            };
        }

        let (newly_assigned, state) = self.acquire_free_partitions();
        let mut assigned = retained;
        for (topic, partitions) in newly_assigned {
            assigned.entry(topic).or_default().merge(&partitions, |_, later| later);
        }
        CurrentAssignment {
            epoch: self.target_epoch,
            previous_epoch: current.epoch,
            state,
            assigned,
            revoking: AssignedPartitions::new(),
        }
    }

    /// Returns the target partitions that the member lacks and can have now, and its state once it has them.
    fn acquire_free_partitions(&self) -> (AssignedPartitions, MemberState) {
        let current = self.current;
        let mut newly_assigned = AssignedPartitions::new();
        let mut state = MemberState::Stable;

        for (topic, target) in self.target {
            if !self.subscribed.contains(topic) {
                continue;
            }
            let mut held = PartitionCursor::new(current.assigned.get(topic));
            let mut pending_revocation = PartitionCursor::new(current.revoking.get(topic));
            let mut taken = PartitionCursor::new(self.partition_epochs.get(topic));
            let mut free = Vec::new();
            for index in target.iter().filter(|index| !held.seek(*index)) {
                // If another member still owns the partition, wait for its release. A partition that this member itself
                // is revoking can be reassigned to it immediately.
                if taken.seek(index) && !pending_revocation.seek(index) {
                    state = MemberState::Unreleased;
                } else {
                    free.push((index, self.target_epoch));
                }
            }
            insert_nonempty(&mut newly_assigned, *topic, free);
        }

        (newly_assigned, state)
    }
}

fn insert_nonempty(
    all: &mut AssignedPartitions,
    topic: TopicId,
    partitions: Vec<(PartitionIndex, Epoch)>,
) {
    if !partitions.is_empty() {
        all.insert(topic, partitions.into_iter().collect());
    }
}
