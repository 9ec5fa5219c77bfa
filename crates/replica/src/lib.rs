//! Replication of one partition, as in Kafka: the ISR, the high watermark, and the truncation of followers that have
//! diverged from their leader.
//!
//! All types are state machines without a clock, threads or network access. The caller passes in the time and the
//! events, and acts on the results. Only the log accesses a disk, through its [`Storage`](ottla_log::Storage).
//!
//! * [`Replica`] is one replica: its log, its [`Role`] and its high watermark. A broker wraps it in a lock and lets
//! requests wait for its [`Changes`].
//! * [`Leader`] is the leader's side: it tracks the followers, and computes the high watermark and the ISR changes to
//! request from the controller.
//! * [`Fetcher`] is the follower's side for all partitions with the same leader: it selects the partitions for the next
//! fetch, and pauses partitions after errors.
//! * [`ReadAhead`] lets a follower fetch while it syncs.
//! * [`truncation_offset`] computes the offset to which a follower must truncate its log (KIP-101, KIP-279).
//!
//! Leader election is not part of this crate; it is done by the controller.

#![doc = include_str!("../README.md")]

mod deprecated;
mod epoch_search;
mod fetcher;
mod follower;
mod leader;
mod read_ahead;
mod replica;
mod role;

pub use deprecated::*;
pub use epoch_search::EpochSearch;
pub use fetcher::{FetchPlan, Fetcher, Position};
pub use follower::{EpochEnd, ends_at_leader_log_start, truncation_offset};
pub use leader::{
    Assignment, FollowerFetch, IsrRequest, IsrResponse, IsrRules, Leader, UnknownReplica,
    UpdatedIsrState,
};
pub use read_ahead::ReadAhead;
pub use replica::{
    Changes, FollowError, LeaderFetchResponse, NotEnoughReplicas, PositionCheck, Replica, Settings,
    TruncateError, TruncationOutcome,
};
pub use role::{Durability, LogBounds, Replication, Role, RoleChange, check_epoch, diverges};
