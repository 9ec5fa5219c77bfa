//! Share-partitions and their coordinator, alone and together.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by its panic")]

mod delivery;
mod simulation;
