//! Tests the real binary as an operator uses it: files, signals, exit codes and output. Crate `conformance` tests what
//! clients see of a running node.

#![allow(clippy::print_stderr, reason = "says what was skipped")]
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::or_fun_call,
    reason = "helpers of tests fail as tests do"
)]

mod bad_input;
mod brokers;
mod cluster;
mod containers;
mod controllers;
mod descriptors;
mod dev;
mod directories;
mod doctor;
mod environment;
mod format;
mod full_disk;
mod http;
mod lifecycle;
mod listeners;
mod log_files;
mod log_sizes;
mod moves;
mod neighbours;
mod newcomer;
mod outage;
mod partition_directories;
mod recompression;
mod recovery;
mod refusals;
mod security;
mod security_init;
mod support;
mod tokens;
mod tools;
