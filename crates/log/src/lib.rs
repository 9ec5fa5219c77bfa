//! A segmented, crash-safe log of Kafka record batches, in Kafka's on-disk format.
//!
//! A [`LogDirectory`] holds the partitions on one disk. An existing partition is opened as an [`UnrecoveredLog`] and
//! becomes a [`PartitionLog`] once the end of its log has been checked; [`PartitionLog::create`] creates a new one. A
//! leader append is prepared without the partition lock ([`LogConfig::prepare`]) and then needs a single write. Flushes
//! ([`PartitionLog::prepare_flush`]) and compaction ([`PartitionLog::prepare_compaction`]) are started under the lock
//! and run without it.
//!
//! This crate uses no threads, timers, clock or network, and is unaware of replicas: the caller passes in the high
//! watermark. It accesses the disk only through [`Storage`].

#![doc = include_str!("../README.md")]
#![allow(
    clippy::indexing_slicing,
    reason = "only the log's internal lists are indexed; untrusted bytes are read with `get` and `Reader`"
)]

pub mod format;
pub mod generated;
pub mod storage;

mod batch_scanner;
mod checkpoint;
mod compact;
mod config;
mod deprecated;
mod directory;
mod epochs;
mod error;
mod index;
mod journal;
mod lease;
mod partition;
mod prepare;
mod producer;
mod read_window;
mod recovery;
mod reserve;
mod segment;
mod segment_summary;
mod txn_index;
mod verify;
mod verify_transactions;

pub use checkpoint::{CleanShutdown, MetaProperties, Offsets};
pub use compact::{
    Cleanable, CleanedSegments, CompactionError, CompactionJob, CompactionStats, MapSettings,
    OffsetMap, ThrottleFn,
};
pub use config::{LogConfig, Validation};
pub use deprecated::*;
pub use directory::{
    Checkpoint, DirectoryError, LockedDirectory, LogDirectory, LogSize, LogSizes, PartitionDir,
    PartitionDirKind,
};
pub use epochs::EpochEnd;
pub use error::{AppendError, CorruptDetail, LogError, OpenError, ReadError};
pub use journal::{
    BatchLoan, Commit, Journal, JournalAppend, JournalFile, JournalId, ReplaySummary,
};
pub use partition::NO_OWN_EPOCH;
pub use partition::{
    AppendInfo, BulkFlush, CopyJob, DeletedFiles, Expired, ExpiryReason, FetchSlice, FlushJob,
    PartitionLog, PendingSegmentDeletion, PrefixSyncJob, RelocateError, Relocation, ScrubJob,
    SyncPlan, TimestampedOffset, future_dir_name,
};
pub use partition::{
    ClosedSegment, ExportJob, ExportedSegment, LocalRetention, RestartState, SegmentIndexes,
};
pub use prepare::{AppendOrigin, PreparedAppend};
pub use producer::{Admission, ProducerView, TransactionGuard, TransactionalWrite};
pub use read_window::{ReadBuffer, ReadBuffers};
pub use recovery::{OpenInfo, RecoveryReport, SegmentCheck, UnrecoveredLog, read_topic_id};
pub use reserve::{Priority, Reserve};
pub use segment_summary::SegmentSummary;
pub use storage::{FsStorage, IndexFile, Shortage, Storage, StorageFile, delay_syncs};
pub use txn_index::AbortedTransaction;
pub use verify::{
    Finding, Problem, Remedy, VerificationReport, unclean_recovery_points, verify, verify_unflushed,
};

/// The schema of the messages in [`generated`], for tools that show them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/storage.schema");
