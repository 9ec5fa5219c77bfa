//! Encodes the totals with the names, types and units of k6's OpenTelemetry output.

use std::time::Duration;

use prost::Message;

use super::series::series_tags;
use crate::aggregate::{Aggregate, Stat};
use crate::clock::unix_time;
use crate::measurements::Tags;
use crate::metric::MetricKind;
use crate::summary::Summary;

pub(super) const PREFIX_ENV_VAR: &str = "K6_OTEL_METRIC_PREFIX";
pub(super) const SERVICE_ENV_VAR: &str = "K6_OTEL_SERVICE_NAME";
/// The default bucket boundaries of the OpenTelemetry SDK, which k6 uses; in milliseconds.
const BOUNDS: [f64; 15] =
    [0.0, 5.0, 10.0, 25.0, 50.0, 75.0, 100.0, 250.0, 500.0, 750.0, 1e3, 2.5e3, 5e3, 7.5e3, 1e4];
const CUMULATIVE: i32 = 2;

/// Returns the body of a request to `/v1/metrics`.
pub(super) fn encode(summary: &Summary, xk6_names: bool) -> Vec<u8> {
    let prefix = std::env::var(PREFIX_ENV_VAR).unwrap_or_default();
    let nanos = |time: Duration| time.as_nanos() as u64;
    let start = nanos(summary.started + summary.totals.from);
    let time = nanos(unix_time());

    // The series are sorted by metric. Each run of them becomes one OTLP metric, exported under each of its names.
    let all: Vec<_> = summary.totals.series.iter().collect();
    let mut metrics = Vec::new();
    for series in all.chunk_by(|((one, _), _), ((next, _), _)| one.metric == next.metric) {
        let Some(((first_key, _), _)) = series.first() else { continue };
        let source = first_key.metric;
        let mut metric = Metric::default();
        for ((key, scenario), values) in series {
            let tags = summary.plan.scenarios.get(*scenario).map(|it| series_tags(it, *key));
            metric.add_series(tags.unwrap_or_default(), values, start, time);
        }

        let (suffix, unit) = match source.kind() {
            MetricKind::Rate => (".total", ""),
            MetricKind::Trend => ("", "ms"),
            MetricKind::Data => ("", "By"),
            MetricKind::Counter | MetricKind::Gauge => ("", ""),
        };
        metrics.extend(source.names(xk6_names).map(|name| Metric {
            name: format!("{prefix}{name}{suffix}"),
            unit: unit.to_owned(),
            ..metric.clone()
        }));
    }

    let service = std::env::var(SERVICE_ENV_VAR).unwrap_or_else(|_| "k6".to_owned());
    let resource =
        Resource { attributes: attributes([("service.name".to_owned(), service)].into()) };
    let resource_metrics =
        ResourceMetrics { resource: Some(resource), scopes: vec![ScopeMetrics { metrics }] };
    MetricsData { resources: vec![resource_metrics] }.encode_to_vec()
}

fn attributes(tags: Tags) -> Vec<KeyValue> {
    tags.into_iter()
        .map(|(key, text)| KeyValue { key, value: Some(AnyValue { text: Some(text) }) })
        .collect()
}

/// The number of values in each bucket of [`BOUNDS`], followed by the number above the last bound.
fn bucket_counts(values: &Aggregate) -> Vec<u64> {
    let mut counts = Vec::new();
    let mut below = 0;
    for bound in BOUNDS {
        let total = values.count_up_to(bound);
        counts.push(total - below);
        below = total;
    }

    counts.push(values.count - below);
    counts
}

impl Metric {
    fn add_series(&mut self, tags: Tags, values: &Aggregate, start: u64, time: u64) {
        let point = |tags, value| NumberPoint {
            attributes: attributes(tags),
            start,
            time,
            value: Some(value),
        };
        let sum = || Sum { points: Vec::new(), temporality: CUMULATIVE, is_monotonic: true };

        match values.kind {
            MetricKind::Counter | MetricKind::Data => {
                self.sum.get_or_insert_with(sum).points.push(point(tags, values.sum))
            }
            MetricKind::Gauge => {
                let value = values.stat(Stat::Value, 1.0).unwrap_or_default();
                self.gauge.get_or_insert_default().points.push(point(tags, value));
            }
            MetricKind::Rate => {
                for (condition, count) in
                    [("nonzero", values.sum), ("zero", values.count as f64 - values.sum)]
                {
                    let mut tags = tags.clone();
                    tags.insert("condition".to_owned(), condition.to_owned());
                    self.sum.get_or_insert_with(sum).points.push(point(tags, count));
                }
            }
            MetricKind::Trend => {
                let histogram = self.histogram.get_or_insert_default();
                histogram.temporality = CUMULATIVE;
                histogram.points.push(HistogramPoint {
                    attributes: attributes(tags),
                    start,
                    time,
                    count: values.count,
                    sum: Some(values.sum),
                    bucket_counts: bucket_counts(values),
                    bounds: BOUNDS.into(),
                    min: values.stat(Stat::Min, 1.0),
                    max: values.stat(Stat::Max, 1.0),
                });
            }
        }
    }
}

#[derive(Clone, Message)]
struct MetricsData {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceMetrics>,
}

#[derive(Clone, Message)]
struct ResourceMetrics {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeMetrics>,
}

#[derive(Clone, Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Clone, Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Clone, Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    text: Option<String>,
}

#[derive(Clone, Message)]
struct ScopeMetrics {
    #[prost(message, repeated, tag = "2")]
    metrics: Vec<Metric>,
}

#[derive(Clone, Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    unit: String,
    #[prost(message, optional, tag = "5")]
    gauge: Option<Gauge>,
    #[prost(message, optional, tag = "7")]
    sum: Option<Sum>,
    #[prost(message, optional, tag = "9")]
    histogram: Option<Histogram>,
}

#[derive(Clone, Message)]
struct Gauge {
    #[prost(message, repeated, tag = "1")]
    points: Vec<NumberPoint>,
}

#[derive(Clone, Message)]
struct Sum {
    #[prost(message, repeated, tag = "1")]
    points: Vec<NumberPoint>,
    #[prost(int32, tag = "2")]
    temporality: i32,
    #[prost(bool, tag = "3")]
    is_monotonic: bool,
}

#[derive(Clone, Message)]
struct Histogram {
    #[prost(message, repeated, tag = "1")]
    points: Vec<HistogramPoint>,
    #[prost(int32, tag = "2")]
    temporality: i32,
}

#[derive(Clone, Message)]
struct NumberPoint {
    #[prost(fixed64, tag = "2")]
    start: u64,
    #[prost(fixed64, tag = "3")]
    time: u64,
    #[prost(double, optional, tag = "4")]
    value: Option<f64>,
    #[prost(message, repeated, tag = "7")]
    attributes: Vec<KeyValue>,
}

#[derive(Clone, Message)]
struct HistogramPoint {
    #[prost(fixed64, tag = "2")]
    start: u64,
    #[prost(fixed64, tag = "3")]
    time: u64,
    #[prost(fixed64, tag = "4")]
    count: u64,
    #[prost(double, optional, tag = "5")]
    sum: Option<f64>,
    #[prost(fixed64, repeated, tag = "6")]
    bucket_counts: Vec<u64>,
    #[prost(double, repeated, tag = "7")]
    bounds: Vec<f64>,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(double, optional, tag = "11")]
    min: Option<f64>,
    #[prost(double, optional, tag = "12")]
    max: Option<f64>,
}
