//! The log of one partition.
//!
//! The caller guards the log with a lock. Slow work, such as a flush, is returned as a job that runs without that lock.
//! The log has no thread or timer, and keeps no file open while it is idle. The high watermark is passed as an argument
//! where it is needed.

mod append;
mod close;
mod compact;
mod create;
mod export;
mod flush;
mod follower;
mod group_commit;
mod health;
mod mirror;
mod read;
mod relocate;
mod restart;
mod retention;
mod scrub;
mod tiering;
mod timestamp_lookup;
mod truncate;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use ottla_types::{LeaderEpoch, Offset, TopicId, TopicPartition, Uuid, WallTime};

use crate::checkpoint::render_topic_id;
use crate::compact::JobControl;
use crate::config::LogConfig;
use crate::epochs::{EpochEnd, LeaderEpochs};
use crate::error::{LogError, OpenError};
use crate::format::{DELETE_DIR_SUFFIX, EPOCHS_FILE, PARTITION_METADATA_FILE};
use crate::lease::Lease;
use crate::producer::{ProducerStateManager, ProducerView};
use crate::recovery::{OpenInfo, UnrecoveredLog};
use crate::segment::{LogLocation, Segment};
use crate::storage::{Storage, sync_dir_entries};

pub use append::AppendInfo;
pub(crate) use append::read_marker;
pub(crate) use create::shows_prior_use;
pub use export::{ExportJob, ExportedSegment, SegmentIndexes};
use flush::FlushWork;
pub(crate) use flush::sync_if_exists;
pub use flush::{BulkFlush, FlushJob, PrefixSyncJob};
use group_commit::JournalState;
pub use group_commit::SyncPlan;
use health::LogHealth;
pub use mirror::NO_OWN_EPOCH;
pub use read::FetchSlice;
use read::ReadCursors;
pub use relocate::{CopyJob, RelocateError, Relocation, future_dir_name};
pub use restart::RestartState;
pub use retention::{DeletedFiles, Expired, ExpiryReason, PendingSegmentDeletion};
pub use scrub::ScrubJob;
use tiering::Tiering;
pub use tiering::{ClosedSegment, LocalRetention};
use timestamp_lookup::TimestampBounds;
pub use timestamp_lookup::TimestampedOffset;

/// The log of one partition, after recovery.
///
/// Invariant: `log_start <= end`, `flushed <= end`, the segments' base offsets ascend, and the last
/// segment is the active one.
#[derive(Debug)]
pub struct PartitionLog<S: Storage> {
    location: LogLocation<S>,
    partition: TopicPartition,
    topic_id: Option<TopicId>,
    config: Arc<LogConfig>,
    segments: Vec<Segment<S::File>>,
    /// The local log start offset. Unless the log is tiered, it is also the log start offset.
    log_start: Offset,
    /// See [`PartitionLog::requested_log_start_offset`]. For a tiered log, this is the log start offset.
    requested_start: Offset,
    tiering: Option<Box<Tiering>>,
    end: Offset,
    flushed: Offset,
    /// The segments before the one that holds this offset have no unsynced records, so a flush need not visit them.
    unsynced_from: Offset,
    epochs: LeaderEpochs,
    /// The latest epoch that is known to be in the leader epoch checkpoint on disk.
    checkpointed_epoch: Option<LeaderEpoch>,
    /// While the leader epoch checkpoint may lack epochs of closed segments, for example because the disk is full: the
    /// offset up to which that file is valid.
    epochs_valid_to: Option<Offset>,
    producers: ProducerStateManager,
    /// Batches with a lower leader epoch are mirrored.
    first_own_epoch: LeaderEpoch,
    /// Offsets of the snapshot files, ascending.
    snapshots: Vec<Offset>,
    /// Whether files were created or deleted since the directory was last synced.
    dir_unsynced: bool,
    /// Flushes that were prepared but not completed yet.
    flushing: Vec<Arc<FlushWork>>,
    /// Whether the directory's entry in its parent, and its `partition.metadata`, have never been synced.
    is_new_dir: bool,
    /// The log end offset at the last close or clean open, when all files were complete; `None` after a later change.
    closed_at: Option<Offset>,
    /// Whether the log end offset comes from a clean shutdown and has not been verified against the last batch yet.
    end_unverified: bool,
    /// Number of truncations, so that a move to another log directory can detect them.
    truncations: u32,
    /// The value of `truncations` after the last full truncation.
    last_full_truncation: u32,
    journal_state: JournalState,
    cursors: ReadCursors,
    timestamp_bounds: Option<Box<TimestampBounds>>,
    /// The current compaction pass.
    compaction: Weak<JobControl>,
    /// The lease shared by all compaction passes, including aborted ones that have not stopped yet.
    compaction_lease: Weak<Lease>,
    health: LogHealth,
}

