//! Partition housekeeping: config changes, open files, retention and deletion.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_log::{DeletedFiles, PartitionLog, PendingSegmentDeletion, Priority, Shortage, Storage};
use ottla_types::{MonoTime, Offset, WallTime};

use super::{Durability, FileState, Partition, PartitionConfig, PartitionInner};
use crate::directory::FileOwner;

/// A partition's statistics, for tools and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionStats {
    /// The log start offset.
    pub log_start: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// The high watermark as known to this replica.
    pub high_watermark: Offset,
    /// Total size of all segments.
    pub bytes: u64,
    /// Number of segments.
    pub segments: usize,
    /// Number of delayed Produce requests.
    pub waiting_produce: usize,
    /// Number of delayed Fetch requests.
    pub waiting_fetch: usize,
    /// Number of producers with tracked sequence numbers.
    pub producers: usize,
    /// Whether this broker is the leader.
    pub is_leader: bool,
    /// Whether a transaction is open.
    pub has_open_transaction: bool,
    /// Number of committed records hidden from `read_committed` readers by open transactions.
    pub unstable: u64,
    /// Log size as a percentage of `retention.bytes`.
    pub retention_percent: u64,
    /// Number of committed records by which this follower lags its leader.
    pub lag: u64,
    /// Whether compaction has failed.
    pub uncleanable: bool,
    /// Whether the log has failed.
    pub failed: bool,
}

fn retention_percent<S: Storage>(log: &PartitionLog<S>) -> u64 {
    let size = log.size_bytes() as u64;
    log.config()
        .retention_bytes
        .and_then(|limit| size.saturating_mul(100).checked_div(limit))
        .unwrap_or(0)
}

impl<S: Storage> Partition<S> {
    pub(crate) fn set_config(self: &Arc<Self>, config: Arc<PartitionConfig>) {
        let mut state = self.state.lock();
        self.config.store(config.clone());
        let PartitionInner { replica: Some(replica), waiting, .. } = &mut *state else { return };
        replica.log_mut().set_tiering(config.tiering.map(|it| it.local));
        replica.log_mut().set_first_own_epoch(config.first_own_epoch());
        // Followers must learn if that has moved the log start offset.
        waiting.replicas.mark_changed();
        let changes = replica.set_settings(config.commit_settings(), config.log.clone());
        self.notify_waiters(waiting, &changes);
        let due = replica.must_sync_immediately();
        drop(state);
        if due {
            self.sync_soon();
        }
    }

    /// Adds a log with unsynced records to the open-files list, because `flush.ms` is checked only for that list.
    pub(crate) fn track_flush_age(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let dirty = state.log().is_some_and(|log| log.flushed_to() < log.end_offset());
        let must_register = dirty && state.files == FileState::Closed;
        if must_register {
            state.files = FileState::Idle;
            drop(state);
            self.directory.load().open_files().add(self.clone());
        }
    }

    /// Removes the state of idle producers, and returns their number.
    pub(crate) fn expire_producers(&self, now: WallTime) -> usize {
        self.state.lock().healthy_log().map_or(0, |log| log.expire_producers(now))
    }

    /// Applies retention: advances the log start offset past the expired segments.
    pub(crate) fn advance_start_past_expired(
        &self,
        now: WallTime,
    ) -> Option<PendingSegmentDeletion> {
        let mut state = self.state.lock();
        let high_watermark = self.high_watermark();
        let log = state.healthy_log()?;
        let expiry = log.expire(now, high_watermark).unwrap_or_else(|error| {
            self.handle_log_error(&mut state, &error);
            None
        });
        if expiry.is_some() {
            state.waiting.replicas.mark_changed();
        }
        expiry
    }

    /// Removes expired segments; their files are renamed, and deleted after `file.delete.delay.ms`.
    pub(crate) fn delete_expired(&self, expiry: PendingSegmentDeletion) -> Option<DeletedFiles<S>> {
        let mut state = self.state.lock();
        let log = state.healthy_log()?;
        log.delete_expired(expiry).unwrap_or_else(|error| {
            self.handle_log_error(&mut state, &error);
            None
        })
    }

