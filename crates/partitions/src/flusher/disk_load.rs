//! Measures whether a log directory's disk limits its producers, and how many record bytes it then makes durable.

use std::time::{Duration, Instant};

/// The shortest measurement. Volumes enforce their limits over about 100 ms.
const WINDOW: Duration = Duration::from_millis(500);

/// A saturated disk has a sync in progress for this part of the time, in percent.
const SATURATED_BUSY_PERCENT: u32 = 70;
/// Syncs of a saturated disk take at least this long. Group commit keeps a fast disk busy too, with short syncs.
const SATURATED_SYNC_TIME: Duration = Duration::from_millis(3);
/// From this many bytes per partition on, the cost of a sync is negligible.
const EFFICIENT_APPEND_BYTES: u64 = 256 << 10;

/// A segment sync or a journal commit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompletedSync {
    pub(crate) start: Instant,
    pub(crate) end: Instant,
    /// The record bytes that it made durable.
    pub(crate) bytes: u64,
    pub(crate) partitions: u64,
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoadSample {
    pub(super) elapsed: Duration,
    /// The record bytes that were made durable.
    pub(super) bytes: u64,
    /// Whether the disk was the limit, with syncs small enough that fewer would gain throughput.
    pub(super) is_saturated: bool,
}

/// The measurement in progress.
#[derive(Debug, Default)]
pub(super) struct DiskLoad {
    /// Its start, and the end of its last sync.
    span: Option<(Instant, Instant)>,
    /// The time with at least one sync in progress; too low if one sync lies within another.
    busy: Duration,
    sync_time: Duration,
    syncs: u32,
    bytes: u64,
    partitions: u64,
}

impl DiskLoad {
    /// Returns the result if this sync ends the measurement.
    pub(super) fn record(&mut self, sync: CompletedSync) -> Option<LoadSample> {
        let (start, last_end) = self.span.unwrap_or((sync.start, sync.start));
        let end = sync.end.max(last_end);

        self.span = Some((start, end));
        self.busy += end.saturating_duration_since(sync.start.max(last_end));
        self.sync_time += sync.end.saturating_duration_since(sync.start);
        self.syncs += 1;
        self.bytes += sync.bytes;
        self.partitions += sync.partitions;

        let elapsed = end - start;
        if elapsed < WINDOW {
            return None;
        }

        let is_saturated = self.busy * 100 >= elapsed * SATURATED_BUSY_PERCENT
            && self.sync_time >= SATURATED_SYNC_TIME * self.syncs
            && self.bytes < EFFICIENT_APPEND_BYTES * self.partitions;
        let sample = LoadSample { elapsed, bytes: self.bytes, is_saturated };

        *self = Self { span: Some((end, end)), ..Self::default() };
        Some(sample)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts `parallel` syncs at each interval. Times are in milliseconds.
    fn measure(interval: u64, duration: u64, parallel: u64, bytes: u64) -> LoadSample {
        let origin = Instant::now();
        let mut load = DiskLoad::default();

        let sample = (0..10_000).find_map(|index| {
            let start = origin + Duration::from_millis(index / parallel * interval);
            let end = start + Duration::from_millis(duration);
            load.record(CompletedSync { start, end, bytes, partitions: 1 })
        });
        sample.unwrap()
    }

    #[test]
    fn only_continuous_slow_and_small_syncs_saturate_a_disk() {
        assert!(measure(10, 9, 8, 50_000).is_saturated);

        assert!(!measure(10, 4, 8, 50_000).is_saturated, "parallel syncs count once");
        assert!(!measure(1, 1, 1, 50_000).is_saturated, "the disk is fast");
        assert!(!measure(10, 9, 8, 1 << 20).is_saturated, "the syncs are large");
    }

    #[test]
    fn sample_has_the_bytes_of_its_time() {
        let sample = measure(10, 10, 1, 1000);
        assert_eq!((sample.elapsed, sample.bytes), (WINDOW, 50_000));
    }
}
