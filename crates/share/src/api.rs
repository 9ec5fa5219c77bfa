//! Identifiers, share coordinator requests, and errors.

use std::fmt;

use ottla_types::{AppendFailure, LeaderEpoch, Offset, PartitionIndex, TopicId, text_names};

use crate::state::Update;

text_names! {
    /// The id of a share group.
    Group
    /// The id of a member of a share group.
    Member
}

/// Identifies a share-partition: one topic partition as consumed by one share group. Its string form,
/// `group:topicId:partition`, is hashed to find the coordinator.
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

/// The group epoch at which a share-partition was last initialized. Writes with an older state epoch are fenced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateEpoch(pub i32);

impl StateEpoch {
    /// Converts a wire value; -1 means `None`.
    pub fn from_wire(raw: i32) -> Option<Self> {
        (raw != -1).then_some(Self(raw))
    }
}

/// A share coordinator request for one share-partition. An epoch of `None` is not validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateRequest {
    /// Resets the state, discarding all state batches. Without a start offset, the partition leader chooses one.
    Initialize(Option<StateEpoch>, Option<Offset>),
    /// Returns the state and stores the leader epoch, which fences earlier partition leaders.
    Read(Option<LeaderEpoch>),
    /// Returns the state without its batches, or an empty state if there is none.
    Summarize,
    /// Applies an update.
    Write(Option<StateEpoch>, Option<LeaderEpoch>, Update),
    /// Deletes the state.
    Delete,
}

/// The reason a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShareError {
    /// The coordinator is loading its partition.
    #[error("the share coordinator is loading")]
    Loading,
    /// Another broker is the coordinator.
    #[error("this broker is not the coordinator of the share-partition")]
    NotCoordinator,
    /// The coordinator's records were not committed in time.
    #[error("the share coordinator is not available")]
    Unavailable,
    /// The state exceeds the maximum batch size.
    #[error("the share-partition state is too large to store")]
    NotStored,
    /// The group has not initialized the share-partition.
    #[error("the share-partition is not initialized")]
    Uninitialized,
    /// A newer leader has read the state.
    #[error("fenced by a newer leader epoch")]
    FencedLeader,
    /// The state was reinitialized.
    #[error("fenced by a newer state epoch: the group's offsets were reset")]
    FencedState,
    /// A member acknowledged a record that it has not acquired.
    #[error("the record is not acquired by this member; its acquisition lock may have expired")]
    NotHeld,
    /// An admin request names a record that is neither available nor acquired.
    #[error("the record is not in flight: its delivery is complete, or it was never delivered")]
    NotInFlight,
    /// A member acknowledged a record that was never delivered.
    #[error("the offset is after the last delivered record")]
    NeverDelivered,
    /// The group's configuration does not allow lock renewal.
    #[error("lock renewal is disabled for this group (share.renew.acknowledge.enable=false)")]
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
