//! A broker's partitions: log directories, replication, retention and compaction.
//!
//! [`ReplicaManager`] wires the components together and passes metadata changes on to them; no component depends on it.
//! Request handlers use it to look up a [`Partition`].

#![doc = include_str!("../README.md")]

mod alter_partition;
mod changed;
mod cleaner;
mod config;
mod directories;
mod directory;
mod disk;
mod error_code;
mod fetcher;
mod flusher;
mod manager;
mod mover;
mod pace;
mod partition;
mod partitions;
mod pending_commits;
mod purgatory;
mod refusal;
mod scrub;
mod stats;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod throttles;
mod upkeep;

pub use alter_partition::IsrChanges;
pub use changed::{ChangedPartitions, PartitionKey, TopicKey};
pub use cleaner::{Cleaner, LastPass};
pub use config::is_internal;
pub use directories::{
    Assignment, Cut, Cuts, DirectoryView, Found, LogDirectories, METADATA_TOPIC, Machine,
    MoveError, MoveView, OpenedDirectory,
};
pub use directory::Directory;
pub use disk::DiskReads;
pub use error_code::{append_refusal, log_error, read_error};
pub use fetcher::{Fetchers, until_durable};
pub use manager::{NewFollowers, ReplicaManager};
pub use mover::MoverThread;
pub use ottla_log::Shortage;
pub use ottla_replica::Durability;
pub use partition::{
    Acks, Appended, FromClient, FromCoordinator, FsLog, Partition, PartitionConfig,
    PartitionFigures, Position, Reach, ReadOutcome, ReadSpec, Reader, Seek, Stretch,
};
pub use partitions::{HostedTopic, PartitionId, Partitions};
pub use pending_commits::PendingCommits;
pub use purgatory::Wait;
pub use refusal::Refusal;
pub use scrub::Scrub;
pub use stats::BrokerTopicStats;
pub use throttles::{End, Throttles, window};
pub use upkeep::{Housekeeping, Upkeep};
