//! Third-party clients and tools against the real binary, with one module per area.
//!
//! xtask/src/test/suites/table.rs assigns the modules to suites.
#![allow(clippy::indexing_slicing, reason = "a missing response field should fail the test")]

mod admin;
mod applications;
mod authentication;
mod authorization;
mod client_behaviours;
mod client_matrix;
mod cluster;
mod codec_oracle;
mod compaction;
mod connect;
mod console;
mod consumer_groups;
mod coordinators;
mod crash;
mod dashboards;
mod differential;
mod dynamic_configs;
mod exactly_once;
mod failover;
mod follower_fetching;
mod group_migration;
mod groups;
mod handover;
mod hostile;
mod kafka_4_4;
mod kafka_controller;
mod kcat;
mod kerberos;
mod leader_hints;
mod limits;
mod load;
mod log_dirs;
mod mbeans;
mod metric_values;
mod metrics;
mod oauth_tokens;
mod observers;
mod produce_consume;
mod quotas;
mod released_interface;
mod rust_client;
mod security;
mod share_groups;
mod smoke;
mod system_calls;
mod tiered_storage;
mod tls_and_sasl;
mod tool_parity;
mod tools;
mod transactions;
mod tutorials;
mod upgrade;
mod web_console;
