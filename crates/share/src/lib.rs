//! Queues for Kafka (KIP-932) as pure state machines: [`SharePartition`] and [`ShareShard`].
//!
//! The caller reads the partition's log, manages share sessions, and forwards state updates from the share-partition to
//! the coordinator shard. Group membership is handled by the `group` crate.

#![doc = include_str!("../README.md")]

mod api;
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
pub use partition::{
    Ack, AcquireMode, AcquiredRange, DeadLetters, SharePartition, SharePartitionConfig,
};
pub use records::check_record;
pub use shard::{PruneOffset, ShardConfig, ShareShard};
pub use spans::Revision;
pub use state::{DeliveryState, PersistedState, StateBatch, Update};

/// The schema of the messages in [`generated`], for tools that display them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/share-coordinator.schema");

#[deprecated(since = "0.1.2", note = "renamed to `AcquireMode`")]
#[doc(hidden)]
pub use AcquireMode as Mode;
#[deprecated(since = "0.1.2", note = "renamed to `AcquiredRange`")]
#[doc(hidden)]
pub use AcquiredRange as Acquired;
/// Deprecated alias of [`StateRequest`]; a re-export, so that its variants can still be imported.
#[deprecated(since = "0.1.2", note = "renamed to `PersistedState`")]
#[doc(hidden)]
pub use PersistedState as Stored;
#[deprecated(since = "0.1.2", note = "renamed to `StateRequest`")]
#[doc(hidden)]
pub use StateRequest as Ask;

// The former name of `PruneOffset`. It is a re-export, because a type alias cannot be used as a constructor.
#[deprecated(since = "0.1.2", note = "renamed to `PruneOffset`")]
#[doc(hidden)]
pub use PruneOffset as Redundant;

/// Deprecated alias of [`SharePartitionConfig`].
#[deprecated(since = "0.1.2", note = "renamed to `SharePartitionConfig`")]
pub type Rules = SharePartitionConfig;
