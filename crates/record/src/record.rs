//! The records in a batch.
//!
//! A record's fields refer to the memory of the batch (or of its decompressed body): to keep a
//! record longer than the batch, copy it.

use bytes::Bytes;
use ottla_codec::{DecodeError, DecodeErrorKind, Reader, Sink, varint_len, varlong_len};
use ottla_types::{Offset, Sequence, Timestamp};

use crate::error::BatchError;
use crate::header::{BatchHeader, TimestampType};

/// One record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Offset in the partition.
    pub offset: Offset,
    /// The record's timestamp, or the batch's log append time.
    pub timestamp: Timestamp,
    /// Sequence, if the producer is idempotent.
    pub sequence: Option<Sequence>,
    /// Key.
    pub key: Option<Bytes>,
    /// Value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// Headers, in order; a key may occur more than once.
    pub headers: Vec<RecordHeader>,
}

/// One header of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordHeader {
    /// Key; UTF-8 by convention, but not checked.
    pub key: Bytes,
    /// Value.
    pub value: Option<Bytes>,
}

/// Iterates over the records of one batch; stops after an error.
#[derive(Clone, Debug)]
pub struct Records {
    header: BatchHeader,
    body: Reader,
    index: u32,
    failed: bool,
    max_headers: usize,
}

impl Records {
    pub(crate) fn new(header: BatchHeader, body: Bytes) -> Self {
        Self { header, body: Reader::new(body), index: 0, failed: false, max_headers: usize::MAX }
    }

    /// Makes a record with more than `max` headers an error. An empty header is 2 bytes in a batch but 64 in memory.
    #[must_use]
    pub fn with_max_headers(self, max: usize) -> Self {
        Self { max_headers: max, ..self }
    }

    fn read(&mut self) -> Result<Record, BatchError> {
        let index = self.index;
        let record_error = |source| BatchError::Record { index, source };
        let size = self.body.varint("record size").map_err(record_error)?;
        let size = non_negative_length("record size", size).map_err(record_error)?;
        if self.body.remaining() < size {
            let remaining = self.body.remaining();
            let kind = DecodeErrorKind::Truncated { needed: size, remaining };
            return Err(record_error(DecodeError { field: "record size", kind }));
        }

        let start = self.body.position();
        let record =
            read_fields(&mut self.body, &self.header, self.max_headers).map_err(record_error)?;

        let consumed = self.body.position() - start;
        let last = index.checked_add(1) == Some(self.header.record_count);
        // As in Kafka, a record must fill its declared size exactly, and no bytes may follow the last record.
        if consumed != size || (last && !self.body.is_empty()) {
            return Err(BatchError::RecordSize { index });
        }
        Ok(record)
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed || self.index >= self.header.record_count {
            return None;
        }
        let record = self.read();
        self.index += 1;
        self.failed = record.is_err();
        Some(record)
    }
}

fn read_fields(
    body: &mut Reader,
    header: &BatchHeader,
    max_headers: usize,
) -> Result<Record, DecodeError> {
    body.skip("record attributes", 1)?;
    let timestamp_delta = body.varlong("record timestamp delta")?;
    let timestamp = match header.attributes.timestamp_type() {
        TimestampType::LogAppendTime => header.max_timestamp,
        // Overflow wraps around, as in Kafka: an invalid delta yields a wrong timestamp, not an error.
        TimestampType::CreateTime => {
            Timestamp(header.base_timestamp.0.wrapping_add(timestamp_delta))
        }
    };

    let delta = body.varint("record offset delta")?;
    let invalid = |raw: i32| {
        let kind = DecodeErrorKind::InvalidValue(raw.into());
        DecodeError { field: "record offset delta", kind }
    };
    let offset_delta = u32::try_from(delta).map_err(|_| invalid(delta))?;
    let offset = header.base_offset.0.checked_add(offset_delta.into());
    let offset = offset.map(Offset).ok_or_else(|| invalid(delta))?;

    let key = read_nullable(body, "record key")?;
    let value = read_nullable(body, "record value")?;

    let count = body.varint("record header count")?;
    let count = non_negative_length("record header count", count)?;
    let limit = body.remaining().min(max_headers);
    if count > limit {
        let kind = DecodeErrorKind::TooLong { len: count, limit };
        return Err(DecodeError { field: "record header count", kind });
    }

    let mut headers = Vec::new();
    for _ in 0..count {
        let len = body.varint("record header key")?;
        let len = non_negative_length("record header key", len)?;
        let key = body.bytes_exact("record header key", len)?;
        headers.push(RecordHeader { key, value: read_nullable(body, "record header value")? });
    }

    let sequence = header.base_sequence.map(|base| base.plus(offset_delta));
    Ok(Record { offset, timestamp, sequence, key, value, headers })
}

// As in Kafka, any negative length means null.
fn read_nullable(body: &mut Reader, field: &'static str) -> Result<Option<Bytes>, DecodeError> {
    match usize::try_from(body.varint(field)?) {
        Ok(len) => body.bytes_exact(field, len).map(Some),
        Err(_) => Ok(None),
    }
}

fn non_negative_length(field: &'static str, raw: i32) -> Result<usize, DecodeError> {
    usize::try_from(raw)
        .map_err(|_| DecodeError { field, kind: DecodeErrorKind::NegativeLength(raw.into()) })
}

/// A new record, with borrowed fields.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewRecord<'a> {
    /// The timestamp.
    pub timestamp: Timestamp,
    /// Key.
    pub key: Option<&'a [u8]>,
    /// Value; `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// Headers: key and value.
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

impl NewRecord<'_> {
    /// Size of this record in an uncompressed batch, in bytes.
    pub fn encoded_len(&self, offset_delta: u32, timestamp_delta: i64) -> usize {
        let body = self.body_len(offset_delta, timestamp_delta);
        varint_len(wire_len(body)) + body
    }

    fn body_len(&self, offset_delta: u32, timestamp_delta: i64) -> usize {
        let headers: usize = self
            .headers
            .iter()
            .map(|(key, value)| nullable_len(Some(key)) + nullable_len(*value))
            .sum();
        1 + varlong_len(timestamp_delta)
            + varint_len(offset_delta.cast_signed())
            + nullable_len(self.key)
            + nullable_len(self.value)
            + varint_len(wire_len(self.headers.len()))
            + headers
    }

    pub(crate) fn write<S: Sink>(&self, offset_delta: u32, timestamp_delta: i64, sink: &mut S) {
        sink.put_varint(wire_len(self.body_len(offset_delta, timestamp_delta)));
        sink.put_i8(0);
        sink.put_varlong(timestamp_delta);
        sink.put_varint(offset_delta.cast_signed());
        put_nullable(sink, self.key);
        put_nullable(sink, self.value);
        sink.put_varint(wire_len(self.headers.len()));
        for (key, value) in self.headers {
            put_nullable(sink, Some(key));
            put_nullable(sink, *value);
        }
    }
}

// The `i32::MAX` fallback never reaches a log, because building a batch above 2 GiB fails.
fn wire_len(len: usize) -> i32 {
    i32::try_from(len).unwrap_or(i32::MAX)
}

fn nullable_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_len(wire_len(bytes.len())) + bytes.len())
}

fn put_nullable<S: Sink>(sink: &mut S, bytes: Option<&[u8]>) {
    match bytes {
        None => sink.put_varint(-1),
        Some(bytes) => {
            sink.put_varint(wire_len(bytes.len()));
            sink.put(bytes);
        }
    }
}
