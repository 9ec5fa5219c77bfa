//! Verifies that the source's log still continues the mirrored one.

use ottla_record::{Batch, BatchHeader};
use ottla_types::{LeaderEpoch, Now, Offset};

use super::{Copier, GRACE_PERIOD, LocalLog, Phase, RECHECK_INTERVAL, SourceRange};
use crate::batches::{Comparison, SourceBatches, compare_batches};
use crate::status::StopReason;

impl Copier {
    /// Handles the source's offsets, which were requested at `sent`. `log` must be current.
    pub fn on_range(&mut self, log: LocalLog, source: SourceRange, sent: Now) {
        if self.phase != Phase::Locating {
            return;
        }

        self.log = log;
        self.source_start = Some(source.start);
        self.progress.source_end = Some((source.end, sent.wall));
        self.last_epoch.take_if(|(_, offset)| log.end < *offset);
        self.last_batch.take_if(|(offset, _)| log.end != *offset);
        if self.delete_retention != source.delete_retention {
            self.keep_retention(self.delete_retention, sent.wall);
            self.delete_retention = source.delete_retention;
        }

        if source.end < log.end {
            return self.on_shorter_source(source.end, sent);
        }
        self.shorter_since = None;

        if log.end == Offset::ZERO && !self.has_changed_history() {
            let at_timestamp = source.at_timestamp.unwrap_or(source.end);
            let from = if self.rules.start.is_some() { at_timestamp } else { source.start };
            self.phase = Phase::Copying(from.max(source.start));
        } else if log.has_records() && source.start < log.end {
            self.phase = Phase::Verifying(source.start);
        } else {
            self.on_last_batch_gone(source.start, true, sent);
        }
    }

    pub(super) fn on_shorter_source(&mut self, source_end: Offset, now: Now) {
        let end = self.log.end;
        let detail =
            format!("the source ends at offset {source_end}, before the mirror's end {end}");

        if now.mono.since(*self.shorter_since.get_or_insert(now.mono)) < GRACE_PERIOD {
            self.on_error(detail, now.mono);
        } else {
            self.halt(StopReason::Truncated, detail, now.mono);
        }
    }

    /// Compares the last local batch with the first fetched one, and removes that. Returns whether copying continues.
    pub(super) fn verify(
        &mut self,
        last_local: Option<&Batch>,
        fetched: &mut SourceBatches,
        source_start: Offset,
        now: Now,
    ) -> bool {
        let end = self.log.end;
        fetched.batches.retain(|batch| end <= batch.header().next_offset());

        // A response without records proves nothing.
        let Some(first) = fetched.batches.first() else { return false };
        let header = *first.header();
        let comparison = match last_local {
            _ if end <= header.base_offset => Comparison::Inconclusive,
            _ if end < header.next_offset() => Comparison::Different,
            Some(local) => compare_batches(local, first),
            None if !self.is_restored && self.last_batch.is_none() => {
                self.wait_for_checkpoint(now.mono);
                return false;
            }
            None => self.compare_checksum(&header),
        };

        match comparison {
            Comparison::Identical | Comparison::Compacted => {
                fetched.batches.remove(0);
                self.last_epoch = header.leader_epoch.map(|epoch| (epoch, end));
                self.last_batch = Some((end, last_local.map_or(header.crc, |it| it.header().crc)));
                self.has_matched = true;
                self.is_unverified = false;
                self.stop.take_if(|it| it.reason.is_changed_history());
                self.phase = Phase::Copying(end);
                return true;
            }
            Comparison::Different => {
                let detail = format!("the source has another batch at offset {}", end.0 - 1);
                self.halt(StopReason::Diverged, detail, now.mono);
            }
            Comparison::Inconclusive => {
                let is_conclusive = last_local.is_some() || end <= header.base_offset;
                self.on_last_batch_gone(source_start, is_conclusive, now);
            }
        }
        false
    }

    /// Compares the source's batch with a mirrored one that is only in remote storage.
    fn compare_checksum(&self, source: &BatchHeader) -> Comparison {
        // Compaction changes the checksum of a batch from which it removes a record, or in which it finds a tombstone. A
        // batch in format 0 or 1 has no leader epoch, and does not show that it has lost its first records.
        let is_whole = source.leader_epoch.is_some()
            && u64::from(source.record_count) == source.next_offset().since(source.base_offset)
            && !source.attributes.has_delete_horizon();
        // Each replica compacts its own log, so the mirrored batch may be a compacted form of this one.
        let is_unchanged = is_whole && self.delete_retention.is_none();

        match self.last_batch {
            Some((end, _)) if end != source.next_offset() => Comparison::Inconclusive,
            Some((_, crc)) if crc == source.crc => Comparison::Identical,
            Some(_) if is_unchanged || self.shortest_retention().is_none() => Comparison::Different,
            _ => Comparison::Inconclusive,
        }
    }

    fn on_last_batch_gone(&mut self, source_start: Offset, is_conclusive: bool, now: Now) {
        if self.has_changed_history() {
            self.retry_at = now.mono.after(RECHECK_INTERVAL);
            self.reset();
        } else if !self.is_restored && !self.has_matched && self.log.has_records() {
            // An earlier leader may have stopped the partition, or recorded an epoch.
            self.wait_for_checkpoint(now.mono);
        } else if self.last_epoch.is_some() {
            self.phase = Phase::CheckingEpoch { source_start, is_conclusive };
        } else {
            self.continue_at(source_start, false, now);
        }
    }

    /// Handles the largest epoch up to the requested one that the source has, and its end offset. It is `None` if the
    /// source does not know or cannot say.
    pub fn on_epoch_end(&mut self, found: Option<(LeaderEpoch, Offset)>, now: Now) {
        let (Phase::CheckingEpoch { source_start, is_conclusive }, Some((epoch, known_to))) =
            (self.phase, self.last_epoch)
        else {
            return;
        };
        let current_epoch = self.route.and_then(|(_, current)| current);

        let has_diverged = match found {
            Some((found_epoch, epoch_end)) => found_epoch < epoch || epoch_end < known_to,
            None => current_epoch.is_some_and(|current| current < epoch),
        };
        if has_diverged {
            let detail = format!(
                "the source no longer has its records of leader epoch {epoch} up to offset {known_to}"
            );
            return self.halt(StopReason::Diverged, detail, now.mono);
        }

        let is_verified =
            is_conclusive && found.is_some_and(|(_, epoch_end)| self.log.end <= epoch_end);
        self.continue_at(source_start, is_verified, now);
    }

    fn continue_at(&mut self, source_start: Offset, is_verified: bool, now: Now) {
        let end = self.log.end;
        self.is_unverified = !is_verified && self.log.has_records();

        // A marker may be among the deleted records, and a restart would delete the older ones.
        if end < source_start && self.rules.has_own_retention && self.log.has_records() {
            let detail = format!(
                "the source has deleted offsets {end} to {} before they were copied",
                source_start.0 - 1
            );
            return self.halt(StopReason::Overtaken, detail, now.mono);
        }
        self.phase = Phase::Copying(end.max(source_start));
    }
}