/// The state from which a [`PartitionLog`] is constructed, after recovery or creation.
#[derive(Debug)]
pub(crate) struct LogParts<S: Storage> {
    pub(crate) location: LogLocation<S>,
    pub(crate) partition: TopicPartition,
    pub(crate) topic_id: Option<TopicId>,
    pub(crate) config: Arc<LogConfig>,
    pub(crate) segments: Vec<Segment<S::File>>,
    pub(crate) log_start: Offset,
    pub(crate) requested_start: Offset,
    pub(crate) is_tiered: bool,
    pub(crate) has_lost_epochs: bool,
    pub(crate) end: Offset,
    pub(crate) flushed: Offset,
    pub(crate) epochs: LeaderEpochs,
    pub(crate) producers: ProducerStateManager,
    pub(crate) snapshots: Vec<Offset>,
    pub(crate) dir_unsynced: bool,
    pub(crate) is_new_dir: bool,
    pub(crate) closed_at: Option<Offset>,
    pub(crate) end_unverified: bool,
}

impl<S: Storage> PartitionLog<S> {
    pub(crate) fn from_parts(mut parts: LogParts<S>) -> Self {
        parts.location.dir.shrink_to_fit();
        let active = parts.segments.last().filter(|segment| !segment.is_unsynced());
        let journal_state = match active {
            Some(segment) => JournalState::new(segment.base(), segment.size()),
            None => JournalState::new(Offset::ZERO, 0),
        };
        let checkpointed_epoch =
            if parts.epochs.is_checkpoint_stale() { None } else { parts.epochs.latest() };

        let log = Self {
            location: parts.location,
            partition: parts.partition,
            topic_id: parts.topic_id,
            config: parts.config,
            segments: parts.segments,
            log_start: parts.log_start,
            requested_start: parts.requested_start,
            tiering: parts
                .is_tiered
                .then(|| Tiering::new(LocalRetention::default(), parts.has_lost_epochs)),
            end: parts.end,
            flushed: parts.flushed,
            unsynced_from: Offset::ZERO,
            checkpointed_epoch,
            epochs: parts.epochs,
            epochs_valid_to: None,
            producers: parts.producers,
            first_own_epoch: LeaderEpoch::ZERO,
            snapshots: parts.snapshots,
            dir_unsynced: parts.dir_unsynced,
            flushing: Vec::new(),
            is_new_dir: parts.is_new_dir,
            closed_at: parts.closed_at,
            end_unverified: parts.end_unverified,
            truncations: 0,
            last_full_truncation: 0,
            journal_state,
            cursors: ReadCursors::default(),
            timestamp_bounds: None,
            compaction: Weak::new(),
            compaction_lease: Weak::new(),
            health: LogHealth::default(),
        };

        log.check_invariants();
        log
    }

    /// The partition.
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// The topic id, if the directory has one.
    pub fn topic_id(&self) -> Option<TopicId> {
        self.topic_id
    }

    /// Writes the topic id into a directory that has none.
    ///
    /// # Errors
    /// The directory belongs to another topic, or the disk failed.
    pub fn set_topic_id(&mut self, id: TopicId) -> io::Result<()> {
        if let Some(current) = self.topic_id.filter(|current| *current != id) {
            return Err(io::Error::other(OpenError::WrongTopic { found: current, expected: id }));
        }
        let path = self.location.dir.join(PARTITION_METADATA_FILE);
        self.location.storage.replace_small(&path, render_topic_id(id).as_bytes())?;
        self.topic_id = Some(id);
        Ok(())
    }

    /// Directory of the partition.
    pub fn dir(&self) -> &Path {
        &self.location.dir
    }

    /// Current settings.
    pub fn config(&self) -> &Arc<LogConfig> {
        &self.config
    }

    /// Replaces the settings.
    pub fn set_config(&mut self, config: Arc<LogConfig>) {
        self.config = config;
    }

    /// The log start offset: the first readable offset. If the log [is tiered](Self::is_tiered), the records before
    /// [`Self::local_log_start_offset`] must be read from remote storage.
    pub fn log_start_offset(&self) -> Offset {
        if self.is_tiered() { self.requested_start } else { self.log_start }
    }

