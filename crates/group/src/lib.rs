//! Kafka's group coordinator, classic, consumer (KIP-848), share (KIP-932) and streams groups (KIP-1071), as a pure state
//! machine.
//!
//! A [`GroupShard`] holds the groups of one partition of `__consumer_offsets`: their members,
//! leaders and generations, and the offsets they have committed. It does no I/O and reads neither a
//! clock nor random numbers: time, random bytes and the results of appends are arguments, and
//! [`GroupShard::poll_output`] returns what the caller must do.
//!
//! How to drive it:
//! 1. [`GroupShard::new`], then [`GroupShard::replay`] for every record of the partition (and
//!    [`GroupShard::replay_marker`] for markers of transactions), then [`GroupShard::loaded`].
//! 2. [`GroupShard::handle`] for requests, [`GroupShard::handle_timeout`] when the time of
//!    [`GroupShard::poll_timeout`] has come, [`GroupShard::high_watermark`] when it moves.
//! 3. After each of these, [`GroupShard::poll_output`] until it is `None`. An
//!    [`Output::Append`] is carried out at once and answered by [`GroupShard::appended`] or
//!    [`GroupShard::append_failed`] before anything else. Handling several requests before
//!    polling puts their records into one append.
//!
//! A [`Driver`](ottla_coordinator::Driver) does all of this on the log of a partition.
//!
//! Responses that depend on records are returned when the high watermark covers the records. If an
//! append fails, its changes and all later ones are undone.
//!
//! The caller authorizes requests, provides the topics ([`Topics`]), and decodes and encodes
//! messages.

#![doc = include_str!("../README.md")]

mod api;
mod classic;
mod config;
mod consumer;
mod consumer_api;
mod effects;
mod embedded;
mod failed;
#[allow(unused_variables, reason = "generated code has one form, whatever a message holds")]
pub mod generated;
mod history;
mod journal;
mod names;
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

pub use api::*;
pub use config::{ConsumerTimes, GroupConfig, MigrationPolicy, StreamsSettings};
pub use consumer::regex::{check as check_regex, compile as compile_regex};
pub use history::{GroupChange, GroupEvent};
pub use names::{
    AppendId, Epoch, GroupId, InstanceId, MemberId, Now, ProtocolName, ProtocolType, Token, Topic,
};
pub use shard::{DeletedTopic, GroupShard, LoggedRecord};
pub use stats::{Counters, Stats};
pub use topics::{NoTopics, TopicInfo, Topics};

/// The schema of the messages in [`generated`], for tools that show them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/group-coordinator.schema");
