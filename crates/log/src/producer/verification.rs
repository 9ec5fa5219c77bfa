//! Transaction verification (KIP-890): before a producer's first batch of a transaction, the leader verifies the
//! transaction with the coordinator. The response is valid only if no transaction of that producer has ended in the
//! meantime.

use std::collections::HashMap;
use std::time::Duration;

use ottla_record::BatchHeader;
use ottla_types::{ProducerEpoch, ProducerId, Sequence, WallTime};

/// Permission to begin one transaction in one partition, after the coordinator has confirmed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionGuard(u64);

/// A transactional write of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionalWrite {
    /// The producer.
    pub producer: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// Sequence of the first record.
    pub first: Sequence,
}

impl TransactionalWrite {
    /// Extracts the write from a batch header; `None` if the batch is not transactional.
    pub fn of(header: &BatchHeader) -> Option<Self> {
        let producer = header.producer_id?;
        let epoch = header.producer_epoch?;
        let write = Self { producer, epoch, first: header.base_sequence? };
        header.attributes.is_transactional().then_some(write)
    }
}

/// A pending verification with a transaction coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct VerificationEntry {
    guard: TransactionGuard,
    epoch: ProducerEpoch,
    /// The lowest sequence seen so far; the batch with this sequence must be written first.
    first: Sequence,
    /// Whether the producer's epoch is bumped with each transaction.
    bumps_epochs: bool,
    since: WallTime,
}

/// Pending verifications, at most one per producer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingVerifications {
    entries: HashMap<ProducerId, VerificationEntry>,
    last_guard_id: u64,
}

impl PendingVerifications {
    /// Creates a guard for a producer that begins a transaction with this batch.
    pub(crate) fn start(
        &mut self,
        write: TransactionalWrite,
        bumps_epochs: bool,
        now: WallTime,
    ) -> TransactionGuard {
        let TransactionalWrite { producer, epoch, first } = write;
        let last_guard_id = &mut self.last_guard_id;
        let entry = self.entries.entry(producer).or_insert_with(|| {
            *last_guard_id += 1;
            VerificationEntry {
                guard: TransactionGuard(*last_guard_id),
                epoch,
                first,
                bumps_epochs,
                since: now,
            }
        });
        if entry.epoch < epoch {
            entry.epoch = epoch;
            entry.first = first;
        } else if entry.epoch == epoch {
            entry.first = entry.first.min(first);
        }
        entry.guard
    }

    pub(crate) fn is_guard_valid(
        &self,
        producer: ProducerId,
        guard: Option<TransactionGuard>,
    ) -> bool {
        guard.is_some() && self.entries.get(&producer).map(|entry| entry.guard) == guard
    }

    /// Whether the pending verification, if any, allows sequence `first`. `has_state` is false for an unknown producer.
    pub(crate) fn allows_sequence(
        &self,
        producer: ProducerId,
        first: Sequence,
        has_state: bool,
    ) -> bool {
        self.entries.get(&producer).is_none_or(|entry| {
            let begins = has_state || !entry.bumps_epochs || first == Sequence::ZERO;
            begins && first <= entry.first
        })
    }

    /// Clears the verification once the transaction has begun.
    pub(crate) fn on_transaction_start(&mut self, producer: ProducerId) {
        self.entries.remove(&producer);
    }

    /// Invalidates the pending verification when a marker with `epoch` ends a transaction. The verification is kept if
    /// the producer bumps its epoch with each transaction and the verification has the marker's epoch, because it then
    /// belongs to the next transaction.
    pub(crate) fn on_transaction_end(
        &mut self,
        producer: ProducerId,
        epoch: Option<ProducerEpoch>,
    ) {
        let is_for_next_transaction =
            |entry: &VerificationEntry| entry.bumps_epochs && Some(entry.epoch) == epoch;
        if self.entries.get(&producer).is_some_and(|entry| !is_for_next_transaction(entry)) {
            self.entries.remove(&producer);
        }
    }

    /// Removes verifications that are older than `expiration`.
    pub(crate) fn expire(&mut self, now: WallTime, expiration: Duration) {
        let oldest = now.minus(expiration);
        self.entries.retain(|_, entry| oldest < entry.since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCER: ProducerId = ProducerId(1);

    fn start(
        verifications: &mut PendingVerifications,
        epoch: u16,
        first: u32,
        bumps: bool,
    ) -> TransactionGuard {
        let now = WallTime::from_millis(1000);
        let (epoch, first) = (ProducerEpoch(epoch), Sequence(first));
        verifications.start(TransactionalWrite { producer: PRODUCER, epoch, first }, bumps, now)
    }

    #[test]
    fn marker_during_verification_invalidates_the_guard() {
        for (bumps, marker, stays_valid) in [(false, 1, false), (true, 1, true), (true, 0, false)] {
            let mut verifications = PendingVerifications::default();
            let guard = start(&mut verifications, 1, 0, bumps);
            verifications.on_transaction_end(PRODUCER, Some(ProducerEpoch(marker)));
            assert_eq!(
                verifications.is_guard_valid(PRODUCER, Some(guard)),
                stays_valid,
                "{bumps} {marker}"
            );
            // The next verification gets a new guard, even if everything else is equal.
            assert_eq!(start(&mut verifications, 1, 0, bumps) == guard, stays_valid);
        }
    }

    #[test]
    fn batches_awaiting_verification_stay_in_order() {
        let mut verifications = PendingVerifications::default();
        assert_eq!(start(&mut verifications, 0, 5, false), start(&mut verifications, 0, 3, false));
        assert!(!verifications.allows_sequence(PRODUCER, Sequence(5), true));
        assert!(verifications.allows_sequence(PRODUCER, Sequence(3), true));
        // A new epoch resets the lowest sequence.
        start(&mut verifications, 1, 7, false);
        assert!(verifications.allows_sequence(PRODUCER, Sequence(7), true));
        verifications.on_transaction_start(PRODUCER);
        assert!(verifications.allows_sequence(PRODUCER, Sequence(9), true));
        // An unknown producer must start at sequence 0 if its epoch is bumped with each transaction.
        start(&mut verifications, 1, 7, true);
        assert!(!verifications.allows_sequence(PRODUCER, Sequence(7), false));
        assert!(verifications.allows_sequence(PRODUCER, Sequence(7), true));
    }

    #[test]
    fn pending_verifications_expire() {
        let mut verifications = PendingVerifications::default();
        let guard = start(&mut verifications, 0, 0, false);
        verifications.expire(WallTime::from_millis(1500), Duration::from_secs(1));
        assert!(verifications.is_guard_valid(PRODUCER, Some(guard)));
        verifications.expire(WallTime::from_millis(2000), Duration::from_secs(1));
        assert!(!verifications.is_guard_valid(PRODUCER, Some(guard)));
        assert!(!verifications.is_guard_valid(PRODUCER, None));
    }
}