    /// The value for [`Checkpoint::LogStarts`](crate::Checkpoint): the offset before which records were deleted by
    /// retention or DeleteRecords. It is below [`PartitionLog::log_start_offset`] if the first local segment starts
    /// later, as with tiered storage. Checkpointing that higher offset would make Kafka delete the earlier records from
    /// remote storage.
    pub fn requested_log_start_offset(&self) -> Offset {
        self.requested_start
    }

    /// The log end offset: the offset of the next record.
    pub fn end_offset(&self) -> Offset {
        self.end
    }

    /// The offset up to which all records are on disk and survive a power failure.
    pub fn flushed_to(&self) -> Offset {
        self.flushed
    }

    /// The value for [`Checkpoint::RecoveryPoints`](crate::Checkpoint). It is below [`PartitionLog::flushed_to`] while
    /// the disk is too full to write the leader epoch checkpoint.
    pub fn recovery_point(&self) -> Offset {
        self.epochs_valid_to.map_or(self.flushed, |written| written.min(self.flushed))
    }

    /// First offset of the oldest open transaction, whether or not the high watermark has reached it.
    pub fn first_open_transaction(&self) -> Option<Offset> {
        self.producers.first_open_transaction_offset()
    }

    /// The first offset of the oldest transaction that is open, or whose marker is not below the high watermark yet.
    /// `read_committed` consumers must stop there. Transactions that completed below `high_watermark` are forgotten, so
    /// it must be the actual high watermark. The result is never below the log start offset.
    pub fn first_unstable_offset(&mut self, high_watermark: Offset) -> Option<Offset> {
        let first = self.producers.first_unstable_offset(high_watermark)?;
        Some(first.max(self.log_start_offset()))
    }

    /// Total size of all segments in bytes.
    pub fn size_bytes(&self) -> usize {
        usize::try_from(self.size()).unwrap_or(usize::MAX)
    }

    /// Number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Base offset of the segment that would hold an offset; `None` before the local log start offset.
    pub fn segment_base_of(&self, offset: Offset) -> Option<Offset> {
        (self.log_start <= offset).then(|| self.segments[self.segment_index_of(offset)].base())
    }

    /// Base offset of the first segment, which may be before the log start offset.
    pub fn first_segment_base(&self) -> Offset {
        self.segments.first().map_or(self.log_start, Segment::base)
    }

    /// Base offset of the active segment.
    pub fn active_segment_base(&self) -> Offset {
        self.segments.last().map_or(self.log_start, Segment::base)
    }

    /// Whether the log rejects all changes because of an earlier failure.
    pub fn is_failed(&self) -> bool {
        !self.health.is_writable()
    }

