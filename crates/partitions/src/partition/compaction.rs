//! Compaction of one partition: its state, and the steps that need the partition's lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ottla_log::{
    Cleanable, CleanedSegments, CompactionError, CompactionJob, DeletedFiles, LogError, Storage,
};
use ottla_types::{Offset, WallTime};

use super::Partition;

/// The cleaner's state for a partition.
#[derive(Debug)]
pub(super) struct CompactionState {
    /// Offset up to which the log is compacted; [`NEVER_CLEANED`] before the first pass.
    cleaned_to: AtomicU64,
    /// Whether a thread is compacting the partition.
    busy: AtomicBool,
    /// Whether compaction failed. It is not retried until the next restart.
    uncleanable: AtomicBool,
    /// Whether compaction is paused because the log is being copied to another directory.
    paused: AtomicBool,
}

const NEVER_CLEANED: u64 = u64::MAX;

impl Default for CompactionState {
    fn default() -> Self {
        let (busy, uncleanable, paused) = Default::default();
        Self { cleaned_to: AtomicU64::new(NEVER_CLEANED), busy, uncleanable, paused }
    }
}

/// A partition that the current thread has claimed for compaction. It is marked as uncleanable if the thread panics.
#[derive(Debug)]
pub(crate) struct CompactionClaim<S: Storage>(Arc<Partition<S>>);

impl<S: Storage> std::ops::Deref for CompactionClaim<S> {
    type Target = Arc<Partition<S>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<S: Storage> Drop for CompactionClaim<S> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.set_uncleanable(true);
        }
        self.0.compaction.busy.store(false, Ordering::Release);
    }
}

impl<S: Storage> Partition<S> {
    /// Offset up to which the log is compacted.
    pub(crate) fn cleaned_offset(&self) -> Option<Offset> {
        let offset = self.compaction.cleaned_to.load(Ordering::Acquire);
        (offset != NEVER_CLEANED).then_some(Offset(offset))
    }

    /// Stores the offset up to which a pass has compacted the log, unless a truncation or move has aborted the pass.
    pub(crate) fn record_cleaned_offset(&self, job: &CompactionJob<S>) {
        let state = self.state.lock();
        if state.log().is_some_and(|log| log.is_compacting()) {
            self.set_cleaned_offset(job.cleaned_to());
        }
    }

    pub(crate) fn set_cleaned_offset(&self, offset: Offset) {
        self.compaction.cleaned_to.store(offset.0, Ordering::Release);
    }

    /// Lowers the compacted offset to `end` after a truncation, because the replacement records are not compacted yet.
    pub(super) fn lower_cleaned_offset(&self, end: Offset) {
        if self.cleaned_offset().is_some_and(|cleaned| end < cleaned) {
            self.set_cleaned_offset(end);
        }
    }

    /// Whether compaction may have removed values because of records from `offset` on. The cleaned offset alone would
    /// miss an unfinished pass.
    pub(crate) fn may_be_compacted_beyond(&self, offset: Offset) -> bool {
        self.is_or_was_compacted()
            && offset < self.high_watermark().max(self.cleaned_offset().unwrap_or_default())
    }

    /// The extra space that a pass may use on a nearly full disk.
    pub(crate) fn scratch_bytes(&self) -> u64 {
        let directory = self.directory.load();
        if directory.is_symlink_target_full(self.id()) {
            return 0;
        }
        directory.disk_reserve().map_or(0, |reserve| reserve.scratch_bytes())
    }

    /// Whether the disk is too full for an unlimited pass.
    pub fn is_low_on_space(&self) -> bool {
        let directory = self.directory.load();
        directory.is_low_on_space() || directory.is_symlink_target_full(self.id())
    }

    /// Whether the topic is compacted, and the partition's compaction is not running, paused or marked as failed.
    pub(crate) fn may_be_compacted(&self) -> bool {
        self.config.load().log.compact
            && !self.compaction.busy.load(Ordering::Acquire)
            && !self.compaction.paused.load(Ordering::Acquire)
            && !self.is_uncleanable()
    }

    /// Pauses compaction during a move, as Kafka does. Otherwise the future log would keep values that a pass removes
    /// here, and they would reappear once their tombstones expire.
    pub(crate) fn pause_compaction(&self) {
        let mut state = self.state.lock();
        self.compaction.paused.store(true, Ordering::Release);
        state.log_mut().into_iter().for_each(|log| log.abort_compaction());
    }

