//! Instruments for recording metrics: counters, meters, gauges and histograms.
//!
//! Recording takes a few relaxed atomic operations; only `WindowedStats` takes a mutex. It never reads a clock, and
//! allocates only on first use. Rates and windows are updated only when metrics are read, using the time that the
//! reader passes in.

mod counter;
mod interval;
mod shard;

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;

pub use counter::Counter;
pub use interval::IntervalReader;
use shard::Padded;

/// Counts events and tracks their rate per second over the last 1, 5 and 15 minutes.
#[derive(Debug)]
pub struct Meter {
    count: Counter,
    rates: MovingRates,
}

/// Moving average rates for a count that is stored elsewhere.
#[derive(Debug, Default)]
pub(crate) struct MovingRates(Mutex<RateState>);

#[derive(Debug, Default)]
struct RateState {
    start: Option<Duration>,
    last_tick: Duration,
    last_count: u64,
    per_second: Option<[f64; 3]>,
}

/// The rates of a meter, in events per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    /// Mean rate since the meter was first read.
    pub mean: f64,
    /// One-minute moving average.
    pub one_minute: f64,
    /// Five-minute moving average.
    pub five_minutes: f64,
    /// Fifteen-minute moving average.
    pub fifteen_minutes: f64,
}

impl Meter {
    /// Creates a meter backed by this counter.
    pub fn new(count: Counter) -> Self {
        Self { count, rates: MovingRates::default() }
    }

    /// Records events.
    pub fn mark(&self, events: u64) {
        self.count.add(events);
    }

    /// The total number of events.
    pub fn count(&self) -> u64 {
        self.count.get()
    }

    /// The rates at `now`, measured from any fixed origin. As in Kafka, the averages are updated every five seconds.
    /// Events are assumed to be spread evenly between two reads.
    pub fn rates(&self, now: Duration) -> Rates {
        self.rates.rates_at(now, self.count())
    }
}

impl MovingRates {
    /// The rates at `now`, given the total number of events.
    pub(crate) fn rates_at(&self, now: Duration, count: u64) -> Rates {
        let mut moving = self.0.lock();
        let start = *moving.start.get_or_insert(now);
        if start == now {
            moving.last_tick = now;
            moving.last_count = count;
        }

        let steps = now.saturating_sub(moving.last_tick).as_secs() / TICK_INTERVAL.as_secs();
        if steps > 0 {
            let elapsed = TICK_INTERVAL.as_secs_f64() * steps as f64;
            let rate = count.saturating_sub(moving.last_count) as f64 / elapsed;
            let before = moving.per_second;
            moving.per_second = Some([60.0, 300.0, 900.0].map(|_| rate));
            if let (Some(old), Some(new)) = (before, moving.per_second.as_mut()) {
                for ((new, old), window) in new.iter_mut().zip(old).zip([60.0, 300.0, 900.0]) {
                    let decay: f64 = (-elapsed / window).exp();
                    *new = rate + (old - rate) * decay;
                }
            }
            moving.last_count = count;
            moving.last_tick += TICK_INTERVAL * u32::try_from(steps).unwrap_or(u32::MAX);
        }

        let age = now.saturating_sub(start).as_secs_f64();
        let mean = if age > 0.0 { count as f64 / age } else { 0.0 };
        let [one_minute, five_minutes, fifteen_minutes] = moving.per_second.unwrap_or_default();
        Rates { mean, one_minute, five_minutes, fifteen_minutes }
    }
}

/// Interval at which averages are updated.
const TICK_INTERVAL: Duration = Duration::from_secs(5);

