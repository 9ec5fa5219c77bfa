//! Which part of a segment is written back after a commit. Without write-behind, the segment's next sync would write up
//! to a journal file's worth at once, and delay the commits meanwhile.

use std::ops::Range;

const UNIT: u64 = 256 << 10;
/// The unit after a large append. Each writeback delays a commit, and with the smaller unit that would be every few.
const LARGE_UNIT: u64 = 1 << 20;
/// The same if the append is the only one in its commit. The disk is then mostly idle until the next commit, and can
/// write much of a smaller unit in that time.
const LARGE_UNIT_ALONE: u64 = 512 << 10;
/// One and a half batches of the Java producer.
const LARGE_APPEND_BYTES: u64 = 24 << 10;

/// `None` if the append completes no unit. `stagger` is any number that differs between segments: evenly loaded ones would
/// otherwise all complete a large unit at once.
pub(super) fn range_after(append: Range<u64>, stagger: u64, is_alone: bool) -> Option<Range<u64>> {
    let shift = stagger % (LARGE_UNIT / UNIT) * UNIT;
    let align = |position: u64, unit: u64| ((position + shift) / unit * unit).saturating_sub(shift);

    let large_unit = if is_alone { LARGE_UNIT_ALONE } else { LARGE_UNIT };
    let unit = if append.end - append.start < LARGE_APPEND_BYTES { UNIT } else { large_unit };
    let end = align(append.end, unit);

    // Large appends may have left the earlier parts of the large unit unwritten.
    let start = align(append.start, LARGE_UNIT);
    (append.start < end).then_some(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends these sizes in turn up to 16 MiB, and returns the number of writebacks.
    fn count_writebacks(sizes: &[u64], stagger: u64, is_alone: bool) -> usize {
        let mut size = 0;
        let mut written = 0;
        let mut count = 0;

        for len in sizes.iter().cycle() {
            if let Some(range) = range_after(size..size + len, stagger, is_alone) {
                assert!(range.start <= written, "{range:?} leaves a gap after {written}");
                assert!(range.end <= size + len, "{range:?} has a page that will be written again");
                written = range.end;
                count += 1;
            }

            size += len;
            assert!(size - written < LARGE_UNIT, "{size} and {written}");
            if size >= 16 << 20 {
                break;
            }
        }
        count
    }

    #[test]
    fn large_appends_are_written_back_less_often() {
        for stagger in 0..5 {
            let counts =
                |is_alone| [16_000, 80_000].map(|len| count_writebacks(&[len], stagger, is_alone));
            assert_eq!([false, true].map(counts), [[64, 16], [64, 32]]);
        }
    }

    #[test]
    fn equal_segments_take_turns() {
        for end in [1, 2, 3, 4].map(|units| units * UNIT) {
            let ranges =
                (0..100).filter_map(|stagger| range_after(end - 80_000..end, stagger, false));
            assert_eq!(ranges.count(), 25);
        }
    }

    #[test]
    fn mixed_sizes_leave_no_gap() {
        for stagger in 0..5 {
            for is_alone in [false, true] {
                let count = count_writebacks(&[100, 80_000, 23_000, 130_000], stagger, is_alone);
                assert!((16..64).contains(&count));
            }
        }
    }
}
