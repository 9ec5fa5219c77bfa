//! The compaction steps that run under the lock: selecting segments and replacing them.
//!
//! As in Kafka, the order of the renames makes compaction crash-safe at every point. While any new file is named
//! `.cleaned`, the old segments are valid. Once all are durably named `.swap`, the new segments are valid, and recovery
//! completes the swap.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_types::{Offset, WallTime};

use super::PartitionLog;
use super::retention::DeletedFiles;
use crate::compact::{
    Cleanable, CleanedSegment, CleanedSegments, CleaningParams, CompactionError, CompactionJob,
    CompactionJobArgs, JobControl, SEGMENT_SUFFIXES, SegmentSizes, SourceSegment, compaction_delay,
    first_dirty_offset, segments_in_range,
};
use crate::error::LogError;
use crate::format::{CLEANED_SUFFIX, SWAP_SUFFIX, file_name};
use crate::segment::Segment;
use crate::storage::{Storage, if_exists, sync_dir_entries};

impl<S: Storage> PartitionLog<S> {
    /// The cleanable range of the log, and how dirty it is. `cleaned_to` is the offset at which the last pass ended.
    ///
    /// The range ends before the high watermark, the first open transaction, the first unflushed record, and the active
    /// segment.
    ///
    /// # Errors
    /// A segment could not be read.
    pub fn cleanable(
        &mut self,
        cleaned_to: Option<Offset>,
        high_watermark: Offset,
        now: WallTime,
    ) -> Result<Cleanable, LogError> {
        let (first_dirty, restarts) = first_dirty_offset(cleaned_to, self.log_start, self.end);
        let bases: Vec<_> = self.segments.iter().map(Segment::base).collect();
        let (&active, sealed) = bases.split_last().expect("a log has at least one segment");
        let dirty = if first_dirty > active {
            0..0
        } else {
            segments_in_range(sealed, first_dirty, active)
        };

        let stable = self.first_unstable_offset(high_watermark).unwrap_or(high_watermark);
        let mut limit = stable.min(high_watermark).min(self.recovery_point()).min(active);
        let config = Arc::clone(&self.config);
        if config.compaction_lag_min > Duration::ZERO {
            let newest = now.minus(config.compaction_lag_min).as_millis();
            if let Some(too_new) = self.first_segment_newer_than(dirty.clone(), newest)? {
                limit = limit.min(too_new);
            }
        }

        let delay = match config.compaction_lag_max {
            Some(lag_max) => self.compaction_delay(dirty, lag_max, now)?,
            None => Duration::ZERO,
        };

        // Only entire segments are compacted, so round the limit down to a base offset.
        let limit = limit.max(first_dirty).min(active);
        let until = bases[bases.partition_point(|&base| base <= limit).saturating_sub(1)];

        let bytes = |range: Range<usize>| self.segments[range].iter().map(Segment::size).sum();
        Ok(Cleanable {
            first_dirty,
            until,
            clean_bytes: bytes(0..bases.partition_point(|&base| base < first_dirty)),
            dirty_bytes: bytes(segments_in_range(&bases, first_dirty.min(until), until)),
            delay,
            restarts,
        })
    }

    // The base offset of the first segment in `range` with a record newer than `newest`.
    fn first_segment_newer_than(
        &mut self,
        range: Range<usize>,
        newest: i64,
    ) -> Result<Option<Offset>, LogError> {
        let interval = self.config.index_interval_bytes;
        let Self { segments, location, .. } = self;
        for segment in &mut segments[range] {
            if segment.largest_timestamp(location, newest.saturating_add(1), interval)? > newest {
                return Ok(Some(segment.base()));
            }
        }
        Ok(None)
    }

    fn compaction_delay(
        &mut self,
        range: Range<usize>,
        lag_max: Duration,
        now: WallTime,
    ) -> Result<Duration, LogError> {
        let Self { segments, location, .. } = self;
        let mut first_timestamps = Vec::with_capacity(range.len());
        for segment in &mut segments[range] {
            first_timestamps.extend(segment.first_timestamp(location)?.map(|first| first.0));
        }
        Ok(compaction_delay(first_timestamps.into_iter(), lag_max, now))
    }

