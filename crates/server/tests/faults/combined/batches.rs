//! Decodes record batches from Fetch responses and segment files, verifying every CRC.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_codec::RecordData;
use ottla_protocol::fetch_response::PartitionData;
use ottla_record::{Batch, BatchError, Batches, ControlType, DecompressLimits, check_crc};
use ottla_types::{LeaderEpoch, Offset, ProducerId};

use super::checker::{Isolation, PartitionId, PartitionRead, RecordContent};
use super::context::now;
use super::violation::{Violation, ViolationKind};

/// An empty read that begins and ends at `start`.
pub(super) fn empty_read(
    partition: PartitionId,
    source: String,
    isolation: Isolation,
    start: Offset,
) -> PartitionRead {
    PartitionRead {
        partition,
        source,
        isolation,
        log_start: start,
        range: start..start,
        records: Vec::new(),
        epochs: Vec::new(),
        time: now(),
    }
}

/// Appends the records of a successful Fetch response to `read`, skipping aborted transactions as a consumer does. The
/// fetch offset must have been `read.range.end`.
pub(super) fn append_response(
    read: &mut PartitionRead,
    response: PartitionData,
) -> Result<(), Violation> {
    let offsets = [response.log_start_offset, response.last_stable_offset, response.high_watermark];
    if !offsets.is_sorted() {
        return Err(ViolationKind::InconsistentOffsets.with_detail(format!(
            "{} ({}) has log start offset, last stable offset and high watermark {offsets:?}",
            read.partition, read.source
        )));
    }

    read.log_start = Offset::from_wire(response.log_start_offset).unwrap_or_default();
    read.time = now();
    let Some(RecordData::Bytes(bytes)) = response.records else { return Ok(()) };
    let mut upcoming = response.aborted_transactions.unwrap_or_default();
    upcoming.sort_by_key(|aborted| std::cmp::Reverse(aborted.first_offset));
    let mut aborting = BTreeSet::new();
    let from = read.range.end;
    for batch in Batches::new(bytes) {
        let batch = batch.map_err(|error| corruption_violation(read, &error))?;
        let header = batch.header();
        let has_begun = |first_offset| first_offset <= header.last_offset().to_wire();
        while let Some(aborted) = upcoming.pop_if(|it| has_begun(it.first_offset)) {
            aborting.insert(ProducerId::from_wire(aborted.producer_id));
        }
        let decoded = decode(&batch).map_err(|error| corruption_violation(read, &error))?;
        let is_aborted =
            header.attributes.is_transactional() && aborting.contains(&header.producer_id);
        if decoded.is_abort_marker {
            aborting.remove(&header.producer_id);
        } else if !is_aborted {
            read.records.extend(decoded.records.into_iter().filter(|(offset, _)| from <= *offset));
        }
        read.epochs.extend(last_offset_and_epoch(&batch));
        read.range.end = read.range.end.max(header.next_offset());
    }
    Ok(())
}

/// Appends a segment of a cleanly closed log to a read, and returns the segment's batches.
pub(super) fn append_segment(
    read: &mut PartitionRead,
    segment: Bytes,
) -> Result<Vec<Batch>, Violation> {
    let mut batches = Batches::new(segment);
    let mut all = Vec::new();
    for batch in &mut batches {
        let batch = batch.map_err(|error| corruption_violation(read, &error))?;
        let decoded = decode(&batch).map_err(|error| corruption_violation(read, &error))?;
        read.records.extend(decoded.records);
        read.range.end = batch.header().next_offset();
        read.epochs.extend(last_offset_and_epoch(&batch));
        all.push(batch);
    }
    match batches.rest().len() {
        0 => Ok(all),
        rest => Err(corruption_violation(
            read,
            &format!("a segment ends with {rest} bytes of a partial batch"),
        )),
    }
}

fn last_offset_and_epoch(batch: &Batch) -> Option<(Offset, LeaderEpoch)> {
    Some((batch.header().last_offset(), batch.header().leader_epoch?))
}

#[derive(Default)]
struct DecodedBatch {
    /// Empty for a control batch.
    records: Vec<(Offset, RecordContent)>,
    is_abort_marker: bool,
}

fn decode(batch: &Batch) -> Result<DecodedBatch, BatchError> {
    check_crc(batch.bytes())?;
    let mut decoded = DecodedBatch::default();
    for record in batch.records(&DecompressLimits::default())? {
        let record = record?;
        if batch.header().attributes.is_control() {
            decoded.is_abort_marker = ControlType::of(&record)? == ControlType::Abort;
            continue;
        }
        let content = RecordContent {
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
            headers: record.headers.into_iter().map(|it| (it.key, it.value)).collect(),
        };
        decoded.records.push((record.offset, content));
    }
    Ok(decoded)
}

fn corruption_violation(read: &PartitionRead, error: &dyn std::fmt::Display) -> Violation {
    let PartitionRead { partition, source, range, .. } = read;
    ViolationKind::CorruptBatch
        .with_detail(format!("{partition} ({source}) after offset {}: {error}", range.end))
}
