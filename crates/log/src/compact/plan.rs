//! Selects the part of a log that can be compacted, and the segments to merge.
//!
//! Based on Kafka's `LogCleanerManager.cleanableOffsets`, `LogToClean` and `Cleaner.groupSegmentsBySize`.

use std::ops::Range;
use std::time::Duration;

use ottla_types::{Offset, WallTime};

use super::map::ratio;

/// The cleanable range of a log, and how dirty it is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cleanable {
    /// Offset up to which the log has been compacted.
    pub first_dirty: Offset,
    /// The first uncleanable offset; always a segment's base offset.
    pub until: Offset,
    /// Total size of the segments that begin before `first_dirty`.
    pub clean_bytes: u64,
    /// Total size of the segments between `first_dirty` and `until`.
    pub dirty_bytes: u64,
    /// How long compaction is overdue: the age of the oldest dirty record minus `max.compaction.lag.ms`, or zero.
    pub delay: Duration,
    /// Whether the checkpointed first dirty offset is out of range, so that the entire log is treated as dirty.
    pub restarts: bool,
}

impl Cleanable {
    /// Dirty fraction of the log, between 0 and 1.
    pub fn ratio(&self) -> f64 {
        ratio(self.dirty_bytes, self.clean_bytes + self.dirty_bytes)
    }

    /// Whether the dirty ratio exceeds `ratio_min`, or a record has exceeded the maximum compaction lag.
    pub fn is_due(&self, ratio_min: f64) -> bool {
        (self.delay > Duration::ZERO && self.dirty_bytes > 0) || self.ratio() > ratio_min
    }
}

/// The base offset and file sizes of a closed segment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SegmentSizes {
    pub(crate) base: Offset,
    pub(crate) bytes: u64,
    pub(crate) index_bytes: u64,
    pub(crate) time_index_bytes: u64,
}

/// Returns the first dirty offset, and whether it was reset because the checkpoint is out of range.
pub(crate) fn first_dirty_offset(
    cleaned_to: Option<Offset>,
    start: Offset,
    end: Offset,
) -> (Offset, bool) {
    match cleaned_to {
        Some(offset) if (start..=end).contains(&offset) => (offset, false),
        Some(_) => (start, true),
        None => (start, false),
    }
}

/// How long compaction is overdue: the age of the oldest record minus `lag_max`. Timestamps of 0 or less are ignored.
pub(crate) fn compaction_delay(
    first_timestamps: impl Iterator<Item = i64>,
    lag_max: Duration,
    now: WallTime,
) -> Duration {
    let oldest = first_timestamps.filter(|&millis| millis > 0).min().unwrap_or(i64::MAX);
    let until = now.minus(lag_max).as_millis();
    Duration::from_millis(u64::try_from(until.saturating_sub(oldest)).unwrap_or(0))
}

/// The indices in `bases` (the segments' base offsets) of the segments that hold offsets in `from..to`.
pub(crate) fn segments_in_range(bases: &[Offset], from: Offset, to: Offset) -> Range<usize> {
    let end = bases.partition_point(|&base| base < to);
    if to <= from {
        return end..end;
    }
    let start = bases.partition_point(|&base| base <= from).saturating_sub(1);
    start.min(end)..end
}

