//! Opens and recovers an existing log.
//!
//! After a clean shutdown, at most the headers after the last index entry are read. Otherwise every batch from the
//! recovery point on is checked, and the state derived from the batches (indexes, leader epochs, producer state) is
//! rebuilt.
//!
//! Recovery has two phases: the first only reads, and returns a [`RecoveryPlan`]; the second applies it.
//!
//! Corruption is treated as a torn write only if it is after the recovery point and no intact batch follows, in its
//! file or a later one. The torn tail is truncated, and its bytes are saved in a `.quarantine` file. Any other
//! corruption means that records that had been on disk were lost: the log is not opened, and no file is changed,
//! created or removed, unless [`OpenInfo::accept_damage`] is set.

mod check;
mod epochs;
mod errors;
mod files;
mod info;
mod plan;
mod planner;
mod producers;
mod swap;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_types::{LeaderEpoch, Offset, TopicId};

use crate::checkpoint::{is_partial_metadata, parse_topic_id};
use crate::error::{LogError, OpenError};
use crate::format::PARTITION_METADATA_FILE;
use crate::partition::{PartitionLog, shows_prior_use};
use crate::segment::LogLocation;
use crate::storage::Storage;

pub use check::SegmentCheck;
pub(crate) use epochs::read_epochs;
pub(crate) use errors::disk_error;
use errors::read_error;
use files::classify_files;
pub(crate) use files::remove_segment;
pub use info::{OpenInfo, RecoveryReport};
use plan::{RecoveryPlan, RecoveryStep};
pub(crate) use plan::{quarantine, quarantine_path};
pub(crate) use producers::{
    ProducerRebuildArgs, rebuild_producers, replace_lost_start_snapshot, replay_segment,
};

/// Reads the topic id of a partition directory; `None` if `partition.metadata` is missing or was not written completely.
///
/// # Errors
/// The file is malformed, or the disk failed.
pub fn read_topic_id(storage: &impl Storage, dir: &Path) -> Result<Option<TopicId>, OpenError> {
    let path = dir.join(PARTITION_METADATA_FILE);
    let text = storage.read_small(&path).map_err(|error| disk_error(&path, error))?;
    let Some(text) = text.filter(|text| !is_partial_metadata(text)) else { return Ok(None) };

    let id = parse_topic_id(&String::from_utf8_lossy(&text));
    id.map(Some).map_err(|reason| OpenError::Malformed { path, reason })
}

/// A log whose end has not been checked since the last shutdown; it must be recovered before use.
#[derive(Debug)]
pub struct UnrecoveredLog<S: Storage> {
    location: LogLocation<S>,
    info: OpenInfo,
    topic_id: Option<TopicId>,
    after_power_loss: bool,
    compacted_to: Option<Offset>,
    replaceable_from: Option<Offset>,
    trusted_before: Option<Offset>,
    is_marked_clean: bool,
    accepts_unknown_transactions: bool,
    discards_torn_tail: bool,
    is_journal_replayed: bool,
    is_tiered: bool,
    is_tiering_unknown: bool,
    first_own_epoch: LeaderEpoch,
}

impl<S: Storage> UnrecoveredLog<S> {
    /// Reads a partition's directory; changes nothing.
    ///
    /// # Errors
    /// The directory belongs to another topic, or the disk failed.
    pub fn open(storage: Arc<S>, dir: PathBuf, info: OpenInfo) -> Result<Self, OpenError> {
        let found = read_topic_id(&*storage, &dir).map_err(|error| match error {
            OpenError::Malformed { path, reason } => OpenError::Malformed {
                path,
                reason: format!("{reason}; `ottla log repair` cannot restore this file, so stop the broker and copy it from a backup or \
                     another partition of the topic"),
            },
            other => other,
        })?;

        match (found, info.topic_id) {
            (Some(found), Some(expected)) if found != expected => {
                Err(OpenError::WrongTopic { found, expected })
            }
            _ => Ok(Self {
                location: LogLocation { storage, dir },
                topic_id: found,
                accepts_unknown_transactions: info.accept_damage,
                info,
                after_power_loss: false,
                compacted_to: None,
                replaceable_from: None,
                trusted_before: None,
                is_marked_clean: false,
                discards_torn_tail: false,
                is_journal_replayed: false,
                is_tiered: false,
                is_tiering_unknown: false,
                first_own_epoch: LeaderEpoch::ZERO,
            }),
        }
    }

