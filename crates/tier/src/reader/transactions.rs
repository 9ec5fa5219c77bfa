//! Finds the aborted transactions among remote records. Their markers may be in later segments or in the local log.

use std::ops::Range;
use std::task::{Poll, ready};

use ottla_log::AbortedTransaction;
use ottla_types::{MonoTime, Offset};

use super::{ReadError, RemoteLog, RemoteReader};
use crate::segments::Extent;

impl RemoteReader {
    /// The aborted transactions with records from the start of `extent` up to `end`, ordered by first offset.
    pub(super) fn aborted_between<'a>(
        &self,
        log: RemoteLog<'a>,
        mut extent: Extent<'a>,
        end: Offset,
        local: &[AbortedTransaction],
        now: MonoTime,
    ) -> Poll<Result<Vec<AbortedTransaction>, ReadError>> {
        let mut found = Vec::new();
        let local_start = log.view.local_start;
        for visited in 0.. {
            // A transaction that is open at the end of a segment usually ends in the next one, whose snapshot then
            // ends the search. Further segments are worth a download only if they have aborts.
            if visited < 2 || !extent.segment.has_no_aborts {
                let info = ready!(self.info(&log.view.partition, extent.segment, now))?;

                // Later markers are in the next extent, or belong to a discarded lineage.
                let markers = extent.offsets.start..extent.offsets.end.min(local_start);
                let aborted = info.summary.aborted_transactions();
                let is_stable_at_marker = collect_aborted(aborted, &markers, end, &mut found);

                // The search ends once no transaction from before `end` is open. The snapshot shows that only for the
                // segment's end.
                let is_stable_at_segment_end = markers.end == extent.segment.offsets.end
                    && info.first_open_transaction.is_none_or(|first| end <= first);
                if is_stable_at_marker || is_stable_at_segment_end {
                    break;
                }
            }

            if local_start <= extent.offsets.end {
                found.extend(local.iter().filter(|it| it.first_offset < end));
                break;
            }
            extent = log.locate(extent.offsets.end)?;
        }

        found.sort_by_key(|transaction| transaction.first_offset);
        Poll::Ready(Ok(found))
    }
}

/// Adds to `found` the transactions that begin before `end` and were aborted within `markers`. Returns true if one of
/// those markers shows that no transaction before `end` is still open.
fn collect_aborted(
    aborted: &[AbortedTransaction],
    markers: &Range<Offset>,
    end: Offset,
    found: &mut Vec<AbortedTransaction>,
) -> bool {
    let first = aborted.partition_point(|it| it.last_offset < markers.start);
    for transaction in aborted.iter().skip(first).take_while(|it| it.last_offset < markers.end) {
        if transaction.first_offset < end {
            found.push(*transaction);
        }
        if end <= transaction.last_stable_offset {
            return true;
        }
    }
    false
}
