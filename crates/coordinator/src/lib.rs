//! The runtime shared by all Kafka coordinators, which store their state in a partition of an internal topic.
//!
//! A coordinator is a [`Machine`]: it takes requests and produces responses and records. A [`Driver`] runs it on its
//! partition's [`Log`]: it appends the records, reports which are committed, and returns the responses. A [`Journal`]
//! helps implement a state machine by tracking uncommitted changes.
//!
//! This crate performs no I/O and reads no clock. The caller supplies the time, tracks deadlines and sends the
//! responses.

#![doc = include_str!("../README.md")]

mod batch;
mod deprecated;
mod driver;
mod journal;
mod machine;
mod skipped;

pub use batch::{EndTransaction, Record, TransactionProducer, Writer, marker_is_commit, replay};
pub use deprecated::*;
pub use driver::{Driver, Log, Output, append_failure};
pub use journal::{Committed, Failed, Journal};
pub use machine::{Machine, Phase, Step};
pub use skipped::{SkipReason, SkippedRecords};