/// A value that can go up and down.
#[derive(Debug, Default)]
pub struct Gauge {
    value: AtomicI64,
}

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: i64) {
        self.value.store(value, Relaxed);
    }

    /// Adds `amount`, which may be negative.
    pub fn add(&self, amount: i64) {
        self.value.fetch_add(amount, Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> i64 {
        self.value.load(Relaxed)
    }
}

/// A distribution of values up to 2^40, over the last five to ten minutes.
///
/// A bucket's width is at most 1/16 of its lower bound, so the quantile error is at most about 3%. Memory is allocated
/// on first use: about 2.5 KiB for each of two windows, the active one and the previous one.
#[derive(Debug, Default)]
pub struct Histogram {
    /// The values, unless the histogram is sharded.
    unsharded: HistogramShard,
    /// Empty unless the histogram is sharded. A shard is allocated when a thread first records in it.
    shards: Box<[OnceLock<Box<Padded<HistogramShard>>>]>,
    active: AtomicUsize,
    rotated_at: Mutex<Option<Duration>>,
}

#[derive(Debug, Default)]
struct HistogramShard {
    windows: [OnceLock<Box<[AtomicU32]>>; 2],
    count: AtomicU64,
    sum: AtomicU64,
    min: OnceLock<AtomicU64>,
    max: AtomicU64,
}

/// A snapshot of a histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Distribution {
    /// Number of values ever recorded.
    pub count: u64,
    /// Sum of all values ever recorded.
    pub sum: u64,
    /// Smallest value ever recorded.
    pub min: u64,
    /// Largest value ever recorded.
    pub max: u64,
    /// Quantiles of the last five to ten minutes, in the order of [`QUANTILES`].
    pub quantiles: [u64; 6],
    /// Standard deviation of the last five to ten minutes.
    pub deviation: f64,
}

/// The reported quantiles, matching Kafka's attributes `50thPercentile` to `999thPercentile`.
pub const QUANTILES: [f64; 6] = [0.5, 0.75, 0.95, 0.98, 0.99, 0.999];

impl Histogram {
    /// Creates a histogram sharded across threads, for series that every request updates.
    pub(crate) fn hot() -> Self {
        Self { shards: shard::new_shards(), ..Self::default() }
    }

    /// Records a value.
    pub fn record(&self, value: u64) {
        let shard = match self.shards.is_empty() {
            true => &self.unsharded,
            false => &self.shards[shard::current()].get_or_init(Box::default).0,
        };
        shard.record(self.active.load(Relaxed) % 2, value);
    }

    /// Records a duration in microseconds.
    pub fn record_time(&self, time: Duration) {
        self.record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }

    /// The number of values ever recorded.
    pub fn count(&self) -> u64 {
        self.used_shards().map(|shard| shard.count.load(Relaxed)).sum()
    }

    /// Takes a snapshot at `now`, measured from any fixed origin.
    pub fn read(&self, now: Duration) -> Distribution {
        Self::read_merged(&[self], now)
    }

    /// The distribution of the values of all these histograms.
    pub(crate) fn read_merged(histograms: &[&Self], now: Duration) -> Distribution {
        histograms.iter().for_each(|histogram| histogram.rotate(now));
        let shards = || histograms.iter().flat_map(|histogram| histogram.used_shards());
        let mut counts = vec![0_u64; BUCKETS];
        for window in shards().flat_map(|shard| &shard.windows).filter_map(OnceLock::get) {
            for (sum, bucket) in counts.iter_mut().zip(window) {
                *sum += u64::from(bucket.load(Relaxed));
            }
        }
        let minima = shards().filter_map(|shard| shard.min.get());
        Distribution {
            count: shards().map(|shard| shard.count.load(Relaxed)).sum(),
            sum: shards().map(|shard| shard.sum.load(Relaxed)).fold(0, u64::wrapping_add),
            min: minima.map(|min| min.load(Relaxed)).min().unwrap_or(0),
            max: shards().map(|shard| shard.max.load(Relaxed)).max().unwrap_or(0),
            quantiles: QUANTILES.map(|quantile| value_at_quantile(&counts, quantile)),
            deviation: standard_deviation(&counts),
        }
    }

    fn used_shards(&self) -> impl Iterator<Item = &HistogramShard> {
        let allocated = self.shards.iter().filter_map(OnceLock::get);
        allocated.map(|shard| &shard.0).chain([&self.unsharded])
    }

    /// Starts a new window if the active one has expired.
    fn rotate(&self, now: Duration) {
        let mut rotated_at = self.rotated_at.lock();
        let start = *rotated_at.get_or_insert(now);
        let age = now.saturating_sub(start);
        if age < WINDOW {
            return;
        }
        let next = (self.active.load(Relaxed) + 1) % 2;
        let clear = |window: usize| {
            for bucket in self.used_shards().filter_map(|it| it.windows[window].get()).flatten() {
                bucket.store(0, Relaxed);
            }
        };
        clear(next);
        self.active.store(next, Relaxed);
        if WINDOW * 2 <= age {
            // The last read was so long ago that the other window has expired too.
            clear(1 - next);
        }
        *rotated_at = Some(now);
    }
}

