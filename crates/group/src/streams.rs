//! A streams group (KIP-1071): the topology of a Kafka Streams application, its threads, and their tasks.
//!
//! The group is held in memory as the latest value of each of its records. Replay, new changes and rollbacks all go
//! through [`EditableGroup::apply`]. As in a consumer group, a task is revoked from one member before it is assigned to
//! another.

mod assignor;
mod describe;
mod heartbeat;
mod reconcile;
pub(crate) mod records;
mod regex;
mod static_members;
mod topology;
mod topology_description;
mod warmup;

use std::collections::BTreeMap;
use std::mem::replace;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_types::MonoTime;

use crate::api::{Endpoints, GroupKind, Record, Task, TaskOffsets, TaskRole, Tasks};
use crate::config::GroupConfig;
use crate::editor::EditableGroup;
use crate::effects::Effects;
use crate::generated::{
    StreamsGroupMemberMetadataValue as Member, StreamsGroupMetadataValue as Metadata,
    StreamsGroupTargetAssignmentMetadataValue as TargetEpoch,
    StreamsGroupTopologyValue as Topology,
};
use crate::journal::JournalOp;
use crate::records::replace_member_value;
use crate::registry::Group;
use crate::types::{Epoch, GroupId, MemberId, Now};
pub(crate) use heartbeat::{HeartbeatRejection, check_heartbeat};
use reconcile::CurrentAssignment;
use topology::ResolvedTopology;
use topology_description::TopologyDescription;

#[derive(Debug, Default)]
pub(crate) struct StreamsGroup {
    pub(crate) id: GroupId,
    metadata: Option<Metadata>,
    topology: Option<Topology>,
    target_epoch: Option<TargetEpoch>,
    pub(crate) members: BTreeMap<MemberId, Member>,
    /// The member that holds each instance id.
    static_members: BTreeMap<Str, MemberId>,
    description: TopologyDescription,
    targets: BTreeMap<MemberId, Tasks>,
    current_assignments: BTreeMap<MemberId, CurrentAssignment>,
    /// The members that own each task, including those that have not yet acknowledged its revocation.
    task_owners: BTreeMap<Task, Vec<(TaskRole, MemberId)>>,
    /// The task offsets of the members that report them.
    offsets: BTreeMap<MemberId, TaskOffsets>,
    /// The topology, resolved against the topic metadata as of the last heartbeat.
    resolved_topology: Option<Arc<ResolvedTopology>>,
    /// The cached interactive query endpoints and their epoch; cleared when they or their partitions may change.
    endpoints: Option<(i32, Arc<Endpoints>)>,
    /// The end of the initial rebalance delay, during which a previously empty group waits for more members.
    initial_delay_deadline: Option<MonoTime>,
    /// The member that requested an application shutdown. The request is discarded when no member is running, or
    /// when the coordinator changes.
    shutdown_requested_by: Option<MemberId>,
}

/// A change to the group, written as one record; `None` is a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    Metadata(Option<Metadata>),
    Topology(Option<Topology>),
    TargetEpoch(Option<TargetEpoch>),
    Member(MemberId, Option<Member>),
    Target(MemberId, Option<Tasks>),
    Current(MemberId, Option<CurrentAssignment>),
}

impl EditableGroup for StreamsGroup {
    const KIND: GroupKind = GroupKind::Streams;
    type Change = Change;
    type Undo = Change;

    fn new(id: GroupId) -> Self {
        Self { id, ..Self::default() }
    }

    fn into_group(self) -> Group {
        Group::Streams(Box::new(self))
    }

    fn encode(&self, change: &Change, _: &GroupConfig) -> Record {
        records::write(&self.id, change)
    }

    fn is_group_tombstone(change: &Change) -> bool {
        matches!(change, Change::Metadata(None))
    }

    fn apply(&mut self, change: Change) -> Change {
        let has_endpoint =
            |member: Option<&Member>| member.is_some_and(|member| member.user_endpoint.is_some());

        match change {
            Change::Metadata(new) => Change::Metadata(replace(&mut self.metadata, new)),
            Change::TargetEpoch(new) => Change::TargetEpoch(replace(&mut self.target_epoch, new)),
            Change::Topology(new) => {
                self.resolved_topology = None;
                self.endpoints = None;
                self.description = TopologyDescription::default();
                Change::Topology(replace(&mut self.topology, new))
            }
            Change::Member(id, new) => {
                if new.is_none() {
                    self.offsets.remove(&id);
                }
                let old = replace_member_value(&mut self.members, &id, new);
                self.update_static_members(&id, old.as_ref());
                if has_endpoint(old.as_ref()) || has_endpoint(self.members.get(&id)) {
                    self.endpoints = None;
                }
                Change::Member(id, old)
            }
            Change::Target(id, new) => {
                Change::Target(id.clone(), replace_member_value(&mut self.targets, &id, new))
            }
            Change::Current(id, new) => {
                let old = replace_member_value(&mut self.current_assignments, &id, new);
                self.update_task_owners(&id, old.as_ref());
                if has_endpoint(self.members.get(&id)) {
                    self.endpoints = None;
                }
                Change::Current(id, old)
            }
        }
    }

    fn to_journal_op(&self, undo: Change) -> JournalOp {
        JournalOp::Streams { group: self.id.clone(), undo: Box::new(undo) }
    }

    fn undo(&mut self, fx: &mut Effects, now: Now, undo: Change) {
        if let Change::Member(member, _) | Change::Current(member, _) = self.apply(undo) {
            self.restart_member_timers(fx, now, &member);
        }
    }

    fn finish_loading(&mut self, fx: &mut Effects, now: Now) {
        for member in self.members.keys() {
            self.restart_member_timers(fx, now, member);
        }
    }
}

impl StreamsGroup {
    fn update_task_owners(&mut self, id: &MemberId, old: Option<&CurrentAssignment>) {
        for (_, task) in old.into_iter().flat_map(CurrentAssignment::owned_tasks) {
            let Some(owners) = self.task_owners.get_mut(task) else { continue };
            owners.retain(|(_, owner)| owner != id);
            if owners.is_empty() {
                self.task_owners.remove(task);
            }
        }
        for (role, task) in
            self.current_assignments.get(id).into_iter().flat_map(CurrentAssignment::owned_tasks)
        {
            self.task_owners.entry(task.clone()).or_default().push((*role, id.clone()));
        }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.metadata.as_ref().map_or(FIRST_EPOCH, |it| it.epoch))
    }

    fn assignment_epoch(&self) -> Epoch {
        Epoch(self.target_epoch.as_ref().map_or(FIRST_EPOCH, |it| it.assignment_epoch))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The state's name in Kafka.
    pub(crate) fn state(&self) -> &'static str {
        let validated = self.metadata.as_ref().map(|it| it.validated_topology_epoch);
        let is_reconciled = |id| {
            self.current_assignments
                .get(id)
                .is_some_and(|it| it.is_reconciled_to(self.assignment_epoch()))
        };
        if self.is_empty() {
            "Empty"
        } else if self.topology.as_ref().is_none_or(|it| Some(it.epoch) != validated) {
            "NotReady"
        } else if self.assignment_epoch() < self.epoch() {
            "Assigning"
        } else if self.members.keys().all(is_reconciled) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// Tombstones for the records of an empty group, in the order that Kafka's coordinator requires.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = Record> {
        let all = [Change::TargetEpoch(None), Change::Metadata(None), Change::Topology(None)];
        all.into_iter().map(|change| records::write(&self.id, &change))
    }
}

/// The epoch of a group that has no record yet.
const FIRST_EPOCH: i32 = 1;
