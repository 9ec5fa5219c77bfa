//! Log reads: finds the file range for a fetch, which always consists of complete batches.

use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{FileRange, Part};
use ottla_types::Offset;

use super::PartitionLog;
use crate::batch_scanner::{Boundary, LocatedBatch, read_range};
use crate::error::ReadError;
use crate::format::{LOG_SUFFIX, file_name};
use crate::read_window::{ReadBuffer, ReadWindow};
use crate::segment::Segment;
use crate::storage::{Storage, StorageFile};
use crate::txn_index::AbortedTransaction;

/// The result of a read: contiguous batches of one segment.
#[derive(Clone, Debug)]
pub struct FetchSlice {
    /// The batches, as a range of an open file if the storage supports it; `None` if there is nothing to read yet.
    pub records: Option<Part>,
    /// Total size of the batches in bytes.
    pub len: usize,
    /// Offset of the first batch, which may be below the requested offset.
    pub first_offset: Offset,
    /// Offset after the last batch, for the next read.
    pub next_offset: Offset,
}

/// The positions where earlier reads ended, so that a sequential consumer needs no index lookup.
///
/// As in an index, entries are hints.
#[derive(Debug, Default)]
pub(super) struct ReadCursors(Option<Box<CursorSlots>>);

#[derive(Debug, Default)]
struct CursorSlots {
    slots: [Option<Cursor>; MAX_CURSORS],
    oldest: usize,
    /// The ranges that `range_to_prefetch` returned most recently, each with its segment's base offset.
    cold_ranges: [Option<(Offset, std::ops::Range<u64>)>; MAX_CURSORS],
}

#[derive(Clone, Copy, Debug)]
struct Cursor {
    offset: Offset,
    segment: Offset,
    position: u64,
    /// The batch at this position, if the earlier read has already read its header.
    next_batch: Option<LocatedBatch>,
}

// Maximum number of read cursors per log. Consumers rarely read one partition at many different positions at once, so a
// few are enough.
const MAX_CURSORS: usize = 4;
// This many bytes at the end of a log are assumed to be in the page cache.
const CACHED_TAIL_BYTES: usize = 4 << 20;
// Extra bytes that a read touches for the headers before and after its batches.
const HEADER_SLACK_BYTES: usize = 32 << 10;
// Minimum prefetch range, so that consecutive short reads share one page cache check.
const COLD_RANGE_MIN_BYTES: usize = 1 << 20;

impl ReadCursors {
    fn take(&mut self, offset: Offset) -> Option<Cursor> {
        let slots = &mut self.0.as_mut()?.slots;
        let found = slots.iter_mut().find(|end| end.is_some_and(|end| end.offset == offset))?;
        found.take()
    }

    fn put(&mut self, cursor: Cursor) {
        let CursorSlots { slots, oldest, .. } = &mut **self.0.get_or_insert_default();
        let free = slots.iter().position(Option::is_none).unwrap_or(*oldest);
        slots[free] = Some(cursor);
        *oldest = (free + 1) % MAX_CURSORS;
    }

    /// Removes all entries, because positions have changed or the log is not in use.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// A range of a segment that consists of complete batches.
#[derive(Debug)]
pub(super) struct SegmentRange<F> {
    /// Keeps the segment file open for as long as the range exists.
    pub(super) file: Arc<F>,
    /// Index of the segment in the log.
    pub(super) segment: usize,
    pub(super) position: u64,
    pub(super) len: usize,
    first_offset: Offset,
    pub(super) next_offset: Offset,
}

impl<S: Storage> PartitionLog<S> {
    /// Finds up to `max_bytes` of batches, starting with the one that contains `from`. All their records are below
    /// `upper_bound` (the high watermark, or the log end offset for a follower). With `min_one_batch`, the first batch
    /// is returned even if it exceeds `max_bytes`.
    ///
    /// Reads only a few headers, and no records. The file stays open while the returned range exists, even if retention
    /// deletes it.
    ///
    /// # Errors
    /// The offset is out of range, or the disk failed.
    pub fn read(
        &mut self,
        from: Offset,
        max_bytes: usize,
        upper_bound: Offset,
        min_one_batch: bool,
    ) -> Result<FetchSlice, ReadError> {
        self.read_into(None, from, max_bytes, upper_bound, min_one_batch)
    }

