//! Log compaction: retains only the latest record of each key (KIP-58, KIP-534).
//!
//! [`PartitionLog::prepare_compaction`] selects the segments under the partition lock. Without the lock,
//! [`CompactionJob::build_offset_map`] builds the offset map from the dirty section, and [`CompactionJob::clean_next`]
//! rewrites one group of segments at a time. Under the lock again, [`PartitionLog::complete_compaction`] swaps in the
//! group's cleaned segments. The caller controls scheduling, throttling and threading.
//!
//! Compaction ignores unflushed records: otherwise a crash could lose the latest value of a key whose older values
//! have already been removed.
//!
//! [`PartitionLog::prepare_compaction`]: crate::PartitionLog::prepare_compaction
//! [`PartitionLog::complete_compaction`]: crate::PartitionLog::complete_compaction

mod filter;
mod map;
mod output;
mod plan;
mod rewrite;
mod spans;
mod transactions;

use std::collections::VecDeque;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ottla_record::{BatchError, BatchHeader, BuildError, RawRecords, raw_body};
use ottla_types::{Offset, WallTime};

use crate::batch_scanner::VerifyingScanner;
use crate::config::LogConfig;
use crate::error::{LogError, ReadError};
use crate::format::{CLEANED_SUFFIX, LOG_SUFFIX, file_name};
use crate::lease::Lease;
use crate::segment::LogLocation;
use crate::storage::Storage;
use crate::txn_index::AbortedTransaction;

pub(crate) use filter::{CleaningParams, ProducerLastRecord};
pub use map::{MapSettings, OffsetMap};
pub(crate) use output::{CleanedSegment, SEGMENT_SUFFIXES};
pub use plan::Cleanable;
pub(crate) use plan::{SegmentSizes, compaction_delay, first_dirty_offset, segments_in_range};

use filter::{BatchFilter, control_type};
use output::remove_cleaned;
use spans::Spans;
use transactions::OngoingTransactions;

/// Throttling callback, called with the number of bytes read or written since the last call. It may block, or abort the
/// pass.
pub type ThrottleFn<'a> = &'a mut dyn FnMut(usize) -> ControlFlow<()>;

/// The reason a compaction pass did not finish; the log is still intact.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CompactionError {
    /// The caller aborted the pass, or the log was truncated, moved or deleted in the meantime.
    #[error("compaction was aborted")]
    Aborted,
    /// The offset map is too small for even one key.
    #[error("the offset map is too small to hold a single key")]
    NoRoom,
    /// A segment is corrupt, or cannot be read.
    #[error("failed to read a segment for compaction")]
    Read(#[from] ReadError),
    /// A batch could not be rewritten.
    #[error("failed to rewrite a batch in segment {segment}")]
    Build {
        /// The segment's base offset.
        segment: Offset,
        /// The underlying error.
        #[source]
        source: BuildError,
    },
    /// A new segment could not be written.
    #[error("failed to write a cleaned segment")]
    Write(#[source] io::Error),
    /// The cleaned segments could not be swapped in.
    #[error("failed to swap in the cleaned segments")]
    Log(#[from] LogError),
}

/// Statistics of a pass so far.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct CompactionStats {
    /// Bytes read to build the offset map.
    pub indexed_bytes: u64,
    /// Records read to build the offset map.
    pub indexed_records: u64,
    /// Size of the segments that were rewritten.
    pub read_bytes: u64,
    /// Bytes written to the new segments.
    pub written_bytes: u64,
    /// Records in the segments that were rewritten, excluding discarded transactions and markers.
    pub read_records: u64,
    /// Records written to the new segments.
    pub written_records: u64,
    /// Records removed because they have no key.
    pub invalid_records: u64,
    /// Fraction of the map that was used, between 0 and 1.
    pub map_utilization: f64,
}

/// A segment's state when the job was prepared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceSegment {
    pub(crate) sizes: SegmentSizes,
    pub(crate) modified: WallTime,
    pub(crate) next_base: Offset,
}

