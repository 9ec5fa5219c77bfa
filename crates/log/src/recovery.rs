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
mod producers;
mod swap;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use ottla_record::BatchError;
use ottla_types::{Offset, TopicId};

use crate::batch_scanner::find_batch_after;
use crate::checkpoint::{is_partial_metadata, parse_topic_id};
use crate::epochs::LeaderEpochs;
use crate::error::{CorruptDetail, LogError, OpenError, ReadError};
use crate::format::{EPOCHS_FILE, LOG_SUFFIX, PARTITION_METADATA_FILE, file_name};
use crate::partition::{LogParts, PartitionLog, shows_prior_use};
use crate::segment::{LogLocation, Segment};
use crate::storage::Storage;

use check::CheckResult;
pub use check::SegmentCheck;
pub(crate) use epochs::read_epochs;
pub(crate) use errors::disk_error;
use errors::read_error;
pub(crate) use files::remove_segment;
use files::{DirContents, classify_files};
pub use info::{OpenInfo, RecoveryReport};
use plan::{RecoveryPlan, RecoveryStep};
pub(crate) use plan::{quarantine, quarantine_path};
use producers::remove_unusable_snapshots;
pub(crate) use producers::{ProducerRebuildArgs, rebuild_producers, replace_lost_start_snapshot};

/// A log whose end has not been checked since the last shutdown; it must be recovered before use.
#[derive(Debug)]
pub struct UnrecoveredLog<S: Storage> {
    location: LogLocation<S>,
    info: OpenInfo,
    topic_id: Option<TopicId>,
    after_power_loss: bool,
    discards_torn_tail: bool,
    is_journal_replayed: bool,
    is_tiered: bool,
}

