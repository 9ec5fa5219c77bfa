//! Coordinator records and the batches in which they are written and read.

use bytes::Bytes;
use ottla_record::{
    Batch, BatchBuilder, BatchError, Batches, BuildError, Compression, ControlType,
    DecompressLimits, TransactionMarker,
};
use ottla_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::machine::Machine;

/// One record for a coordinator's topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Kafka's versioned key.
    pub key: Bytes,
    /// Kafka's versioned value; `None` is a tombstone.
    pub value: Option<Bytes>,
}

impl Record {
    /// Upper bound on the record's size in a batch, in bytes.
    pub(crate) fn max_size(&self) -> usize {
        // Six fields of at most 10 bytes: length, attributes, timestamp and offset deltas, key and value lengths.
        const OVERHEAD: usize = 60;
        OVERHEAD + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// The origin of a batch, which determines whether it is a plain, transactional or control batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// The coordinator itself.
    Coordinator,
    /// A producer, in a transaction.
    Transaction(TransactionProducer),
    /// The transaction coordinator, which ends a transaction with a marker.
    Marker(EndTransaction),
}

/// A transactional producer's id and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionProducer {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

/// A transaction marker to write (WriteTxnMarkers, API key 27).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTransaction {
    /// The producer id and the marker's epoch.
    pub producer: TransactionProducer,
    /// True for a commit, false for an abort.
    pub committed: bool,
    /// The transaction coordinator's epoch.
    pub coordinator_epoch: i32,
    /// Whether the producer epoch is bumped on every transaction (KIP-890).
    pub bumps_epochs: bool,
}

impl Writer {
    /// Builds a batch of `records`, all with the same timestamp. A marker takes no records.
    ///
    /// # Errors
    /// See [`BatchBuilder::build`].
    pub fn batch(
        self,
        records: &[Record],
        codec: Compression,
        now: Timestamp,
    ) -> Result<Bytes, BuildError> {
        let mut builder = BatchBuilder::new(codec);
        match self {
            Self::Coordinator => {}
            Self::Transaction(producer) => {
                // Kafka's coordinators use base sequence 0 for every batch.
                builder = builder.producer(producer.id, producer.epoch, Sequence::ZERO);
                builder = builder.transactional();
            }
            Self::Marker(end) => {
                let marker = TransactionMarker {
                    producer: end.producer.id,
                    epoch: end.producer.epoch,
                    committed: end.committed,
                    coordinator_epoch: end.coordinator_epoch,
                };
                return marker.batch(now);
            }
        }

        for Record { key, value } in records {
            builder.push_pair(now, Some(key), value.as_deref());
        }
        builder.build()
    }
}

/// Whether a batch is a transaction marker: `Some(true)` for a commit, `Some(false)` for an abort.
///
/// # Errors
/// Fails if the batch cannot be decoded.
pub fn marker_is_commit(batch: &Batch) -> Result<Option<bool>, BatchError> {
    if !batch.header().attributes.is_control() {
        return Ok(None);
    }
    let Some(record) = batch.records(&DecompressLimits::default())?.next() else { return Ok(None) };
    Ok(match ControlType::of(&record?)? {
        ControlType::Commit => Some(true),
        ControlType::Abort => Some(false),
        _ => None,
    })
}

/// Replays batches that were read from the log starting at offset `next`; returns the next offset to read.
///
/// # Errors
/// Fails if a batch is corrupt.
pub fn replay(
    machine: &mut impl Machine,
    mut next: Offset,
    records: Bytes,
) -> Result<Offset, BatchError> {
    for batch in Batches::new(records) {
        let batch = batch?;
        // The first batch may start before `next`; it is replayed in full.
        machine.replay_batch(&batch)?;
        next = next.max(batch.header().next_offset());
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000);

    fn build_batch(writer: Writer, records: &[Record]) -> Batch {
        let bytes = writer.batch(records, Compression::None, NOW).unwrap();
        Batches::new(bytes).next().unwrap().unwrap()
    }

    #[test]
    fn batch_type_matches_writer() {
        let records = [Record { key: "k".into(), value: None }];
        let producer = TransactionProducer { id: ProducerId(7), epoch: ProducerEpoch(1) };
        let plain = build_batch(Writer::Coordinator, &records);
        assert_eq!((plain.header().producer_id, marker_is_commit(&plain)), (None, Ok(None)));
        let transactional = build_batch(Writer::Transaction(producer), &records);
        assert!(transactional.header().attributes.is_transactional());
        assert_eq!(
            (transactional.header().producer_id, marker_is_commit(&transactional)),
            (Some(producer.id), Ok(None))
        );
        for committed in [true, false] {
            let end =
                EndTransaction { producer, committed, coordinator_epoch: 3, bumps_epochs: true };
            assert_eq!(
                marker_is_commit(&build_batch(Writer::Marker(end), &[])),
                Ok(Some(committed))
            );
        }
    }
}
