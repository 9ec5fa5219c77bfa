//! Open transactions that no coordinator will end, because they began in another cluster or their state was lost. Their
//! entries have no producer epoch, so they fence no producer that gets the same id later.

use ottla_types::{Offset, ProducerId};

use super::{ProducerEntry, ProducerStateManager};

impl ProducerStateManager {
    /// A state with only these transactions, each given by its producer and first offset.
    pub(crate) fn with_ownerless_transactions(open: Vec<(ProducerId, Offset)>) -> Self {
        let mut state = Self::default();
        for (producer, first) in open {
            state.entries.insert(
                producer,
                ProducerEntry { transaction_start: Some(first), ..ProducerEntry::default() },
            );
            state.transactions.get_or_insert_default().ongoing.insert(first, producer);
        }
        state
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