impl<S: Storage> UnrecoveredLog<S> {
    /// Reads a partition's directory; changes nothing.
    ///
    /// # Errors
    /// The directory belongs to another topic, or the disk failed.
    pub fn open(storage: Arc<S>, dir: PathBuf, info: OpenInfo) -> Result<Self, OpenError> {
        let path = dir.join(PARTITION_METADATA_FILE);
        let text = storage.read_small(&path).map_err(|e| disk_error(&path, e))?;
        let text = text.filter(|text| !is_partial_metadata(text));
        let found = text.map(|text| parse_topic_id(&String::from_utf8_lossy(&text))).transpose();
        let found = found.map_err(|reason| OpenError::Malformed { path, reason })?;
        match (found, info.topic_id) {
            (Some(found), Some(expected)) if found != expected => {
                Err(OpenError::WrongTopic { found, expected })
            }
            _ => Ok(Self {
                location: LogLocation { storage, dir },
                topic_id: found,
                info,
                after_power_loss: false,
                discards_torn_tail: false,
                is_journal_replayed: false,
                is_tiered: false,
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
        Self { is_tiered, ..self }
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
        let (clean, recovery_point) = (self.info.clean, self.info.recovery_point);
        let mut plan = self.plan(run)?;
        plan.steps.retain(|step| !(discards && matches!(step, RecoveryStep::Quarantine { .. })));
        let (parts, report) = plan.apply()?;
        let mut log = PartitionLog::from_parts(parts);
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
            && listing.segments.iter().any(|it| !it.is_empty());
        let missing = match topic_id {
            Some(id) if is_unflushed && !files::is_topic_id_on_disk(&location, id)? => Some(id),
            Some(_) => None,
            None => info.topic_id,
        };
        let topic_id = topic_id.or(info.topic_id);
        let mut planner = RecoveryPlanner::new(location, info, listing)?;
        planner.may_have_gaps &= !after_power_loss;
        planner.steps.extend(missing.map(RecoveryStep::WriteTopicId));
        planner.check_segments(run)?;
        planner.finish(topic_id, self.is_tiered)
    }
}

/// Maximum number of segments to check at once, with their files open. All rebuilt indexes stay in memory until the
/// plan is applied: about 8 MB per GiB of records.
const MAX_CONCURRENT_CHECKS: usize = 16;

/// The state of the planning phase: the segments as they will be after recovery, and the steps to get there.
struct RecoveryPlanner<S: Storage> {
    location: LogLocation<S>,
    info: OpenInfo,
    // Whether compaction may have left gaps between segments after the recovery point.
    may_have_gaps: bool,
    segments: Vec<Segment<S::File>>,
    // Segments with missing indexes, or indexes of an invalid length.
    unindexed: Vec<Offset>,
    snapshots: Vec<Offset>,
    epochs: LeaderEpochs,
    epochs_known: bool,
    // The contents of the checkpoint file, if it is valid.
    stored_epochs: Option<LeaderEpochs>,
    // The first segment whose transaction index must be rebuilt; so must those of all later segments.
    rebuild_txn_index_from: Option<Offset>,
    // Checked segments that have no batches with a producer id.
    without_producers: Vec<Offset>,
    // The base and end offsets of the segment that was checked last.
    last_checked: Option<(Offset, Offset)>,
    dir_unsynced: bool,
    steps: Vec<RecoveryStep>,
    report: RecoveryReport,
}

impl<S: Storage> RecoveryPlanner<S> {
    fn new(
        location: LogLocation<S>,
        info: OpenInfo,
        listing: DirContents<S::File>,
    ) -> Result<Self, OpenError> {
        let path = location.dir.join(EPOCHS_FILE);
        let text = location.storage.read_small(&path).map_err(|e| disk_error(&path, e))?;
        let epochs =
            text.and_then(|text| LeaderEpochs::parse(&String::from_utf8_lossy(&text)).ok());
        let report =
            RecoveryReport { removed_files: listing.leftovers, ..RecoveryReport::default() };
        Ok(Self {
            location,
            may_have_gaps: info.config.compact,
            info,
            segments: listing.segments,
            unindexed: listing.unindexed,
            snapshots: listing.snapshots,
            epochs_known: epochs.is_some(),
            stored_epochs: epochs.clone(),
            rebuild_txn_index_from: listing.rebuild_txn_index_from,
            without_producers: Vec::new(),
            last_checked: None,
            epochs: epochs.unwrap_or_default(),
            dir_unsynced: !listing.steps.is_empty(),
            steps: listing.steps,
            report,
        })
    }

    // Checks the segments that may not have been flushed, and those without valid indexes.
    fn check_segments(
        &mut self,
        mut run: impl FnMut(&mut [SegmentCheck<S>]),
    ) -> Result<(), OpenError> {
        // Also check the segment that ends at the recovery point: it may have been rolled after its last flush, so its
        // indexes may be unsynced. Always check the last non-empty segment: empty segments do not show where the log
        // ends.
        let after = self.segments.partition_point(|s| s.base() < self.info.recovery_point);
        let non_empty = self.segments.iter().rposition(|s| !s.is_empty()).unwrap_or(0);
        let first_unflushed = if self.info.clean {
            self.segments.len()
        } else {
            after.saturating_sub(1).min(non_empty)
        };
        if first_unflushed < self.segments.len() {
            // The epochs after this point are taken from the batches.
            let from = self.segments[first_unflushed].base();
            self.epochs.truncate_from_end(from);
            self.epochs_known |= first_unflushed == 0;
            let non_empty = self.segments.iter().skip(first_unflushed).find(|s| !s.is_empty());
            self.rebuild_txn_index_from =
                self.rebuild_txn_index_from.into_iter().chain(non_empty.map(Segment::base)).min();
        }
        let mut index = 0;
        while index < self.segments.len() {
            index = self.check_next_segments(index, first_unflushed, &mut run)?;
        }
        Ok(())
    }

    // Checks the next group of segments that need it; returns the index at which to continue.
    fn check_next_segments(
        &mut self,
        from: usize,
        first_unflushed: usize,
        run: &mut impl FnMut(&mut [SegmentCheck<S>]),
    ) -> Result<usize, OpenError> {
        let needs_check = |index: &usize| {
            let segment = &self.segments[*index];
            // An empty last segment needs no check. On a large broker, it is the only segment of most partitions.
            let is_empty_last = index + 1 == self.segments.len() && segment.is_empty();
            (first_unflushed <= *index && !is_empty_last)
                || self.unindexed.binary_search(&segment.base()).is_ok()
        };
        let Some(first) = (from..self.segments.len()).find(needs_check) else {
            return Ok(self.segments.len());
        };
        let end = (first..self.segments.len())
            .take(MAX_CONCURRENT_CHECKS)
            .take_while(needs_check)
            .count()
            + first;
        let interval = self.info.config.index_interval_bytes;
        let unsynced_from = (!self.info.clean).then_some(self.info.recovery_point);
        let mut checks: Vec<_> = self
            .segments
            .splice(first..end, [])
            .map(|segment| SegmentCheck::new(&self.location, segment, interval))
            .map(|check| check.with_unsynced_from(unsynced_from))
            .collect();
        run(&mut checks);
        let (segments, checked): (Vec<_>, Vec<_>) =
            checks.into_iter().map(SegmentCheck::finish).unzip();
        self.segments.splice(first..first, segments);
        for (index, checked) in (first..).zip(checked) {
            self.apply_check_result(index, first_unflushed <= index, checked?)?;
            // Stop if this segment was truncated at a corruption, which also removes all later segments.
            if self.segments.len() < end {
                return Ok(self.segments.len());
            }
        }
        Ok(end)
    }

    fn apply_check_result(
        &mut self,
        index: usize,
        unsynced: bool,
        checked: CheckResult,
    ) -> Result<(), OpenError> {
        // After a crash, the active segment is sealed before its time index is trusted, so an empty one may stay empty.
        let is_active = !self.info.clean && index + 1 == self.segments.len();
        let Self { location, segments, report, epochs, steps, .. } = self;
        let segment = &mut segments[index];
        let path = location.dir.join(file_name(segment.base(), LOG_SUFFIX));
        // Record epochs only for unflushed segments: for an older one, `assign` would drop the valid later epochs.
        for (epoch, offset) in checked.epochs.into_iter().filter(|_| unsynced) {
            epochs.assign(epoch, offset);
        }
        report.checked_bytes += checked.position;
        report.rebuilt_segments += 1;
        if !checked.has_producers {
            self.without_producers.push(segment.base());
        }
        // Have the rebuilt indexes synced, because startup after a clean shutdown trusts them.
        segment.set_unsynced(true);
        self.dir_unsynced = true;
        if !is_active || !checked.was_empty[1] {
            segment.complete_time_index(location).map_err(|source| disk_error(&path, source))?;
        }
        if checked.was_empty == [true; 2] && self.unindexed.binary_search(&segment.base()).is_err()
        {
            segment.note_empty_index_files();
        }
        steps.push(RecoveryStep::WriteIndexes(segment.base()));
        self.last_checked = Some((segment.base(), checked.next));
        let CheckResult { position, next, len, written, .. } = checked;
        let next_base = self.segments.get(index + 1).map(Segment::base);
        let synced_to =
            next_base.map_or(self.info.recovery_point, |base| base.min(self.info.recovery_point));
        match checked.corruption {
            // The rest of the file is preallocated zeros that were never trimmed.
            Some(_) if written == position && next >= synced_to => {
                self.plan_truncation(index, position);
                self.check_gap(index, next, unsynced)
            }
            Some(error) => self.handle_corruption(index, position, next, error, (len, written)),
            None => self.check_gap(index, next, unsynced),
        }
    }

    // Checks that the next segment begins where this one ends. Only compaction leaves gaps, and segments never overlap.
    // Gaps up to the recovery point are always allowed, since the topic may have been compacted under an earlier
    // config.
    fn check_gap(&mut self, index: usize, next: Offset, unsynced: bool) -> Result<(), OpenError> {
        let Some(base) = self.segments.get(index + 1).map(Segment::base) else { return Ok(()) };
        let compacted = self.may_have_gaps || base <= self.info.recovery_point;
        let fits = if compacted { next <= base } else { next == base };
        // Allow a gap below the log start offset: an interrupted deletion may have left some segments behind.
        let deleted = base <= self.info.log_start;
        if !unsynced || fits || deleted {
            return Ok(());
        }
        let size = self.segments[index].size();
        let error = BatchError::Truncated { needed: 1, remaining: 0 };
        self.handle_corruption(index, size, next, error, (size, size))
    }

    // Decides whether the corruption is a torn write, and plans to truncate it if so.
    fn handle_corruption(
        &mut self,
        index: usize,
        position: u64,
        next: Offset,
        source: BatchError,
        (len, written): (u64, u64),
    ) -> Result<(), OpenError> {
        if !self.info.accept_damage
            && let Some(detail) = self.reason_not_torn_tail(index, position, next, len)?
        {
            let segment = self.segments[index].base();
            return Err(OpenError::Corrupt { segment, position, detail, source });
        }
        let base = self.segments[index].base();
        // The segment's transaction index may list aborts in the truncated part, whose offsets will be reused.
        self.rebuild_txn_index_from = self.rebuild_txn_index_from.into_iter().chain([base]).min();
        for later in self.segments.split_off(index + 1).iter().rev() {
            self.steps.push(RecoveryStep::QuarantineSegment(later.base()));
        }
        // `written` excludes trailing zeros, but the torn batch may end in zeros, so quarantine up to 4 KiB more.
        let quarantine_end = len.min(written + 4096);
        self.plan_quarantine(base, position, quarantine_end);
        self.plan_truncation(index, position);
        Ok(())
    }

    fn plan_truncation(&mut self, index: usize, position: u64) {
        let segment = &mut self.segments[index];
        segment.set_unsynced(true);
        self.dir_unsynced = true;
        self.steps.push(RecoveryStep::Truncate { segment: segment.base(), to: position });
    }

    // Returns the reason why the corruption at `position` cannot be a torn write, or `None` if it can be one.
    fn reason_not_torn_tail(
        &mut self,
        index: usize,
        position: u64,
        next: Offset,
        len: u64,
    ) -> Result<Option<CorruptDetail>, OpenError> {
        if next < self.info.recovery_point {
            return Ok(Some(CorruptDetail::BeforeRecoveryPoint));
        }
        let dir = self.location.dir.clone();
        let to_open_error = |source| disk_error(&dir, source);
        let file = self.segments[index].file(&self.location).map_err(to_open_error)?;
        if find_batch_after(&*file, position + 1, len, next).map_err(to_open_error)?.is_some() {
            return Ok(Some(CorruptDetail::BatchesFollow));
        }
        for later in self.segments.iter_mut().skip(index + 1) {
            let file = later.file(&self.location).map_err(to_open_error)?;
            if find_batch_after(&*file, 0, later.size(), next).map_err(to_open_error)?.is_some() {
                return Ok(Some(CorruptDetail::SegmentsFollow));
            }
        }
        Ok(None)
    }

    fn plan_quarantine(&mut self, segment: Offset, from: u64, to: u64) {
        if from < to {
            self.steps.push(RecoveryStep::Quarantine { segment, from, to });
        }
    }

    fn finish(
        mut self,
        topic_id: Option<TopicId>,
        is_tiered: bool,
    ) -> Result<RecoveryPlan<S>, OpenError> {
        let dir = self.location.dir.clone();
        let to_open_error = |error| read_error(&dir, error);
        let first = self.segments.first().map(Segment::base);
        let log_start = first.map_or(self.info.log_start, |first| first.max(self.info.log_start));
        let clean_shutdown_end = self.clean_shutdown_end();
        let mut end = match clean_shutdown_end {
            Some(end) => end,
            None => self.read_end_offset().map_err(to_open_error)?,
        };
        self.check_nothing_is_missing(end)?;
        self.report.ends_before = Some(self.info.recovery_point).filter(|point| end < *point);
        if self.segments.is_empty() || end < log_start {
            // All records are below the log start offset, so the log is fully truncated, as in Kafka. The records are
            // quarantined, because the checkpoint may belong to an earlier log with the same name.
            let removed = std::mem::take(&mut self.segments);
            self.steps.retain(|step| !matches!(step, RecoveryStep::WriteIndexes(_)));
            self.steps.extend(
                removed.iter().map(|removed| RecoveryStep::QuarantineSegment(removed.base())),
            );
            self.steps.push(RecoveryStep::CreateSegment(log_start));
            self.segments.push(Segment::new(log_start, self.info.now));
            (end, self.dir_unsynced) = (log_start, true);
        }
        if !self.epochs_known {
            self.epochs = read_epochs(&self.location, &mut self.segments).map_err(to_open_error)?;
        }
        // A copy needs the epochs of all local records, even of those that are back because the log start offset was not
        // checkpointed.
        let known_from = self.epochs.entries().first().map_or(end, |(_, start)| *start);
        if is_tiered && log_start < known_from {
            let count = self.segments.partition_point(|segment| segment.base() < known_from);
            let earlier =
                read_epochs(&self.location, &mut self.segments[..count]).map_err(to_open_error)?;
            self.epochs.prepend(earlier.entries());
        }
        self.epochs.truncate_from_end(end);
        self.epochs.truncate_from_start(if is_tiered { self.info.log_start } else { log_start });
        self.stored_epochs.iter().for_each(|stored| self.epochs.mark_current_if_equal(stored));
        let Self { location, info, mut segments, mut snapshots, epochs, mut steps, report, .. } =
            self;
        let listed = snapshots.clone();
        snapshots.retain(|&at| at <= end);
        let limits = &info.config.decompress_limits;
        let start = if is_tiered { info.log_start } else { log_start };
        let initial = replace_lost_start_snapshot(&location, &mut segments, start)
            .map_err(|error| disk_error(&dir, error))?;
        let replay = ProducerRebuildArgs {
            initial: initial.as_ref(),
            rebuild_txn_index_from: self.rebuild_txn_index_from,
            without_producers: &self.without_producers,
            end,
            limits,
        };
        let producers = rebuild_producers(&location, &mut segments, &mut snapshots, replay)
            .map_err(to_open_error)?;
        let has_lost_both = initial.is_some() && self.unindexed.first() == first.as_ref();
        if has_lost_both && producers.has_seen_marker() && !info.accept_damage {
            return Err(errors::unknown_transaction_starts(&dir));
        }
        steps.extend(remove_unusable_snapshots(&dir, &segments, &listed, &snapshots));
        if let Some(rebuild_txn_index_from) = self.rebuild_txn_index_from {
            let rebuilt =
                segments.iter().map(Segment::base).filter(|base| rebuild_txn_index_from <= *base);
            steps.extend(rebuilt.map(RecoveryStep::WriteIndexes));
        }
        let flushed = if info.clean { end } else { info.recovery_point.max(log_start).min(end) };
        segments.shrink_to_fit();
        // A clean shutdown skips a log that never held a record, so such a log may never have been synced.
        let unsynced = !info.clean || (end == Offset::ZERO && segments.len() == 1);
        let parts = LogParts {
            location,
            partition: info.partition,
            topic_id,
            config: info.config,
            segments,
            log_start,
            requested_start: info.log_start,
            is_tiered,
            end,
            flushed,
            epochs,
            producers,
            snapshots,
            dir_unsynced: self.dir_unsynced || unsynced,
            // The crash may have happened before the first flush.
            is_new_dir: unsynced,
            closed_at: info.clean.then_some(end),
            end_unverified: clean_shutdown_end.is_some(),
        };
        Ok(RecoveryPlan { steps, parts, report })
    }

    // After a clean shutdown, checks that the log reaches the recovery point, because everything before it was synced.
    // After an unclean shutdown, `check_segments` handles this instead.
    fn check_nothing_is_missing(&self, end: Offset) -> Result<(), OpenError> {
        let Some(active) = self.segments.last().filter(|_| self.info.clean) else { return Ok(()) };
        if self.info.accept_damage || self.info.recovery_point <= end {
            return Ok(());
        }
        let (segment, position) = (active.base(), active.size());
        let source = BatchError::Truncated { needed: 1, remaining: 0 };
        let detail = CorruptDetail::BeforeRecoveryPoint;
        Err(OpenError::Corrupt { segment, position, detail, source })
    }

    // The log end offset recorded by a clean shutdown, if the snapshot and the recovery point agree on it. No segment
    // is read in that case.
    fn clean_shutdown_end(&self) -> Option<Offset> {
        let end = self.info.recovery_point;
        let active = self.segments.last()?;
        let fits = if active.size() == 0 { active.base() == end } else { active.base() < end };
        (self.info.clean && fits && self.snapshots.last() == Some(&end)).then_some(end)
    }

    fn read_end_offset(&mut self) -> Result<Offset, ReadError> {
        let Some(active) = self.segments.last_mut() else { return Ok(self.info.log_start) };
        if let Some((_, end)) = self.last_checked.filter(|(base, _)| *base == active.base()) {
            return Ok(end);
        }
        let (segment, last) = (active.base(), active.last_batch(&self.location)?);
        match last {
            None => Ok(segment),
            Some(last) if last.header.base_offset < segment => {
                let source = BatchError::BaseOffset(last.header.base_offset.to_wire());
                Err(ReadError::Corrupt { segment, position: last.position, source })
            }
            Some(last) => Ok(last.header.next_offset()),
        }
    }
}
