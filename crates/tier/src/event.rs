//! The records of `__remote_log_metadata`. Source: Kafka's `RemoteLogMetadataSerde`.
//!
//! A record has no key. Its value is three unsigned varints (frame version 1, type, version), then the message.

use bytes::Bytes;
use ottla_codec::{DecodeError, Message, Reader, Sink as _, Str, Writer};
use ottla_types::{
    LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, TopicId, TopicName, TopicPartition,
    Uuid, WallTime, murmur2,
};

use crate::generated::{
    RemoteLogSegmentMetadataRecord, RemoteLogSegmentMetadataUpdateRecord,
    RemotePartitionDeleteMetadataRecord, remote_log_segment_metadata_record as segment_record,
    remote_log_segment_metadata_update_record as update_record,
};
use crate::segment::{PartitionId, RemoteSegment, SegmentState, TopicIdPartition};

/// The topic that holds the metadata of all remote segments.
pub const METADATA_TOPIC: &str = "__remote_log_metadata";

const FRAME_VERSION: u32 = 1;
const SEGMENT: u32 = 0;
const UPDATE: u32 = 1;
const PARTITION_DELETE: u32 = 2;
const DELETE_PARTITION_MARKED: i8 = 0;

/// A change to a partition's remote segments.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A new segment is about to be uploaded.
    CopyStarted(RemoteSegment),
    /// A segment has a new state.
    Update {
        /// The segment's id.
        id: Uuid,
        /// The new state.
        state: SegmentState,
        /// The plugin's custom metadata.
        custom_metadata: Option<Box<[u8]>>,
    },
    /// The topic was deleted, so all segments may be (Kafka's `DELETE_PARTITION_MARKED`).
    PartitionDeleted,
}

/// A record that cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidEvent {
    /// The record is corrupt.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// A field has an impossible value.
    #[error("invalid {0}")]
    Field(&'static str),
    /// A newer release may have written the record.
    #[error("unknown frame version {0}, record type {1} or record version {2}")]
    Unknown(u32, u32, u32),
}

/// The partition of [`METADATA_TOPIC`], which has `count` partitions, that holds the events of a partition. Source:
/// Kafka's `RemoteLogMetadataTopicPartitioner`.
pub fn metadata_partition((topic, partition): PartitionId, count: usize) -> PartitionIndex {
    let word = |index: usize| {
        topic.0.bytes().as_chunks().0.get(index).map_or(0, |it| u32::from_be_bytes(*it))
    };
    // Java's `Objects.hash` of the id's low half, its high half and the partition index.
    let hash = [word(2) ^ word(3), word(0) ^ word(1), partition.0]
        .into_iter()
        .fold(1_u32, |hash, value| hash.wrapping_mul(31).wrapping_add(value));
    let positive = (murmur2(&hash.to_be_bytes()) & i32::MAX).unsigned_abs();
    PartitionIndex(positive % u32::try_from(count.max(1)).unwrap_or(u32::MAX))
}

impl Event {
    /// The event that moves `segment` to `state`.
    pub fn update(segment: &RemoteSegment, state: SegmentState) -> Self {
        Self::Update { id: segment.id, state, custom_metadata: segment.custom_metadata.clone() }
    }

    /// Encodes the value of a record that `broker` writes at time `now`.
    pub fn encode(&self, partition: &TopicIdPartition, broker: NodeId, now: WallTime) -> Bytes {
        let name = Str::from(partition.name.topic.as_str());
        let topic = partition.topic_id.0;
        let partition = partition.name.partition.to_wire();
        let broker_id = broker.to_wire();
        let event_timestamp_ms = now.as_millis();
        match self {
            Self::CopyStarted(segment) => {
                use segment_record::{
                    RemoteLogSegmentIdEntry, SegmentLeaderEpochEntry, TopicIdPartitionEntry,
                };
                let topic_id_partition = TopicIdPartitionEntry { name, id: topic, partition };
                let entry = |(epoch, start): &(LeaderEpoch, Offset)| SegmentLeaderEpochEntry {
                    leader_epoch: epoch.to_wire(),
                    offset: start.to_wire(),
                };
                let record = RemoteLogSegmentMetadataRecord {
                    remote_log_segment_id: RemoteLogSegmentIdEntry {
                        topic_id_partition,
                        id: segment.id,
                    },
                    start_offset: segment.offsets.start.to_wire(),
                    end_offset: segment.offsets.end.to_wire() - 1,
                    broker_id,
                    max_timestamp_ms: segment.max_timestamp.0,
                    event_timestamp_ms,
                    segment_leader_epochs: segment.epochs().iter().map(entry).collect(),
                    segment_size_in_bytes: i32::try_from(segment.bytes).unwrap_or(i32::MAX),
                    custom_metadata: segment.custom_metadata.as_deref().map(Bytes::copy_from_slice),
                    remote_log_segment_state: SegmentState::CopyStarted as i8,
                    txn_index_empty: segment.has_no_aborts,
                };
                frame(SEGMENT, &record)
            }
            Self::Update { id, state, custom_metadata } => {
                use update_record::{RemoteLogSegmentIdEntry, TopicIdPartitionEntry};
                let topic_id_partition = TopicIdPartitionEntry { name, id: topic, partition };
                let record = RemoteLogSegmentMetadataUpdateRecord {
                    remote_log_segment_id: RemoteLogSegmentIdEntry { topic_id_partition, id: *id },
                    broker_id,
                    event_timestamp_ms,
                    custom_metadata: custom_metadata.as_deref().map(Bytes::copy_from_slice),
                    remote_log_segment_state: *state as i8,
                };
                frame(UPDATE, &record)
            }
            Self::PartitionDeleted => {
                use crate::generated::remote_partition_delete_metadata_record::TopicIdPartitionEntry;

                let record = RemotePartitionDeleteMetadataRecord {
                    topic_id_partition: TopicIdPartitionEntry { name, id: topic, partition },
                    broker_id,
                    event_timestamp_ms,
                    remote_partition_delete_state: DELETE_PARTITION_MARKED,
                };
                frame(PARTITION_DELETE, &record)
            }
        }
    }

