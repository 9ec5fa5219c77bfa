//! Tests the real binary as an operator uses it: files, signals, exit codes and output. The `conformance` crate tests
//! the client-visible behavior of a running node.

#![allow(clippy::print_stderr, reason = "reports skipped tests")]
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::or_fun_call,
    reason = "test helpers panic on unexpected results"
)]

#[macro_use]
mod simulated;

mod bad_input;
mod brokers;
mod client_configs;
mod closed_connections;
mod closed_output;
mod cluster;
mod common_mistakes;
mod console;
mod console_consumer;
mod consume;
mod containers;
mod controllers;
mod descriptors;
mod dev;
mod diagnosis;
mod directories;
mod disk_hang;
mod doctor;
mod environment;
mod failover;
mod feature_pairs;
mod format;
mod full_disk;
mod group_commit;
mod http;
mod hung_disk;
mod lifecycle;
mod listeners;
mod log_files;
mod log_gaps;
mod log_sizes;
mod many_partitions;
mod migrate;
mod mirror;
mod operator_mistakes;
mod outage;
mod partition_directories;
mod produce;
mod protocols;
mod quorum_membership;
mod raw_producer;
mod reassignments;
mod recompression;
mod recovery;
mod schema_commands;
mod schema_records;
mod schema_registry;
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