    /// Like [`PartitionLog::read`], but batches that fit in `buffer` are returned in memory, not as a file range. They
    /// are fetched by the same system call that reads their headers.
    ///
    /// # Errors
    /// See [`PartitionLog::read`].
    pub fn read_into(
        &mut self,
        buffer: Option<ReadBuffer>,
        from: Offset,
        max_bytes: usize,
        upper_bound: Offset,
        min_one_batch: bool,
    ) -> Result<FetchSlice, ReadError> {
        let mut window =
            buffer.map_or_else(ReadWindow::default, |buffer| ReadWindow::new(buffer, max_bytes));
        let range = self.find_range(from, max_bytes, upper_bound, min_one_batch, &mut window)?;
        let Some(range) = range else {
            return Ok(FetchSlice { records: None, len: 0, first_offset: from, next_offset: from });
        };
        let records = match window.into_bytes(range.position, range.len) {
            Some(bytes) => Part::Bytes(bytes),
            None => to_response_part(&range)?,
        };
        Ok(FetchSlice {
            records: Some(records),
            len: range.len,
            first_offset: range.first_offset,
            next_offset: range.next_offset,
        })
    }

    /// Like [`PartitionLog::read`], but returns the batches in memory.
    ///
    /// # Errors
    /// See [`PartitionLog::read`].
    pub fn read_bytes(
        &mut self,
        from: Offset,
        max_bytes: usize,
        upper_bound: Offset,
    ) -> Result<Bytes, ReadError> {
        let mut window = ReadWindow::default();
        let Some(range) = self.find_range(from, max_bytes, upper_bound, true, &mut window)? else {
            return Ok(Bytes::new());
        };
        read_range(&*range.file, range.position, range.len)
    }

