//! Tests of the log through its public API, on disks with power loss, I/O errors and bit rot; one module per subject.
//!
//! Tests that count allocations are separate test binaries next to this one.

mod append_run;
mod arbitrary;
mod common;
mod compact;
mod compact_crash;
mod compact_model;
mod crash;
mod creation;
mod directory;
mod elections;
mod examples;
mod failed_recovery;
mod formats;
mod guards;
mod idle;
mod journal;
mod kafka;
mod log;
mod model;
mod moves;
mod power;
mod power_cuts;
mod preallocate;
mod reads;
mod relocate;
mod replicas;
mod reserve;
mod shortages;
mod sizes;
mod timestamps;
mod transactions;
mod truncated_indexes;
mod verify;
