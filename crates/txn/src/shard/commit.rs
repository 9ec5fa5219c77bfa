//! Writes changes to the log, and applies them when they are committed.

use ottla_coordinator::{Committed, Writer};
use ottla_types::{Offset, TopicPartition};

use super::TxnShard;
use crate::api::{AppendFailure, Markers, ProducerIdAndEpoch, Response, TxnError};
use crate::journal::Change;
use crate::records;
use crate::transaction::TransactionMetadata;
use crate::types::{AppendId, Now, Token, TransactionalId};

impl TxnShard {
    /// Writes the next state of a transactional id; no other change to that id is allowed until the record is
    /// committed.
    pub(super) fn write_change(
        &mut self,
        id: &TransactionalId,
        next: Option<TransactionMetadata>,
        reply: Option<(Token, Response)>,
    ) {
        self.write_change_with_intermediate(id, None, next, reply);
    }

    /// Like [`Self::write_change`], but writes a record for the `intermediate` state first, in the same batch. Only
    /// `next` is applied when the batch is committed.
    fn write_change_with_intermediate(
        &mut self,
        id: &TransactionalId,
        intermediate: Option<&TransactionMetadata>,
        next: Option<TransactionMetadata>,
        reply: Option<(Token, Response)>,
    ) {
        let entry = self.ids.entry(id.clone()).or_default();
        assert!(!entry.has_pending_change, "the transactional id already has a pending change");
        entry.has_pending_change = true;
        let stages = intermediate.map(Some).into_iter().chain([next.as_ref()]);
        let records = stages.map(|stage| records::encode(id, stage, self.config.version)).collect();
        let change = Change { id: id.clone(), next };
        let target = self.config.append_bytes_target;
        self.journal.push(Writer::Coordinator, records, [change], reply, target);
    }

    /// Reports that the last append succeeded; `end` is the offset after its last record. Its changes take effect, and
    /// its responses are returned, when the high watermark reaches `end`.
    ///
    /// # Panics
    /// If no append is outstanding, or the outstanding append has a different id.
    pub fn on_appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.journal.mark_appended(id, end, now.mono, self.config.commit_timeout);
        self.apply_committed(now);
    }

    /// Reports the high watermark of the partition.
    pub fn on_high_watermark(&mut self, now: Now, high_watermark: Offset) {
        // A new leader may report a stale high watermark.
        if self.high_watermark < high_watermark {
            self.high_watermark = high_watermark;
            self.apply_committed(now);
        }
    }

    /// Reports that the last append failed; its changes are dropped.
    ///
    /// # Panics
    /// If no append is outstanding, or the outstanding append has a different id.
    pub fn on_append_failed(&mut self, now: Now, id: AppendId, failure: AppendFailure) {
        let error = TxnError::from(failure);
        let failed = self.journal.remove_failed(id);

        let rejected = failed.waiting.into_iter();
        self.replies.extend(rejected.map(|(token, response)| (token, response.with_error(error))));

        for Change { id, next } in failed.changes {
            self.failed_appends += 1;
            let Some(entry) = self.ids.get_mut(&id) else { continue };
            entry.has_pending_change = false;

            match (&entry.stage, next) {
                (None, _) => {
                    self.ids.remove(&id);
                }
                // The markers are already written, so the completion record must follow: retry indefinitely.
                (
                    Some(TransactionMetadata::Ending(_)),
                    Some(TransactionMetadata::Idle(_) | TransactionMetadata::Open(_)),
                ) => {
                    self.completion_retries.insert(id.clone());
                    let at = now.mono.after(self.config.retry_backoff);
                    self.timers.retry.get_or_insert(at);
                }
                _ => {}
            }

            self.resume_waiting(now, &id);
        }
    }

    fn apply_committed(&mut self, now: Now) {
        while let Some(committed) = self.journal.next_committed(self.high_watermark) {
            let Change { id, next } = match committed {
                Committed::Change(change) => change,
                Committed::Waiting(reply) => {
                    self.replies.push_back(reply);
                    continue;
                }
            };
            match next {
                None => {
                    self.ids.remove(&id);
                }
                Some(stage) => {
                    let entry = self.ids.entry(id.clone()).or_default();
                    entry.has_pending_change = false;
                    entry.stage = Some(stage);
                }
            }
            self.on_state_committed(now, &id);
            self.resume_waiting(now, &id);
        }
    }

    /// Starts the work that a newly committed state requires, such as writing markers.
    pub(super) fn on_state_committed(&mut self, now: Now, id: &TransactionalId) {
        self.open.remove(id);
        match self.ids.get(id).and_then(|entry| entry.stage.as_ref()) {
            Some(TransactionMetadata::Open(_)) => {
                self.open.insert(id.clone());
            }
            Some(TransactionMetadata::Ending(ending)) if !ending.state.partitions.is_empty() => {
                self.markers.push_back(Markers {
                    id: id.clone(),
                    producer: (ending.producer.id, ending.producer.epoch),
                    outcome: ending.state.outcome,
                    version: ending.version,
                    partitions: ending.state.partitions.clone(),
                });
            }
            Some(TransactionMetadata::Ending(_)) => self.write_completion(now, id),
            Some(TransactionMetadata::Idle(_)) | None => {}
        }
        self.arm_timers(now);
    }

    /// Reports partitions that now have the marker requested by [`crate::Output::Mark`], or that were deleted. Stale
    /// reports are ignored.
    pub fn on_markers_written<'a>(
        &mut self,
        now: Now,
        id: &TransactionalId,
        producer: ProducerIdAndEpoch,
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) {
        let Some(entry) = self.ids.get_mut(id).filter(|entry| !entry.has_pending_change) else {
            return;
        };
        let Some(TransactionMetadata::Ending(ending)) = &mut entry.stage else { return };
        if (ending.producer.id, ending.producer.epoch) != producer {
            return;
        }
        for partition in partitions {
            ending.state.partitions.remove(partition);
        }
        if ending.state.partitions.is_empty() && !self.completion_retries.contains(id) {
            self.write_completion(now, id);
        }
    }

    /// Writes CompleteCommit or CompleteAbort once all partitions have their marker. If a request to begin the next
    /// transaction is already waiting, its Ongoing record shares the append, and therefore the fsync.
    pub(super) fn write_completion(&mut self, now: Now, id: &TransactionalId) {
        let stage = self.ids.get(id).and_then(|entry| entry.stage.as_ref());
        let Some(TransactionMetadata::Ending(ending)) = stage else { return };
        let completed = ending.complete(now.wall);
        let Some((token, add)) =
            self.waiting.take_first(id, (completed.producer.id, completed.producer.epoch))
        else {
            return self.write_change(id, Some(TransactionMetadata::Idle(completed)), None);
        };
        let next =
            TransactionMetadata::Open(completed.begin(add.partitions, add.version, now.wall));
        let reply = (token, Response::AddPartitions(Ok(())));
        self.write_change_with_intermediate(
            id,
            Some(&TransactionMetadata::Idle(completed)),
            Some(next),
            Some(reply),
        );
    }
}
