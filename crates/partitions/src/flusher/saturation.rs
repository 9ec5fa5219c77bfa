//! Decides whether a disk counts as saturated. The flusher then writes most bytes once, at the cost of more syncs.
//!
//! That raises the throughput of a volume with a bandwidth limit. A disk without one can look saturated too, by large
//! journal commits, but then completes the additional syncs quickly and gains nothing from them.
//!
//! Replicas wait for each other, so each of their disks is busy only part of the time. The first one to write less has
//! bandwidth to spare, and gains nothing until the others follow.

use std::time::Duration;

use super::throughput_history::{GAIN_PERCENT, ThroughputHistory};

/// Saturation begins at these values. Group commit keeps a fast disk busy too, with short syncs.
const BUSY_PERCENT_TO_BEGIN: u128 = 70;
const SYNC_TIME_TO_BEGIN: Duration = Duration::from_millis(3);
/// This many measurements must reach both thresholds, because recycling a journal file can exceed them for two.
const MEASUREMENTS_TO_BEGIN: u8 = 3;
/// A measurement below these restarts that count. The margin is for a volume whose load varies around the thresholds.
const BUSY_PERCENT_TO_KEEP_COUNT: u128 = 60;
const SYNC_TIME_TO_KEEP_COUNT: Duration = Duration::from_micros(2500);

/// With syncs this slow, it begins at once and on a less busy disk, and waits for the other replicas.
const BUSY_PERCENT_IF_SLOW: u128 = 50;
const SLOW_SYNC_TIME: Duration = Duration::from_millis(10);

/// It lasts down to these, because the flusher's response makes syncs shorter.
const BUSY_PERCENT_TO_LAST: u128 = 45;
const SYNC_TIME_TO_LAST: Duration = Duration::from_millis(2);

/// Below those, it lasts this many measurements if the throughput has risen. The limit is needed because a stall of a
/// fast disk is followed by a rise too.
const MEASUREMENTS_AFTER_GAIN: u8 = 60;
/// It waits this many for the other replicas, unless the load has dropped.
const MEASUREMENTS_FOR_REPLICAS: u8 = 10;
const DROP_PERCENT: u128 = 50;

/// From this many bytes per partition on, the cost of a sync is negligible.
pub(super) const EFFICIENT_APPEND_BYTES: u64 = 256 << 10;

/// The number of measurements to skip after a saturation that has gained nothing.
const PAUSE: u8 = 60;

/// A disk's load over about half a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measurement {
    /// The part of the time with a sync in progress.
    pub(super) busy_percent: u128,
    pub(super) mean_sync_time: Duration,
    pub(super) mean_append_bytes: u64,
    /// Record bytes per millisecond.
    pub(super) throughput: u128,
}

impl Measurement {
    fn reaches(self, busy_percent: u128, sync_time: Duration) -> bool {
        self.busy_percent >= busy_percent && self.mean_sync_time >= sync_time
    }

    fn is_slow(self) -> bool {
        self.reaches(BUSY_PERCENT_IF_SLOW, SLOW_SYNC_TIME)
    }

    fn is_busy(self) -> bool {
        self.is_slow() || self.reaches(BUSY_PERCENT_TO_BEGIN, SYNC_TIME_TO_BEGIN)
    }
}

/// The state of one log directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Saturation {
    phase: Phase,
    history: ThroughputHistory,
}

impl Saturation {
    pub(super) fn is_saturated(&self) -> bool {
        self.phase.is_saturated()
    }

    /// Returns whether the disk counts as saturated until the next measurement.
    pub(super) fn update(&mut self, load: Measurement) -> bool {
        self.history.record(load.throughput, self.phase.is_saturated(), load.is_busy());
        self.phase.update(load);

        if self.phase.is_saturated() && self.history.shows_no_gain() {
            // A burst credit can make the history wrong. Without it, such a volume is detected again and stays saturated.
            *self = Self::default();
        }
        self.phase.is_saturated()
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Unsaturated {
        /// Counts towards [`MEASUREMENTS_TO_BEGIN`].
        busy_measurements: u8,
    },
    Saturated {
        initial: Measurement,
        /// The measurements since the disk was last busy with slow syncs.
        relaxed: u8,
    },
    Paused {
        remaining: u8,
    },
}

impl Default for Phase {
    fn default() -> Self {
        Self::Unsaturated { busy_measurements: 0 }
    }
}

impl Phase {
    fn is_saturated(self) -> bool {
        matches!(self, Self::Saturated { .. })
    }

