//! Simulation tests: random seeds, determinism, and scenarios in which Raft and Kafka differ.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod raft_kafka_differences;
mod seeds;
