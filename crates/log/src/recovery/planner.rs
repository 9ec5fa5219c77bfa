//! The first phase of a recovery, which reads the log and decides what must change.

use std::ops::Range;

use ottla_record::BatchError;
use ottla_types::{LeaderEpoch, Offset, TopicId};

use crate::batch_scanner::find_batch_after;
use crate::epochs::LeaderEpochs;
use crate::error::{CorruptDetail, OpenError, ReadError};
use crate::format::{EPOCHS_FILE, LOG_SUFFIX, LOST_EPOCHS_FILE, file_name};
use crate::partition::LogParts;
use crate::producer::ProducerStateManager;
use crate::segment::{LogLocation, Segment};
use crate::storage::Storage;

use super::check::CheckResult;
use super::epochs::read_epochs_before;
use super::errors::{missing_offsets, read_error};
use super::files::DirContents;
use super::plan::{RecoveryPlan, RecoveryStep};
use super::producers::{
    load_oldest_snapshot, rebuild_lost_txn_indexes, remove_unusable_snapshots, usable_snapshots,
};
use super::{
    OpenInfo, ProducerRebuildArgs, RecoveryReport, SegmentCheck, disk_error, errors, read_epochs,
    rebuild_producers, replace_lost_start_snapshot,
};

/// Maximum number of segments to check at once, with their files open. All rebuilt indexes stay in memory until the
/// plan is applied: about 8 MB per GiB of records.
const MAX_CONCURRENT_CHECKS: usize = 16;

/// The state of the planning phase: the segments as they will be after recovery, and the steps to get there.
pub(super) struct RecoveryPlanner<S: Storage> {
    location: LogLocation<S>,
    info: OpenInfo,
    // Whether compaction may have left gaps between segments after the recovery point.
    pub(super) may_have_gaps: bool,
    pub(super) compacted_to: Option<Offset>,
    pub(super) replaceable_from: Option<Offset>,
    pub(super) accepts_unknown_transactions: bool,
    pub(super) is_tiering_unknown: bool,
    pub(super) first_own_epoch: LeaderEpoch,
    segments: Vec<Segment<S::File>>,
    // Segments with missing indexes, or indexes of an invalid length.
    unindexed: Vec<Offset>,
    snapshots: Vec<Offset>,
    epochs: LeaderEpochs,
    epochs_known: bool,
    has_lost_epochs_marker: bool,
    // The contents of the checkpoint file, if it is valid.
    stored_epochs: Option<LeaderEpochs>,
    // The offset up to which `epochs` has been rebuilt.
    epochs_end: Offset,
    // The first segment whose transaction index must be rebuilt; so must those of all later segments.
    rebuild_txn_index_from: Option<Offset>,
    // The first segment whose transaction index has an invalid length.
    first_invalid_txn_index: Option<Offset>,
    // Unindexed segments with transaction markers. Their transaction index may be lost too, which looks like a segment
    // without aborts.
    lost_txn_indexes: Vec<Offset>,
    // Checked segments that have no batches with a producer id.
    without_producers: Vec<Offset>,
    // The base and end offsets of the segment that was checked last.
    last_checked: Option<(Offset, Offset)>,
    // After a crash, recovery does not check the indexes of the segments that start before this offset.
    pub(super) trusted_before: Offset,
    // Whether the next recovery may find a clean-shutdown marker, and so trust even the active segment.
    pub(super) is_marked_clean: bool,
    // The checked segments that the next recovery may trust.
    checked_trusted: Vec<Offset>,
    dir_unsynced: bool,
    pub(super) steps: Vec<RecoveryStep>,
    report: RecoveryReport,
}

