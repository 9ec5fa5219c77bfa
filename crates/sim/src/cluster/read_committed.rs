//! Reads from a replica as a `read_committed` consumer does: only committed records below the last stable offset.

use std::collections::BTreeSet;

use ottla_coordinator::marker_is_commit;
use ottla_record::{Batches, DecompressLimits};
use ottla_types::Offset;

use super::replica::Replica;
use crate::event::{CopiedRecord, TxnBatch};

/// The maximum size of one consumer read, in bytes.
const READ_BYTES: usize = 4_000;

impl Replica {
    /// Reads from `from`, which must be below the last stable offset. Returns the next offset to read and the data
    /// batches. Batches that a consumer must skip are included, with `is_committed` set to false.
    ///
    /// Batches are skipped as in Kafka's clients: all batches of a producer from the first offset of an aborted
    /// transaction to its abort marker.
    pub(super) fn read_committed(&mut self, from: Offset) -> (Offset, Vec<TxnBatch>) {
        let last_stable_offset = self.last_stable_offset();
        let bytes = self
            .log_mut()
            .read_bytes(from, READ_BYTES, last_stable_offset)
            .expect("the disk can be read");
        let mut aborted =
            self.log_mut().aborted_between(from, last_stable_offset).expect("the disk can be read");
        aborted.sort_by_key(|transaction| transaction.first_offset);
        let mut aborted = aborted.into_iter().peekable();
        let (mut aborted_producers, mut found, mut next) = (BTreeSet::new(), Vec::new(), from);
        for batch in Batches::new(bytes) {
            let batch = batch.expect("the log holds valid batches");
            let header = batch.header();
            next = header.next_offset();
            while let Some(txn) = aborted.next_if(|txn| txn.first_offset < next) {
                aborted_producers.insert(txn.producer_id);
            }
            let (producer, epoch) = header
                .producer_id
                .zip(header.producer_epoch)
                .expect("every batch in this topic is transactional");
            if let Some(committed) = marker_is_commit(&batch).expect("markers are well-formed") {
                if !committed {
                    aborted_producers.remove(&producer);
                }
                continue;
            }
            let records = batch
                .records(&DecompressLimits::default())
                .expect("the records are not compressed");
            let copied = records.map(|record| {
                let value = record.expect("a valid batch holds valid records").value;
                CopiedRecord::from_bytes(&value.expect("a copied record has a value"))
            });
            found.push(TxnBatch {
                base: header.base_offset.0,
                producer: producer.0,
                epoch: epoch.0,
                is_committed: !aborted_producers.contains(&producer),
                records: copied.collect(),
            });
        }
        (next, found)
    }
}
