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
            |bytes| format!("Optional[CustomMetadata{{{} bytes}}]", bytes.len()),
        )
    };
    let segment_id = |partition: String, id| {
        format!("remoteLogSegmentId=RemoteLogSegmentId{{topicIdPartition={partition}, id={id}}}")
    };

    let frame = reader.uvarint("frame version")?;
    let kind = reader.uvarint("type")?;
    let version = reader.uvarint("version")?;
    Ok(match (frame, kind, version) {
        (1, 0, 0) => {
            let record = RemoteLogSegmentMetadataRecord::decode(reader, 0)?;
            let partition = &record.remote_log_segment_id.topic_id_partition;
            let epochs: BTreeMap<_, _> = record
                .segment_leader_epochs
                .iter()
                .map(|entry| (entry.leader_epoch, entry.offset))
                .collect();
            let epochs: Vec<_> =
                epochs.iter().map(|(epoch, offset)| format!("{epoch}={offset}")).collect();
            format!(
                "RemoteLogSegmentMetadata{{{}, startOffset={}, endOffset={}, brokerId={}, maxTimestampMs={}, eventTimestampMs={}, \
                 segmentLeaderEpochs={{{}}}, segmentSizeInBytes={}, customMetadata={}, state={}, txnIdxEmpty={}}}",
                segment_id(
                    format!("{}:{}-{}", partition.id, partition.name, partition.partition),
                    record.remote_log_segment_id.id
                ),
                record.start_offset,
                record.end_offset,
                record.broker_id,
                record.max_timestamp_ms,
                record.event_timestamp_ms,
                epochs.join(", "),
                record.segment_size_in_bytes,
                custom(record.custom_metadata),
                state(&SEGMENT_STATES, record.remote_log_segment_state),
                record.txn_index_empty,
            )
        }
        (1, 1, 0) => {
            let record = RemoteLogSegmentMetadataUpdateRecord::decode(reader, 0)?;
            let partition = &record.remote_log_segment_id.topic_id_partition;
            format!(
                "RemoteLogSegmentMetadataUpdate{{{}, customMetadata={}, state={}, eventTimestampMs={}, brokerId={}}}",
                segment_id(
                    format!("{}:{}-{}", partition.id, partition.name, partition.partition),
                    record.remote_log_segment_id.id
                ),
                custom(record.custom_metadata),
                state(&SEGMENT_STATES, record.remote_log_segment_state),
                record.event_timestamp_ms,
                record.broker_id,
            )
        }
        (1, 2, 0) => {
            let record = RemotePartitionDeleteMetadataRecord::decode(reader, 0)?;
            let partition = &record.topic_id_partition;
            format!(
                "RemotePartitionDeleteMetadata{{topicPartition={}:{}-{}, state={}, eventTimestampMs={}, brokerId={}}}",
                partition.id,
                partition.name,
                partition.partition,
                state(&PARTITION_STATES, record.remote_partition_delete_state),
                record.event_timestamp_ms,
                record.broker_id,
            )
        }
        _ => {
            return Err(ottla_tier::InvalidEvent::Unknown(frame, kind, version).into());
        }
    })
}
