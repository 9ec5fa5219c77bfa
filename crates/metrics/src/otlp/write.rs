//! Encodes the registry's series for an OpenTelemetry collector, under the same names as `/metrics`. Counters and
//! meters become cumulative sums, and histograms become summaries.

use std::time::Duration;

use prost::Message as _;

use super::Point;
use super::messages::{
    AnyValue, Data, Gauge, KeyValue, Metric, MetricsData, Number, NumberPoint, PrimitiveValue,
    Quantile, Resource, ResourceMetrics, ScopeMetrics, Sum, Summary, SummaryPoint,
};
use crate::definition::Definition;
use crate::instrument::QUANTILES;
use crate::registry::Registry;
use crate::snapshot::{Reading, Series};

/// Allowance for a data point's protobuf tag and length prefix, in bytes.
const POINT_OVERHEAD: usize = 8;

/// `AGGREGATION_TEMPORALITY_CUMULATIVE`: sums accumulate from the start time.
const CUMULATIVE: i32 = 2;

/// Encodes the body of a request to `/v1/metrics`. `resource_attributes` identify the sender. `now` is measured from
/// any fixed origin. `times` is (start of counting, current time), both measured from the Unix epoch.
pub fn write_otlp(
    registry: &Registry,
    resource_attributes: &[(&str, &str)],
    now: Duration,
    times: (Duration, Duration),
) -> Vec<u8> {
    // Concatenated protobuf messages decode as one merged message.
    write_otlp_parts(registry, resource_attributes, now, times, usize::MAX).flatten().collect()
}

/// Like [`write_otlp`], but splits the output into complete bodies of up to about `max_bytes`, because collectors
/// reject large requests. A metric with many series may span several bodies.
pub fn write_otlp_parts(
    registry: &Registry,
    resource_attributes: &[(&str, &str)],
    now: Duration,
    (started, time): (Duration, Duration),
    max_bytes: usize,
) -> impl Iterator<Item = Vec<u8>> + use<> {
    let start = nanos(started);
    let time = nanos(time);
    let attributes: Vec<_> =
        resource_attributes.iter().map(|(key, value)| string_attribute(key, value)).collect();

    let mut all = registry.read(now).peekable();
    std::iter::from_fn(move || {
        // Each call builds one body, until no series is left.
        all.peek()?;

        let mut metrics: Vec<Metric> = Vec::new();
        let mut last: Option<&'static Definition> = None;
        let mut size = 0;
        while size < max_bytes
            && let Some(series) = all.next()
        {
            let definition = series.definition;
            let continues_metric = last.is_some_and(|last| std::ptr::eq(last, definition));
            if !continues_metric {
                let name = definition.prometheus_name();
                let description = definition.doc.to_owned();
                size += name.len() + description.len() + POINT_OVERHEAD;
                metrics.push(Metric { name, description, data: None });
                last = Some(definition);
            }
            if let Some(metric) = metrics.last_mut() {
                size += add_series(&mut metric.data, &series, start, time) + POINT_OVERHEAD;
            }
        }

        Some(encode_body(attributes.clone(), metrics))
    })
}

/// Like [`write_otlp`], for points that are not in a registry. Points with the same name must be adjacent.
pub fn write_points(
    points: &[Point],
    resource_attributes: &[(&str, &str)],
    (started, time): (Duration, Duration),
) -> Vec<u8> {
    let number = |point: &Point| NumberPoint {
        attributes: point.labels.iter().map(|(key, value)| string_attribute(key, value)).collect(),
        start: nanos(started),
        time: nanos(time),
        value: Some(Number::Double(point.value)),
    };

    let metrics = points.chunk_by(|one, next| one.name == next.name).filter_map(|all| {
        let first = all.first()?;
        let data_points = all.iter().map(number).collect();
        let data = match first.is_counter {
            true => Data::Sum(Sum { data_points, temporality: CUMULATIVE, is_monotonic: true }),
            false => Data::Gauge(Gauge { data_points }),
        };
        Some(Metric { name: first.name.clone(), description: String::new(), data: Some(data) })
    });

    encode_body(
        resource_attributes.iter().map(|(key, value)| string_attribute(key, value)).collect(),
        metrics.collect(),
    )
}

