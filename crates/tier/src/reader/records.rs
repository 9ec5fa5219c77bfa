//! Reads record batches, and reads ahead of sequential readers.

use std::task::{Poll, ready};

use ottla_types::{MonoTime, Offset};

use super::segment_reader::SegmentReader;
use super::{
    CURSORS_MAX, Cursor, ReadError, ReadRequest, RemoteLog, RemoteReader, RemoteRecords,
    SegmentPosition, State,
};
use crate::download::{CacheKey, Cached, Target};
use crate::segments::Extent;

/// The read-ahead of a new reader, which may want only one record.
const INITIAL_READ_AHEAD_BYTES: u64 = 1 << 20;

/// Bounds the work of one read if the segments are tiny.
const READ_AHEAD_SEGMENTS_MAX: usize = 32;

impl RemoteReader {
    /// Reads the batches from the one that contains `request.offset` on, as far as they are cached.
    pub fn read(
        &self,
        log: RemoteLog<'_>,
        request: &ReadRequest,
        now: MonoTime,
    ) -> Poll<Result<RemoteRecords, ReadError>> {
        let mut cursor = self.find_cursor(log, request.offset, now);

        // Read the local log as soon as it has the records.
        let until = request.until.min(log.view.local_start);
        while cursor.offset < until {
            let extent = log.locate(cursor.offset)?;
            let end = extent.offsets.end.min(until);

            let read = self.read_extent(log, &extent, &cursor, end, request, now);
            if let Some(records) = ready!(read)? {
                return Poll::Ready(Ok(records));
            }

            // The segment was once compacted, and has no records in the rest of its offsets.
            cursor = Cursor { offset: end, position: None, ..cursor };
        }

        Poll::Ready(Ok(RemoteRecords { next_offset: cursor.offset, ..RemoteRecords::default() }))
    }

    /// Reads from one segment, and prepares the next read. Returns `None` if no batch starts before `end`.
    fn read_extent(
        &self,
        log: RemoteLog<'_>,
        extent: &Extent<'_>,
        cursor: &Cursor,
        end: Offset,
        request: &ReadRequest,
        now: MonoTime,
    ) -> Poll<Result<Option<RemoteRecords>, ReadError>> {
        let mut reader = ready!(SegmentReader::open(self, log, extent.segment, now))?;
        let read = read_batches(&mut reader, extent, cursor, end, request);

        // A pending read also reads ahead, so that the downloads overlap.
        let has_failed = matches!(read, Poll::Ready(Err(_)));
        if !has_failed {
            self.read_ahead(log, extent, reader.position, cursor.served, now);
        }
        let Some(mut records) = ready!(read)? else { return Poll::Ready(Ok(None)) };

        if let Some(local) = request.aborted_locally.as_deref()
            && !records.parts.is_empty()
        {
            let aborted =
                self.aborted_between(log, extent.clone(), records.next_offset, local, now);
            records.aborted = ready!(aborted)?;
        }

        reader.release_passed_blocks();
        let next = Cursor {
            offset: records.next_offset,
            position: Some(SegmentPosition { segment: extent.segment.id, byte: reader.position }),
            served: cursor.served + records.size_bytes() as u64,
        };
        self.save_cursor(log, next, now);

        Poll::Ready(Ok(Some(records)))
    }

    /// The cursor of the read that has ended at `offset`, or a new one.
    fn find_cursor(&self, log: RemoteLog<'_>, offset: Offset, now: MonoTime) -> Cursor {
        let mut state = self.state.lock();
        let cursors = &state.reads_of(&log, now).cursors;

        let saved = cursors.iter().rfind(|cursor| cursor.offset == offset);
        saved.copied().unwrap_or(Cursor { offset, position: None, served: 0 })
    }

    /// Replaces any cursor at the same offset, and evicts the oldest if there are too many.
    fn save_cursor(&self, log: RemoteLog<'_>, cursor: Cursor, now: MonoTime) {
        let mut state = self.state.lock();
        let cursors = &mut state.reads_of(&log, now).cursors;

        cursors.retain(|saved| saved.offset != cursor.offset);
        cursors.drain(..cursors.len().saturating_sub(CURSORS_MAX - 1));
        cursors.push_back(cursor);
    }

