//! Seeded properties and examples, checked against a model of a cluster.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic fails the test")]

mod balancer;
mod model;
mod plans;
mod scheduler;
mod throttles;