    fn update(&mut self, load: Measurement) {
        let has_small_appends = load.mean_append_bytes < EFFICIENT_APPEND_BYTES;

        match *self {
            Self::Paused { remaining: 0 } => *self = Self::default(),
            Self::Paused { remaining } => *self = Self::Paused { remaining: remaining - 1 },
            _ if !has_small_appends => *self = Self::default(),
            Self::Unsaturated { busy_measurements } => {
                *self = Self::detect(busy_measurements, load);
            }
            Self::Saturated { initial, .. }
                if load.reaches(BUSY_PERCENT_TO_LAST, SYNC_TIME_TO_LAST) =>
            {
                *self = Self::Saturated { initial, relaxed: 0 };
            }
            Self::Saturated { initial, relaxed } => *self = Self::relax(initial, relaxed, load),
        }
    }

    /// The next state of an unsaturated disk.
    fn detect(mut busy_measurements: u8, load: Measurement) -> Self {
        if load.is_busy() {
            busy_measurements += 1;
        } else if !load.reaches(BUSY_PERCENT_TO_KEEP_COUNT, SYNC_TIME_TO_KEEP_COUNT) {
            busy_measurements = 0;
        }

        if load.is_slow() || busy_measurements == MEASUREMENTS_TO_BEGIN {
            Self::Saturated { initial: load, relaxed: 0 }
        } else {
            Self::Unsaturated { busy_measurements }
        }
    }

