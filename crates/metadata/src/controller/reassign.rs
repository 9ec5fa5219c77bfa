//! Starts, replaces, cancels and lists partition reassignments.
//!
//! Source: `alterPartitionReassignments` in Kafka's `ReplicationControlManager`, and `PartitionReassignmentReplicas`. A
//! reassignment first adds the new replicas to the old ones; [`PartitionChangeBuilder`] completes it when the last new
//! replica joins the ISR.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_types::{ErrorCode, NodeId, PartitionIndex};

use super::op::ControllerOperation;
use super::partition_change::{Election, LeaderFilter, PartitionChangeBuilder};
use super::request::{AlterReassignments, ApiError, Outcome, Reassignment, Response};
use crate::image::{LeaderRecovery, PartitionState, TopicImage};

impl ControllerOperation<'_> {
    pub(super) fn alter_reassignments(
        &mut self,
        request: &AlterReassignments,
    ) -> Result<Response, ApiError> {
        let mut results = Vec::with_capacity(request.topics.len());
        for (name, partitions) in &request.topics {
            let mut outcomes = Vec::with_capacity(partitions.len());
            for (partition, target) in partitions {
                let allow_factor_change = request.factor_may_change;
                let outcome = self.alter_reassignment(
                    name,
                    *partition,
                    target.as_deref(),
                    allow_factor_change,
                );
                outcomes.push((*partition, outcome));
            }
            results.push((name.clone(), outcomes));
        }
        Ok(Response::ReassignmentsAltered(results))
    }

    /// Starts or changes the reassignment of one partition to `target`, or cancels it if `target` is `None`.
    fn alter_reassignment(
        &mut self,
        name: &str,
        partition: i32,
        target: Option<&[i32]>,
        allow_factor_change: bool,
    ) -> Outcome {
        let unknown = |text: String| ApiError::new(ErrorCode::UnknownTopicOrPartition, text);
        let Some(topic) = self.image.topic(name).cloned() else {
            return Err(unknown(format!("Unable to find a topic named {name}.")));
        };
        let index = PartitionIndex::from_wire(partition);
        let found = index.and_then(|index| Some((index, topic.partitions.get(&index)?)));
        let Some((index, state)) = found else {
            return Err(unknown(format!("Unable to find partition {name}:{partition}.")));
        };

        let key = (topic.id, index);
        let mut election_delay = None;
        let change = match target {
            Some(target) => {
                let target = self.check_assignment(target, None, &state.replicas)?;
                if !allow_factor_change {
                    check_replication_factor(state, &target)?;
                }
                reassign_to(PartitionChangeBuilder::new(state, topic.id, index), state, target)
            }
            None => {
                let mut change = self.revert_reassignment(&topic, index, state)?;
                // Cancelling may remove the leader. An unclean election that has to wait is deferred below.
                if self.allows_unclean_election(&topic.name, state) {
                    election_delay = self.unclean_election_delay(key, state, state.leader);
                    if election_delay.is_none() {
                        change.election = Election::Unclean;
                    }
                }
                change
            }
        };

        if let Some(record) = change.build(self, LeaderFilter::default()) {
            self.push(record);
        }
        if let Some(until) = election_delay
            && self.image.indexes().leaderless().contains(&key)
        {
            self.hints.defer(key, until);
        }

        Ok(())
    }

    /// Builds the change that restores the replicas from before the reassignment.
    fn revert_reassignment<'s>(
        &self,
        topic: &TopicImage,
        partition: PartitionIndex,
        state: &'s PartitionState,
    ) -> Result<PartitionChangeBuilder<'s>, ApiError> {
        if !state.is_reassigning() {
            let text = "No partition reassignment is in progress.";
            return Err(ApiError::new(ErrorCode::NoReassignmentInProgress, text));
        }
        let invalid = |text: String| ApiError::new(ErrorCode::InvalidReplicaAssignment, text);
        let replicas = original_replicas(state);
        let mut isr = state.isr.clone();
        isr.retain(|node| !state.adding.contains(node));

        let mut change = PartitionChangeBuilder::new(state, topic.id, partition);
        if isr.is_empty() {
            // Only the adding replicas are in sync, so reverting loses any records that the original replicas lack.
            let first = replicas.first().ok_or_else(|| {
                let text = "Invalid replica assignment: addingReplicas contains all replicas.";
                invalid(text.to_owned())
            })?;
            if !self.allows_unclean_election(&topic.name, state) {
                return Err(invalid(format!(
                    "Unable to revert partition assignment for {}:{partition} because it would \
                     require an unclean leader election.",
                    topic.name
                )));
            }

            // With ELR, the ISR stays empty until the logs have been compared. Without it, a member is needed now.
            if !self.image.elr_enabled() {
                let active = replicas.iter().find(|node| self.image.is_active(**node));
                isr.push(*active.unwrap_or(first));
                change.recovery = LeaderRecovery::Recovering;
            }
        }

        change.isr = isr;
        change.replicas = replicas;
        change.removing.clear();
        change.adding.clear();
        Ok(change)
    }

    /// ListPartitionReassignments, for the requested partitions or for all.
    pub(super) fn list_reassignments(&self, requested: Option<&[(String, Vec<i32>)]>) -> Response {
        let mut topics: Vec<(String, Vec<Reassignment>)> = Vec::new();
        let Some(requested) = requested else {
            for (id, partition) in self.image.indexes().reassigning() {
                let Some(topic) = self.image.topic_by_id(*id) else { continue };
                let Some(found) = describe_reassignment(topic, *partition) else { continue };
                match topics.last_mut().filter(|(name, _)| *name == topic.name.as_str()) {
                    Some((_, partitions)) => partitions.push(found),
                    None => topics.push((topic.name.to_string(), vec![found])),
                }
            }
            return Response::Reassignments(topics);
        };
        for (name, partitions) in requested {
            let Some(topic) = self.image.topic(name) else { continue };
            let indexes = partitions.iter().copied().filter_map(PartitionIndex::from_wire);
            let found: Vec<_> =
                indexes.filter_map(|index| describe_reassignment(topic, index)).collect();
            if !found.is_empty() {
                topics.push((name.clone(), found));
            }
        }
        Response::Reassignments(topics)
    }
}