impl<S: Storage> RecoveryPlanner<S> {
    pub(super) fn new(
        location: LogLocation<S>,
        info: OpenInfo,
        listing: DirContents<S::File>,
    ) -> Result<Self, OpenError> {
        let path = location.dir.join(EPOCHS_FILE);
        let text = location.storage.read_small(&path).map_err(|e| disk_error(&path, e))?;
        // Even an empty list has a header, so an empty file has lost its content.
        let text = text.filter(|text| !text.is_empty());
        let epochs =
            text.and_then(|text| LeaderEpochs::parse(&String::from_utf8_lossy(&text)).ok());

        let report = RecoveryReport {
            removed_files: listing.leftovers,
            journal: listing.journal,
            ..RecoveryReport::default()
        };
        Ok(Self {
            location,
            may_have_gaps: info.config.compact,
            compacted_to: None,
            replaceable_from: None,
            accepts_unknown_transactions: false,
            is_tiering_unknown: false,
            first_own_epoch: LeaderEpoch::ZERO,
            info,
            segments: listing.segments,
            unindexed: listing.unindexed,
            snapshots: listing.snapshots,
            epochs_known: epochs.is_some(),
            has_lost_epochs_marker: listing.has_lost_epochs_marker,
            stored_epochs: epochs.clone(),
            epochs_end: Offset::ZERO,
            rebuild_txn_index_from: listing.rebuild_txn_index_from,
            first_invalid_txn_index: listing.rebuild_txn_index_from,
            lost_txn_indexes: Vec::new(),
            without_producers: Vec::new(),
            last_checked: None,
            trusted_before: Offset::ZERO,
            is_marked_clean: false,
            checked_trusted: Vec::new(),
            epochs: epochs.unwrap_or_default(),
            dir_unsynced: !listing.steps.is_empty(),
            steps: listing.steps,
            report,
        })
    }

