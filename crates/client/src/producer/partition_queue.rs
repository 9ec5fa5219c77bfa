//! The batches of one partition: which may be sent, and how a broker's response affects them. Performs no I/O and reads
//! no clock.
//!
//! A batch stays in the queue until it completes. After a failure the queue waits for all outstanding responses, and
//! then sends one batch at a time until one succeeds. Only the first batch's error is handled, because the errors of
//! later batches are caused by it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_record::NewRecord;
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, ProducerEpoch, Sequence};
use tokio::time::Instant;

use super::batch::{ProducerBatch, ProducerIdentity, ResultSender, SequenceInfo};
use super::{ProducerOptions, ProducerStats, Receipt};
use crate::error::ClientError;
use crate::retry::{BACKOFF_MAX, BACKOFF_MIN};

/// The broker's result for a batch.
pub(super) type BatchResult = Result<Option<Offset>, Arc<ClientError>>;

/// The errors of single records, by their index in the batch.
pub(super) type RecordErrors = std::collections::BTreeMap<usize, Arc<ClientError>>;

/// State that all partition queues of a producer update.
#[derive(Debug, Default)]
pub(super) struct SendState {
    pub(super) stats: ProducerStats,
    /// Results not yet delivered to the application.
    pub(super) results: Vec<CompletedBatch>,
    /// The producer id and epoch from InitProducerId; `None` while a new one must be requested.
    pub(super) identity: Option<ProducerIdentity>,
    /// The first error in the current transaction, which must then be aborted. Unused without transactions.
    pub(super) failure: Option<Arc<ClientError>>,
}

#[derive(Debug)]
pub(super) struct CompletedBatch {
    pub(super) receipt: Receipt,
    pub(super) waiters: Vec<(usize, ResultSender)>,
    pub(super) buffered_bytes: usize,
    pub(super) record_errors: RecordErrors,
}

#[derive(Debug)]
pub(super) struct PartitionQueue {
    pub(super) topic: Arc<str>,
    pub(super) partition: PartitionIndex,
    pub(super) leader: Option<NodeId>,
    /// Whether the partition was added to the open transaction.
    pub(super) is_in_transaction: bool,
    /// The earliest time of the next attempt.
    pub(super) retry_at: Instant,
    pub(super) last_error: Option<Arc<ClientError>>,
    options: Arc<ProducerOptions>,
    batches: VecDeque<ProducerBatch>,
    /// The number of outstanding responses, including those for batches that have already expired.
    in_flight: usize,
    /// Whether several batches may be in flight; true once the leader has accepted a batch. Until then the leader may
    /// have no state for this producer, so it could reject one batch and accept the next, which would reorder them.
    may_pipeline: bool,
    sequences: Option<SequenceState>,
    backoff: Duration,
    last_success: Instant,
    /// The batch size limit; reduced if the broker rejects a batch as too large.
    batch_bytes: usize,
    /// The size in bytes and record count of the last batch, used to preallocate the next batch.
    size_estimate: (usize, usize),
}

/// The identity and sequence number for the next new batch.
#[derive(Clone, Copy, Debug)]
struct SequenceState {
    /// The producer id and epoch as InitProducerId returned them. Batches use `identity`, which has the same producer
    /// id but may have a bumped epoch.
    assigned: ProducerIdentity,
    identity: ProducerIdentity,
    next: Sequence,
    /// A failed batch may have left a gap in the sequence numbers, so new batches need an epoch bump (KIP-360).
    has_gap: bool,
}

