//! Makes many logs durable with one sync of their file system, instead of about five syncs each.
//!
//! That sync also waits for the writes of all other programs, so it suits startup and shutdown, not a request. If it is
//! not available or fails, the logs stay unsynced, and their own flush or close attributes any error.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use ottla_types::Offset;

use super::FlushJob;
use crate::directory::LogDirectory;
use crate::error::LogError;
use crate::format::{LOG_SUFFIX, file_name};
use crate::partition::PartitionLog;
use crate::storage::{Storage, StorageFile as _, if_exists, temporary_path};

/// One log's part in [`LogDirectory::run_bulk_flush`]. Until it is passed to [`PartitionLog::complete_bulk_flush`], no
/// [`FlushJob`] may be prepared for that log.
#[derive(Debug)]
#[must_use = "the log must get its unsynced state back"]
pub struct BulkFlush<S: Storage> {
    /// Lists no files, so it must not be run on its own.
    job: FlushJob<S>,
    closes: bool,
}

impl<S: Storage> LogDirectory<S> {
    /// Makes the logs durable, without their locks. Returns false if the file system cannot be synced as a whole.
    ///
    /// # Errors
    /// A write or the sync failed, possibly for another program's file. No log counts as synced, and a log fails only
    /// if its own segment has a write error.
    pub fn run_bulk_flush(&self, flushes: &[&BulkFlush<S>]) -> io::Result<bool> {
        let result = self.write_and_sync(flushes);
        if !matches!(result, Ok(true)) {
            // The file may not exist, and a leftover one only wastes space until the next flush.
            let remove =
                |path: &Path, _: &str| self.storage().remove_file(&temporary_path(path)).or(Ok(()));
            for_each_epoch_checkpoint(flushes, remove)?;
        }
        result
    }

    fn write_and_sync(&self, flushes: &[&BulkFlush<S>]) -> io::Result<bool> {
        let storage = self.storage();
        for_each_epoch_checkpoint(flushes, |path, text| {
            storage.create(&temporary_path(path))?.write_at(&[text.as_bytes()], 0)
        })?;
        if !self.file_system.sync()? {
            return Ok(false);
        }
        flushes.iter().try_for_each(|flush| flush.check_write_errors())?;
        // A leader epoch checkpoint replaces the old one only once its content is durable.
        for_each_epoch_checkpoint(flushes, |path, _| storage.rename(&temporary_path(path), path))?;
        let has_renamed = flushes.iter().any(|flush| flush.job.epochs.is_some());
        if has_renamed { self.file_system.sync() } else { Ok(true) }
    }
}

/// Calls `action` with the path and the new content of each leader epoch checkpoint that must be replaced.
fn for_each_epoch_checkpoint<S: Storage>(
    flushes: &[&BulkFlush<S>],
    action: impl Fn(&Path, &str) -> io::Result<()>,
) -> io::Result<()> {
    flushes.iter().try_for_each(|BulkFlush { job, .. }| match &job.epochs {
        Some((path, text)) => job.work.lease.run_if_valid(|| action(path, text)).unwrap_or(Ok(())),
        None => Ok(()),
    })
}

impl<S: Storage> BulkFlush<S> {
    /// A write of an earlier process may have failed, and another caller may have taken the file system's error.
    fn check_write_errors(&self) -> io::Result<()> {
        let FlushJob { storage, dir, work, .. } = &self.job;
        let check = |base: &Offset| {
            // Retention may have deleted the segment.
            let file = if_exists(storage.open(&dir.join(file_name(*base, LOG_SUFFIX))))?;
            let checked = file.map_or(Ok(()), |file| file.check_write_errors());
            checked.inspect_err(|_| work.failed.store(true, Ordering::Release))
        };
        work.lease.run_if_valid(|| work.segments.iter().try_for_each(check)).unwrap_or(Ok(()))
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Prepares to make all records durable together with other logs. Returns `None` if they already are, or if the log
    /// cannot take part: it has failed, has a flush in progress, or is on another file system than `directory`.
    pub fn prepare_bulk_flush(&mut self, directory: &LogDirectory<S>) -> Option<BulkFlush<S>> {
        let takes_part = self.needs_flush() && self.can_flush_in_bulk(directory);
        takes_part.then(|| self.create_bulk_flush(false))
    }

    /// Like [`PartitionLog::prepare_bulk_flush`], but also writes the indexes and the producer snapshot, so that
    /// [`PartitionLog::close`] has nothing left to sync. The log must be closed afterwards in any case.
    ///
    /// # Errors
    /// See [`PartitionLog::close`].
    pub fn prepare_bulk_close(
        &mut self,
        directory: &LogDirectory<S>,
    ) -> Result<Option<BulkFlush<S>>, LogError> {
        if !self.needs_closing() || !self.can_flush_in_bulk(directory) {
            return Ok(None);
        }
        let mut write_files = || {
            let was_open = self.is_open();
            self.seal_active_segment()?;
            self.take_snapshot(false)?;
            // Sealing may open the segment, and there may be more logs than file descriptors.
            if was_open { Ok(()) } else { self.release_files() }
        };
        write_files().inspect_err(|error| self.health.fail_unless_shortage(error))?;
        Ok(Some(self.create_bulk_flush(true)))
    }

    /// Applies the result of [`LogDirectory::run_bulk_flush`]; returns the offset up to which the log is durable.
    ///
    /// # Errors
    /// See [`PartitionLog::complete_flush`].
    pub fn complete_bulk_flush(
        &mut self,
        BulkFlush { job, closes }: BulkFlush<S>,
        is_synced: bool,
    ) -> Result<Offset, LogError> {
        if !is_synced || job.is_revoked() {
            self.revoke_flushes()?;
            return Ok(self.flushed);
        }
        let end = job.end;
        let flushed = self.complete_flush(job, Ok(()))?;
        // A small allocation that stays would keep the pages of all the freed jobs around it resident.
        self.flushing.shrink_to_fit();
        if closes {
            self.closed_at = Some(end);
        }
        Ok(flushed)
    }

    fn can_flush_in_bulk(&self, directory: &LogDirectory<S>) -> bool {
        !self.is_failed()
            && self.flushing.is_empty()
            && directory.file_system.covers(&self.location.dir)
    }

    fn create_bulk_flush(&mut self, closes: bool) -> BulkFlush<S> {
        self.epochs.require_complete_checkpoint();
        let unsynced = self.segments.iter().filter(|segment| segment.is_unsynced());
        let bases = unsynced.map(|segment| segment.base()).collect();
        let job = self.start_flush_job(bases, Vec::new(), Vec::new());
        BulkFlush { job, closes }
    }
}
