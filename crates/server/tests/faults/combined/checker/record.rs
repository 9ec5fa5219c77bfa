//! The values that clients report to the checker: partitions, records and reads.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use ottla_types::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

/// Key of the header that makes every record unique, tombstones included.
const ID_HEADER: &[u8] = b"id";

/// A partition of one incarnation of a topic: a recreated topic has the same name and a different id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PartitionId {
    pub(crate) topic: &'static str,
    pub(crate) topic_id: TopicId,
    pub(crate) index: PartitionIndex,
}

impl PartitionId {
    /// Whether both have the same topic name and partition index, ignoring the topic id.
    pub(crate) fn has_same_name(self, other: Self) -> bool {
        (self.topic, self.index) == (other.topic, other.index)
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{} (topic id {})", self.topic, self.index, self.topic_id)
    }
}

/// Index of a record, in send order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordId(pub(crate) usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransactionId(pub(super) usize);

/// Everything that a producer puts into a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordContent {
    pub(crate) timestamp: Timestamp,
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) headers: Vec<(Bytes, Option<Bytes>)>,
}

impl RecordContent {
    pub(super) fn set_id(&mut self, id: RecordId) {
        self.headers.insert(0, (Bytes::from_static(ID_HEADER), Some(id.0.to_string().into())));
    }

    pub(super) fn id(&self) -> Option<RecordId> {
        let (_, value) = self.headers.first().filter(|(key, _)| key == ID_HEADER)?;
        std::str::from_utf8(value.as_deref()?).ok()?.parse().ok().map(RecordId)
    }

    /// Upper bound on the log bytes that this record occupies: it may have its own batch, its own transaction marker,
    /// and the framing of a compression codec.
    pub(super) fn max_log_bytes(&self) -> u64 {
        const OVERHEAD: usize = 256;
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers: usize = self.headers.iter().map(|(key, value)| key.len() + len(value)).sum();
        (OVERHEAD + len(&self.key) + len(&self.value) + headers) as u64
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

/// All records that a broker returned, or that a replica's segments contain, for a range of offsets.
#[derive(Clone, Debug)]
pub(crate) struct PartitionRead {
    pub(crate) partition: PartitionId,
    /// The broker or directory that was read, for error messages.
    pub(crate) source: String,
    pub(crate) isolation: Isolation,
    pub(crate) log_start: Offset,
    pub(crate) range: Range<Offset>,
    pub(crate) records: Vec<(Offset, RecordContent)>,
    /// The last offset and the leader epoch of each batch.
    pub(crate) epochs: Vec<(Offset, LeaderEpoch)>,
    /// Wall-clock time after the read.
    pub(crate) time: Timestamp,
}

impl PartitionRead {
    pub(crate) fn contains(&self, offset: Offset) -> bool {
        self.records.binary_search_by_key(&offset, |(offset, _)| *offset).is_ok()
    }
}
