//! Deterministic simulation of brokers' storage: the real threads of crate `partitions`, on simulated disks.
//!
//! Flushers, syncers, the mover, the cleaner, the scrub, housekeeping, deletion and recovery are the shipped code, as are
//! the log, the replica and the controller's decisions. What uses the network in a real node is written again here:
//! `follower`, `lifecycle` and `producer`. A seed decides the `plan`, the order of all threads, and the `faults`;
//! `invariants`, `durability` and `overdue` say what must hold.

mod controller;
mod disk;
mod durability;
mod faults;
mod follower;
mod history;
mod host;
mod invariants;
mod lifecycle;
mod operator;
mod overdue;
mod plan;
mod process;
mod producer;
mod run;
mod scheduler;
mod trace;
mod world;

pub use run::{Report, run_seed};
pub use trace::print_log;
pub use world::Counts;