impl HistogramShard {
    fn record(&self, window: usize, value: u64) {
        let window = self.windows[window].get_or_init(new_window);
        window[bucket_index(value)].fetch_add(1, Relaxed);
        self.count.fetch_add(1, Relaxed);
        // Skip atomic writes that would change nothing; most values are neither a new minimum nor a new maximum.
        if value > 0 {
            self.sum.fetch_add(value, Relaxed);
        }
        if self.max.load(Relaxed) < value {
            self.max.fetch_max(value, Relaxed);
        }
        let min = self.min.get_or_init(|| AtomicU64::new(value));
        if value < min.load(Relaxed) {
            min.fetch_min(value, Relaxed);
        }
    }
}

/// Mean and maximum of infrequent values over the last 30 to 60 seconds, like Kafka's sampled sensors.
#[derive(Debug, Default)]
pub struct WindowedStats {
    /// The current sample and the previous one.
    samples: Mutex<[Sample; 2]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    start: Duration,
    count: u64,
    sum: f64,
    max: f64,
}

impl WindowedStats {
    /// Records a value at `now`, measured from any fixed origin.
    pub fn record(&self, now: Duration, value: f64) {
        let mut samples = self.samples.lock();
        rotate(&mut samples, now);
        let [current, _] = &mut *samples;
        current.count += 1;
        current.sum += value;
        current.max = current.max.max(value);
    }

    /// The mean and maximum at `now`; `None` if there are no recent values.
    pub fn read(&self, now: Duration) -> Option<(f64, f64)> {
        let mut samples = self.samples.lock();
        rotate(&mut samples, now);
        let count: u64 = samples.iter().map(|sample| sample.count).sum();
        let sum: f64 = samples.iter().map(|sample| sample.sum).sum();
        let max = samples.iter().map(|sample| sample.max).fold(0.0, f64::max);
        (count > 0).then(|| (sum / count as f64, max))
    }
}

fn rotate(samples: &mut [Sample; 2], now: Duration) {
    let age = now.saturating_sub(samples[0].start);
    if age >= SAMPLE_WINDOW {
        let last = if age < SAMPLE_WINDOW * 2 { samples[0] } else { Sample::default() };
        *samples = [Sample { start: now, ..Sample::default() }, last];
    }
}

const SAMPLE_WINDOW: Duration = Duration::from_secs(30);

fn new_window() -> Box<[AtomicU32]> {
    (0..BUCKETS).map(|_| AtomicU32::new(0)).collect()
}

/// The bucket index for a value: exact below 16, then 16 buckets per power of two.
fn bucket_index(value: u64) -> usize {
    let value = value.min(MAX_VALUE);
    if value < SUB_BUCKETS {
        return value as usize;
    }
    let power = 63 - value.leading_zeros();
    let shift = power - SUB_BUCKET_BITS;
    let sub = (value >> shift) - SUB_BUCKETS;
    ((u64::from(shift) + 1) * SUB_BUCKETS + sub) as usize
}

fn bucket_midpoint(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < SUB_BUCKETS {
        return bucket;
    }
    let shift = bucket / SUB_BUCKETS - 1;
    let low = (SUB_BUCKETS + bucket % SUB_BUCKETS) << shift;
    low + ((1 << shift) >> 1)
}

fn value_at_quantile(counts: &[u64], quantile: f64) -> u64 {
    let total: u64 = counts.iter().sum();
    let rank = ((total as f64 * quantile).ceil() as u64).max(1);
    let mut cumulative = 0;
    for (at, count) in counts.iter().enumerate() {
        cumulative += count;
        if rank <= cumulative {
            return bucket_midpoint(at);
        }
    }
    0
}

fn standard_deviation(counts: &[u64]) -> f64 {
    let total = counts.iter().sum::<u64>() as f64;
    let sum_of = |value: &dyn Fn(f64) -> f64| -> f64 {
        let non_empty = counts.iter().enumerate().filter(|(_, count)| **count > 0);
        non_empty.map(|(at, count)| value(bucket_midpoint(at) as f64) * *count as f64).sum()
    };
    if total < 2.0 {
        return 0.0;
    }
    let mean = sum_of(&|value| value) / total;
    (sum_of(&|value| (value - mean).powi(2)) / (total - 1.0)).sqrt()
}

