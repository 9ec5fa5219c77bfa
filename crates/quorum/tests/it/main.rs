//! Tests of the quorum through its public interface: scripts as input, outputs as text.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]
#![allow(clippy::indexing_slicing, reason = "a failed step fails the test")]

mod formats;
mod golden;
mod handover;
mod node;
mod one_voter;
mod peers;
mod slow_disks;
mod three_voters;
