//! Reads record batches, and reads ahead of sequential readers.

use std::task::{Poll, ready};

use ottla_types::{MonoTime, Offset};

use super::segment_reader::SegmentReader;
use super::{
    CURSORS_MAX, Cursor, ReadError, ReadRequest, RemoteLog, RemoteReader, RemoteRecords, State,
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
        let cursor = self
            .state
            .lock()
            .reads_of(&log, now)
            .cursors
            .iter()
            .rfind(|it| it.offset == request.offset)
            .copied();
        let mut cursor =
            cursor.unwrap_or(Cursor { offset: request.offset, position: None, served: 0 });

        // Read the local log as soon as it has the records.
        let until = request.until.min(log.view.local_start);
        while cursor.offset < until {
            let extent = log.locate(cursor.offset)?;
            let mut reader = ready!(SegmentReader::open(self, log, extent.segment, now))?;
            let end = extent.offsets.end.min(until);
            let read = read_segment(&mut reader, &extent, &cursor, end, request);
            if !matches!(read, Poll::Ready(Err(_))) {
                self.read_ahead(log, &extent, reader.position, cursor.served, now);
            }

            let Some(mut found) = ready!(read)? else {
                // The segment was once compacted, and has no records in the rest of its offsets.
                cursor = Cursor { offset: end, position: None, ..cursor };
                continue;
            };

            if let Some(local) = request.aborted_locally.as_deref()
                && !found.parts.is_empty()
            {
                found.aborted = ready!(self.aborted_between(
                    log,
                    extent.clone(),
                    found.next_offset,
                    local,
                    now
                ))?;
            }

            reader.release_passed_blocks();
            let position = Some((extent.segment.id, reader.position));
            let served = cursor.served + found.size_bytes() as u64;
            let mut state = self.state.lock();
            let cursors = &mut state.reads_of(&log, now).cursors;
            cursors.retain(|it| it.offset != found.next_offset);
            cursors.drain(..cursors.len().saturating_sub(CURSORS_MAX - 1));
            cursors.push_back(Cursor { offset: found.next_offset, position, served });
            return Poll::Ready(Ok(found));
        }

        Poll::Ready(Ok(RemoteRecords { next_offset: cursor.offset, ..RemoteRecords::default() }))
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
        let mut position = Some(position);
        let next = |previous: &Extent<'_>| {
            let end = previous.offsets.end;
            if end < log.view.local_start { log.locate(end).ok() } else { None }
        };
        let first = log.locate(extent.offsets.start).ok();
        for extent in std::iter::successors(first, next).take(READ_AHEAD_SEGMENTS_MAX) {
            let segment = extent.segment;
            let key = CacheKey::Info(segment.id);
            let download = || self.download(partition, segment, key, Target::Info(segment.clone()));
            let Ok(info) = cache.prefetch(key, now, download) else { return };

            let mut len = u64::from(segment.bytes);
            if let Some(Cached::Info(info)) = info {
                let from = position
                    .unwrap_or_else(|| info.summary.position_of_offset(extent.offsets.start));
                len = len.saturating_sub(from);
                let block_bytes = info.blocks.block_bytes;
                for index in from / block_bytes..(from + remaining.min(len)).div_ceil(block_bytes) {
                    let key = CacheKey::Block(segment.id, index);
                    let Some(block) = info.blocks.get(index) else { break };
                    let download = || self.download(partition, segment, key, Target::Block(block));
                    if len > 0 && cache.prefetch(key, now, download).is_err() {
                        return;
                    }
                }
            }

            position = None;
            remaining = remaining.saturating_sub(len);
            if remaining == 0 {
                return;
            }
        }
    }
}

/// Reads the batches that start before `end`. Returns `None` if there are none.
fn read_segment(
    reader: &mut SegmentReader<'_>,
    extent: &Extent<'_>,
    cursor: &Cursor,
    end: Offset,
    request: &ReadRequest,
) -> Poll<Result<Option<RemoteRecords>, ReadError>> {
    match cursor.position.filter(|(id, _)| *id == extent.segment.id) {
        Some((_, position)) => reader.position = position,
        None => ready!(reader.seek(cursor.offset))?,
    }

    let start = reader.position;
    let mut next_offset = cursor.offset;
    let mut load_next = |reader: &mut SegmentReader<'_>| -> Poll<Result<Option<bool>, ReadError>> {
        let Some(header) = ready!(reader.peek())?.filter(|header| header.base_offset < end) else {
            return Poll::Ready(Ok(None));
        };
        let fits = reader.position - start + header.total_len() as u64 <= request.max_bytes as u64
            || reader.position == start && request.at_least_one;
        if fits {
            ready!(reader.load(&header))?;
            next_offset = header.next_offset();
        }
        Poll::Ready(Ok(Some(fits)))
    };

    match ready!(load_next(reader))? {
        None => return Poll::Ready(Ok(None)),
        // After the first batch, return what there is. The next read waits for the rest, or reports its error.
        Some(true) => while let Poll::Ready(Ok(Some(true))) = load_next(reader) {},
        Some(false) => {}
    }

    let parts =
        if start < reader.position { ready!(reader.batches_since(start))? } else { Vec::new() };
    Poll::Ready(Ok(Some(RemoteRecords { parts, next_offset, aborted: Vec::new() })))
}
