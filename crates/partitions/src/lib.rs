//! A broker's partitions: log directories, replication, retention and compaction.
//!
//! [`ReplicaManager`] wires the components together and passes metadata changes on to them; no component depends on it.
//! Request handlers use it to look up a [`Partition`].

#![doc = include_str!("../README.md")]

mod alter_partition;
mod changed_partitions;
mod cleaner;
mod config;
mod directories;
mod directory;
mod disk_reads;
mod error_code;
mod fetcher;
mod flusher;
mod hang_monitor;
mod housekeeping;
mod io_throttle;
mod log_dir_path;
mod manager;
mod mover;
mod partition;
mod partitions;
mod pending_commits;
mod progress;
mod purgatory;
mod rejection;
mod scrub;
mod stats;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod throttles;

pub use alter_partition::IsrChangeQueue;
pub use changed_partitions::{ChangedPartitions, PartitionKey, TopicKey};
pub use cleaner::{Cleaner, CleanerPassMetrics};
pub use config::{MIRROR_STATE_TOPIC, is_internal};
pub use directories::{
    Assignment, ConfiguredDirectory, DirectoryView, HostInfo, LeaderCheck, LogDirectories,
    METADATA_TOPIC, MirrorRestart, MoveError, MoveView, OpenedDirectory, Truncation, Truncations,
};
pub use directory::DirectoryHandle;
pub use disk_reads::PageCacheLoader;
pub use error_code::{append_rejection, log_error_code, read_error_code};
pub use fetcher::{
    LastingFetchError, ReadAheadPositions, ReplicaFetcherManager, wait_until_durable,
};
pub use hang_monitor::{HANG_CHECK_INTERVAL, HangMonitor};
pub use housekeeping::{Housekeeping, HousekeepingTask};
pub use log_dir_path::absolute_log_dir;
pub use manager::{LastLeadershipGain, ReplicaManager};
pub use mover::MoverThread;
pub use ottla_log::Shortage;
pub use ottla_replica::{Durability, FollowError};
pub use partition::{
    Acks, AppendResult, ClientBatch, CoordinatorBatch, FetchIsolation, FsLog, MirrorLogState,
    OffsetSpec, Partition, PartitionConfig, PartitionStats, Promotion, REMOTE_NOT_READY, RangeRead,
    ReadOutcome, ReadSpec, ReaderKind, RemoteStorage, SyncStart, TOMBSTONES_COMPLETE_FROM,
    TOMBSTONES_KEPT_FROM, TimestampAndOffset, expected_end_offset,
};
pub use partitions::{HostedTopic, PartitionId, Partitions};
pub use pending_commits::PendingCommits;
pub use purgatory::RequestWaiter;
pub use rejection::Rejection;
pub use scrub::LogScrubber;
pub use stats::BrokerTopicStats;
pub use throttles::{QuotaSide, ReplicationQuotas, quota_window};
