//! Rewrites a group of segments: passes their batches through the filter to the new segments.

use ottla_record::BatchHeader;
use ottla_types::{Offset, WallTime};

use super::filter::{FilterError, FilterOutcome};
use super::output::{CleanedSegment, SegmentWriter};
use super::{
    CompactionError, CompactionJob, OffsetMap, SegmentSizes, SourceSegment, ThrottleFn,
    aborted_in_range,
};
use crate::batch_scanner::VerifyingScanner;
use crate::error::ReadError;
use crate::storage::{Storage, sync_dir_entries};

/// The state of the group that is being rewritten.
struct GroupOutput<'a, F> {
    writer: SegmentWriter<F>,
    finished: Vec<CleanedSegment>,
    /// Base offsets of all files created so far, which are deleted after a failure.
    created_bases: &'a mut Vec<Offset>,
    /// Modification time of the current source segment.
    modified: WallTime,
    /// Bytes read or written since the last call of the throttle.
    unthrottled_bytes: usize,
}

impl<S: Storage> CompactionJob<S> {
    pub(super) fn clean_group(
        &mut self,
        map: &OffsetMap,
        segments: &[SourceSegment],
        created_bases: &mut Vec<Offset>,
        pace: ThrottleFn<'_>,
    ) -> Result<Vec<CleanedSegment>, CompactionError> {
        let Some(head) = segments.first() else { return Ok(Vec::new()) };
        self.throttle(0, pace)?;

        created_bases.push(head.sizes.base);
        let writer =
            self.with_lease(|location| SegmentWriter::create(location, head.sizes.base))?;
        let mut output = GroupOutput {
            writer,
            finished: Vec::new(),
            created_bases,
            modified: head.modified,
            unthrottled_bytes: 0,
        };

        for segment in segments {
            output.modified = segment.modified;
            self.clean_segment(map, segment, &mut output, pace)?;
        }

        let GroupOutput { writer, mut finished, modified, .. } = output;
        finished.push(self.finish_segment(writer, modified)?);
        self.with_lease(|location| sync_dir_entries(&*location.storage, &location.dir))?;
        Ok(finished)
    }

    /// Filters the batches of a segment, except for the spans in which every record is superseded.
    fn clean_segment(
        &mut self,
        map: &OffsetMap,
        segment: &SourceSegment,
        output: &mut GroupOutput<'_, S::File>,
        pace: ThrottleFn<'_>,
    ) -> Result<(), CompactionError> {
        let SourceSegment { sizes: SegmentSizes { base, bytes, .. }, next_base, .. } = *segment;
        self.filter.transactions.add_aborted(aborted_in_range(&self.aborted, base, next_base));
        let file = self.open_segment(base)?;
        let mut walk = VerifyingScanner::new(&file, base, bytes).with_chunk_size(self.buffer_bytes);

        let mut position = 0;
        let mut next_offset = base;
        while let Some(skipped) = self.spans.pop_superseded(map, base..next_base) {
            walk.seek(position..skipped.bytes.start, next_offset);
            self.clean_batches(map, base, &mut walk, output, pace)?;
            self.filter.counts.read += skipped.offsets.end.since(skipped.offsets.start);
            position = skipped.bytes.end;
            next_offset = skipped.offsets.end;
        }

        walk.seek(position..bytes, next_offset);
        self.clean_batches(map, base, &mut walk, output, pace)?;
        self.stats.read_bytes += bytes;
        self.throttle(std::mem::take(&mut output.unthrottled_bytes), pace)
    }

    fn clean_batches(
        &mut self,
        map: &OffsetMap,
        segment: Offset,
        walk: &mut VerifyingScanner<'_, S::File>,
        output: &mut GroupOutput<'_, S::File>,
        pace: ThrottleFn<'_>,
    ) -> Result<(), CompactionError> {
        loop {
            let position = walk.position();
            let Some(header) = walk.next().map_err(ReadError::Disk)? else { return Ok(()) };
            let corrupt = |source| ReadError::Corrupt { segment, position, source };
            let header = walk.with_corrected_max_timestamp(header.map_err(corrupt)?);

            let batch = walk.batch();
            let filtered = self.filter.filter_batch(&self.params, map, &header, batch);
            let (outcome, aborted) = filtered.map_err(|error| match error {
                FilterError::Batch(source) => corrupt(source).into(),
                FilterError::Build(source) => CompactionError::Build { segment, source },
            })?;
            output.unthrottled_bytes += header.total_len();

            let kept = match outcome {
                FilterOutcome::Removed => None,
                FilterOutcome::Unchanged => Some((header, batch)),
                FilterOutcome::Rewritten => {
                    let written = self.filter.rewritten_batch();
                    Some((BatchHeader::parse(written).map_err(corrupt)?, written))
                }
            };
            if let Some((header, batch)) = kept {
                self.write_batch(output, &header, batch)?;
                self.stats.written_bytes += batch.len() as u64;
                output.unthrottled_bytes += batch.len();
            }

            if let Some(entry) = aborted {
                output.writer.push_aborted(entry);
            }

            if self.buffer_bytes <= output.unthrottled_bytes {
                self.throttle(std::mem::take(&mut output.unthrottled_bytes), pace)?;
            }
        }
    }

    /// Appends a batch to the output, starting another segment if it does not fit.
    fn write_batch(
        &self,
        output: &mut GroupOutput<'_, S::File>,
        header: &BatchHeader,
        batch: &[u8],
    ) -> Result<(), CompactionError> {
        let written = self.stats.written_bytes + batch.len() as u64;
        if written.saturating_sub(self.replaced_bytes) > self.extra_bytes_max {
            return Err(CompactionError::Write(std::io::ErrorKind::StorageFull.into()));
        }

        if !output.writer.can_append(header) {
            output.created_bases.push(header.base_offset);
            let next =
                self.with_lease(|location| SegmentWriter::create(location, header.base_offset))?;
            let full = std::mem::replace(&mut output.writer, next);
            output.finished.push(self.finish_segment(full, output.modified)?);
        }
        let interval = self.config.index_interval_bytes;
        output
            .writer
            .push(header, batch, interval, self.buffer_bytes)
            .map_err(CompactionError::Write)
    }

    fn finish_segment(
        &self,
        mut output: SegmentWriter<S::File>,
        modified: WallTime,
    ) -> Result<CleanedSegment, CompactionError> {
        // The sync is slow and needs no path, so it runs outside the lease and does not block deletion of the log.
        output.sync(modified).map_err(CompactionError::Write)?;
        self.with_lease(|location| output.finish(location, modified))
    }
}
