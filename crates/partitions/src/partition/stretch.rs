//! Reads for a share-partition, which requests a range of offsets rather than a number of bytes.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{Few, FileRange, Part, RecordData};
use ottla_log::{PartitionLog, ReadBuffers, ReadError, Storage};
use ottla_record::Batches;
use ottla_types::{ErrorCode, Offset};

use super::{ANY_EPOCH, Partition, Reach, leading};

/// Complete batches that cover an offset range, or a prefix of it.
#[derive(Clone, Debug, Default)]
pub struct Stretch {
    /// The log start offset. Nothing is read if the range starts below it.
    pub log_start: Offset,
    /// Every offset of the range below this one is either in `records` or in `absent`.
    pub end: Offset,
    /// The batches.
    pub records: RecordData,
    /// Offsets that must not be delivered, because they were compacted away or belong to an aborted transaction.
    pub absent: Vec<Range<Offset>>,
}

impl<S: Storage> Partition<S> {
    /// The file range that must be loaded before a read at this offset can be served from the page cache.
    pub fn on_disk(&self, offset: Offset, max_bytes: usize) -> Option<FileRange> {
        let mut state = self.state.lock();
        let log = leading(&mut state.replica, ANY_EPOCH).ok()?.log_mut();
        // On an error, the read itself will hit the same error and report it.
        let far = log.far_range(offset, max_bytes).ok()??;
        (!ottla_sys::is_resident(&far.file, far.position, far.len)).then_some(far)
    }

    /// Reads committed batches from this offset into memory, up to `max_bytes` but at least one batch.
    pub fn read_committed_bytes(&self, from: Offset, max_bytes: usize) -> Result<Bytes, ErrorCode> {
        let mut state = self.state.lock();
        let replica = leading(&mut state.replica, ANY_EPOCH)?;
        let (upper, log) = (Reach::HighWatermark.end(replica), replica.log_mut());
        if !(log.log_start_offset()..upper).contains(&from) {
            return Ok(Bytes::new());
        }
        log.read_bytes(from, max_bytes, upper).map_err(|error| self.note_failed_read(&error))
    }

    /// Reads the batches that contain these offsets and are visible to the reader, up to `max_bytes` but at least one
    /// batch.
    pub fn read_stretch(
        &self,
        wanted: Range<Offset>,
        max_bytes: usize,
        reach: Reach,
        buffers: &Arc<ReadBuffers>,
    ) -> Result<Stretch, ErrorCode> {
        let mut state = self.state.lock();
        let replica = leading(&mut state.replica, ANY_EPOCH)?;
        let (upper, log) = (reach.end(replica), replica.log_mut());
        let mut stretch =
            Stretch { log_start: log.log_start_offset(), end: wanted.start, ..Stretch::default() };
        if (stretch.log_start..upper).contains(&wanted.start) {
            let limits = (max_bytes, upper, reach);
            read(log, wanted, limits, buffers, &mut stretch)
                .map_err(|error| self.note_failed_read(&error))?;
        }
        Ok(stretch)
    }
}

fn read<S: Storage>(
    log: &mut PartitionLog<S>,
    wanted: Range<Offset>,
    (max_bytes, upper, reach): (usize, Offset, Reach),
    buffers: &Arc<ReadBuffers>,
    stretch: &mut Stretch,
) -> Result<(), ReadError> {
    let (from, mut bound, mut gap_end) = (wanted.start, upper, None);
    if wanted.end < upper {
        let last = log.read(Offset(wanted.end.0.saturating_sub(1)), 0, upper, true)?;
        if last.records.is_some() {
            gap_end = Some(last.first_offset).filter(|first| wanted.end <= *first);
            bound = if gap_end.is_some() { wanted.end } else { last.next_offset };
        }
    }
    let slice = log.read_into(buffers.take(), from, max_bytes, bound, true)?;
    let Some(part) = slice.records else {
        stretch.absent.extend(gap_end.map(|end| from..end));
        return Ok(());
    };
    stretch.end = slice.next_offset.min(bound);
    stretch.absent.extend((from < slice.first_offset).then_some(from..slice.first_offset));
    stretch.records = match part {
        Part::Bytes(bytes) => RecordData::Bytes(bytes),
        file => RecordData::Parts(Few::from_buf([file])),
    };
    let aborted = if reach == Reach::LastStable {
        log.aborted_between(from, stretch.end)?
    } else {
        Vec::new()
    };
    if aborted.is_empty() {
        return Ok(());
    }
    // Share consumers are unaware of transactions, so the batch headers must be inspected here.
    let bytes = log.read_bytes(from, slice.len, bound)?;
    for batch in Batches::new(bytes.clone()).flatten() {
        let header = batch.header();
        let mut own = aborted.iter().filter(|it| Some(it.producer_id) == header.producer_id);
        if own.any(|it| (it.first_offset..=it.last_offset).contains(&header.base_offset)) {
            stretch.absent.push(header.base_offset..header.next_offset());
        }
    }
    stretch.records = RecordData::Bytes(bytes);
    Ok(())
}
