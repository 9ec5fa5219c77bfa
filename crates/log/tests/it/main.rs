//! Tests of the log through its public API, on disks with power loss, I/O errors and bit rot; one module per subject.
//!
//! Tests that count allocations are separate test binaries next to this one.

mod append_batches;
mod arbitrary_files;
mod bulk_flush;
mod common;
mod compact;
mod compact_crash;
mod compact_model;
mod compact_recovery;
mod crash;
mod crash_regressions;
mod creation;
mod directory;
mod elections;
mod examples;
mod failed_recovery;
mod formats;
mod idle;
mod journal;
mod kafka_compatibility;
mod log;
mod model;
mod power_cuts;
mod preallocate;
mod reads;
mod relocate;
mod relocate_model;
mod replicas;
mod reserve;
mod shortages;
mod sizes;
mod timestamps;
mod transaction_verification;
mod transactions;
mod truncated_indexes;
mod verify;
