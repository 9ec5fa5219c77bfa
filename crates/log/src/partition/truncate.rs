//! Truncation: a follower removes records that its leader does not have (KIP-101), or restarts its log.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use ottla_types::{Offset, WallTime};

use super::PartitionLog;
use crate::error::LogError;
use crate::format::{LOG_SUFFIX, SNAPSHOT_SUFFIX, file_name};
use crate::producer::ProducerStateManager;
use crate::read_window::ReadWindow;
use crate::recovery::{
    ProducerRebuildArgs, quarantine, quarantine_path, rebuild_producers, remove_segment,
};
use crate::segment::Segment;
use crate::storage::{Storage, if_exists, sync_dir_entries, sync_file};

/// The segments that a truncation quarantines instead of deleting: base offset to `.quarantine` path.
type QuarantinePaths = BTreeMap<Offset, PathBuf>;

impl<S: Storage> PartitionLog<S> {
    /// Truncates the log to `offset`, or to the start of the batch that contains it, and returns the new log end
    /// offset. An offset at or above the log end offset removes no record; one below the log start offset removes all,
    /// and the log continues at `offset`. In a compacted log, the new end is that of the last remaining batch. The
    /// removed records cannot reappear after a power failure.
    ///
    /// A tiered log has no producer state for an offset below its local log start offset. It is emptied instead, and
    /// continues at its log start offset if that is lower.
    ///
    /// If the caller has checkpointed a recovery point above the new end, it must lower that first: otherwise a torn
    /// write in a later power failure would be reported as corruption.
    ///
    /// # Errors
    /// The disk failed, or there is a [`Shortage`](crate::Shortage). If the files were partly modified, the log rejects
    /// all later changes and must be recovered.
    pub fn truncate_to(&mut self, offset: Offset) -> Result<Offset, LogError> {
        self.reject_if_failed()?;
        if offset < self.log_start {
            let modified = self.active_segment().modified();
            let start = offset.min(self.log_start_offset());
            return self.truncate_fully(start, modified).map(|()| self.end);
        }
        if offset >= self.end {
            // KAFKA-10706: an epoch in which this replica was leader but wrote no record may start at the log end
            // offset, and must be removed even if the new leader's log is longer.
            self.epochs.truncate_from_end(self.end);
            return Ok(self.end);
        }
        self.truncate_partially(offset, &QuarantinePaths::new())
    }

    /// Like [`Self::truncate_to`], but keeps the removed records in `.quarantine` files. An offset at or below the
    /// log start offset empties the log without reading a segment. If the log has failed with
    /// [`WrongEnd`](crate::AppendError::WrongEnd), an offset before the active segment makes it usable again.
    ///
    /// # Errors
    /// As for [`Self::truncate_to`].
    pub fn quarantine_from(&mut self, offset: Offset, now: WallTime) -> Result<Offset, LogError> {
        if offset <= self.log_start || offset < self.active_segment_base() {
            // This is safe even if the truncation fails: the next append verifies the log end offset again.
            self.health.clear_end_offset_mismatch();
        }
        self.reject_if_failed()?;

        if offset <= self.log_start {
            let kept = self.quarantine_paths(0)?;
            let start = self.log_start_offset();
            return self.truncate_fully_and_start_at(start, now, &kept).map(|()| self.end);
        }
        if offset >= self.end {
            return self.truncate_to(offset);
        }

        let index = self.segment_index_of(offset);
        let kept = self.quarantine_paths(index + 1)?;
        let Self { segments, location, .. } = self;
        let segment = segments.get_mut(index).expect("a segment contains the offset");
        if let Some(first) = segment.locate(location, offset, &mut ReadWindow::default())? {
            quarantine(location, segment.base(), first.position, segment.size())?;
        }

        self.truncate_partially(offset, &kept)
    }

    // Chooses the quarantine paths for the segments from `first_segment` on. Call it before the truncation begins: it
    // needs file descriptors, and an error during the truncation would fail the log.
    fn quarantine_paths(&self, first_segment: usize) -> io::Result<QuarantinePaths> {
        let storage = &*self.location.storage;
        let dir = &self.location.dir;
        let segments = self.segments.iter().skip(first_segment).filter(|it| !it.is_empty());
        segments.map(|it| Ok((it.base(), quarantine_path(storage, dir, it.base(), "0")?))).collect()
    }

    fn truncate_partially(
        &mut self,
        offset: Offset,
        kept: &QuarantinePaths,
    ) -> Result<Offset, LogError> {
        self.begin_truncation()?;
        let truncated = self.truncate_segments(offset, kept);
        self.health.end_truncation(truncated.is_ok());
        self.check_invariants();
        truncated.map(|()| self.end)
    }

