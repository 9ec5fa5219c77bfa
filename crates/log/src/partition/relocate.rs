//! Moves a log to another log directory (KIP-113): records are copied to a future log, which replaces the current log
//! once it has caught up.
//!
//! The move is crash-safe because of its order: first the future log is flushed, then the old directory is renamed to
//! `-delete`, and only then does the `-future` directory get its final name. So there are never two current logs, and
//! if there is none, the future log is complete. The caller controls scheduling, throttling and threading.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ottla_record::{BatchError, Batches};
use ottla_types::{Offset, TopicPartition, Uuid, WallTime};

use super::read::SegmentRange;
use super::{PartitionLog, deleted_dir_name, uuid_to_hex};
use crate::batch_scanner::read_range;
use crate::error::{AppendError, LogError, ReadError};
use crate::format::{DELETE_DIR_SUFFIX, FUTURE_DIR_SUFFIX};
use crate::read_window::ReadWindow;
use crate::segment::Segment;
use crate::storage::{Shortage, Storage, if_exists, ignore_shortage, sync_dir_entries};

/// Why a move failed, and on which side.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RelocateError {
    /// The current log cannot be read or renamed.
    #[error("failed to read or rename the current log")]
    Source(#[source] LogError),
    /// The future log cannot be written.
    #[error("failed to write the future log")]
    Target(#[source] LogError),
}

/// A move in progress.
#[derive(Debug)]
pub struct Relocation<S: Storage> {
    future: Box<PartitionLog<S>>,
    /// Number of truncations of the current log that the future log has applied.
    truncations: u32,
    /// Corruption found in the copied records, and the current log's truncation count when they were selected. The
    /// records are read without the lock, so a concurrent truncation can look like corruption. The error is therefore
    /// reported only if the count is unchanged.
    deferred_error: Option<Box<(u32, BatchError)>>,
    /// Whether the future log's first snapshot came from the current log. Closing an empty log writes one too.
    has_inherited: bool,
    /// The current log's start offset, local start offset and truncation count when it had no state to inherit. Finding
    /// that out can scan a segment.
    stateless_at: Option<Box<(Offset, Offset, u32)>>,
}

/// Records to copy, selected under the log's lock and read without it.
#[derive(Debug)]
pub struct CopyJob<S: Storage> {
    range: Option<SegmentRange<S::File>>,
    /// The offset at which the current log continues after the range. No batch in the range may end after it.
    limit: Offset,
    truncations: u32,
    start: Offset,
    reaches_end: bool,
}

impl<S: Storage> CopyJob<S> {
    /// Whether there are no records to copy.
    pub fn is_empty(&self) -> bool {
        self.range.is_none()
    }

    /// Number of bytes to read.
    pub fn len(&self) -> usize {
        self.range.as_ref().map_or(0, |range| range.len)
    }

    /// Whether the job reached the log end offset when it was created.
    pub fn reaches_end(&self) -> bool {
        self.reaches_end
    }

    /// Reads the records.
    ///
    /// # Errors
    /// The disk failed.
    pub fn read(&self) -> Result<Bytes, ReadError> {
        match &self.range {
            Some(range) => read_range(&*range.file, range.position, range.len),
            None => Ok(Bytes::new()),
        }
    }
}

impl<S: Storage> Relocation<S> {
    /// Starts a move to a new log in `parent`; `unique` distinguishes its name from earlier ones.
    ///
    /// # Errors
    /// The log cannot be read, or the new directory cannot be written.
    pub fn begin(
        source: &mut PartitionLog<S>,
        storage: Arc<S>,
        parent: &Path,
        unique: Uuid,
        now: WallTime,
    ) -> Result<Self, RelocateError> {
        source.reject_if_failed().map_err(RelocateError::Source)?;
        if source.is_new_dir {
            // Make the current log durable first. If a crash lost it, startup would treat the future log as complete.
            source.flush().map_err(RelocateError::Source)?;
        }

        let start = source.first_batch_offset().map_err(source_read_error)?;
        let dir = parent.join(future_dir_name(&source.partition, unique));
        let partition = source.partition.clone();
        let id = source.topic_id;
        let config = Arc::clone(&source.config);
        let future = PartitionLog::create_in(storage, dir, partition, id, start, config, now);
        let future = future.map_err(|error| RelocateError::Target(error.into_io().into()))?;

        let future = Box::new(future);
        let truncations = source.truncations;
        Ok(Self {
            future,
            truncations,
            deferred_error: None,
            has_inherited: false,
            stateless_at: None,
        })
    }

    /// Resumes a move after a restart. The future log is truncated to the point where it diverges from the current log
    /// according to the leader epochs (KIP-101), because the current log may have been truncated and then received
    /// different records.
    ///
    /// # Errors
    /// The future log cannot be written.
    pub fn resume(
        future: PartitionLog<S>,
        source: &PartitionLog<S>,
    ) -> Result<Self, RelocateError> {
        // Use a truncation count that differs from the current log's, so that the first `prepare_copy` checks for
        // truncations.
        let truncations = source.truncations.wrapping_sub(1);
        let mut relocation = Self {
            future: Box::new(future),
            truncations,
            deferred_error: None,
            has_inherited: false,
            stateless_at: None,
        };
        relocation.truncate_to_divergence(source)?;
        Ok(relocation)
    }

    fn truncate_to_divergence(&mut self, source: &PartitionLog<S>) -> Result<(), RelocateError> {
        let future = &mut *self.future;
        while let Some(latest) = future.latest_epoch() {
            // If the current log lacks epoch `latest`, the logs agree at most to the end of an earlier one (KIP-279).
            let source_end = source.end_offset_for_epoch(latest).and_then(|source_end| {
                Some(
                    source_end
                        .end_offset
                        .min(future.end_offset_for_epoch(source_end.epoch)?.end_offset),
                )
            });
            let common = source_end.unwrap_or(Offset::ZERO).min(source.end).max(future.log_start);

            if future.end <= common {
                break;
            }
            future.truncate_to(common).map_err(RelocateError::Target)?;
            if future.end <= future.log_start {
                break;
            }
        }
        Ok(())
    }

    /// Applies truncations of the current log, which happen when a follower has diverged from its leader.
    fn follow_truncations(
        &mut self,
        source: &mut PartitionLog<S>,
        now: WallTime,
    ) -> Result<(), RelocateError> {
        if self.truncations == source.truncations {
            return Ok(());
        }

        self.truncate_to_divergence(source)?;
        // Restart the copy if leader epochs cannot reconcile the logs. That is the case if the current log was emptied
        // (it may have refetched records that are compacted differently), starts before the future log, or still ends
        // before the future log does.
        let was_emptied = self.truncations < source.last_full_truncation;
        if was_emptied || source.log_start < self.future.log_start || source.end < self.future.end {
            let start = source.first_batch_offset().map_err(source_read_error)?;
            self.future.truncate_fully(start, now).map_err(RelocateError::Target)?;
        }

        self.truncations = source.truncations;
        Ok(())
    }

    /// Gives an empty future log the state of the remote records. Without it, the future log would not index the abort
    /// of a transaction that began in remote storage.
    fn inherit_remote_state(
        &mut self,
        source: &mut PartitionLog<S>,
        now: WallTime,
    ) -> Result<(), RelocateError> {
        let future = &mut *self.future;
        future.set_tiering(source.local_retention());

        let position = (source.log_start_offset(), source.log_start, source.truncations);
        if future.size() > 0
            || !source.is_tiered()
            || self.stateless_at.as_deref() == Some(&position)
        {
            return Ok(());
        }

        let first = source.first_batch_offset().map_err(source_read_error)?;
        let has_state = self.has_inherited && future.snapshots.first() == Some(&future.end);
        if has_state && future.end == first {
            return Ok(());
        }

        let Some(state) = source.state_at_local_start(first).map_err(RelocateError::Source)? else {
            self.stateless_at = Some(Box::new(position));
            return Ok(());
        };

        // A restart needs a remote offset. The first copy raises the log start offset again.
        let start = source.requested_start.min(Offset(state.offset().0 - 1));
        future.restart_after_remote(start, state, now).map_err(RelocateError::Target)?;
        self.has_inherited = true;
        Ok(())
    }

    /// The future log.
    pub fn future(&self) -> &PartitionLog<S> {
        &self.future
    }

    /// Returns the future log, after the move was cancelled.
    pub fn into_future(self) -> PartitionLog<S> {
        *self.future
    }

    /// Selects the next records to copy: at most `max_bytes`, but at least one batch. Call it under the lock of
    /// `source`. If retention has deleted all copied records, the future log is fully truncated.
    ///
    /// # Errors
    /// One of the logs cannot be used.
    pub fn prepare_copy(
        &mut self,
        source: &mut PartitionLog<S>,
        max_bytes: usize,
        now: WallTime,
    ) -> Result<CopyJob<S>, RelocateError> {
        source.reject_if_failed().map_err(RelocateError::Source)?;
        self.future.set_config(Arc::clone(&source.config));
        self.future.first_own_epoch = source.first_own_epoch;
        self.follow_truncations(source, now)?;

        // The last job's records were invalid. That is corruption, unless a truncation has changed them during the
        // read.
        if let Some(deferred) = self.deferred_error.take() {
            let (truncations, error) = *deferred;
            if truncations == source.truncations {
                return Err(RelocateError::Source(
                    source.corruption_error_at(self.future.end, error),
                ));
            }
        }

        if self.future.end < source.log_start {
            let start = source.first_batch_offset().map_err(source_read_error)?;
            if self.future.end < start {
                self.future.truncate_fully(start, now).map_err(RelocateError::Target)?;
            }
        }
        self.inherit_remote_state(source, now)?;

        let from = self.future.end.max(source.log_start);
        let mut window = ReadWindow::default();
        let min_one_batch = true;
        let range = source.find_range(from, max_bytes, source.end, min_one_batch, &mut window);
        let range = range.map_err(source_read_error)?;
        source.ensure_no_segment_is_skipped(from, range.as_ref()).map_err(source_read_error)?;
        let limit = match &range {
            Some(range) => source.offset_after(range).map_err(source_read_error)?,
            None => source.ensure_no_batch_remains(from).map_err(RelocateError::Source)?,
        };

        let reaches_end = range.as_ref().is_none_or(|range| source.end <= range.next_offset);
        let truncations = source.truncations;
        let start = source.log_start_offset();
        Ok(CopyJob { range, limit, truncations, start, reaches_end })
    }

    /// Appends the records of a job. If the current log was truncated in the meantime, they may be invalid; the next
    /// [`Relocation::prepare_copy`] detects that and selects the right records, or fails.
    ///
    /// # Errors
    /// The future log cannot be written.
    pub fn append(
        &mut self,
        job: &CopyJob<S>,
        records: Bytes,
        now: WallTime,
    ) -> Result<(), RelocateError> {
        // Check the last batch's offsets: the checksum does not cover the base offset, and one that is too high would
        // make the next job skip records.
        let last = Batches::new(records.clone()).map_while(Result::ok).last();
        if let Some(last) = last.filter(|last| job.limit < last.header().next_offset()) {
            let error = BatchError::BaseOffset(last.header().base_offset.to_wire());
            self.deferred_error = Some(Box::new((job.truncations, error)));
            return Ok(());
        }

        match self.future.append_with_offsets(records, now) {
            Ok(_) => self.advance_log_start(job.start),
            Err(AppendError::Batch(error)) => {
                self.deferred_error = Some(Box::new((job.truncations, error)));
                Ok(())
            }
            Err(AppendError::UnexpectedOffset { first, .. }) => {
                let error = BatchError::BaseOffset(first.to_wire());
                self.deferred_error = Some(Box::new((job.truncations, error)));
                Ok(())
            }
            Err(error) => Err(RelocateError::Target(to_log_error(error))),
        }
    }

    fn advance_log_start(&mut self, start: Offset) -> Result<(), RelocateError> {
        let end = self.future.end;
        let moved = self.future.delete_records(start.min(end), end);
        moved.map(drop).map_err(RelocateError::Target)
    }

    /// Whether the future log has all records of `source`.
    pub fn is_caught_up(&self, source: &PartitionLog<S>) -> bool {
        source.end <= self.future.end
    }

    /// Makes the copied records durable.
    ///
    /// # Errors
    /// A sync failed.
    pub fn flush(&mut self) -> Result<(), RelocateError> {
        self.future.flush().map(drop).map_err(RelocateError::Target)
    }

    /// Copies the remaining records, flushes them and swaps the logs, after which `source` is the log in the new
    /// directory. Call it under the lock of `source`, once few records are left. Returns the path of the old directory,
    /// which the caller must delete.
    ///
    /// # Errors
    /// The move failed, and `source` is unchanged. If the disk failed between the two renames, `source` rejects all
    /// changes. After a [`Shortage`] the call can be retried.
    pub fn replace_current_log(
        mut self,
        source: &mut PartitionLog<S>,
        unique: Uuid,
        now: WallTime,
    ) -> Result<PathBuf, (Self, RelocateError)> {
        match self.catch_up_and_switch(source, unique, now) {
            Ok(path) => Ok(path),
            Err(error) => Err((self, error)),
        }
    }

    fn catch_up_and_switch(
        &mut self,
        source: &mut PartitionLog<S>,
        unique: Uuid,
        now: WallTime,
    ) -> Result<PathBuf, RelocateError> {
        // Truncate first: until then, diverged records can make the future log look caught up.
        self.follow_truncations(source, now)?;
        while !self.is_caught_up(source) {
            self.copy_next_records(source, now)?;
        }

        // Each copy does these two steps too, but there may have been nothing to copy.
        self.inherit_remote_state(source, now)?;
        self.advance_log_start(source.log_start_offset())?;
        assert!(self.future.end == source.end, "the future log must have caught up");

        self.inherit_underived_state(source)?;
        self.flush()?;
        self.swap_logs(source, unique)
    }

    /// Runs one [`CopyJob`] under the lock of `source`. It either advances the future log, or finds corrupt records,
    /// which the next call reports.
    fn copy_next_records(
        &mut self,
        source: &mut PartitionLog<S>,
        now: WallTime,
    ) -> Result<(), RelocateError> {
        // Read this before `prepare_copy`, which itself advances it if all remaining records have been deleted.
        let end_before = self.future.end;

        let job = self.prepare_copy(source, COPY_MAX, now)?;
        let records = job.read().map_err(source_read_error)?;
        self.append(&job, records, now)?;

        if job.is_empty() && self.future.end < source.end {
            // The remaining offsets have no records: a truncation has left the current log with an empty segment after
            // a compaction gap. Give the future log the same end.
            let rolled = self.future.roll_at(source.end, now);
            rolled.map_err(|error| RelocateError::Target(LogError::Disk(error)))?;
            self.future.end = source.end;
        }

        let has_advanced = end_before < self.future.end;
        let has_found_corruption = self.deferred_error.is_some();
        assert!(has_advanced || has_found_corruption, "each copy must make progress");
        Ok(())
    }

    /// Copies what cannot be derived from the batches: expired producers, epochs without records, and the requested log
    /// start offset.
    fn inherit_underived_state(&mut self, source: &PartitionLog<S>) -> Result<(), RelocateError> {
        let future = &mut *self.future;
        future.producers = source.producers.clone();
        future.first_own_epoch = source.first_own_epoch;

        future.epochs = source.epochs.clone();
        future.epochs.set_checkpoint_stale(true);
        let marked = future.set_lost_epochs(source.has_lost_leader_epochs());
        marked.map_err(|error| RelocateError::Target(LogError::Disk(error)))?;

        future.requested_start = source.requested_start.min(future.log_start);
        future.inherit_raised_start(source);
        Ok(())
    }

    /// Renames both directories, and swaps the logs.
    fn swap_logs(
        &mut self,
        source: &mut PartitionLog<S>,
        unique: Uuid,
    ) -> Result<PathBuf, RelocateError> {
        let target_disk_error = |error| RelocateError::Target(LogError::Disk(error));
        let source_dir = source.location.dir.clone();
        let future_dir = self.future.location.dir.clone();
        let final_dir = future_dir.with_file_name(source.partition.to_string());
        let existing = if_exists(self.future.location.storage.list(&final_dir));
        if existing.map_err(target_disk_error)?.is_some() {
            return Err(target_disk_error(io::ErrorKind::AlreadyExists.into()));
        }

        source.revoke_jobs().map_err(source_disk_error)?;

        // The old directory's rename must be durable first, so that there are never two current logs.
        let deleted = source_dir.with_file_name(deleted_dir_name(&source.partition, unique));
        let renamed = source.rename_dir(deleted.clone());
        if let Err(error) = renamed.and_then(|()| source.sync_parent_dir()) {
            source.undo_rename_dir(&source_dir);
            return Err(source_disk_error(error));
        }

        let renamed = self.future.rename_dir(final_dir);
        let is_renamed = self.future.location.dir != future_dir;
        match renamed.and_then(|()| self.future.sync_parent_dir()) {
            Ok(()) => {}
            // Only the sync failed. The next flush repeats it, and after a crash, startup would finish the move.
            Err(error) if is_renamed && Shortage::of(&error).is_some() => {}
            Err(error) => {
                self.future.undo_rename_dir(&future_dir);
                let is_undone = self.future.location.dir == future_dir;
                if is_undone {
                    source.undo_rename_dir(&source_dir);
                } else {
                    // The partition has no usable directory until the next startup.
                    source.health.fail();
                }
                return Err(target_disk_error(error));
            }
        }

        std::mem::swap(&mut *self.future, source);
        // `self.future` is now the old log, whose directory must not be written to any more.
        self.future.health.fail();
        Ok(deleted)
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Promotes a future log to the current log. Used when the partition has no current log, because a crash happened
    /// between the two renames of a move.
    ///
    /// # Errors
    /// The disk failed.
    pub fn promote(&mut self) -> io::Result<()> {
        let target = self.location.dir.with_file_name(self.partition.to_string());
        self.rename_dir(target)?;
        // After a resource shortage, the next flush syncs the rename.
        ignore_shortage(self.sync_parent_dir()).map(drop)
    }

    /// Renames the directory. No further record is reported as durable until the rename has been synced.
    fn rename_dir(&mut self, to: PathBuf) -> io::Result<()> {
        self.location.storage.rename(&self.location.dir, &to)?;
        self.location.dir = to;
        self.is_new_dir = true;
        Ok(())
    }

    fn sync_parent_dir(&mut self) -> io::Result<()> {
        let parent = self.location.dir.parent().unwrap_or_else(|| Path::new("."));
        let synced = sync_dir_entries(&*self.location.storage, parent);
        synced.inspect_err(|error| self.health.fail_unless_shortage(error))
    }

    /// Undoes [`PartitionLog::rename_dir`]; the log fails if that is not possible.
    fn undo_rename_dir(&mut self, name: &Path) {
        if self.location.dir != name {
            let renamed = self.rename_dir(name.to_owned());
            if renamed.and_then(|()| ignore_shortage(self.sync_parent_dir())).is_err() {
                self.health.fail();
            }
        }
    }

    /// Renames the directory back to the partition's name if a failed [`Relocation::replace_current_log`] left it named
    /// `-delete`, and syncs the rename. Keep the future log until this succeeds: startup removes `-delete` directories.
    ///
    /// # Errors
    /// The disk failed, or there is a [`Shortage`].
    pub fn restore_dir_name(&mut self) -> io::Result<()> {
        if self.location.dir.to_string_lossy().ends_with(DELETE_DIR_SUFFIX) {
            self.rename_dir(self.location.dir.with_file_name(self.partition.to_string()))?;
        }
        if self.is_new_dir { self.sync_parent_dir() } else { Ok(()) }
    }

    /// The base offset of the batch or segment that follows a range, or the log end offset.
    fn offset_after(&mut self, range: &SegmentRange<S::File>) -> Result<Offset, ReadError> {
        let segment_end = self.segments.get(range.segment + 1).map_or(self.end, Segment::base);
        let position = range.position + range.len as u64;
        let segment = &mut self.segments[range.segment];
        let next = segment.batch_at(&self.location, position, &mut ReadWindow::default())?;
        Ok(next.map_or(segment_end, |next| next.header.base_offset.min(segment_end)))
    }

    /// Fails if a read at `from` skipped the first batch of a later segment, which means that the skipped batch has a
    /// corrupt base offset.
    fn ensure_no_segment_is_skipped(
        &mut self,
        from: Offset,
        range: Option<&SegmentRange<S::File>>,
    ) -> Result<(), ReadError> {
        let first = self.segments.partition_point(|segment| segment.base() < from);
        let passed =
            range.map_or(self.segments.len(), |it| it.segment + usize::from(it.position > 0));
        for segment in self.segments.iter_mut().take(passed).skip(first) {
            if let Some(batch) = segment.batch_at(&self.location, 0, &mut ReadWindow::default())? {
                let source = BatchError::BaseOffset(batch.header.base_offset.to_wire());
                return Err(ReadError::Corrupt { segment: segment.base(), position: 0, source });
            }
        }
        Ok(())
    }

    /// Confirms that a read at `from` was empty because no batch is left, and returns the log end offset. A remaining
    /// batch is reported as corrupt: the read can only have omitted it because it ends after the log end offset.
    fn ensure_no_batch_remains(&mut self, from: Offset) -> Result<Offset, LogError> {
        if from < self.end
            && let Some((_, located)) = self.locate(from, &mut ReadWindow::default())?
        {
            let error = BatchError::BaseOffset(located.header.base_offset.to_wire());
            return Err(self.corruption_error_at(from, error));
        }
        Ok(self.end)
    }

    fn corruption_error_at(&mut self, offset: Offset, source: BatchError) -> LogError {
        let located = self.locate(offset, &mut ReadWindow::default()).ok().flatten();
        let position = located.map_or(0, |(_, located)| located.position);
        let index = located.map_or_else(|| self.segment_index_of(offset), |(index, _)| index);
        let segment = self.segments.get(index).map_or(offset, Segment::base);
        LogError::Read(ReadError::Corrupt { segment, position, source })
    }

    // The offset at which copying starts: the base offset of the batch that contains the log start offset.
    fn first_batch_offset(&mut self) -> Result<Offset, ReadError> {
        let start = self.log_start;
        let first = self.locate(start, &mut ReadWindow::default())?;
        Ok(first.map_or(start, |(_, located)| located.header.base_offset.min(start)))
    }
}

/// Name of the directory of a future log, as in Kafka.
pub fn future_dir_name(partition: &TopicPartition, unique: Uuid) -> String {
    format!("{partition}.{}{FUTURE_DIR_SUFFIX}", uuid_to_hex(unique))
}

fn source_read_error(error: ReadError) -> RelocateError {
    RelocateError::Source(error.into())
}

fn source_disk_error(error: io::Error) -> RelocateError {
    RelocateError::Source(LogError::Disk(error))
}

fn to_log_error(error: AppendError) -> LogError {
    match error {
        AppendError::Failed => LogError::Failed,
        AppendError::Disk { source, .. } | AppendError::NoSpace { source, .. } => {
            LogError::Disk(source)
        }
        other => LogError::Disk(io::Error::other(other)),
    }
}

/// Maximum number of bytes to copy at once while the log is locked.
const COPY_MAX: usize = 1 << 20;
