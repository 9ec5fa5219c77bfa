//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{FileRange, InlineVec};
use ottla_types::{LeaderEpoch, Offset, TopicPartition, Uuid, WallTime};

use crate::{
    Admission, AppendError, AppendInfo, CleanShutdown, CompactionError, CompactionJob, CopyJob,
    DirectoryError, IndexFile, Journal, JournalAppend, LogDirectory, LogError, OffsetMap,
    PartitionLog, PendingSegmentDeletion, PreparedAppend, ReadError, RelocateError, Relocation,
    ReplaySummary, Storage, SyncPlan, ThrottleFn, TransactionGuard, TransactionalWrite,
    VerificationReport,
};

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `SyncPlan`")]
#[doc(hidden)]
pub use crate::SyncPlan as Pending;

/// Deprecated alias of [`PendingSegmentDeletion`].
#[deprecated(since = "0.1.2", note = "renamed to `PendingSegmentDeletion`")]
#[doc(hidden)]
pub type Expiry = PendingSegmentDeletion;

/// Deprecated alias of [`ThrottleFn`].
#[deprecated(since = "0.1.2", note = "renamed to `ThrottleFn`")]
#[doc(hidden)]
pub type Pace<'a> = ThrottleFn<'a>;

/// Deprecated alias of [`VerificationReport`].
#[deprecated(since = "0.1.2", note = "renamed to `VerificationReport`")]
#[doc(hidden)]
pub type Verified = VerificationReport;

/// Deprecated alias of [`JournalAppend`].
#[deprecated(since = "0.1.2", note = "renamed to `JournalAppend`")]
pub type Share<F> = JournalAppend<F>;

/// Deprecated alias of [`ReplaySummary`].
#[deprecated(since = "0.1.2", note = "renamed to `ReplaySummary`")]
pub type Folded = ReplaySummary;

impl<S: Storage> CompactionJob<S> {
    /// Deprecated alias of [`Self::build_offset_map`].
    #[deprecated(since = "0.1.2", note = "renamed to `build_offset_map`")]
    pub fn index(
        &mut self,
        map: &mut OffsetMap,
        pace: ThrottleFn<'_>,
    ) -> Result<(), CompactionError> {
        self.build_offset_map(map, pace)
    }
}

impl<S: Storage> LogDirectory<S> {
    /// Deprecated alias of [`Self::replay_summary`].
    #[deprecated(since = "0.1.2", note = "renamed to `replay_summary`")]
    pub fn folded(&self) -> Option<ReplaySummary> {
        self.replay_summary()
    }

    /// Deprecated alias of [`Self::take_clean_shutdown_marker`].
    #[deprecated(since = "0.1.2", note = "renamed to `take_clean_shutdown_marker`")]
    pub fn take_clean_mark(&self) -> Result<Option<CleanShutdown>, DirectoryError> {
        self.take_clean_shutdown_marker()
    }

    /// Deprecated alias of [`Self::write_clean_shutdown_marker`].
    #[deprecated(since = "0.1.2", note = "renamed to `write_clean_shutdown_marker`")]
    pub fn write_clean_mark(&self, mark: CleanShutdown) -> Result<(), DirectoryError> {
        self.write_clean_shutdown_marker(mark)
    }

    /// Deprecated alias of [`Self::rename_to_stray`].
    #[deprecated(since = "0.1.2", note = "renamed to `rename_to_stray`")]
    pub fn set_stray(
        &self,
        partition: &TopicPartition,
        from: &Path,
        unique: Uuid,
    ) -> Result<PathBuf, DirectoryError> {
        self.rename_to_stray(partition, from, unique)
    }
}

impl<S: Storage> Journal<S> {
    /// Deprecated alias of [`Self::disable_file_reuse`].
    #[deprecated(since = "0.1.2", note = "renamed to `disable_file_reuse`")]
    pub fn keep(&self) {
        self.disable_file_reuse()
    }

