//! The OpenMessaging Benchmark's result file, which its scripts use to draw charts.

use serde_json::{Map, Value, json};

use crate::aggregate::Stat;
use crate::measurements::TimelinePoint;
use crate::metric::Metric;
use crate::payload::{SizeDistribution, ValueSource};
use crate::plan::Action;
use crate::summary::Summary;

/// Field name suffixes, in the order of [`TimelinePoint::TREND_STATS`].
const STAT_SUFFIXES: [&str; 8] =
    ["Avg", "50pct", "75pct", "95pct", "99pct", "999pct", "9999pct", "Max"];

pub(super) fn build_result_json(summary: &Summary) -> Value {
    let periods = || summary.timeline.iter().filter(|period| summary.totals.from < period.end);
    let over_time =
        |metric, stat| periods().map(move |period| period.get(metric, stat).unwrap_or_default());
    let mut fields = workload_fields(summary);
    fields.insert("publishRate".into(), over_time(Metric::Sent, Stat::Rate).collect());
    fields.insert("publishErrorRate".into(), periods().map(|period| period.failed_rate).collect());
    fields.insert("consumeRate".into(), over_time(Metric::Received, Stat::Rate).collect());
    fields.insert(
        "backlog".into(),
        over_time(Metric::Lag, Stat::Value).map(|lag| lag as u64).collect(),
    );
    for (metric, name, total) in [
        (Metric::Produce, "publishLatency", "aggregatedPublishLatency"),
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
    let shape = plan.scenarios.iter().find_map(|scenario| {
        let Action::Produce { producers, readers } = scenario.action else { return None };
        let size = match &scenario.values {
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
        Some([
            size,
            topics,
            partitions,
            producers.div_ceil(topics),
            readers.map_or(0, |it| it.consumers.div_ceil(topics)),
        ])
    });
    let counts = ["messageSize", "topics", "partitions", "producersPerTopic", "consumersPerTopic"]
        .into_iter()
        .zip(shape.unwrap_or_default().map(Value::from));
    [("workload", json!(plan.name)), ("driver", json!(plan.driver))]
        .into_iter()
        .chain(counts)
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}
