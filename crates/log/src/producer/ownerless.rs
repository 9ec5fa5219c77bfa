//! Open transactions that no coordinator will end, because they began in another cluster or their state was lost. Their
//! entries have no producer epoch, so they fence no producer that gets the same id later.

use ottla_record::BatchHeader;
use ottla_types::{LeaderEpoch, Offset, ProducerId};

use super::{ProducerEntry, ProducerStateManager, TransactionMarker};
use crate::txn_index::AbortedTransaction;

/// Whether another cluster's producer wrote the batch.
pub(crate) fn is_mirrored(header: &BatchHeader, first_own_epoch: LeaderEpoch) -> bool {
    header.leader_epoch.is_some_and(|epoch| epoch < first_own_epoch)
}

impl ProducerStateManager {
    /// A state with only these transactions, each given by its producer and first offset.
    pub(crate) fn with_ownerless_transactions(open: Vec<(ProducerId, Offset)>) -> Self {
        let mut state = Self::default();
        for (producer, first) in open {
            state.begin_ownerless(producer, first);
        }
        state
    }

    fn begin_ownerless(&mut self, producer: ProducerId, first: Offset) {
        self.entries.insert(producer, ownerless_entry(first));
        self.transactions.get_or_insert_default().ongoing.insert(first, producer);
    }

    /// Tracks only the batch's transaction.
    pub(super) fn apply_mirrored_batch(&mut self, header: &BatchHeader) {
        let Some(producer) = header.producer_id else { return };
        let is_open = self.entries.get(&producer).is_some_and(|it| it.transaction_start.is_some());

        if header.attributes.is_transactional() && !is_open {
            self.begin_ownerless(producer, header.base_offset);
        }
    }

    /// Ends the transaction, and forgets its producer.
    pub(super) fn apply_mirrored_marker(
        &mut self,
        header: &BatchHeader,
        marker: TransactionMarker,
    ) -> Option<AbortedTransaction> {
        let aborted = self.apply_marker(header, marker);
        self.entries.remove(&header.producer_id?);
        aborted
    }

    /// Forgets what the batches before `own_start` have left, except their open transactions. The log ends at `end`.
    pub(crate) fn disown_before(&mut self, own_start: Offset, end: Offset) {
        self.entries.retain(|_, entry| {
            let had_batches = !entry.batches.is_empty();
            entry.batches.retain(|batch| own_start <= batch.last_offset);

            // The state does not show where a producer's last marker is.
            let is_mirrored = own_start == end || (had_batches && entry.batches.is_empty());
            if !is_mirrored {
                return true;
            }

            let Some(first) = entry.transaction_start else { return false };
            *entry = ownerless_entry(first);
            true
        });
    }

    pub(crate) fn open_transactions(&self) -> impl Iterator<Item = (ProducerId, Offset)> {
        self.transactions
            .iter()
            .flat_map(|it| &it.ongoing)
            .map(|(first, producer)| (*producer, *first))
    }

    pub(crate) fn ownerless_transactions(&self) -> impl Iterator<Item = ProducerId> {
        let has_no_epoch =
            |producer: &ProducerId| self.entries.get(producer).is_some_and(|it| it.epoch.is_none());
        self.open_transactions().map(|(producer, _)| producer).filter(has_no_epoch)
    }
}

fn ownerless_entry(first: Offset) -> ProducerEntry {
    ProducerEntry { transaction_start: Some(first), ..ProducerEntry::default() }
}
