//! Error types, one for each kind of operation; `blame` classifies an error by its cause.
//!
//! The append, read and log errors are deliberately exhaustive: the broker maps each variant to an error code, so a new
//! variant does not compile until it has one.

use std::io;
use std::path::PathBuf;

use ottla_record::{BatchError, RecordsRefused};
use ottla_types::{ErrorOrigin, Offset, ProducerEpoch, ProducerId, Sequence, TopicId};

/// Why records were not appended.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The batch is invalid; the log is unchanged.
    #[error("batch rejected: {0}")]
    Batch(#[from] BatchError),
    /// Some records of the batch are invalid; the log is unchanged.
    #[error("records rejected: {0}")]
    Records(RecordsRefused),
    /// A leader append did not contain exactly one batch. Holds 0 if it had none, and 2 if it had two or more.
    #[error("expected exactly one batch per append, got {0}")]
    BatchCount(usize),
    /// The batch is larger than `max.message.bytes`.
    #[error("batch of {size} bytes is larger than {max}")]
    TooLarge {
        /// The batch size in bytes.
        size: usize,
        /// Largest size allowed.
        max: usize,
    },
    /// The batch is larger than the segment size.
    #[error("batch of {size} bytes does not fit into a segment of {max} bytes")]
    LargerThanSegment {
        /// The batch size in bytes.
        size: usize,
        /// `segment.bytes`.
        max: u64,
    },
    /// The records could not be compressed with the topic's compression type.
    #[error("failed to recompress records: {0}")]
    Recompress(#[source] ottla_record::BuildError),
    /// The batch is transactional, but the producer has no ongoing transaction on this partition.
    #[error("producer {0} has no ongoing transaction on this partition")]
    NoTransaction(ProducerId),
    /// The batch is not transactional, but the producer has an open transaction.
    #[error("producer {0} sent a non-transactional batch during an ongoing transaction")]
    OutsideTransaction(ProducerId),
    /// A producer with the same id and a newer epoch has already written to the log.
    #[error(
        "producer {producer_id} is fenced: epoch {epoch} is older than the current epoch {current}"
    )]
    ProducerFenced {
        /// The producer.
        producer_id: ProducerId,
        /// Epoch of the batch.
        epoch: ProducerEpoch,
        /// Newest epoch seen.
        current: ProducerEpoch,
    },
    /// The marker's coordinator is fenced: one with a newer epoch has already written a marker for this producer.
    #[error(
        "transaction coordinator of producer {producer_id} is fenced: epoch {epoch} is older than the current \
         epoch {current}"
    )]
    CoordinatorFenced {
        /// The producer.
        producer_id: ProducerId,
        /// Epoch of the marker's coordinator.
        epoch: i32,
        /// Newest epoch seen.
        current: i32,
    },
    /// The batch's sequence number does not follow the producer's last one.
    #[error("out of order sequence number for producer {producer_id}: got {first} after {last:?}")]
    OutOfOrderSequence {
        /// The producer.
        producer_id: ProducerId,
        /// First sequence of the batch.
        first: Sequence,
        /// The producer's last sequence number; `None` if it has no batch in this epoch, so that 0 was expected.
        last: Option<Sequence>,
    },
    /// The batches start below the log end offset. On a follower, this happens if DeleteRecords moved a log start
    /// offset into the middle of a batch: either the leader's log start offset, or that of the follower's empty log.
    /// The follower needs no earlier records, so it can restart its log at `first` with
    /// [`truncate_fully`](crate::PartitionLog::truncate_fully).
    #[error("first offset {first} is below the log end offset {end}")]
    UnexpectedOffset {
        /// First offset of the batches.
        first: Offset,
        /// The log end offset.
        end: Offset,
    },
    /// The disk is full, or there is another [`Shortage`](crate::Shortage), identified by `source`. The log is
    /// unchanged, and later appends may succeed.
    #[error("out of disk space or file descriptors for the append at offset {at}")]
    NoSpace {
        /// Offset of the first record of the append.
        at: Offset,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The log does not end at the offset recorded by the clean shutdown, so its files were modified. The log rejects
    /// all later appends.
    #[error(
        "the last batch ends at offset {found}, but the clean shutdown recorded log end offset {end}"
    )]
    WrongEnd {
        /// Offset recorded by the clean shutdown.
        end: Offset,
        /// Offset after the last batch.
        found: Offset,
    },
    /// An earlier failure left the end of the log in an unknown state; reopen the log to recover it.
    #[error("the log is unusable after an earlier failure")]
    Failed,
    /// The disk failed and its content is unknown, so the log rejects all later appends.
    #[error("append at offset {at} failed")]
    Disk {
        /// Offset of the first record of the append.
        at: Offset,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

impl AppendError {
    /// Who is at fault.
    pub fn blame(&self) -> ErrorOrigin {
        match self {
            Self::Batch(_)
            | Self::Records(_)
            | Self::BatchCount(_)
            | Self::TooLarge { .. }
            | Self::LargerThanSegment { .. }
            | Self::NoTransaction(_)
            | Self::OutsideTransaction(_)
            | Self::ProducerFenced { .. }
            | Self::CoordinatorFenced { .. }
            | Self::OutOfOrderSequence { .. } => ErrorOrigin::Client,
            Self::NoSpace { .. } | Self::WrongEnd { .. } => ErrorOrigin::Operator,
            Self::Failed | Self::Disk { .. } => ErrorOrigin::Disk,
            Self::Recompress(_) | Self::UnexpectedOffset { .. } => ErrorOrigin::Bug,
        }
    }
}

/// Why records could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is not in the log.
    #[error("offset is out of range (log start offset {start}, log end offset {end})")]
    OutOfRange {
        /// The log start offset.
        start: Offset,
        /// The log end offset.
        end: Offset,
    },
    /// A batch on disk is corrupt.
    #[error("segment {segment} is corrupt at byte {position}: {source}")]
    Corrupt {
        /// The segment's base offset.
        segment: Offset,
        /// The byte position in the segment file.
        position: u64,
        /// The error found at that position.
        #[source]
        source: BatchError,
    },
    /// The disk failed.
    #[error("read failed")]
    Disk(#[from] io::Error),
}

impl ReadError {
    /// Converts to an I/O error, keeping the original one so that a [`Shortage`](crate::Shortage) stays detectable.
    pub(crate) fn into_io(self) -> io::Error {
        match self {
            Self::Disk(source) => source,
            other => io::Error::other(other),
        }
    }

    /// Who is at fault.
    pub fn blame(&self) -> ErrorOrigin {
        match self {
            Self::OutOfRange { .. } => ErrorOrigin::Client,
            Self::Corrupt { .. } | Self::Disk(_) => ErrorOrigin::Disk,
        }
    }
}

/// Why a log could not be opened or created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The disk failed.
    #[error("failed to access {}", path.display())]
    Disk {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The directory belongs to another topic with the same name.
    #[error("directory belongs to topic id {found}, not {expected}")]
    WrongTopic {
        /// Id in `partition.metadata`.
        found: TopicId,
        /// Current id of the topic.
        expected: TopicId,
    },
    /// The directory for a new log already contains another log's files. Nothing was changed.
    #[error("cannot create the log: {} already exists", path.display())]
    Exists {
        /// One of the existing files.
        path: PathBuf,
    },
    /// A file is not in Kafka's format.
    #[error("{}: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// Records that had been flushed are corrupt. No file was changed; the partition stays offline until it is restored
    /// or the operator accepts the loss.
    #[error("{} ({detail}): {source}", describe_corruption(*.segment, *.position, .source))]
    Corrupt {
        /// The segment's base offset.
        segment: Offset,
        /// The byte position in the segment file.
        position: u64,
        /// Why this cannot be a torn write at the end of the log.
        detail: CorruptDetail,
        /// The error found at that position.
        #[source]
        source: BatchError,
    },
}

fn describe_corruption(segment: Offset, position: u64, source: &BatchError) -> String {
    if matches!(source, BatchError::Missing { .. }) {
        format!("records are missing after segment {segment}")
    } else {
        format!("segment {segment} is corrupt at byte {position}")
    }
}

impl OpenError {
    /// Converts to an I/O error, keeping the original one so that a [`Shortage`](crate::Shortage) stays detectable.
    pub(crate) fn into_io(self) -> io::Error {
        match self {
            Self::Disk { source, .. } => source,
            other => io::Error::other(other),
        }
    }

    /// Who is at fault.
    pub fn blame(&self) -> ErrorOrigin {
        match self {
            Self::WrongTopic { .. } | Self::Exists { .. } | Self::Malformed { .. } => {
                ErrorOrigin::Operator
            }
            Self::Disk { .. } | Self::Corrupt { .. } => ErrorOrigin::Disk,
        }
    }
}

/// Why corruption cannot be a torn write at the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptDetail {
    /// The corruption is before the recovery point, so the bytes had been synced.
    BeforeRecoveryPoint,
    /// Intact batches follow in the same file.
    BatchesFollow,
    /// The corruption is not in the last segment.
    SegmentsFollow,
}

