//! The OpenMessaging Benchmark's result file, which its scripts use to draw charts.

use serde_json::{Map, Value, json};

use crate::figures::Period;
use crate::metric::Metric;
use crate::payload::{Size, Values};
use crate::plan::Action;
use crate::summary::Summary;
use crate::trend::Stat;

/// Field name suffixes, in the order of [`Period::TREND_STATS`].
const STATS: [&str; 8] = ["Avg", "50pct", "75pct", "95pct", "99pct", "999pct", "9999pct", "Max"];

pub(super) fn result(summary: &Summary) -> Value {
    let periods = || summary.timeline.iter().filter(|period| summary.figures.from < period.end);
    let over_time =
        |metric, stat| periods().map(move |period| period.get(metric, stat).unwrap_or_default());
    let mut all = about(summary);
    all.insert("publishRate".into(), over_time(Metric::Sent, Stat::Rate).collect());
    all.insert("publishErrorRate".into(), periods().map(|period| period.failed_rate).collect());
    all.insert("consumeRate".into(), over_time(Metric::Received, Stat::Rate).collect());
    all.insert(
        "backlog".into(),
        over_time(Metric::Lag, Stat::Value).map(|lag| lag as u64).collect(),
    );
    for (metric, name, total) in [
        (Metric::Produce, "publishLatency", "aggregatedPublishLatency"),
        (Metric::SendDelay, "publishDelayLatency", "aggregatedPublishDelayLatency"),
        (Metric::EndToEnd, "endToEndLatency", "aggregatedEndToEndLatency"),
    ] {
        // The benchmark reports send delays as integer microseconds.
        let unit = |millis: f64| {
            if metric == Metric::SendDelay { json!((millis * 1e3) as u64) } else { json!(millis) }
        };
        let values = summary.figures.of(metric);
        let whole = |stat| unit(values.stat(stat, 1.0).unwrap_or_default());
        for (stat, word) in Period::TREND.into_iter().zip(STATS) {
            all.insert(format!("{name}{word}"), over_time(metric, stat).map(unit).collect());
            all.insert(format!("{total}{word}"), whole(stat));
        }
        let percents = (0..=250)
            .map(|step| 100.0 - 100.0 * 0.1_f64.powf(f64::from(step) / 50.0))
            .chain([100.0]);
        all.insert(
            format!("{total}Quantiles"),
            percents.map(|it| (format!("{it:?}"), whole(Stat::Percentile(it)))).collect(),
        );
    }
    all.into()
}

/// The workload fields of the result, taken from the first producing scenario.
fn about(Summary { plan, .. }: &Summary) -> Map<String, Value> {
    let shape = plan.scenarios.iter().find_map(|scenario| {
        let Action::Produce { producers, readers } = scenario.action else { return None };
        let size = match &scenario.values {
            Values::Generated { size: Size::Between(least, most), .. } => least.midpoint(*most),
            Values::Generated { size: Size::Normal { mean, .. }, .. } => *mean as usize,
            Values::Given(all) => all.iter().map(Vec::len).sum::<usize>() / all.len(),
            Values::Template(_) => 0,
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