/// Shared by a log and its compaction job, so that the log can abort the job.
#[derive(Debug)]
pub(crate) struct JobControl {
    pub(crate) aborted: AtomicBool,
    pub(crate) lease: Arc<Lease>,
}

/// One pass of compaction over a log.
#[derive(Debug)]
#[must_use = "a compaction job does nothing unless it is run"]
pub struct CompactionJob<S: Storage> {
    location: LogLocation<S>,
    control: Arc<JobControl>,
    config: Arc<LogConfig>,
    cleanable: Cleanable,
    params: CleaningParams,
    /// Segments that end at or before [`Cleanable::until`].
    segments: Vec<SourceSegment>,
    aborted: Vec<AbortedTransaction>,
    groups: VecDeque<Range<usize>>,
    spans: Spans,
    filter: BatchFilter,
    cleaned_to: Offset,
    buffer_bytes: usize,
    /// See [`CompactionJob::limit_extra_space`].
    extra_bytes_max: u64,
    /// Size of the segments of the completed groups.
    replaced_bytes: u64,
    stats: CompactionStats,
}

/// Compacted segments that are written and synced, ready to be swapped in by [`PartitionLog::complete_compaction`].
///
/// [`PartitionLog::complete_compaction`]: crate::PartitionLog::complete_compaction
#[derive(Debug)]
#[must_use = "cleaned segments waste disk space unless they are swapped in or discarded"]
pub struct CleanedSegments<S: Storage> {
    pub(crate) location: LogLocation<S>,
    pub(crate) control: Arc<JobControl>,
    /// Base offsets of the segments to replace.
    pub(crate) old: Vec<Offset>,
    pub(crate) new: Vec<CleanedSegment>,
}

impl<S: Storage> CleanedSegments<S> {
    /// Deletes the new segments' files.
    ///
    /// # Errors
    /// Fails on an I/O error. The files are then deleted at the next startup.
    pub fn discard(self) -> io::Result<()> {
        let remove =
            || self.new.iter().try_for_each(|new| remove_cleaned(&self.location, new.base));
        // With a revoked lease, leave the files: the directory is being deleted or was reopened.
        self.control.lease.run_if_valid(remove).unwrap_or(Ok(()))
    }
}

/// The arguments of [`CompactionJob::new`].
pub(crate) struct CompactionJobArgs<S> {
    pub(crate) location: LogLocation<S>,
    pub(crate) control: Arc<JobControl>,
    pub(crate) config: Arc<LogConfig>,
    pub(crate) cleanable: Cleanable,
    pub(crate) params: CleaningParams,
    pub(crate) segments: Vec<SourceSegment>,
    pub(crate) aborted: Vec<AbortedTransaction>,
}

impl<S: Storage> CompactionJob<S> {
    pub(crate) fn new(parts: CompactionJobArgs<S>) -> Self {
        let CompactionJobArgs { location, control, config, cleanable, params, segments, aborted } =
            parts;
        Self {
            location,
            control,
            config,
            cleanable,
            params,
            segments,
            aborted,
            groups: VecDeque::new(),
            spans: Spans::default(),
            filter: BatchFilter::default(),
            cleaned_to: cleanable.first_dirty,
            buffer_bytes: BUFFER_BYTES,
            extra_bytes_max: u64::MAX,
            replaced_bytes: 0,
            stats: CompactionStats::default(),
        }
    }

    /// Sets the size of reads and writes in bytes; the default is 256 KiB.
    pub fn set_buffer(&mut self, bytes: usize) {
        self.buffer_bytes = bytes.max(1);
    }

    /// Makes this pass retain tombstones and transaction markers even after `delete.retention.ms`. A replica that has
    /// not fetched them yet would otherwise keep deleted keys and aborted records.
    pub fn retain_tombstones(&mut self) {
        self.params.retains_tombstones = true;
    }