impl std::fmt::Display for CorruptDetail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::BeforeRecoveryPoint => "before the recovery point",
            Self::BatchesFollow => "intact batches follow",
            Self::SegmentsFollow => "segments follow",
        })
    }
}

/// Why a log modification other than an append failed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// An earlier failure left the end of the log in an unknown state; reopen the log to recover it.
    #[error("the log is unusable after an earlier failure")]
    Failed,
    /// The offset is outside of the allowed range.
    #[error("offset {offset} is outside the allowed range {start} to {limit}")]
    OutOfRange {
        /// The offset.
        offset: Offset,
        /// Lowest offset allowed.
        start: Offset,
        /// Highest offset allowed.
        limit: Offset,
    },
    /// The log could not be read.
    #[error(transparent)]
    Read(ReadError),
    /// The disk failed, or there is a [`Shortage`](crate::Shortage). [`is_failed`](crate::PartitionLog::is_failed)
    /// reports whether the log rejects all later changes.
    #[error("disk failed")]
    Disk(#[from] io::Error),
}

impl LogError {
    /// Who is at fault.
    pub fn blame(&self) -> ErrorOrigin {
        match self {
            Self::OutOfRange { .. } => ErrorOrigin::Client,
            Self::Read(read) => read.blame(),
            Self::Failed | Self::Disk(_) => ErrorOrigin::Disk,
        }
    }
}

impl From<ReadError> for LogError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Disk(source) => Self::Disk(source),
            other => Self::Read(other),
        }
    }
}
