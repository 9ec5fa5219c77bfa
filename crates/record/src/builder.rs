//! Builds batches.

use bytes::{Bytes, BytesMut};
use ottla_codec::{RecordData, Sink};
use ottla_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::batch::crc_of;
use crate::compress::{CompressionSettings, compress};
use crate::error::BuildError;
use crate::format::{CONTROL_BIT, HEADER_LEN, OVERHEAD, TRANSACTIONAL_BIT};
use crate::header::{Attributes, BatchHeader, Compression, TimestampType};
use crate::record::NewRecord;

/// Collects records and builds them into one batch.
///
/// Offsets are consecutive from the base offset. The first record's timestamp becomes the base timestamp.
#[derive(Debug)]
pub struct BatchBuilder {
    settings: CompressionSettings,
    header: BatchHeader,
    buffer: Buffer,
    count: u32,
}

/// Space for the header followed by the records, so that an uncompressed batch is built without a copy.
#[derive(Debug)]
struct Buffer(Vec<u8>);

impl BatchBuilder {
    /// An empty batch at offset 0, with these compression settings.
    pub fn new(settings: impl Into<CompressionSettings>) -> Self {
        Self::with_capacity(settings, DEFAULT_CAPACITY)
    }

    /// Like [`Self::new`], with capacity for a batch of `bytes` bytes before compression.
    pub fn with_capacity(settings: impl Into<CompressionSettings>, bytes: usize) -> Self {
        let settings = settings.into();
        let header = BatchHeader {
            base_offset: Offset::ZERO,
            length: 0,
            leader_epoch: None,
            crc: 0,
            attributes: Attributes::default().with_compression(settings.codec),
            last_offset_delta: 0,
            base_timestamp: Timestamp::NONE,
            max_timestamp: Timestamp::NONE,
            producer_id: None,
            producer_epoch: None,
            base_sequence: None,
            record_count: 0,
        };
        let mut buffer = Vec::with_capacity(bytes.max(HEADER_LEN));
        buffer.resize(HEADER_LEN, 0);
        Self { settings, header, buffer: Buffer(buffer), count: 0 }
    }

    /// Sets the offset of the first record.
    #[must_use]
    pub fn base_offset(mut self, offset: Offset) -> Self {
        self.header.base_offset = offset;
        self
    }

    /// Sets the epoch of the leader that appends the batch.
    #[must_use]
    pub fn leader_epoch(mut self, epoch: LeaderEpoch) -> Self {
        self.header.leader_epoch = Some(epoch);
        self
    }

    /// Sets the idempotent producer, and the sequence of the first record.
    #[must_use]
    pub fn producer(mut self, id: ProducerId, epoch: ProducerEpoch, first: Sequence) -> Self {
        self.header.producer_id = Some(id);
        self.header.producer_epoch = Some(epoch);
        self.header.base_sequence = Some(first);
        self
    }

    /// Sets the producer of a transaction marker, which has no sequence.
    #[must_use]
    pub fn marker_producer(mut self, id: ProducerId, epoch: ProducerEpoch) -> Self {
        self.header.producer_id = Some(id);
        self.header.producer_epoch = Some(epoch);
        self.header.base_sequence = None;
        self
    }

    /// Makes the batch part of a transaction.
    #[must_use]
    pub fn transactional(mut self) -> Self {
        self.header.attributes.0 |= TRANSACTIONAL_BIT;
        self
    }

    /// Makes the batch a control batch.
    #[must_use]
    pub fn control(mut self) -> Self {
        self.header.attributes.0 |= CONTROL_BIT;
        self
    }

    /// Sets the timestamp type to `LogAppendTime`, with `now` as the timestamp of all records.
    #[must_use]
    pub fn log_append_time(mut self, now: Timestamp) -> Self {
        let attributes = self.header.attributes;
        self.header.attributes = attributes.with_timestamp_type(TimestampType::LogAppendTime);
        self.header.max_timestamp = now;
        self
    }

