//! The node context shared by all components, and connections to other nodes.
//!
//! [`NodeContext`] and [`Controllers`] are created first when a node is assembled and are passed to the other
//! components' constructors.

#![doc = include_str!("../README.md")]

mod brokers;
mod clock;
mod controllers;
mod fitted;
mod forwarder;
mod link;
mod node;
mod outgoing;

pub use brokers::{BrokerLink, BrokerLinks};
pub use clock::Clock;
pub use controllers::Controllers;
pub use fitted::{Fitted, send_fitted};
pub use forwarder::{ForwardError, Forwarder};
pub use link::{Link, Patience};
pub use node::{Identity, NodeContext, Phase, Registration, SharedImage};
pub use outgoing::{Outgoing, ProtectionError, ProtectionProblem, tls_settings};
