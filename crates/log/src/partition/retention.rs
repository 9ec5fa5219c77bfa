//! Retention: finds and deletes expired segments.
//!
//! Only entire segments are deleted, and only below the high watermark.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use ottla_types::{Offset, WallTime};

use super::PartitionLog;
use crate::error::{AppendError, LogError};
use crate::format::{
    DELETED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, SNAPSHOT_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX,
    file_name,
};
use crate::recovery::remove_segment;
use crate::segment::Segment;
use crate::storage::{Shortage, Storage, if_exists, ignore_shortage, sync_dir_entries, sync_file};

/// Why a segment has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryReason {
    /// All its records are older than `retention.ms`.
    Age,
    /// The log exceeds `retention.bytes` even without the segment.
    Size,
    /// The segment is below the log start offset.
    BeforeStart,
}

/// An expired segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expired {
    /// The segment's base offset.
    pub base_offset: Offset,
    /// The segment's size in bytes.
    pub bytes: u64,
    /// Why the segment expired.
    pub reason: ExpiryReason,
}

/// Segments that are below the new log start offset, but whose files still exist.
///
/// After a power failure during deletion, any of them may still exist. The new log start offset must therefore be
/// checkpointed first ([`Checkpoint::LogStarts`](crate::Checkpoint)), so that it hides the leftovers.
#[derive(Debug)]
#[must_use = "the files use disk space until the segments are deleted"]
pub struct PendingSegmentDeletion {
    segments: Vec<Expired>,
    start: Offset,
}

/// Deleted files: renamed, but kept for reads that are in progress.
#[derive(Debug)]
#[must_use = "the files use disk space until they are removed"]
pub struct DeletedFiles<S: Storage> {
    storage: Arc<S>,
    paths: Vec<PathBuf>,
    /// The deleted segments.
    pub segments: Vec<Expired>,
}

impl<S: Storage> DeletedFiles<S> {
    pub(super) fn new(storage: Arc<S>, paths: Vec<PathBuf>, segments: Vec<Expired>) -> Self {
        Self { storage, paths, segments }
    }

    /// Removes the files; call it after `file.delete.delay.ms`. Missing files are ignored.
    ///
    /// # Errors
    /// The disk failed. The files are then removed at the next startup.
    pub fn remove(self) -> io::Result<()> {
        for path in &self.paths {
            if_exists(self.storage.remove_file(path))?;
        }
        Ok(())
    }
}

impl<S: Storage> PartitionLog<S> {
    /// The expired segments, oldest first. Changes nothing. A tiered log has none: see
    /// [`PartitionLog::delete_local_segment`].
    ///
    /// # Errors
    /// A time index could not be read.
    pub fn expired_segments(
        &mut self,
        now: WallTime,
        high_watermark: Offset,
    ) -> Result<Vec<Expired>, LogError> {
        self.oldest_expired_segments(now, high_watermark, usize::MAX)
    }

    /// Up to `limit` expired segments from the start of the log, ending before the first one that must stay. Empty for
    /// a tiered log, whose segments are deleted by [`PartitionLog::delete_local_segment`].
    fn oldest_expired_segments(
        &mut self,
        now: WallTime,
        high_watermark: Offset,
        limit: usize,
    ) -> Result<Vec<Expired>, LogError> {
        let mut expired = Vec::new();
        if self.is_tiered() {
            return Ok(expired);
        }

        let config = Arc::clone(&self.config);
        let (retention, size_max) =
            if config.delete { (config.retention, config.retention_bytes) } else { (None, None) };
        let oldest = retention.map(|retention| now.minus(retention).as_millis());
        let interval = config.index_interval_bytes;
        let mut excess = size_max.map_or(0, |size_max| self.size().saturating_sub(size_max));

        for index in 0..self.segments.len().min(limit) {
            let next_base = self.segments.get(index + 1).map(Segment::base);
            let segment_end = next_base.unwrap_or(self.end);
            let segment = &mut self.segments[index];
            let location = &self.location;
            let is_empty_active = next_base.is_none() && segment.size() == 0;
            if segment_end > high_watermark || is_empty_active {
                break;
            }

            let too_old = match oldest {
                Some(oldest) => segment.largest_timestamp(location, oldest, interval)? < oldest,
                None => false,
            };
            let reason = if next_base.is_some_and(|next| next <= self.log_start) {
                ExpiryReason::BeforeStart
            } else if too_old {
                ExpiryReason::Age
            } else if excess > 0 && segment.size() <= excess {
                ExpiryReason::Size
            } else {
                break;
            };

            excess = excess.saturating_sub(segment.size());
            expired.push(Expired { base_offset: segment.base(), bytes: segment.size(), reason });
        }

        Ok(expired)
    }

