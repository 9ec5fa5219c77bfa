//! Formats the records of `__remote_log_metadata` as the `toString` methods of Kafka's classes do.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_codec::{Message as _, Reader};
use ottla_tier::generated::{
    RemoteLogSegmentMetadataRecord, RemoteLogSegmentMetadataUpdateRecord,
    RemotePartitionDeleteMetadataRecord,
};

const SEGMENT_STATES: [&str; 4] = [
    "COPY_SEGMENT_STARTED",
    "COPY_SEGMENT_FINISHED",
    "DELETE_SEGMENT_STARTED",
    "DELETE_SEGMENT_FINISHED",
];
const PARTITION_STATES: [&str; 3] =
    ["DELETE_PARTITION_MARKED", "DELETE_PARTITION_STARTED", "DELETE_PARTITION_FINISHED"];

pub(super) fn format(value: Bytes) -> Result<String, Box<dyn std::error::Error>> {
    let reader = &mut Reader::new(value);
    let state = |names: &[&'static str], code: i8| {
        usize::try_from(code).ok().and_then(|at| names.get(at).copied()).unwrap_or("null")
    };
    let custom = |bytes: Option<Bytes>| {
        bytes.map_or_else(
            || "Optional.empty".to_owned(),
            |it| format!("Optional[CustomMetadata{{{} bytes}}]", it.len()),
        )
    };
    let segment_id = |partition: String, id| {
        format!("remoteLogSegmentId=RemoteLogSegmentId{{topicIdPartition={partition}, id={id}}}")
    };
    Ok(
        match (
            reader.uvarint("frame version")?,
            reader.uvarint("type")?,
            reader.uvarint("version")?,
        ) {
            (1, 0, 0) => {
                let it = RemoteLogSegmentMetadataRecord::decode(reader, 0)?;
                let of = &it.remote_log_segment_id.topic_id_partition;
                let epochs: BTreeMap<_, _> = it
                    .segment_leader_epochs
                    .iter()
                    .map(|it| (it.leader_epoch, it.offset))
                    .collect();
                let epochs: Vec<_> =
                    epochs.iter().map(|(epoch, offset)| format!("{epoch}={offset}")).collect();
                format!(
                    "RemoteLogSegmentMetadata{{{}, startOffset={}, endOffset={}, brokerId={}, maxTimestampMs={}, eventTimestampMs={}, \
                 segmentLeaderEpochs={{{}}}, segmentSizeInBytes={}, customMetadata={}, state={}, txnIdxEmpty={}}}",
                    segment_id(
                        format!("{}:{}-{}", of.id, of.name, of.partition),
                        it.remote_log_segment_id.id
                    ),
                    it.start_offset,
                    it.end_offset,
                    it.broker_id,
                    it.max_timestamp_ms,
                    it.event_timestamp_ms,
                    epochs.join(", "),
                    it.segment_size_in_bytes,
                    custom(it.custom_metadata),
                    state(&SEGMENT_STATES, it.remote_log_segment_state),
                    it.txn_index_empty,
                )
            }
            (1, 1, 0) => {
                let it = RemoteLogSegmentMetadataUpdateRecord::decode(reader, 0)?;
                let of = &it.remote_log_segment_id.topic_id_partition;
                format!(
                    "RemoteLogSegmentMetadataUpdate{{{}, customMetadata={}, state={}, eventTimestampMs={}, brokerId={}}}",
                    segment_id(
                        format!("{}:{}-{}", of.id, of.name, of.partition),
                        it.remote_log_segment_id.id
                    ),
                    custom(it.custom_metadata),
                    state(&SEGMENT_STATES, it.remote_log_segment_state),
                    it.event_timestamp_ms,
                    it.broker_id,
                )
            }
            (1, 2, 0) => {
                let it = RemotePartitionDeleteMetadataRecord::decode(reader, 0)?;
                let of = &it.topic_id_partition;
                format!(
                    "RemotePartitionDeleteMetadata{{topicPartition={}:{}-{}, state={}, eventTimestampMs={}, brokerId={}}}",
                    of.id,
                    of.name,
                    of.partition,
                    state(&PARTITION_STATES, it.remote_partition_delete_state),
                    it.event_timestamp_ms,
                    it.broker_id,
                )
            }
            (frame, kind, version) => {
                return Err(ottla_tier::InvalidEvent::Unknown(frame, kind, version).into());
            }
        },
    )
}
