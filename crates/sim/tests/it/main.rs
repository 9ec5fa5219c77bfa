//! Simulation tests: random seeds, determinism, and scenarios in which Raft and Kafka differ.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod cluster;
mod groups;
mod seeds;
mod transactions;
mod traps;
