//! Administrative operations on a cluster, with typed results.
//!
//! Nothing here parses arguments, prints or prompts. An operation returns its result or a [`Failure`], and sends
//! messages to a [`Reporter`] while it runs. The fields of a serializable result are the JSON output of a command, so
//! they may be added to, but not removed or renamed.

#![doc = include_str!("../README.md")]

pub mod acls;
pub mod brokers;
pub mod cluster;
pub mod config_units;
pub mod diagnosis;
pub mod doctor;
pub mod elections;
mod failure;
pub mod groups;
pub mod log;
pub mod migrate;
pub mod mirror;
pub mod partitions;
pub mod quorum;
pub mod reassignment;
mod reporter;
pub mod schemas;
pub mod settings;
pub mod suggest;
pub mod text;
pub mod tier;
pub mod topics;
pub mod transactions;

pub use failure::{Exit, Failure, exit_for_code};
pub use reporter::{Progress, Reporter, Task};
