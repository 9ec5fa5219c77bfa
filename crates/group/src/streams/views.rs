//! Read-only queries on a streams group: its description, its endpoints, and offset commit and fetch validation.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use ottla_codec::Str;

use super::StreamsGroup;
use super::current::Current;
use super::topology::{inputs, partitions};
use crate::api::{
    DescribedStreamsGroup, EndpointPartitions, Endpoints, GroupError, OffsetCommit, StreamsMember,
    Task, TaskRole,
};
use crate::generated::streams_group_topology_value::Subtopology;
use crate::names::{Epoch, MemberId};
use crate::topics::Topics;

impl StreamsGroup {
    pub(crate) fn describe(&self, topics: &dyn Topics) -> DescribedStreamsGroup {
        let mut topology = self.topology.clone().unwrap_or_default();
        let is_ready =
            self.metadata.as_ref().is_some_and(|it| it.validated_topology_epoch == topology.epoch);
        topology.subtopologies.sort_by(|one, other| one.subtopology_id.cmp(&other.subtopology_id));
        for part in &mut topology.subtopologies {
            part.source_topics.sort();
            part.repartition_sink_topics.sort();
            for list in [&mut part.repartition_source_topics, &mut part.state_changelog_topics] {
                list.sort_by(|one, other| one.name.cmp(&other.name));
                for topic in list.iter_mut().filter(|_| is_ready) {
                    topic.partitions = partitions(topics, &topic.name).unwrap_or(topic.partitions);
                }
            }
        }
        let members = self.members.iter().map(|(id, member)| StreamsMember {
            member: id.clone(),
            epoch: self.currents.get(id).map(|it| it.epoch).unwrap_or_default(),
            metadata: member.clone(),
            tasks: self.currents.get(id).map(Current::tasks).unwrap_or_default(),
            target: self.targets.get(id).cloned().unwrap_or_default(),
        });
        DescribedStreamsGroup {
            state: self.state(),
            epoch: self.epoch(),
            assignment_epoch: self.assignment_epoch(),
            topology,
            members: members.collect(),
        }
    }

    /// Returns the endpoints and their epoch, which is 0 if there are no endpoints.
    pub(super) fn endpoints(&mut self, topics: &dyn Topics) -> (i32, Arc<Endpoints>) {
        if let Some(known) = &self.endpoints {
            return known.clone();
        }
        let all: Endpoints = Vec::from_iter(self.members.iter().filter_map(|(id, member)| {
            let (endpoint, current) = member.user_endpoint.as_ref().zip(self.currents.get(id))?;
            let [active, standby] = [TaskRole::Active, TaskRole::Standby]
                .map(|role| self.inputs_of(current, role, topics));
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

    fn inputs_of(
        &self,
        current: &Current,
        role: TaskRole,
        topics: &dyn Topics,
    ) -> Vec<(Str, Vec<i32>)> {
        let (tasks, mut all) = (role.among(current.assigned.keys()), Vec::new());
        for part in self.subtopologies() {
            let Some(own) = tasks.get(&part.subtopology_id) else { continue };
            all.extend(inputs(part).map(|topic| {
                let count = partitions(topics, topic).unwrap_or(0);
                (topic.clone(), own.iter().copied().filter(|at| *at < count).collect())
            }));
        }
        all
    }

    fn subtopologies(&self) -> impl Iterator<Item = &Subtopology> {
        self.topology.iter().flat_map(|it| &it.subtopologies)
    }

    fn reader_of(&self, topic: &str) -> Option<&Subtopology> {
        self.subtopologies().find(|part| inputs(part).any(|name| name.as_str() == topic))
    }

    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.is_empty() && self.reader_of(topic).is_some()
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
        let current = self.currents.get(&commit.member).ok_or(GroupError::UnknownMemberId)?;
        if !commit.knows_group_id_not_found && !transactional {
            return Err(GroupError::UnsupportedVersion);
        }
        // An older epoch is valid for tasks that the member has owned since that epoch.
        let has_had_all = || {
            commit.topics.iter().all(|topic| {
                let Some(part) = self.reader_of(&topic.topic) else { return false };
                topic.partitions.iter().all(|it| {
                    let (subtopology, partition) =
                        (part.subtopology_id.clone(), it.partition.to_wire());
                    let task = (TaskRole::Active, Task { subtopology, partition });
                    current
                        .assigned
                        .get(&task)
                        .or_else(|| current.revoking.get(&task))
                        .is_some_and(|since| *since <= epoch)
                })
            })
        };
        if epoch == current.epoch || (epoch < current.epoch && has_had_all()) {
            return Ok(());
        }
        // Java's transactional producer treats `STALE_MEMBER_EPOCH` as fatal.
        Err(if transactional {
            GroupError::IllegalGeneration
        } else {
            GroupError::StaleMemberEpoch
        })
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
        let current =
            member.and_then(|id| self.currents.get(id)).ok_or(GroupError::UnknownMemberId)?;
        (epoch == Some(current.epoch)).then_some(()).ok_or(GroupError::StaleMemberEpoch)
    }
}