    /// Advances the log start offset past the expired segments. Returns `None` if there are none, or if the log is
    /// being compacted. The caller must checkpoint the new log start offset, and then call
    /// [`PartitionLog::delete_expired`].
    ///
    /// # Errors
    /// The disk failed: the log rejects all later changes. After a [`Shortage`] the log is unchanged;
    /// [`PartitionLog::purge_expired`] needs no free space.
    pub fn expire(
        &mut self,
        now: WallTime,
        high_watermark: Offset,
    ) -> Result<Option<PendingSegmentDeletion>, LogError> {
        self.reject_if_failed()?;
        if self.is_compacting() {
            return Ok(None);
        }

        let segments = self.expired_segments(now, high_watermark)?;
        if segments.is_empty() {
            return Ok(None);
        }

        if segments.len() == self.segments.len() {
            let written = self.checkpoint_latest_epoch();
            written.inspect_err(|error| self.health.fail_unless_shortage(error))?;
            // All segments have expired, so roll first: the log needs an active segment.
            self.roll(now).map_err(|error| match error {
                AppendError::NoSpace { source, .. } | AppendError::Disk { source, .. } => source,
                other => io::Error::other(other),
            })?;
        }

        let start = self.segments.get(segments.len()).map_or(self.end, Segment::base);
        self.set_log_start(self.log_start.max(start));
        self.check_invariants();
        Ok(Some(PendingSegmentDeletion { segments, start }))
    }

    /// For a log that loses its last batch, from which recovery could otherwise read the epoch.
    fn checkpoint_latest_epoch(&mut self) -> io::Result<()> {
        if self.checkpointed_epoch < self.epochs.latest() {
            self.write_epochs_now()
        } else {
            Ok(())
        }
    }

    /// Removes the segments of `expiry` from the log. Their files are renamed, and the caller deletes them later.
    /// Returns `None` if they are already gone, or if the log is being compacted; in that case they expire again later.
    ///
    /// # Errors
    /// The disk failed: the log rejects all later changes.
    pub fn delete_expired(
        &mut self,
        expiry: PendingSegmentDeletion,
    ) -> Result<Option<DeletedFiles<S>>, LogError> {
        self.reject_if_failed()?;

        // The log may have been truncated since, and may now start earlier.
        let start = self.log_start.min(expiry.start);
        let count = self.segments.iter().skip(1).take_while(|next| next.base() <= start).count();
        if count == 0 || self.is_compacting() {
            return Ok(None);
        }

        let removed_bases: Vec<_> =
            self.segments.drain(..count).map(|segment| segment.base()).collect();
        debug_assert!(
            self.segments[0].base() <= self.log_start,
            "only segments below the log start offset may be deleted"
        );

        let mut paths = Vec::new();
        for base in &removed_bases {
            match self.mark_deleted(*base, true) {
                Ok(renamed) => paths.extend(renamed),
                Err(error) => {
                    self.health.fail();
                    return Err(LogError::Disk(error));
                }
            }
        }

        self.dir_unsynced = true;
        self.check_invariants();
        let mut segments = expiry.segments;
        segments.retain(|segment| removed_bases.binary_search(&segment.base_offset).is_ok());
        Ok(Some(DeletedFiles::new(Arc::clone(&self.location.storage), paths, segments)))
    }

    /// Immediately deletes up to `limit` expired segments, and returns them. Meant for a full disk: it needs neither
    /// free space nor a checkpoint. Syncs the directory once per segment, so that a power failure leaves no gap.
    ///
    /// # Errors
    /// The disk failed: the log rejects all later changes. After a [`Shortage`] the call can be retried.
    pub fn purge_expired(
        &mut self,
        now: WallTime,
        high_watermark: Offset,
        limit: usize,
    ) -> Result<Vec<Expired>, LogError> {
        self.reject_if_failed()?;
        let mut expired = self.oldest_expired_segments(now, high_watermark, limit)?;

        if self.is_tiered() {
            while expired.len() < limit
                && let Some(mut deleted) = self.delete_local_segment(now, high_watermark)?
            {
                expired.append(&mut deleted.segments);
                deleted.remove()?;
            }
            return Ok(expired);
        }

        // Also purge the active segment if DeleteRecords has deleted all its records. Normally it stays until it rolls,
        // as in Kafka, but on a full disk it never rolls.
        let base_offset = self.active_segment_base();
        let bytes = self.active_segment().size();
        let active_is_next = expired.len() < limit && expired.len() + 1 == self.segments.len();
        if active_is_next && self.log_start == self.end && bytes > 0 {
            expired.push(Expired { base_offset, bytes, reason: ExpiryReason::BeforeStart });
        }

        if !expired.is_empty() {
            self.abort_compaction();
        }
        for _ in &expired {
            let purged = self.purge_oldest_segment(now);
            purged.inspect_err(|error| self.health.fail_unless_shortage(error))?;
        }

        self.check_invariants();
        Ok(expired)
    }

    fn purge_oldest_segment(&mut self, now: WallTime) -> io::Result<()> {
        let was_active = self.segments.len() == 1;
        if was_active {
            self.roll_without_sealing(now)?;
        } else {
            // An earlier deletion, or the next segment's directory entry, may not be durable yet.
            sync_dir_entries(&*self.location.storage, &self.location.dir)?;
        }

        let first = self.segments.remove(0);
        let base = first.base();
        self.set_log_start(self.log_start.max(self.segments[0].base()));
        self.dir_unsynced = true;
        self.cursors.clear();

        self.remove_flushed_segment(&first).map_err(io::Error::other)?;
        drop(first);
        self.remove_snapshots(|at| at == base)?;

        if was_active {
            // Without the snapshot a restart forgets producers whose records are all deleted.
            ignore_shortage(self.take_snapshot(false))?;
            ignore_shortage(self.checkpoint_latest_epoch())?;
        }
        Ok(())
    }