    /// Removes expired segments immediately, which needs no free space. Returns their count and total size.
    pub(crate) fn purge_expired(&self, now: WallTime) -> (usize, u64) {
        let mut count = 0;
        let mut bytes = 0;
        loop {
            // Each segment requires a sync, so release the lock in between.
            let mut state = self.state.lock();
            let high_watermark = self.high_watermark();
            let purged = state.healthy_log().map(|log| log.purge_expired(now, high_watermark, 1));
            match purged {
                Some(Ok(purged)) if !purged.is_empty() => {
                    count += purged.len();
                    bytes += purged.iter().map(|segment| segment.bytes).sum::<u64>();
                    state.waiting.replicas.mark_changed();
                    continue;
                }
                Some(Err(error)) => {
                    // Release reserved space, which the next attempt may need to create an empty segment.
                    self.release_reserve_for(&error, Priority::Housekeeping, 0);
                    self.handle_log_error(&mut state, &error);
                }
                Some(Ok(_)) | None => {}
            }
            return (count, bytes);
        }
    }

    /// The topic's `min.insync.replicas`.
    pub fn min_insync_replicas(&self) -> usize {
        self.config.load().min_insync_replicas
    }

    /// The topic's `file.delete.delay.ms`.
    pub(crate) fn file_delete_delay(&self) -> Duration {
        self.config.load().file_delete_delay
    }

    /// Requests a sync if there are unsynced records.
    pub(crate) fn sync_soon(self: &Arc<Self>) {
        let unsynced = |log: &mut PartitionLog<S>| log.flushed_to() < log.end_offset();
        let dirty = self.state.lock().healthy_log().is_some_and(unsynced);
        if dirty {
            self.request_flush(false);
        }
    }

    /// Requests a sync of everything that a resource shortage has left unsynced.
    pub(crate) fn retry_sync(self: &Arc<Self>) {
        self.must_sync_files.store(true, Ordering::Release);
        self.request_flush(true);
    }

    /// The log start offset, or `None` once the partition is deleted.
    pub(crate) fn log_start_offset(&self) -> Option<Offset> {
        self.with_replica(|replica| replica.log().log_start_offset())
    }

    /// Statistics for tools and metrics.
    pub fn stats(&self) -> PartitionStats {
        let Ok(mut state) = self.lock_unless_hung() else {
            return PartitionStats { failed: true, ..PartitionStats::default() };
        };
        let (waiting_produce, waiting_fetch) = state.waiting.waiter_counts();
        let Some(replica) = &mut state.replica else { return PartitionStats::default() };

        let is_leader = replica.leader().is_some();
        let high_watermark = replica.high_watermark();
        let lag = replica.role().lag();
        let log = replica.log_mut();
        let unstable = match log.first_unstable_offset(high_watermark) {
            Some(first) if is_leader => high_watermark.0.saturating_sub(first.0),
            _ => 0,
        };

        PartitionStats {
            log_start: log.log_start_offset(),
            log_end: log.end_offset(),
            high_watermark,
            bytes: log.size_bytes() as u64,
            segments: log.segment_count(),
            waiting_produce,
            waiting_fetch,
            producers: log.producer_count(),
            has_open_transaction: log.first_open_transaction().is_some(),
            is_leader,
            unstable,
            retention_percent: retention_percent(log),
            lag,
            uncleanable: self.is_uncleanable(),
            failed: log.is_failed(),
        }
    }

