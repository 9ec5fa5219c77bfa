//! Finds the batches of aborted transactions in a Fetch response (KIP-98): the broker lists the
//! transactions, and the client skips their records.

use std::collections::BTreeSet;

use ottla_protocol::fetch_response::AbortedTransaction;
use ottla_record::{Batch, ControlType, DecompressLimits};
use ottla_types::{Offset, ProducerId};

/// Tracks the aborted transactions in one partition's Fetch response while its batches are read.
#[derive(Debug)]
pub(crate) struct AbortedTransactions {
    /// The first offset and producer id of each aborted transaction not reached yet, sorted by descending offset.
    upcoming: Vec<(Offset, ProducerId)>,
    open: BTreeSet<ProducerId>,
}

impl AbortedTransactions {
    /// If the broker sent no list of aborted transactions (`None`), no records are skipped.
    pub(crate) fn new(transactions: Option<Vec<AbortedTransaction>>) -> Self {
        let start = |transaction: AbortedTransaction| {
            Offset::from_wire(transaction.first_offset)
                .zip(ProducerId::from_wire(transaction.producer_id))
        };
        let mut upcoming: Vec<_> = transactions.into_iter().flatten().filter_map(start).collect();
        upcoming.sort_unstable_by(|transaction, other| other.cmp(transaction));
        Self { upcoming, open: BTreeSet::new() }
    }

    /// Whether `batch` belongs to an aborted transaction. Must be called for every batch, in offset order.
    pub(crate) fn should_skip(&mut self, batch: &Batch) -> bool {
        let header = batch.header();
        while let Some((_, producer)) =
            self.upcoming.pop_if(|(first, _)| *first <= header.last_offset())
        {
            self.open.insert(producer);
        }

        let Some(producer) = header.producer_id else { return false };
        if !header.attributes.is_transactional() {
            return false;
        }

        if header.attributes.is_control() {
            let records = batch.records(&DecompressLimits::default());
            let first = records.ok().and_then(|mut records| records.next()?.ok());
            let is_abort_marker =
                first.is_some_and(|record| ControlType::of(&record) == Ok(ControlType::Abort));
            if is_abort_marker {
                self.open.remove(&producer);
            }
            return false;
        }

        self.open.contains(&producer)
    }
}

#[cfg(test)]
mod tests {
    use ottla_record::{BatchBuilder, Compression, TransactionMarker};
    use ottla_types::{ProducerEpoch, Sequence, Timestamp};

    use super::*;

    #[test]
    fn aborted_batches_are_skipped_until_the_abort_marker() {
        let data = |offset, producer, transactional: bool| {
            let (id, epoch) = (ProducerId(producer), ProducerEpoch(0));
            let mut builder = BatchBuilder::new(Compression::None)
                .base_offset(Offset(offset))
                .producer(id, epoch, Sequence(0));
            if transactional {
                builder = builder.transactional();
            }
            builder.push_pair(Timestamp(1), None, Some(b"x"));
            Batch::parse(builder.build().unwrap()).unwrap()
        };
        let marker = |producer, committed| {
            let (producer, epoch) = (ProducerId(producer), ProducerEpoch(0));
            let marker = TransactionMarker { producer, epoch, committed, coordinator_epoch: 0 };
            Batch::parse(marker.batch(Timestamp(1)).unwrap()).unwrap()
        };
        let transactions = [(3, 1), (6, 2)]
            .map(|(first_offset, producer_id)| AbortedTransaction { first_offset, producer_id });
        let mut aborted = AbortedTransactions::new(Some(transactions.into()));
        for (batch, is_skipped) in [
            (data(2, 1, true), false), // belongs to the previous transaction
            (data(3, 1, true), true),
            (data(4, 2, true), false),
            (data(5, 1, false), false),
            (marker(2, true), false),
            (data(6, 2, true), true),
            (data(7, 1, true), true),
            (marker(1, false), false),
            (data(9, 1, true), false),
            (data(10, 2, true), true),
        ] {
            assert_eq!(aborted.should_skip(&batch), is_skipped, "{:?}", batch.header());
        }
    }
}
