//! Checks the batches of one segment and rebuilds its indexes: the part of recovery that reads every byte. Segments are
//! independent, so the caller may check several in parallel.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use ottla_record::format::PREFIX_LEN;
use ottla_record::{BatchError, BatchHeader, batch_len};
use ottla_types::Offset;

use super::disk_error;
use super::epochs::EpochBoundary;
use crate::batch_scanner::{VerifyingScanner, end_without_trailing_zeros, find_batch_within};
use crate::error::OpenError;
use crate::format::{LOG_SUFFIX, file_name};
use crate::segment::{LogLocation, Segment};
use crate::storage::{Storage, StorageFile, read_full};

/// The smallest unit in which writeback fails.
const PAGE_BYTES: u64 = 4096;

/// A segment that recovery must check.
///
/// [`SegmentCheck::run`] may be called on any thread. Recovery itself runs any checks that the caller has not.
#[derive(Debug)]
pub struct SegmentCheck<S: Storage> {
    location: LogLocation<S>,
    pub(super) segment: Segment<S::File>,
    index_interval: u32,
    /// The first offset that may not have been synced, if the segment may have such records.
    unsynced_from: Option<Offset>,
    has_failed_writes: bool,
    outcome: Option<io::Result<CheckResult>>,
}

#[derive(Debug)]
pub(crate) struct CheckResult {
    /// The first batch of each leader epoch, in order.
    pub(super) epochs: Vec<EpochBoundary>,
    /// Whether any complete batch has a producer id.
    pub(super) has_producers: bool,
    /// Whether any complete batch is a transaction marker.
    pub(super) has_markers: bool,
    /// See [`SegmentCheck::shows_compaction`].
    shows_compaction: bool,
    pub(super) was_empty: EmptyIndexes,
    /// End of the last complete batch in the file.
    pub(super) position: u64,
    /// Offset after the last complete batch.
    pub(super) next: Offset,
    /// The error in the batch after the last complete one, if any.
    pub(crate) corruption: Option<BatchError>,
    /// Whether that batch has only zeros in one of its pages.
    has_empty_page: bool,
    pub(super) len: u64,
    /// Length of the file without its trailing zeros, which are preallocated space.
    pub(super) written: u64,
    /// The position and base offset of the first complete batch that may not have been synced.
    first_unsynced: Option<(u64, Offset)>,
}

/// Which indexes of a segment were empty before they were rebuilt.
#[derive(Clone, Copy, Debug)]
pub(super) struct EmptyIndexes {
    pub(super) offset_index: bool,
    pub(super) time_index: bool,
}

impl<S: Storage> SegmentCheck<S> {
    pub(crate) fn new(
        location: &LogLocation<S>,
        segment: Segment<S::File>,
        index_interval: u32,
    ) -> Self {
        let location =
            LogLocation { storage: Arc::clone(&location.storage), dir: location.dir.clone() };
        Self {
            location,
            segment,
            index_interval,
            unsynced_from: None,
            has_failed_writes: false,
            outcome: None,
        }
    }

    /// Verifies the records from `offset` on against the disk, and not only the page cache.
    pub(super) fn with_unsynced_from(self, offset: Option<Offset>) -> Self {
        Self { unsynced_from: offset, ..self }
    }

    /// Whether the check found batches in the page cache that the disk does not have, because a write has failed. The
    /// segment may then have gaps after the recovery point, as after a power loss.
    pub fn has_failed_writes(&self) -> bool {
        self.has_failed_writes
    }

    /// Whether the segment's valid batches lack offsets after the recovery point. No lost write leaves that, so the log was
    /// compacted further than its checkpoint shows, or was copied from a compacted one.
    pub fn shows_compaction(&self) -> bool {
        matches!(&self.outcome, Some(Ok(checked)) if checked.shows_compaction)
    }

    /// The offsets of the segment's valid batches, if the next batch has only zeros in one of its pages. A page reads like
    /// that if its write has failed, and it has left the cache before [`Self::has_failed_writes`] could compare it.
    pub fn offsets_before_empty_page(&self) -> Option<Range<Offset>> {
        let checked = self.outcome.as_ref()?.as_ref().ok()?;
        checked.has_empty_page.then(|| self.segment.base()..checked.next)
    }

    /// Checks the segment, unless it was already checked. Errors are reported by the recovery.
    pub fn run(&mut self) {
        if self.outcome.is_none() {
            self.outcome = Some(self.check());
        }
    }

