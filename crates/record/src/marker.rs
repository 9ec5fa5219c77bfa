//! Transaction markers, which end a transaction in one partition (KIP-98).

use bytes::Bytes;
use ottla_codec::encode_with_prefix;
use ottla_types::{ProducerEpoch, ProducerId, Timestamp};

use crate::builder::BatchBuilder;
use crate::control::ControlType;
use crate::error::BuildError;
use crate::generated::EndTxnMarker;
use crate::header::Compression;

/// The end of a producer's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionMarker {
    /// The producer.
    pub producer: ProducerId,
    /// The producer's epoch in the marker.
    pub epoch: ProducerEpoch,
    /// Whether the transaction is committed or aborted.
    pub committed: bool,
    /// Epoch of the transaction coordinator.
    pub coordinator_epoch: i32,
}

/// The only version of a marker's value.
const VALUE_VERSION: i16 = 0;

impl TransactionMarker {
    /// Builds a control batch that contains the marker.
    ///
    /// # Errors
    /// See [`BatchBuilder::build`].
    pub fn batch(&self, now: Timestamp) -> Result<Bytes, BuildError> {
        let kind = if self.committed { ControlType::Commit } else { ControlType::Abort };
        let marker = EndTxnMarker { coordinator_epoch: self.coordinator_epoch };
        let value = encode_with_prefix(VALUE_VERSION, &marker, VALUE_VERSION)
            .expect("encoding a single integer cannot fail");
        let mut builder = BatchBuilder::new(Compression::None)
            .marker_producer(self.producer, self.epoch)
            .transactional()
            .control();
        builder.push_pair(now, Some(&kind.key()), Some(&value));
        builder.build()
    }
}