    /// The approximate file range that a read at `from` would touch, for the caller to prefetch without holding the
    /// partition lock. Only the index is read. The range is extended to at least 1 MiB where the segment allows. `None`
    /// if the data is probably in the page cache: it is near the end of the log, or within a range that was returned
    /// recently.
    ///
    /// # Errors
    /// The disk failed.
    pub fn range_to_prefetch(
        &mut self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Option<FileRange>, ReadError> {
        if from < self.log_start || self.end <= from {
            return Ok(None);
        }

        let index = self.segment_index_of(from);
        let is_active = index + 1 == self.segments.len();
        let segment = &mut self.segments[index];
        let position = segment.lookup_position(&self.location, |entry| entry.offset <= from)?;
        let rest = usize::try_from(segment.size() - position).unwrap_or(usize::MAX);
        if is_active && rest <= CACHED_TAIL_BYTES {
            return Ok(None);
        }

        let needed = max_bytes.saturating_add(HEADER_SLACK_BYTES).min(rest);
        let base = segment.base();
        let len = needed.max(COLD_RANGE_MIN_BYTES).min(rest);
        let cold_ranges = &mut self.cursors.0.get_or_insert_default().cold_ranges;
        let covers = |(segment, range): &(Offset, std::ops::Range<u64>)| {
            *segment == base && range.start <= position && position + needed as u64 <= range.end
        };
        if cold_ranges.iter().flatten().any(covers) {
            return Ok(None);
        }

        cold_ranges.rotate_right(1);
        cold_ranges[0] = Some((base, position..position + len as u64));
        Ok(StorageFile::lend(&self.open_segment(index)?).map(|file| FileRange {
            file,
            position,
            len,
        }))
    }

    /// The position that the offset index returns for `offset`; for benchmarks.
    ///
    /// # Errors
    /// The disk failed.
    #[cfg(feature = "test-support")]
    pub fn indexed_position(&mut self, offset: Offset) -> Result<usize, ReadError> {
        let segment = self.segment_index_of(offset);
        let position =
            self.segments[segment].lookup_position(&self.location, |e| e.offset <= offset)?;
        Ok(usize::try_from(position).unwrap_or(usize::MAX))
    }

    /// Finds the whole batches of one segment that a read at `from` returns: those below `upper_bound` that fit in
    /// `max_bytes`. With `min_one_batch`, the first batch may exceed `max_bytes`.
    pub(super) fn find_range(
        &mut self,
        from: Offset,
        max_bytes: usize,
        upper_bound: Offset,
        min_one_batch: bool,
        window: &mut ReadWindow,
    ) -> Result<Option<SegmentRange<S::File>>, ReadError> {
        if from < self.log_start || self.end < from {
            return Err(ReadError::OutOfRange { start: self.log_start, end: self.end });
        }
        let upper_bound = upper_bound.min(self.end);
        if upper_bound <= from {
            return Ok(None);
        }

        // Hold the file open, so that the lookups below do not each reopen it.
        let first_index = self.segment_index_of(from);
        let opened = self.open_segment(first_index)?;
        let Some((index, start)) = self.locate_with_cursor(from, window)? else { return Ok(None) };
        // After a gap in the offsets, the first batch may be in a later segment.
        let file = if index == first_index { opened } else { self.open_segment(index)? };
        if start.header.next_offset() > upper_bound {
            return Ok(None);
        }

        let next_base = self.segments.get(index + 1).map(Segment::base);
        let segment_end = next_base.unwrap_or(self.end);
        let segment = &mut self.segments[index];
        let location = &self.location;

        // Find the end of the last batch below the bound; a batch that extends beyond it is excluded.
        let first_excluded = if segment_end <= upper_bound {
            None
        } else {
            segment.locate(location, upper_bound, window)?
        };
        let by_offset = match first_excluded {
            Some(batch) => Boundary::before(batch),
            None => Boundary { position: segment.size(), next_offset: segment_end, batch: None },
        };

        // If that is more than `max_bytes`, end at the last batch that fits instead.
        let size_limit = start.position.saturating_add(max_bytes as u64);
        let boundary = if by_offset.position <= size_limit {
            let next_offset = by_offset.next_offset.max(start.header.next_offset());
            Boundary { next_offset, ..by_offset }
        } else {
            match segment.find_last_boundary(location, &start, size_limit, window)? {
                Some(by_size) => by_size,
                None if min_one_batch => Boundary::after(start),
                None => return Ok(None),
            }
        };

        let Boundary { position: end, next_offset, batch: next_batch } = boundary;
        assert!(start.position < end, "a read yields at least one batch");
        let cursor =
            Cursor { offset: next_offset, segment: segment.base(), position: end, next_batch };
        self.cursors.put(cursor);

        let len = usize::try_from(end - start.position).unwrap_or(usize::MAX);
        let position = start.position;
        let first_offset = start.header.base_offset;
        Ok(Some(SegmentRange { file, segment: index, position, len, first_offset, next_offset }))
    }

    /// Aborted transactions with records in `from..end`, ordered by marker offset; a `read_committed` consumer must
    /// skip them. `end` must not be above the last stable offset.
    ///
    /// # Errors
    /// The disk failed.
    pub fn aborted_between(
        &mut self,
        from: Offset,
        end: Offset,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let first = self.segment_index_of(from);
        let mut found = Vec::new();
        for segment in self.segments.iter_mut().skip(first) {
            let aborted = segment.aborted_transactions(&self.location)?;
            found.extend(aborted.iter().filter(|txn| txn.overlaps(from, end)));
            if aborted.last().is_some_and(|last| end <= last.last_stable_offset) {
                break;
            }
        }
        Ok(found)
    }

    /// Opens the file of a segment. The storage decides how long the files of closed segments stay open.
    fn open_segment(&mut self, index: usize) -> Result<Arc<S::File>, ReadError> {
        let segment = &mut self.segments[index];
        let file = segment.file(&self.location)?;
        // There is no other reference, so the file was just opened.
        if !segment.is_open() && Arc::strong_count(&file) == 1 {
            let path = self.location.dir.join(file_name(segment.base(), LOG_SUFFIX));
            self.location.storage.keep_for_reads(&path, &file);
        }
        Ok(file)
    }

    // Like `locate`, but faster if an earlier read ended at the batch.
    pub(super) fn locate_with_cursor(
        &mut self,
        from: Offset,
        window: &mut ReadWindow,
    ) -> Result<Option<(usize, LocatedBatch)>, ReadError> {
        if let Some(cursor) = self.cursors.take(from) {
            let index = self.segment_index_of(cursor.segment);
            let segment = &mut self.segments[index];
            if segment.base() == cursor.segment && cursor.position < segment.size() {
                let located = match cursor.next_batch {
                    Some(located) => Some(located),
                    None => {
                        segment.batch_at(&self.location, cursor.position, window).ok().flatten()
                    }
                };
                if let Some(located) = located.filter(|located| located.header.base_offset == from)
                {
                    return Ok(Some((index, located)));
                }
            }
        }
        self.locate(from, window)
    }

    /// The first batch that ends at or after `from`, and the index of its segment.
    pub(super) fn locate(
        &mut self,
        from: Offset,
        window: &mut ReadWindow,
    ) -> Result<Option<(usize, LocatedBatch)>, ReadError> {
        let first = self.segment_index_of(from);
        for (index, segment) in self.segments.iter_mut().enumerate().skip(first) {
            // A compacted segment may end before the next one begins.
            if let Some(located) = segment.locate(&self.location, from, window)? {
                return Ok(Some((index, located)));
            }
        }
        Ok(None)
    }

    /// Index of the last segment that begins at or before `offset`.
    pub(super) fn segment_index_of(&self, offset: Offset) -> usize {
        self.segments.partition_point(|segment| segment.base() <= offset).saturating_sub(1)
    }
}

/// Converts `range` to a response part: a file range if the storage supports that, or else bytes read into memory.
fn to_response_part<F: StorageFile>(range: &SegmentRange<F>) -> Result<Part, ReadError> {
    match StorageFile::lend(&range.file) {
        Some(file) => Ok(Part::File(FileRange { file, position: range.position, len: range.len })),
        None => read_range(&*range.file, range.position, range.len).map(Part::Bytes),
    }
}
