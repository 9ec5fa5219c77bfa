//! What groups have in their journal: changes that are made but not committed, and what waits for that.
//!
//! Appends are written in order, so a failed one is always followed only by newer ones: to roll
//! back, the newest operations are undone in reverse. [`crate::shard`] commits and undoes
//! operations.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_types::{Generation, Offset, PartitionIndex, ProducerId};

use crate::api::Response;
use crate::classic::StaticReplacement;
use crate::consumer::Undo;
use crate::names::{GroupId, MemberId, Token, Topic};
use crate::offsets::{Entry, OffsetKey};

/// All uncommitted appends.
pub(crate) type Journal = ottla_coordinator::Journal<Op, Done>;

/// A change of state, to be committed or undone with its records.
#[derive(Debug)]
pub(crate) enum Op {
    /// An offset was set or removed.
    Offset { group: GroupId, topic: Topic, partition: PartitionIndex },
    /// A transaction has written an offset; `before` is what it had written for it earlier.
    Held { producer: ProducerId, key: OffsetKey, before: Option<Entry> },
    /// A transaction has ended; `marked_at` is the position of its marker.
    Ended { producer: ProducerId, committed: bool, marked_at: Offset },
    /// A consumer group has changed.
    Consumer { group: GroupId, undo: Undo },
    /// A share group has changed.
    Share { group: GroupId, undo: Box<crate::share::Change> },
    /// A streams group has changed.
    Streams { group: GroupId, undo: Box<crate::streams::Change> },
    /// A group was created.
    Created(GroupId),
    /// A group was removed.
    Removed(GroupId),
}

/// What to do once records are committed or have failed.
#[derive(Debug)]
pub(crate) enum Done {
    /// Answer a request.
    Reply { token: Token, response: Response },
    /// Send the leader's assignment, now stored, to the members.
    Assigned { group: GroupId, generation: Generation, assignments: BTreeMap<MemberId, Bytes> },
    /// Let a static member with a new id, now stored, join without a rebalance.
    StaticReplaced { group: GroupId, replacement: Box<StaticReplacement> },
    /// Finish the creation of a group; its first member may have a parked join.
    GroupCreated { group: GroupId, token: Token },
}
