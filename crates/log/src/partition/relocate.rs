//! Moves a log to another directory (KIP-113): records are copied to a second log, which replaces
//! the first one when it is complete.
//!
//! The order of the steps makes a crash harmless at every point: everything in the new directory is
//! durable before the old directory is renamed, and that happens before the new one gets its name.
//! So there are never two current logs, and if there is none, the `-future` one is complete. The
//! caller decides when, how fast and in which thread to copy.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ottla_record::BatchError;
use ottla_types::{Offset, TopicPartition, Uuid, WallTime};

use super::read::Range;
use super::{PartitionLog, deleted_dir_name, hex};
use crate::error::{AppendError, LogError, ReadError};
use crate::format::{DELETE_DIR_SUFFIX, FUTURE_DIR_SUFFIX};
use crate::segment::Segment;
use crate::storage::{Shortage, Storage, if_exists, sync_names, unless_shortage};
use crate::walk::read_range;
use crate::window::Window;

/// Why a move failed, and on which side.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RelocateError {
    /// The current log cannot be read or renamed.
    #[error("the log cannot be moved away")]
    Source(#[source] LogError),
    /// The future log cannot be written.
    #[error("the future log cannot be written")]
    Target(#[source] LogError),
}

/// A move in progress.
#[derive(Debug)]
pub struct Relocation<S: Storage> {
    future: Box<PartitionLog<S>>,
    /// Number of truncations of the current log that the copy has followed.
    truncations: u64,
    /// An error in records that were read without the log's lock, and the number of truncations at the
    /// time when they were selected.
    doubt: Option<Box<(u64, BatchError)>>,
}

/// Records to copy, selected under the log's lock and read without it.
#[derive(Debug)]
pub struct CopyJob<S: Storage> {
    range: Option<Range<S::File>>,
    truncations: u64,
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

    /// Whether it reached the end of the log when it was created.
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
        source.refuse_if_failed().map_err(RelocateError::Source)?;
        if source.new {
            // A future log without a current one counts as complete, so the current one must be
            // durable first.
            source.flush().map_err(RelocateError::Source)?;
        }
        let start = source.first_batch().map_err(from_source)?;
        let dir = parent.join(future_dir_name(&source.partition, unique));
        let (partition, id) = (source.partition.clone(), source.topic_id);
        let config = Arc::clone(&source.config);
        let future = PartitionLog::create_in(storage, dir, partition, id, start, config, now);
        let future = future.map_err(|error| RelocateError::Target(error.into_io().into()))?;
        Ok(Self { future: Box::new(future), truncations: source.truncations, doubt: None })
    }

    /// Resumes a move after a restart. The future log is truncated to where the leader epochs say
    /// that both logs are equal (KIP-101), because the current log may have lost its end and got
    /// other records.
    ///
    /// # Errors
    /// The future log cannot be written.
    pub fn resume(
        future: PartitionLog<S>,
        source: &PartitionLog<S>,
    ) -> Result<Self, RelocateError> {
        // The current log may have been truncated in any way; the first `plan` checks the rest.
        let truncations = source.truncations.wrapping_sub(1);
        let mut relocation = Self { future: Box::new(future), truncations, doubt: None };
        relocation.cut_back(source)?;
        Ok(relocation)
    }

    fn cut_back(&mut self, source: &PartitionLog<S>) -> Result<(), RelocateError> {
        let future = &mut *self.future;
        while let Some(latest) = future.latest_epoch() {
            // If the current log lacks that epoch, both agree at most on an earlier one (KIP-279).
            let known = source.end_offset_for_epoch(latest).and_then(|known| {
                Some(known.end_offset.min(future.end_offset_for_epoch(known.epoch)?.end_offset))
            });
            let common = known.unwrap_or(Offset::ZERO).min(source.end).max(future.log_start);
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

    /// Follows truncations of the current log, which happen if a follower has diverged from its
    /// leader.
    fn follow_truncations(
        &mut self,
        source: &mut PartitionLog<S>,
        now: WallTime,
    ) -> Result<(), RelocateError> {
        if self.truncations == source.truncations {
            return Ok(());
        }
        self.cut_back(source)?;
        // The log may have been restarted before the first copied record, or without records that
        // have an epoch.
        if source.log_start < self.future.log_start || source.end < self.future.end {
            let start = source.first_batch().map_err(from_source)?;
            self.future.truncate_fully(start, now).map_err(RelocateError::Target)?;
        }
        self.truncations = source.truncations;
        Ok(())
    }

    /// The future log.
    pub fn future(&self) -> &PartitionLog<S> {
        &self.future
    }

    /// The future log, after the move was cancelled.
    pub fn into_future(self) -> PartitionLog<S> {
        *self.future
    }

    /// Selects the next records to copy, at most `max_bytes` but at least one batch. Called under
    /// the lock of `source`. If retention has deleted all copied records, the future log is
    /// restarted.
    ///
    /// # Errors
    /// One of the logs cannot be used.
    pub fn plan(
        &mut self,
        source: &mut PartitionLog<S>,
        max_bytes: usize,
        now: WallTime,
    ) -> Result<CopyJob<S>, RelocateError> {
        source.refuse_if_failed().map_err(RelocateError::Source)?;
        self.future.set_config(Arc::clone(&source.config));
        self.follow_truncations(source, now)?;
        if let Some((truncations, error)) = self.doubt.take().map(|doubt| *doubt)
            && truncations == source.truncations
        {
            return Err(RelocateError::Source(source.damaged_at(self.future.end, error)));
        }
        if self.future.end < source.log_start {
            let start = source.first_batch().map_err(from_source)?;
            if self.future.end < start {
                self.future.truncate_fully(start, now).map_err(RelocateError::Target)?;
            }
        }
        let range = source.plan(
            self.future.end.max(source.log_start),
            max_bytes,
            source.end,
            true,
            &mut Window::default(),
        );
        let range = range.map_err(from_source)?;
        let reaches_end = range.as_ref().is_none_or(|range| source.end <= range.next_offset);
        let (truncations, start) = (source.truncations, source.log_start);
        Ok(CopyJob { range, truncations, start, reaches_end })
    }

    /// Appends the records of a job. If the log was truncated meanwhile, they may be invalid; the
    /// next [`Relocation::plan`] detects that and selects the right ones, or fails.
    ///
    /// # Errors
    /// The future log cannot be written.
    pub fn append(
        &mut self,
        job: &CopyJob<S>,
        records: Bytes,
        now: WallTime,
    ) -> Result<(), RelocateError> {
        match self.future.append_given(records, now) {
            Ok(_) => self.follow_start(job.start),
            Err(AppendError::Batch(error)) => {
                self.doubt = Some(Box::new((job.truncations, error)));
                Ok(())
            }
            Err(AppendError::UnexpectedOffset { first, .. }) => {
                let error = BatchError::BaseOffset(first.to_wire());
                self.doubt = Some(Box::new((job.truncations, error)));
                Ok(())
            }
            Err(error) => Err(RelocateError::Target(append_failed(error))),
        }
    }

    fn follow_start(&mut self, start: Offset) -> Result<(), RelocateError> {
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

    /// Copies the remaining records, makes them durable and switches the logs: afterwards `source`
    /// is the new log. Called under the lock of `source`, once few records are left. Returns the
    /// path of the old directory, which the caller must remove.
    ///
    /// # Errors
    /// The move failed, and `source` is unchanged. If the disk failed between two renames, `source`
    /// rejects all changes. After a [`Shortage`] the call can be repeated.
    pub fn take_over(
        mut self,
        source: &mut PartitionLog<S>,
        unique: Uuid,
        now: WallTime,
    ) -> Result<PathBuf, (Self, RelocateError)> {
        match self.exchange(source, unique, now) {
            Ok(path) => Ok(path),
            Err(error) => Err((self, error)),
        }
    }

    fn exchange(
        &mut self,
        source: &mut PartitionLog<S>,
        unique: Uuid,
        now: WallTime,
    ) -> Result<PathBuf, RelocateError> {
        self.follow_truncations(source, now)?;
        while !self.is_caught_up(source) {
            // Planning makes progress too, if all remaining records have been deleted.
            let before = self.future.end;
            let job = self.plan(source, COPY_MAX, now)?;
            let records = job.read().map_err(from_source)?;
            self.append(&job, records, now)?;
            // The next `plan` reports damaged records.
            assert!(before < self.future.end || self.doubt.is_some(), "a copy makes progress");
        }
        self.follow_start(source.log_start)?;
        assert!(self.future.end == source.end, "the future log is complete");
        // Copy what cannot be derived from the batches: expired producers, and epochs without
        // records.
        self.future.producers = source.producers.clone();
        self.future.epochs = source.epochs.clone();
        self.future.epochs.set_changed(true);
        self.future.requested_start = source.requested_start.min(self.future.log_start);
        self.flush()?;
        self.switch(source, unique)
    }

    /// Renames both directories, and swaps the logs.
    fn switch(
        &mut self,
        source: &mut PartitionLog<S>,
        unique: Uuid,
    ) -> Result<PathBuf, RelocateError> {
        let of_target = |error| RelocateError::Target(LogError::Disk(error));
        let (current, future) = (source.home.dir.clone(), self.future.home.dir.clone());
        let target = future.with_file_name(source.partition.to_string());
        if if_exists(self.future.home.storage.list(&target)).map_err(of_target)?.is_some() {
            return Err(of_target(io::ErrorKind::AlreadyExists.into()));
        }
        source.vacate().map_err(disk_of_source)?;
        let deleted = current.with_file_name(deleted_dir_name(&source.partition, unique));
        // The old name must be gone durably, so that there are never two current logs.
        source.rename_dir(deleted.clone()).and_then(|()| source.sync_own_name()).map_err(
            |error| {
                source.restore_name(&current);
                disk_of_source(error)
            },
        )?;
        let renamed = self.future.rename_dir(target);
        match renamed.and_then(|()| self.future.sync_own_name()) {
            Ok(()) => {}
            // The next start would complete the move too, and the next flush syncs the name.
            Err(error) if self.future.home.dir != future && Shortage::of(&error).is_some() => {}
            Err(error) => {
                self.future.restore_name(&future);
                match self.future.home.dir == future {
                    true => source.restore_name(&current),
                    // The partition has no usable directory until the next start.
                    false => source.condition.fail(),
                }
                return Err(of_target(error));
            }
        }
        std::mem::swap(&mut *self.future, source);
        // The old directory was renamed, and must not be written to any more.
        self.future.condition.fail();
        Ok(deleted)
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Makes a future log the current one, if the partition has no other: a crash came between the
    /// two renames of a move.
    ///
    /// # Errors
    /// The disk failed.
    pub fn promote(&mut self) -> io::Result<()> {
        let target = self.home.dir.with_file_name(self.partition.to_string());
        self.rename_dir(target)?;
        // After a shortage the next flush syncs the name.
        unless_shortage(self.sync_own_name()).map(drop)
    }

    /// Renames the directory. No record becomes durable before the new name is.
    fn rename_dir(&mut self, to: PathBuf) -> io::Result<()> {
        self.home.storage.rename(&self.home.dir, &to)?;
        (self.home.dir, self.new) = (to, true);
        Ok(())
    }

    fn sync_own_name(&mut self) -> io::Result<()> {
        let parent = self.home.dir.parent().unwrap_or_else(|| Path::new("."));
        let synced = sync_names(&*self.home.storage, parent);
        synced.inspect_err(|error| self.condition.fail_unless_shortage(error))
    }

    /// Undoes [`PartitionLog::rename_dir`]; the log fails if that is not possible.
    fn restore_name(&mut self, name: &Path) {
        if self.home.dir != name {
            let renamed = self.rename_dir(name.to_owned());
            if renamed.and_then(|()| unless_shortage(self.sync_own_name())).is_err() {
                self.condition.fail();
            }
        }
    }

    /// Makes sure that the directory has the partition's name, durably. A failed [`Relocation::take_over`] may have left
    /// it as `-delete`, which a start removes, so the future log must be kept until this has succeeded.
    ///
    /// # Errors
    /// The disk failed, or there is a [`Shortage`].
    pub fn secure_name(&mut self) -> io::Result<()> {
        if self.home.dir.to_string_lossy().ends_with(DELETE_DIR_SUFFIX) {
            self.rename_dir(self.home.dir.with_file_name(self.partition.to_string()))?;
        }
        if self.new { self.sync_own_name() } else { Ok(()) }
    }

    fn damaged_at(&mut self, offset: Offset, source: BatchError) -> LogError {
        let placed = self.locate(offset, &mut Window::default()).ok().flatten();
        let position = placed.map_or(0, |(_, placed)| placed.position);
        let index = placed.map_or_else(|| self.segment_of(offset), |(index, _)| index);
        let segment = self.segments.get(index).map_or(offset, Segment::base);
        LogError::Read(ReadError::Corrupt { segment, position, source })
    }

    // The log start may be in the middle of a batch, which is copied as a whole.
    fn first_batch(&mut self) -> Result<Offset, ReadError> {
        let start = self.log_start;
        let first = self.locate(start, &mut Window::default())?;
        Ok(first.map_or(start, |(_, placed)| placed.header.base_offset.min(start)))
    }
}

/// Name of the directory of a future log, as in Kafka.
pub fn future_dir_name(partition: &TopicPartition, unique: Uuid) -> String {
    format!("{partition}.{}{FUTURE_DIR_SUFFIX}", hex(unique))
}

fn from_source(error: ReadError) -> RelocateError {
    RelocateError::Source(error.into())
}

fn disk_of_source(error: io::Error) -> RelocateError {
    RelocateError::Source(LogError::Disk(error))
}

fn append_failed(error: AppendError) -> LogError {
    match error {
        AppendError::Failed => LogError::Failed,
        AppendError::Disk { source, .. } | AppendError::NoSpace { source, .. } => {
            LogError::Disk(source)
        }
        other => LogError::Disk(io::Error::other(other)),
    }
}

/// Most bytes to copy at once while the log is locked.
const COPY_MAX: usize = 1 << 20;
