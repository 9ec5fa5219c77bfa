//! Reads for a share-partition, which requests a range of offsets rather than a number of bytes.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{FileRange, InlineVec, Part, RecordData};
use ottla_log::{AbortedTransaction, PartitionLog, ReadBuffers, ReadError, Storage};
use ottla_record::{BatchHeader, Batches};
use ottla_tier::RemoteRecords;
use ottla_types::{ErrorCode, Offset};

use super::{ANY_EPOCH, FetchIsolation, Partition, REMOTE_NOT_READY, leader_replica};

/// Complete batches that cover an offset range, or a prefix of it.
#[derive(Clone, Debug, Default)]
pub struct RangeRead {
    /// The log start offset. Nothing is read if the range starts below it.
    pub log_start: Offset,
    /// End of the part that was read. Each requested offset below it is in `records` or in `absent`.
    pub end: Offset,
    /// The batches.
    pub records: RecordData,
    /// Offsets that must not be delivered, because they were compacted away or belong to an aborted transaction.
    pub absent: Vec<Range<Offset>>,
}

impl<S: Storage> Partition<S> {
    /// The file range that must be loaded before a read at this offset can be served from the page cache.
    pub fn uncached_range(&self, offset: Offset, max_bytes: usize) -> Option<FileRange> {
        let mut state = self.lock_for_read().ok()?;
        let log = leader_replica(&mut state.replica, ANY_EPOCH).ok()?.log_mut();
        // On an error, the read itself will hit the same error and report it.
        let range = log.range_to_prefetch(offset, max_bytes).ok()??;
        (!ottla_sys::is_resident(&range.file, range.position, range.len)).then_some(range)
    }

    /// Reads committed batches from this offset into memory, up to `max_bytes` but at least one batch. Fails with
    /// a retriable error while they are being downloaded.
    pub fn read_committed_bytes(&self, from: Offset, max_bytes: usize) -> Result<Bytes, ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let replica = leader_replica(&mut state.replica, ANY_EPOCH)?;
        let upper = FetchIsolation::HighWatermark.visible_end_offset(replica);
        let log = replica.log_mut();
        if !(log.log_start_offset()..upper).contains(&from) {
            return Ok(Bytes::new());
        }
        if from < log.local_log_start_offset() {
            let read = self.prepare_remote_read(
                &mut state,
                from..upper,
                max_bytes,
                true,
                FetchIsolation::HighWatermark,
            )?;
            drop(state);
            return Ok(read.run()?.ok_or(REMOTE_NOT_READY)?.to_bytes());
        }
        log.read_bytes(from, max_bytes, upper).map_err(|error| self.handle_read_error(&error))
    }

    /// Reads the batches that contain these offsets and are visible to the reader, up to `max_bytes` but at least one
    /// batch.
    pub fn read_offset_range(
        &self,
        offsets: Range<Offset>,
        max_bytes: usize,
        isolation: FetchIsolation,
        buffers: &Arc<ReadBuffers>,
    ) -> Result<RangeRead, ErrorCode> {
        let mut state = self.lock_for_read()?;
        let replica = leader_replica(&mut state.replica, ANY_EPOCH)?;
        let upper = isolation.visible_end_offset(replica);
        let log = replica.log_mut();
        let mut result = RangeRead {
            log_start: log.log_start_offset(),
            end: offsets.start,
            ..RangeRead::default()
        };
        if (result.log_start..upper.min(log.local_log_start_offset())).contains(&offsets.start) {
            let offsets = offsets.start..offsets.end.min(upper);
            let read = self.prepare_remote_read(&mut state, offsets, max_bytes, true, isolation)?;
            drop(state);
            read.run()?.iter().for_each(|found| add_remote_records(found, &mut result));
        } else if (result.log_start..upper).contains(&offsets.start) {
            read_range_from_log(log, offsets, max_bytes, upper, isolation, buffers, &mut result)
                .map_err(|error| self.handle_read_error(&error))?;
        }
        Ok(result)
    }
}