    /// Syncs and closes the log for a clean shutdown, and returns whether that succeeded. On a full disk it only syncs:
    /// the indexes and snapshots of many partitions would exhaust the reserve, and the next startup can do without
    /// them.
    pub(crate) fn close(&self) -> bool {
        if self.directory.load().shortage() == Some(Shortage::Space) {
            self.sync_files();
            self.state.lock().waiting.wake_all();
            return false;
        }
        let mut state = self.state.lock();
        let PartitionInner { replica: Some(replica), waiting, .. } = &mut *state else {
            return true;
        };
        let closed = self.directory.load().with_reserve(Priority::Housekeeping, || replica.close());
        if let Ok(changes) = &closed {
            self.notify_waiters(waiting, changes);
        }
        waiting.wake_all();
        match closed {
            Ok(_) => true,
            Err(error) => {
                drop(state);
                tracing::error!(partition = %self.topic_partition, %error, "failed to close the log");
                false
            }
        }
    }

    /// Takes the partition out of service. Returns the path of its directory, which no background job uses any longer.
    pub(crate) fn take_out_of_service(&self) -> Option<PathBuf> {
        let mut state = self.state.lock();
        let mut log = state.replica.take()?.into_log();
        self.directory.load().partition_count.fetch_sub(1, Ordering::Relaxed);
        state.waiting.wake_all();
        drop(state);
        if let Err(error) = log.revoke_jobs() {
            self.directory.load().report_error(&error);
        }
        Some(log.dir().to_owned())
    }

    /// Calls `f` with the log. Returns `None` once the partition is deleted.
    pub fn with_log<T>(&self, f: impl FnOnce(&mut PartitionLog<S>) -> T) -> Option<T> {
        self.state.lock().log_mut().map(f)
    }

    /// Like [`Self::with_log`], but also returns `None` if the log directory is hung.
    pub fn with_log_unless_hung<T>(&self, f: impl FnOnce(&mut PartitionLog<S>) -> T) -> Option<T> {
        let mut state = self.lock_unless_hung().ok()?;
        if self.is_hung() {
            return None;
        }
        state.log_mut().map(f)
    }
}

impl<S: Storage> FileOwner for Partition<S> {
    fn sync_if_old(self: Arc<Self>, now: MonoTime) {
        let config = self.config.load();
        if config.durability == Durability::Fsync && config.flush_age.is_none() {
            return;
        }

        let Ok(mut state) = self.lock_for_read() else { return };
        let Some(log) = state.healthy_log() else { return };
        if log.flushed_to() < log.active_segment_base() {
            // Until then, a closed segment stays open, is not scrubbed, and is reread after a crash.
            drop(state);
            return self.request_flush(false);
        }

        let Some(age) = config.flush_age else { return };
        if log.flushed_to() == log.end_offset() {
            state.flush_age_start = now;
        } else if age <= now.since(state.flush_age_start) {
            state.flush_age_start = now;
            drop(state);
            self.request_flush(false);
        }
    }

    fn sync_files(&self) {
        crate::flusher::SyncTarget::flush(self);
    }

    fn close_idle_files(self: Arc<Self>) -> bool {
        let mut state = self.state.lock();
        if state.files == FileState::Used {
            state.files = FileState::Idle;
            return false;
        }
        drop(state);
        self.close_files()
    }

    fn close_files(self: Arc<Self>) -> bool {
        let mut state = self.state.lock();
        let config = self.config.load();
        let sync_required = config.durability == Durability::Fsync || config.flush_age.is_some();
        let Some(log) = state.healthy_log() else { return true };

        if sync_required && log.flushed_to() < log.end_offset() {
            return false;
        }
        if !log.is_synced_in_segments() || log.flushed_to() < log.active_segment_base() {
            drop(state);
            self.must_sync_files.store(true, Ordering::Release);
            self.request_flush(false);
            return false;
        }

        match log.release_files() {
            Ok(()) => {
                state.files = FileState::Closed;
                state.waiting.shrink();
                true
            }
            // The file stays open until its indexes can be written.
            Err(error) if Shortage::of(&error).is_some() => false,
            Err(error) => {
                self.handle_log_error(&mut state, &error);
                false
            }
        }
    }
}
