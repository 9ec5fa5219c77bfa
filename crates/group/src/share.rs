//! A share group (KIP-932): its members, and which partitions have state at the share coordinators.
//!
//! The group is held in memory as the latest value of each of its records. Replay, new changes and rollbacks all go
//! through [`EditableGroup::apply`]. Partitions need not be revoked before they are assigned to other members, so
//! members adopt their target assignment immediately.

mod assignor;
mod heartbeat;
pub(crate) mod records;
mod state;

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{MonoTime, PartitionIndex, TopicId, Uuid};

use crate::api::{
    ConsumerAssignment, ConsumerMember, DescribedConsumerGroup, GroupKind, PartitionSet, Record,
};
use crate::config::GroupConfig;
use crate::editor::EditableGroup;
use crate::effects::Effects;
use crate::generated::{
    ShareGroupCurrentMemberAssignmentValue as Current, ShareGroupMemberMetadataValue as Member,
    ShareGroupMetadataValue as Metadata, ShareGroupStatePartitionMetadataValue as Partitions,
    ShareGroupTargetAssignmentMemberValue as Target,
    ShareGroupTargetAssignmentMetadataValue as TargetEpoch,
};
use crate::journal::JournalOp;
use crate::records::replace_member_value;
use crate::registry::Group;
use crate::topics::Topics;
use crate::types::{Epoch, GroupId, MemberId, Now, Topic};

pub(crate) use heartbeat::check_heartbeat;

#[derive(Debug, Default)]
pub(crate) struct ShareGroup {
    pub(crate) id: GroupId,
    metadata: Option<Metadata>,
    target_epoch: Option<TargetEpoch>,
    partitions: Option<Partitions>,
    pub(crate) members: BTreeMap<MemberId, Member>,
    targets: BTreeMap<MemberId, Target>,
    current_assignments: BTreeMap<MemberId, Current>,
    /// The topic metadata version at which a heartbeat last found nothing to assign or initialize. Later heartbeats
    /// skip that check until the version or the group changes.
    up_to_date_version: Option<u64>,
    /// The earliest time at which a heartbeat may start another initialization. Until then, the previous request to the
    /// share coordinators may still be in flight.
    work_retry_deadline: Option<MonoTime>,
    /// The state epoch of each partition's latest initialization, kept until that initialization succeeds.
    pending_state_epochs: BTreeMap<(TopicId, PartitionIndex), Epoch>,
    /// The group epoch at load time. Previous coordinators may have started initializations with state epochs up to
    /// this value.
    epoch_at_load: Epoch,
}

/// A change to the group, written as one record; `None` is a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    Metadata(Option<Metadata>),
    TargetEpoch(Option<TargetEpoch>),
    Partitions(Option<Partitions>),
    Member(MemberId, Option<Member>),
    Target(MemberId, Option<Target>),
    Current(MemberId, Option<Current>),
}

impl EditableGroup for ShareGroup {
    const KIND: GroupKind = GroupKind::Share;
    type Change = Change;
    type Undo = Change;

    fn new(id: GroupId) -> Self {
        Self { id, ..Self::default() }
    }

    fn into_group(self) -> Group {
        Group::Share(Box::new(self))
    }

    fn encode(&self, change: &Change, _: &GroupConfig) -> Record {
        records::write(&self.id, change)
    }

    fn is_group_tombstone(change: &Change) -> bool {
        matches!(change, Change::Metadata(None))
    }

    fn apply(&mut self, change: Change) -> Change {
        use std::mem::replace;
        self.up_to_date_version = None;
        match change {
            Change::Metadata(new) => Change::Metadata(replace(&mut self.metadata, new)),
            Change::TargetEpoch(new) => Change::TargetEpoch(replace(&mut self.target_epoch, new)),
            Change::Partitions(new) => Change::Partitions(replace(&mut self.partitions, new)),
            Change::Member(id, new) => {
                Change::Member(id.clone(), replace_member_value(&mut self.members, &id, new))
            }
            Change::Target(id, new) => {
                Change::Target(id.clone(), replace_member_value(&mut self.targets, &id, new))
            }
            Change::Current(id, new) => Change::Current(
                id.clone(),
                replace_member_value(&mut self.current_assignments, &id, new),
            ),
        }
    }

    fn to_journal_op(&self, undo: Change) -> JournalOp {
        JournalOp::Share { group: self.id.clone(), undo: Box::new(undo) }
    }

