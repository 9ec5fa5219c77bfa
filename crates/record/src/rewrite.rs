//! Rewrites batches for log compaction: reads the records without copying them, and writes a batch with a subset of
//! them.
//!
//! As in Kafka's `MemoryRecords.filterTo`, records keep their offsets, and the batch keeps its producer and codec.

use bytes::Bytes;
use ottla_codec::{DecodeError, DecodeErrorKind, varlong_len};
use ottla_types::{Offset, Timestamp};

use crate::batch::crc32c;
use crate::compress::{CompressionSettings, DecompressLimits, compress, decompress};
use crate::error::{BatchError, BuildError};
use crate::format::{ATTRIBUTES_AT, CRC_AT, DELETE_HORIZON_BIT, HEADER_LEN, OVERHEAD};
use crate::header::{Attributes, BatchHeader, Compression, TimestampType};

/// A record in the body of its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawRecord<'a> {
    /// Offset in the partition.
    pub offset: Offset,
    /// The record's timestamp, or the batch's log append time.
    pub timestamp: Timestamp,
    /// Key.
    pub key: Option<&'a [u8]>,
    /// Whether the record has a value; otherwise it is a tombstone.
    pub has_value: bool,
    /// The entire encoded record, including its size.
    encoded: &'a [u8],
    /// The bytes from the offset delta to the end of the record, which a rewrite copies unchanged.
    fields: &'a [u8],
}

/// Iterates over the records of a decompressed body; stops after an error.
///
/// Only the key and the value are parsed, not the record headers.
#[derive(Clone, Debug)]
pub struct RawRecords<'a> {
    header: &'a BatchHeader,
    rest: &'a [u8],
    index: u32,
    failed: bool,
}

impl<'a> RawRecords<'a> {
    /// Starts at the first record of the body of a batch with this header.
    pub fn new(header: &'a BatchHeader, body: &'a [u8]) -> Self {
        Self { header, rest: body, index: 0, failed: false }
    }

    #[allow(
        clippy::inline_always,
        reason = "runs for every record; a call returns its result through memory"
    )]
    #[inline(always)]
    fn read(&mut self) -> Result<RawRecord<'a>, DecodeError> {
        let encoded = self.rest;
        let size = read_varint(&mut self.rest, "record size")?;
        let size = usize::try_from(size).map_err(|_| negative_length_error("record size", size))?;
        let mut fields = take_bytes(&mut self.rest, size, "record")?;
        let encoded = encoded.get(..encoded.len() - self.rest.len()).unwrap_or_default();

        take_bytes(&mut fields, 1, "record attributes")?;
        let timestamp_delta = read_varlong(&mut fields, "record timestamp delta")?;

        let from_offset_delta = fields;
        let delta = read_varint(&mut fields, "record offset delta")?;
        let offset = u32::try_from(delta)
            .ok()
            .and_then(|delta| self.header.base_offset.0.checked_add(delta.into()));
        let kind = DecodeErrorKind::InvalidValue(delta.into());
        let offset = offset.ok_or(DecodeError { field: "record offset delta", kind })?;

        // A negative length means that the key or value is null.
        let key = match usize::try_from(read_varint(&mut fields, "record key")?) {
            Ok(len) => Some(take_bytes(&mut fields, len, "record key")?),
            Err(_) => None,
        };
        let value_len = read_varint(&mut fields, "record value")?;
        if let Ok(len) = usize::try_from(value_len) {
            take_bytes(&mut fields, len, "record value")?;
        }

        Ok(RawRecord {
            offset: Offset(offset),
            timestamp: timestamp_of(self.header, timestamp_delta),
            key,
            has_value: value_len >= 0,
            encoded,
            fields: from_offset_delta,
        })
    }
}

impl<'a> Iterator for RawRecords<'a> {
    type Item = Result<RawRecord<'a>, BatchError>;

    #[allow(
        clippy::inline_always,
        reason = "runs for every record; a call returns its result through memory"
    )]
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.failed || self.index >= self.header.record_count {
            return None;
        }
        let index = self.index;
        let record = self.read().map_err(|source| BatchError::Record { index, source });
        self.index += 1;
        self.failed = record.is_err();
        Some(record)
    }
}

#[inline]
pub(crate) fn timestamp_of(header: &BatchHeader, delta: i64) -> Timestamp {
    match header.attributes.timestamp_type() {
        TimestampType::LogAppendTime => header.max_timestamp,
        TimestampType::CreateTime => Timestamp(header.base_timestamp.0.wrapping_add(delta)),
    }
}

/// The records of the batch in `bytes`, decompressed into `scratch` if necessary.
///
/// # Errors
/// See [`Batch::records`](crate::Batch::records).
pub fn raw_body<'a>(
    header: &BatchHeader,
    bytes: &'a [u8],
    limits: &DecompressLimits,
    scratch: &'a mut Bytes,
) -> Result<&'a [u8], BatchError> {
    let body = bytes.get(HEADER_LEN..).unwrap_or_default();
    match header.compression()? {
        Compression::None => Ok(body),
        // Compaction can leave an empty batch, which has no compressed data.
        _ if header.record_count == 0 => Ok(&[]),
        codec => {
            *scratch = decompress(codec, &Bytes::copy_from_slice(body), limits)?;
            Ok(scratch)
        }
    }
}

