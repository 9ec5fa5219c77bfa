//! The metadata quorum thread and a node's cluster membership.
//!
//! [`quorum`] drives the quorum and the controller, [`publisher`] publishes committed metadata to the node, and
//! [`lifecycle`] keeps a broker registered.

#![doc = include_str!("../README.md")]

pub mod controller_registration;
mod heartbeat;
pub mod lifecycle;
mod peers;
pub mod publisher;
pub mod quorum;
mod startup_obstacle;

pub use heartbeat::HeartbeatWithLogReports;
pub use peers::{
    HELLO_VERSION, INQUIRY_VERSION, PEER_API, PEER_HEADER_VERSION, RAFT_MESSAGE_VERSION,
};