    pub(crate) fn resume_compaction(&self) {
        self.compaction.paused.store(false, Ordering::Release);
    }

    /// Claims the partition for this thread, unless another thread has claimed it.
    pub(crate) fn claim_for_compaction(self: &Arc<Self>) -> Option<CompactionClaim<S>> {
        let busy = self.compaction.busy.swap(true, Ordering::AcqRel);
        (!busy).then(|| CompactionClaim(self.clone()))
    }

    pub(crate) fn is_being_compacted(&self) -> bool {
        self.compaction.busy.load(Ordering::Acquire)
    }

    pub(crate) fn is_uncleanable(&self) -> bool {
        self.compaction.uncleanable.load(Ordering::Acquire)
    }

    /// Excludes the partition from compaction, or includes it again after a repair.
    pub(crate) fn set_uncleanable(&self, is_uncleanable: bool) {
        self.compaction.uncleanable.store(is_uncleanable, Ordering::Release);
    }

    /// Whether the topic has `cleanup.policy=compact` now, or this log was compacted under an earlier policy.
    pub(crate) fn is_or_was_compacted(&self) -> bool {
        self.config.load().log.compact || self.cleaned_offset().is_some()
    }

    /// The part of the log that can be compacted now. Returns `None` if the log is deleted or has failed.
    pub fn cleanable_range(self: &Arc<Self>, now: WallTime) -> Option<Result<Cleanable, LogError>> {
        let mut state = self.state.lock();
        let high_watermark = self.high_watermark();
        let log = state.healthy_log()?;
        let sealed_unsynced = log.recovery_point() < log.active_segment_base();
        let cleanable = log.cleanable(self.cleaned_offset(), high_watermark, now);
        drop(state);
        if sealed_unsynced {
            // Only synced segments are compacted, so sync the closed segments in time for the next scan.
            self.request_flush(false);
        }
        if let Ok(Cleanable { restarts: true, first_dirty, .. }) = &cleanable {
            let partition = &self.topic_partition;
            let cleaned_to = self.cleaned_offset();
            if !self.config.load().log.delete {
                tracing::warn!(%partition, ?cleaned_to, %first_dirty, "resetting the first dirty offset, because the checkpointed offset is invalid");
            }
            self.set_cleaned_offset(*first_dirty);
        }
        Some(cleanable)
    }

    /// `min.cleanable.dirty.ratio`: the minimum dirty ratio at which the log is compacted.
    pub(crate) fn min_cleanable_dirty_ratio(&self) -> f64 {
        self.config.load().log.cleanable_ratio_min
    }

    /// Starts a pass. Returns `None` if there is nothing left to compact.
    pub(crate) fn prepare_compaction(
        self: &Arc<Self>,
        now: WallTime,
    ) -> Result<Option<CompactionJob<S>>, CompactionError> {
        let Some(cleanable) = self.cleanable_range(now).transpose()? else { return Ok(None) };

        let mut state = self.state.lock();
        if self.compaction.paused.load(Ordering::Acquire) {
            return Ok(None);
        }
        let Some(log) = state.log_mut() else { return Ok(None) };

        Ok(log.prepare_compaction(cleanable, now)?)
    }

    /// Replaces segments with their compacted versions. The old files are deleted after `file.delete.delay.ms`.
    pub(crate) fn complete_compaction(
        &self,
        cleaned: CleanedSegments<S>,
    ) -> Result<DeletedFiles<S>, CompactionError> {
        let mut state = self.state.lock();
        let Some(log) = state.log_mut() else {
            drop(state);
            // The partition is deleted and its directory will be removed, so a failure does not matter.
            let _ = cleaned.discard();
            return Err(CompactionError::Aborted);
        };
        let completed = log.complete_compaction(cleaned);
        if let Err(CompactionError::Log(error)) = &completed {
            self.handle_log_error(&mut state, error);
        }
        completed
    }

    /// Reports a disk error during compaction to the log directory.
    pub(crate) fn report_compaction_error(&self, error: &std::io::Error) {
        self.directory.load().report_partition_error(self, error);
    }
}
