//! Computes a batch's timestamps from its records.
//!
//! The maximum timestamp in a header is not reliable: some clients have left that field at 0 or -1 for years. As in
//! Kafka, the leader computes it from the records. Retention, timestamp lookups and producer expiration depend on it.

use std::time::Duration;

use bytes::Bytes;
use ottla_codec::DecodeError;
use ottla_types::Timestamp;

use crate::compress::DecompressLimits;
use crate::error::BatchError;
use crate::header::{BatchHeader, TimestampType};
use crate::rewrite::{
    negative_length_error, raw_body, read_short_varint, read_varint, read_varlong, take_bytes,
    timestamp_of,
};

/// How far a header's maximum timestamp may exceed its base timestamp and still be plausible.
const MAX_PLAUSIBLE_SPAN: Duration = Duration::from_secs(24 * 3600);

/// Range of the timestamps in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordTimes {
    /// The minimum, ignoring records without a timestamp; [`Timestamp::NONE`] if no record has one.
    pub oldest: Timestamp,
    /// Maximum, or [`Timestamp::NONE`].
    pub newest: Timestamp,
}

impl RecordTimes {
    /// Reads the timestamps in an uncompressed body; keys, values and headers are skipped using the record sizes.
    ///
    /// # Errors
    /// The record sizes do not match the body.
    pub fn of_body(header: &BatchHeader, body: &[u8]) -> Result<Self, BatchError> {
        let mut rest = body;
        let mut oldest = None;
        let mut newest = Timestamp::NONE;

        for index in 0..header.record_count {
            let delta = next_timestamp_delta(&mut rest);
            let delta = delta.map_err(|source| BatchError::Record { index, source })?;
            let timestamp = timestamp_of(header, delta);
            newest = newest.max(timestamp);
            if timestamp != Timestamp::NONE {
                oldest = Some(oldest.map_or(timestamp, |oldest: Timestamp| oldest.min(timestamp)));
            }
        }

        if !rest.is_empty() {
            return Err(BatchError::RecordSize { index: header.record_count.saturating_sub(1) });
        }
        Ok(Self { oldest: oldest.unwrap_or(Timestamp::NONE), newest })
    }
}

/// Reads the next record's timestamp delta, and advances `rest` past that record.
#[inline]
fn next_timestamp_delta(rest: &mut &[u8]) -> Result<i64, DecodeError> {
    // This runs for every produced record. Most records are short and have small deltas, so they get a fast path.
    if let Some((size, tail)) = read_short_varint(rest)
        && let Ok(size) = usize::try_from(size)
        && let Some((fields, next)) = tail.split_at_checked(size)
        && let Some((delta, _)) = fields.get(1..).and_then(read_short_varint)
    {
        *rest = next;
        return Ok(delta.into());
    }
    next_timestamp_delta_slow(rest)
}

#[cold]
fn next_timestamp_delta_slow(rest: &mut &[u8]) -> Result<i64, DecodeError> {
    let size = read_varint(rest, "record size")?;
    let size = usize::try_from(size).map_err(|_| negative_length_error("record size", size))?;
    let mut fields = take_bytes(rest, size, "record")?;
    take_bytes(&mut fields, 1, "record attributes")?;
    read_varlong(&mut fields, "record timestamp delta")
}

impl BatchHeader {
    /// Whether the header's maximum timestamp is plausible. A producer's value is plausible if it is present and lies
    /// between the base timestamp and one day later. In the rare case that it is not, the records must be read.
    pub fn is_time_plausible(&self) -> bool {
        // Trust headers that a broker wrote: on append (`LogAppendTime`) or in compaction (delete horizon, empty).
        let set_by_broker = self.attributes.timestamp_type() == TimestampType::LogAppendTime
            || self.attributes.has_delete_horizon()
            || self.record_count == 0;
        let span = self.max_timestamp.0.saturating_sub(self.base_timestamp.0);
        let fits = u64::try_from(span)
            .is_ok_and(|span| u128::from(span) <= MAX_PLAUSIBLE_SPAN.as_millis());
        set_by_broker || (fits && self.max_timestamp.0 > 0)
    }

