//! Finds offsets by timestamp in remote segments, for ListOffsets.

use std::ops::Range;
use std::task::{Poll, ready};

use ottla_log::TimestampedOffset;
use ottla_record::{Batch, DecompressLimits};
use ottla_types::{LeaderEpoch, MonoTime, Offset, Timestamp};

use super::segment_reader::SegmentReader;
use super::{CURSORS_MAX, ReadError, RemoteLog, RemoteReader};

type Found = Poll<Result<Option<TimestampedOffset>, ReadError>>;

/// The progress of an unfinished search. A long one may need more blocks than the cache holds.
#[derive(Debug)]
pub(super) struct Search {
    target: Timestamp,
    /// These offsets have no match.
    searched: Range<Offset>,
    /// The leader epoch of the last of them, which shows whether the log still has the same records.
    last_epoch: Option<LeaderEpoch>,
}

impl RemoteReader {
    /// The first record before the local log start offset with a timestamp of `target` or later.
    pub fn find_timestamp(&self, log: RemoteLog<'_>, target: Timestamp, now: MonoTime) -> Found {
        let epoch_before = |end: Offset| log.view.lineage.epoch_at(Offset(end.0.checked_sub(1)?));
        let (start, mut state) = (log.view.log_start, self.state.lock());
        let searches = &mut state.reads_of(&log, now).searches;
        let earlier =
            searches.iter().position(|it| it.target == target).and_then(|at| searches.remove(at));
        drop(state);
        let is_valid = |it: &Search| {
            it.searched.contains(&start) && it.last_epoch == epoch_before(it.searched.end)
        };
        let mut from = earlier.filter(is_valid).map_or(start, |it| it.searched.end);
        let found = self.search(log, target, &mut from, now);
        if found.is_pending() {
            let mut state = self.state.lock();
            let searches = &mut state.reads_of(&log, now).searches;
            searches.drain(..searches.len().saturating_sub(CURSORS_MAX - 1));
            searches.push_back(Search {
                target,
                searched: start..from,
                last_epoch: epoch_before(from),
            });
        }
        found
    }

    /// The first record with the largest timestamp before the local log start offset, if that is at least `floor`.
    pub fn find_max_timestamp(&self, log: RemoteLog<'_>, floor: Timestamp, now: MonoTime) -> Found {
        let mut maxima = Vec::new();
        let mut from = log.view.log_start;
        while from < log.view.local_start {
            let extent = log.locate(from)?;
            maxima.push(extent.segment.max_timestamp);
            from = extent.offsets.end;
        }

        // A segment's largest timestamp may belong to a record that is not part of the log.
        maxima.sort_unstable();
        for target in maxima.into_iter().rev().take_while(|it| floor <= *it) {
            if let Some(found) = ready!(self.find_timestamp(log, target, now))? {
                return Poll::Ready(Ok(Some(found)));
            }
        }

        Poll::Ready(Ok(None))
    }

    /// Advances `from` past the records that do not match.
    fn search(
        &self,
        log: RemoteLog<'_>,
        target: Timestamp,
        from: &mut Offset,
        now: MonoTime,
    ) -> Found {
        while *from < log.view.local_start {
            let extent = log.locate(*from)?;
            let end = extent.offsets.end.min(log.view.local_start);
            if target <= extent.segment.max_timestamp {
                let mut reader = ready!(SegmentReader::open(self, log, extent.segment, now))?;
                let summary = &reader.info.summary;
                reader.position =
                    summary.position_of_timestamp(target).max(summary.position_of_offset(*from));
                let mut offsets = *from..end;
                let found = search_segment(&mut reader, target, &mut offsets);
                *from = offsets.start;
                if found.is_ready() {
                    reader.position = reader.info.blocks.segment_bytes;
                }
                reader.release_passed_blocks();
                if let Some(found) = ready!(found)? {
                    return Poll::Ready(Ok(Some(found)));
                }
            }
            *from = end;
        }
        Poll::Ready(Ok(None))
    }
}

fn search_segment(
    reader: &mut SegmentReader<'_>,
    target: Timestamp,
    offsets: &mut Range<Offset>,
) -> Found {
    while let Some(header) =
        ready!(reader.peek())?.filter(|header| header.base_offset < offsets.end)
    {
        let may_match = target <= header.max_timestamp || !header.is_time_plausible();
        if may_match && offsets.start < header.next_offset() {
            let (position, len) = (reader.position, header.total_len());
            let bytes = ready!(reader.bytes(position..position + len as u64))?;
            let corrupt = |error| reader.reject_batch(len, &error);
            let batch = Batch::parse_checked(bytes).map_err(corrupt)?;
            for record in batch.records(&DecompressLimits::default()).map_err(corrupt)? {
                let record = record.map_err(corrupt)?;
                if target <= record.timestamp && offsets.start <= record.offset {
                    let (timestamp, offset) = (record.timestamp, record.offset);
                    return Poll::Ready(Ok(Some(TimestampedOffset {
                        timestamp,
                        offset,
                        leader_epoch: header.leader_epoch,
                    })));
                }
            }
        }
        offsets.start = offsets.start.max(header.next_offset());
        reader.skip(&header);
    }
    Poll::Ready(Ok(None))
}
