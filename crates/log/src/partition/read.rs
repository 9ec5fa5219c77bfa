//! Log reads: finds the file range for a fetch, which always consists of complete batches.

use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{FileRange, Part};
use ottla_types::Offset;

use super::PartitionLog;
use crate::error::ReadError;
use crate::format::{LOG_SUFFIX, file_name};
use crate::segment::Segment;
use crate::storage::{Storage, StorageFile};
use crate::txn_index::AbortedTransaction;
use crate::walk::{Boundary, Placed, read_range};
use crate::window::{ReadBuffer, Window};

/// The result of a read: contiguous batches of one segment.
#[derive(Clone, Debug)]
pub struct FetchSlice {
    /// The batches, as a range of an open file if the storage supports it; `None` if there is
    /// nothing to read yet.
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
pub(super) struct Cursors(Option<Box<Ends>>);

#[derive(Debug, Default)]
struct Ends {
    ends: [Option<Cursor>; CURSORS],
    oldest: usize,
    /// The latest results of `far_range`, by segment.
    far: [Option<(Offset, std::ops::Range<u64>)>; CURSORS],
}

#[derive(Clone, Copy, Debug)]
struct Cursor {
    offset: Offset,
    segment: Offset,
    position: u64,
    /// The batch at this position, if the earlier read has already read its header.
    seen: Option<Placed>,
}

// Few consumers of a partition read old records at different positions at the same time.
const CURSORS: usize = 4;
// This many bytes at the end of a log are assumed to be in the page cache.
const RECENT_BYTES: usize = 4 << 20;
// Extra bytes that a read touches for the headers before and after its batches.
const HEADERS_AROUND: usize = 32 << 10;
// Minimum prefetch range, so that consecutive short reads share one page cache check.
const FAR_BYTES_MIN: usize = 1 << 20;

impl Cursors {
    fn take(&mut self, offset: Offset) -> Option<Cursor> {
        let ends = &mut self.0.as_mut()?.ends;
        let found = ends.iter_mut().find(|end| end.is_some_and(|end| end.offset == offset))?;
        found.take()
    }

    fn put(&mut self, cursor: Cursor) {
        let Ends { ends, oldest, .. } = &mut **self.0.get_or_insert_default();
        let free = ends.iter().position(Option::is_none).unwrap_or(*oldest);
        ends[free] = Some(cursor);
        *oldest = (free + 1) % CURSORS;
    }

    /// Removes all entries, because positions have changed or the log is not in use.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// A range of a segment that consists of complete batches.
#[derive(Debug)]
pub(super) struct Range<F> {
    /// Kept open from the first access to the last.
    pub(super) file: Arc<F>,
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

    /// Like [`PartitionLog::read`], but if the batches fit in `buffer`, they are read into it together with the headers
    /// and returned in it.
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
            buffer.map_or_else(Window::default, |buffer| Window::new(buffer, max_bytes));
        let range = self.plan(from, max_bytes, upper_bound, min_one_batch, &mut window)?;
        let Some(range) = range else {
            return Ok(FetchSlice { records: None, len: 0, first_offset: from, next_offset: from });
        };
        let records = match window.into_bytes(range.position, range.len) {
            Some(bytes) => Part::Bytes(bytes),
            None => lent_range(&range)?,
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
        let mut window = Window::default();
        let Some(range) = self.plan(from, max_bytes, upper_bound, true, &mut window)? else {
            return Ok(Bytes::new());
        };
        read_range(&*range.file, range.position, range.len)
    }

    /// The approximate file range that a read from this offset would touch, if it is so far from the end of the log
    /// that it may have been evicted from the page cache. Only the index is read, so the caller can wait for the disk
    /// without holding the partition lock. A short read gets a longer range, and later reads within that range get
    /// `None`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn far_range(
        &mut self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Option<FileRange>, ReadError> {
        if from < self.log_start || self.end <= from {
            return Ok(None);
        }
        let index = self.segment_of(from);
        let is_active = index + 1 == self.segments.len();
        let segment = &mut self.segments[index];
        let position = segment.hint(&self.home, |entry| entry.offset <= from)?;
        let rest = usize::try_from(segment.size() - position).unwrap_or(usize::MAX);
        if is_active && rest <= RECENT_BYTES {
            return Ok(None);
        }
        let needed = max_bytes.saturating_add(HEADERS_AROUND).min(rest);
        let (base, len) = (segment.base(), needed.max(FAR_BYTES_MIN).min(rest));
        let far = &mut self.cursors.0.get_or_insert_default().far;
        let covers = |(segment, range): &(Offset, std::ops::Range<u64>)| {
            *segment == base && range.start <= position && position + needed as u64 <= range.end
        };
        if far.iter().flatten().any(covers) {
            return Ok(None);
        }
        far.rotate_right(1);
        far[0] = Some((base, position..position + len as u64));
        Ok(StorageFile::lend(&self.opened(index)?).map(|file| FileRange { file, position, len }))
    }

    /// The position that the offset index returns for `offset`; for benchmarks.
    ///
    /// # Errors
    /// The disk failed.
    #[cfg(feature = "test-support")]
    pub fn indexed_position(&mut self, offset: Offset) -> Result<usize, ReadError> {
        let segment = self.segment_of(offset);
        let position = self.segments[segment].hint(&self.home, |e| e.offset <= offset)?;
        Ok(usize::try_from(position).unwrap_or(usize::MAX))
    }

