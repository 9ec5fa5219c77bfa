//! The producer's public types: options, records, results and statistics.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_record::Compression;
use ottla_types::{Offset, PartitionIndex, Timestamp};
use tokio::sync::oneshot;

use crate::error::ClientError;

/// When a record is considered written (`acks`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// As soon as it is sent; the broker does not respond.
    None,
    /// Once the leader has appended it.
    Leader,
    /// Once all in-sync replicas have appended it.
    All,
}

impl Acks {
    pub(super) fn to_wire(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Leader => 1,
            Self::All => -1,
        }
    }
}

/// Options of a producer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProducerOptions {
    /// When a record is considered written.
    pub acks: Acks,
    /// Compression of batches.
    pub compression: Compression,
    /// Whether the broker deduplicates retried batches; requires [`Acks::All`].
    pub idempotent: bool,
    /// Uncompressed size at which a batch is sent, in bytes.
    pub batch_bytes: usize,
    /// How long a batch waits for more records.
    pub linger: Duration,
    /// How long a batch may stay unacknowledged before it fails. Each success in its partition restarts the timeout.
    pub delivery_timeout: Duration,
    /// Whether missing topics are created, if the broker allows it.
    pub create_topics: bool,
    /// The buffer size (`buffer.memory`): sending waits while unacknowledged records take this many bytes.
    pub buffer_bytes: usize,
    /// Size at which no more batches are added to a request, in bytes.
    pub request_bytes: usize,
    /// Maximum in-flight requests per broker; at most 5 with idempotence, since brokers track only that many batches.
    pub in_flight_max: usize,
    /// Whether a partition may have several batches in flight even without idempotence. This is faster, but a retried
    /// batch may be written after later ones.
    pub may_reorder: bool,
    /// Sends all records in transactions, and fences other producers with this id. Implies idempotence and
    /// [`Acks::All`].
    pub transactional_id: Option<String>,
    /// The coordinator aborts a transaction that stays open longer than this.
    pub transaction_timeout: Duration,
    /// How often a batch is sent again after a transient error (`retries`); with `None`, until the delivery timeout.
    pub retries: Option<u32>,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            acks: Acks::All,
            compression: Compression::None,
            idempotent: true,
            batch_bytes: 128 << 10,
            linger: Duration::from_millis(5),
            delivery_timeout: Duration::from_secs(120),
            create_topics: true,
            buffer_bytes: 32 << 20,
            request_bytes: 1 << 20,
            in_flight_max: 5,
            may_reorder: false,
            transactional_id: None,
            transaction_timeout: Duration::from_secs(60),
            retries: None,
        }
    }
}

/// A record to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutgoingRecord {
    /// The key. Its hash selects the partition if `partition` is `None`.
    pub key: Option<Bytes>,
    /// Value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// Headers, in order.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// Partition; if `None`, it is derived from the key, or chosen by the producer for a record without a key.
    pub partition: Option<PartitionIndex>,
    /// Timestamp; `None` uses the current time.
    pub timestamp: Option<Timestamp>,
}

/// Position of a record that was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acknowledged {
    /// The record's partition.
    pub partition: PartitionIndex,
    /// The record's offset; unknown with [`Acks::None`].
    pub offset: Option<Offset>,
}

/// A future that resolves to the result of sending one record.
pub type Delivery = oneshot::Receiver<Result<Acknowledged, Arc<ClientError>>>;

/// The result for one batch.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Receipt {
    /// The topic name.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: PartitionIndex,
    /// The tag of each record, in order; see [`Producer::push`](super::Producer::push).
    pub tags: Vec<u64>,
    /// Size of the batch as it was sent, in bytes.
    pub bytes: usize,
    /// The offset of the first record, if the broker reported it; the other offsets are consecutive.
    pub result: Result<Option<Offset>, Arc<ClientError>>,
    /// Whether the records may be in the log despite an error.
    pub is_in_doubt: bool,
}

/// Cumulative producer statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerStats {
    /// Acknowledged records.
    pub records: u64,
    /// Acknowledged batches.
    pub batches: u64,
    /// Size of the acknowledged batches as sent, in bytes.
    pub bytes: u64,
    /// Records that failed.
    pub failed: u64,
    /// Produce requests.
    pub requests: u64,
    /// Batch retries.
    pub retries: u64,
    /// Batches that were split because they were too large.
    pub splits: u64,
    /// Uncompressed size of the records that have not completed, in bytes.
    pub buffered_bytes: usize,
}
