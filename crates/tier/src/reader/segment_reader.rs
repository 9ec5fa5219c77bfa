//! Reads the batches of one remote segment from cached blocks.

use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use ottla_record::format::HEADER_LEN;
use ottla_record::{BatchHeader, check_crc};
use ottla_types::{MonoTime, Offset};

use super::{ReadError, RemoteLog, RemoteReader};
use crate::download::{CacheKey, Cached, SegmentInfo, Target};
use crate::import::IMPORTED_EPOCH;
use crate::lineage::epoch_at;
use crate::segment::RemoteSegment;

/// The positions of a batch's length and leader epoch. The length counts the bytes from the epoch on.
const LENGTH_AT: usize = 8;
const LEADER_EPOCH_AT: usize = 12;

pub(super) fn join(parts: &[Bytes]) -> Bytes {
    match parts {
        [only] => only.clone(),
        _ => parts.concat().into(),
    }
}

pub(super) struct SegmentReader<'a> {
    reader: &'a RemoteReader,
    log: RemoteLog<'a>,
    segment: &'a RemoteSegment,
    pub(super) info: Arc<SegmentInfo>,
    /// Whether the batches have another cluster's leader epochs, which readers must not see.
    is_imported: bool,
    now: MonoTime,
    /// Consecutive blocks with their indexes. Holding them makes the read independent of evictions.
    blocks: Vec<(u64, Bytes)>,
    /// The position of the next batch.
    pub(super) position: u64,
    /// The offset after the previous batch.
    next_offset: Offset,
}

impl<'a> SegmentReader<'a> {
    pub(super) fn open(
        reader: &'a RemoteReader,
        log: RemoteLog<'a>,
        segment: &'a RemoteSegment,
        now: MonoTime,
    ) -> Poll<Result<Self, ReadError>> {
        let info = ready!(reader.info(&log.view.partition, segment, now))?;
        let next_offset = segment.offsets.start;
        Poll::Ready(Ok(Self {
            reader,
            log,
            segment,
            info,
            is_imported: segment.is_imported(),
            now,
            blocks: Vec::new(),
            position: 0,
            next_offset,
        }))
    }

    /// Moves to the batch that contains `offset`, or to the next one.
    pub(super) fn seek(&mut self, offset: Offset) -> Poll<Result<(), ReadError>> {
        self.position = self.info.summary.position_of_offset(offset);
        let hint = self.position;
        while let Some(header) = ready!(self.peek())? {
            if hint > 0 && self.position == hint && offset < header.base_offset {
                let reason = format!("the offset index skips offset {offset}");
                return Poll::Ready(Err(self.reject(CacheKey::Info(self.segment.id), reason)));
            }
            if offset < header.next_offset() {
                break;
            }
            self.skip(&header);
        }
        Poll::Ready(Ok(()))
    }

    /// The header of the next batch; `None` at the end of the segment.
    pub(super) fn peek(&mut self) -> Poll<Result<Option<BatchHeader>, ReadError>> {
        let position = self.position;
        let size = self.info.blocks.segment_bytes;
        if position == size {
            return Poll::Ready(Ok(None));
        }
        if size < position + HEADER_LEN as u64 {
            let reason = format!("no batch can start at byte {position} of {size}");
            return Poll::Ready(Err(self.reject(CacheKey::Info(self.segment.id), reason)));
        }

        let bytes = ready!(self.bytes(position..position + HEADER_LEN as u64))?;
        let mut header =
            BatchHeader::parse(&bytes).map_err(|error| self.reject_batch(HEADER_LEN, &error))?;

        // No batch checksum covers these fields.
        let epoch = epoch_at(self.segment.epochs(), header.base_offset).map(|(epoch, _)| epoch);
        if self.is_imported {
            header.leader_epoch = epoch;
        }
        if size < position + header.total_len() as u64
            || header.base_offset < self.next_offset
            || self.segment.offsets.end < header.next_offset()
            || header.leader_epoch.zip(epoch).is_some_and(|(is, should)| is != should)
        {
            return Poll::Ready(Err(
                self.reject_batch(HEADER_LEN, &"wrong length, offset or leader epoch")
            ));
        }
        Poll::Ready(Ok(Some(header)))
    }

    pub(super) fn skip(&mut self, header: &BatchHeader) {
        self.position += header.total_len() as u64;
        self.next_offset = header.next_offset();
    }

    /// Loads and verifies the next batch, and moves past it.
    pub(super) fn load(&mut self, header: &BatchHeader) -> Poll<Result<(), ReadError>> {
        let range = self.position..self.position + header.total_len() as u64;
        ready!(self.hold(range.clone()))?;
        if !self.info.blocks.has_checksums() {
            let bytes = ready!(self.bytes(range))?;
            check_crc(&bytes).map_err(|error| self.reject_batch(bytes.len(), &error))?;
        }
        self.skip(header);
        Poll::Ready(Ok(()))
    }

