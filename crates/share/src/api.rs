//! Names, requests to the share coordinator, and errors.

use std::fmt;

use ottla_types::{AppendFailure, LeaderEpoch, Offset, PartitionIndex, TopicId, text_names};

use crate::state::Update;

text_names! {
    /// The id of a share group.
    Group
    /// The id of a member of a share group.
    Member
}

/// A share-partition: one partition, as one group reads it. Its text decides which coordinator has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareKey {
    /// The group.
    pub group: Group,
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: PartitionIndex,
}

impl fmt::Display for ShareKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.topic.0, self.partition)
    }
}

/// The group's epoch when it last initialized a share-partition; it fences leaders that have older state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateEpoch(pub i32);

impl StateEpoch {
    /// Reads a wire value, where -1 is none.
    pub fn from_wire(raw: i32) -> Option<Self> {
        (raw != -1).then_some(Self(raw))
    }
}

/// What the share coordinator is asked about a share-partition. An epoch that is `None` is not checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Forgets all records. Without a start the partition's leader chooses one.
    Initialize(Option<StateEpoch>, Option<Offset>),
    /// Returns the state, and fences earlier leaders.
    Read(Option<LeaderEpoch>),
    /// Returns the state without its batches; an empty one if there is none.
    Summarize,
    /// Adds changes.
    Write(Option<StateEpoch>, Option<LeaderEpoch>, Update),
    /// Removes the state.
    Delete,
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShareError {
    /// The coordinator reads its partition.
    #[error("the share coordinator is loading")]
    Loading,
    /// Another broker is the coordinator.
    #[error("this broker is not the coordinator of the share-partition")]
    NotCoordinator,
    /// The coordinator's records are not committed in time.
    #[error("the share coordinator cannot write")]
    Unavailable,
    /// The state is larger than a batch may be.
    #[error("the state of the share-partition cannot be stored")]
    NotStored,
    /// The group has not initialized the share-partition.
    #[error("the group has no state for this partition")]
    Uninitialized,
    /// A later leader has read the state.
    #[error("the partition has a later leader")]
    FencedLeader,
    /// The state was initialized again.
    #[error("the group's offsets were changed meanwhile")]
    FencedState,
    /// A member acknowledges a record that is not locked for it.
    #[error("the member does not hold this record; its lock may have expired")]
    NotHeld,
    /// An administrator has named a record that waits neither for a member nor for its answer.
    #[error("the record is not in flight: it is done, or was never delivered")]
    NotInFlight,
    /// A member acknowledges a record that was never delivered.
    #[error("the offset is after the last record that was delivered")]
    NeverDelivered,
    /// The group's configuration forbids it.
    #[error("share.renew.acknowledge.enable is off for this group")]
    NoRenewals,
}

impl From<AppendFailure> for ShareError {
    fn from(failure: AppendFailure) -> Self {
        match failure {
            AppendFailure::NotLeader => Self::NotCoordinator,
            AppendFailure::TooLarge => Self::NotStored,
            _ => Self::Unavailable,
        }
    }
}
