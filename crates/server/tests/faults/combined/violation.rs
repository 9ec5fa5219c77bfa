//! The ways in which a run can break a guarantee.

use std::fmt;

/// The kind of a violation; a campaign reports the time to the first violation of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ViolationKind {
    /// A committed record is missing, and neither compaction nor deletion explains it.
    LostRecord,
    /// The log start offset passed a record that neither retention nor DeleteRecords may remove.
    PrematureDeletion,
    /// The key, value, headers or timestamp of a record differ from what was produced.
    ChangedRecord,
    /// The leader epoch of an offset differs between two reads, or from the leader epoch checkpoint.
    ChangedEpoch,
    /// A record was read that was never produced to that partition, or that the broker has rejected.
    PhantomRecord,
    /// A deleted topic, or one of its records, is visible again.
    DeletedTopicVisible,
    /// One record has two offsets.
    DuplicateRecord,
    /// One offset has two records.
    OffsetConflict,
    /// Offsets in a read do not increase, or an idempotent producer's records are out of order.
    Reordering,
    /// A `read_committed` consumer received a record from an open or aborted transaction.
    UncommittedRead,
    /// Compaction removed a tombstone, but kept an older record with its key.
    ResurrectedKey,
    /// A share consumer received a record again after its acceptance was confirmed.
    Redelivery,
    /// A new member of a consumer group received a record from before a confirmed offset commit.
    LostOffsetCommit,
    /// The confirmed creation or deletion of a config or a group was undone.
    LostUpdate,
    /// A schema id names two schemas, or a version does although it was not deleted permanently.
    ReusedSchemaId,
    /// A subject has two live schemas that are incompatible.
    IncompatibleSchemas,
    /// The registry denies a schema that it has acknowledged or served, or has undone a deletion.
    LostSchema,
    /// The registry has a schema that was never sent, or whose registration has changed nothing.
    PhantomSchema,
    /// Confluent's registry cannot read a record of `_schemas`.
    UnreadableSchemaRecord,
    /// Two members of a streams group own the same active task.
    SharedTask,
    /// A share group never received a committed record.
    UndeliveredRecord,
    /// A batch in a Fetch response or in a segment cannot be parsed, or fails its CRC.
    CorruptBatch,
    /// A Fetch response breaks the order of log start offset, last stable offset and high watermark, or ListOffsets
    /// disagrees with the records.
    InconsistentOffsets,
    /// The replicas of a partition differ on disk.
    ReplicaMismatch,
    /// A producer received a non-retriable error.
    FatalProduceError,
    /// A node exited unexpectedly, panicked, or failed to shut down cleanly.
    NodeExit,
    /// The cluster did not become readable, writable and fully replicated in time.
    Unavailable,
    /// Retention, DeleteRecords, topic deletion or tiering did not free space on a full disk, or records that retention
    /// or compaction must remove are kept.
    SpaceNotFreed,
    /// An idle broker keeps files or descriptors that it no longer needs, or does not sync closed segments.
    ResourceLeak,
    /// A broker reported data loss, corruption or a failed directory that no fault explains, or the metrics of a healthy
    /// cluster report a problem.
    FalseAlarm,
}

#[derive(Clone, Debug)]
pub(super) struct Violation {
    pub(super) kind: ViolationKind,
    pub(super) detail: String,
}

impl ViolationKind {
    pub(super) fn with_detail(self, detail: impl Into<String>) -> Violation {
        Violation { kind: self, detail: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.detail)
    }
}

impl std::error::Error for Violation {}
