//! Deterministic simulation of the metadata quorum and its controller.
//!
//! A [`World`] is a single-threaded cluster: real [`ottla_quorum::Quorum`]s on a simulated network and simulated disks,
//! with one clock and one seed. [`run_seed`] injects faults and checks the [`invariants`] after every step; the same
//! seed produces the same run, line by line. The state machine on top of the quorum is a [`Machine`]: either [`Chain`]
//! or the real controller ([`Controlled`]).
#![allow(
    clippy::indexing_slicing,
    reason = "the simulation assigns all node indexes; there is no external input"
)]

mod chaos;
mod clients;
mod cluster;
mod controlled;
mod disk;
mod event;
mod group_event;
pub mod invariants;
mod kafka;
mod machine;
mod main_with;
mod network;
mod node;
mod trace;
mod world;

pub use chaos::{
    adoption_plan, cluster_plan, controller_plan, group_plan, plan, run_seed, transaction_plan,
};
pub use cluster::{GroupSettings, Terms};
pub use controlled::Controlled;
pub use disk::SimDisk;
pub use event::{
    Answer, Ask, BatchId, BrokerEvent, Copied, DiskId, Event, InTransaction, Partition, Said, View,
};
pub use group_event::{LeaderEvent, ShareEvent, StreamsEvent, TaskOwner};
pub use machine::{Chain, Machine, MakeMachine};
pub use main_with::main_with;
pub use network::{Network, Weather};
pub use trace::{Detail, Trace};
pub use world::{Plan, Violation, Voters, World};
