//! Tests of share-partitions and the share coordinator, separately and together.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod coordinator;
mod delivery;
mod simulation;
