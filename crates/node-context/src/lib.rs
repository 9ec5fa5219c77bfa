//! The node context shared by all components, and connections to other nodes.
//!
//! [`NodeContext`] and [`ControllerView`] are created first when a node is assembled and are passed to the other
//! components' constructors.

#![doc = include_str!("../README.md")]

mod brokers;
mod clock;
mod controllers;
mod downgrade;
mod forwarder;
mod link;
mod node;
mod outgoing_security;

pub use brokers::{BrokerLink, BrokerLinks};
pub use clock::Clock;
pub use controllers::{ControllerView, QuorumConflict};
pub use downgrade::{Downgrade, send_downgraded};
pub use forwarder::{ForwardError, Forwarder};
pub use link::{Link, LinkTimeouts};
pub use node::{BrokerPhase, NodeContext, NodeIdentity, Registration, SharedImage};
pub use outgoing_security::{
    ListenerSecurityError, OutgoingSecurity, SecurityProblem, tls_settings,
};
