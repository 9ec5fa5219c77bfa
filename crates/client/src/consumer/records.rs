//! Extracts the records from one partition of a Fetch response.

use std::sync::Arc;

use ottla_codec::RecordData;
use ottla_protocol::fetch_response::PartitionData;
use ottla_record::{Batch, BatchHeader, Batches, DecompressLimits, Record};
use ottla_types::Offset;

use super::{ConsumedRecord, FetchPosition, PartitionKey};
use crate::aborted_transactions::AbortedTransactions;
use crate::error::ClientError;

/// Decodes the records from `position` on into `records`, and advances `position` past the last valid batch.
pub(super) fn read_partition(
    key: &PartitionKey,
    partition: PartitionData,
    position: &mut FetchPosition,
    limits: &DecompressLimits,
    records: &mut Vec<ConsumedRecord>,
) -> Result<(), ClientError> {
    let invalid = |reason: String| ClientError::Records {
        what: format!("records of {}-{}", key.0, key.1),
        reason,
    };

    let Some(RecordData::Bytes(bytes)) = partition.records else { return Ok(()) };
    let mut aborted = AbortedTransactions::new(partition.aborted_transactions);

    for batch in Batches::new(bytes) {
        let batch = batch.map_err(|error| invalid(error.to_string()))?;
        let complete_len = records.len();
        if let Err(reason) = read_batch(key, &batch, position.next, &mut aborted, limits, records) {
            // Drop the records of the partially decoded batch; it will be fetched again.
            records.truncate(complete_len);
            return Err(invalid(reason));
        }

        let header = batch.header();
        if position.next < header.next_offset() {
            position.next = header.next_offset();
            position.last_epoch = header.leader_epoch;
        }
    }

    Ok(())
}

/// Decodes one batch's records at or after offset `next` into `records`, skipping aborted and control batches.
pub(crate) fn read_batch(
    key: &PartitionKey,
    batch: &Batch,
    next: Offset,
    aborted: &mut AbortedTransactions,
    limits: &DecompressLimits,
    records: &mut Vec<ConsumedRecord>,
) -> Result<(), String> {
    ottla_record::check_crc(batch.bytes()).map_err(|error| error.to_string())?;
    let header = *batch.header();
    // Control batches have no records for consumers; they only advance the position.
    let is_data = !aborted.should_skip(batch) && !header.attributes.is_control();
    for record in batch.records(limits).map_err(|error| error.to_string())? {
        let record = record.map_err(|error| error.to_string())?;
        // A batch may begin before the requested offset.
        if is_data && next <= record.offset {
            records.push(to_consumed(key, &header, record));
        }
    }
    Ok(())
}

pub(super) fn to_consumed(
    (topic, index): &PartitionKey,
    header: &BatchHeader,
    record: Record,
) -> ConsumedRecord {
    ConsumedRecord {
        topic: Arc::clone(topic),
        partition: *index,
        offset: record.offset,
        timestamp: record.timestamp,
        timestamp_type: header.attributes.timestamp_type(),
        leader_epoch: header.leader_epoch,
        key: record.key,
        value: record.value,
        headers: record.headers.into_iter().map(|h| (h.key, h.value)).collect(),
    }
}