/// The time after which the tombstones or the marker in a batch are removed (KIP-534).
#[inline]
pub fn delete_horizon(header: &BatchHeader) -> Option<Timestamp> {
    header.attributes.has_delete_horizon().then_some(header.base_timestamp)
}

/// Writes a batch with the records of `body` whose index satisfies `keep`; there must be at least one. `horizon`
/// becomes the new delete horizon; `None` keeps the current one.
///
/// # Errors
/// The outer error means that `body` is invalid; the inner one, that the new batch could not be built.
///
/// # Panics
/// If no record is kept; use [`write_empty_batch`] in that case.
pub fn write_retained_records(
    header: &BatchHeader,
    body: &[u8],
    keep: impl Fn(usize) -> bool,
    horizon: Option<Timestamp>,
    out: &mut Vec<u8>,
) -> Result<Result<(), BuildError>, BatchError> {
    let start = out.len();
    let written = append_retained_records(header, body, keep, horizon, out);
    if !matches!(written, Ok(Ok(()))) {
        out.truncate(start);
    }
    written
}

/// Like [`write_retained_records`], but leaves a partial batch in `out` after an error.
fn append_retained_records(
    header: &BatchHeader,
    body: &[u8],
    keep: impl Fn(usize) -> bool,
    horizon: Option<Timestamp>,
    out: &mut Vec<u8>,
) -> Result<Result<(), BuildError>, BatchError> {
    let horizon = horizon.or_else(|| delete_horizon(header));
    let mut new = BatchHeader { max_timestamp: Timestamp::NONE, record_count: 0, ..*header };
    // A delete horizon is stored as the base timestamp. Without one, the first retained record provides the base.
    let mut base_timestamp = horizon;

    // Reserve space for the header, which depends on the records.
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);

    for (index, record) in RawRecords::new(header, body).enumerate() {
        let record = record?;
        if !keep(index) {
            continue;
        }

        let base = *base_timestamp.get_or_insert(record.timestamp);
        let delta_unchanged = base == header.base_timestamp
            && header.attributes.timestamp_type() == TimestampType::CreateTime;
        if delta_unchanged {
            out.extend_from_slice(record.encoded);
        } else {
            write_rebased_record(&record, base, out);
        }
        new.max_timestamp = new.max_timestamp.max(record.timestamp);
        new.record_count += 1;
    }

    assert!(new.record_count > 0, "retain needs at least one record; use emptied instead");
    new.base_timestamp = base_timestamp.unwrap_or(Timestamp::NONE);
    if horizon.is_some() {
        new.attributes.0 |= DELETE_HORIZON_BIT;
    }

    let codec = header.compression()?;
    let build_result = finish_batch(new, codec, start, out);
    Ok(build_result)
}

/// Compresses the records of the batch that begins at `start` in `out`, and fills in its header.
fn finish_batch(
    header: BatchHeader,
    codec: Compression,
    start: usize,
    out: &mut Vec<u8>,
) -> Result<(), BuildError> {
    if codec != Compression::None {
        let records = out.get(start + HEADER_LEN..).unwrap_or_default();
        let compressed = compress(CompressionSettings::from(codec), records)?;
        out.truncate(start + HEADER_LEN);
        out.extend_from_slice(&compressed);
    }

    fill_in_header(header, out.get_mut(start..).unwrap_or_default())
}

/// Writes a batch without records in place of a fully compacted one, to preserve its producer state or last offset.
pub fn write_empty_batch(header: &BatchHeader, out: &mut Vec<u8>) {
    let attributes = Attributes(header.attributes.0 & !DELETE_HORIZON_BIT);
    let new = BatchHeader {
        attributes: attributes.with_compression(Compression::None),
        base_timestamp: Timestamp::NONE,
        record_count: 0,
        ..*header
    };
    let mut batch = [0; HEADER_LEN];
    let written = fill_in_header(new, &mut batch);
    assert!(written.is_ok(), "an empty batch is never too large");
    out.extend_from_slice(&batch);
}

// Writes a record with its timestamp delta recomputed from `base`. The record's attributes byte is always 0.
fn write_rebased_record(record: &RawRecord<'_>, base: Timestamp, out: &mut Vec<u8>) {
    let delta = record.timestamp.0.wrapping_sub(base.0);
    let size = 1 + varlong_len(delta) + record.fields.len();
    // The `i32::MAX` fallback never reaches a log, because building a batch above 2 GiB fails.
    push_varlong(i32::try_from(size).unwrap_or(i32::MAX).into(), out);
    out.push(0);
    push_varlong(delta, out);
    out.extend_from_slice(record.fields);
}