    /// Epoch of the leader that wrote the newest records.
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest()
    }

    /// Epoch of the leader that wrote the record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.epoch_at(offset)
    }

    /// The largest epoch that is at most `epoch`, and its end offset, as for OffsetForLeaderEpoch. `None` if `epoch` is
    /// above the log's latest epoch, or the log has no epochs.
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs.end_offset_for(epoch, self.end)
    }

    /// Starts a new leader epoch at the end of the log, before its first append.
    pub fn start_epoch(&mut self, epoch: LeaderEpoch) {
        self.epochs.assign(epoch, self.end);
    }

    /// The state of all producers.
    pub fn describe_producers(&self) -> Vec<ProducerView> {
        self.producers.describe_producers()
    }

    /// Number of producers with state.
    pub fn producer_count(&self) -> usize {
        self.producers.len()
    }

    /// Removes producers that have been idle for `producer.id.expiration.ms`; returns how many were removed.
    pub fn expire_producers(&mut self, now: WallTime) -> usize {
        self.producers.expire(now, self.config.producer_expiration)
    }

    /// Marks the log as failed, so that it rejects all changes, because its disk is gone.
    pub fn fail(&mut self) {
        self.abort_compaction();
        self.health.fail();
    }

    /// Marks the partition for deletion by renaming its directory, and returns the new path. The caller removes the
    /// directory after `file.delete.delay.ms`, with [`Storage::remove_dir_all`]. `unique` goes into the name, to
    /// distinguish it from other deleted directories of the same partition.
    ///
    /// # Errors
    /// The disk failed.
    pub fn delete(mut self, unique: Uuid) -> io::Result<PathBuf> {
        self.revoke_jobs()?;
        let name = deleted_dir_name(&self.partition, unique);
        let target = self.location.dir.with_file_name(name);
        let parent = self.location.dir.parent().unwrap_or_else(|| Path::new(".")).to_path_buf();
        self.location.storage.rename(&self.location.dir, &target)?;
        sync_dir_entries(&*self.location.storage, &parent)?;
        Ok(target)
    }

    /// Prepares the recovery of a log that a [`Shortage`](crate::Shortage) left partly modified. The recovery runs
    /// without the log's lock; pass its result to [`PartitionLog::replace_with`]. Do not use this after a failed sync,
    /// because the page cache may hold records that are not on disk.
    ///
    /// # Errors
    /// The disk failed.
    ///
    /// # Panics
    /// If the log has not failed.
    pub fn prepare_recovery(&mut self, now: WallTime) -> Result<UnrecoveredLog<S>, OpenError> {
        assert!(self.is_failed(), "only a failed log can be recovered");
        let vacated = self.revoke_jobs().and_then(|()| self.restore_dir_name());
        vacated.map_err(|source| OpenError::Disk { path: self.location.dir.clone(), source })?;
        let info = OpenInfo {
            partition: self.partition.clone(),
            topic_id: self.topic_id,
            clean: false,
            recovery_point: self.recovery_point(),
            log_start: self.requested_start,
            config: Arc::clone(&self.config),
            accept_damage: false,
            now,
        };
        let storage = Arc::clone(&self.location.storage);
        let dir = self.location.dir.clone();
        let log = UnrecoveredLog::open(storage, dir, info)?;
        Ok(log.tiered(self.is_tiered()).first_own_epoch(self.first_own_epoch))
    }

    /// Replaces this log with the recovered log of the same directory. A move in progress treats this as a truncation.
    ///
    /// # Panics
    /// If `recovered` belongs to another directory.
    pub fn replace_with(&mut self, mut recovered: Self) {
        assert!(
            self.location.dir == recovered.location.dir,
            "the recovered log must be in the same directory"
        );
        recovered.truncations = self.truncations + 1;
        recovered.last_full_truncation = self.last_full_truncation;
        recovered.config = Arc::clone(&self.config);
        recovered.set_tiering(self.local_retention());
        recovered.set_first_own_epoch(self.first_own_epoch);
        *self = recovered;
    }

    /// Revokes all jobs that use the directory's path, and waits for their current operations. Call it before the
    /// directory is renamed or reopened.
    ///
    /// # Errors
    /// The disk failed during one of the revoked flushes.
    pub fn revoke_jobs(&mut self) -> io::Result<()> {
        self.abort_compaction();
        if let Some(lease) = std::mem::take(&mut self.compaction_lease).upgrade() {
            lease.revoke();
        }
        self.revoke_flushes()
    }

    fn size(&self) -> u64 {
        self.segments.iter().map(Segment::size).sum()
    }

    fn active_segment(&mut self) -> &mut Segment<S::File> {
        self.segments.last_mut().expect("a log has at least one segment")
    }

    fn reject_if_failed(&self) -> Result<(), LogError> {
        if self.health.is_writable() { Ok(()) } else { Err(LogError::Failed) }
    }

    fn check_invariants(&self) {
        assert!(!self.segments.is_empty(), "a log has at least one segment");
        // Checking the last two segments is enough: segments are only added or removed at either end of the log, or
        // replaced by segments that cover the same offset range.
        let is_ascending =
            |last: &[Segment<S::File>]| last.is_sorted_by(|a, b| a.base() < b.base());
        assert!(
            self.segments.last_chunk::<2>().is_none_or(|last| is_ascending(last)),
            "segment base offsets must be increasing"
        );
        assert!(self.log_start <= self.end, "the log start offset is above the log end offset");
        assert!(
            self.requested_start <= self.log_start,
            "the requested start offset is above the log start offset"
        );
        assert!(self.flushed <= self.end, "the flushed offset is above the log end offset");
        assert!(
            self.active_segment_base() <= self.end,
            "the active segment's base offset is above the log end offset"
        );
    }

    fn epochs_path(&self) -> PathBuf {
        self.location.dir.join(EPOCHS_FILE)
    }
}

fn deleted_dir_name(partition: &TopicPartition, unique: Uuid) -> String {
    truncated_dir_name(partition, unique, DELETE_DIR_SUFFIX)
}

/// The name for a deleted or stray directory, truncated to the file system's name limit as in Kafka.
pub(crate) fn truncated_dir_name(
    partition: &TopicPartition,
    unique: Uuid,
    dir_suffix: &str,
) -> String {
    const NAME_MAX: usize = 255;
    let suffix = format!("-{}.{}{dir_suffix}", partition.partition, uuid_to_hex(unique));
    let topic: &str = &partition.topic;
    let len = topic.len().min(NAME_MAX - suffix.len());
    format!("{}{suffix}", topic.get(..len).unwrap_or(topic))
}

fn uuid_to_hex(unique: Uuid) -> String {
    unique.bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}