    /// Makes this pass fail as on a full disk before it has written `bytes` more than it has replaced. The caller must
    /// remove each group's old files at once while space is low.
    pub fn limit_extra_space(&mut self, bytes: u64) {
        self.extra_bytes_max = bytes;
    }

    /// The part of the log that this pass compacts.
    pub fn cleanable(&self) -> Cleanable {
        self.cleanable
    }

    /// Creates an empty offset map for this pass, no larger than the dirty section requires.
    pub fn offset_map(&self, settings: MapSettings) -> OffsetMap {
        OffsetMap::new(settings, self.cleanable.until.since(self.cleanable.first_dirty))
    }

    /// The offset up to which the log is compacted once all groups are swapped in; valid after
    /// [`CompactionJob::build_offset_map`].
    pub fn cleaned_to(&self) -> Offset {
        self.cleaned_to
    }

    /// Statistics so far.
    pub fn stats(&self) -> CompactionStats {
        let counts = self.filter.counts;
        CompactionStats {
            read_records: counts.read,
            written_records: counts.kept,
            invalid_records: counts.invalid,
            ..self.stats
        }
    }

    /// Builds the offset map: reads the dirty section of the log and stores the latest offset of every key, until the
    /// map is full. Call it once, with an empty map and without the partition lock.
    ///
    /// # Errors
    /// Fails if a segment cannot be read, the map is too small for a single key, or the pass was aborted.
    pub fn build_offset_map(
        &mut self,
        map: &mut OffsetMap,
        pace: ThrottleFn<'_>,
    ) -> Result<(), CompactionError> {
        if !map.is_usable() {
            return Err(CompactionError::NoRoom);
        }

        self.with_lease(remove_leftover_cleaned_files)?;

        let first = self.cleanable.first_dirty;
        let until = self.cleanable.until;
        let bases: Vec<_> = self.segments.iter().map(|segment| segment.sizes.base).collect();
        let mut transactions = OngoingTransactions::default();
        transactions.add_aborted(aborted_in_range(&self.aborted, first, until));
        let span_bytes_min = self.buffer_bytes / SPANS_PER_BUFFER;
        self.spans = Spans::new(self.cleanable.dirty_bytes, span_bytes_min, map.spare_bytes());

        for at in segments_in_range(&bases, first, until) {
            let segment = self.segments[at];
            let has_fitted = self.index_segment(segment, map, &mut transactions, pace)?;
            if !has_fitted {
                break;
            }
            // The map also covers any offset gap between the segment's last record and the next segment.
            let end = segment.next_base.min(until);
            map.update_latest_offset(Offset(end.0.saturating_sub(1)));
        }

        self.stats.map_utilization = map.utilization();
        self.cleaned_to = map.latest_offset().map_or(Offset::ZERO, Offset::next);

        // A key in the map supersedes records in the clean section too, so the pass rewrites all segments up to there.
        let sizes: Vec<_> = self.segments.iter().map(|segment| segment.sizes).collect();
        let selected = segments_in_range(&bases, Offset::ZERO, self.cleaned_to);
        assert!(selected.start == 0, "a pass begins with the first segment");
        let LogConfig { segment_bytes, index_bytes, .. } = *self.config;
        self.groups =
            plan::group_by_size(&sizes[selected], segment_bytes, index_bytes.into(), until).into();
        Ok(())
    }

