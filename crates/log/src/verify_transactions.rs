//! Compares the transaction index with the transaction markers. The index has no checksum, and a wrong entry exposes
//! aborted records or hides committed ones.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use ottla_record::{Batch, BatchHeader, DecompressLimits};
use ottla_types::{Offset, ProducerId};

use crate::partition::read_marker;
use crate::txn_index::AbortedTransaction;

/// The transactions in the batches seen so far.
#[derive(Default)]
pub(crate) struct TransactionTracker {
    producers: HashMap<ProducerId, ProducerTransactions>,
    /// The first offsets of all open transactions.
    open: BTreeSet<Offset>,
}

#[derive(Clone, Copy, Default)]
struct ProducerTransactions {
    /// The offset after the producer's last marker.
    earliest: Offset,
    /// The offset of the open transaction's first batch that still has records in the log.
    first: Option<Offset>,
}

/// An abort marker, and what the batches before it show about its transaction.
pub(crate) struct AbortMarker {
    producer_id: ProducerId,
    seen: ProducerTransactions,
    /// The first offset of the oldest other transaction that is still open after this marker.
    first_open: Option<Offset>,
}

impl TransactionTracker {
    /// Processes the next batch, whose checksum is valid. Returns the abort if it is an abort marker.
    pub(crate) fn observe(&mut self, header: &BatchHeader, bytes: &[u8]) -> Option<AbortMarker> {
        let producer_id = header.producer_id?;
        if !header.attributes.is_transactional() {
            return None;
        }

        let state = self.producers.entry(producer_id).or_default();
        if !header.attributes.is_control() {
            // Ignore empty batches, which compaction leaves as a producer's last batch.
            if header.record_count > 0 {
                self.open.insert(*state.first.get_or_insert(header.base_offset));
            }
            return None;
        }

        let ended = ProducerTransactions { earliest: header.next_offset(), first: None };
        let seen = std::mem::replace(state, ended);
        if let Some(first) = seen.first {
            self.open.remove(&first);
        }

        let batch = Batch::parse(Bytes::copy_from_slice(bytes)).ok()?;
        let marker = read_marker(&batch, &DecompressLimits::default()).ok()??;
        marker.aborts.then_some(AbortMarker {
            producer_id,
            seen,
            first_open: self.open.first().copied(),
        })
    }
}

impl AbortMarker {
    /// Whether the transaction has records that an index entry must hide.
    pub(crate) fn has_records(&self) -> bool {
        self.seen.first.is_some()
    }

    /// Whether the index entry covers exactly this transaction's records. Its first offset may be below the first
    /// record seen, because earlier records may have been deleted.
    pub(crate) fn matches(&self, entry: &AbortedTransaction) -> bool {
        let latest = self.seen.first.unwrap_or(entry.last_offset);
        entry.producer_id == self.producer_id
            && (self.seen.earliest..=latest).contains(&entry.first_offset)
            // The entry's last stable offset must not be above the start of an open transaction, because a reader whose
            // range ends before that offset skips all later entries.
            && self.first_open.is_none_or(|first| entry.last_stable_offset <= first)
    }
}
