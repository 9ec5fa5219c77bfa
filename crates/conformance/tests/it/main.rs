//! Third-party clients and tools against the real binary, with one module per topic.
//!
//! `cargo xtask test` runs this binary once per module, so that each module has its own timeout.
#![allow(clippy::indexing_slicing, reason = "a missing response field should fail the test")]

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
