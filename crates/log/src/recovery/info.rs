//! The inputs and the results of a recovery.

use std::path::PathBuf;
use std::sync::Arc;

use ottla_types::{Offset, TopicId, TopicPartition, WallTime};

use crate::config::LogConfig;
use crate::journal::JournalId;

/// The inputs for opening a log that are stored outside its directory.
#[derive(Clone, Debug)]
pub struct OpenInfo {
    /// The partition.
    pub partition: TopicPartition,
    /// The expected topic id; `None` accepts the one in the directory.
    pub topic_id: Option<TopicId>,
    /// Whether the log directory was shut down cleanly.
    pub clean: bool,
    /// Offset up to which the records are known to be on disk.
    pub recovery_point: Offset,
    /// The checkpointed log start offset.
    pub log_start: Offset,
    /// Settings.
    pub config: Arc<LogConfig>,
    /// Whether the operator accepts that corrupt records, and all records after them, are truncated; their bytes are
    /// saved in `.quarantine` files.
    pub accept_damage: bool,
    /// The current time.
    pub now: WallTime,
}

/// Results of a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// Bytes of batches that were checked.
    pub checked_bytes: u64,
    /// Bytes that were truncated.
    pub truncated_bytes: u64,
    /// Files with the truncated bytes.
    pub quarantined: Vec<PathBuf>,
    /// Number of segments whose indexes were rebuilt.
    pub rebuilt_segments: usize,
    /// Number of leftover files that were removed.
    pub removed_files: usize,
    /// Set to the recovery point if, after an unclean shutdown, the log ends below it on a batch boundary. Flushed
    /// records are then missing, which a power failure cannot cause. If the log ends below the recovery point in the
    /// middle of a batch, recovery reports corruption instead.
    pub ends_before: Option<Offset>,
    /// Whether a tiered log has lost where its transactions began, so that aborted remote records may be visible.
    pub has_unknown_transactions: bool,
    /// The journal named by a leftover marker. If it is that of another log directory, it was not replayed into this log,
    /// which may therefore lack acknowledged records.
    pub journal: Option<JournalId>,
}
