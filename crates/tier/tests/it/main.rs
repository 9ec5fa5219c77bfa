//! Scenarios with a real log. The simulation in crate `sim` combines them with faults.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod encryption;
mod fixture;
mod formats;
mod import;
mod local_log;
mod planning;
mod reading;
