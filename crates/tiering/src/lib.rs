//! Runs tiered storage in a broker: connects crate `tier` to the partitions, the object store and the metadata topic.
#![doc = include_str!("../README.md")]

mod backup;
mod context;
mod copy_check;
mod deleted_topics;
mod driver;
mod gauges;
mod hold;
mod imports;
mod jobs;
mod metadata;
mod reads;
mod rollback;
mod service;
mod store;
mod store_check;
mod tracked;

pub use deleted_topics::FindRemovedTopics;
pub use ottla_tier::METADATA_TOPIC;
pub use service::{OpenError, RemoteStore, TieredStorage};