const SUB_BUCKET_BITS: u32 = 4;
const SUB_BUCKETS: u64 = 1 << SUB_BUCKET_BITS;
const MAX_VALUE: u64 = (1 << 40) - 1;
const BUCKETS: usize = (40 - SUB_BUCKET_BITS as usize + 1) * SUB_BUCKETS as usize;
const WINDOW: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn sharded_histogram_equals_an_unsharded_one() {
        let (sharded, unsharded) = (Histogram::hot(), Histogram::default());
        assert_eq!(sharded.used_shards().count(), 1, "shards must be allocated lazily");
        for (round, seconds) in [0, 300, 301, 600, 2000].into_iter().enumerate() {
            // The threads are alive at the same time, so they cannot all get the same shard.
            let all_recorded = std::sync::Barrier::new(32);
            let record = |thread: u64| {
                for value in (1..100).map(|value| (value * value * thread) << round) {
                    sharded.record(value);
                    unsharded.record(value);
                }
                all_recorded.wait();
            };
            std::thread::scope(|scope| {
                for thread in 1..=32 {
                    scope.spawn(move || record(thread));
                }
            });
            let now = Duration::from_secs(seconds);
            assert_eq!(sharded.read(now), unsharded.read(now), "at {seconds} s");
        }
        assert_eq!(sharded.count(), 5 * 32 * 99);
        assert!(2 < sharded.used_shards().count());
        assert_eq!(sharded.unsharded.count.load(Relaxed), 0);
    }

    #[test]
    fn rates_decay_with_the_given_time() {
        let meter = Meter::new(Counter::small());
        let at = Duration::from_secs;
        assert_eq!(meter.rates(at(100)), Rates::default());
        meter.mark(500);
        assert_eq!(meter.rates(at(104)).one_minute, 0.0);
        let first = meter.rates(at(105));
        assert_eq!((first.mean, first.one_minute, first.fifteen_minutes), (100.0, 100.0, 100.0));
        let idle = meter.rates(at(165));
        assert!((idle.one_minute - 100.0 / std::f64::consts::E).abs() < 1e-9, "{idle:?}");
        assert!(idle.one_minute < idle.five_minutes && idle.five_minutes < idle.fifteen_minutes);
        assert_eq!(meter.count(), 500);
    }

    #[test]
    fn quantile_error_is_bounded() {
        let histogram = Histogram::default();
        (1..=10_000).for_each(|value| histogram.record(value));
        let snapshot = histogram.read(Duration::ZERO);
        assert_eq!(
            (snapshot.count, snapshot.min, snapshot.max, snapshot.sum),
            (10_000, 1, 10_000, 50_005_000)
        );
        for (quantile, value) in QUANTILES.iter().zip(snapshot.quantiles) {
            let exact = quantile * 10_000.0;
            assert!((value as f64 - exact).abs() <= exact * 0.033, "{quantile}: {value}");
        }
    }

    #[test]
    fn recent_values_expire_after_a_minute() {
        let recent = WindowedStats::default();
        let at = Duration::from_secs;
        assert_eq!(recent.read(at(100)), None);
        recent.record(at(100), 2.0);
        recent.record(at(129), 4.0);
        assert_eq!(recent.read(at(129)), Some((3.0, 4.0)));
        recent.record(at(130), 6.0);
        assert_eq!(recent.read(at(140)), Some((4.0, 6.0)));
        assert_eq!(recent.read(at(161)), Some((6.0, 6.0)));
        assert_eq!(recent.read(at(240)), None);
    }

    #[test]
    fn old_histogram_values_expire() {
        let histogram = Histogram::default();
        let at = Duration::from_secs;
        histogram.record(1000);
        let median = |now| histogram.read(at(now)).quantiles[0];
        assert!(900 < median(0));
        assert!(900 < median(300));
        histogram.record(10);
        histogram.record(10);
        assert_eq!(median(301), 10);
        assert_eq!(median(600), 10);
        assert_eq!(median(2000), 0);
        assert_eq!(histogram.count(), 3);
    }

    proptest! {
        #[test]
        fn bucket_midpoint_is_close_to_value(value in 0_u64..1 << 40) {
            let near = bucket_midpoint(bucket_index(value));
            prop_assert!(near.abs_diff(value) <= value / 32 + 1);
            prop_assert!(bucket_index(value) < BUCKETS);
            prop_assert!(bucket_index(value) <= bucket_index(value + 1));
        }

        #[test]
        fn every_value_has_a_bucket(value: u64) {
            prop_assert!(bucket_index(value) < BUCKETS);
        }
    }
}