fn encode_body(attributes: Vec<KeyValue>, metrics: Vec<Metric>) -> Vec<u8> {
    let resource = Some(Resource { attributes });
    let scope_metrics = vec![ScopeMetrics { metrics }];
    MetricsData { resource_metrics: vec![ResourceMetrics { resource, scope_metrics }] }
        .encode_to_vec()
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Adds a series to its metric, and returns the size of its point in bytes.
fn add_series(data: &mut Option<Data>, series: &Series, start: u64, time: u64) -> usize {
    let mut attributes: Vec<_> =
        series.labels().map(|(name, value)| string_attribute(name, value)).collect();
    let number = |attributes, value| NumberPoint {
        attributes,
        start,
        time,
        value: Some(Number::Double(value)),
    };

    match &series.reading {
        Reading::Meter { count, .. } => add_sum_point(data, number(attributes, *count as f64)),
        Reading::Counter(value) => add_sum_point(data, number(attributes, *value)),
        Reading::Gauge(value) => add_gauge_point(data, number(attributes, *value)),
        Reading::State(state) => {
            attributes.push(string_attribute(series.definition.name, state));
            add_gauge_point(data, number(attributes, 1.0))
        }
        Reading::Histogram(snapshot) => {
            let scale = series.definition.scale;
            let quantile =
                |(quantile, value): (f64, u64)| Quantile { quantile, value: value as f64 * scale };
            let point = SummaryPoint {
                attributes,
                start,
                time,
                count: snapshot.count,
                sum: snapshot.sum as f64 * scale,
                quantiles: QUANTILES.into_iter().zip(snapshot.quantiles).map(quantile).collect(),
            };
            add_summary_point(data, point)
        }
    }
}

fn add_sum_point(data: &mut Option<Data>, point: NumberPoint) -> usize {
    let size = point.encoded_len();
    let empty = Sum { temporality: CUMULATIVE, is_monotonic: true, ..Sum::default() };
    if let Data::Sum(sum) = data.get_or_insert(Data::Sum(empty)) {
        sum.data_points.push(point);
    }
    size
}

fn add_gauge_point(data: &mut Option<Data>, point: NumberPoint) -> usize {
    let size = point.encoded_len();
    if let Data::Gauge(gauge) = data.get_or_insert(Data::Gauge(Gauge::default())) {
        gauge.data_points.push(point);
    }
    size
}

fn add_summary_point(data: &mut Option<Data>, point: SummaryPoint) -> usize {
    let size = point.encoded_len();
    if let Data::Summary(summary) = data.get_or_insert(Data::Summary(Summary::default())) {
        summary.data_points.push(point);
    }
    size
}

pub(super) fn string_attribute(key: &str, text: &str) -> KeyValue {
    let value = Some(AnyValue { value: Some(PrimitiveValue::Text(text.to_owned())) });
    KeyValue { key: key.to_owned(), value }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{read_otlp, table};

    #[test]
    fn parts_are_bounded_and_complete() {
        let registry = Registry::default();
        for at in 0..2_000 {
            registry.meter(&table::MESSAGES_IN, &[("topic", &format!("topic-{at}"))]).mark(1);
            registry.gauge(&table::LOG_SIZE, &[("topic", &format!("topic-{at}"))]).set(1);
        }
        let timestamps = (Duration::from_secs(1), Duration::from_secs(2));
        let resource_attributes = [("service.instance.id", "1")];
        let max_bytes = 10_000;
        let parts = || {
            write_otlp_parts(&registry, &resource_attributes, Duration::ZERO, timestamps, max_bytes)
        };
        let sizes: Vec<usize> = parts().map(|part| part.len()).collect();
        assert!(
            10 < sizes.len() && sizes.iter().all(|size| *size < max_bytes + 1_000),
            "{sizes:?}"
        );
        let read = |bytes: &[u8]| read_otlp(bytes, 64 << 20).expect("the payload is valid");
        let combined: Vec<_> = parts().flat_map(|part| read(&part)).collect();
        assert!(combined.iter().all(|point| point.labels["service_instance_id"] == "1"));
        assert_eq!(
            combined,
            read(&write_otlp(&registry, &resource_attributes, Duration::ZERO, timestamps))
        );
    }

    #[test]
    fn encoded_metrics_round_trip() {
        let registry = Registry::default();
        registry.meter(&table::MESSAGES_IN, &[("topic", "a")]).mark(3);
        registry.gauge(&table::LEADER_COUNT, &[]).set(7);
        registry.register_state(&table::RAFT_STATE, &[], || "leader".to_owned());
        registry.histogram(&table::TOTAL_TIME, &[("request", "Fetch")]).record(1000);
        let resource_attributes = [("service.name", "ottla")];
        let timestamps = (Duration::from_secs(1), Duration::from_secs(2));
        let written = write_otlp(&registry, &resource_attributes, Duration::ZERO, timestamps);
        let points = read_otlp(&written, 1 << 20).expect("the payload is valid");
        let actual: Vec<_> = points
            .iter()
            .map(|point| {
                let labels: Vec<_> = point.labels.values().map(String::as_str).collect();
                format!("{} {} {}", point.name, labels.join(" "), point.value)
            })
            .collect();
        let expected = [
            "kafka_server_brokertopicmetrics_messagesin_total ottla a 3",
            "kafka_server_raftmetrics_current_state leader ottla 1",
            "kafka_server_replicamanager_leadercount ottla 7",
            "ottla_metrics_dropped_series_total ottla 0",
        ];
        assert_eq!(actual, expected);
        let decoded = MetricsData::decode(&*written).expect("the payload is valid");
        let metrics = &decoded.resource_metrics[0].scope_metrics[0].metrics;
        let Some(Data::Summary(summary)) = &metrics[0].data else { panic!("{metrics:?}") };
        assert_eq!((summary.data_points[0].count, summary.data_points[0].sum), (1, 1.0));
    }
}