    /// Starts a compaction pass; `cleanable` must be a fresh result of [`PartitionLog::cleanable`]. Returns `None` if
    /// nothing is dirty or a pass is in progress. Retention is paused until the job is dropped; truncating, moving or
    /// deleting the log aborts the job.
    ///
    /// # Errors
    /// The log failed earlier.
    pub fn prepare_compaction(
        &mut self,
        cleanable: Cleanable,
        now: WallTime,
    ) -> Result<Option<CompactionJob<S>>, LogError> {
        self.reject_if_failed()?;
        if self.is_compacting() || cleanable.dirty_bytes == 0 {
            return Ok(None);
        }

        let bases: Vec<_> = self.segments.iter().map(Segment::base).collect();
        let count = bases.partition_point(|&base| base < cleanable.until);
        // Segments may have been removed since `cleanable` was called.
        if bases.get(count) != Some(&cleanable.until) || cleanable.until > self.flushed {
            return Ok(None);
        }

        let mut segments = Vec::with_capacity(count);
        for (segment, &next_base) in self.segments.iter().zip(bases.iter().skip(1)).take(count) {
            let [index_bytes, time_index_bytes, _] = segment.index_bytes();
            let base = segment.base();
            let bytes = segment.size();
            let sizes = SegmentSizes { base, bytes, index_bytes, time_index_bytes };
            segments.push(SourceSegment { sizes, modified: segment.modified(), next_base });
        }

        // Include transactions whose abort markers are after the compacted range.
        let aborted = self.aborted_between(bases[0], cleanable.until)?;

        let lease = self.compaction_lease.upgrade().unwrap_or_default();
        self.compaction_lease = Arc::downgrade(&lease);
        let control = Arc::new(JobControl { aborted: false.into(), lease });
        self.compaction = Arc::downgrade(&control);

        let params = CleaningParams {
            producers: self.producers.last_records(),
            until: cleanable.until,
            now,
            delete_retention: self.config.delete_retention,
            retains_tombstones: false,
            limits: self.config.decompress_limits,
        };
        Ok(Some(CompactionJob::new(CompactionJobArgs {
            location: self.location.clone(),
            control,
            config: Arc::clone(&self.config),
            cleanable,
            params,
            segments,
            aborted,
        })))
    }

    /// Whether the last records are older than `delete.retention.ms`, so that another replica may have removed a later
    /// tombstone. Their timestamps count too, because a copy or a recovery renews the file's modification time.
    ///
    /// # Errors
    /// The disk failed.
    pub fn is_older_than_delete_retention(&mut self, now: WallTime) -> std::io::Result<bool> {
        let horizon = now.minus(self.config.delete_retention);
        let Some(last) = self.segments.iter_mut().rfind(|segment| segment.size() > 0) else {
            return Ok(false);
        };

        let newest = last.max_timestamp(&self.location)?;
        Ok(last.modified() <= horizon
            || newest.is_some_and(|it| it.timestamp <= horizon.timestamp()))
    }

    /// Whether a compaction job exists and has not been aborted.
    pub fn is_compacting(&self) -> bool {
        let control = self.compaction.upgrade();
        control.is_some_and(|control| !control.aborted.load(Ordering::Acquire))
    }

    /// Aborts the current compaction pass. The job stops shortly afterwards, and can no longer replace segments.
    pub fn abort_compaction(&mut self) {
        if let Some(control) = std::mem::take(&mut self.compaction).upgrade() {
            control.aborted.store(true, Ordering::Release);
        }
    }

