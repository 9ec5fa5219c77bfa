//! Closes a log's files, for a clean shutdown or because the log is idle, and writes producer snapshots.

use std::io;

use ottla_types::Offset;

use super::{PartitionLog, sync_if_exists};
use crate::error::LogError;
use crate::format::{SNAPSHOT_SUFFIX, file_name};
use crate::producer::encode;
use crate::storage::{Shortage, Storage, StorageFile, if_exists, sync_file};

impl<S: Storage> PartitionLog<S> {
    /// Makes everything durable and prepares the directory for a clean shutdown, with complete indexes and a producer
    /// snapshot at the log end offset.
    ///
    /// # Errors
    /// The disk failed, now or earlier, so the clean-shutdown marker must not be written. After a [`Shortage`] the call
    /// can be retried.
    pub fn close(&mut self) -> Result<(), LogError> {
        self.reject_if_failed()?;
        self.close_files().inspect_err(|error| self.health.fail_unless_shortage(error))
    }

    fn close_files(&mut self) -> Result<(), LogError> {
        self.revoke_flushes()?;

        if self.needs_closing() {
            self.seal_active_segment()?;
            self.take_snapshot(true)?;
            self.run_flush_job(true)?;
            if self.epochs.is_checkpoint_stale() {
                // The flush had no space to write the leader epoch checkpoint. Fail, because startup after a clean
                // shutdown would trust the stale file.
                return Err(LogError::Disk(io::ErrorKind::StorageFull.into()));
            }
            self.closed_at = Some(self.end);
        }

        self.remove_journal_markers_before(self.end.next())?;
        let Self { segments, location, .. } = self;
        for segment in segments.iter_mut() {
            segment.close_files(location)?;
        }
        Ok(())
    }

    /// Whether [`PartitionLog::close`] has files to write and sync.
    pub fn needs_closing(&self) -> bool {
        !self.is_unchanged_since_close() && !self.was_never_used()
    }

    pub(super) fn seal_active_segment(&mut self) -> io::Result<()> {
        let Self { segments, location, .. } = self;
        let active = segments.last_mut().expect("a log has at least one segment");
        if active.size() > 0 || active.has_dirty_indexes() {
            active.seal(location)?;
            // Sync the indexes even if they were written earlier: startup after a clean shutdown trusts them.
            active.set_unsynced(true);
            self.dir_unsynced = true;
        }
        Ok(())
    }

    // Whether the files have not been modified since the last close.
    fn is_unchanged_since_close(&self) -> bool {
        let all_synced = self.flushed == self.end && self.segments.iter().all(|s| !s.is_unsynced());
        // A missing epoch without records does not count, because after a restart the leader has a later epoch anyway.
        let changed = self.dir_unsynced
            || self.is_new_dir
            || self.epochs.is_checkpoint_stale_before(self.end);
        self.closed_at == Some(self.end) && all_synced && !changed
    }

    // Whether the log has never held a record. It then needs no sync: if it is lost, startup recreates it.
    fn was_never_used(&self) -> bool {
        self.end == Offset::ZERO && self.segments.len() == 1
    }

    /// Closes open files and drops indexes from memory; they are loaded again when needed.
    ///
    /// Unsynced records stay unsynced: the next flush reopens the files, and Linux then reports any write errors that
    /// it has not reported yet.
    ///
    /// # Errors
    /// The indexes could not be written; they stay in memory, and the log is unchanged.
    pub fn release_files(&mut self) -> Result<(), LogError> {
        self.reject_if_failed()?;
        self.cursors.clear();
        self.timestamp_bounds = None;
        self.flushing.shrink_to_fit();
        let Self { segments, location, .. } = self;
        for segment in segments.iter_mut() {
            segment.close_files(location)?;
        }
        Ok(())
    }

    /// Whether any file is kept open.
    pub fn is_open(&self) -> bool {
        self.segments.iter().any(|segment| segment.is_open())
    }

    /// Writes a producer snapshot at the log end offset, unless one exists. As in Kafka, older snapshots are deleted
    /// unless they are at a segment's base offset.
    pub(super) fn take_snapshot(&mut self, sync: bool) -> io::Result<()> {
        let at = self.end;
        let storage = &self.location.storage;
        let path = |offset| self.location.dir.join(file_name(offset, SNAPSHOT_SUFFIX));
        if self.snapshots.last() == Some(&at) {
            return if sync { sync_if_exists(&**storage, &path(at)) } else { Ok(()) };
        }
        if self.producers.len() == 0 && at == Offset::ZERO {
            return Ok(());
        }

        let file = storage.create(&path(at))?;
        self.dir_unsynced = true;
        if let Err(error) = file.write_at(&[&encode(&self.producers)], 0) {
            if Shortage::of(&error).is_some() {
                storage.remove_file(&path(at))?;
            }
            return Err(error);
        }
        if sync {
            sync_file(&file)?;
        }

        let stale = self.snapshots_without_segment();
        for offset in &stale {
            if_exists(storage.remove_file(&path(*offset)))?;
        }
        self.snapshots.retain(|offset| stale.binary_search(offset).is_err());

        self.snapshots.push(at);
        Ok(())
    }

    /// The offsets of the snapshots that are not at a segment's base offset, in ascending order.
    fn snapshots_without_segment(&self) -> Vec<Offset> {
        // Both lists ascend, so one pass is enough.
        let mut bases = self.segments.iter().map(|segment| segment.base()).peekable();
        let mut found = Vec::new();
        for offset in &self.snapshots {
            while bases.next_if(|base| base < offset).is_some() {}
            if bases.peek() != Some(offset) {
                found.push(*offset);
            }
        }
        found
    }
}