    /// The batches from `start` up to the current position, which have been [loaded](Self::load).
    pub(super) fn batches_since(&mut self, start: u64) -> Poll<Result<Vec<Bytes>, ReadError>> {
        let stored = ready!(self.parts(start..self.position))?;
        if !self.is_imported {
            return Poll::Ready(Ok(stored));
        }
        let mut batches = BytesMut::from(join(&stored));
        let mut at = 0;
        while let Some(fields) = batches.get_mut(at + LENGTH_AT..at + LEADER_EPOCH_AT + 4) {
            let (length, epoch) = fields.split_at_mut(LEADER_EPOCH_AT - LENGTH_AT);
            epoch.copy_from_slice(&IMPORTED_EPOCH.to_wire().to_be_bytes());
            at += LEADER_EPOCH_AT + (&*length).get_u32() as usize;
        }
        Poll::Ready(Ok(vec![batches.freeze()]))
    }

    /// The bytes of a range within the segment. They are copied only if they span several blocks.
    pub(super) fn bytes(&mut self, range: Range<u64>) -> Poll<Result<Bytes, ReadError>> {
        self.parts(range).map_ok(|parts| join(&parts))
    }

    fn parts(&mut self, range: Range<u64>) -> Poll<Result<Vec<Bytes>, ReadError>> {
        let indexes = ready!(self.hold(range.clone()))?;
        let block_bytes = self.info.blocks.block_bytes;
        let first = self.blocks.partition_point(|(index, _)| *index < indexes.start);
        let held = self.blocks.iter().skip(first).take_while(|(index, _)| *index < indexes.end);
        let parts = held.map(|(index, block)| {
            let within = |at: u64| {
                usize::try_from(at.saturating_sub(index * block_bytes)).unwrap_or(usize::MAX)
            };
            block.slice(within(range.start)..within(range.end).min(block.len()))
        });
        Poll::Ready(Ok(parts.collect()))
    }

    fn block_indexes(&self, range: &Range<u64>) -> Range<u64> {
        range.start / self.info.blocks.block_bytes..range.end.div_ceil(self.info.blocks.block_bytes)
    }

    /// Takes the blocks of a range from the cache, and returns their indexes. Requests all missing ones at once.
    fn hold(&mut self, range: Range<u64>) -> Poll<Result<Range<u64>, ReadError>> {
        let indexes = self.block_indexes(&range);
        let partition = &self.log.view.partition;
        let mut is_complete = true;
        for index in indexes.clone() {
            let Err(at) = self.blocks.binary_search_by_key(&index, |(index, _)| *index) else {
                continue;
            };

            let key = CacheKey::Block(self.segment.id, index);
            let block = self.info.blocks.get(index).expect("the range is within the segment");
            let download =
                || self.reader.download(partition, self.segment, key, Target::Block(block));

            let cache = &mut self.reader.state.lock().cache;
            let blocks = &self.info.blocks;
            let needed =
                ((indexes.end - indexes.start) * blocks.block_bytes).min(blocks.segment_bytes);
            if (cache.read_ahead_budget() as u64) < needed {
                return Poll::Ready(Err(ReadError::CacheTooSmall(needed)));
            }

            match cache.get(partition.id(), key, self.now, download)? {
                Poll::Ready(Cached::Block(bytes)) => self.blocks.insert(at, (index, bytes)),
                Poll::Ready(Cached::Info(_)) => {
                    unreachable!("the key determines the kind of entry")
                }
                Poll::Pending => is_complete = false,
            }
        }

        if is_complete { Poll::Ready(Ok(indexes)) } else { Poll::Pending }
    }

    /// Lets the cache evict the blocks before the next batch first.
    pub(super) fn release_passed_blocks(&mut self) {
        let blocks = &self.info.blocks;
        let current = match self.position == blocks.segment_bytes {
            true => blocks.count(),
            false => self.position / blocks.block_bytes,
        };
        let cache = &mut self.reader.state.lock().cache;
        for (index, _) in self.blocks.extract_if(.., |(index, _)| *index < current) {
            cache.mark_passed(CacheKey::Block(self.segment.id, index));
        }
    }

    /// Reports that the `len` bytes at the current position are corrupt.
    pub(super) fn reject_batch(&self, len: usize, problem: &dyn std::fmt::Display) -> ReadError {
        let reason = format!("the batch at byte {} is corrupt: {problem}", self.position);
        let keys = self.block_indexes(&(self.position..self.position + len as u64));
        let keys = keys.map(|index| CacheKey::Block(self.segment.id, index));
        keys.for_each(|key| drop(self.reject(key, reason.clone())));
        // Without checksums, the position may have come from a corrupt download of the index.
        self.reject(CacheKey::Info(self.segment.id), reason)
    }

    fn reject(&self, key: CacheKey, reason: String) -> ReadError {
        let error = self.reader.corruption(&self.log.view.partition, self.segment, reason);
        self.reader.state.lock().cache.reject(key, error.clone(), self.now);
        error
    }
}