    /// The header of the batch in `bytes`, with an implausible maximum timestamp replaced by the largest record
    /// timestamp. A log may contain such batches if an earlier leader stored the client's value unchecked.
    #[must_use]
    pub fn with_corrected_max_timestamp(self, bytes: &[u8], limits: &DecompressLimits) -> Self {
        if self.is_time_plausible() {
            return self;
        }
        let mut scratch = Bytes::new();
        let times = raw_body(&self, bytes, limits, &mut scratch)
            .and_then(|body| RecordTimes::of_body(&self, body));
        // If the records cannot be read, the base timestamp is used.
        let newest = times.map_or(self.base_timestamp, |times| times.newest);
        Self { max_timestamp: newest, ..self }
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::Offset;

    use super::*;
    use crate::{Batch, BatchBuilder, Compression};

    const NOW: i64 = 1_700_000_000_000;

    /// A batch with these timestamps, and `newest` as the maximum in its header.
    fn batch(codec: Compression, times: &[i64], newest: i64) -> Batch {
        let mut builder = BatchBuilder::new(codec).base_offset(Offset(7));
        for time in times {
            builder.push_pair(Timestamp(*time), Some(b"key"), Some(&[b'v'; 200]));
        }
        let batch = Batch::parse(builder.build().unwrap()).unwrap();
        let header = BatchHeader { max_timestamp: Timestamp(newest), ..*batch.header() };
        Batch::parse([&header.encode()[..], &batch.body()].concat().into()).unwrap()
    }

    #[test]
    fn implausible_max_timestamp_is_recomputed_from_records() {
        let day = 24 * 3600 * 1000;
        let codecs = [
            Compression::None,
            Compression::Gzip,
            Compression::Snappy,
            Compression::Lz4,
            Compression::Zstd,
        ];
        let times = [NOW, NOW + 30, NOW - 5];
        for codec in codecs {
            for newest in [0, -1, i64::MIN, NOW - 1, NOW + day + 1, i64::MAX] {
                let batch = batch(codec, &times, newest);
                assert!(!batch.header().is_time_plausible(), "{newest}");
                let header =
                    batch.header().with_corrected_max_timestamp(batch.bytes(), &Default::default());
                assert_eq!(header.max_timestamp, Timestamp(NOW + 30), "{codec:?}, {newest}");
            }
            for newest in [NOW, NOW + 30, NOW + day] {
                let batch = batch(codec, &times, newest);
                let header =
                    batch.header().with_corrected_max_timestamp(batch.bytes(), &Default::default());
                assert_eq!(
                    header,
                    *batch.header(),
                    "plausible header is unchanged: {codec:?}, {newest}"
                );
            }
        }
    }

    #[test]
    fn broker_written_timestamps_are_plausible() {
        let mut header = *batch(Compression::None, &[NOW], 5).header();
        assert!(!header.is_time_plausible());
        header.attributes = header.attributes.with_timestamp_type(TimestampType::LogAppendTime);
        assert!(header.is_time_plausible(), "a log append time is unrelated to the base timestamp");
        let mut header = *batch(Compression::None, &[NOW], 5).header();
        header.attributes.0 |= crate::format::DELETE_HORIZON_BIT;
        assert!(header.is_time_plausible(), "a delete horizon is not the first record's timestamp");
    }

    #[test]
    fn timestamp_scan_skips_records_by_size() {
        let times = |times: &[i64]| {
            let batch = batch(Compression::None, times, 0);
            let times = RecordTimes::of_body(batch.header(), &batch.body()).unwrap();
            (times.oldest.0, times.newest.0)
        };
        assert_eq!(times(&[5, 9, 3]), (3, 9));
        assert_eq!(times(&[-1, 9, 3]), (3, 9), "a record without a timestamp is not the oldest");
        assert_eq!(times(&[-1, -1]), (-1, -1));
        assert_eq!(times(&[-7]), (-7, -1), "as in Kafka, the maximum starts at -1");
        let complete = batch(Compression::None, &[5, 9], 9);
        let body = complete.body();
        let read = |count: u32, body: &[u8]| {
            let header = BatchHeader { record_count: count, ..*complete.header() };
            RecordTimes::of_body(&header, body).map(|_| ())
        };
        assert_eq!(read(2, &body), Ok(()));
        assert_eq!(read(1, &body), Err(BatchError::RecordSize { index: 0 }));
        assert!(matches!(read(3, &body), Err(BatchError::Record { index: 2, .. })));
        for cut in 1..body.len() {
            assert!(read(2, &body[..cut]).is_err(), "truncated at {cut}");
        }
    }
}