    /// Adds one segment's keys to the map; returns false if the map is full.
    fn index_segment(
        &mut self,
        segment: SourceSegment,
        map: &mut OffsetMap,
        transactions: &mut OngoingTransactions,
        pace: ThrottleFn<'_>,
    ) -> Result<bool, CompactionError> {
        let base = segment.sizes.base;
        let first = self.cleanable.first_dirty;
        let file = self.open_segment(base)?;
        let mut walk = VerifyingScanner::new(&file, base, segment.sizes.bytes)
            .with_chunk_size(self.buffer_bytes);
        let mut unthrottled_bytes = 0;

        loop {
            let position = walk.position();
            let corrupt = |source| {
                CompactionError::Read(ReadError::Corrupt { segment: base, position, source })
            };
            let Some(header) = walk.next().map_err(ReadError::Disk)? else { break };
            let header = header.map_err(corrupt)?;

            let batch = walk.batch();
            let indexed = index_batch(&self.params, map, transactions, first, &header, batch);
            let indexed = indexed.map_err(corrupt)?;
            self.stats.indexed_records += indexed.records;
            self.stats.indexed_bytes += header.total_len() as u64;
            unthrottled_bytes += header.total_len();
            if indexed.is_map_full {
                return Ok(false);
            }

            if first <= header.last_offset() {
                map.update_latest_offset(header.last_offset());
            }

            // The filter must see every transactional batch, to know which markers are still needed.
            let is_skippable =
                !header.attributes.is_transactional() && !self.params.keeps_empty(&header);
            if is_skippable && header.next_offset() <= segment.next_base {
                self.spans.push(position, &header);
            }

            if self.buffer_bytes <= unthrottled_bytes {
                self.throttle(std::mem::take(&mut unthrottled_bytes), pace)?;
            }
        }

        self.throttle(unthrottled_bytes, pace)?;
        Ok(true)
    }

    /// Rewrites the next group of segments; returns `None` if no group is left. Call it after
    /// [`CompactionJob::build_offset_map`] with the same map, without the partition lock. Swap in each result before
    /// calling it again.
    ///
    /// # Errors
    /// Fails if a segment cannot be read, the new segment cannot be written, or the pass was aborted. Groups that were
    /// already completed stay compacted.
    pub fn clean_next(
        &mut self,
        map: &OffsetMap,
        pace: ThrottleFn<'_>,
    ) -> Result<Option<CleanedSegments<S>>, CompactionError> {
        let Some(group) = self.groups.pop_front() else { return Ok(None) };
        let segments: Vec<_> = self.segments[group].to_vec();
        let mut cleaned = CleanedSegments {
            location: self.location.clone(),
            control: Arc::clone(&self.control),
            old: segments.iter().map(|segment| segment.sizes.base).collect(),
            new: Vec::new(),
        };

        let mut created_bases = Vec::new();
        match self.clean_group(map, &segments, &mut created_bases, pace) {
            Ok(new) => {
                cleaned.new = new;
                self.replaced_bytes = self.stats.read_bytes;
                Ok(Some(cleaned))
            }
            Err(error) => {
                for base in created_bases {
                    // Files that cannot be deleted now are deleted by the next pass or at the next startup.
                    let _ = self.with_lease(|location| remove_cleaned(location, base));
                }
                Err(error)
            }
        }
    }

    /// Runs an operation that modifies the log's directory. Returns `Aborted` instead if the lease was revoked, because
    /// the path may then refer to a different directory.
    fn with_lease<T>(
        &self,
        operation: impl FnOnce(&LogLocation<S>) -> io::Result<T>,
    ) -> Result<T, CompactionError> {
        let written = self.control.lease.run_if_valid(|| operation(&self.location));
        written.ok_or(CompactionError::Aborted)?.map_err(CompactionError::Write)
    }

    fn throttle(&self, bytes: usize, pace: ThrottleFn<'_>) -> Result<(), CompactionError> {
        let aborted = pace(bytes).is_break() || self.control.aborted.load(Ordering::Acquire);
        if aborted { Err(CompactionError::Aborted) } else { Ok(()) }
    }

