//! Measures whether a log directory's disk limits its producers, and how many record bytes it then makes durable.

use std::time::{Duration, Instant};

use super::plateau_probe::PlateauProbe;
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
    probe: PlateauProbe,
}

impl DiskLoad {
    pub(super) fn has_recent_sync(&self, now: Instant) -> bool {
        self.span.is_some_and(|(_, end)| now.saturating_duration_since(end) < WINDOW * 4)
    }

    pub(super) fn has_found_limit(&self) -> bool {
        self.saturation.is_saturated() || self.probe.has_found_limit()
    }

    /// Returns the result if this sync ends the measurement. Only then does it ask for the time since the Unix epoch.
    pub(super) fn record(
        &mut self,
        sync: CompletedSync,
        wall_time: impl FnOnce() -> Duration,
    ) -> Option<LoadSample> {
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

        let measurement = Measurement {
            busy_percent: self.busy.as_micros() * 100 / elapsed.as_micros(),
            mean_sync_time: self.sync_time / self.syncs.max(1),
            mean_append_bytes: self.bytes / self.partitions.max(1),
            throughput: u128::from(self.bytes) / elapsed.as_millis(),
        };
        let is_saturated = self.update_saturation(measurement, wall_time());
        let sample = LoadSample { elapsed, bytes: self.bytes, is_saturated };

        let Self { saturation, probe, .. } = std::mem::take(self);
        *self = Self { span: Some((end, end)), saturation, probe, ..Self::default() };
        Some(sample)
    }

    /// The rules and the probe take turns, so that neither mistakes the other's effect for the disk's.
    fn update_saturation(&mut self, load: Measurement, wall_time: Duration) -> bool {
        if !self.probe.is_active() {
            let was_saturated = self.saturation.is_saturated();
            let is_saturated = self.saturation.update(load);

            if was_saturated || is_saturated {
                return is_saturated;
            }
        }

        self.probe.update(load, wall_time);
        self.probe.writes_once()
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
            load.record(CompletedSync { start, end, bytes, partitions: 1 }, || end - origin)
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

    /// Syncs of 77 kB without a pause. `micros` gives their duration, from the sample's index and whether the disk counts as
    /// saturated. Returns for each of 200 samples whether it is saturated, and reported so.
    fn run_backlog(micros: impl Fn(usize, bool) -> u64) -> Vec<(bool, bool)> {
        let mut load = DiskLoad::default();
        let origin = Instant::now();
        let mut start = origin;
        let mut states = Vec::new();

        while states.len() < 200 {
            let is_saturated = matches!(states.last(), Some((true, _)));
            let end = start + Duration::from_micros(micros(states.len(), is_saturated));

            let sync = CompletedSync { start, end, bytes: 77_000, partitions: 1 };
            let sample = load.record(sync, || end - origin);
            states.extend(sample.map(|sample| (sample.is_saturated, load.has_found_limit())));
            start = end;
        }
        states
    }

    #[test]
    fn bandwidth_limit_saturates_a_disk_with_short_or_long_syncs() {
        const MICROS: [u64; 5] = [600, 2500, 3000, 6000, 12_000];

        for (first, second) in MICROS.into_iter().flat_map(|it| MICROS.map(|second| (it, second))) {
            let states = run_backlog(|index, is_saturated| {
                let twice = if index < 100 { first } else { second };
                if is_saturated { twice * 6 / 10 } else { twice }
            });

            let saturated = states.iter().filter(|(is_saturated, _)| *is_saturated).count();
            assert!(saturated >= 175, "{first}, then {second}: {saturated}");
        }
    }

    #[test]
    fn trials_do_not_change_the_reported_state() {
        let without_limit = run_backlog(|_, _| 1200);
        assert!(without_limit.contains(&(true, false)));
        assert!(without_limit.iter().all(|(_, is_reported)| !is_reported));

        let with_limit = run_backlog(|_, is_saturated| if is_saturated { 700 } else { 1200 });
        assert!(with_limit.contains(&(false, true)));
        assert!(with_limit[12..].iter().all(|(_, is_reported)| *is_reported));
    }

    #[test]
    fn sample_has_the_bytes_of_its_time() {
        let [sample, ..] = measure(10, 10, 1, 1000);
        assert_eq!((sample.elapsed, sample.bytes), (WINDOW, 50_000));
    }
}
