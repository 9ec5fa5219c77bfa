//! Simulation tests: random seeds, determinism, and scenarios in which Raft and Kafka differ.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod cluster;
mod failover;
mod groups;
mod raft_kafka_differences;
mod seeds;
mod transactions;
