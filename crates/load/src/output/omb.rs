//! The OpenMessaging Benchmark's result file, which its scripts use to draw charts.

use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::aggregate::Stat;
use crate::measurements::{Measurements, TimelinePoint};
use crate::metric::Metric;
use crate::payload::{SizeDistribution, ValueSource};
use crate::plan::{Action, Plan, Scenario};
use crate::summary::Summary;

/// Field name suffixes, in the order of [`TimelinePoint::TREND_STATS`].
const STAT_SUFFIXES: [&str; 8] =
    ["Avg", "50pct", "75pct", "95pct", "99pct", "999pct", "9999pct", "Max"];

/// The benchmark's charts place the values of a series this far apart.
const PERIOD: Duration = Duration::from_secs(10);

/// The measurements since the warm-up, on the benchmark's time axis.
#[derive(Default)]
pub(crate) struct OmbSeries {
    start: Duration,
    pub(crate) period: Measurements,
    /// Each finished period, with the backlog at its end.
    points: Vec<(TimelinePoint, u64)>,
}

impl OmbSeries {
    pub(crate) fn starting_at(start: Duration) -> Self {
        Self { start, period: Measurements::starting_at(start), points: Vec::new() }
    }

    pub(crate) fn close_period_if_due(&mut self, backlog: u64) {
        // Measurements are collected just after each full second.
        let due = self.start.as_secs() + PERIOD.as_secs() * (self.points.len() as u64 + 1);
        if due <= self.period.to.as_secs() {
            self.close_period(backlog);
        }
    }

    /// Keeps the last period if it is at least half complete, the only one, or has failures.
    pub(crate) fn finish(&mut self, totals: &Measurements, backlog: u64) {
        if self.period.ends_with_failures(totals) {
            self.period.advance_to(self.period.to.max(self.period.from + PERIOD));
        }
        if self.points.is_empty() || PERIOD.as_secs_f64() / 2.0 <= self.period.seconds() {
            self.close_period(backlog);
        }
    }

    fn close_period(&mut self, backlog: u64) {
        self.points.push((self.period.to_timeline_point(), backlog));
        self.period = Measurements::starting_at(self.period.to);
    }
}

pub(super) fn build_result_json(summary: &Summary) -> Value {
    let points = || summary.omb_series.iter().flat_map(|series| &series.points);
    let periods = || points().map(|(period, _)| period);
    let over_time =
        |metric, stat| periods().map(move |period| period.get(metric, stat).unwrap_or_default());

    let mut fields = workload_fields(summary);
    fields.insert("publishRate".into(), over_time(Metric::Sent, Stat::Rate).collect());
    fields.insert("publishErrorRate".into(), periods().map(|period| period.failed_rate).collect());
    fields.insert("consumeRate".into(), over_time(Metric::Received, Stat::Rate).collect());
    fields.insert("backlog".into(), points().map(|(_, backlog)| *backlog).collect());

    for (metric, name, total) in [
        (Metric::Ack, "publishLatency", "aggregatedPublishLatency"),
        (Metric::SendDelay, "publishDelayLatency", "aggregatedPublishDelayLatency"),
        (Metric::EndToEnd, "endToEndLatency", "aggregatedEndToEndLatency"),
    ] {
        // The benchmark reports send delays as integer microseconds.
        let to_json = |millis: f64| {
            if metric == Metric::SendDelay { json!((millis * 1e3) as u64) } else { json!(millis) }
        };

        let values = summary.totals.total(metric);
        let aggregated = |stat| to_json(values.stat(stat, 1.0).unwrap_or_default());
        for (stat, suffix) in TimelinePoint::TREND_STATS.into_iter().zip(STAT_SUFFIXES) {
            fields
                .insert(format!("{name}{suffix}"), over_time(metric, stat).map(to_json).collect());
            fields.insert(format!("{total}{suffix}"), aggregated(stat));
        }

        // 50 percentiles for each additional nine, from 0 to 99.999, and then the maximum.
        let percents = (0..=250)
            .map(|step| 100.0 - 100.0 * 0.1_f64.powf(f64::from(step) / 50.0))
            .chain([100.0]);
        fields.insert(
            format!("{total}Quantiles"),
            percents.map(|it| (format!("{it:?}"), aggregated(Stat::Percentile(it)))).collect(),
        );
    }

    fields.into()
}

/// The workload fields of the result, taken from the first producing scenario.
fn workload_fields(Summary { plan, .. }: &Summary) -> Map<String, Value> {
    let shape = plan
        .scenarios
        .iter()
        .find_map(|scenario| WorkloadShape::of(plan, scenario))
        .unwrap_or_default();
    let fields = [
        ("workload", json!(plan.name)),
        ("driver", json!(plan.driver)),
        ("messageSize", json!(shape.message_bytes)),
        ("topics", json!(shape.topics)),
        ("partitions", json!(shape.partitions)),
        ("producersPerTopic", json!(shape.producers_per_topic)),
        ("consumersPerTopic", json!(shape.consumers_per_topic)),
    ];
    fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

#[derive(Default)]
struct WorkloadShape {
    message_bytes: usize,
    topics: usize,
    partitions: usize,
    producers_per_topic: usize,
    consumers_per_topic: usize,
}

impl WorkloadShape {
    /// Returns `None` unless `scenario` is a producing one.
    fn of(plan: &Plan, scenario: &Scenario) -> Option<Self> {
        let Action::Produce { producers, readers } = scenario.action else { return None };
        let message_bytes = match &scenario.values {
            ValueSource::Generated { size: SizeDistribution::Between(min, max), .. } => {
                min.midpoint(*max)
            }
            ValueSource::Generated { size: SizeDistribution::Normal { mean, .. }, .. } => {
                *mean as usize
            }
            ValueSource::Fixed(all) => all.iter().map(Vec::len).sum::<usize>() / all.len(),
            ValueSource::Template(_) => 0,
        };

        let topics = scenario.topics.len();
        let partitions =
            plan.topics.first().and_then(|topic| topic.partitions).unwrap_or_default() as usize;
        let producers_per_topic = producers.div_ceil(topics);
        let consumers_per_topic = match readers {
            None => 0,
            Some(readers) if readers.has_group_per_topic => readers.consumers,
            Some(readers) => readers.consumers.div_ceil(topics),
        };
        Some(Self { message_bytes, topics, partitions, producers_per_topic, consumers_per_topic })
    }
}