// A varint has the same encoding as a varlong of the same value.
fn push_varlong(value: i64, out: &mut Vec<u8>) {
    let mut rest = ((value << 1) ^ (value >> 63)).cast_unsigned();
    loop {
        let [.., low] = rest.to_be_bytes();
        rest >>= 7;
        if rest == 0 {
            return out.push(low);
        }
        out.push(low | 0x80);
    }
}

// Writes `header` over the start of `batch`, with the length and the checksum of that batch.
fn fill_in_header(mut header: BatchHeader, batch: &mut [u8]) -> Result<(), BuildError> {
    let total = batch.len();
    let length = i32::try_from(total - OVERHEAD).map_err(|_| BuildError::TooLarge(total))?;
    header.length = length.unsigned_abs();
    batch.get_mut(..HEADER_LEN).unwrap_or_default().copy_from_slice(&header.encode());
    let crc = crc32c(batch.get(ATTRIBUTES_AT..).unwrap_or_default());
    batch.get_mut(CRC_AT..ATTRIBUTES_AT).unwrap_or_default().copy_from_slice(&crc.to_be_bytes());
    Ok(())
}

#[inline]
pub(crate) fn take_bytes<'a>(
    rest: &mut &'a [u8],
    len: usize,
    field: &'static str,
) -> Result<&'a [u8], DecodeError> {
    match rest.split_at_checked(len) {
        Some((taken, remaining)) => {
            *rest = remaining;
            Ok(taken)
        }
        None => {
            let kind = DecodeErrorKind::Truncated { needed: len, remaining: rest.len() };
            Err(DecodeError { field, kind })
        }
    }
}

#[allow(
    clippy::inline_always,
    reason = "runs for every record; a call returns its result through memory"
)]
#[inline(always)]
pub(crate) fn read_varint(rest: &mut &[u8], field: &'static str) -> Result<i32, DecodeError> {
    let (value, tail) = match read_short_varint(rest) {
        Some(short) => short,
        None => read_long_varint(rest, field)?,
    };
    *rest = tail;
    Ok(value)
}

#[allow(
    clippy::inline_always,
    reason = "runs for every record; a call returns its result through memory"
)]
#[inline(always)]
pub(crate) fn read_varlong(rest: &mut &[u8], field: &'static str) -> Result<i64, DecodeError> {
    let (value, tail) = match read_short_varint(rest) {
        Some((short, tail)) => (short.into(), tail),
        None => read_long_varlong(rest, field)?,
    };
    *rest = tail;
    Ok(value)
}

/// Reads a varint of at most three bytes; also returns the remaining bytes.
#[inline]
pub(crate) fn read_short_varint(bytes: &[u8]) -> Option<(i32, &[u8])> {
    let (raw, tail) = match *bytes {
        [a, ref tail @ ..] if a < 0x80 => (u32::from(a), tail),
        [a, b, ref tail @ ..] if b < 0x80 => (u32::from(a & 0x7f) | u32::from(b) << 7, tail),
        [a, b, c, ref tail @ ..] if c < 0x80 => {
            (u32::from(a & 0x7f) | u32::from(b & 0x7f) << 7 | u32::from(c) << 14, tail)
        }
        _ => return None,
    };
    Some(((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed(), tail))
}

#[cold]
fn read_long_varint<'a>(
    mut rest: &'a [u8],
    field: &'static str,
) -> Result<(i32, &'a [u8]), DecodeError> {
    let raw = read_base128(&mut rest, 5, field)?;
    let raw = u32::try_from(raw).map_err(|_| varint_too_long(field))?;
    Ok(((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed(), rest))
}

fn read_long_varlong<'a>(
    mut rest: &'a [u8],
    field: &'static str,
) -> Result<(i64, &'a [u8]), DecodeError> {
    let raw = read_base128(&mut rest, 10, field)?;
    Ok(((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed(), rest))
}

fn read_base128(
    rest: &mut &[u8],
    bytes_max: usize,
    field: &'static str,
) -> Result<u64, DecodeError> {
    let mut value = 0_u64;
    for (at, &byte) in rest.iter().enumerate().take(bytes_max) {
        let bits = u64::from(byte & 0x7f);
        let shift = at * 7;
        if shift == 63 && bits > 1 {
            return Err(varint_too_long(field));
        }
        value |= bits << shift;
        if byte & 0x80 == 0 {
            *rest = rest.get(at + 1..).unwrap_or_default();
            return Ok(value);
        }
    }
    if rest.len() < bytes_max {
        let kind = DecodeErrorKind::Truncated { needed: rest.len() + 1, remaining: rest.len() };
        return Err(DecodeError { field, kind });
    }
    Err(varint_too_long(field))
}

fn varint_too_long(field: &'static str) -> DecodeError {
    DecodeError { field, kind: DecodeErrorKind::VarintTooLong }
}

pub(crate) fn negative_length_error(field: &'static str, raw: i32) -> DecodeError {
    DecodeError { field, kind: DecodeErrorKind::NegativeLength(raw.into()) }
}
