//! Deterministic simulation of the metadata quorum and its controller.
//!
//! A [`World`] is a single-threaded cluster: real [`ottla_quorum::Quorum`]s on a simulated network and simulated disks,
//! with one clock and one seed. [`run_seed`] injects faults and checks the [`invariants`] after every step; the same
//! seed produces the same run, line by line. The state machine on top of the quorum is a [`StateMachine`]: either
//! [`HashChain`] or the real controller ([`ControllerMachine`]).
#![allow(
    clippy::indexing_slicing,
    reason = "the simulation assigns all node indexes; there is no external input"
)]

mod chaos;
mod cli;
mod controller_machine;
mod disk;
mod event;
pub mod invariants;
mod kafka_takeover;
mod network;
mod node;
mod random_requests;
mod state_machine;
mod trace;
mod world;

pub use chaos::{adoption_plan, controller_plan, quorum_plan, run_seed};
pub use cli::run_with_arguments;
pub use controller_machine::ControllerMachine;
pub use disk::SimDisk;
pub use event::{
    AcknowledgedResult, BatchId, ControllerView, DestructiveRequest, DiskId, Event, MachineEvent,
};
pub use network::{Network, NetworkConditions};
pub use state_machine::{HashChain, StateMachine, StateMachineFactory};
pub use trace::{Trace, TraceDetail};
pub use world::{RunPlan, Violation, VoterMode, World};