    fn undo(&mut self, fx: &mut Effects, now: Now, undo: Change) {
        if let Change::Member(member, Some(_)) = &undo {
            self.start_session(fx, now, member);
        }
        self.apply(undo);
        // The failed request's `ShareStatePartitions` never reached the caller, so let the next heartbeat retry
        // immediately.
        self.work_retry_deadline = None;
    }

    fn finish_loading(&mut self, fx: &mut Effects, now: Now) {
        self.epoch_at_load = self.epoch();
        for member in self.members.keys() {
            self.start_session(fx, now, member);
        }
    }
}

impl ShareGroup {
    fn start_session(&self, fx: &mut Effects, now: Now, member: &MemberId) {
        fx.start_session(now, &self.id, member, fx.config.share_timeouts(&self.id).session_timeout);
    }

    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.metadata.as_ref().map_or(FIRST_EPOCH, |it| it.epoch))
    }

    fn assignment_epoch(&self) -> Epoch {
        Epoch(self.target_epoch.as_ref().map_or(FIRST_EPOCH, |it| it.assignment_epoch))
    }

    fn metadata_hash(&self) -> i64 {
        self.metadata.as_ref().map_or(0, |it| it.metadata_hash)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The state's name in Kafka.
    pub(crate) fn state(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    fn subscribed_topics(&self) -> BTreeSet<Topic> {
        let names = self.members.values().flat_map(|it| &it.subscribed_topic_names);
        BTreeSet::from_iter(names.map(|name| name.as_str())).into_iter().map(Topic::from).collect()
    }

    fn target_assignment_of(&self, member: &MemberId) -> PartitionSet {
        let topics = self.targets.get(member).into_iter().flat_map(|it| &it.topic_partitions);
        to_partition_set(topics.map(|it| (it.topic_id, &it.partitions)))
    }

    fn assigned_to(&self, member: &MemberId) -> PartitionSet {
        let topics =
            self.current_assignments.get(member).into_iter().flat_map(|it| &it.assigned_partitions);
        to_partition_set(topics.map(|it| (it.topic_id, &it.partitions)))
    }

    /// Tombstones for the records of an empty group, in the order that Kafka's coordinator requires.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = Record> {
        let all = [Change::TargetEpoch(None), Change::Partitions(None), Change::Metadata(None)];
        all.into_iter().map(|change| records::write(&self.id, &change))
    }

    pub(crate) fn describe(&self, topics: &dyn Topics) -> DescribedConsumerGroup {
        let with_names = |all: PartitionSet| {
            Vec::from_iter(all.into_iter().filter_map(|(topic_id, partitions)| {
                let topic = topics.name_of(topic_id)?;
                let partitions = Vec::from_iter(partitions);
                Some(ConsumerAssignment { topic_id, topic, partitions })
            }))
        };
        let members = self.members.iter().map(|(id, member)| ConsumerMember {
            member: id.clone(),
            instance: None,
            rack: member.rack_id.as_deref().map(str::to_owned),
            epoch: Epoch(self.current_assignments.get(id).map_or(0, |it| it.member_epoch)),
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
            topics: member.subscribed_topic_names.iter().map(|it| it.as_str().into()).collect(),
            regex: None,
            assignment: with_names(self.assigned_to(id)),
            target: with_names(self.target_assignment_of(id)),
            is_classic: false,
        });
        DescribedConsumerGroup {
            group: self.id.clone(),
            state: self.state(),
            epoch: self.epoch(),
            assignment_epoch: self.assignment_epoch(),
            assignor: "simple".to_owned(),
            members: members.collect(),
        }
    }
}

fn to_partition_set<'a>(topics: impl Iterator<Item = (Uuid, &'a Vec<i32>)>) -> PartitionSet {
    let valid_indexes =
        |all: &Vec<i32>| all.iter().copied().filter_map(PartitionIndex::from_wire).collect();
    topics.map(|(id, partitions)| (TopicId(id), valid_indexes(partitions))).collect()
}

fn to_wire(all: &PartitionSet) -> impl Iterator<Item = (Uuid, Vec<i32>)> {
    all.iter().map(|(id, partitions)| (id.0, partitions.iter().map(|it| it.to_wire()).collect()))
}

/// The epoch of a group that has no record yet.
const FIRST_EPOCH: i32 = 1;