    // Stops everything that could write stale bytes or epochs after the truncation: compaction, flush jobs and journal
    // replay. An error here leaves all records unchanged.
    pub(super) fn begin_truncation(&mut self) -> io::Result<()> {
        self.abort_compaction();
        self.revoke_flushes()?;
        self.sync_and_remove_markers(self.end.next())?;
        self.health.begin_truncation();
        Ok(())
    }

    // The truncation is synced before anything is appended: otherwise, after a power failure, the removed batches could
    // reappear after newly appended ones and be taken for valid records.
    fn truncate_segments(
        &mut self,
        offset: Offset,
        kept: &QuarantinePaths,
    ) -> Result<(), LogError> {
        let initial = self.replace_lost_start_snapshot()?;
        let keep = self.segment_index_of(offset) + 1;
        let removed_segments = self.segments.split_off(keep);

        let Self { segments, location, .. } = self;
        let active = segments.last_mut().expect("a log has at least one segment");
        let first_removed = active.locate(location, offset, &mut ReadWindow::default())?;
        let cut = match first_removed {
            Some(located) => located.header.base_offset,
            None => active.read_end_offset(location)?,
        };

        self.remove_snapshots_and_segments(&removed_segments, kept, |at| at > cut)?;
        let end = match first_removed {
            Some(located) => self.truncate_active_segment(located.position, cut)?,
            None => cut,
        };

        self.truncations += 1;
        self.cursors.clear();
        self.dir_unsynced = true;
        self.end = end;
        self.closed_at = None;
        self.journal_state.reset(self.active_segment_base());
        self.flushed = self.flushed.min(end);
        self.epochs_valid_to = self.epochs_valid_to.map(|valid_to| valid_to.min(end));
        self.log_start = self.log_start.min(end);
        self.requested_start = self.requested_start.min(end);
        self.epochs.truncate_from_end(end);
        self.forget_copies_from(end);

        self.producers = rebuild_producers(
            &self.location,
            &mut self.segments,
            &mut self.snapshots,
            ProducerRebuildArgs {
                initial: initial.as_ref(),
                rebuild_txn_index_from: None,
                without_producers: &[],
                end,
                limits: &self.config.decompress_limits,
                first_own_epoch: self.first_own_epoch,
            },
        )?;
        Ok(())
    }

    /// Removes the active segment's batches from `position` on; the first has base offset `cut`. Returns the new log
    /// end offset.
    fn truncate_active_segment(&mut self, position: u64, cut: Offset) -> Result<Offset, LogError> {
        let Self { segments, location, .. } = self;
        let (active, older) = segments.split_last_mut().expect("a log has at least one segment");

        // The records before the truncation point must be durable before the truncation is.
        for segment in older.iter_mut().filter(|segment| segment.is_unsynced()) {
            sync_file(&*segment.file(location)?)?;
        }
        active.truncate(location, position, cut)?;

        // Compaction may have left a gap before the removed batch. End at the last batch, as recovery would.
        let end = active.read_end_offset(location)?;
        self.remove_snapshots(|at| at > end)?;
        Ok(end)
    }

    // Removes the snapshots that `snapshots` selects, and then the segments, newest first, so that a crash leaves no
    // gap.
    fn remove_snapshots_and_segments(
        &mut self,
        removed_segments: &[Segment<S::File>],
        kept: &QuarantinePaths,
        snapshots: impl Fn(Offset) -> bool,
    ) -> io::Result<()> {
        self.remove_snapshots(snapshots)?;
        for segment in removed_segments.iter().rev() {
            if let Some(target) = kept.get(&segment.base()) {
                let path = self.location.dir.join(file_name(segment.base(), LOG_SUFFIX));
                self.location.storage.rename(&path, target)?;
            }
            remove_segment(&self.location, segment.base())?;
        }
        sync_dir_entries(&*self.location.storage, &self.location.dir)
    }

    /// Deletes all records and durably restarts the log at offset `start`. If `start` is the log end offset, that
    /// offset survives a crash during the call. If `start` is lower, the caller must first set any checkpointed
    /// recovery point to 0.
    ///
    /// # Errors
    /// The disk failed, or there is a [`Shortage`](crate::Shortage). If the files were partly modified, the log rejects
    /// all later changes and must be recovered.
    pub fn truncate_fully(&mut self, start: Offset, now: WallTime) -> Result<(), LogError> {
        self.truncate_fully_and_start_at(start, now, &QuarantinePaths::new())
    }

