//! A streams group (KIP-1071): the topology of a Kafka Streams application, its threads, and their tasks.
//!
//! The group's state consists of its record values. Replay, new changes and rollbacks all go through
//! [`StreamsGroup::apply`]. As in a consumer group, a task is revoked from one member before it is assigned to another.

mod assignor;
mod current;
mod heartbeat;
pub(crate) mod records;
mod topology;
mod views;
mod warmup;

use std::collections::BTreeMap;
use std::mem::replace;
use std::sync::Arc;

use ottla_types::MonoTime;

use crate::api::{Endpoints, Record, Task, TaskOffsets, TaskRole, Tasks};
use crate::generated::{
    StreamsGroupMemberMetadataValue as Member, StreamsGroupMetadataValue as Metadata,
    StreamsGroupTargetAssignmentMetadataValue as TargetEpoch,
    StreamsGroupTopologyValue as Topology,
};
use crate::journal::Op;
use crate::names::{Epoch, GroupId, MemberId};
use crate::records::swap;
use current::Current;
pub(crate) use heartbeat::{Rejection, check};
use topology::Layout;

/// A streams group.
#[derive(Debug, Default)]
pub(crate) struct StreamsGroup {
    pub(crate) id: GroupId,
    metadata: Option<Metadata>,
    topology: Option<Topology>,
    target_epoch: Option<TargetEpoch>,
    pub(crate) members: BTreeMap<MemberId, Member>,
    targets: BTreeMap<MemberId, Tasks>,
    currents: BTreeMap<MemberId, Current>,
    /// The members that own each task, including those that have not yet acknowledged its revocation.
    holders: BTreeMap<Task, Vec<(TaskRole, MemberId)>>,
    /// The task offsets of the members that report them.
    offsets: BTreeMap<MemberId, TaskOffsets>,
    /// The topology, resolved against the topic metadata as of the last heartbeat.
    layout: Option<Arc<Layout>>,
    /// The cached endpoints and their epoch; cleared when an endpoint changes.
    endpoints: Option<(i32, Arc<Endpoints>)>,
    /// The end of the initial rebalance delay, during which a previously empty group waits for more members.
    gathers_until: Option<MonoTime>,
    /// The member that requested an application shutdown. As in Kafka, the request is discarded when the group becomes
    /// empty or the coordinator changes.
    shut_down_by: Option<MemberId>,
}

/// A change to the group, written as one record; `None` is a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    Metadata(Option<Metadata>),
    Topology(Option<Topology>),
    TargetEpoch(Option<TargetEpoch>),
    Member(MemberId, Option<Member>),
    Target(MemberId, Option<Tasks>),
    Current(MemberId, Option<Current>),
}

/// Mutates a group for one request and collects the resulting records and undo operations.
pub(crate) struct Edit<'a> {
    pub(crate) group: &'a mut StreamsGroup,
    pub(crate) records: Vec<Record>,
    pub(crate) ops: Vec<Op>,
}

impl Edit<'_> {
    fn set(&mut self, change: Change) {
        self.records.push(records::write(&self.group.id, &change));
        let undo = Box::new(self.group.apply(change));
        self.ops.push(Op::Streams { group: self.group.id.clone(), undo });
    }
}

impl StreamsGroup {
    pub(crate) fn new(id: GroupId) -> Self {
        Self { id, ..Self::default() }
    }

    /// Applies a change and returns its inverse.
    pub(crate) fn apply(&mut self, change: Change) -> Change {
        let has_endpoint = |it: Option<&Member>| it.is_some_and(|it| it.user_endpoint.is_some());
        match change {
            Change::Metadata(new) => Change::Metadata(replace(&mut self.metadata, new)),
            Change::TargetEpoch(new) => Change::TargetEpoch(replace(&mut self.target_epoch, new)),
            Change::Topology(new) => {
                (self.layout, self.endpoints) = (None, None);
                Change::Topology(replace(&mut self.topology, new))
            }
            Change::Member(id, new) => {
                if new.is_none() {
                    self.offsets.remove(&id);
                }
                let old = swap(&mut self.members, &id, new);
                if has_endpoint(old.as_ref()) || has_endpoint(self.members.get(&id)) {
                    self.endpoints = None;
                }
                Change::Member(id, old)
            }
            Change::Target(id, new) => {
                Change::Target(id.clone(), swap(&mut self.targets, &id, new))
            }
            Change::Current(id, new) => {
                let old = swap(&mut self.currents, &id, new);
                self.move_holder(&id, old.as_ref());
                if has_endpoint(self.members.get(&id)) {
                    self.endpoints = None;
                }
                Change::Current(id, old)
            }
        }
    }

    fn move_holder(&mut self, id: &MemberId, old: Option<&Current>) {
        for (_, task) in old.into_iter().flat_map(Current::held) {
            let Some(holders) = self.holders.get_mut(task) else { continue };
            holders.retain(|(_, holder)| holder != id);
            if holders.is_empty() {
                self.holders.remove(task);
            }
        }
        for (role, task) in self.currents.get(id).into_iter().flat_map(Current::held) {
            self.holders.entry(task.clone()).or_default().push((*role, id.clone()));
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
        let is_done =
            |id| self.currents.get(id).is_some_and(|it| it.is_at(self.assignment_epoch()));
        if self.is_empty() {
            "Empty"
        } else if self.topology.as_ref().is_none_or(|it| Some(it.epoch) != validated) {
            "NotReady"
        } else if self.assignment_epoch() < self.epoch() {
            "Assigning"
        } else if self.members.keys().all(is_done) {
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
