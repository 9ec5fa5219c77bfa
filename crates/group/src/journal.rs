//! The contents of the group journal: changes that are applied but not committed, and the completions waiting for them.
//!
//! Appends are written in order, so rolling back a failed append only has to undo the newest operations, in reverse
//! order. [`crate::shard`] commits and undoes operations.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_types::{Generation, Offset, PartitionIndex, ProducerId};

use crate::api::Response;
use crate::classic::StaticReplacement;
use crate::consumer::Undo;
use crate::offsets::{OffsetEntry, OffsetKey};
use crate::types::{GroupId, MemberId, Token, Topic};

/// All uncommitted appends.
pub(crate) type Journal = ottla_coordinator::Journal<JournalOp, Completion>;

/// A state change, committed or undone together with its records.
#[derive(Debug)]
pub(crate) enum JournalOp {
    /// An offset was set or removed.
    Offset { group: GroupId, topic: Topic, partition: PartitionIndex },
    /// A transaction wrote a pending offset; `before` is what the same transaction had written for this key, if any.
    PendingOffset { producer: ProducerId, key: OffsetKey, before: Option<OffsetEntry> },
    /// A transaction has ended; `marked_at` is the position of its marker.
    TransactionEnded { producer: ProducerId, committed: bool, marked_at: Offset },
    /// A consumer group has changed.
    Consumer { group: GroupId, undo: Undo },
    /// A share group has changed.
    Share { group: GroupId, undo: Box<crate::share::Change> },
    /// A streams group has changed.
    Streams { group: GroupId, undo: Box<crate::streams::Change> },
    /// A group was created.
    GroupCreated(GroupId),
    /// A group was removed.
    GroupRemoved(GroupId),
}

/// An action to run once records are committed or have failed.
#[derive(Debug)]
pub(crate) enum Completion {
    /// Send a response.
    Reply { token: Token, response: Response },
    /// Send the leader's assignment, now stored, to the members.
    Assigned { group: GroupId, generation: Generation, assignments: BTreeMap<MemberId, Bytes> },
    /// Complete the join of a static member whose new id is now stored, without a rebalance.
    StaticReplaced { group: GroupId, replacement: Box<StaticReplacement> },
    /// If the new group's record is not committed in time, reject the first member's parked join.
    GroupCreated { group: GroupId, token: Token },
}
