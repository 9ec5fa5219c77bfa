//! Tests the real binary as an operator uses it: files, signals, exit codes and output. The `conformance` crate tests
//! the client-visible behavior of a running node.

#![allow(clippy::print_stderr, reason = "reports skipped tests")]
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::or_fun_call,
    reason = "test helpers panic on unexpected results"
)]

/// As a test's first statement, runs it on the simulated kernel, where waiting takes no real time, and a seed replays a
/// failure. Where that is not supported, the test runs on the real kernel, or with `only` is skipped.
macro_rules! simulated {
    (only) => {
        simulated!();
        if !ottla_sim_os::is_simulated() {
            eprintln!("SKIPPED scenario: it needs the simulated kernel");
            return Ok(());
        }
    };
    () => {
        if ottla_sim_os::rerun_simulated(&crate::support::binary())? {
            return Ok(());
        }
        if ottla_sim_os::is_simulated() {
            ottla_testkit::poll_rarely();
        }
    };
}

mod bad_input;
mod brokers;
mod client_configs;
mod closed_output;
mod cluster;
mod common_mistakes;
mod console_consumer;
mod consume;
mod containers;
mod controllers;
mod descriptors;
mod dev;
mod directories;
mod doctor;
mod environment;
mod failover;
mod feature_pairs;
mod format;
mod full_disk;
mod http;
mod hung_disk;
mod lifecycle;
mod listeners;
mod log_files;
mod log_sizes;
mod many_partitions;
mod migrate;
mod outage;
mod partition_directories;
mod produce;
mod protocols;
mod quorum_membership;
mod reassignments;
mod recompression;
mod recovery;
mod security;
mod security_init;
mod shared_host;
mod simulation;
mod slow_output;
mod startup_errors;
mod support;
mod tokens;
mod tools;
mod worker_threads;
