//! Formats the records of `__remote_log_metadata` as the `toString` methods of Kafka's classes do.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_codec::{Message as _, Reader};
use ottla_tier::generated::{
    RemoteLogSegmentMetadataRecord, RemoteLogSegmentMetadataUpdateRecord,
    RemotePartitionDeleteMetadataRecord,
};
use ottla_types::Uuid;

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
    let frame = reader.uvarint("frame version")?;
    let kind = reader.uvarint("type")?;
    let version = reader.uvarint("version")?;

    match (frame, kind, version) {
        (1, 0, 0) => Ok(format_segment(RemoteLogSegmentMetadataRecord::decode(reader, 0)?)),
        (1, 1, 0) => Ok(format_update(RemoteLogSegmentMetadataUpdateRecord::decode(reader, 0)?)),
        (1, 2, 0) => Ok(format_deletion(RemotePartitionDeleteMetadataRecord::decode(reader, 0)?)),
        _ => Err(ottla_tier::InvalidEvent::Unknown(frame, kind, version).into()),
    }
}

fn format_segment(record: RemoteLogSegmentMetadataRecord) -> String {
    let partition = &record.remote_log_segment_id.topic_id_partition;
    let partition = format!("{}:{}-{}", partition.id, partition.name, partition.partition);
    let segment_id = format_segment_id(&partition, record.remote_log_segment_id.id);

    let epochs: BTreeMap<_, _> = record
        .segment_leader_epochs
        .iter()
        .map(|entry| (entry.leader_epoch, entry.offset))
        .collect();
    let epochs: Vec<_> = epochs.iter().map(|(epoch, offset)| format!("{epoch}={offset}")).collect();

    format!(
        "RemoteLogSegmentMetadata{{{}, startOffset={}, endOffset={}, brokerId={}, maxTimestampMs={}, eventTimestampMs={}, \
         segmentLeaderEpochs={{{}}}, segmentSizeInBytes={}, customMetadata={}, state={}, txnIdxEmpty={}}}",
        segment_id,
        record.start_offset,
        record.end_offset,
        record.broker_id,
        record.max_timestamp_ms,
        record.event_timestamp_ms,
        epochs.join(", "),
        record.segment_size_in_bytes,
        format_custom_metadata(record.custom_metadata),
        state_name(&SEGMENT_STATES, record.remote_log_segment_state),
        record.txn_index_empty,
    )
}

fn format_update(record: RemoteLogSegmentMetadataUpdateRecord) -> String {
    let partition = &record.remote_log_segment_id.topic_id_partition;
    let partition = format!("{}:{}-{}", partition.id, partition.name, partition.partition);
    let segment_id = format_segment_id(&partition, record.remote_log_segment_id.id);

    format!(
        "RemoteLogSegmentMetadataUpdate{{{}, customMetadata={}, state={}, eventTimestampMs={}, brokerId={}}}",
        segment_id,
        format_custom_metadata(record.custom_metadata),
        state_name(&SEGMENT_STATES, record.remote_log_segment_state),
        record.event_timestamp_ms,
        record.broker_id,
    )
}

fn format_deletion(record: RemotePartitionDeleteMetadataRecord) -> String {
    let partition = &record.topic_id_partition;
    format!(
        "RemotePartitionDeleteMetadata{{topicPartition={}:{}-{}, state={}, eventTimestampMs={}, brokerId={}}}",
        partition.id,
        partition.name,
        partition.partition,
        state_name(&PARTITION_STATES, record.remote_partition_delete_state),
        record.event_timestamp_ms,
        record.broker_id,
    )
}

fn format_segment_id(partition: &str, id: Uuid) -> String {
    format!("remoteLogSegmentId=RemoteLogSegmentId{{topicIdPartition={partition}, id={id}}}")
}

fn format_custom_metadata(bytes: Option<Bytes>) -> String {
    match bytes {
        Some(bytes) => format!("Optional[CustomMetadata{{{} bytes}}]", bytes.len()),
        None => "Optional.empty".to_owned(),
    }
}

fn state_name(names: &[&'static str], code: i8) -> &'static str {
    let index = usize::try_from(code).ok();
    index.and_then(|index| names.get(index).copied()).unwrap_or("null")
}
