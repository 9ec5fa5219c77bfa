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
        let (producer, epoch) = (header.producer_id?, header.producer_epoch?);
        let write = Self { producer, epoch, first: header.base_sequence? };
        header.attributes.is_transactional().then_some(write)
    }
}

/// A pending verification with a transaction coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Question {
    guard: TransactionGuard,
    epoch: ProducerEpoch,
    /// The lowest sequence seen so far: a later batch must not be written before that batch.
    first: Sequence,
    /// Whether the producer's epoch is bumped with each transaction.
    bumps_epochs: bool,
    since: WallTime,
}

/// Pending verifications, at most one per producer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verifications {
    questions: HashMap<ProducerId, Question>,
    asked: u64,
}

impl Verifications {
    /// Creates a guard for a producer that begins a transaction with this batch.
    pub(crate) fn ask(
        &mut self,
        write: TransactionalWrite,
        bumps_epochs: bool,
        now: WallTime,
    ) -> TransactionGuard {
        let TransactionalWrite { producer, epoch, first } = write;
        let asked = &mut self.asked;
        let question = self.questions.entry(producer).or_insert_with(|| {
            *asked += 1;
            Question { guard: TransactionGuard(*asked), epoch, first, bumps_epochs, since: now }
        });
        if question.epoch < epoch {
            (question.epoch, question.first) = (epoch, first);
        } else if question.epoch == epoch {
            question.first = question.first.min(first);
        }
        question.guard
    }

    /// Whether a guard is still valid.
    pub(crate) fn holds(&self, producer: ProducerId, guard: Option<TransactionGuard>) -> bool {
        guard.is_some() && self.questions.get(&producer).map(|question| question.guard) == guard
    }

    /// Whether the first batch of a transaction may have this sequence; `has_state` is false for an unknown producer.
    pub(crate) fn allows(&self, producer: ProducerId, first: Sequence, known: bool) -> bool {
        self.questions.get(&producer).is_none_or(|question| {
            let begins = known || !question.bumps_epochs || first == Sequence::ZERO;
            begins && first <= question.first
        })
    }

    /// Clears the verification once the transaction has begun.
    pub(crate) fn begun(&mut self, producer: ProducerId) {
        self.questions.remove(&producer);
    }

    /// Invalidates the verification when a transaction ends, unless the epoch is bumped with each transaction and the
    /// verification is for the next one.
    pub(crate) fn ended(&mut self, producer: ProducerId, epoch: Option<ProducerEpoch>) {
        let next = |question: &Question| question.bumps_epochs && Some(question.epoch) == epoch;
        if self.questions.get(&producer).is_some_and(|question| !next(question)) {
            self.questions.remove(&producer);
        }
    }

    /// Removes verifications that are older than `expiration`.
    pub(crate) fn expire(&mut self, now: WallTime, expiration: Duration) {
        let oldest = now.minus(expiration);
        self.questions.retain(|_, question| oldest < question.since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCER: ProducerId = ProducerId(1);

    fn ask(all: &mut Verifications, epoch: u16, first: u32, bumps: bool) -> TransactionGuard {
        let now = WallTime::from_millis(1000);
        let (epoch, first) = (ProducerEpoch(epoch), Sequence(first));
        all.ask(TransactionalWrite { producer: PRODUCER, epoch, first }, bumps, now)
    }

    #[test]
    fn a_marker_in_between_makes_the_answer_worthless() {
        for (bumps, marker, holds) in [(false, 1, false), (true, 1, true), (true, 0, false)] {
            let mut all = Verifications::default();
            let guard = ask(&mut all, 1, 0, bumps);
            all.ended(PRODUCER, Some(ProducerEpoch(marker)));
            assert_eq!(all.holds(PRODUCER, Some(guard)), holds, "{bumps} {marker}");
            // The next verification gets a new guard, even if everything else is equal.
            assert_eq!(ask(&mut all, 1, 0, bumps) == guard, holds);
        }
    }

    #[test]
    fn batches_that_wait_together_do_not_overtake_each_other() {
        let mut all = Verifications::default();
        assert_eq!(ask(&mut all, 0, 5, false), ask(&mut all, 0, 3, false));
        assert!(!all.allows(PRODUCER, Sequence(5), true));
        assert!(all.allows(PRODUCER, Sequence(3), true));
        // A new epoch resets the lowest sequence.
        ask(&mut all, 1, 7, false);
        assert!(all.allows(PRODUCER, Sequence(7), true));
        all.begun(PRODUCER);
        assert!(all.allows(PRODUCER, Sequence(9), true));
        // An unknown producer must start at sequence 0 if its epoch is bumped with each transaction.
        ask(&mut all, 1, 7, true);
        assert!(!all.allows(PRODUCER, Sequence(7), false));
        assert!(all.allows(PRODUCER, Sequence(7), true));
    }

    #[test]
    fn nobody_is_waited_for_for_ever() {
        let mut all = Verifications::default();
        let guard = ask(&mut all, 0, 0, false);
        all.expire(WallTime::from_millis(1500), Duration::from_secs(1));
        assert!(all.holds(PRODUCER, Some(guard)));
        all.expire(WallTime::from_millis(2000), Duration::from_secs(1));
        assert!(!all.holds(PRODUCER, Some(guard)));
        assert!(!all.holds(PRODUCER, None));
    }
}