    /// Deletes the files of a segment below the recovery point. If the segment has a transaction index, the `.log` file
    /// is durably deleted first. Otherwise a power loss could bring it back without the index, which recovery would not
    /// rebuild, and aborted records would become visible.
    pub(super) fn remove_flushed_segment(&self, segment: &Segment<S::File>) -> io::Result<()> {
        let base = segment.base();
        let [_, _, txn_index_bytes] = segment.index_bytes();
        if txn_index_bytes > 0 {
            let storage = &*self.location.storage;
            let dir = &self.location.dir;
            if_exists(storage.remove_file(&dir.join(file_name(base, LOG_SUFFIX))))?;
            ignore_shortage(sync_dir_entries(storage, dir))?;
        }
        remove_segment(&self.location, base)
    }

    /// Rolls a new segment without writing the indexes of the old one, which is about to be deleted. If a crash comes
    /// first, recovery rebuilds them, because it always checks the last non-empty segment.
    pub(super) fn roll_without_sealing(&mut self, now: WallTime) -> io::Result<()> {
        let Self { segments, location, .. } = self;
        let active = segments.last_mut().expect("a log has at least one segment");
        active.trim_to_last_batch(location)?;
        sync_file(&*active.file(location)?)?;
        self.add_segment(self.end, now)?;
        sync_dir_entries(&*self.location.storage, &self.location.dir).or_else(|error| {
            self.segments.pop();
            remove_segment(&self.location, self.end).map_err(io::Error::other).and(Err(error))
        })
    }

    /// Like [`Self::mark_deleted`], but the `.log` file is gone for good before its other files are renamed. Without a
    /// checkpoint that hides the segment, a power loss could otherwise bring it back without its transaction index.
    pub(super) fn mark_deleted_durably(&mut self, base: Offset) -> io::Result<Vec<PathBuf>> {
        let mut renamed = Vec::from_iter(self.mark_file_deleted(base, LOG_SUFFIX)?);
        sync_dir_entries(&*self.location.storage, &self.location.dir)?;
        renamed.extend(self.mark_deleted(base, true)?);
        Ok(renamed)
    }

    /// Adds the `.deleted` suffix to a segment's files, and optionally to the snapshot at its base offset; returns the
    /// new paths.
    pub(super) fn mark_deleted(
        &mut self,
        base: Offset,
        with_snapshot: bool,
    ) -> io::Result<Vec<PathBuf>> {
        let mut renamed = Vec::new();
        let snapshot = if with_snapshot { self.snapshots.binary_search(&base).ok() } else { None };
        if let Some(at) = snapshot {
            self.snapshots.remove(at);
        }

        // Rename the log file first, because recovery deletes the other files if it is missing. A segment without its
        // transaction index would expose aborted records.
        let files = [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX];
        for suffix in files.into_iter().chain(snapshot.map(|_| SNAPSHOT_SUFFIX)) {
            renamed.extend(self.mark_file_deleted(base, suffix)?);
        }

        Ok(renamed)
    }

    /// Returns the file's new path, if it exists.
    fn mark_file_deleted(&self, base: Offset, suffix: &str) -> io::Result<Option<PathBuf>> {
        let name = file_name(base, suffix);
        let target = self.location.dir.join(format!("{name}{DELETED_SUFFIX}"));
        let storage = &self.location.storage;
        let path = self.location.dir.join(name);
        match if_exists(storage.rename(&path, &target)) {
            // On a full disk there may be no space for the longer name, so delete the file now. Reads in progress are
            // unaffected, because they have it open.
            Err(error) if Shortage::of(&error).is_some() => {
                if_exists(storage.remove_file(&path)).map(|_| None)
            }
            moved => Ok(moved?.map(|()| target)),
        }
    }

    /// Advances the log start offset, for DeleteRecords, and returns it. The next [`PartitionLog::expire`] deletes the
    /// segments below it. An offset below the current log start offset changes nothing.
    ///
    /// # Errors
    /// The offset is above the high watermark.
    pub fn delete_records(
        &mut self,
        before: Offset,
        high_watermark: Offset,
    ) -> Result<Offset, LogError> {
        self.reject_if_failed()?;
        if before > high_watermark.min(self.end) {
            let start = self.log_start_offset();
            let limit = high_watermark;
            return Err(LogError::OutOfRange { offset: before, start, limit });
        }
        if before > self.log_start_offset() {
            self.set_log_start(before);
        }
        self.check_invariants();
        Ok(self.log_start_offset())
    }

    pub(super) fn set_log_start(&mut self, start: Offset) {
        assert!(self.log_start_offset() <= start, "the log start offset must not decrease");
        if start > self.log_start_offset() {
            self.log_start = self.log_start.max(start);
            self.requested_start = start;
            self.epochs.truncate_from_start(start);
        }
    }
}
