//! Converts message formats 0 and 1 to format 2, with the offsets and timestamps that Kafka's consumer reports.

mod message;

use bytes::Bytes;
use ottla_types::Offset;

use self::message::{Entry, Message};
use crate::batch::Batch;
use crate::builder::BatchBuilder;
use crate::compress::{DecompressLimits, decompress, repair_lz4_header_checksum};
use crate::error::{BatchError, BuildError};
use crate::format::HEADER_LEN;
use crate::header::{Compression, TimestampType};
use crate::record::NewRecord;

/// Converts one top-level entry of a message set (offset, size, message) in format 0 or 1 to one batch in format 2.
///
/// An uncompressed message becomes a batch of one record. A compressed wrapper becomes a batch with the same codec,
/// whose last offset is the wrapper's offset. As in Kafka, a wrapper offset of 0 counts as unassigned: the inner
/// offsets are then absolute, and the last of them ends the batch. Format 0 has no timestamps, so its records get
/// `CreateTime` -1. The batch has no producer id and no leader epoch, and the same entry always gives the same bytes.
///
/// # Errors
/// `entry` is not exactly one valid entry, or its records exceed `limits` before or after the conversion.
pub fn convert_legacy_entry(
    entry: &Bytes,
    limits: &DecompressLimits,
) -> Result<Batch, LegacyError> {
    let (outer, rest) = Entry::split(entry)?;
    if !rest.is_empty() {
        return Err(LegacyError::TrailingBytes(rest.len()));
    }

    let message = Message::parse(outer.message)?;
    if message.codec == Compression::None {
        let mut builder = new_builder(&message, outer.offset, entry.len())?;
        builder.push(&new_record(&message));
        return finish(builder);
    }

    let message_set = decompress_wrapper(entry, &message, limits)?;
    let builder = convert_message_set(outer.offset, &message, &message_set)?;
    let records_len = builder.uncompressed_len() - HEADER_LEN;
    let batch = finish(builder)?;

    // Recompression can raise the ratio, and the caller must be able to read the batch with the same limits.
    let limit = limits.max_output_len(batch.body().len());
    if records_len > limit {
        return Err(LegacyError::Batch(BatchError::TooLarge { limit }));
    }
    Ok(batch)
}

