//! Measures whether a log directory's disk limits its producers, and how many record bytes it then makes durable.

use std::time::{Duration, Instant};

use super::saturation::{Measurement, Saturation};

/// The shortest measurement. Volumes enforce their limits over about 100 ms.
const WINDOW: Duration = Duration::from_millis(500);

/// A segment sync or a journal commit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompletedSync {
    pub(crate) start: Instant,
    pub(crate) end: Instant,
    /// The record bytes that it made durable.
    pub(crate) bytes: u64,
    /// Zero for a writeback, whose time counts as part of the sync that follows.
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
    saturation: Saturation,
}

impl DiskLoad {
    pub(super) fn has_recent_sync(&self, now: Instant) -> bool {
        self.span.is_some_and(|(_, end)| now.saturating_duration_since(end) < WINDOW * 4)
    }

    /// Returns the result if this sync ends the measurement.
    pub(super) fn record(&mut self, sync: CompletedSync) -> Option<LoadSample> {
        let (start, last_end) = self.span.unwrap_or((sync.start, sync.start));
        let end = sync.end.max(last_end);

        self.span = Some((start, end));
        self.busy += end.saturating_duration_since(sync.start.max(last_end));
        self.sync_time += sync.end.saturating_duration_since(sync.start);
        self.syncs += u32::from(sync.partitions > 0);
        self.bytes += sync.bytes;
        self.partitions += sync.partitions;

        let elapsed = end - start;
        if elapsed < WINDOW {
            return None;
        }

        let is_saturated = self.saturation.update(Measurement {
            busy_percent: self.busy.as_micros() * 100 / elapsed.as_micros(),
            mean_sync_time: self.sync_time / self.syncs.max(1),
            mean_append_bytes: self.bytes / self.partitions.max(1),
            throughput: u128::from(self.bytes) / elapsed.as_millis(),
        });
        let sample = LoadSample { elapsed, bytes: self.bytes, is_saturated };

        *self = Self { span: Some((end, end)), saturation: self.saturation, ..Self::default() };
        Some(sample)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts `parallel` syncs at each interval, and returns the first three samples. Times are in milliseconds.
    fn measure(interval: u64, duration: u64, parallel: u64, bytes: u64) -> [LoadSample; 3] {
        let origin = Instant::now();
        let mut load = DiskLoad::default();

        let mut samples = (0..10_000).filter_map(|index| {
            let start = origin + Duration::from_millis(index / parallel * interval);
            let end = start + Duration::from_millis(duration);
            load.record(CompletedSync { start, end, bytes, partitions: 1 })
        });
        std::array::from_fn(|_| samples.next().unwrap())
    }

    #[test]
    fn only_continuous_slow_and_small_syncs_saturate_a_disk() {
        let states = |samples: [LoadSample; 3]| samples.map(|sample| sample.is_saturated);

        assert_eq!(states(measure(10, 9, 8, 50_000)), [false, false, true]);
        assert_eq!(states(measure(11, 10, 8, 50_000)), [true; 3]);

        assert_eq!(states(measure(10, 4, 8, 50_000)), [false; 3], "parallel syncs count once");
        assert_eq!(states(measure(1, 1, 1, 50_000)), [false; 3], "the disk is fast");
        assert_eq!(states(measure(10, 9, 8, 1 << 20)), [false; 3], "the syncs are large");
    }

    #[test]
    fn sample_has_the_bytes_of_its_time() {
        let [sample, ..] = measure(10, 10, 1, 1000);
        assert_eq!((sample.elapsed, sample.bytes), (WINDOW, 50_000));
    }
}