    fn truncate_fully_and_start_at(
        &mut self,
        start: Offset,
        now: WallTime,
        kept: &QuarantinePaths,
    ) -> Result<(), LogError> {
        self.reject_if_failed()?;
        if start == self.end && self.active_segment_base() < start {
            self.roll_without_sealing(now)
                .inspect_err(|error| self.health.fail_unless_shortage(error))?;
        }
        self.begin_truncation()?;
        let emptied = self.remove_all_records(start, now, kept);
        self.health.end_truncation(emptied.is_ok());
        self.check_invariants();
        emptied?;
        // Flush, because from now on the log is considered durable up to `start`.
        self.flush().map(drop).inspect_err(|_| self.health.fail())
    }

    fn remove_all_records(
        &mut self,
        start: Offset,
        now: WallTime,
        kept: &QuarantinePaths,
    ) -> io::Result<()> {
        self.truncations += 1;
        self.last_full_truncation = self.truncations;
        self.cursors.clear();
        self.dir_unsynced = true;

        if start == self.end {
            self.remove_epoch_checkpoint()?;
            self.remove_snapshots(|_| true)?;
            self.remove_segments_before_active()?;
        } else if self.is_tiered() {
            self.remove_segments_durably(kept)?;
            self.remove_epoch_checkpoint()?;
            // The `.log` files are gone, so nothing is left to quarantine.
            self.replace_all_segments(start, now, &QuarantinePaths::new())?;
        } else {
            self.remove_epoch_checkpoint()?;
            self.replace_all_segments(start, now, kept)?;
        }

        self.reset_to_empty(start);
        Ok(())
    }

    /// If the checkpoint remained, its old epochs could apply to records after a gap.
    fn remove_epoch_checkpoint(&self) -> io::Result<()> {
        if_exists(self.location.storage.remove_file(&self.epochs_path()))?;
        Ok(())
    }

    /// Removes one segment at a time, oldest first, so that a power failure leaves no gap.
    fn remove_segments_before_active(&mut self) -> io::Result<()> {
        while let [oldest, _, ..] = self.segments.as_slice() {
            sync_dir_entries(&*self.location.storage, &self.location.dir)?;
            self.remove_flushed_segment(oldest)?;
            self.segments.remove(0);
        }
        Ok(())
    }

    /// Removes all snapshots and segments, and creates an empty segment at `start`.
    fn replace_all_segments(
        &mut self,
        start: Offset,
        now: WallTime,
        kept: &QuarantinePaths,
    ) -> io::Result<()> {
        let old_segments = std::mem::take(&mut self.segments);
        let removed = self.remove_snapshots_and_segments(&old_segments, kept, |_| true);
        // A log must have at least one segment, even after an error.
        self.segments = old_segments;
        removed?;

        self.segments = vec![Segment::create(&self.location, start, now)?];
        Ok(())
    }

    /// Changes only the state in memory.
    fn reset_to_empty(&mut self, start: Offset) {
        self.journal_state.reset(start);
        self.log_start = start;
        self.end = start;
        self.flushed = start;
        self.requested_start = if self.is_tiered() { start } else { Offset::ZERO };
        self.epochs_valid_to = None;
        self.forget_copies_from(Offset::ZERO);
        self.end_unverified = false;
        self.closed_at = None;

        self.epochs.clear();
        self.producers = ProducerStateManager::default();
    }

    /// Removes the files of all segments, newest first. Whatever a crash leaves of a tiered log must still have the
    /// leader epochs and the producer snapshot that describe its remote records.
    fn remove_segments_durably(&mut self, kept: &QuarantinePaths) -> io::Result<()> {
        let storage = &*self.location.storage;
        let dir = &self.location.dir;
        for segment in self.segments.iter().rev() {
            let path = dir.join(file_name(segment.base(), LOG_SUFFIX));
            match kept.get(&segment.base()) {
                Some(target) => storage.rename(&path, target)?,
                None => _ = if_exists(storage.remove_file(&path))?,
            }
            sync_dir_entries(storage, dir)?;
        }
        Ok(())
    }

    pub(super) fn remove_snapshots(
        &mut self,
        should_remove: impl Fn(Offset) -> bool,
    ) -> io::Result<()> {
        for offset in self.snapshots.iter().copied().filter(|&offset| should_remove(offset)) {
            let path = self.location.dir.join(file_name(offset, SNAPSHOT_SUFFIX));
            if_exists(self.location.storage.remove_file(&path))?;
        }
        self.snapshots.retain(|&offset| !should_remove(offset));
        Ok(())
    }
}
