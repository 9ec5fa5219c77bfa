//! Measurements at three levels: a scenario's most recent values (`Meter`), aggregates over a time range
//! (`Measurements`), and chart points (`TimelinePoint`).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::aggregate::{Aggregate, Stat};
use crate::metric::{Metric, MetricKind};
use crate::units::millis;

pub(crate) type Tags = BTreeMap<String, String>;

/// Identifies a series within one scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SeriesKey {
    pub(crate) metric: Metric,
    /// The value of the [metric-specific tag](Metric::specific_tag).
    pub(crate) tag_value: Option<&'static str>,
}

impl SeriesKey {
    pub(crate) fn untagged(metric: Metric) -> Self {
        Self { metric, tag_value: None }
    }

    pub(crate) fn tagged(metric: Metric, tag_value: &'static str) -> Self {
        Self { metric, tag_value: Some(tag_value) }
    }
}

/// A single measurement, for outputs that write one line per sample.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) key: SeriesKey,
    pub(crate) time: Duration,
    pub(crate) value: f64,
    pub(crate) times: u64,
}

/// One scenario's most recent measurements. The run moves them into its totals about once per second.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(crate) values: BTreeMap<SeriesKey, Aggregate>,
    /// `None` if no output needs individual samples.
    pub(crate) samples: Option<Vec<Sample>>,
    /// Number of samples dropped because the outputs could not keep up.
    pub(crate) dropped_samples: u64,
    /// The first error message for each error code. A message is replaced by an empty string once it has been reported
    /// as a warning.
    pub(crate) errors: BTreeMap<&'static str, String>,
}

impl Meter {
    pub(crate) fn add(&mut self, key: SeriesKey, time: Duration, value: f64, times: u64) {
        if times > 0 {
            self.add_unsampled(key, value, times);
            self.buffer_sample(Sample { key, time, value, times });
        }
    }

    pub(crate) fn add_unsampled(&mut self, key: SeriesKey, value: f64, times: u64) {
        self.values
            .entry(key)
            .or_insert_with(|| Aggregate::new(key.metric.kind()))
            .add(value, times);
    }

    pub(crate) fn buffer_sample(&mut self, sample: Sample) {
        match &mut self.samples {
            Some(samples) if samples.len() < SAMPLES_MAX => samples.push(sample),
            Some(_) => self.dropped_samples += sample.times,
            None => {}
        }
    }

    pub(crate) fn increment_counter(&mut self, metric: Metric, now: Duration, count: u64) {
        if count > 0 {
            self.add(SeriesKey::untagged(metric), now, count as f64, 1);
        }
    }

    /// Records `times` samples of the latency `now - since`.
    pub(crate) fn record_latency(
        &mut self,
        metric: Metric,
        now: Duration,
        since: Duration,
        times: u64,
    ) {
        self.add(SeriesKey::untagged(metric), now, millis(now.saturating_sub(since)), times);
    }
}

/// The series of all scenarios over a time range.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements {
    /// Keyed by series and scenario index.
    pub(crate) series: BTreeMap<(SeriesKey, usize), Aggregate>,
    /// Each gauge summed over all scenarios. Tracked separately, because the sum's minimum and maximum cannot be
    /// derived from the individual series.
    gauge_sums: BTreeMap<Metric, Aggregate>,
    pub(crate) from: Duration,
    pub(crate) to: Duration,
}

impl Measurements {
    pub(crate) fn starting_at(from: Duration) -> Self {
        Self { from, to: from, ..Self::default() }
    }

    pub(crate) fn append(&mut self, scenario: usize, later: &BTreeMap<SeriesKey, Aggregate>) {
        for (key, values) in later {
            self.series
                .entry((*key, scenario))
                .or_insert_with(|| Aggregate::new(values.kind))
                .append(values);
        }
    }

    /// Extends the time range to `now` and updates the gauge sums. Call it after appending every scenario's values.
    pub(crate) fn advance_to(&mut self, now: Duration) {
        self.to = now;
        for metric in Metric::ALL.iter().filter(|metric| metric.kind() == MetricKind::Gauge) {
            let all = self.series.iter().filter(|((key, _), _)| key.metric == *metric);
            if let Some(sum) =
                all.filter_map(|(_, it)| it.stat(Stat::Value, 1.0)).reduce(|sum, it| sum + it)
            {
                self.gauge_sums
                    .entry(*metric)
                    .or_insert_with(|| Aggregate::new(MetricKind::Gauge))
                    .add(sum, 1);
            }
        }
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.to.saturating_sub(self.from).as_secs_f64()
    }

    fn has_failures(&self) -> bool {
        [Metric::IterationFailed, Metric::ProduceFailed, Metric::Undelivered]
            .iter()
            .any(|metric| self.total(*metric).sum > 0.0)
    }

    /// Whether this last period of a run must be shown however short it is, because the records that never arrived
    /// are counted at the very end. A period has no length if it began after the load, while consumers waited.
    pub(crate) fn ends_with_failures(&self, totals: &Self) -> bool {
        self.has_failures() || (self.to <= self.from && totals.has_failures())
    }

    pub(crate) fn total(&self, metric: Metric) -> Aggregate {
        self.gauge_sums
            .get(&metric)
            .cloned()
            .unwrap_or_else(|| self.merge_selected(metric, |_, _| true))
    }

    /// Merges the series of a metric that the predicate selects by scenario index and metric-specific tag.
    pub(crate) fn merge_selected(
        &self,
        metric: Metric,
        is_selected: impl Fn(usize, Option<&str>) -> bool,
    ) -> Aggregate {
        let mut all = Aggregate::new(metric.kind());
        let selected = self.series.iter().filter(|((key, scenario), _)| {
            key.metric == metric && is_selected(*scenario, key.tag_value)
        });
        selected.for_each(|(_, values)| all.merge(values));
        all
    }

    /// Reduces the series to the statistics that charts need.
    pub(crate) fn to_timeline_point(&self) -> TimelinePoint {
        let mut results = Vec::new();
        for metric in Metric::ALL {
            let values = self.total(*metric);
            let stats = if metric.kind() == MetricKind::Trend {
                &TimelinePoint::TREND_STATS
            } else {
                Stat::for_kind(metric.kind())
            };
            results.extend(
                stats
                    .iter()
                    .filter_map(|stat| Some((*metric, *stat, values.stat(*stat, self.seconds())?))),
            );
        }
        let failed_rate = self.total(Metric::ProduceFailed).sum / self.seconds().max(1e-9);
        TimelinePoint { end: self.to, failed_rate, stats: results }
    }
}

/// One point of the timeline: one second, or more in a long run.
#[derive(Clone, Debug)]
pub(crate) struct TimelinePoint {
    pub(crate) end: Duration,
    /// Records per second that failed to be produced.
    pub(crate) failed_rate: f64,
    stats: Vec<(Metric, Stat, f64)>,
}

impl TimelinePoint {
    pub(crate) const TREND_STATS: [Stat; 8] = {
        use Stat::Percentile;
        [
            Stat::Avg,
            Percentile(50.0),
            Percentile(75.0),
            Percentile(95.0),
            Percentile(99.0),
            Percentile(99.9),
            Percentile(99.99),
            Stat::Max,
        ]
    };

    pub(crate) fn get(&self, metric: Metric, stat: Stat) -> Option<f64> {
        self.stats.iter().find(|it| (it.0, it.1) == (metric, stat)).map(|it| it.2)
    }
}

/// Maximum number of buffered samples per scenario, which take about 110 MB.
const SAMPLES_MAX: usize = 2_000_000;
