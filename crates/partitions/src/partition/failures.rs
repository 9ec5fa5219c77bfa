//! Handles errors of a partition's log: disk failures and resource shortages. Also recovers a log that failed because
//! of a shortage.

use std::io;
use std::sync::atomic::Ordering;

use ottla_log::{
    AppendError, LogError, OpenError, PartitionLog, Priority, ReadError, Shortage, Storage,
};
use ottla_types::{ErrorCode, Offset, WallTime};

use super::{FileState, Partition, PartitionInner};
use crate::error_code;

impl<S: Storage> Partition<S> {
    /// Takes the log offline, because its directory has failed.
    pub(crate) fn take_offline(&self) {
        self.state.lock().take_offline();
    }

    /// Like [`Self::take_offline`]; returns false if a blocked write holds the lock.
    pub(crate) fn take_offline_unless_stuck(&self) -> bool {
        self.state.lock_unless_stuck().map(|mut state| state.take_offline()).is_some()
    }

    /// Whether the log failed because of a resource shortage, so that [`Partition::recover`] can bring it back online.
    pub(crate) fn needs_recovery(&self) -> bool {
        self.state.lock().needs_recovery
    }

    /// Whether the log rejects all reads and writes. False while that is unknown because the lock is stuck.
    pub fn is_failed(&self) -> bool {
        self.with_replica_unless_stuck(|replica| replica.log().is_failed()).unwrap_or(false)
    }

    /// Handles an error from a modification made through [`Partition::with_log`].
    pub(crate) fn report_failure(&self, error: &LogError) {
        self.handle_log_error(&mut self.state.lock(), error);
    }

    pub(super) fn handle_log_error(&self, state: &mut PartitionInner<S>, error: &LogError) {
        if let LogError::Disk(source) = error {
            self.handle_disk_error(state, source);
        }
    }

    /// Reports a write error to the log directory. If the log has failed, waiting requests complete with an error.
    pub(super) fn handle_disk_error(&self, state: &mut PartitionInner<S>, error: &io::Error) {
        let partition = &self.topic_partition;
        let directory = self.directory.load();
        let failed = state.log().is_some_and(|log| log.is_failed());
        match (Shortage::of(error), failed) {
            (None, _) => tracing::error!(%partition, %error, "the log failed"),
            (Some(shortage), true) => {
                state.needs_recovery = true;
                tracing::error!(%partition, %error, "out of {shortage} while modifying the log; it is offline until it is recovered");
            }
            (Some(_), false) => {}
        }
        directory.report_partition_error(self, error);
        directory.mark_write_blocked(self.id());
        if failed {
            state.waiting.wake_all();
        }
    }

    /// Reports a disk error to the log directory, and returns the error code for the client.
    pub(super) fn handle_read_error(&self, error: &ReadError) -> ErrorCode {
        if let ReadError::Disk(source) = error {
            self.directory.load().report_error(source);
        }
        error_code::read_error_code(error)
    }

    pub(super) fn handle_append_error(&self, state: &mut PartitionInner<S>, error: &AppendError) {
        match error {
            AppendError::NoSpace { source, .. } => {
                self.directory.load().record_rejected_append();
                self.handle_disk_error(state, source);
            }
            AppendError::Disk { source, .. } => self.handle_disk_error(state, source),
            AppendError::WrongEnd { .. } => {
                state.has_wrong_end = true;
                state.waiting.wake_all();
                tracing::error!(partition = %self.topic_partition, %error, "the log's last batch is corrupt; the replica is repaired if another one is in sync, and otherwise offline until the broker restarts");
            }
            _ => {}
        }
    }

    /// The base offset of the active segment, if the log has failed because its last batch is corrupt.
    pub(crate) fn corrupt_active_segment_offset(&self) -> Option<Offset> {
        let state = self.state.lock();
        let log = state.log()?;
        if state.has_wrong_end { Some(log.active_segment_base()) } else { None }
    }

    /// Whether the disk has space for records. Internal topics may use the reserve.
    pub(super) fn admits_records(&self, is_internal: bool) -> bool {
        let directory = self.directory.load();
        !directory.is_symlink_target_full(self.id())
            && if is_internal {
                directory.admits_internal_records()
            } else {
                directory.admits_records()
            }
    }

    /// The error for an append that is not attempted because the disk is full.
    pub(super) fn disk_full_error(at: Offset) -> AppendError {
        AppendError::NoSpace { at, source: io::ErrorKind::StorageFull.into() }
    }

    /// Releases reserved space for a write that failed on a full disk. Returns whether to retry.
    pub(super) fn release_reserve_for(
        &self,
        error: &(dyn std::error::Error + 'static),
        priority: Priority,
        attempt: u32,
    ) -> bool {
        let directory = self.directory.load();
        Shortage::of(error) == Some(Shortage::Space)
            && !directory.is_symlink_target_full(self.id())
            && directory.disk_reserve().is_some_and(|it| it.release(priority, attempt))
    }

    /// Recovers a log that a resource shortage left partially modified. Returns false if there is nothing to recover,
    /// or if the log directory fails or the partition is deleted in the meantime.
    pub(crate) fn recover(&self, now: WallTime) -> Result<bool, OpenError> {
        let directory = self.directory.load_full();
        let recovered =
            directory.with_reserve(Priority::Housekeeping, || self.recover_failed_log(now));
        let Some(log) = recovered? else { return Ok(false) };

        let mut state = self.state.lock();
        state.truncations += 1;
        let PartitionInner {
            replica: Some(replica),
            waiting,
            files,
            needs_recovery,
            truncating_to,
            ..
        } = &mut *state
        else {
            return Ok(false);
        };
        // Do not bring the log back online if its directory has failed during the recovery.
        if directory.is_failed() {
            return Ok(false);
        }

        let changes = replica.replace_log(log);
        self.lower_cleaned_offset(replica.log().end_offset());

        // A truncation that was prepared for the failed log must lower the checkpoints again.
        replica.cancel_truncation();
        *truncating_to = None;

        *files = FileState::Closed;
        *needs_recovery = false;
        self.high_watermark.store(replica.high_watermark().0, Ordering::Release);
        self.notify_waiters(waiting, &changes);
        waiting.replicas.mark_changed();
        Ok(true)
    }

    /// Recovers the log from its files, without holding the partition's lock. Returns `None` if the log has not failed.
    fn recover_failed_log(&self, now: WallTime) -> Result<Option<PartitionLog<S>>, OpenError> {
        let prepared = self.with_log(|log| log.is_failed().then(|| log.prepare_recovery(now)));
        let Some(unrecovered) = prepared.flatten().transpose()? else { return Ok(None) };
        let (mut log, _) = unrecovered.recover()?;

        // Sync the recovered log, because a follower's next fetch implies that all its records are durable.
        log.flush().map_err(|error| OpenError::Disk {
            path: log.dir().to_owned(),
            source: match error {
                LogError::Disk(source) => source,
                other => io::Error::other(other),
            },
        })?;
        Ok(Some(log))
    }
}

impl<S: Storage> PartitionInner<S> {
    fn take_offline(&mut self) {
        if let Some(log) = self.log_mut() {
            log.fail();
        }
        self.needs_recovery = false;
        self.waiting.wake_all();
    }
}
