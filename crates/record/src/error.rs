//! Errors in batches, and their classification.

use ottla_codec::DecodeError;

/// Why a batch cannot be accepted or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The input ends in the middle of the batch or, where exactly one batch is expected, continues after it.
    #[error("batch needs {needed} bytes, but the input has {remaining}")]
    Truncated {
        /// Bytes that the batch needs.
        needed: usize,
        /// Bytes that were left.
        remaining: usize,
    },
    /// The length field is negative, or too small for any batch.
    #[error("batch length {0} is too small")]
    Length(i32),
    /// The batch has a format before version 2, which Kafka has rejected since 4.0 (KIP-724).
    #[error("record format version {0} is no longer supported")]
    Legacy(u8),
    /// The format version (magic) is unknown.
    #[error("unknown record format version {0}")]
    Magic(i8),
    /// The content does not match its checksum.
    #[error("stored crc is {stored:#010x}, computed crc is {computed:#010x}")]
    Crc {
        /// Checksum in the header.
        stored: u32,
        /// Checksum of the bytes.
        computed: u32,
    },
    /// The attributes have an unknown codec.
    #[error("unknown compression type id {0}")]
    UnknownCodec(u16),
    /// The base offset is negative, or out of order with the adjacent batches.
    #[error("base offset {0} is negative or out of order")]
    BaseOffset(i64),
    /// The last offset is below the base offset, or too large.
    #[error("invalid last offset delta {0}")]
    OffsetRange(i32),
    /// The record count is negative, or zero in a client's batch.
    #[error("invalid record count {0}")]
    RecordCount(i32),
    /// The range of offsets does not match the record count.
    #[error("batch spans {offsets} offsets, but its record count is {count}")]
    CountMismatch {
        /// Number of offsets from the base to the last one.
        offsets: u64,
        /// Record count in the header.
        count: u32,
    },
    /// A client sent control records.
    #[error("clients are not allowed to write control records")]
    ControlFromClient,
    /// There is a producer id but no sequence.
    #[error("batch with a producer id has no valid sequence")]
    MissingSequence,
    /// The base offset of a client's batch is not 0.
    #[error("base offset should be 0, but is {0}")]
    ClientBaseOffset(u64),
    /// A timestamp is outside the limits, or a producer has set the type LogAppendTime.
    #[error("timestamp {0} is out of range or of a type that producers may not set")]
    Timestamp(i64),
    /// A record cannot be parsed.
    #[error("record {index}: {source}")]
    Record {
        /// The record's zero-based index in the batch.
        index: u32,
        /// The decoder's error.
        #[source]
        source: DecodeError,
    },
    /// There are bytes after the last record, or a record's size does not match its content.
    #[error("record {index}: size does not match its content")]
    RecordSize {
        /// The record's zero-based index in the batch.
        index: u32,
    },
    /// The compressed records cannot be decompressed.
    #[error("failed to decompress {codec} data: {reason}")]
    Decompress {
        /// Name of the codec.
        codec: &'static str,
        /// The decoder's error message.
        reason: String,
    },
    /// The decompressed records exceed the limit on the size or on the ratio.
    #[error("decompressed records exceed the limit of {limit} bytes")]
    TooLarge {
        /// The exceeded limit, in bytes.
        limit: usize,
    },
    /// A control record cannot be parsed.
    #[error("control record: {0}")]
    Control(#[source] DecodeError),
    /// A segment ends where a log must have further batches.
    #[error("no segment has offsets {first} to {last}")]
    Missing {
        /// The first missing offset.
        first: u64,
        /// The last missing offset.
        last: u64,
    },
}

/// The category of a [`BatchError`], which determines the Kafka error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchErrorCategory {
    /// The bytes are corrupt (`CORRUPT_MESSAGE`).
    Corrupt,
    /// The producer has built an invalid batch (`INVALID_RECORD`).
    Invalid,
    /// A timestamp is invalid (`INVALID_TIMESTAMP`).
    Timestamp,
    /// The batch has a legacy format (`INVALID_RECORD`, because Kafka no longer converts such batches).
    Format,
    /// The codec is unknown (`UNSUPPORTED_COMPRESSION_TYPE`).
    Codec,
    /// The data exceeds the limits (`MESSAGE_TOO_LARGE`).
    TooLarge,
}

impl BatchError {
    /// The category of the error, which determines the Kafka error code.
    pub fn fault(&self) -> BatchErrorCategory {
        match self {
            Self::Truncated { .. }
            | Self::Length(_)
            | Self::Magic(_)
            | Self::Crc { .. }
            | Self::Missing { .. } => BatchErrorCategory::Corrupt,
            Self::Legacy(_) => BatchErrorCategory::Format,
            Self::UnknownCodec(_) => BatchErrorCategory::Codec,
            Self::Timestamp(_) => BatchErrorCategory::Timestamp,
            Self::TooLarge { .. } => BatchErrorCategory::TooLarge,
            Self::BaseOffset(_)
            | Self::OffsetRange(_)
            | Self::RecordCount(_)
            | Self::CountMismatch { .. }
            | Self::ControlFromClient
            | Self::MissingSequence
            | Self::ClientBaseOffset(_)
            | Self::Record { .. }
            | Self::RecordSize { .. }
            | Self::Decompress { .. }
            | Self::Control(_) => BatchErrorCategory::Invalid,
        }
    }
}

/// Why a batch could not be built.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The batch is too large for its length field.
    #[error("batch of {0} bytes is too large")]
    TooLarge(usize),
    /// There are too many records for the count field.
    #[error("too many records for one batch")]
    TooManyRecords,
    /// The codec failed, or does not support the level.
    #[error("{codec} compression failed: {reason}")]
    Compress {
        /// Name of the codec.
        codec: &'static str,
        /// The encoder's error message.
        reason: String,
    },
    /// A control record could not be encoded.
    #[error("control record: {0}")]
    Control(#[source] ottla_codec::EncodeError),
}
