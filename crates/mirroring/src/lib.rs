//! Runs mirrors in a broker: carries out what `ottla-mirror` decides.

#![doc = include_str!("../README.md")]

mod checkpoints;
mod context;
mod credentials;
mod fetcher;
mod led_partition;
mod mirror;
mod router;
mod service;
mod store;
mod supervisor;
mod sync;

pub use context::is_own_client_id;
pub use service::Mirroring;