fn describe_reassignment(
    topic: &Arc<TopicImage>,
    partition: PartitionIndex,
) -> Option<Reassignment> {
    let state = topic.partitions.get(&partition).filter(|state| state.is_reassigning())?;
    Some(Reassignment {
        partition,
        replicas: state.replicas.clone(),
        adding: state.adding.clone(),
        removing: state.removing.clone(),
    })
}

/// The replicas, excluding those that a reassignment is adding.
fn original_replicas(state: &PartitionState) -> Vec<NodeId> {
    let mut replicas = state.replicas.clone();
    replicas.retain(|node| !state.adding.contains(node));
    replicas
}

/// Sets the replica list to the target replicas, followed by the replicas to remove.
///
/// A replica that an earlier reassignment is still adding stays in the adding list. Kafka counts it as an existing
/// replica, so in Kafka a reassignment back to the original replicas never completes and has to be cancelled.
fn reassign_to<'s>(
    mut change: PartitionChangeBuilder<'s>,
    state: &PartitionState,
    target: Vec<NodeId>,
) -> PartitionChangeBuilder<'s> {
    let original: BTreeSet<NodeId> = original_replicas(state).into_iter().collect();
    let target_set: BTreeSet<NodeId> = target.iter().copied().collect();

    // A replica that is no longer being added goes at once, unless it may be needed as leader. It is then in both lists.
    let is_kept = |node: &NodeId| {
        original.contains(node) || state.is_leader_or_in_isr_or_elr(*node) || state.leader.is_none()
    };
    let current: BTreeSet<NodeId> = state.replicas.iter().copied().filter(is_kept).collect();

    change.removing = current.difference(&target_set).copied().collect();
    change.adding =
        target_set.union(&current).filter(|it| !original.contains(it)).copied().collect();
    change.replicas = target;
    change.replicas.extend(&change.removing);
    change
}

/// Checks that the replication factor does not change (KIP-860).
fn check_replication_factor(state: &PartitionState, target: &[NodeId]) -> Outcome {
    let retained = state.replicas.iter().filter(|node| !state.removing.contains(node));
    let current = retained.count();
    if current == target.len() {
        return Ok(());
    }
    let text = format!("The replication factor is changed from {current} to {}", target.len());
    Err(ApiError::new(ErrorCode::InvalidReplicationFactor, text))
}