    /// Makes recovery treat every gap between segments after the recovery point as a lost write, even in a compacted
    /// topic. Before each compaction, the caller must have checkpointed a recovery point at or after
    /// [`Cleanable::until`](crate::Cleanable).
    #[must_use]
    pub fn after_power_loss(self) -> Self {
        Self { after_power_loss: true, ..self }
    }

    /// Declares that the log was compacted up to `offset`, so that recovery accepts gaps up to there. Kafka compacts beyond
    /// its checkpointed recovery point.
    #[must_use]
    pub fn compacted_to(self, offset: Option<Offset>) -> Self {
        Self { compacted_to: offset, ..self }
    }

    /// Declares that the caller can get the records from `offset` on again. Recovery then quarantines the log from any
    /// corruption among them, such as the gap that a power loss can leave between unsynced pages.
    #[must_use]
    pub fn replaceable_from(self, offset: Option<Offset>) -> Self {
        Self { replaceable_from: offset, ..self }
    }

    /// Declares the checkpointed recovery point. If [`OpenInfo::recovery_point`] is lower, the next recovery trusts
    /// segments that this one checks, so their indexes are replaced atomically.
    #[must_use]
    pub fn checkpointed_at(self, offset: Option<Offset>) -> Self {
        let trusted_before = offset.filter(|offset| *offset > self.info.recovery_point);
        Self { trusted_before, ..self }
    }

    /// Sets whether the log directory keeps its clean-shutdown marker during this recovery. The next one then trusts
    /// every segment, so all indexes are replaced atomically.
    #[must_use]
    pub fn marked_clean(self, is_marked_clean: bool) -> Self {
        Self { is_marked_clean, ..self }
    }

    /// Sets whether a tiered log opens although it has lost where its transactions began, which can expose aborted records
    /// in remote storage. The default is [`OpenInfo::accept_damage`].
    #[must_use]
    pub fn accepting_unknown_transactions(self, accepts: bool) -> Self {
        Self { accepts_unknown_transactions: accepts, ..self }
    }

    /// Makes recovery truncate a torn tail without saving a copy, for a disk that has no space for one. Has no effect
    /// with [`OpenInfo::accept_damage`], which may truncate intact batches.
    #[must_use]
    pub fn discarding_torn_tail(self) -> Self {
        Self { discards_torn_tail: !self.info.accept_damage, ..self }
    }

    /// Declares that the log has not been used since [`LogDirectory::open`](crate::LogDirectory::open) replayed the
    /// journal. No record then depends on the journal, so recovery removes journal markers without a sync for each.
    #[must_use]
    pub fn after_journal_replay(self) -> Self {
        Self { is_journal_replayed: true, ..self }
    }

    /// Sets whether the log [is tiered](PartitionLog::is_tiered). Its log start offset is then
    /// [`OpenInfo::log_start`], even if the first local segment starts later. It keeps all local segments until
    /// [`PartitionLog::set_tiering`] sets a limit.
    #[must_use]
    pub fn tiered(self, is_tiered: bool) -> Self {
        Self { is_tiered, is_tiering_unknown: false, ..self }
    }

    /// Like [`UnrecoveredLog::tiered`], for a caller that lacks the topic's config. Only the leader epochs then show
    /// whether transactions may have begun in remote storage.
    #[must_use]
    pub fn possibly_tiered(self) -> Self {
        Self { is_tiered: true, is_tiering_unknown: true, ..self }
    }

    /// Declares which batches are mirrored; see [`PartitionLog::set_first_own_epoch`].
    #[must_use]
    pub fn first_own_epoch(self, first_own_epoch: LeaderEpoch) -> Self {
        Self { first_own_epoch, ..self }
    }

