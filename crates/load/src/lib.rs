//! Loads a Kafka cluster by scenarios, checks its log, and reports as k6 does.
//!
//! A [`Plan`] comes from a file; [`run`] carries it out and returns a [`Summary`]. When iterations start (`pacer`), what
//! the figures mean (`figures`, `threshold`) and whether the log is right (`check::journal`) is decided without clock or
//! socket. Nothing is printed here, except for an output that is named `-`.

#![doc = include_str!("../README.md")]
#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "figures pass between floats and counts, where `as` saturates; no length comes from foreign bytes"
)]

mod action;
mod check;
mod clock;
mod dispatch;
mod error;
mod faults;
mod figures;
mod metric;
mod output;
mod pacer;
mod payload;
mod plan;
mod run;
mod segment;
mod summary;
mod threshold;
mod topics;
mod trend;
mod units;

pub use dispatch::Progress;
pub use error::LoadError;
pub use output::Output;
pub use plan::Plan;
pub use run::{Event, RunOptions, run};
pub use segment::Segment;
pub use summary::{Ending, Summary};
