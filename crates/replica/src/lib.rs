//! Replication of one partition, as in Kafka: the in-sync replicas, the high watermark, and the
//! truncation of followers that have diverged from their leader.
//!
//! All types are state machines without clock, threads or network. The caller passes in the time
//! and the events, and carries out the results. Only the log accesses a disk, through its
//! [`Storage`](ottla_log::Storage).
//!
//! * [`Replica`] is one replica: its log, its [`Role`] and its high watermark. A broker wraps it in
//!   a lock and lets requests wait for its [`Changes`]; the simulation runs the same code.
//! * [`Leader`] is the leader's side: it tracks the followers, and computes the high watermark and
//!   the changes of the ISR to request from the controller.
//! * [`Fetcher`] is the follower's side for all partitions with the same leader: it chooses the
//!   partitions of the next fetch, and pauses partitions after errors.
//! * [`truncation`] is the offset to which a follower must truncate its log (KIP-101, KIP-279).
//!
//! This crate elects no leader; the controller does that.

#![doc = include_str!("../README.md")]

mod fetcher;
mod follower;
mod leader;
mod replica;
mod role;

pub use fetcher::{FetchPlan, Fetcher, Position};
pub use follower::{EpochEnd, is_forgotten, truncation};
pub use leader::{
    Assignment, Changed, Fetched, IsrAnswer, IsrRequest, Leader, Rules, UnknownReplica,
};
pub use replica::{
    Changes, CutError, FollowError, FromLeader, Replica, Settings, Standing, TooFewInSync,
    Truncated,
};
pub use role::{Durability, LogPlace, Replication, Role, Turn, check_epoch, diverges};
