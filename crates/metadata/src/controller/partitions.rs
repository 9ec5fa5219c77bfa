//! Changes to existing partitions that leaders, brokers and administrators request: ISR, leader and directories.
//!
//! Source: `alterPartition`, `electLeaders` and `handleAssignReplicasToDirs` in Kafka's `ReplicationControlManager`.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_types::{DirectoryId, ErrorCode, NodeId, PartitionIndex, TopicId};

use super::brokers::BrokerEvent;
use super::op::ControllerOperation;
use super::partition_change::{Election, LeaderFilter, PartitionChangeBuilder};
use super::request::{
    AlterPartition, AlteredPartition, ApiError, AssignReplicasToDirs, ElectLeaders, IsrChange,
    Outcome, Response,
};
use crate::image::{LeaderRecovery, PartitionState};

/// Maximum number of elections per periodic check.
const ELECTIONS_MAX: usize = 1_000;

impl ControllerOperation<'_> {
    pub(super) fn alter_partition(
        &mut self,
        request: &AlterPartition,
    ) -> Result<Response, ApiError> {
        self.check_broker_epoch(request.broker, request.epoch)?;
        let mut results = Vec::with_capacity(request.partitions.len());
        for (id, change) in &request.partitions {
            // A negative index is invalid; its error is reported under partition 0.
            let partition = PartitionIndex::from_wire(change.partition);
            let result = self.change_isr(request.broker, *id, change);
            results.push((*id, partition.unwrap_or_default(), result));
        }
        Ok(Response::PartitionsAltered(results))
    }

    fn change_isr(
        &mut self,
        leader: NodeId,
        id: TopicId,
        requested: &IsrChange,
    ) -> Result<AlteredPartition, ErrorCode> {
        // Borrow the topic: a clone would make `push` copy the topic's map nodes for every partition.
        let topic = self.image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId)?;
        let partition = PartitionIndex::from_wire(requested.partition);
        let found = partition.and_then(|index| Some((index, topic.partitions.get(&index)?)));
        let (partition, state) = found.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let isr = self.check_isr(leader, state, requested)?;

        let mut change = PartitionChangeBuilder::new(state, topic.id, partition);
        change.isr = isr;
        change.recovery = requested.recovery;
        if self.unclean_election_enabled(&topic.name) {
            change.election = Election::Unclean;
        }
        let Some(record) = change.build(self, LeaderFilter::default()) else {
            return Ok(to_altered_partition(state));
        };

        let old_leader = state.leader;
        self.push(record);

        // The change may have completed a reassignment that removes the leader.
        let topic =
            self.image.topic_by_id(id).expect("a partition change does not remove the topic");
        let state = topic
            .partitions
            .get(&partition)
            .expect("a partition change does not remove the partition");
        let leader_unchanged = state.leader == Some(leader) || state.leader == old_leader;
        if leader_unchanged {
            Ok(to_altered_partition(state))
        } else {
            Err(ErrorCode::NewLeaderElected)
        }
    }

    /// Checks the ISR that the leader requests, and returns it.
    fn check_isr(
        &self,
        leader: NodeId,
        state: &PartitionState,
        requested: &IsrChange,
    ) -> Result<Vec<NodeId>, ErrorCode> {
        let leader_epoch = state.leader_epoch.to_wire();
        let epoch = state.partition_epoch.to_wire();
        if requested.leader_epoch > leader_epoch || requested.partition_epoch > epoch {
            // The partition leader has a newer epoch than this controller knows, so another controller has taken over.
            return Err(ErrorCode::NotController);
        }
        if requested.leader_epoch < leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if state.leader != Some(leader) {
            return Err(ErrorCode::InvalidRequest);
        }
        if requested.partition_epoch < epoch {
            return Err(ErrorCode::InvalidUpdateVersion);
        }

        let isr: Option<Vec<NodeId>> =
            requested.isr.iter().map(|(id, _)| NodeId::from_wire(*id)).collect();
        let isr = isr.ok_or(ErrorCode::InvalidRequest)?;
        let distinct = isr.iter().collect::<BTreeSet<_>>().len() == isr.len();
        if isr.is_empty() || !distinct || !isr.iter().all(|id| state.replicas.contains(id)) {
            return Err(ErrorCode::InvalidRequest);
        }
        if !isr.contains(&leader) {
            return Err(ErrorCode::InvalidRequest);
        }

        // A recovering leader is alone in the ISR, and a partition that has recovered cannot go back.
        if requested.recovery == LeaderRecovery::Recovering
            && (isr.len() > 1 || state.recovery == LeaderRecovery::Recovered)
        {
            return Err(ErrorCode::InvalidRequest);
        }

        for (id, (_, broker_epoch)) in isr.iter().zip(&requested.isr) {
            let eligible = self.image.broker(*id).is_some_and(|broker| {
                broker.is_active() && broker_epoch.is_none_or(|expected| expected == broker.epoch)
            });
            if !eligible {
                return Err(ErrorCode::IneligibleReplica);
            }
        }

        Ok(isr)
    }

    pub(super) fn elect_leaders(&mut self, request: ElectLeaders) -> Result<Response, ApiError> {
        let election = match request.kind {
            0 => Election::Preferred,
            1 => Election::Unclean,
            kind => {
                let text = format!("Unknown election type {kind}");
                return Err(ApiError::new(ErrorCode::InvalidRequest, text));
            }
        };

        let is_for_all_partitions = request.partitions.is_none();
        let topics = request.partitions.unwrap_or_else(|| {
            let names = self.image.topic_ids().keys();
            names
                .filter_map(|name| {
                    let partitions = self.image.topic(name)?.partitions.keys();
                    Some((name.to_string(), partitions.map(|p| p.to_wire()).collect()))
                })
                .collect()
        });

        let mut results = Vec::with_capacity(topics.len());
        for (name, partitions) in topics {
            let mut outcomes = Vec::with_capacity(partitions.len());
            for partition in partitions {
                let outcome = self.elect_leader(&name, partition, election);
                let not_needed = matches!(
                    &outcome,
                    Err(error) if error.code == ErrorCode::ElectionNotNeeded
                );
                // A request for all partitions gets no result for those that need no election.
                if !(is_for_all_partitions && not_needed) {
                    let index = PartitionIndex::from_wire(partition).unwrap_or_default();
                    outcomes.push((index, outcome));
                }
            }
            results.push((name, outcomes));
        }

        Ok(Response::LeadersElected(results))
    }

    fn elect_leader(&mut self, name: &str, partition: i32, election: Election) -> Outcome {
        let unknown = |text: String| ApiError::new(ErrorCode::UnknownTopicOrPartition, text);
        let Some(topic) = self.image.topic(name) else {
            return Err(unknown(format!("No such topic as {name}")));
        };
        let index = PartitionIndex::from_wire(partition);
        let found = index.and_then(|index| Some((index, topic.partitions.get(&index)?)));
        let Some((index, state)) = found else {
            return Err(unknown(format!("No such partition as {name}-{partition}")));
        };

        let id = topic.id;
        let state = Arc::clone(state);
        let not_needed = match election {
            Election::Preferred => state.has_preferred_leader(),
            Election::Online | Election::Unclean => state.leader.is_some(),
        };
        if not_needed {
            let text = "Leader election not needed for topic partition.";
            return Err(ApiError::new(ErrorCode::ElectionNotNeeded, text));
        }

        if election == Election::Unclean {
            self.protect_schemas_topic(name, "have an unclean leader election")?;
        }

        // Prefer the longest reported log, unless there is an eligible replica and an active one has yet to report.
        let can_compare_logs = election == Election::Unclean
            && (!state.has_eligible_replica()
                || self.have_active_replicas_reported((id, index), &state));
        if can_compare_logs && self.elect_longest_log((id, index)) {
            return Ok(());
        }

        let mut change = PartitionChangeBuilder::new(&state, id, index);
        change.election = election;
        if let Some(record) = change.build(self, LeaderFilter::default()) {
            self.push(record);
            return Ok(());
        }

        if election == Election::Preferred {
            let text = "The preferred leader was not available.";
            return Err(ApiError::new(ErrorCode::PreferredLeaderNotAvailable, text));
        }

        // As a last resort, elect the longest log without the missing reports. It may be an incomplete one.
        if election == Election::Unclean && self.elect_longest_log((id, index)) {
            return Ok(());
        }

        let text = "Eligible topic partition leaders are not available.";
        Err(ApiError::new(ErrorCode::EligibleLeadersNotAvailable, text))
    }

    /// Elects the preferred replica of each imbalanced partition; returns whether there may be more to do.
    pub(super) fn balance_leaders(&mut self) -> bool {
        for &(id, partition) in &self.image.indexes().imbalanced().clone() {
            if self.records.len() >= ELECTIONS_MAX {
                return true;
            }
            let Some(topic) = self.image.topic_by_id(id) else { continue };
            let Some(state) = topic.partitions.get(&partition) else { continue };
            let mut change = PartitionChangeBuilder::new(state, id, partition);
            change.election = Election::Preferred;
            if let Some(record) = change.build(self, LeaderFilter::default()) {
                self.push(record);
            }
        }
        false
    }

    /// Elects any live replica for leaderless partitions whose topic allows unclean elections.
    pub(super) fn elect_unclean_leaders(&mut self) -> bool {
        for &(id, partition) in &self.image.indexes().leaderless().clone() {
            if self.records.len() >= ELECTIONS_MAX {
                return true;
            }
            let Some(topic) = self.image.topic_by_id(id).cloned() else { continue };
            let Some(state) = topic.partitions.get(&partition) else { continue };
            if self.allows_unclean_election(&topic.name, state)
                && !self.hints.is_deferred((id, partition))
            {
                // If no replica is alive, the next check tries again.
                let _ = self.elect_leader(&topic.name, partition.to_wire(), Election::Unclean);
            }
        }
        false
    }

    pub(super) fn assign_replicas_to_dirs(
        &mut self,
        request: &AssignReplicasToDirs,
    ) -> Result<Response, ApiError> {
        if !self.version.supports_directory_assignment() {
            let text = "Directory assignment is not supported yet.";
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, text));
        }
        let broker = self.check_broker_epoch(request.broker, request.epoch)?;

        let mut offline: Vec<(TopicId, PartitionIndex)> = Vec::new();
        let mut lost = Vec::new();
        let mut results = Vec::with_capacity(request.replicas.len());
        for (dir, id, partition) in request.replicas.iter().copied() {
            let state = match self.replica_state(request.broker, id, partition) {
                Ok(state) => state,
                Err(code) => {
                    results.push((dir, id, partition, code));
                    continue;
                }
            };

            let mut change = PartitionChangeBuilder::new(&state, id, partition);
            change.directory = Some((request.broker, dir));
            if let Some(record) = change.build(self, LeaderFilter::default()) {
                self.push(record);
            }

            if dir == DirectoryId::LOST {
                lost.push((id, partition));
                self.hints.forget_formerly_eligible((id, partition), request.broker);
            } else if !broker.has_online_dir(dir) {
                offline.push((id, partition));
            }
            results.push((dir, id, partition, ErrorCode::None));
        }

        self.update_leaders_and_isrs(BrokerEvent::LeftIsr(request.broker), offline);
        // A replica in a lost directory no longer has all committed records.
        self.update_leaders_and_isrs(BrokerEvent::UncleanShutdown(request.broker), lost);
        Ok(Response::ReplicasAssigned(results))
    }

    /// The state of a partition that has a replica on `broker`.
    fn replica_state(
        &self,
        broker: NodeId,
        id: TopicId,
        partition: PartitionIndex,
    ) -> Result<Arc<PartitionState>, ErrorCode> {
        let topic = self.image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId)?;
        let state = topic.partitions.get(&partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !state.replicas.contains(&broker) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        Ok(Arc::clone(state))
    }
}

fn to_altered_partition(state: &PartitionState) -> AlteredPartition {
    AlteredPartition {
        leader: state.leader,
        leader_epoch: state.leader_epoch,
        isr: state.isr.clone(),
        recovery: state.recovery,
        partition_epoch: state.partition_epoch,
    }
}
