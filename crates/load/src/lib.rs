//! Runs load test scenarios against a Kafka cluster, verifies the log, and reports in k6's formats.
//!
//! A [`Plan`] is read from a file; [`run()`] executes it and returns a [`Summary`]. Scheduling (`pacer`), evaluation
//! (`measurements`, `threshold`) and log verification (`check::journal`) use neither a clock nor sockets. The crate
//! prints nothing, except for outputs whose target is `-`.

#![doc = include_str!("../README.md")]
#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "measurements are converted between floats and counts, where `as` saturates; no length comes from \
         untrusted input"
)]

mod action;
mod aggregate;
mod check;
mod clock;
mod deliveries;
mod dispatch;
mod error;
mod faults;
mod measurements;
mod metric;
mod output;
mod pacer;
mod payload;
mod plan;
mod range_set;
mod run;
mod segment;
mod summary;
mod threshold;
mod topics;
mod units;
mod verdict;

pub use dispatch::Progress;
pub use error::LoadError;
pub use output::Output;
pub use plan::{Overrides, Plan};
pub use run::{Event, RunOptions, run};
pub use segment::Segment;
pub use summary::{RunOutcome, Summary};