    /// Extends the batch's offset range to `delta`, for records with gaps between their offsets.
    #[must_use]
    pub(crate) fn last_offset_delta(mut self, delta: u32) -> Self {
        self.header.last_offset_delta = delta;
        self
    }

    /// Adds a record.
    pub fn push(&mut self, record: &NewRecord<'_>) {
        self.push_at(self.count, record);
    }

    /// Adds a record at `offset_delta`, which must increase and stay within [`Self::last_offset_delta`].
    #[inline]
    pub(crate) fn push_at(&mut self, offset_delta: u32, record: &NewRecord<'_>) {
        if self.count == 0 {
            self.header.base_timestamp = record.timestamp;
        }
        if self.header.attributes.timestamp_type() == TimestampType::CreateTime {
            self.header.max_timestamp = self.header.max_timestamp.max(record.timestamp);
        }
        let delta = record.timestamp.0.wrapping_sub(self.header.base_timestamp.0);
        record.write(offset_delta, delta, &mut self.buffer);
        self.count = self.count.saturating_add(1);
    }

    /// Adds a record that only has a key and a value.
    pub fn push_pair(&mut self, timestamp: Timestamp, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.push(&NewRecord { timestamp, key, value, headers: &[] });
    }

    /// Number of records so far.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Size of the batch in bytes if it were built now, without compression.
    pub fn uncompressed_len(&self) -> usize {
        self.buffer.len()
    }

    /// Builds the batch.
    ///
    /// # Errors
    /// The batch is too large for its format, or the codec does not support the level.
    ///
    /// # Panics
    /// If there is no record: an empty batch cannot be appended.
    pub fn build(mut self) -> Result<Bytes, BuildError> {
        assert!(self.count > 0, "a batch needs at least one record");
        if self.count > i32::MAX.unsigned_abs() {
            return Err(BuildError::TooManyRecords);
        }
        self.header.record_count = self.count;
        self.header.last_offset_delta = self.header.last_offset_delta.max(self.count - 1);
        let Buffer(mut bytes) = self.buffer;
        let (header_slot, body) = bytes.split_at_mut(HEADER_LEN);
        if self.settings.codec != Compression::None {
            return assemble_batch(self.header, &compress(self.settings, body)?);
        }
        header_slot.copy_from_slice(&finish_header(self.header, body)?);
        Ok(bytes.into())
    }
}

impl Sink for Buffer {
    fn put(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn put_shared(&mut self, bytes: &Bytes) {
        self.put(bytes);
    }

    fn put_records(&mut self, _: &RecordData) {
        unreachable!("a record contains no batches");
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    // Pushes bytes one at a time: most varints in a record are one byte long, too short to be worth a memcpy call.
    fn put_base128(&mut self, mut value: u64) {
        loop {
            let [.., low] = value.to_be_bytes();
            value >>= 7;
            if value == 0 {
                return self.0.push(low);
            }
            self.0.push(low | 0x80);
        }
    }
}

/// Joins a header and a body; sets the header's length and checksum.
pub(crate) fn assemble_batch(header: BatchHeader, body: &[u8]) -> Result<Bytes, BuildError> {
    let header = finish_header(header, body)?;
    let mut batch = BytesMut::with_capacity(HEADER_LEN + body.len());
    batch.extend_from_slice(&header);
    batch.extend_from_slice(body);
    Ok(batch.freeze())
}

fn finish_header(mut header: BatchHeader, body: &[u8]) -> Result<[u8; HEADER_LEN], BuildError> {
    let total = HEADER_LEN + body.len();
    let length = i32::try_from(total - OVERHEAD).map_err(|_| BuildError::TooLarge(total))?;
    header.length = length.unsigned_abs();
    header.crc = crc_of(&header.encode(), body);
    Ok(header.encode())
}

/// The initial buffer size in bytes: enough for a transaction marker or one short record.
const DEFAULT_CAPACITY: usize = 160;