    /// Runs the check if it has not run yet, and returns the segment with the result.
    pub(crate) fn finish(mut self) -> (Segment<S::File>, Result<CheckResult, OpenError>) {
        self.run();
        let path = self.path();
        let outcome = self.outcome.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()));
        (self.segment, outcome.map_err(|source| disk_error(&path, source)))
    }

    fn path(&self) -> PathBuf {
        self.location.dir.join(file_name(self.segment.base(), LOG_SUFFIX))
    }

    fn check(&mut self) -> io::Result<CheckResult> {
        let len = self.segment.size();
        let file = self.segment.file(&self.location)?;
        let cached = self.scan(&file, len)?;
        let Some((position, offset)) = cached.first_unsynced else { return Ok(cached) };

        file.drop_cache(position)?;

        let mut walk =
            VerifyingScanner::new(&*file, self.segment.base(), len).starting_at(position, offset);
        while matches!(walk.next()?, Some(Ok(_))) {}
        if (walk.position(), walk.next_offset()) == (cached.position, cached.next) {
            return Ok(cached);
        }

        self.has_failed_writes = true;
        Ok(CheckResult { was_empty: cached.was_empty, ..self.scan(&file, len)? })
    }

    fn scan(&mut self, file: &S::File, len: u64) -> io::Result<CheckResult> {
        let segment = &mut self.segment;
        let mut walk = VerifyingScanner::new(file, segment.base(), len);

        // Note the state of the old indexes before they are reset and rebuilt.
        let [index_bytes, time_index_bytes, _] = segment.index_bytes();
        let was_empty =
            EmptyIndexes { offset_index: index_bytes == 0, time_index: time_index_bytes == 0 };
        segment.reset();

        let mut epochs: Vec<EpochBoundary> = Vec::new();
        let mut has_producers = false;
        let mut has_markers = false;
        let mut shows_compaction = false;
        let mut first_unsynced = None;

        let corruption = loop {
            let position = walk.position();
            let expected_offset = walk.next_offset();
            let previous_end = (position > 0).then_some(expected_offset);
            let header = match walk.next()? {
                Some(Ok(header)) => walk.with_corrected_max_timestamp(header),
                Some(Err(error)) => break Some(error),
                None => break None,
            };

            segment.index_batch(&header, header.total_len() as u64, self.index_interval);
            has_producers |= header.producer_id.is_some();
            has_markers |= header.producer_id.is_some() && header.attributes.is_control();
            shows_compaction |= self
                .unsynced_from
                .is_some_and(|from| skips_offsets(&header, expected_offset, from));

            if self.unsynced_from.is_some_and(|from| from < header.next_offset()) {
                first_unsynced.get_or_insert((position, header.base_offset));
            }
            if let Some(epoch) = header.leader_epoch
                && epochs.last().is_none_or(|last| last.epoch != epoch)
            {
                epochs.push(EpochBoundary { epoch, first_batch: header.base_offset, previous_end });
            }
        };

        let position = walk.position();
        let next = walk.next_offset();
        let written = match corruption {
            Some(_) => end_without_trailing_zeros(file, position, len)?,
            None => len,
        };

        Ok(CheckResult {
            epochs,
            has_producers,
            has_markers,
            shows_compaction,
            was_empty,
            position,
            next,
            has_empty_page: corruption.is_some() && has_empty_page(file, position, next, len)?,
            corruption,
            len,
            written,
            first_unsynced,
        })
    }
}

/// Whether offsets at or after `from` are missing in the batch, or between `expected_offset` and the batch.
fn skips_offsets(header: &BatchHeader, expected_offset: Offset, from: Offset) -> bool {
    let follows_gap = expected_offset.max(from) < header.base_offset;
    // An empty batch is no evidence, because a mirror's failover writes one to skip offsets.
    let lacks_records = (1..=header.last_offset_delta).contains(&header.record_count);

    follows_gap || (lacks_records && from <= header.base_offset)
}

/// Whether the batch at `position` and `offset` has only zeros in one page of a file of `len` bytes.
fn has_empty_page(
    file: &impl StorageFile,
    position: u64,
    offset: Offset,
    len: u64,
) -> io::Result<bool> {
    let mut prefix = [0; PREFIX_LEN];
    read_full(file, &mut prefix, position)?;
    let batch_end = len.min(position + batch_len(&prefix).unwrap_or(PREFIX_LEN) as u64);

    let mut start = position;
    while start < batch_end {
        let end = len.min((start + 1).next_multiple_of(PAGE_BYTES));

        // An intact batch starts and ends with a few zeros.
        if end - start >= PREFIX_LEN as u64
            && end_without_trailing_zeros(file, start, end)? == start
        {
            // With a corrupt length, the page may belong to a later batch, or be preallocated.
            return Ok(find_batch_within(file, position + 1..start, len, offset)?.is_none());
        }
        start = end;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use ottla_record::{BatchBuilder, Compression};
    use ottla_types::Timestamp;

    use super::*;

    /// A batch with the offsets 10 to 12.
    fn header(record_count: u32) -> BatchHeader {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push_pair(Timestamp::default(), None, None);
        let header = BatchHeader::parse(&batch.build().unwrap()).unwrap();

        BatchHeader { base_offset: Offset(10), last_offset_delta: 2, record_count, ..header }
    }

    #[test]
    fn only_offsets_that_are_missing_after_the_recovery_point_count() {
        for (record_count, expected_offset, recovery_point, skips) in [
            (3, 10, 0, false),
            (0, 10, 0, false),
            (2, 10, 10, true),
            (2, 10, 11, false),
            (3, 8, 9, true),
            (3, 8, 10, false),
        ] {
            let found = skips_offsets(
                &header(record_count),
                Offset(expected_offset),
                Offset(recovery_point),
            );
            assert_eq!(found, skips, "{record_count}, {expected_offset}, {recovery_point}");
        }
    }
}