    /// Syncs the segments in `dir` that have journal entries, and removes their journal markers.
    ///
    /// # Errors
    /// The disk failed.
    #[deprecated(
        since = "0.1.2",
        note = "no longer needed: a log invalidates its own journal entries"
    )]
    pub fn leave(&self, dir: &Path) -> io::Result<()> {
        self.end_all_incarnations(dir)
    }

    /// The same as [`Journal::leave`].
    ///
    /// # Errors
    /// The disk failed.
    #[deprecated(
        since = "0.1.2",
        note = "no longer needed: a log invalidates its own journal entries"
    )]
    pub fn forget(&self, dir: &Path) -> io::Result<()> {
        self.end_all_incarnations(dir)
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Deprecated alias of [`Self::append_batches`].
    #[deprecated(since = "0.1.2", note = "renamed to `append_batches`")]
    pub fn append_run(
        &mut self,
        run: &[PreparedAppend],
        epoch: LeaderEpoch,
        now: WallTime,
    ) -> InlineVec<Result<AppendInfo, AppendError>> {
        self.append_batches(run, epoch, now)
    }

    /// Deprecated alias of [`Self::start_transaction_verification`].
    #[deprecated(since = "0.1.2", note = "renamed to `start_transaction_verification`")]
    pub fn ask_transaction(
        &mut self,
        write: TransactionalWrite,
        bumps_epochs: bool,
        now: WallTime,
    ) -> Result<Option<TransactionGuard>, AppendError> {
        self.start_transaction_verification(write, bumps_epochs, now)
    }

    /// Deprecated alias of [`Self::release_files`].
    #[deprecated(since = "0.1.2", note = "renamed to `release_files`")]
    pub fn release(&mut self) -> Result<(), LogError> {
        self.release_files()
    }

    /// Deprecated alias of [`Self::append_with_offsets`].
    #[deprecated(since = "0.1.2", note = "renamed to `append_with_offsets`")]
    pub fn append_given(
        &mut self,
        records: Bytes,
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.append_with_offsets(records, now)
    }

    /// Deprecated alias of [`Self::prepare_journal_append`].
    #[deprecated(since = "0.1.2", note = "renamed to `prepare_journal_append`")]
    pub fn prepare_share(&mut self, journal: &Arc<Journal<S>>, max_bytes: usize) -> SyncPlan<S> {
        self.prepare_journal_append(journal, max_bytes)
    }

    /// Deprecated alias of [`Self::is_synced_in_segments`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_synced_in_segments`")]
    pub fn is_settled(&self) -> bool {
        self.is_synced_in_segments()
    }

    /// Deprecated alias of [`Self::complete_journal_append`].
    #[deprecated(since = "0.1.2", note = "renamed to `complete_journal_append`")]
    pub fn complete_share(&mut self, share: &JournalAppend<S::File>) -> Result<Offset, LogError> {
        self.complete_journal_append(share)
    }

    /// Deprecated alias of [`Self::revoke_jobs`].
    #[deprecated(since = "0.1.2", note = "renamed to `revoke_jobs`")]
    pub fn vacate(&mut self) -> io::Result<()> {
        self.revoke_jobs()
    }

    /// Deprecated alias of [`Self::range_to_prefetch`].
    #[deprecated(since = "0.1.2", note = "renamed to `range_to_prefetch`")]
    pub fn far_range(
        &mut self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Option<FileRange>, ReadError> {
        self.range_to_prefetch(from, max_bytes)
    }

    /// Deprecated alias of [`Self::rebuild_leader_epochs`].
    #[deprecated(since = "0.1.2", note = "renamed to `rebuild_leader_epochs`")]
    pub fn recount_epochs(&mut self) -> Result<(), LogError> {
        self.rebuild_leader_epochs()
    }

    /// Deprecated alias of [`Self::rebuild_indexes`].
    #[deprecated(since = "0.1.2", note = "renamed to `rebuild_indexes`")]
    pub fn mend_indexes(&mut self, verified: &VerificationReport) -> Result<usize, LogError> {
        self.rebuild_indexes(verified)
    }
}

impl<S: Storage> Relocation<S> {
    /// Deprecated alias of [`Self::prepare_copy`].
    #[deprecated(since = "0.1.2", note = "renamed to `prepare_copy`")]
    pub fn plan(
        &mut self,
        source: &mut PartitionLog<S>,
        max_bytes: usize,
        now: WallTime,
    ) -> Result<CopyJob<S>, RelocateError> {
        self.prepare_copy(source, max_bytes, now)
    }

    /// Deprecated alias of [`Self::replace_current_log`].
    #[deprecated(since = "0.1.2", note = "renamed to `replace_current_log`")]
    pub fn take_over(
        self,
        source: &mut PartitionLog<S>,
        unique: Uuid,
        now: WallTime,
    ) -> Result<PathBuf, (Self, RelocateError)> {
        self.replace_current_log(source, unique, now)
    }
}

impl PreparedAppend {
    /// Deprecated alias of [`Self::with_admission`].
    #[deprecated(since = "0.1.2", note = "renamed to `with_admission`")]
    #[must_use]
    pub fn admitted(self, admission: Admission) -> Self {
        self.with_admission(admission)
    }
}

impl IndexFile {
    /// Deprecated alias of [`Self::from_bytes`].
    #[deprecated(since = "0.1.2", note = "renamed to `from_bytes`")]
    pub fn read(content: Vec<u8>) -> Self {
        Self::from_bytes(content)
    }
}
