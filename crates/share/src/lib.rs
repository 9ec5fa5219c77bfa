//! Queues for Kafka (KIP-932) as pure state machines: [`SharePartition`] and [`ShareShard`].
//!
//! The caller reads the partition's log, manages share sessions, and forwards state updates from the share-partition to
//! the coordinator shard. Group membership is handled by the `group` crate.

#![doc = include_str!("../README.md")]

mod api;
mod deprecated;
#[allow(
    unused_variables,
    reason = "generated code has the same shape regardless of a message's fields"
)]
pub mod generated;
mod partition;
mod records;
mod shard;
mod spans;
mod state;

pub use api::{Group, Member, ShareError, ShareKey, StateEpoch, StateRequest};
pub use deprecated::*;
pub use partition::{
    Ack, AcquireMode, AcquiredRange, DeadLetters, SharePartition, SharePartitionConfig,
};
pub use records::check_record;
pub use shard::{PruneOffset, ShardConfig, ShareShard};
pub use spans::Revision;
pub use state::{DeliveryState, PersistedState, StateBatch, Update};

/// The schema of the messages in [`generated`], for tools that display them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/share-coordinator.schema");
