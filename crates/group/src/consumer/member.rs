//! A member of a consumer group: its subscription and its current assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_types::{PartitionIndex, TopicId};

use super::partitions::{PartitionMap, PartitionSet};
use crate::types::{Epoch, InstanceId, Topic};

/// Partitions by topic. No topic has an empty set.
pub(crate) type Partitions = BTreeMap<TopicId, PartitionSet>;

/// Partitions by topic, each with the epoch in which it was assigned to the member.
pub(crate) type AssignedPartitions = BTreeMap<TopicId, PartitionMap<Epoch>>;

/// A member's reconciliation state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    /// The member owns its entire target assignment.
    Stable,
    /// The member must revoke partitions first.
    Unrevoked,
    /// The member is waiting for other members to release partitions.
    Unreleased,
    /// A state written by a newer Kafka version.
    Unknown,
}

impl MemberState {
    pub(crate) const fn to_wire(self) -> i8 {
        match self {
            Self::Stable => 0,
            Self::Unrevoked => 1,
            Self::Unreleased => 2,
            Self::Unknown => 127,
        }
    }

    pub(crate) const fn from_wire(raw: i8) -> Self {
        match raw {
            0 => Self::Stable,
            1 => Self::Unrevoked,
            2 => Self::Unreleased,
            _ => Self::Unknown,
        }
    }
}

/// Additional metadata of a member that uses the classic protocol.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ClassicMetadata {
    pub(crate) session_timeout_ms: i32,
    pub(crate) protocols: Vec<(String, Bytes)>,
}

/// A member's subscription and the other metadata that it sends.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Subscription {
    pub(crate) instance: Option<InstanceId>,
    pub(crate) rack: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) topics: BTreeSet<Topic>,
    /// The subscription regex. `None` and `""` both mean no regex, but ConsumerGroupDescribe tells them apart.
    pub(crate) regex: Option<Arc<str>>,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) assignor: Option<String>,
    pub(crate) classic: Option<ClassicMetadata>,
}

impl Default for Subscription {
    fn default() -> Self {
        Self {
            instance: None,
            rack: None,
            client_id: String::new(),
            client_host: String::new(),
            topics: BTreeSet::new(),
            regex: Some("".into()),
            rebalance_timeout_ms: -1,
            assignor: None,
            classic: None,
        }
    }
}

impl Subscription {
    /// The subscription regex, unless it is absent or empty.
    pub(crate) fn regex(&self) -> Option<&Arc<str>> {
        self.regex.as_ref().filter(|regex| !regex.is_empty())
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CurrentAssignment {
    pub(crate) epoch: Epoch,
    pub(crate) previous_epoch: Epoch,
    pub(crate) state: MemberState,
    pub(crate) assigned: AssignedPartitions,
    pub(crate) revoking: AssignedPartitions,
}

impl Default for CurrentAssignment {
    fn default() -> Self {
        Self {
            epoch: Epoch(0),
            previous_epoch: Epoch(-1),
            state: MemberState::Stable,
            assigned: AssignedPartitions::new(),
            revoking: AssignedPartitions::new(),
        }
    }
}

impl CurrentAssignment {
    /// The assignment of a member that is being removed: its assignment record is already tombstoned, but its
    /// subscription record still exists.
    pub(crate) fn departed_placeholder() -> Self {
        Self { epoch: Epoch::LEFT, previous_epoch: Epoch::LEFT, ..Self::default() }
    }

    /// Whether the member owns its entire target assignment for this epoch.
    pub(crate) fn is_reconciled_to(&self, epoch: Epoch) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// The epoch in which a partition was assigned to the member, even if it is pending revocation.
    pub(crate) fn assignment_epoch(
        &self,
        topic: TopicId,
        partition: PartitionIndex,
    ) -> Option<Epoch> {
        let lookup = |partitions: &AssignedPartitions| {
            partitions.get(&topic).and_then(|held| held.get(partition))
        };
        lookup(&self.assigned).or_else(|| lookup(&self.revoking))
    }

    /// The state of a static member that has left temporarily.
    pub(crate) fn after_temporary_leave(&self) -> Self {
        let mut away =
            Self { epoch: Epoch::AWAY, revoking: AssignedPartitions::new(), ..self.clone() };
        away.assigned.values_mut().for_each(|held| held.fill(Epoch(0)));
        away
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Member {
    pub(crate) subscription: Arc<Subscription>,
    pub(crate) current: Arc<CurrentAssignment>,
}