    /// Id of the topic that the directory belongs to.
    pub fn topic_id(&self) -> Option<TopicId> {
        self.topic_id
    }

    /// Whether the directory has never held a record. Only then is it safe to assign it a topic id: records in a
    /// directory without one could belong to a deleted topic with the same name.
    ///
    /// # Errors
    /// The disk failed.
    pub fn is_blank(&self) -> Result<bool, OpenError> {
        let entries = self
            .location
            .storage
            .list(&self.location.dir)
            .map_err(|e| disk_error(&self.location.dir, e))?;
        Ok(!entries.iter().any(|entry| shows_prior_use(entry, Offset::ZERO)))
    }

    /// Recovers the log so that it can be used. If its log directory has a journal, that must already have been
    /// replayed by [`LogDirectory::open`](crate::LogDirectory::open).
    ///
    /// Records after the recovery point may exist only in the page cache, so they are not considered durable until the
    /// next flush. A log that starts after its recovery point is flushed immediately.
    ///
    /// # Errors
    /// Records are corrupt and must not be truncated, or the disk failed.
    pub fn recover(self) -> Result<(PartitionLog<S>, RecoveryReport), OpenError> {
        self.recover_with(|checks| checks.iter_mut().for_each(SegmentCheck::run))
    }

    /// Like [`UnrecoveredLog::recover`], but `run` receives the segments to check, a few at a time and in order, and
    /// may check them on several threads.
    ///
    /// # Errors
    /// See [`UnrecoveredLog::recover`].
    pub fn recover_with(
        self,
        run: impl FnMut(&mut [SegmentCheck<S>]),
    ) -> Result<(PartitionLog<S>, RecoveryReport), OpenError> {
        let discards = self.discards_torn_tail;
        let clean = self.info.clean;
        let recovery_point = self.info.recovery_point;
        let first_own_epoch = self.first_own_epoch;

        let mut plan = self.plan(run)?;
        plan.steps.retain(|step| !(discards && matches!(step, RecoveryStep::Quarantine { .. })));
        let (parts, report) = plan.apply()?;
        let mut log = PartitionLog::from_parts(parts);
        log.set_first_own_epoch(first_own_epoch);

        // The log reports everything below its start offset as durable, but a killed process may not have synced the
        // segment deletions, or the first segment's records below that offset. Flush them now.
        if !clean && recovery_point < log.local_log_start_offset() {
            log.flush().map_err(|error| match error {
                LogError::Disk(source) => disk_error(log.dir(), source),
                other => disk_error(log.dir(), io::Error::other(other)),
            })?;
        }

        Ok((log, report))
    }

    /// Reads the log and decides what must change; changes nothing.
    fn plan(self, run: impl FnMut(&mut [SegmentCheck<S>])) -> Result<RecoveryPlan<S>, OpenError> {
        let Self { location, info, topic_id, after_power_loss, is_journal_replayed, .. } = self;
        let listing = classify_files(&location, is_journal_replayed)?;

        let is_unflushed = !info.clean
            && info.recovery_point == Offset::ZERO
            && listing.segments.iter().any(|segment| !segment.is_empty());
        let missing = match topic_id {
            Some(id) if is_unflushed && !files::is_topic_id_on_disk(&location, id)? => Some(id),
            Some(_) => None,
            None => info.topic_id,
        };
        let topic_id = topic_id.or(info.topic_id);

        let mut planner = planner::RecoveryPlanner::new(location, info, listing)?;
        planner.may_have_gaps &= !after_power_loss;
        planner.compacted_to = self.compacted_to;
        planner.replaceable_from = self.replaceable_from;
        planner.trusted_before = self.trusted_before.unwrap_or_default();
        planner.is_marked_clean = self.is_marked_clean;
        planner.accepts_unknown_transactions = self.accepts_unknown_transactions;
        planner.is_tiering_unknown = self.is_tiering_unknown;
        planner.first_own_epoch = self.first_own_epoch;
        planner.steps.extend(missing.map(RecoveryStep::WriteTopicId));

        planner.check_segments(run)?;
        planner.finish(topic_id, self.is_tiered)
    }
}
