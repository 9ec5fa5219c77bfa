//! Tests of the registry through requests and records.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic fails the test")]

mod api;
mod authorization;
mod compaction;
mod foreign;
mod fuzz;
mod harness;
mod limits;
mod records;
mod script;
mod settings;
