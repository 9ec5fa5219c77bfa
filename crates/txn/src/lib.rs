//! Kafka's transaction coordinator as a pure state machine.
//!
//! A [`TxnShard`] holds the transactional ids of one `__transaction_state` partition: their producers, and the
//! partitions and outcomes of their transactions. It does no I/O and reads neither a clock nor random numbers: time,
//! producer ids and append results are arguments, and [`TxnShard::poll_output`] returns the actions that the caller
//! must perform.
//!
//! How to drive it:
//! 1. Call [`TxnShard::new`], then [`TxnShard::replay`] for every record in the partition, then
//!    [`TxnShard::on_loaded`].
//! 2. Call [`TxnShard::handle`] for requests, [`TxnShard::handle_timeout`] at the deadline from
//!    [`TxnShard::poll_timeout`], [`TxnShard::on_high_watermark`] when it advances, and
//!    [`TxnShard::on_markers_written`] when markers have been written.
//! 3. After each of these, call [`TxnShard::poll_output`] until it returns `None`. Perform an [`Output::Append`]
//!    immediately, and report the result with [`TxnShard::on_appended`] or [`TxnShard::on_append_failed`] before any
//!    other call.
//!
//! A [`Driver`](ottla_coordinator::Driver) does all of this on a partition's log.
//!
//! A change takes effect, and its response is returned, when its record is committed. Until then other requests for the
//! same transactional id receive a retriable error. If an append fails, its changes are dropped.
//!
//! The caller writes the markers, finds partition leaders, and decodes and encodes messages. The `log` crate validates
//! the batches that producers write to partitions.

#![doc = include_str!("../README.md")]

mod api;
mod config;
mod deprecated;
#[allow(unused_variables, reason = "generated code has the same shape for every message")]
pub mod generated;
mod journal;
mod producer;
mod records;
mod shard;
mod stats;
mod transaction;
mod types;

pub use api::*;
pub use config::TxnConfig;
pub use deprecated::*;
pub use producer::Producer;
pub use records::check_record;
pub use shard::TxnShard;
pub use stats::Stats;
pub use transaction::{Ending, Idle, NEVER, Open, Transaction, TransactionMetadata};
pub use types::{AppendId, Now, Outcome, Status, Token, TransactionVersion, TransactionalId};

/// The schema of the messages in [`generated`], for tools that show them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/transaction-coordinator.schema");
