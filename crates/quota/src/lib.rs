//! Kafka's client and replication quotas.
//!
//! * [`QuotaTable`] stores the limits for users and client ids, and finds the one that applies to a client.
//! * [`ClientRate`] and [`TokenBucket`] measure a client's recent usage and compute its throttle time.
//! * [`ReplicationQuota`] determines when throttled replicas must wait.
//!
//! This crate reads no clock and delays no client: the caller supplies the time and enforces the returned throttle
//! times.

#![doc = include_str!("../README.md")]

mod client;
mod replication;
mod samples;
mod table;

pub use client::{ClientRate, TokenBucket};
pub use replication::{QuotaRules, ReplicationQuota};
pub use samples::Window;
pub use table::{Quota, QuotaKind, QuotaTable};