/// Splits `segments` into groups that each fit in one merged segment. `until` is the end offset of the last segment.
pub(crate) fn group_by_size(
    segments: &[SegmentSizes],
    segment_bytes: u64,
    index_bytes: u64,
    until: Offset,
) -> Vec<Range<usize>> {
    let mut groups = Vec::new();
    let mut first = 0;
    while let Some(head) = segments.get(first) {
        let mut total = *head;
        let mut next = first + 1;
        while let Some(segment) = segments.get(next) {
            // Indexes store offsets as 32-bit deltas from the merged segment's base offset.
            let segment_end = segments.get(next + 1).map_or(until, |following| following.base);
            let last_delta = segment_end.since(head.base).saturating_sub(1);
            let fits = total.bytes + segment.bytes <= segment_bytes
                && total.index_bytes + segment.index_bytes <= index_bytes
                && total.time_index_bytes + segment.time_index_bytes <= index_bytes
                && (segment.bytes == 0 || last_delta <= i32::MAX.unsigned_abs().into());
            if !fits {
                break;
            }

            total.bytes += segment.bytes;
            total.index_bytes += segment.index_bytes;
            total.time_index_bytes += segment.time_index_bytes;
            next += 1;
        }

        groups.push(first..next);
        first = next;
    }

    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(segments: &[(u64, u64)]) -> Vec<SegmentSizes> {
        let to_sizes = |&(base, bytes): &(u64, u64)| SegmentSizes {
            base: Offset(base),
            bytes,
            index_bytes: bytes / 10,
            time_index_bytes: bytes / 10,
        };
        segments.iter().map(to_sizes).collect()
    }

    #[test]
    fn small_segments_are_grouped() {
        let check = |segments: &[(u64, u64)], bytes, index, until, expected: &[usize]| {
            let got = group_by_size(&sizes(segments), bytes, index, Offset(until));
            let lens: Vec<_> = got.iter().map(Range::len).collect();
            assert_eq!(lens, expected, "{segments:?}");
            let all: Vec<_> = got.into_iter().flatten().collect();
            assert!(all.into_iter().eq(0..segments.len()), "groups cover all segments in order");
        };
        let four = [(0, 400), (10, 500), (20, 200), (30, 100)];
        check(&four, 1000, 1000, 40, &[2, 2]);
        check(&four, 10_000, 1000, 40, &[4]);
        check(&four, 10_000, 90, 40, &[2, 2]);
        check(&four, 10, 1000, 40, &[1, 1, 1, 1]);
        check(&[], 10, 10, 40, &[]);
        let far = u64::from(i32::MAX.unsigned_abs());
        check(&[(0, 1), (10, 1)], 10, 10, far + 1, &[2]);
        check(&[(0, 1), (10, 1)], 10, 10, far + 2, &[1, 1]);
        check(&[(0, 1), (10, 0)], 10, 10, far + 2, &[2]);
        check(&[(0, 1), (10, 1), (20, 1)], 10, 10, far + 2, &[2, 1]);
    }

    #[test]
    fn out_of_range_checkpoint_resets_first_dirty_offset() {
        let first =
            |cleaned: Option<u64>| first_dirty_offset(cleaned.map(Offset), Offset(10), Offset(20));
        assert_eq!(first(None), (Offset(10), false));
        assert_eq!(first(Some(9)), (Offset(10), true));
        assert_eq!(first(Some(10)), (Offset(10), false));
        assert_eq!(first(Some(20)), (Offset(20), false));
        assert_eq!(first(Some(21)), (Offset(10), true));
    }

    #[test]
    fn selects_segments_that_overlap_a_range() {
        let bases = [Offset(5), Offset(10), Offset(20)];
        let check = |from, to, expected| {
            assert_eq!(
                segments_in_range(&bases, Offset(from), Offset(to)),
                expected,
                "{from}..{to}"
            );
        };
        check(0, 5, 0..0);
        check(0, 6, 0..1);
        check(9, 20, 0..2);
        check(10, 20, 1..2);
        check(25, 30, 2..3);
        check(10, 10, 1..1);
        check(15, 15, 2..2);
    }

    #[test]
    fn compaction_is_due_above_dirty_ratio_or_max_lag() {
        let lag = Duration::from_millis(100);
        let now = WallTime::from_millis(1000);
        assert_eq!(compaction_delay([950, -1, 0].into_iter(), lag, now), Duration::ZERO);
        assert_eq!(compaction_delay([950, 870].into_iter(), lag, now), Duration::from_millis(30));
        assert_eq!(compaction_delay([1].into_iter(), Duration::MAX, now), Duration::ZERO);
        let mut cleanable = Cleanable {
            first_dirty: Offset(0),
            until: Offset(10),
            clean_bytes: 50,
            dirty_bytes: 50,
            delay: Duration::ZERO,
            restarts: false,
        };
        assert!(!cleanable.is_due(0.5), "the ratio only equals the threshold");
        assert!(cleanable.is_due(0.49));
        cleanable.delay = Duration::from_millis(1);
        assert!(cleanable.is_due(1.0));
        cleanable.dirty_bytes = 0;
        assert!(!cleanable.is_due(0.5), "no dirty bytes");
        cleanable.clean_bytes = 0;
        assert!(!cleanable.is_due(0.0), "the log is empty");
    }
}
