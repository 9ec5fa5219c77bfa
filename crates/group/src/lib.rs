//! Kafka's group coordinator as a pure state machine, for classic, consumer (KIP-848), share (KIP-932) and streams
//! (KIP-1071) groups.
//!
//! A [`GroupShard`] holds the groups of one partition of `__consumer_offsets`: their members, leaders, generations and
//! committed offsets. It performs no I/O and uses neither a clock nor a random number generator: time, random bytes and
//! append results are passed in, and [`GroupShard::poll_output`] returns the actions that the caller must perform.
//!
//! To drive a shard:
//! 1. Call [`GroupShard::new`], then [`GroupShard::replay`] for every record of the partition (and
//!    [`GroupShard::replay_marker`] for transaction markers), then [`GroupShard::on_loaded`].
//! 2. Call [`GroupShard::handle`] for requests, [`GroupShard::handle_timeout`] at the deadline from
//!    [`GroupShard::poll_timeout`], and [`GroupShard::on_high_watermark`] when the watermark advances.
//! 3. After each of these, call [`GroupShard::poll_output`] until it returns `None`. Perform an
//!    [`Output::Append`] immediately and report the result with [`GroupShard::on_appended`] or
//!    [`GroupShard::append_failed`] before any other call. Handling several requests before
//!    polling batches their records into one append.
//!
//! A [`Driver`](ottla_coordinator::Driver) does all of this for a partition's log.
//!
//! Responses that depend on records are returned once the high watermark covers those records. If an append fails, its
//! changes and all later changes are undone.
//!
//! The caller authorizes requests, provides topic metadata ([`Topics`]), and decodes and encodes messages.

#![doc = include_str!("../README.md")]

mod api;
mod classic;
mod config;
mod consumer;
mod consumer_api;
mod consumer_protocol;
mod deprecated;
mod editor;
mod effects;
mod error_response;
#[allow(
    unused_variables,
    reason = "generated code has the same shape regardless of a message's fields"
)]
pub mod generated;
mod history;
mod journal;
mod offsets;
mod records;
mod registry;
mod shard;
mod share;
mod share_api;
mod state;
mod stats;
mod streams;
mod streams_api;
mod subscription;
mod timers;
mod topics;
mod types;

pub use api::*;
pub use config::{ConsumerTimes, GroupConfig, MigrationPolicy, StreamsSettings};
pub use consumer::regex::{check as check_regex, compile as compile_regex};
pub use deprecated::*;
pub use history::{GroupChange, GroupEvent};
pub use records::check_record;
pub use shard::{
    DeletedTopic, GroupShard, LoggedRecord, MIRROR_RETENTION, MIRROR_TAKEOVER_RETENTION,
};
pub use stats::{Counters, Stats};
pub use topics::{NoTopics, TopicInfo, Topics};
pub use types::{
    AppendId, Epoch, GroupId, InstanceId, MemberId, Now, ProtocolName, ProtocolType, Token, Topic,
};

/// The schema of the messages in [`generated`], for tools that display them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/group-coordinator.schema");
