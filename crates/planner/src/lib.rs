//! Replica placement: the planner, the scheduler that executes its plans, and the policy of automatic balancing.
//!
//! Everything is a function of a [`Cluster`] snapshot. Plans are never stored: an interrupted operation is resumed by
//! planning again. `docs/decisions/replica-placement.md` explains the design.

#![doc = include_str!("../README.md")]
#![allow(
    clippy::indexing_slicing,
    reason = "no untrusted bytes are read; indexes come from this crate's own lists"
)]

mod balancer;
mod cluster;
mod layout;
mod plan;
mod planner;
mod scheduler;
pub mod throttle;

pub use balancer::{
    Balancer, BalancerEvent, BalancerOutput, BalancerRules, BalancerStats, Trigger,
};
pub use cluster::{Broker, Cluster, Disk, Liveness, Partition, ReplicaLog};
pub use plan::{BrokerLoad, Goal, Move, Necessity, Obstacle, Placement, Plan};
pub use planner::plan;
pub use scheduler::{Actions, MoveState, Progress, Scheduler};
