//! Read-only queries on a streams group: its description, its endpoints, and offset commit and fetch validation.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use ottla_codec::Str;

use super::reconcile::CurrentAssignment;
use super::regex::has_regex;
use super::topology::{input_topics, partition_count};
use super::{StreamsGroup, Topology};
use crate::api::{
    DescribedStreamsGroup, EndpointPartitions, Endpoints, GroupError, OffsetCommit, StreamsMember,
    Task, TaskRole,
};
use crate::generated::streams_group_topology_value::Subtopology;
use crate::topics::Topics;
use crate::types::{Epoch, MemberId};

impl StreamsGroup {
    pub(crate) fn describe(&self, topics: &dyn Topics) -> DescribedStreamsGroup {
        let mut topology = self.effective_topology().cloned().unwrap_or_default();
        let is_ready =
            self.metadata.as_ref().is_some_and(|it| it.validated_topology_epoch == topology.epoch);

        topology.subtopologies.sort_by(|one, other| one.subtopology_id.cmp(&other.subtopology_id));
        for subtopology in &mut topology.subtopologies {
            subtopology.source_topics.sort();
            subtopology.repartition_sink_topics.sort();
            for list in [
                &mut subtopology.repartition_source_topics,
                &mut subtopology.state_changelog_topics,
            ] {
                list.sort_by(|one, other| one.name.cmp(&other.name));
                if is_ready {
                    for topic in list.iter_mut() {
                        topic.partitions =
                            partition_count(topics, &topic.name).unwrap_or(topic.partitions);
                    }
                }
            }
        }

        let members = self.members.iter().map(|(id, member)| StreamsMember {
            member: id.clone(),
            epoch: self.current_assignments.get(id).map(|it| it.epoch).unwrap_or_default(),
            metadata: member.clone(),
            offsets: self.offsets.get(id).cloned().unwrap_or_default(),
            tasks: self
                .current_assignments
                .get(id)
                .map(CurrentAssignment::assigned_tasks)
                .unwrap_or_default(),
            target: self.targets.get(id).cloned().unwrap_or_default(),
        });

        DescribedStreamsGroup {
            state: self.state(),
            epoch: self.epoch(),
            assignment_epoch: self.assignment_epoch(),
            topology,
            members: members.collect(),
            topology_description: self.stored_description(),
        }
    }

    /// Returns the epoch of the interactive query endpoints (their hash, or 0 if there are none) and the endpoints.
    pub(super) fn endpoints(&mut self, topics: &dyn Topics) -> (i32, Arc<Endpoints>) {
        if let Some(cached) = &self.endpoints {
            return cached.clone();
        }

        let all: Endpoints = Vec::from_iter(self.members.iter().filter_map(|(id, member)| {
            let (endpoint, current) =
                member.user_endpoint.as_ref().zip(self.current_assignments.get(id))?;
            let [active, standby] = [TaskRole::Active, TaskRole::Standby]
                .map(|role| self.input_partitions(current, role, topics));
            Some(EndpointPartitions {
                host: endpoint.host.clone(),
                port: endpoint.port,
                active,
                standby,
            })
        }));

        let mut hasher = DefaultHasher::new();
        all.hash(&mut hasher);
        let hash = i32::try_from(hasher.finish() >> 33).unwrap_or_default().max(1);
        self.endpoints.insert((if all.is_empty() { 0 } else { hash }, Arc::new(all))).clone()
    }

    fn input_partitions(
        &self,
        current: &CurrentAssignment,
        role: TaskRole,
        topics: &dyn Topics,
    ) -> Vec<(Str, Vec<i32>)> {
        let tasks = role.partitions_by_subtopology(current.assigned.keys());
        let mut all = Vec::new();
        for subtopology in self.subtopologies() {
            let Some(task_partitions) = tasks.get(&subtopology.subtopology_id) else { continue };
            all.extend(input_topics(subtopology).map(|topic| {
                let count = partition_count(topics, topic).unwrap_or(0);
                (topic.clone(), task_partitions.iter().copied().filter(|at| *at < count).collect())
            }));
        }
        all
    }

    fn subtopologies(&self) -> impl Iterator<Item = &Subtopology> {
        self.effective_topology().into_iter().flat_map(|it| &it.subtopologies)
    }

    /// The topology, with the topics that its regular expressions matched at the last heartbeat.
    fn effective_topology(&self) -> Option<&Topology> {
        let expanded = self.resolved_topology.as_ref().and_then(|it| it.expanded.as_ref());
        expanded.map(|it| &it.topology).or(self.topology.as_ref())
    }

    fn subtopology_for_topic(&self, topic: &str) -> Option<&Subtopology> {
        self.subtopologies()
            .find(|subtopology| input_topics(subtopology).any(|name| name.as_str() == topic))
    }

    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        // Until the first heartbeat after a load, any topic may match, so its offsets must be kept.
        let may_match =
            self.resolved_topology.is_none() && self.topology.as_ref().is_some_and(has_regex);
        !self.is_empty() && (may_match || self.subtopology_for_topic(topic).is_some())
    }

    pub(crate) fn check_commit(
        &self,
        commit: &OffsetCommit,
        transactional: bool,
    ) -> Result<(), GroupError> {
        let epoch = commit.generation.map_or(Epoch(-1), |epoch| Epoch(epoch.to_wire()));
        if epoch < Epoch(0) && self.is_empty() {
            return Ok(());
        }

        let current =
            self.current_assignments.get(&commit.member).ok_or(GroupError::UnknownMemberId)?;
        if !commit.knows_group_id_not_found && !transactional {
            return Err(GroupError::UnsupportedVersion);
        }

        // An older epoch is accepted if the member has owned the task of every committed partition since that epoch.
        if epoch == current.epoch
            || (epoch < current.epoch && self.has_owned_tasks_since(current, commit, epoch))
        {
            return Ok(());
        }

        // Before TxnOffsetCommit v6, Java's producer treats `STALE_MEMBER_EPOCH` as fatal.
        Err(if commit.knows_group_id_not_found {
            GroupError::StaleMemberEpoch
        } else {
            GroupError::IllegalGeneration
        })
    }

    fn has_owned_tasks_since(
        &self,
        current: &CurrentAssignment,
        commit: &OffsetCommit,
        epoch: Epoch,
    ) -> bool {
        for topic in &commit.topics {
            let Some(reader) = self.subtopology_for_topic(&topic.topic) else { return false };
            for committed in &topic.partitions {
                let subtopology = reader.subtopology_id.clone();
                let partition = committed.partition.to_wire();
                let task = (TaskRole::Active, Task { subtopology, partition });
                let owned_since =
                    current.assigned.get(&task).or_else(|| current.revoking.get(&task));
                if owned_since.is_none_or(|since| *since > epoch) {
                    return false;
                }
            }
        }
        true
    }

    /// Validates an offset fetch. Requests without a member id and epoch are always allowed.
    pub(crate) fn check_fetch(
        &self,
        member: Option<&MemberId>,
        epoch: Option<Epoch>,
    ) -> Result<(), GroupError> {
        if member.is_none() && epoch.is_none() {
            return Ok(());
        }
        let current = member
            .and_then(|id| self.current_assignments.get(id))
            .ok_or(GroupError::UnknownMemberId)?;
        (epoch == Some(current.epoch)).then_some(()).ok_or(GroupError::StaleMemberEpoch)
    }
}
