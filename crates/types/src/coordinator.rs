//! Types shared by the group and transaction coordinators and their runtime: the current time, request and append ids,
//! and append errors.

use crate::time::{MonoTime, WallTime};

/// The current time on both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For timeouts.
    pub mono: MonoTime,
    /// For timestamps in records, and for expiry times that outlive the process.
    pub wall: WallTime,
}

/// Identifies a pending request. The caller chooses it and receives it back with the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// Identifies an append requested by a coordinator. Ids are assigned in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendId(pub u64);

/// The reason an append to the log failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendFailure {
    /// The partition is missing or has too few in-sync replicas, or the append timed out.
    Unavailable,
    /// This broker is no longer the partition's leader, or its disk failed.
    NotLeader,
    /// The records are larger than the topic allows.
    TooLarge,
    /// The producer was fenced by a write with a newer producer epoch.
    ProducerFenced,
    /// A newer transaction coordinator has already ended one of the producer's transactions.
    CoordinatorFenced,
    /// The transaction is not open on this partition.
    NoTransaction,
    /// Any other failure.
    Other,
}
