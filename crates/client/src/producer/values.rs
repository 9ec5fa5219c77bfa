//! What a program gives to a producer, and what it gets back.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_record::Compression;
use ottla_types::{Offset, PartitionIndex, Timestamp};
use tokio::sync::oneshot;

use crate::error::ClientError;

/// When a record counts as written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// When it was sent: the broker does not answer.
    None,
    /// When the leader has it.
    Leader,
    /// When all in-sync replicas have it.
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
    /// When a record counts as written.
    pub acks: Acks,
    /// Compression of batches.
    pub compression: Compression,
    /// Whether the broker ignores batches that are sent again; requires [`Acks::All`].
    pub idempotent: bool,
    /// Uncompressed size at which a batch is sent, in bytes.
    pub batch_bytes: usize,
    /// How long a batch waits for more records.
    pub linger: Duration,
    /// A record fails when its partition has taken no batch for so long while it waited.
    pub delivery_timeout: Duration,
    /// Whether missing topics are created, if the broker allows it.
    pub create_topics: bool,
    /// Size of unacknowledged records at which sending waits, in bytes.
    pub buffer_bytes: usize,
    /// Size at which a request takes no more batches, in bytes.
    pub request_bytes: usize,
    /// Unanswered requests to one broker; at most 5 with idempotence, since brokers remember no more.
    pub in_flight_max: usize,
    /// Whether a partition has several batches in flight even without idempotence. That is faster, but a batch that is
    /// sent again may be written after later ones.
    pub may_reorder: bool,
    /// Makes all records parts of transactions, and fences other producers with this id. Implies idempotence and
    /// [`Acks::All`].
    pub transactional_id: Option<String>,
    /// The coordinator aborts a transaction that is open for longer.
    pub transaction_timeout: Duration,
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
        }
    }
}

/// A record to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutgoingRecord {
    /// Key; determines the partition unless that is set.
    pub key: Option<Bytes>,
    /// Value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// Headers, in order.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// Partition; if `None`, it depends on the key, or is chosen for a record without one.
    pub partition: Option<PartitionIndex>,
    /// Timestamp; `None` uses the clock.
    pub timestamp: Option<Timestamp>,
}

/// Position of a record that was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acknowledged {
    /// Its partition.
    pub partition: PartitionIndex,
    /// Its offset; unknown with [`Acks::None`].
    pub offset: Option<Offset>,
}

/// The result for one record.
pub type Delivery = oneshot::Receiver<Result<Acknowledged, Arc<ClientError>>>;

/// The result for one batch.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Receipt {
    /// Its topic.
    pub topic: Arc<str>,
    /// Its partition.
    pub partition: PartitionIndex,
    /// The tag of each record, in order; see [`Producer::push`](super::Producer::push).
    pub tags: Vec<u64>,
    /// Size of the batch as it was sent, in bytes.
    pub bytes: usize,
    /// Offset of the first record, if the broker told it; the others follow.
    pub result: Result<Option<Offset>, Arc<ClientError>>,
    /// Whether the records may be in the log in spite of an error.
    pub is_in_doubt: bool,
}

/// What a producer has done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerStats {
    /// Acknowledged records.
    pub records: u64,
    /// Acknowledged batches.
    pub batches: u64,
    /// Their size as they were sent, in bytes.
    pub bytes: u64,
    /// Records that have failed.
    pub failed: u64,
    /// Produce requests.
    pub requests: u64,
    /// Batches that were sent again.
    pub retries: u64,
    /// Batches that were split because they were too large.
    pub splits: u64,
    /// Uncompressed size of the records without a result, in bytes.
    pub buffered_bytes: usize,
}
