//! Kafka's queues (KIP-932) as pure state machines: [`SharePartition`] and [`ShareShard`].
//!
//! The caller reads the partition's log, keeps the sessions of members, and carries updates from the one to the other.
//! Who is a member of a group is known to crate `group`.

#![doc = include_str!("../README.md")]

mod api;
#[allow(unused_variables, reason = "generated code has one form, whatever a message holds")]
pub mod generated;
mod partition;
mod records;
mod shard;
mod spans;
mod state;

pub use api::{Ask, Group, Member, ShareError, ShareKey, StateEpoch};
pub use partition::{Ack, Acquired, DeadLetters, Mode, Rules, SharePartition};
pub use shard::{Redundant, ShardConfig, ShareShard};
pub use spans::Revision;
pub use state::{DeliveryState, StateBatch, Stored, Update};

/// The schema of the messages in [`generated`], for tools that show them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/share-coordinator.schema");