/// Why an entry in format 0 or 1 cannot be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LegacyError {
    /// The input ends within the named field, or the field's length is invalid.
    #[error("message {0} is truncated or has an invalid length")]
    Truncated(&'static str),
    /// This many bytes follow the entry, or the value of a message.
    #[error("{0} unexpected bytes after the message")]
    TrailingBytes(usize),
    /// The format version (magic) is neither 0 nor 1.
    #[error("message format version is {0}, expected 0 or 1")]
    Magic(i8),
    /// A message does not match its checksum.
    #[error("stored crc is {stored:#010x}, computed crc is {computed:#010x}")]
    Crc {
        /// Checksum in the message.
        stored: u32,
        /// Checksum of the bytes.
        computed: u32,
    },
    /// The codec is unknown, or is zstd, which requires format 2.
    #[error("compression type id {0} is invalid in message formats 0 and 1")]
    Codec(u8),
    /// A wrapper's value is null or has no messages.
    #[error("compressed message has no inner messages")]
    EmptyWrapper,
    /// A wrapper contains another wrapper.
    #[error("inner message is compressed")]
    NestedCompression,
    /// An offset is negative, does not increase, or is too far from the first one for an offset delta.
    #[error("offset {0} is out of range or out of order")]
    Offset(i64),
    /// The wrapper's offset is below the offset of its last inner message.
    #[error("wrapper offset {wrapper} is below the last inner offset {last_inner}")]
    WrapperOffset {
        /// Offset of the wrapper.
        wrapper: i64,
        /// Offset of the last inner message, as stored.
        last_inner: i64,
    },
    /// The records cannot be decompressed, or exceed the limits.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The batch in format 2 cannot be built.
    #[error(transparent)]
    Build(#[from] BuildError),
}

fn decompress_wrapper(
    entry: &Bytes,
    wrapper: &Message<'_>,
    limits: &DecompressLimits,
) -> Result<Bytes, LegacyError> {
    let value = wrapper.value.ok_or(LegacyError::EmptyWrapper)?;

    // In format 0, Kafka writes a wrong frame header checksum and ignores it when reading (KIP-57). The message's CRC
    // covers the header anyway. A header that cannot be repaired is left for the decoder to report.
    let repaired = if wrapper.magic == 0 && wrapper.codec == Compression::Lz4 {
        repair_lz4_header_checksum(value)
    } else {
        None
    };

    let compressed = repaired.map_or_else(|| entry.slice_ref(value), Bytes::from);
    Ok(decompress(wrapper.codec, &compressed, limits)?)
}

fn convert_message_set(
    wrapper_offset: i64,
    wrapper: &Message<'_>,
    message_set: &[u8],
) -> Result<BatchBuilder, LegacyError> {
    let (first_inner, last_inner) = inner_offset_range(message_set)?;
    let last_offset = if wrapper_offset == 0 { last_inner } else { wrapper_offset };
    if last_offset < last_inner {
        return Err(LegacyError::WrapperOffset { wrapper: wrapper_offset, last_inner });
    }

    // Relative offsets are anchored at the last message: compaction may have removed the one with relative offset 0.
    let base_offset = match wrapper.magic {
        0 => first_inner,
        _ => last_offset.saturating_sub(offset_delta(first_inner, last_inner)?.into()),
    };
    let mut builder = new_builder(wrapper, base_offset, message_set.len())?
        .last_offset_delta(offset_delta(base_offset, last_offset)?);

    let mut rest = message_set;
    while !rest.is_empty() {
        let (inner, tail) = Entry::split(rest)?;
        // Like Kafka's consumer, accept an inner message whose format differs from the wrapper's.
        let message = Message::parse(inner.message)?;
        if message.codec != Compression::None {
            return Err(LegacyError::NestedCompression);
        }

        builder.push_at(offset_delta(first_inner, inner.offset)?, &new_record(&message));
        rest = tail;
    }
    Ok(builder)
}

/// Returns the first and the last stored offset, and checks that the offsets increase.
fn inner_offset_range(message_set: &[u8]) -> Result<(i64, i64), LegacyError> {
    if message_set.is_empty() {
        return Err(LegacyError::EmptyWrapper);
    }

    let (first, mut rest) = Entry::split(message_set)?;
    let mut last_offset = first.offset;
    while !rest.is_empty() {
        let (inner, tail) = Entry::split(rest)?;
        if inner.offset <= last_offset {
            return Err(LegacyError::Offset(inner.offset));
        }

        last_offset = inner.offset;
        rest = tail;
    }
    Ok((first.offset, last_offset))
}

fn offset_delta(base: i64, offset: i64) -> Result<u32, LegacyError> {
    offset
        .checked_sub(base)
        .and_then(|delta| i32::try_from(delta).ok())
        .and_then(|delta| u32::try_from(delta).ok())
        .ok_or(LegacyError::Offset(offset))
}

/// Starts a batch with the codec and timestamp type of the top-level message; inner timestamp types have no effect.
fn new_builder(
    outer: &Message<'_>,
    base_offset: i64,
    messages_len: usize,
) -> Result<BatchBuilder, LegacyError> {
    let base_offset = Offset::from_wire(base_offset).ok_or(LegacyError::Offset(base_offset))?;
    let builder = BatchBuilder::with_capacity(outer.codec, HEADER_LEN + messages_len)
        .base_offset(base_offset);

    Ok(match outer.timestamp_type {
        TimestampType::CreateTime => builder,
        TimestampType::LogAppendTime => builder.log_append_time(outer.timestamp),
    })
}

fn new_record<'a>(message: &Message<'a>) -> NewRecord<'a> {
    NewRecord { timestamp: message.timestamp, key: message.key, value: message.value, headers: &[] }
}

fn finish(builder: BatchBuilder) -> Result<Batch, LegacyError> {
    Ok(Batch::parse(builder.build()?)?)
}