    // A missing segment means that the log was truncated, moved or deleted in the meantime.
    fn open_segment(&self, base: Offset) -> Result<S::File, CompactionError> {
        match self.location.storage.open(&self.location.dir.join(file_name(base, LOG_SUFFIX))) {
            Ok(file) => Ok(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(CompactionError::Aborted),
            Err(error) => Err(ReadError::Disk(error).into()),
        }
    }
}

/// Deletes the `.cleaned` files left by a failed pass. Recovery deletes every `.swap` file at or above the offset of a
/// `.cleaned` file, so a leftover could make it delete `.swap` files whose old segments are already gone.
fn remove_leftover_cleaned_files<S: Storage>(location: &LogLocation<S>) -> io::Result<()> {
    let entries = location.storage.list(&location.dir)?;
    let mut leftovers = entries.iter().filter(|entry| entry.name.ends_with(CLEANED_SUFFIX));
    leftovers.try_for_each(|entry| location.storage.remove_file(&entry.path))
}

struct IndexedBatch {
    /// The number of records that were read before the map became full.
    records: u64,
    is_map_full: bool,
}

/// Adds one batch's keys from offset `first_dirty` on to the map. Control batches and aborted batches add none.
fn index_batch(
    params: &CleaningParams,
    map: &mut OffsetMap,
    transactions: &mut OngoingTransactions,
    first_dirty: Offset,
    header: &BatchHeader,
    batch: &[u8],
) -> Result<IndexedBatch, BatchError> {
    if header.attributes.is_control() {
        let kind = control_type(header, batch, &params.limits)?;
        transactions.on_control(header, kind);
        return Ok(IndexedBatch { records: 1, is_map_full: false });
    }
    let is_aborted = transactions.on_data(header);
    if is_aborted {
        return Ok(IndexedBatch { records: header.record_count.into(), is_map_full: false });
    }

    let mut scratch = Bytes::new();
    let body = raw_body(header, batch, &params.limits, &mut scratch)?;
    // Key hashes are stored in groups, so that the map's cache misses overlap.
    let mut keys = [([0; 2], Offset::ZERO); PREFETCH_KEYS];
    let mut key_count = 0;
    // The offsets that the next record may have, if they ascend within the batch.
    let mut unused_offsets = header.base_offset..header.next_offset();
    // Once the map is full: the number of records that count as indexed.
    let mut full_after = None;

    for (records_read, record) in (1..).zip(RawRecords::new(header, body)) {
        let record = record?;

        // Offset deltas are not validated if a batch is appended before its topic is compacted.
        if !unused_offsets.contains(&record.offset) {
            map.disable_bitmap();
        }
        unused_offsets.start = record.offset.next();

        // The whole batch will be rewritten, so check all its offsets even if the map is full.
        if full_after.is_some() {
            continue;
        }

        if let Some(key) = record.key
            && first_dirty <= record.offset
        {
            keys[key_count] = (map.hash(key), record.offset);
            key_count += 1;
        }

        let is_last = records_read == u64::from(header.record_count);
        if key_count == PREFETCH_KEYS || is_last {
            let not_stored = key_count - map.put_all(&keys[..key_count]);
            if not_stored > 0 {
                full_after = Some(records_read - not_stored as u64);
            }
            key_count = 0;
        }
    }

    Ok(IndexedBatch {
        records: full_after.unwrap_or_else(|| header.record_count.into()),
        is_map_full: full_after.is_some(),
    })
}

/// Aborted transactions that overlap `from..to`.
fn aborted_in_range(
    aborted: &[AbortedTransaction],
    from: Offset,
    to: Offset,
) -> impl Iterator<Item = AbortedTransaction> {
    aborted.iter().filter(move |aborted| aborted.overlaps(from, to)).copied()
}

/// Kafka's default: half of `log.cleaner.io.buffer.size`.
const BUFFER_BYTES: usize = 256 << 10;
/// Spans have at least 8 KiB with the default buffer. Skipping less would not pay for the additional read call.
const SPANS_PER_BUFFER: usize = 32;
/// Number of keys whose map slots are prefetched together: roughly how many cache misses a CPU can overlap.
const PREFETCH_KEYS: usize = 16;

#[cfg(test)]
mod tests;
