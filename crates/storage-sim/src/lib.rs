//! Deterministic simulation of broker storage: runs the real threads of the `partitions` crate on simulated disks.
//!
//! Flushers, syncers, the mover, the cleaner, the scrubber, housekeeping, deletion and recovery are production code, as
//! are the log, the replica and the controller logic. The parts that use the network in a real node are reimplemented
//! here: `follower`, `lifecycle` and `producer`. A seed determines the `plan`, the thread schedule and the `faults`;
//! `invariants`, `durability` and `full_disk_liveness` define the properties that must hold.

mod controller;
mod disk;
mod durability;
mod faults;
mod follower;
mod full_disk_liveness;
mod history;
mod host;
mod invariants;
mod lifecycle;
mod operator;
mod plan;
mod process;
mod producer;
mod run;
mod scheduler;
mod trace;
mod world;

pub use run::{Report, run_seed};
pub use trace::enable_log_printing;
pub use world::EventCounts;