impl PartitionQueue {
    pub(super) fn new(
        topic: Arc<str>,
        partition: PartitionIndex,
        options: Arc<ProducerOptions>,
        now: Instant,
    ) -> Self {
        Self {
            topic,
            partition,
            leader: None,
            is_in_transaction: false,
            retry_at: now,
            last_error: None,
            batches: VecDeque::new(),
            in_flight: 0,
            may_pipeline: false,
            sequences: None,
            backoff: BACKOFF_MIN,
            last_success: now,
            batch_bytes: options.batch_bytes,
            size_estimate: (0, 0),
            options,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.batches
            .back()
            .is_some_and(|last| !last.is_closed && last.buffered_bytes + bytes <= self.batch_bytes)
    }

    /// Closes the open batch, so that it stops lingering.
    pub(super) fn close_batch(&mut self) {
        if let Some(last) = self.batches.back_mut().filter(|last| !last.is_closed) {
            last.is_closed = true;
            self.size_estimate = (last.buffered_bytes, last.tags.len());
        }
    }

    pub(super) fn open_batch(&mut self, now: Instant) {
        self.close_batch();
        let (bytes, records) = self.size_estimate;
        let capacity = (bytes + bytes / 4).min(self.batch_bytes);
        let batch = ProducerBatch::new(self.options.compression, capacity, records + 1, now);
        self.batches.push_back(batch);
    }

    /// Appends a record to the open batch; returns the bytes that it occupies.
    pub(super) fn push(
        &mut self,
        record: &NewRecord<'_>,
        tag: u64,
        waiter: Option<ResultSender>,
    ) -> usize {
        self.batches.back_mut().expect("a batch was opened").push(record, tag, waiter)
    }

    /// When the next batch is due to be sent; `None` if there is none, or if it must wait for responses.
    pub(super) fn due_at(&self, skip_linger: bool) -> Option<Instant> {
        let next = self.batches.iter().find(|batch| batch.request_id.is_none())?;
        let has_gap = self.sequences.is_some_and(|sequences| sequences.has_gap);
        let pipelines =
            self.may_pipeline && !has_gap && (self.options.idempotent || self.options.may_reorder);
        if self.in_flight > 0 && !pipelines {
            return None;
        }
        let lingers = !skip_linger && !next.is_closed && next.buffered_bytes < self.batch_bytes;
        Some(self.retry_at.max(if lingers {
            next.created + self.options.linger
        } else {
            next.created
        }))
    }

    /// Assigns the batch that is [due](Self::due_at) to the request `request_id`, and returns its bytes.
    pub(super) fn take_batch(
        &mut self,
        request_id: u64,
        send_state: &mut SendState,
    ) -> Option<Bytes> {
        let at = self.batches.iter().position(|batch| batch.request_id.is_none())?;
        if at + 1 == self.batches.len() {
            self.close_batch();
        }

        // A retried batch keeps its sequence number, so that the leader can detect a duplicate.
        let next = self.batches.get(at)?;
        let sequence_info = match next.sequence_info {
            None if self.options.idempotent => {
                Some(self.assign_sequence(next.record_count(), send_state)?)
            }
            existing => existing,
        };

        let next = self.batches.get_mut(at)?;
        // A batch has bytes only if an earlier attempt sealed it.
        let is_retry = !next.bytes.is_empty();
        send_state.stats.retries += u64::from(is_retry);
        next.sequence_info = sequence_info;
        if let Err(error) = next.seal() {
            let what = format!("batch for {}-{}", self.topic, self.partition);
            let error = ClientError::Records { what, reason: error.to_string() };
            self.complete(at, Err(Arc::new(error)), send_state);
            return None;
        }

        next.request_id = Some(request_id);
        self.in_flight += 1;
        Some(next.bytes.clone())
    }

    fn assign_sequence(&mut self, count: u32, send_state: &mut SendState) -> Option<SequenceInfo> {
        let assigned = send_state.identity?;
        let fresh =
            |identity| SequenceState { assigned, identity, next: Sequence::ZERO, has_gap: false };
        let sequences = match self.sequences.filter(|sequences| sequences.assigned == assigned) {
            Some(sequences) if !sequences.has_gap => sequences,
            // Change the producer id or epoch only with no batch in flight, so that batches cannot be reordered.
            _ if self.in_flight > 0 => return None,
            None => fresh(assigned),
            Some(SequenceState { identity, .. }) if identity.epoch.0 < EPOCH_MAX => {
                fresh(ProducerIdentity { epoch: ProducerEpoch(identity.epoch.0 + 1), ..identity })
            }
            Some(_) => {
                send_state.identity = None;
                return None;
            }
        };

        self.may_pipeline &= self.sequences.is_some_and(|old| old.identity == sequences.identity);
        self.sequences = Some(SequenceState { next: sequences.next.plus(count), ..sequences });

        let is_transactional = self.options.transactional_id.is_some();
        Some(SequenceInfo {
            identity: sequences.identity,
            sequence: sequences.next,
            is_transactional,
        })
    }

    /// Completes the batch that was sent in `request_id`, or prepares its retry. The batch may have expired meanwhile.
    pub(super) fn handle_response(
        &mut self,
        request_id: u64,
        result: BatchResult,
        now: Instant,
        send_state: &mut SendState,
    ) {
        self.in_flight -= 1;

        let mut all = self.batches.iter_mut().enumerate();
        let Some((at, batch)) = all.find(|(_, batch)| batch.request_id == Some(request_id)) else {
            return;
        };
        batch.request_id = None;

        let error = match result {
            Ok(base) => return self.handle_success(at, base, now, send_state),
            Err(error) => error,
        };
        let code = error.code();
        if code == Some(ErrorCode::DuplicateSequenceNumber) {
            // An earlier attempt was written, at an offset that is unknown.
            return self.handle_success(at, None, now, send_state);
        }

        let is_certainly_unwritten = code.is_some_and(|code| NOT_WRITTEN_ERRORS.contains(&code));
        batch.is_in_doubt |= !is_certainly_unwritten;
        self.may_pipeline = false;

        let is_first = at == 0;
        // With idempotence, a later batch fails because of the first one, which does not use up its retries.
        let is_failed_attempt = is_transient(&error) && (is_first || !self.options.idempotent);
        batch.failed_attempts = batch.failed_attempts.saturating_add(is_failed_attempt.into());

        if self.options.retries.is_some_and(|retries| batch.failed_attempts > retries) {
            // This batch fails for good; the backoff is for the batches after it.
            self.back_off(Arc::clone(&error), now);
            self.complete(at, Err(error), send_state);
            return;
        }

        // Only the first batch's error decides how to recover. A later batch stays queued, and is sent again.
        if !is_first {
            return;
        }

        match code {
            Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
                if batch.record_count() > 1 =>
            {
                self.split(send_state)
            }
            Some(ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId)
                if self.options.transactional_id.is_none() =>
            {
                if self.in_flight == 0 {
                    self.reset_sequences(&error, send_state);
                }
                self.back_off(error, now);
            }
            _ if is_transient(&error) => self.back_off(error, now),
            _ => self.complete(at, Err(error), send_state),
        }
    }

    fn handle_success(
        &mut self,
        at: usize,
        base: Option<Offset>,
        now: Instant,
        send_state: &mut SendState,
    ) {
        if at == 0 {
            self.may_pipeline = true;
            self.backoff = BACKOFF_MIN;
            self.last_success = now;
            self.last_error = None;
        }
        self.complete(at, Ok(base), send_state);
    }

    /// Resets the batches' sequence numbers for a new epoch. First fails every batch that an earlier attempt may have
    /// written or may still write, because resending it with new sequence numbers could duplicate its records.
    fn reset_sequences(&mut self, error: &Arc<ClientError>, send_state: &mut SendState) {
        while let Some(at) = self.batches.iter().position(|batch| batch.is_in_doubt) {
            self.complete(at, Err(Arc::clone(error)), send_state);
        }
        self.batches.iter_mut().for_each(ProducerBatch::clear_sequence);
        self.mark_sequence_gap();
    }

    fn split(&mut self, send_state: &mut SendState) {
        let Some(mut first) = self.batches.pop_front() else { return };
        // Lower the size limit for later batches, which would otherwise be rejected too.
        self.batch_bytes = self.batch_bytes.min(first.buffered_bytes.div_ceil(2));
        if self.reclaim_sequences(&first) {
            first.sequence_info = None;
        }
        self.batches.push_front(first.split());
        self.batches.push_front(first);
        send_state.stats.splits += 1;
    }

    /// Lets the next batch reuse a failed batch's sequence numbers. This requires that the batch was certainly not
    /// written and that no later sequence numbers were assigned. Returns false if they cannot be reused.
    fn reclaim_sequences(&mut self, batch: &ProducerBatch) -> bool {
        let (Some(sequence_info), Some(sequences)) = (batch.sequence_info, &mut self.sequences)
        else {
            return true;
        };
        let is_reclaimable = !batch.is_in_doubt
            && sequence_info.sequence.plus(batch.record_count()) == sequences.next;
        if is_reclaimable {
            sequences.next = sequence_info.sequence;
        }
        is_reclaimable
    }

    fn mark_sequence_gap(&mut self) {
        self.sequences =
            self.sequences.map(|sequences| SequenceState { has_gap: true, ..sequences });
    }

    /// Backs off after a transient error; the leader is then looked up again.
    pub(super) fn back_off(&mut self, error: Arc<ClientError>, now: Instant) {
        self.leader = None;
        self.may_pipeline = false;
        self.last_error = Some(error);
        self.retry_at = now + self.backoff;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    /// Whether the queue is backing off for the first time since its last successful batch.
    pub(super) fn has_failed_once(&self) -> bool {
        self.leader.is_none() && self.backoff == BACKOFF_MIN * 2
    }

    /// Fails the batches whose delivery timeout has expired; returns the next batch's deadline.
    pub(super) fn expire(&mut self, now: Instant, send_state: &mut SendState) -> Option<Instant> {
        loop {
            let deadline = self.batches.front()?.created.max(self.last_success)
                + self.options.delivery_timeout;
            if now < deadline {
                return Some(deadline);
            }
            let timed_out = || {
                Arc::new(ClientError::TimedOut { what: self.operation_description(), last: None })
            };
            self.complete(0, Err(self.last_error.clone().unwrap_or_else(timed_out)), send_state);
            self.may_pipeline = false;
        }
    }

    pub(super) fn operation_description(&self) -> String {
        format!("sending records to {}-{}", self.topic, self.partition)
    }

    /// Fails the batches that are not in flight.
    pub(super) fn fail_unsent(&mut self, error: &Arc<ClientError>, send_state: &mut SendState) {
        while let Some(at) = self.batches.iter().position(|batch| batch.request_id.is_none()) {
            self.complete(at, Err(Arc::clone(error)), send_state);
        }
    }

    fn complete(&mut self, at: usize, result: BatchResult, send_state: &mut SendState) {
        let Some(mut batch) = self.batches.remove(at) else { return };
        batch.is_in_doubt |= batch.request_id.is_some();

        match &result {
            Ok(_) => {
                send_state.stats.records += u64::from(batch.record_count());
                send_state.stats.batches += 1;
                send_state.stats.bytes += batch.bytes.len() as u64;
            }
            Err(error) => {
                send_state.stats.failed += u64::from(batch.record_count());
                if self.options.transactional_id.is_some() {
                    send_state.failure.get_or_insert_with(|| Arc::clone(error));
                }
                if !self.reclaim_sequences(&batch) {
                    self.mark_sequence_gap();
                }
            }
        }

        let receipt = Receipt {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            tags: batch.tags,
            bytes: batch.bytes.len(),
            is_in_doubt: batch.is_in_doubt && result.is_err(),
            result,
        };
        send_state.results.push(CompletedBatch {
            receipt,
            waiters: batch.waiters,
            record_errors: RecordErrors::new(),
            buffered_bytes: batch.buffered_bytes,
        });
    }
}

/// Whether a retry may succeed, at this leader or at a new one.
pub(super) fn is_transient(error: &ClientError) -> bool {
    error.is_retriable()
        || error.is_retriable_at_leader()
        || matches!(error, ClientError::TimedOut { .. })
}

/// Errors that guarantee that the leader has not written the batch.
const NOT_WRITTEN_ERRORS: [ErrorCode; 10] = [
    ErrorCode::MessageTooLarge,
    ErrorCode::RecordListTooLarge,
    ErrorCode::OutOfOrderSequenceNumber,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::InvalidRecord,
    ErrorCode::InvalidTimestamp,
    ErrorCode::CorruptMessage,
    ErrorCode::InvalidProducerEpoch,
    ErrorCode::ConcurrentTransactions,
];
const EPOCH_MAX: u16 = i16::MAX.unsigned_abs();

#[cfg(test)]
mod tests;
