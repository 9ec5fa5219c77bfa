//! Newtypes for Kafka's offsets, epochs and ids, its error codes, and the two clocks.
//!
//! Each numeric Kafka concept has its own type, so that an offset is never mistaken for an epoch. Kafka's negative
//! sentinels become `None` at the protocol boundary: `from_wire` reads a raw value and `to_wire` writes it back. There
//! are two distinct time types: [`MonoTime`] for timeouts and [`WallTime`] for timestamps.
//!
//! The crate defines no protocol messages, reads no clock and does no I/O.

#![doc = include_str!("../README.md")]

mod address;
mod causes;
mod coordinator;
mod deprecated;
mod error_code;
mod error_origin;
mod future;
mod hash;
mod number;
mod secret;
mod text;
mod time;
mod topic;
mod uuid;

pub use address::{HostPort, InvalidAddress};
pub use causes::format_with_causes;
pub use coordinator::{AppendFailure, AppendId, Now, Token};
pub use deprecated::*;
pub use error_code::ErrorCode;
pub use error_origin::ErrorOrigin;
pub use future::{BoxFuture, LocalBoxFuture};
pub use hash::{java_string_hash, murmur2};
pub use number::{
    BrokerEpoch, Generation, LeaderEpoch, NodeId, Offset, PartitionEpoch, PartitionIndex,
    ProducerEpoch, ProducerId, Sequence,
};
pub use secret::Secret;
pub use time::{MonoTime, Timestamp, WallTime};
pub use topic::{InvalidTopicName, MAX_TOPIC_NAME_LEN, TopicName, TopicPartition};
pub use uuid::{DirectoryId, IncarnationId, ParseUuidError, TopicId, Uuid};