    pub(super) fn plan(
        &mut self,
        from: Offset,
        max_bytes: usize,
        upper_bound: Offset,
        min_one_batch: bool,
        window: &mut Window,
    ) -> Result<Option<Range<S::File>>, ReadError> {
        if from < self.log_start || self.end < from {
            return Err(ReadError::OutOfRange { start: self.log_start, end: self.end });
        }
        let upper_bound = upper_bound.min(self.end);
        if upper_bound <= from {
            return Ok(None);
        }
        // Keep the file open until the last access here; the storage may keep it longer.
        let near = self.segment_of(from);
        let opened = self.opened(near)?;
        let Some((index, start)) = self.locate_start(from, window)? else { return Ok(None) };
        let file = if index == near { opened } else { self.opened(index)? };
        if start.header.next_offset() > upper_bound {
            return Ok(None);
        }
        let next_base = self.segments.get(index + 1).map(Segment::base);
        let segment_end = next_base.unwrap_or(self.end);
        let (segment, home) = (&mut self.segments[index], &self.home);
        // Find the end of the last batch below the bound; a batch that extends beyond it is excluded.
        let beyond = match segment_end <= upper_bound {
            true => None,
            false => segment.locate(home, upper_bound, window)?,
        };
        let whole = Boundary { position: segment.size(), next_offset: segment_end, batch: None };
        let mut found = beyond.map_or(whole, Boundary::before);
        let limit = start.position.saturating_add(max_bytes as u64);
        if found.position <= limit {
            found.next_offset = found.next_offset.max(start.header.next_offset());
        } else {
            found = match segment.boundary(home, &start, limit, window)? {
                Some(boundary) => boundary,
                None if min_one_batch => Boundary::behind(start),
                None => return Ok(None),
            }
        }
        let Boundary { position: end, next_offset, batch: seen } = found;
        assert!(start.position < end, "a read yields at least one batch");
        let cursor = Cursor { offset: next_offset, segment: segment.base(), position: end, seen };
        self.cursors.put(cursor);
        let len = usize::try_from(end - start.position).unwrap_or(usize::MAX);
        let (position, first_offset) = (start.position, start.header.base_offset);
        Ok(Some(Range { file, position, len, first_offset, next_offset }))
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
        let first = self.segment_of(from);
        let mut found = Vec::new();
        for segment in self.segments.iter_mut().skip(first) {
            let aborted = segment.aborted(&self.home)?;
            found.extend(aborted.iter().filter(|one| one.touches(from, end)));
            if aborted.last().is_some_and(|last| end <= last.last_stable_offset) {
                break;
            }
        }
        Ok(found)
    }

    /// Opens the file of a segment. The storage decides how long the files of closed segments stay
    /// open.
    fn opened(&mut self, index: usize) -> Result<Arc<S::File>, ReadError> {
        let segment = &mut self.segments[index];
        let file = segment.file(&self.home)?;
        // There is no other reference, so the file was just opened.
        if !segment.is_open() && Arc::strong_count(&file) == 1 {
            let path = self.home.dir.join(file_name(segment.base(), LOG_SUFFIX));
            self.home.storage.keep_for_reads(&path, &file);
        }
        Ok(file)
    }

    // Like `locate`, but faster if an earlier read ended at the batch.
    pub(super) fn locate_start(
        &mut self,
        from: Offset,
        window: &mut Window,
    ) -> Result<Option<(usize, Placed)>, ReadError> {
        if let Some(cursor) = self.cursors.take(from) {
            let index = self.segment_of(cursor.segment);
            let segment = &mut self.segments[index];
            if segment.base() == cursor.segment && cursor.position < segment.size() {
                let placed = match cursor.seen {
                    Some(placed) => Some(placed),
                    None => segment.batch_at(&self.home, cursor.position, window).ok().flatten(),
                };
                if let Some(placed) = placed.filter(|placed| placed.header.base_offset == from) {
                    return Ok(Some((index, placed)));
                }
            }
        }
        self.locate(from, window)
    }

    /// The first batch that ends at or after `from`, and the index of its segment.
    pub(super) fn locate(
        &mut self,
        from: Offset,
        window: &mut Window,
    ) -> Result<Option<(usize, Placed)>, ReadError> {
        let first = self.segment_of(from);
        for (index, segment) in self.segments.iter_mut().enumerate().skip(first) {
            // A compacted segment may end before the next one begins.
            if let Some(placed) = segment.locate(&self.home, from, window)? {
                return Ok(Some((index, placed)));
            }
        }
        Ok(None)
    }

    /// Index of the last segment that begins at or before `offset`.
    pub(super) fn segment_of(&self, offset: Offset) -> usize {
        self.segments.partition_point(|segment| segment.base() <= offset).saturating_sub(1)
    }
}

/// Returns the range as a file range if the storage supports that, or else reads it into memory.
fn lent_range<F: StorageFile>(range: &Range<F>) -> Result<Part, ReadError> {
    match StorageFile::lend(&range.file) {
        Some(file) => Ok(Part::File(FileRange { file, position: range.position, len: range.len })),
        None => read_range(&*range.file, range.position, range.len).map(Part::Bytes),
    }
}