    /// The next state of a saturated disk that does not limit the producers now.
    fn relax(initial: Measurement, relaxed: u8, load: Measurement) -> Self {
        let is_busy = load.busy_percent >= BUSY_PERCENT_TO_LAST;
        let was_slow = initial.mean_sync_time >= SLOW_SYNC_TIME;
        let has_gained = load.throughput * 100 >= initial.throughput * GAIN_PERCENT;
        let has_dropped = load.throughput * 100 < initial.throughput * DROP_PERCENT;

        let limit = if has_gained && (is_busy || was_slow) {
            MEASUREMENTS_AFTER_GAIN
        } else if was_slow && !has_dropped {
            MEASUREMENTS_FOR_REPLICAS
        } else {
            0
        };

        if relaxed < limit {
            Self::Saturated { initial, relaxed: relaxed + 1 }
        } else if is_busy && !has_gained {
            Self::Paused { remaining: PAUSE }
        } else {
            Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(busy_percent: u128, sync_millis: u64, throughput: u128) -> Measurement {
        let mean_sync_time = Duration::from_millis(sync_millis);
        Measurement { busy_percent, mean_sync_time, mean_append_bytes: 50_000, throughput }
    }

    /// Counts the saturated ones among 1,000 measurements of a disk that looks saturated until it is treated so.
    fn count_saturated(while_saturated: Measurement) -> usize {
        let mut state = Saturation::default();
        let mut next = load(90, 5, 100);
        let mut count = 0;

        for _ in 0..1000 {
            let is_saturated = state.update(next);
            next = if is_saturated { while_saturated } else { load(90, 5, 100) };
            count += usize::from(is_saturated);
        }
        count
    }

    #[test]
    fn saturation_lasts_while_syncs_are_slow_or_throughput_has_risen() {
        assert_eq!(count_saturated(load(60, 2, 100)), 998);
        assert_eq!(count_saturated(load(90, 1, 170)), 953);
    }

    #[test]
    fn recycling_of_journal_files_does_not_saturate_a_disk() {
        let mut state = Saturation::default();

        // From a disk that was faster with the journal than with prefix syncs.
        for busy_percent in [36, 58, 87, 67, 41, 79, 36, 69, 83, 50, 70, 73, 67, 52, 75] {
            assert!(!state.update(load(busy_percent, 5, 100)), "{state:?}");
        }
    }

    #[test]
    fn load_that_varies_around_the_threshold_saturates_a_disk() {
        let mut state = Saturation::default();

        let is_saturated = [78, 74, 68, 80].map(|percent| state.update(load(percent, 5, 100)));
        assert_eq!(is_saturated, [false, false, false, true]);
    }

    #[test]
    fn fast_syncs_or_large_appends_restart_the_count() {
        let busy = load(90, 5, 100);
        let large = Measurement { mean_append_bytes: EFFICIENT_APPEND_BYTES, ..busy };

        for interruption in [load(90, 1, 100), large] {
            let mut state = Saturation::default();

            let loads = [busy, busy, interruption, busy, busy, busy];
            assert_eq!(loads.into_iter().position(|load| state.update(load)), Some(5));
        }
    }

    /// Counts the saturated measurements after a single slow one.
    fn count_after_stall(afterwards: Measurement) -> usize {
        let mut state = Saturation::default();
        assert!(state.update(load(60, 20, 100)));

        (0..1000).filter(|_| state.update(afterwards)).count()
    }

    #[test]
    fn stall_of_a_fast_disk_has_no_lasting_effect() {
        assert_eq!(count_after_stall(load(90, 1, 500)), 60);
        assert_eq!(count_after_stall(load(10, 1, 100)), 10);
        assert_eq!(count_after_stall(load(10, 1, 10)), 0);
    }

    /// For each of 40 measurements, whether all three replicas are saturated. Together, they gain 50%.
    fn run_replicas(earlier_throughput: u128) -> Vec<bool> {
        let mut state = Saturation::default();
        assert!((0..20).all(|_| !state.update(load(20, 3, earlier_throughput))));

        let mut states = [state; 3];
        let mut is_saturated = [false; 3];

        let run_step = |step: usize| {
            // One of the replicas that still write twice is the slowest.
            let unsaturated = Vec::from_iter((0..3).filter(|replica| !is_saturated[*replica]));
            let slowest = unsaturated.get(step % unsaturated.len().max(1));
            let throughput = if slowest.is_some() { 100 } else { 150 };

            for (replica, state) in states.iter_mut().enumerate() {
                let (busy, millis) = if slowest == Some(&replica) { (60, 15) } else { (20, 3) };
                is_saturated[replica] = state.update(load(busy, millis, throughput));
            }
            is_saturated == [true; 3]
        };
        (0..40).map(run_step).collect()
    }

    #[test]
    fn replicas_that_share_the_waiting_all_become_saturated() {
        for (earlier_throughput, steps) in [(10, 2), (100, 10), (140, 10)] {
            let results = run_replicas(earlier_throughput);

            assert!(!results[steps..].contains(&false), "{earlier_throughput}: {results:?}");
        }
    }

    #[test]
    fn disk_that_gains_nothing_is_rarely_tried() {
        assert_eq!(count_saturated(load(90, 1, 100)), 16);
    }

    /// Busy percent, sync time and throughput of a disk without a cap, with a stall at the end.
    const UNTIL_STALL: [(u128, u64, u128); 8] = [
        (20, 6, 45),
        (25, 6, 74),
        (48, 11, 75),
        (51, 8, 73),
        (36, 10, 73),
        (65, 5, 60),
        (55, 4, 87),
        (61, 13, 77),
    ];

    fn state_after_stall() -> Saturation {
        let mut state = Saturation::default();

        let results = UNTIL_STALL
            .map(|(busy, millis, throughput)| state.update(load(busy, millis, throughput)));
        assert_eq!(results.into_iter().position(|is_saturated| is_saturated), Some(7));
        state
    }

    #[test]
    fn busy_disk_leaves_saturation_if_it_has_sustained_that_throughput_before() {
        let mut state = state_after_stall();

        let results = [49, 75, 89, 80, 75].map(|throughput| state.update(load(50, 2, throughput)));
        assert_eq!(results, [true, true, true, false, false]);
    }

    #[test]
    fn pauses_between_bursts_do_not_end_a_saturation_with_a_gain() {
        let mut state = state_after_stall();

        let cycle = [[load(90, 12, 115); 5], [load(30, 2, 40); 5]];
        assert!(cycle.into_iter().flatten().cycle().take(1000).all(|load| state.update(load)));
    }

    #[test]
    fn short_burst_does_not_count_as_sustained() {
        let mut state = Saturation::default();
        for throughput in [10, 10, 240, 240] {
            assert!(!state.update(load(20, 3, throughput)));
        }

        assert!((0..1000).all(|_| state.update(load(85, 14, 220))));
    }

    #[test]
    fn volume_whose_burst_credit_has_ended_leaves_saturation_only_once() {
        // The number of measurements to detect it, twice, depends on the sync time.
        for (sync_millis, expected) in [(20, 1), (5, 5)] {
            let mut state = Saturation::default();
            assert!((0..100).all(|_| !state.update(load(30, 1, 500))));

            let mut is_saturated = false;
            let mut unsaturated = 0;
            for _ in 0..5000 {
                // A fixed rate, just above what the volume can write twice.
                let throughput = if is_saturated { 70 } else { 62 };
                is_saturated = state.update(load(90, sync_millis, throughput));
                unsaturated += usize::from(!is_saturated);
            }
            assert_eq!(unsaturated, expected, "{sync_millis}");
        }
    }

    #[test]
    fn throughput_of_a_busy_disk_does_not_count_as_sustained() {
        let mut state = Saturation::default();
        for busy_percent in [80, 80, 50].repeat(3) {
            assert!(!state.update(load(busy_percent, 5, 62)));
        }

        assert!((0..1000).all(|_| state.update(load(90, 12, 70))));
    }

    #[test]
    fn drop_in_load_causes_no_pause() {
        assert_eq!(count_saturated(load(10, 1, 10)), 250);
    }
}
