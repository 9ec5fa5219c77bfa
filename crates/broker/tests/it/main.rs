//! Tests of an in-process node. They share one program, because each program links the whole broker.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "test code fails by panicking")]

mod compaction;
mod directories;
mod operator_tasks;
mod security;
