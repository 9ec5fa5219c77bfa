//! The batches of one partition: which may be sent, and how a broker's response affects them. Performs no I/O and reads
//! no clock.
//!
//! A batch stays in the queue until it completes. After a failure the queue waits for all outstanding responses, and
//! then sends one batch at a time until one succeeds. Only an error for the first batch is acted on; later batches fail
//! as a consequence of it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_record::NewRecord;
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, ProducerEpoch, Sequence};
use tokio::time::Instant;

use super::batch::{Identity, Pending, Stamp, Waiter};
use super::{ProducerOptions, ProducerStats, Receipt};
use crate::error::ClientError;
use crate::tries::{PAUSE_MAX, PAUSE_MIN};

/// The broker's result for a batch.
pub(super) type Answer = Result<Option<Offset>, Arc<ClientError>>;

/// State that all partition queues of a producer update.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) stats: ProducerStats,
    /// Results not yet delivered to the application.
    pub(super) results: Vec<Finished>,
    /// Assigned by a broker; `None` while a new identity is needed.
    pub(super) identity: Option<Identity>,
    /// The first failure since the last transaction ended.
    pub(super) failure: Option<Arc<ClientError>>,
}

#[derive(Debug)]
pub(super) struct Finished {
    pub(super) receipt: Receipt,
    pub(super) waiters: Vec<(usize, Waiter)>,
    pub(super) weight: usize,
}

#[derive(Debug)]
pub(super) struct Lane {
    pub(super) topic: Arc<str>,
    pub(super) partition: PartitionIndex,
    pub(super) leader: Option<NodeId>,
    /// Whether the partition was added to the open transaction.
    pub(super) is_enlisted: bool,
    /// The earliest time of the next attempt.
    pub(super) resume: Instant,
    pub(super) last_error: Option<Arc<ClientError>>,
    options: Arc<ProducerOptions>,
    queue: VecDeque<Pending>,
    /// Outstanding responses, including those for expired batches.
    flying: usize,
    /// Whether the leader accepted the last batch. Until then it may have no state for this producer, and would accept
    /// a second batch after rejecting the first.
    is_proven: bool,
    numbers: Option<Numbers>,
    pause: Duration,
    last_success: Instant,
    /// The batch size limit; reduced if the broker rejects a batch as too large.
    batch_bytes: usize,
    /// Bytes and records of the last batch, as a capacity estimate for the next.
    usual: (usize, usize),
}

/// The identity and sequence number for the next new batch.
#[derive(Clone, Copy, Debug)]
struct Numbers {
    /// The identity that the broker assigned; `identity` may have a higher epoch.
    given: Identity,
    identity: Identity,
    next: Sequence,
    /// The leader may be missing a sequence number, so new batches need an epoch bump (KIP-360).
    has_gap: bool,
}

