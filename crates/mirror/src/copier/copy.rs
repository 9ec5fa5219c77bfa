//! Turns fetched batches into appends.

use ottla_record::Batch;
use ottla_types::{Now, Offset};

use super::{Append, Copier, FetchResult, LocalLog, Phase};
use crate::batches::SourceBatches;
use crate::status::StopReason;

impl Copier {
    /// Handles the response to a fetch that was sent at `sent`. `last_local` is the last batch of the local log, if the
    /// copier [is verifying](Self::is_verifying) and the log has one.
    pub fn on_fetch(
        &mut self,
        fetched: FetchResult,
        last_local: Option<&Batch>,
        sent: Now,
    ) -> Option<Append> {
        let FetchResult { high_watermark, log_start, mut records } = fetched;
        if !matches!(self.phase, Phase::Verifying(_) | Phase::Copying(_)) {
            return None;
        }

        self.source_start = self.source_start.max(Some(log_start));
        self.progress.source_end = Some((high_watermark, sent.wall));
        if high_watermark < self.log.end {
            self.on_shorter_source(high_watermark, sent);
            return None;
        }

        records.limit_to(high_watermark);
        if records.batches.is_empty() {
            self.required_bytes = self.required_bytes.max(records.incomplete_len.unwrap_or(0));
            if let Some(reason) = &records.corruption {
                self.on_corruption(reason, sent.mono);
                return None;
            }
        }

        if let Phase::Verifying(source_start) = self.phase
            && !self.verify(last_local, &mut records, source_start, sent)
        {
            return None;
        }
        let Phase::Copying(from) = self.phase else { return None };

        self.progress.aim_at(high_watermark, sent.wall);
        let append = self.plan_append(from, records, high_watermark, log_start, sent);
        if append.is_none() && self.route.is_some() {
            self.note_progress();
        }
        append
    }

    /// Handles an incremental fetch that did not mention the partition, because nothing has changed.
    pub fn on_unchanged(&mut self, sent: Now) {
        if let (Phase::Copying(_), Some((end, _))) = (self.phase, self.progress.source_end) {
            self.progress.source_end = Some((end, sent.wall));
            self.progress.aim_at(end, sent.wall);
            self.note_progress();
        }
    }

    fn plan_append(
        &mut self,
        from: Offset,
        mut records: SourceBatches,
        high_watermark: Offset,
        source_start: Offset,
        sent: Now,
    ) -> Option<Append> {
        let end = self.log.end;
        records.batches.retain(|batch| from < batch.header().next_offset());
        let first = records.batches.first().map(|batch| batch.header().base_offset);

        if let Some(first) = first.filter(|first| *first < end) {
            self.on_overlapping_batch(first, sent);
            return None;
        }

        // An empty response shows only that the source has no records if it also ends there.
        let restart_at = match first {
            Some(first) => Some(first.min(from)),
            None => (high_watermark == from).then_some(from),
        };
        let restart_at = restart_at.filter(|start| end < *start);

        // Nothing that was copied so far survives a skip.
        let keeps_records = self.log.has_records() && from == end;
        if keeps_records && records.has_gap(end) && !self.check_tombstones(sent) {
            return None;
        }
        if !keeps_records && first.is_some() {
            self.progress.first_copy_at = sent.wall;
        }

        if first.is_some() {
            self.progress.appended_at = sent.wall;
        }

        let new_end = records.end().or(restart_at).unwrap_or(end);
        let skipped_to = if end < from { from } else { Offset::ZERO };
        let followed = if self.rules.has_own_retention { Offset::ZERO } else { source_start };
        let log_start = skipped_to.max(followed).min(new_end);

        let has_effect = end < new_end || (self.log.start < log_start && from == end);
        has_effect.then_some(Append { end, restart_at, batches: records.batches, log_start })
    }

    /// Handles a batch that starts before the log's end. An empty log had no batch to verify, so its history may differ.
    fn on_overlapping_batch(&mut self, first: Offset, now: Now) {
        let reason = format!("it starts at offset {first}, before the mirror's end");

        if self.log.has_records() {
            self.on_corruption(&reason, now.mono);
        } else {
            let detail =
                format!("the source has another batch at offset {}: {reason}", self.log.end);
            self.halt(StopReason::Diverged, detail, now.mono);
        }
    }

    /// Returns false if the source's gap may be a tombstone or marker for a record that the log has.
    fn check_tombstones(&mut self, now: Now) -> bool {
        // The checkpoint has the time of the last complete copy, and the retention that was in force then.
        if !self.is_restored && !self.rules.allows_stale {
            self.wait_for_checkpoint(now.mono);
            return false;
        }

        let Some(retention) = self.stale_after() else { return true };
        if now.wall <= self.progress.complete_at().plus(retention) {
            return true;
        }

        let detail = format!(
            "the source has compacted records that were not copied within its delete.retention.ms of {} ms, so \
             tombstones or transaction markers may be missing",
            retention.as_millis()
        );
        self.halt(StopReason::Stale, detail, now.mono);
        false
    }

    /// Handles the success of an append. Returns the number of offsets that it has skipped because the source had deleted
    /// them.
    pub fn on_appended(&mut self, append: &Append) -> u64 {
        let from = match self.phase {
            Phase::Copying(from) if append.end == self.log.end => from,
            _ => {
                self.reset();
                return 0;
            }
        };

        // Offsets that precede the first copy are not lost. It may have been interrupted after the restart at its batch.
        let was_restarted = !self.log.has_records() && append.restart_at.is_none();
        let is_first_copy = append.end == Offset::ZERO || was_restarted;
        let lost = if is_first_copy { 0 } else { from.since(append.end) };
        self.progress.lost_offsets += lost;

        let last = append.batches.last().map(Batch::header);
        let end = last.map(|it| it.next_offset()).or(append.restart_at).unwrap_or(append.end);
        self.log = LocalLog::new(self.log.start.max(append.log_start), end);
        self.phase = Phase::Copying(end);

        if let Some(last) = last {
            self.last_epoch = last.leader_epoch.map(|epoch| (epoch, end));
            self.last_batch = Some((end, last.crc));
            self.has_seen_corruption = false;
            self.stop = None;
        }
        if append.restart_at.is_some() {
            self.is_unverified = false;
        }
        self.note_progress();
        lost
    }

    fn note_progress(&mut self) {
        self.progress.reach(self.log.end);
        self.error = None;
        self.failures = 0;

        if self.is_caught_up() {
            self.stop = None;
        }
    }
}