    /// Starts the downloads that a reader at `position` of `extent` will need next, across segments. The distance grows
    /// with the bytes that the reader was `served`, and shrinks with the number of partitions that share the cache.
    fn read_ahead(
        &self,
        log: RemoteLog<'_>,
        extent: &Extent<'_>,
        position: u64,
        served: u64,
        now: MonoTime,
    ) {
        let State { cache, partitions } = &mut *self.state.lock();
        let share = (cache.read_ahead_budget() / partitions.len().max(1))
            .min(cache.limits.read_ahead_bytes);
        let mut remaining = (share as u64).min(INITIAL_READ_AHEAD_BYTES + 2 * served);

        let partition = &log.view.partition;
        // Only the first extent is read from `position`; later ones are read from their start.
        let mut position = Some(position);
        let next_remote_extent = |previous: &Extent<'_>| {
            let end = previous.offsets.end;
            if end < log.view.local_start { log.locate(end).ok() } else { None }
        };
        let first = log.locate(extent.offsets.start).ok();
        for extent in std::iter::successors(first, next_remote_extent).take(READ_AHEAD_SEGMENTS_MAX)
        {
            let segment = extent.segment;
            let key = CacheKey::Info(segment.id);
            let download = || self.download(partition, segment, key, Target::Info(segment.clone()));
            // An error means that read-ahead must stop.
            let Ok(info) = cache.prefetch(key, now, download) else { return };

            // Blocks can be located only once the segment's indexes are cached. Until then, all of it counts as unread.
            let mut unread = u64::from(segment.bytes);
            if let Some(Cached::Info(info)) = info {
                let from = position
                    .unwrap_or_else(|| info.summary.position_of_offset(extent.offsets.start));
                unread = unread.saturating_sub(from);
                let to = from + remaining.min(unread);

                let block_bytes = info.blocks.block_bytes;
                for index in from / block_bytes..to.div_ceil(block_bytes) {
                    let key = CacheKey::Block(segment.id, index);
                    let Some(block) = info.blocks.get(index) else { break };
                    let download = || self.download(partition, segment, key, Target::Block(block));
                    if unread > 0 && cache.prefetch(key, now, download).is_err() {
                        return;
                    }
                }
            }

            position = None;
            remaining = remaining.saturating_sub(unread);
            if remaining == 0 {
                return;
            }
        }
    }
}

/// Reads the batches that start before `end`. Returns `None` if there are none.
fn read_batches(
    reader: &mut SegmentReader<'_>,
    extent: &Extent<'_>,
    cursor: &Cursor,
    end: Offset,
    request: &ReadRequest,
) -> Poll<Result<Option<RemoteRecords>, ReadError>> {
    match cursor.position {
        Some(position) if position.segment == extent.segment.id => reader.position = position.byte,
        _ => ready!(reader.seek(cursor.offset))?,
    }
    let start = reader.position;

    let mut next_offset = match ready!(load_batch(reader, start, end, request))? {
        NextBatch::Loaded { next_offset } => next_offset,
        NextBatch::TooLarge => {
            let empty = RemoteRecords { next_offset: cursor.offset, ..RemoteRecords::default() };
            return Poll::Ready(Ok(Some(empty)));
        }
        NextBatch::End => return Poll::Ready(Ok(None)),
    };

    // After the first batch, return what there is. The next read waits for the rest, or reports its error.
    while let Poll::Ready(Ok(NextBatch::Loaded { next_offset: after_batch })) =
        load_batch(reader, start, end, request)
    {
        next_offset = after_batch;
    }

    let parts = ready!(reader.batches_since(start))?;
    Poll::Ready(Ok(Some(RemoteRecords { parts, next_offset, aborted: Vec::new() })))
}

enum NextBatch {
    Loaded {
        next_offset: Offset,
    },
    /// It would exceed the request's `max_bytes`.
    TooLarge,
    /// No further batch starts before the end offset.
    End,
}

/// Loads the next batch of a read that has started at position `start`, if it is before `end` and fits.
fn load_batch(
    reader: &mut SegmentReader<'_>,
    start: u64,
    end: Offset,
    request: &ReadRequest,
) -> Poll<Result<NextBatch, ReadError>> {
    let header = match ready!(reader.peek())? {
        Some(header) if header.base_offset < end => header,
        _ => return Poll::Ready(Ok(NextBatch::End)),
    };

    let loaded_bytes = reader.position - start;
    let fits = loaded_bytes + header.total_len() as u64 <= request.max_bytes as u64;
    let is_required = loaded_bytes == 0 && request.at_least_one;
    if !fits && !is_required {
        return Poll::Ready(Ok(NextBatch::TooLarge));
    }

    ready!(reader.load(&header))?;
    Poll::Ready(Ok(NextBatch::Loaded { next_offset: header.next_offset() }))
}
