//! Client operations and their outcomes.

use ottla_types::{MonoTime, Offset, PartitionIndex};

/// The id of a client. A client performs one operation at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u32);

/// The value of a record, which is unique in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(pub u64);

/// One client operation. A history lists each client's operations in the order it performed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client.
    pub client: ClientId,
    /// When the operation started.
    pub begun: MonoTime,
    /// When the outcome became known.
    pub ended: MonoTime,
    /// The kind of operation, with its data.
    pub deed: OperationKind,
}

/// Kinds of operations.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OperationKind {
    /// The client sent records.
    Send(Vec<Sent>, Outcome),
    /// The client read records, in this order.
    Poll(Vec<Read>),
    /// The client starts reading at a new position, after a seek or after its group assigned it different partitions.
    Assign,
    /// The client committed offsets for its group.
    Commit(Vec<(PartitionIndex, Offset)>, Outcome),
    /// The client fetched its group's committed offsets.
    Committed(Vec<(PartitionIndex, Offset)>),
}

/// A record that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The partition.
    pub partition: PartitionIndex,
    /// The value.
    pub value: Value,
    /// The offset, if the response contains one.
    pub offset: Option<Offset>,
}

/// A record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset.
    pub offset: Offset,
    /// The value.
    pub value: Value,
}

/// Outcome of a send or commit, as far as the client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation was acknowledged, so its effect must be durable.
    Acked,
    /// The operation was rejected and had no effect.
    Failed,
    /// The operation may have taken effect, or may do so later.
    Unknown,
}