    // Checks the segments that may not have been flushed, and those without valid indexes.
    pub(super) fn check_segments(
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
        let first_untrusted = self.segments.get(first_unflushed).or_else(|| self.segments.last());
        self.trusted_before =
            first_untrusted.map_or(Offset::ZERO, Segment::base).max(self.trusted_before);

        if first_unflushed < self.segments.len() {
            // The epochs after this point are taken from the batches.
            let from = self.segments[first_unflushed].base();
            self.epochs.truncate_from_end(from);
            self.epochs_end = from;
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
        let count = (first..self.segments.len())
            .take(MAX_CONCURRENT_CHECKS)
            .take_while(needs_check)
            .count();
        let end = first + count;

        let interval = self.info.config.index_interval_bytes;
        let unsynced_from = (!self.info.clean).then_some(self.info.recovery_point);
        // Each check owns its segment, so that it can run on another thread. The segments are put back below.
        let mut checks: Vec<_> = self
            .segments
            .splice(first..end, [])
            .map(|segment| SegmentCheck::new(&self.location, segment, interval))
            .map(|check| check.with_unsynced_from(unsynced_from))
            .collect();

        run(&mut checks);
        // Run any checks that the caller has skipped.
        checks.iter_mut().for_each(SegmentCheck::run);
        if checks.iter().any(SegmentCheck::has_failed_writes) {
            // A gap may now be lost records, so it cannot be attributed to compaction.
            self.may_have_gaps = false;
        }

        let (segments, checked): (Vec<_>, Vec<_>) =
            checks.into_iter().map(SegmentCheck::finish).unzip();
        self.segments.splice(first..first, segments);
        for (index, checked) in (first..).zip(checked) {
            let is_unflushed = first_unflushed <= index;
            self.apply_check_result(index, is_unflushed, checked?)?;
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
        let is_active_after_crash = !self.info.clean && index + 1 == self.segments.len();
        let Self { location, segments, report, epochs, steps, .. } = self;
        let segment = &mut segments[index];
        let path = location.dir.join(file_name(segment.base(), LOG_SUFFIX));

        // Record epochs only for unflushed segments: for an older one, `assign` would drop the valid later epochs.
        if unsynced && checked.position > 0 {
            for boundary in &checked.epochs {
                boundary.assign(epochs, self.stored_epochs.as_ref(), self.epochs_end);
            }
            self.epochs_end = checked.next;
        }
        report.checked_bytes += checked.position;
        report.rebuilt_segments += 1;

        let is_unindexed = self.unindexed.binary_search(&segment.base()).is_ok();
        if !checked.has_producers {
            self.without_producers.push(segment.base());
        } else if is_unindexed && checked.has_markers {
            self.lost_txn_indexes.push(segment.base());
        }

        // Have the rebuilt indexes synced, because startup after a clean shutdown trusts them.
        segment.set_unsynced(true);
        self.dir_unsynced = true;

        // After a crash, the active segment is sealed before its time index is trusted, so an empty one may stay empty.
        let may_stay_empty = is_active_after_crash && checked.was_empty.time_index;
        if !may_stay_empty {
            segment.complete_time_index(location).map_err(|source| disk_error(&path, source))?;
        }
        if checked.was_empty.offset_index && checked.was_empty.time_index && !is_unindexed {
            segment.note_empty_index_files();
        }
        if self.is_marked_clean || segment.base() < self.trusted_before {
            self.checked_trusted.push(segment.base());
        } else {
            steps.push(RecoveryStep::WriteIndexes(segment.base()));
        }

        self.last_checked = Some((segment.base(), checked.next));
        self.check_segment_end(index, unsynced, checked)
    }

    /// Handles what follows the last intact batch of a segment: preallocated zeros, corruption, or an offset gap.
    fn check_segment_end(
        &mut self,
        index: usize,
        unsynced: bool,
        checked: CheckResult,
    ) -> Result<(), OpenError> {
        let CheckResult { position, next, len, written, .. } = checked;
        let next_base = self.segments.get(index + 1).map(Segment::base);
        let synced_to =
            next_base.map_or(self.info.recovery_point, |base| base.min(self.info.recovery_point));

        match checked.corruption {
            // The rest of the file is preallocated zeros that were never trimmed.
            Some(_) if written == position && next >= synced_to => {
                self.plan_truncation(index, position);

                // Compaction leaves no zeros, so a gap after them is a failed write.
                if next_base.is_some_and(|base| next < base) {
                    self.may_have_gaps = false;
                }
                self.check_gap(index, next, unsynced)
            }
            Some(error) => self.handle_corruption(index, position, next, error, len, written),
            None => self.check_gap(index, next, unsynced),
        }
    }

    // Checks that the next segment begins where this one ends. Only compaction leaves gaps, and segments never overlap.
    // Gaps up to the recovery point are always allowed, since the topic may have been compacted under an earlier
    // config.
    fn check_gap(&mut self, index: usize, next: Offset, unsynced: bool) -> Result<(), OpenError> {
        let Some(base) = self.segments.get(index + 1).map(Segment::base) else { return Ok(()) };
        let compacted = self.may_have_gaps
            || base <= self.info.recovery_point
            || self.compacted_to.is_some_and(|end| base <= end);
        let fits = if compacted { next <= base } else { next == base };
        // Allow a gap below the log start offset: an interrupted deletion may have left some segments behind.
        let deleted = base <= self.info.log_start;
        if !unsynced || fits || deleted {
            return Ok(());
        }
        let size = self.segments[index].size();
        let error = if next < base {
            missing_offsets(next..base)
        } else {
            BatchError::BaseOffset(base.to_wire())
        };
        self.handle_corruption(index, size, next, error, size, size)
    }

    // Decides whether the corruption is a torn write, and plans to truncate it if so.
    fn handle_corruption(
        &mut self,
        index: usize,
        position: u64,
        next: Offset,
        source: BatchError,
        len: u64,
        written: u64,
    ) -> Result<(), OpenError> {
        if !self.info.accept_damage
            && self.replaceable_from.is_none_or(|replaceable| next < replaceable)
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

    pub(super) fn finish(
        mut self,
        topic_id: Option<TopicId>,
        is_tiered: bool,
    ) -> Result<RecoveryPlan<S>, OpenError> {
        let dir = self.location.dir.clone();
        let to_open_error = |error| read_error(&dir, error);
        let first = self.segments.first().map(Segment::base);
        let requested_start = self.info.log_start;
        let local_start = first.map_or(requested_start, |first| first.max(requested_start));
        let clean_shutdown_end = self.clean_shutdown_end();
        let mut end = match clean_shutdown_end {
            Some(end) => end,
            None => self.read_end_offset().map_err(to_open_error)?,
        };

        self.check_nothing_is_missing(end)?;
        self.report.ends_before = Some(self.info.recovery_point).filter(|point| end < *point);
        if self.segments.is_empty() || end < local_start {
            self.plan_full_truncation(local_start);
            end = local_start;
        }

        self.complete_epochs(local_start..end, is_tiered).map_err(to_open_error)?;
        let has_lost_epochs = is_tiered && self.track_lost_epochs(local_start);

        // Earlier epochs show remote records, but a follower that has just lowered its log start offset has none yet.
        let has_earlier_epochs =
            self.epochs.entries().first().is_some_and(|(_, start)| *start < local_start);
        let has_remote_records =
            is_tiered && (!self.is_tiering_unknown || has_earlier_epochs || has_lost_epochs);

        // A transaction may have begun in the remote records.
        let first_offset = if has_remote_records { requested_start } else { local_start };
        let (producers, snapshots) = self.rebuild_transaction_state(first_offset..end)?;

        let Self { location, info, mut segments, epochs, steps, report, .. } = self;
        let flushed = if info.clean { end } else { info.recovery_point.max(local_start).min(end) };
        segments.shrink_to_fit();
        // A clean shutdown skips a log that never held a record, so such a log may never have been synced.
        let unsynced = !info.clean || (end == Offset::ZERO && segments.len() == 1);

        let parts = LogParts {
            location,
            partition: info.partition,
            topic_id,
            config: info.config,
            segments,
            log_start: local_start,
            requested_start,
            is_tiered,
            has_lost_epochs,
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

    // If all records are below the log start offset, the log is fully truncated, as in Kafka. The records are
    // quarantined, because the checkpoint may belong to an earlier log with the same name.
    fn plan_full_truncation(&mut self, log_start: Offset) {
        self.steps.retain(|step| !matches!(step, RecoveryStep::WriteIndexes(_)));
        for removed in std::mem::take(&mut self.segments) {
            self.steps.push(RecoveryStep::QuarantineSegment(removed.base()));
        }

        self.first_invalid_txn_index = None;
        self.lost_txn_indexes.clear();

        self.steps.push(RecoveryStep::CreateSegment(log_start));
        self.segments.push(Segment::new(log_start, self.info.now));
        self.dir_unsynced = true;
    }

    // Rebuilds the producer state and the transaction indexes of a log with these offsets, and plans to store the
    // indexes. Also returns the usable snapshots.
    fn rebuild_transaction_state(
        &mut self,
        offsets: Range<Offset>,
    ) -> Result<(ProducerStateManager, Vec<Offset>), OpenError> {
        let Self { location, info, segments, .. } = self;
        let dir = &location.dir;

        let mut snapshots = usable_snapshots(location, &self.snapshots, info, offsets.end)
            .map_err(|error| disk_error(dir, error))?;
        let initial = replace_lost_start_snapshot(location, segments, offsets.start)
            .map_err(|error| disk_error(dir, error))?;

        // Until the next snapshot, only the transaction indexes show which aborted transactions began in remote storage.
        let lost = &self.lost_txn_indexes;
        let first_lost =
            lost.first().copied().into_iter().chain(self.first_invalid_txn_index).min();
        if let Some(first_lost) = first_lost
            && initial.is_some()
        {
            let oldest =
                load_oldest_snapshot(location, segments).map_err(|error| disk_error(dir, error))?;
            if oldest.is_none_or(|(_, at)| at > first_lost) {
                if !self.accepts_unknown_transactions {
                    return Err(errors::unknown_transaction_starts(dir, first_lost));
                }
                self.report.has_unknown_transactions = true;
            }
        }

        let replay = ProducerRebuildArgs {
            initial: initial.as_ref(),
            rebuild_txn_index_from: self.rebuild_txn_index_from,
            without_producers: &self.without_producers,
            end: offsets.end,
            limits: &info.config.decompress_limits,
            first_own_epoch: self.first_own_epoch,
        };

        let replayed = rebuild_lost_txn_indexes(location, segments, &mut snapshots, lost, replay)
            .map_err(|error| read_error(dir, error))?;
        let producers = rebuild_producers(location, segments, &mut snapshots, replay)
            .map_err(|error| read_error(dir, error))?;

        self.steps.extend(remove_unusable_snapshots(dir, segments, &self.snapshots, &snapshots));
        self.plan_final_index_steps(&replayed);
        Ok((producers, snapshots))
    }

    // An invalid index is the only sign that an old segment, and the transaction indexes after it, need recovery. So
    // these steps come last, and in descending order.
    fn plan_final_index_steps(&mut self, replayed: &[Offset]) {
        let last = self.segments.last().map_or(Offset::ZERO, Segment::base);
        let trusted_before = self.trusted_before.min(last);

        for base in self.segments.iter().map(Segment::base).rev() {
            let is_replayed = self.rebuild_txn_index_from.is_some_and(|from| base >= from)
                || replayed.binary_search(&base).is_ok();
            let is_checked = self.checked_trusted.binary_search(&base).is_ok();
            if !is_replayed && !is_checked {
                continue;
            }

            if self.is_marked_clean || base < trusted_before {
                self.steps.push(RecoveryStep::ReplaceIndexes(base));
            } else {
                self.steps.push(RecoveryStep::WriteIndexes(base));
            }
        }
    }

    // Makes the leader epochs match the log, whose local part has these offsets.
    fn complete_epochs(&mut self, local: Range<Offset>, is_tiered: bool) -> Result<(), ReadError> {
        if !self.epochs_known {
            self.epochs = read_epochs(&self.location, &mut self.segments)?;
        }

        // Followers and copies need the epochs of all local records, even of those that are back because the log start
        // offset was not checkpointed.
        let known_from = self.epochs.entries().first().map_or(local.end, |(_, start)| *start);
        if (is_tiered || !self.info.clean) && local.start < known_from {
            match read_epochs_before(&self.location, &mut self.segments, known_from) {
                Ok(earlier) => self.epochs.prepend(earlier.entries()),
                // Legacy batches have no epochs, and the scrubber reports corrupt ones.
                Err(ReadError::Corrupt { .. }) if !is_tiered => {}
                Err(error) => return Err(error),
            }
        }

        self.epochs.truncate_from_end(local.end);
        self.epochs.truncate_from_start(if is_tiered { self.info.log_start } else { local.start });
        if let Some(stored) = &self.stored_epochs {
            self.epochs.mark_current_if_equal(stored);
        }

        Ok(())
    }

    // Returns whether a tiered log lacks the epochs of its remote records because their file was lost, now or earlier.
    fn track_lost_epochs(&mut self, local_start: Offset) -> bool {
        let start = self.info.log_start;
        let lacks_epochs = start < local_start && self.epochs.epoch_at(start).is_none();
        let are_lost =
            lacks_epochs && (self.stored_epochs.is_none() || self.has_lost_epochs_marker);

        if are_lost && !self.has_lost_epochs_marker {
            self.steps.push(RecoveryStep::MarkEpochsAsLost);
        } else if !are_lost && self.has_lost_epochs_marker {
            self.steps.push(RecoveryStep::Remove(self.location.dir.join(LOST_EPOCHS_FILE)));
        }

        are_lost
    }

    // After a clean shutdown, checks that the log reaches the recovery point, because everything before it was synced.
    // After an unclean shutdown, `check_segments` handles this instead.
    fn check_nothing_is_missing(&self, end: Offset) -> Result<(), OpenError> {
        let Some(active) = self.segments.last() else { return Ok(()) };
        if !self.info.clean || self.info.accept_damage || self.info.recovery_point <= end {
            return Ok(());
        }

        let segment = active.base();
        let position = active.size();
        let source = missing_offsets(end..self.info.recovery_point);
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

        let segment = active.base();
        let last = active.last_batch(&self.location)?;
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