    /// Decodes the value of a record. Returns `None` for the later states of a partition deletion, which no broker
    /// writes.
    ///
    /// # Errors
    /// The record is corrupt or of an unknown type.
    pub fn decode(value: Bytes) -> Result<Option<(TopicIdPartition, Self)>, InvalidEvent> {
        let reader = &mut Reader::new(value);
        match (
            reader.uvarint("frame version")?,
            reader.uvarint("type")?,
            reader.uvarint("version")?,
        ) {
            (FRAME_VERSION, SEGMENT, 0) => {
                let record = RemoteLogSegmentMetadataRecord::decode(reader, 0)?;
                let of = &record.remote_log_segment_id.topic_id_partition;
                let partition = parse_partition(&of.name, of.id, of.partition)?;
                Ok(Some((partition, Self::CopyStarted(parse_segment(&record)?))))
            }
            (FRAME_VERSION, UPDATE, 0) => {
                let record = RemoteLogSegmentMetadataUpdateRecord::decode(reader, 0)?;
                let of = &record.remote_log_segment_id.topic_id_partition;
                let state = SegmentState::from_wire(record.remote_log_segment_state);
                let event = Self::Update {
                    id: record.remote_log_segment_id.id,
                    state: state.ok_or(InvalidEvent::Field("state"))?,
                    custom_metadata: record.custom_metadata.as_deref().map(Box::from),
                };
                Ok(Some((parse_partition(&of.name, of.id, of.partition)?, event)))
            }
            (FRAME_VERSION, PARTITION_DELETE, 0) => {
                let record = RemotePartitionDeleteMetadataRecord::decode(reader, 0)?;
                if record.remote_partition_delete_state != DELETE_PARTITION_MARKED {
                    return Ok(None);
                }

                let of = &record.topic_id_partition;
                Ok(Some((parse_partition(&of.name, of.id, of.partition)?, Self::PartitionDeleted)))
            }
            (frame, kind, version) => Err(InvalidEvent::Unknown(frame, kind, version)),
        }
    }
}

fn frame(kind: u32, message: &impl Message) -> Bytes {
    let mut value = Writer::with_capacity(128);
    [FRAME_VERSION, kind, 0].into_iter().for_each(|number| value.put_uvarint(number));
    message.encode(0, &mut value).expect("a topic name and a list of epochs are always encodable");
    value.into_bytes()
}

fn parse_partition(name: &str, id: Uuid, index: i32) -> Result<TopicIdPartition, InvalidEvent> {
    let topic = TopicName::parse(name).map_err(|_| InvalidEvent::Field("topic name"))?;
    let index = PartitionIndex::from_wire(index).ok_or(InvalidEvent::Field("partition"))?;
    Ok(TopicIdPartition::new(TopicId(id), TopicPartition::new(topic, index)))
}

fn parse_segment(record: &RemoteLogSegmentMetadataRecord) -> Result<RemoteSegment, InvalidEvent> {
    // The upper bound leaves space for the relative offsets in the segment's indexes.
    let offset = |raw| Offset::from_wire(raw).filter(|it| it.0 < 1 << 62);
    let offsets = offset(record.start_offset).zip(offset(record.end_offset));
    let (start, last) =
        offsets.filter(|(start, last)| start <= last).ok_or(InvalidEvent::Field("offsets"))?;
    let epochs = record.segment_leader_epochs.iter();
    let epochs: Option<Vec<_>> =
        epochs.map(|it| LeaderEpoch::from_wire(it.leader_epoch).zip(offset(it.offset))).collect();
    let epochs = epochs.ok_or(InvalidEvent::Field("leader epochs"))?;
    let mut segment =
        RemoteSegment::new(record.remote_log_segment_id.id, start..last.next(), &epochs);
    segment.max_timestamp = Timestamp(record.max_timestamp_ms);
    segment.bytes =
        u32::try_from(record.segment_size_in_bytes).map_err(|_| InvalidEvent::Field("size"))?;
    segment.has_no_aborts = record.txn_index_empty;
    segment.custom_metadata = record.custom_metadata.as_deref().map(Box::from);
    match SegmentState::from_wire(record.remote_log_segment_state) {
        Some(SegmentState::CopyStarted) => Ok(segment),
        _ => Err(InvalidEvent::Field("state")),
    }
}
