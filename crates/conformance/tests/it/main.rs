//! Foreign clients and tools against the real binary, one module for each subject.
//!
//! `cargo xtask test` starts this program once for each module, so that each has its own time limit.
#![allow(clippy::indexing_slicing, reason = "a missing field of an answer is a failed test")]

mod admin;
mod cluster;
mod codec_oracle;
mod compaction;
mod connect;
mod console;
mod consumer_groups;
mod coordinators;
mod counted;
mod crash;
mod dashboards;
mod differential;
mod dynamic;
mod exactly_once;
mod failover;
mod groups;
mod habits;
mod handover;
mod hostile;
mod kafka_controller;
mod kcat;
mod kerberos;
mod limits;
mod load;
mod log_dirs;
mod logins;
mod matrix;
mod mbeans;
mod metrics;
mod migration;
mod names;
mod near_readers;
mod new_leaders;
mod observers;
mod produce_consume;
mod promises;
mod queues;
mod quotas;
mod readme;
mod rights;
mod rust_client;
mod secured;
mod security;
mod system_calls;
mod tokens;
mod tools;
mod transactions;
mod upgrade;