    /// Replaces segments with their compacted versions. The old files are renamed, and the caller deletes them later.
    /// Syncs the directory three times.
    ///
    /// # Errors
    /// The pass was aborted, and the new files were deleted; or the disk failed. If the segments were only partly
    /// replaced, the log rejects all later changes and must be recovered.
    pub fn complete_compaction(
        &mut self,
        cleaned: CleanedSegments<S>,
    ) -> Result<DeletedFiles<S>, CompactionError> {
        self.reject_if_failed()?;

        let Some(old) = self.segments_to_replace(&cleaned) else {
            // Files that cannot be deleted now are deleted by the next pass or at the next startup.
            let _ = cleaned.discard();
            return Err(CompactionError::Aborted);
        };

        // No journal entry of an old segment may be replayed into a new one.
        let next_base = self.segments[old.end].base();
        if let Err(error) = self.sync_and_remove_markers(next_base) {
            let _ = cleaned.discard();
            return Err(LogError::Disk(error).into());
        }

        let replaced = self.replace_segments(old, &cleaned.new);
        if replaced.is_err() {
            self.health.fail();
        }
        self.check_invariants();
        Ok(replaced.map_err(LogError::Disk)?)
    }

    /// The indices of the segments that `cleaned` replaces. `None` if its pass is no longer running, or they are no
    /// longer consecutive closed segments of the log.
    fn segments_to_replace(&self, cleaned: &CleanedSegments<S>) -> Option<Range<usize>> {
        let CleanedSegments { control, old, .. } = cleaned;
        let is_current =
            self.compaction.upgrade().is_some_and(|active| Arc::ptr_eq(&active, control));
        if !is_current || control.aborted.load(Ordering::Acquire) {
            return None;
        }

        let first = self.segments.binary_search_by_key(old.first()?, Segment::base).ok()?;
        let end = first + old.len();
        if end >= self.segments.len() {
            return None;
        }

        let bases = self.segments[first..end].iter().map(Segment::base);
        bases.eq(old.iter().copied()).then_some(first..end)
    }

    fn replace_segments(
        &mut self,
        old: Range<usize>,
        new: &[CleanedSegment],
    ) -> std::io::Result<DeletedFiles<S>> {
        let storage = Arc::clone(&self.location.storage);
        let dir = self.location.dir.clone();
        let (head, rest) = new.split_first().expect("a group has at least one segment");

        // Recovery ignores `.swap` files that follow a `.cleaned` file. The first segment is renamed last, which makes
        // all new segments valid at once.
        for segment in rest {
            rename_segment(&*storage, &dir, segment.base, CLEANED_SUFFIX, SWAP_SUFFIX)?;
        }
        if !rest.is_empty() {
            sync_dir_entries(&*storage, &dir)?;
        }
        rename_segment(&*storage, &dir, head.base, CLEANED_SUFFIX, SWAP_SUFFIX)?;
        sync_dir_entries(&*storage, &dir)?;

        let bases: Vec<_> = self.segments[old.clone()].iter().map(Segment::base).collect();
        let mut paths = Vec::new();
        for base in bases {
            // A producer snapshot stays if a new segment starts at its offset.
            let deletes_snapshot = !new.iter().any(|segment| segment.base == base);
            paths.extend(self.mark_deleted(base, deletes_snapshot)?);
        }
        // The old files' renames must be durable before a new file loses its suffix.
        sync_dir_entries(&*storage, &dir)?;

        for segment in new {
            rename_segment(&*storage, &dir, segment.base, SWAP_SUFFIX, "")?;
        }
        // If a crash undid these renames, a later `.cleaned` file could make recovery delete the `.swap` files.
        sync_dir_entries(&*storage, &dir)?;

        let replaced = new.iter().map(|segment| {
            let CleanedSegment { base, size, index_bytes, modified } = *segment;
            Segment::from_existing_files(base, size, index_bytes, modified)
                .with_trusted_time_index()
        });
        self.segments.splice(old, replaced);
        self.cursors.clear();

        Ok(DeletedFiles::new(storage, paths, Vec::new()))
    }
}

fn rename_segment<S: Storage>(
    storage: &S,
    dir: &Path,
    base: Offset,
    from: &str,
    to: &str,
) -> std::io::Result<()> {
    for suffix in SEGMENT_SUFFIXES {
        let name = file_name(base, suffix);
        let from = dir.join(format!("{name}{from}"));
        let to = dir.join(format!("{name}{to}"));
        if_exists(storage.rename(&from, &to))?;
    }
    Ok(())
}
