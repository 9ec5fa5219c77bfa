//! Runs tiered storage in a broker: connects crate `tier` to the partitions, the object store and the metadata topic.
#![doc = include_str!("../README.md")]

mod context;
mod deleted_topics;
mod driver;
mod gauges;
mod jobs;
mod metadata;
mod outage;
mod reads;
mod service;
mod store;

pub use service::{OpenError, RemoteStore, TieredStorage};
