//! Finds offsets by timestamp, for ListOffsets.

use ottla_types::{LeaderEpoch, Offset, Timestamp};

use super::PartitionLog;
use crate::batch_scanner::{LocatedBatch, read_batch, read_corrected_header};
use crate::error::ReadError;
use crate::read_window::ReadWindow;
use crate::storage::Storage;

/// A record found by its timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampedOffset {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Offset,
    /// The epoch of the leader that appended the record.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// Cached timestamp bounds of the closed segments, so that a lookup need not visit all of them.
#[derive(Debug, Default)]
pub(super) struct TimestampBounds {
    /// The log's truncation count when the entries were added.
    truncations: u32,
    /// No record below the offset has a later timestamp. Both ascend. Retention and compaction only remove records, so
    /// the entries stay true.
    entries: Vec<(Offset, Timestamp)>,
}

impl<S: Storage> PartitionLog<S> {
    /// The first record with a timestamp of `target` or later.
    ///
    /// # Errors
    /// The disk failed, or a batch is corrupt.
    pub fn offset_for_timestamp(
        &mut self,
        target: Timestamp,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        let start = self.log_start;
        let interval = self.config.index_interval_bytes;
        let from = self.skip_older_segments(target);
        for index in self.segment_index_of(from)..self.segments.len() {
            let newest =
                self.segments[index].max_timestamp_for_search(&self.location, target, interval)?;
            self.extend_timestamp_bounds(index);
            if newest.is_none_or(|newest| newest.timestamp < target) {
                continue;
            }
            let found = self.find_timestamp_in_segment(index, target, start)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// An offset before which all records are known to be older than `target`.
    fn skip_older_segments(&mut self, target: Timestamp) -> Offset {
        self.timestamp_bounds.take_if(|bounds| bounds.truncations != self.truncations);
        let Some(bounds) = &mut self.timestamp_bounds else { return self.log_start };
        let entries = &mut bounds.entries;
        entries.drain(..entries.partition_point(|(end, _)| *end <= self.log_start));
        let older = &entries[..entries.partition_point(|(_, bound)| *bound < target)];
        older.last().map_or(self.log_start, |(end, _)| *end)
    }

    /// Adds the segment to the bounds, if it is closed and they already cover all earlier records.
    fn extend_timestamp_bounds(&mut self, index: usize) {
        let Some([segment, next]) = self.segments.get(index..index + 2) else { return };
        let Some(bound) = segment.timestamp_bound() else { return };
        let new =
            || Box::new(TimestampBounds { truncations: self.truncations, entries: Vec::new() });
        let entries = &mut self.timestamp_bounds.get_or_insert_with(new).entries;
        let (covered, earlier) = entries.last().copied().unwrap_or((self.log_start, bound));
        if (segment.base()..next.base()).contains(&covered) {
            entries.push((next.base(), earlier.max(bound)));
        }
    }

    /// The largest timestamp in the batch that contains an offset; `None` if the offset is not in the log.
    ///
    /// # Errors
    /// The disk failed, or the batch is corrupt.
    pub fn timestamp_at(&mut self, offset: Offset) -> Result<Option<Timestamp>, ReadError> {
        if offset < self.log_start || self.end <= offset {
            return Ok(None);
        }
        let found = self.locate_with_cursor(offset, &mut ReadWindow::default())?;
        let Some((index, batch)) = found else { return Ok(None) };
        let segment = &mut self.segments[index];
        let location = &self.location;
        let header = read_corrected_header(&*segment.file(location)?, segment.base(), &batch)?;
        Ok(Some(header.max_timestamp))
    }

    /// The record with the largest timestamp, or the first such record if there are several (KIP-734).
    ///
    /// # Errors
    /// See [`PartitionLog::offset_for_timestamp`].
    pub fn max_timestamp_offset(&mut self) -> Result<Option<TimestampedOffset>, ReadError> {
        let interval = self.config.index_interval_bytes;
        let mut indexed_max = Timestamp::NONE;
        for segment in &mut self.segments {
            indexed_max = indexed_max
                .max(segment.max_timestamp(&self.location)?.unwrap_or_default().timestamp);
        }

        let later = Timestamp(indexed_max.0.saturating_add(1));
        let mut best: Option<(usize, Timestamp)> = None;
        for (index, segment) in self.segments.iter_mut().enumerate() {
            // As in Kafka, the first record is returned if none has a timestamp.
            let newest = segment
                .verified_max_timestamp(&self.location, later, interval)?
                .unwrap_or_default()
                .timestamp;
            if segment.size() > 0 && best.is_none_or(|(_, best)| best < newest) {
                best = Some((index, newest));
            }
        }

        match best {
            Some((index, newest)) => self.find_timestamp_in_segment(index, newest, Offset::ZERO),
            None => Ok(None),
        }
    }

    /// The first record of a segment at or after offset `start` with a timestamp of `target` or later.
    fn find_timestamp_in_segment(
        &mut self,
        index: usize,
        target: Timestamp,
        start: Offset,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        // A batch may begin before the log start offset, and its header may have a wrong maximum timestamp, so the
        // first batch whose header qualifies may contain no matching record.
        let mut from = start.max(self.segments[index].base());
        while let Some(located) =
            self.segments[index].locate_timestamp(&self.location, target, from)?
        {
            let found = self.find_record_in_batch(index, &located, |timestamp, offset| {
                timestamp >= target && offset >= start
            })?;
            if found.is_some() {
                return Ok(found);
            }
            from = located.header.next_offset();
        }
        Ok(None)
    }

    fn find_record_in_batch(
        &mut self,
        index: usize,
        located: &LocatedBatch,
        matches: impl Fn(Timestamp, Offset) -> bool,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        let limits = self.config.decompress_limits;
        let segment = &mut self.segments[index];
        let location = &self.location;
        let base = segment.base();
        let position = located.position;
        let corrupt = |source| ReadError::Corrupt { segment: base, position, source };

        let batch = read_batch(&*segment.file(location)?, base, located)?;
        for record in batch.records(&limits).map_err(corrupt)? {
            let record = record.map_err(corrupt)?;
            if matches(record.timestamp, record.offset) {
                return Ok(Some(TimestampedOffset {
                    timestamp: record.timestamp,
                    offset: record.offset,
                    leader_epoch: located.header.leader_epoch,
                }));
            }
        }

        Ok(None)
    }
}