impl Lane {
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
            is_enlisted: false,
            resume: now,
            last_error: None,
            queue: VecDeque::new(),
            flying: 0,
            is_proven: false,
            numbers: None,
            pause: PAUSE_MIN,
            last_success: now,
            batch_bytes: options.batch_bytes,
            usual: (0, 0),
            options,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether the open batch has room for a record of this size.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.queue
            .back()
            .is_some_and(|last| !last.is_closed && last.weight + bytes <= self.batch_bytes)
    }

    /// Closes the open batch, so that it stops lingering.
    pub(super) fn close_batch(&mut self) {
        if let Some(last) = self.queue.back_mut().filter(|last| !last.is_closed) {
            last.is_closed = true;
            self.usual = (last.weight, last.tags.len());
        }
    }

    pub(super) fn open_batch(&mut self, now: Instant) {
        self.close_batch();
        let (bytes, records) = self.usual;
        let room = ((bytes + bytes / 4).min(self.batch_bytes), records + 1);
        self.queue.push_back(Pending::new(self.options.compression, room, now));
    }

    /// Appends a record to the open batch; returns the bytes that it occupies.
    pub(super) fn push(
        &mut self,
        record: &NewRecord<'_>,
        tag: u64,
        waiter: Option<Waiter>,
    ) -> usize {
        self.queue.back_mut().expect("a batch was opened").push(record, tag, waiter)
    }

    /// When the next batch is due to be sent; `None` if there is none, or if it must wait for responses.
    pub(super) fn due(&self, hurries: bool) -> Option<Instant> {
        let next = self.queue.iter().find(|batch| batch.flight.is_none())?;
        let has_gap = self.numbers.is_some_and(|numbers| numbers.has_gap);
        let overlaps =
            self.is_proven && !has_gap && (self.options.idempotent || self.options.may_reorder);
        if 0 < self.flying && !overlaps {
            return None;
        }
        let lingers = !hurries && !next.is_closed && next.weight < self.batch_bytes;
        Some(self.resume.max(if lingers {
            next.created + self.options.linger
        } else {
            next.created
        }))
    }

    /// Assigns the batch that is [due](Self::due) to the request `request_id`, and returns its bytes.
    pub(super) fn take(&mut self, flight: u64, ledger: &mut Ledger) -> Option<Bytes> {
        let at = self.queue.iter().position(|batch| batch.flight.is_none())?;
        if at + 1 == self.queue.len() {
            self.close_batch();
        }
        let next = self.queue.get(at)?;
        let stamp = match next.stamp {
            None if self.options.idempotent => Some(self.stamp(next.count(), ledger)?),
            known => known,
        };
        let next = self.queue.get_mut(at)?;
        ledger.stats.retries += u64::from(!next.bytes.is_empty());
        next.stamp = stamp;
        if let Err(error) = next.seal() {
            let what = format!("batch for {}-{}", self.topic, self.partition);
            self.finish(
                at,
                Err(Arc::new(ClientError::Records { what, reason: error.to_string() })),
                ledger,
            );
            return None;
        }
        next.flight = Some(flight);
        self.flying += 1;
        Some(next.bytes.clone())
    }

    fn stamp(&mut self, count: u32, ledger: &mut Ledger) -> Option<Stamp> {
        let given = ledger.identity?;
        let fresh = |identity| Numbers { given, identity, next: Sequence::ZERO, has_gap: false };
        let numbers = match self.numbers.filter(|numbers| numbers.given == given) {
            Some(numbers) if !numbers.has_gap => numbers,
            // Batches with different identities must not overtake each other.
            _ if 0 < self.flying => return None,
            None => fresh(given),
            Some(Numbers { identity, .. }) if identity.epoch.0 < EPOCH_MAX => {
                fresh(Identity { epoch: ProducerEpoch(identity.epoch.0 + 1), ..identity })
            }
            Some(_) => {
                ledger.identity = None;
                return None;
            }
        };
        self.is_proven &= self.numbers.is_some_and(|old| old.identity == numbers.identity);
        self.numbers = Some(Numbers { next: numbers.next.plus(count), ..numbers });
        let is_transactional = self.options.transactional_id.is_some();
        Some(Stamp { identity: numbers.identity, sequence: numbers.next, is_transactional })
    }

    /// Handles the response to the request `request_id`.
    pub(super) fn answered(
        &mut self,
        flight: u64,
        answer: Answer,
        now: Instant,
        ledger: &mut Ledger,
    ) {
        self.flying -= 1;
        let mut all = self.queue.iter_mut().enumerate();
        let Some((at, batch)) = all.find(|(_, batch)| batch.flight == Some(flight)) else { return };
        batch.flight = None;
        let error = match answer {
            Ok(base) => return self.succeed(at, base, now, ledger),
            Err(error) => error,
        };
        let code = error.code();
        if code == Some(ErrorCode::DuplicateSequenceNumber) {
            return self.succeed(at, None, now, ledger);
        }
        batch.is_in_doubt |= !code.is_some_and(|code| BEFORE_WRITING.contains(&code));
        self.is_proven = false;
        match code {
            _ if 0 < at => {}
            Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
                if 1 < batch.count() =>
            {
                self.split(ledger)
            }
            Some(ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId)
                if self.options.transactional_id.is_none() =>
            {
                if self.flying == 0 {
                    self.renumber(&error, ledger);
                }
                self.hinder(error, now);
            }
            _ if passes(&error) => self.hinder(error, now),
            _ => self.finish(0, Err(error), ledger),
        }
    }

    fn succeed(&mut self, at: usize, base: Option<Offset>, now: Instant, ledger: &mut Ledger) {
        if at == 0 {
            (self.is_proven, self.pause, self.last_success) = (true, PAUSE_MIN, now);
            self.last_error = None;
        }
        self.finish(at, Ok(base), ledger);
    }

    /// Resets the batches' sequence numbers for a new epoch. A batch that an earlier attempt may have written, or may
    /// still write, fails instead: with new sequence numbers it could be duplicated.
    fn renumber(&mut self, error: &Arc<ClientError>, ledger: &mut Ledger) {
        while let Some(at) = self.queue.iter().position(|batch| batch.is_in_doubt) {
            self.finish(at, Err(Arc::clone(error)), ledger);
        }
        self.queue.iter_mut().for_each(Pending::unstamp);
        self.note_gap();
    }

    fn split(&mut self, ledger: &mut Ledger) {
        let Some(mut first) = self.queue.pop_front() else { return };
        // Other batches of this size would be rejected too.
        self.batch_bytes = self.batch_bytes.min(first.weight.div_ceil(2));
        if self.take_back_numbers(&first) {
            first.stamp = None;
        }
        self.queue.push_front(first.split());
        self.queue.push_front(first);
        ledger.stats.splits += 1;
    }

    /// Reuses this batch's sequence numbers for the next batch, if they are the latest assigned and no broker can have
    /// written them.
    fn take_back_numbers(&mut self, batch: &Pending) -> bool {
        let (Some(stamp), Some(numbers)) = (batch.stamp, &mut self.numbers) else { return true };
        let are_free = !batch.is_in_doubt && stamp.sequence.plus(batch.count()) == numbers.next;
        if are_free {
            numbers.next = stamp.sequence;
        }
        are_free
    }

    fn note_gap(&mut self) {
        self.numbers = self.numbers.map(|numbers| Numbers { has_gap: true, ..numbers });
    }

    /// Backs off after a transient error; the leader is then looked up again.
    pub(super) fn hinder(&mut self, error: Arc<ClientError>, now: Instant) {
        (self.leader, self.is_proven, self.last_error) = (None, false, Some(error));
        self.resume = now + self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// Whether the last error was the first since the last success.
    pub(super) fn has_failed_once(&self) -> bool {
        self.leader.is_none() && self.pause == PAUSE_MIN * 2
    }

    /// Fails the batches whose delivery timeout has expired; returns the next batch's deadline.
    pub(super) fn expire(&mut self, now: Instant, ledger: &mut Ledger) -> Option<Instant> {
        loop {
            let end =
                self.queue.front()?.created.max(self.last_success) + self.options.delivery_timeout;
            if now < end {
                return Some(end);
            }
            let late = || Arc::new(ClientError::TimedOut { what: self.doing(), last: None });
            self.finish(0, Err(self.last_error.clone().unwrap_or_else(late)), ledger);
            self.is_proven = false;
        }
    }

    pub(super) fn doing(&self) -> String {
        format!("sending records to {}-{}", self.topic, self.partition)
    }

    /// Fails the batches that are not in flight.
    pub(super) fn fail(&mut self, error: &Arc<ClientError>, ledger: &mut Ledger) {
        while let Some(at) = self.queue.iter().position(|batch| batch.flight.is_none()) {
            self.finish(at, Err(Arc::clone(error)), ledger);
        }
    }

    fn finish(&mut self, at: usize, result: Answer, ledger: &mut Ledger) {
        let Some(mut batch) = self.queue.remove(at) else { return };
        batch.is_in_doubt |= batch.flight.is_some();
        match &result {
            Ok(_) => {
                ledger.stats.records += u64::from(batch.count());
                ledger.stats.batches += 1;
                ledger.stats.bytes += batch.bytes.len() as u64;
            }
            Err(error) => {
                ledger.stats.failed += u64::from(batch.count());
                if self.options.transactional_id.is_some() {
                    ledger.failure.get_or_insert_with(|| Arc::clone(error));
                }
                if !self.take_back_numbers(&batch) {
                    self.note_gap();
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
        ledger.results.push(Finished { receipt, waiters: batch.waiters, weight: batch.weight });
    }
}

/// Whether a retry may succeed, at this leader or at a new one.
pub(super) fn passes(error: &ClientError) -> bool {
    error.is_retriable()
        || error.passes_at_a_leader()
        || matches!(error, ClientError::TimedOut { .. })
}

/// Errors that guarantee that the leader has not written the batch.
const BEFORE_WRITING: [ErrorCode; 10] = [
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