fn read_range_from_log<S: Storage>(
    log: &mut PartitionLog<S>,
    offsets: Range<Offset>,
    max_bytes: usize,
    upper: Offset,
    isolation: FetchIsolation,
    buffers: &Arc<ReadBuffers>,
    result: &mut RangeRead,
) -> Result<(), ReadError> {
    let from = offsets.start;

    let ReadBound { bound, gap_end } = find_read_bound(log, offsets.end, upper)?;

    let min_one_batch = true;
    let slice = log.read_into(buffers.take(), from, max_bytes, bound, min_one_batch)?;
    let Some(part) = slice.records else {
        result.absent.extend(gap_end.map(|end| from..end));
        return Ok(());
    };

    result.end = slice.next_offset.min(bound);
    if from < slice.first_offset {
        result.absent.push(from..slice.first_offset);
    }
    result.records = match part {
        Part::Bytes(bytes) => RecordData::Bytes(bytes),
        file => RecordData::Parts(InlineVec::from_buf([file])),
    };

    let aborted = if isolation == FetchIsolation::LastStable {
        log.aborted_between(from, result.end)?
    } else {
        Vec::new()
    };
    if aborted.is_empty() {
        return Ok(());
    }

    // Share consumers are unaware of transactions, so the batch headers must be inspected here.
    let bytes = log.read_bytes(from, slice.len, bound)?;
    result.absent.extend(aborted_batches(&bytes, &aborted));
    result.records = RecordData::Bytes(bytes);
    Ok(())
}

/// Where the read of an offset range stops.
struct ReadBound {
    bound: Offset,
    /// If the range's last offset is in a gap, the first offset after that gap.
    gap_end: Option<Offset>,
}

/// Finds the end of the batch with the last offset before `range_end`. If that offset is in a gap, the read stops at
/// `range_end`.
fn find_read_bound<S: Storage>(
    log: &mut PartitionLog<S>,
    range_end: Offset,
    upper: Offset,
) -> Result<ReadBound, ReadError> {
    if range_end >= upper {
        return Ok(ReadBound { bound: upper, gap_end: None });
    }

    let last_offset = Offset(range_end.0.saturating_sub(1));
    let max_bytes = 0;
    let min_one_batch = true;
    let batch = log.read(last_offset, max_bytes, upper, min_one_batch)?;

    if batch.records.is_none() {
        Ok(ReadBound { bound: upper, gap_end: None })
    } else if batch.first_offset >= range_end {
        Ok(ReadBound { bound: range_end, gap_end: Some(batch.first_offset) })
    } else {
        Ok(ReadBound { bound: batch.next_offset, gap_end: None })
    }
}

/// The offsets of the batches that belong to aborted transactions.
fn aborted_batches(
    records: &Bytes,
    aborted: &[AbortedTransaction],
) -> impl Iterator<Item = Range<Offset>> {
    let headers = Batches::new(records.clone()).flatten().map(|batch| *batch.header());
    let is_aborted = |header: &BatchHeader| {
        let mut producer_txns =
            aborted.iter().filter(|it| Some(it.producer_id) == header.producer_id);
        producer_txns.any(|it| (it.first_offset..=it.last_offset).contains(&header.base_offset))
    };
    headers.filter(is_aborted).map(|header| header.base_offset..header.next_offset())
}

fn add_remote_records(found: &RemoteRecords, result: &mut RangeRead) {
    let records = found.to_bytes();
    let first = Batches::new(records.clone()).flatten().next();
    let from = result.end;
    let first = first.map_or(found.next_offset, |batch| batch.header().base_offset);
    result.absent.extend((from < first).then_some(from..first));
    result.absent.extend(aborted_batches(&records, &found.aborted));
    result.end = found.next_offset;
    result.records = RecordData::Bytes(records);
}
