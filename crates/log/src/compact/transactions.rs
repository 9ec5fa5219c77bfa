//! Finds batches of aborted transactions, and markers whose transactions still have data (Kafka's
//! `CleanedTransactionMetadata`).
//!
//! The input is a log's batches in order, and the aborted transactions from its transaction index.

use std::collections::{BTreeMap, HashMap, HashSet};

use ottla_record::{BatchHeader, ControlType};
use ottla_types::{Offset, ProducerId};

use crate::txn_index::AbortedTransaction;

/// An aborted transaction that is ongoing at the current position.
#[derive(Debug)]
struct OngoingAbortedTransaction {
    entry: AbortedTransaction,
    data_seen: bool,
}

/// The transactions that are ongoing at the cleaner's current position in the log.
#[derive(Debug, Default)]
pub(crate) struct OngoingTransactions {
    ongoing_committed: HashSet<ProducerId>,
    ongoing_aborted: HashMap<ProducerId, OngoingAbortedTransaction>,
    /// Aborted transactions that start after the current position, keyed by first offset.
    upcoming: BTreeMap<Offset, AbortedTransaction>,
}

impl OngoingTransactions {
    /// Adds the aborted transactions of the next part of the log.
    pub(crate) fn add_aborted(&mut self, aborted: impl Iterator<Item = AbortedTransaction>) {
        self.upcoming.extend(aborted.map(|entry| (entry.first_offset, entry)));
    }

    fn track_aborted_up_to(&mut self, offset: Offset) {
        while let Some(first) = self.upcoming.first_entry().filter(|first| *first.key() <= offset) {
            let entry = first.remove();
            // A transaction that spans several segments is added once per segment, so keep its existing state.
            let aborted = || OngoingAbortedTransaction { entry, data_seen: false };
            self.ongoing_aborted.entry(entry.producer_id).or_insert_with(aborted);
        }
    }

    /// Handles a data batch; returns true if its transaction was aborted, so that it can be removed.
    pub(crate) fn on_data(&mut self, header: &BatchHeader) -> bool {
        self.track_aborted_up_to(header.last_offset());
        let Some(id) = header.producer_id else { return false };
        if !header.attributes.is_transactional() {
            return false;
        }

        match self.ongoing_aborted.get_mut(&id) {
            Some(aborted) => {
                aborted.data_seen = true;
                true
            }
            None => {
                self.ongoing_committed.insert(id);
                false
            }
        }
    }

    /// Handles a control batch; `control` is `None` if compaction has removed its record. Returns two values: whether
    /// the marker's transaction has no data left, and the transaction index entry of an aborted transaction that still
    /// has data.
    pub(crate) fn on_control(
        &mut self,
        header: &BatchHeader,
        control: Option<ControlType>,
    ) -> (bool, Option<AbortedTransaction>) {
        self.track_aborted_up_to(header.last_offset());
        let id = header.producer_id;
        match control {
            Some(ControlType::Abort) => match id.and_then(|id| self.ongoing_aborted.remove(&id)) {
                Some(aborted) if aborted.data_seen => (false, Some(aborted.entry)),
                _ => (true, None),
            },
            Some(ControlType::Commit) => {
                (!id.is_some_and(|id| self.ongoing_committed.remove(&id)), None)
            }
            Some(_) => (false, None),
            // A control batch is empty only if an earlier compaction removed its marker.
            None => (true, None),
        }
    }
}
