//! Finds offsets by timestamp in remote segments, for ListOffsets.

use std::ops::Range;
use std::task::{Poll, ready};

use ottla_log::TimestampedOffset;
use ottla_record::{Batch, DecompressLimits};
use ottla_types::{LeaderEpoch, MonoTime, Offset, Timestamp};

use super::segment_reader::SegmentReader;
use super::{CURSORS_MAX, ReadError, RemoteLog, RemoteReader};

type Found = Poll<Result<Option<TimestampedOffset>, ReadError>>;

/// Which of the records with a timestamp of at least this value a search returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Query {
    First(Timestamp),
    Largest(Timestamp),
}

/// The progress of a search. A long one may need more blocks than the cache holds.
#[derive(Debug)]
pub(super) struct Search {
    query: Query,
    searched: Range<Offset>,
    /// The result among those offsets.
    found: Option<TimestampedOffset>,
    /// The leader epoch of the last of them, which shows whether the log still has the same records.
    last_epoch: Option<LeaderEpoch>,
}

impl Search {
    /// The lowest timestamp that would change the result; `None` if it is final.
    fn target(&self) -> Option<Timestamp> {
        match (self.query, self.found) {
            (Query::First(target) | Query::Largest(target), None) => Some(target),
            (Query::First(_), Some(_)) => None,
            (Query::Largest(_), Some(found)) => found.timestamp.0.checked_add(1).map(Timestamp),
        }
    }

    fn accepts(&self, timestamp: Timestamp) -> bool {
        self.target().is_some_and(|target| timestamp >= target)
    }
}

impl RemoteReader {
    /// The first record before the local log start offset with a timestamp of `target` or later.
    pub fn find_timestamp(&self, log: RemoteLog<'_>, target: Timestamp, now: MonoTime) -> Found {
        self.resume_search(log, Query::First(target), now)
    }

    /// The first record with the largest timestamp before the local log start offset, if that is at least `floor`.
    pub fn find_max_timestamp(&self, log: RemoteLog<'_>, floor: Timestamp, now: MonoTime) -> Found {
        // A segment's largest timestamp may belong to a record that is not part of the log.
        let mut possible = Timestamp::NONE;
        let mut certain = Timestamp(0);
        let mut from = log.view.log_start;
        while from < log.view.local_start {
            let extent = log.locate(from)?;
            from = extent.offsets.end;
            possible = possible.max(extent.segment.max_timestamp);
            if extent.offsets == extent.segment.offsets && from <= log.view.local_start {
                certain = certain.max(extent.segment.max_timestamp);
            }
        }
        if possible < floor {
            return Poll::Ready(Ok(None));
        }

        // The time index finds the record if the log has it. Otherwise the partial segments must be scanned.
        let scan = Query::Largest(certain);
        let is_scanning =
            self.state.lock().reads_of(&log, now).searches.iter().any(|it| it.query == scan);
        if !is_scanning {
            let found = ready!(self.find_timestamp(log, possible, now))?;
            if found.is_some() || possible == floor {
                return Poll::Ready(Ok(found));
            }
        }

        let found = ready!(self.resume_search(log, scan, now))?;
        Poll::Ready(Ok(found.filter(|it| it.timestamp >= floor)))
    }

    fn resume_search(&self, log: RemoteLog<'_>, query: Query, now: MonoTime) -> Found {
        let epoch_before = |end: Offset| log.view.lineage.epoch_at(Offset(end.0.checked_sub(1)?));
        let start = log.view.log_start;

        let mut state = self.state.lock();
        let searches = &mut state.reads_of(&log, now).searches;
        let earlier =
            searches.iter().position(|it| it.query == query).and_then(|at| searches.remove(at));
        drop(state);

        let is_valid = |it: &Search| {
            it.searched.contains(&start)
                && it.last_epoch == epoch_before(it.searched.end)
                && it.found.is_none_or(|found| found.offset >= start)
        };
        let new = Search { query, searched: start..start, found: None, last_epoch: None };
        let mut search = earlier.filter(is_valid).unwrap_or(new);
        if self.search(log, &mut search, now)?.is_ready() {
            return Poll::Ready(Ok(search.found));
        }

        search.last_epoch = epoch_before(search.searched.end);
        let mut state = self.state.lock();
        let searches = &mut state.reads_of(&log, now).searches;
        searches.drain(..searches.len().saturating_sub(CURSORS_MAX - 1));
        searches.push_back(search);
        Poll::Pending
    }

    fn search(
        &self,
        log: RemoteLog<'_>,
        search: &mut Search,
        now: MonoTime,
    ) -> Poll<Result<(), ReadError>> {
        while search.searched.end < log.view.local_start
            && let Some(target) = search.target()
        {
            let from = search.searched.end;
            let extent = log.locate(from)?;
            let end = extent.offsets.end.min(log.view.local_start);

            if target <= extent.segment.max_timestamp {
                let mut reader = ready!(SegmentReader::open(self, log, extent.segment, now))?;
                let summary = &reader.info.summary;
                reader.position =
                    summary.position_of_timestamp(target).max(summary.position_of_offset(from));

                let searched =
                    search_segment(&mut reader, search, end, extent.segment.max_timestamp);
                if searched.is_ready() {
                    reader.position = reader.info.blocks.segment_bytes;
                }
                reader.release_passed_blocks();
                ready!(searched)?;
            }
            search.searched.end = end;
        }

        Poll::Ready(Ok(()))
    }
}

fn search_segment(
    reader: &mut SegmentReader<'_>,
    search: &mut Search,
    end: Offset,
    max_timestamp: Timestamp,
) -> Poll<Result<(), ReadError>> {
    while search.accepts(max_timestamp)
        && let Some(header) = ready!(reader.peek())?.filter(|header| header.base_offset < end)
    {
        let from = search.searched.end;
        let may_match = search.accepts(header.max_timestamp) || !header.is_time_plausible();
        if may_match && from < header.next_offset() {
            let position = reader.position;
            let len = header.total_len();
            let bytes = ready!(reader.bytes(position..position + len as u64))?;
            let corrupt = |error| reader.reject_batch(len, &error);
            let batch = Batch::parse_checked(bytes).map_err(corrupt)?;

            for record in batch.records(&DecompressLimits::default()).map_err(corrupt)? {
                let record = record.map_err(corrupt)?;
                if search.accepts(record.timestamp) && record.offset >= from {
                    search.found = Some(TimestampedOffset {
                        timestamp: record.timestamp,
                        offset: record.offset,
                        leader_epoch: header.leader_epoch,
                    });
                }
            }
        }

        search.searched.end = from.max(header.next_offset());
        reader.skip(&header);
    }

    Poll::Ready(Ok(()))
}
