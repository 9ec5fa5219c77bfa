//! OpenTelemetry metrics: decodes client metrics (KIP-714) and renders them as Prometheus text, and encodes the
//! registry's metrics for a collector.
//!
//! Gauges and sums are decoded in full. Of a histogram, only the sum and count are read; summaries are ignored.

mod messages;
mod response;
mod spans;
mod write;

use std::collections::BTreeMap;

use prost::Message as _;

use crate::text::{FamilyKind, Format, TextWriter, format_labels};
use messages::{
    Data, Gauge, Histogram, HistogramPoint, KeyValue, MetricsData, Number, NumberPoint,
    PrimitiveValue, Sum,
};

pub use response::collector_error;
pub use spans::{Span, write_spans};
pub use write::{write_otlp, write_otlp_parts, write_points};

/// A data point reported by a client.
#[derive(Clone, Debug, PartialEq)]
pub struct Point {
    /// The Prometheus name, such as `org_apache_kafka_producer_record_send_total`.
    pub name: String,
    /// Whether the value is monotonically increasing.
    pub is_counter: bool,
    /// Label values by name.
    pub labels: BTreeMap<String, String>,
    /// The reported value.
    pub value: f64,
}

impl Point {
    /// Approximate memory usage in bytes.
    pub fn size(&self) -> usize {
        let labels =
            self.labels.iter().map(|(name, value)| LABEL_OVERHEAD + name.len() + value.len());
        size_of::<Self>() + self.name.len() + labels.sum::<usize>()
    }
}

/// Memory usage of a label, excluding the contents of its strings.
const LABEL_OVERHEAD: usize = 2 * size_of::<String>();

/// The reason for rejecting a client's metrics push.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum OtlpError {
    /// The payload is not a valid OpenTelemetry metrics message.
    #[error("invalid OpenTelemetry metrics payload")]
    Unreadable(#[from] prost::DecodeError),
    /// The decoded points would use too much memory, for example because each copies large resource attributes.
    #[error("the decoded data points exceed the limit of {limit} bytes")]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
}

/// Decodes the metrics of one push. The returned points use at most `limit` bytes.
///
/// Decoding temporarily uses up to about a hundred times the input size, so callers must limit the input.
///
/// # Errors
/// Fails if the payload is invalid or the points exceed the limit.
pub fn read_otlp(bytes: &[u8], limit: usize) -> Result<Vec<Point>, OtlpError> {
    let mut points = Vec::new();
    let mut size = 0;
    for resource in MetricsData::decode(bytes)?.resource_metrics {
        let resource_attributes =
            resource.resource.map(|resource| resource.attributes).unwrap_or_default();
        for metric in resource.scope_metrics.into_iter().flat_map(|scope| scope.metrics) {
            let name = sanitize_name(&metric.name);

            let mut push = |suffix: &str, is_counter, labels: &[KeyValue], value| {
                let name = format!("{name}{suffix}");
                let labels =
                    resource_attributes.iter().chain(labels).filter_map(KeyValue::label).collect();
                let point = Point { name, is_counter, labels, value };
                size += point.size();
                points.push(point);
                if size <= limit { Ok(()) } else { Err(OtlpError::TooLarge { limit }) }
            };

            match metric.data {
                Some(Data::Gauge(Gauge { data_points })) => {
                    for point in data_points {
                        push("", false, &point.attributes, point.number())?;
                    }
                }
                Some(Data::Sum(Sum { data_points, is_monotonic, .. })) => {
                    for point in data_points {
                        push("", is_monotonic, &point.attributes, point.number())?;
                    }
                }
                Some(Data::Histogram(Histogram { data_points })) => {
                    for HistogramPoint { attributes, count, sum } in data_points {
                        push("_count", true, &attributes, count as f64)?;
                        push("_sum", false, &attributes, sum.unwrap_or(f64::NAN))?;
                    }
                }
                Some(Data::Summary(_)) | None => {}
            }
        }
    }

    Ok(points)
}

/// Renders client metrics, adding each client's labels to its points. The text has no `# EOF` line, so that the output
/// of [`Format::render`] can follow it.
pub fn render_points<'a>(
    format: Format,
    clients: impl IntoIterator<Item = (&'a [(&'static str, String)], &'a [Point])>,
) -> String {
    let mut families: BTreeMap<&str, Family> = BTreeMap::new();
    for (client, points) in clients {
        for point in points {
            let client_labels = client.iter().map(|(name, value)| (*name, value.as_str()));
            let point_labels =
                point.labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            let point_labels = point_labels
                .filter(|(name, _)| client.iter().all(|(client_label, _)| client_label != name));
            let new_family = || Family { is_counter: point.is_counter, series: Vec::new() };
            let family = families.entry(&point.name).or_insert_with(new_family);
            family.series.push((format_labels(client_labels.chain(point_labels)), point.value));
        }
    }

    let mut text = TextWriter::new(format);
    for (name, Family { is_counter, series }) in families {
        let kind = if is_counter { FamilyKind::Counter } else { FamilyKind::Gauge };
        text.write_family_header(name, kind, "Sent by clients.");
        series.iter().for_each(|(labels, value)| text.write_series(name, labels, *value));
    }
    text.take()
}

/// All series that share a name.
struct Family {
    is_counter: bool,
    /// The labels and value of each series.
    series: Vec<(String, f64)>,
}

/// Converts a name to letters, digits and underscores, without a leading digit.
fn sanitize_name(text: &str) -> String {
    let sanitize = |char: char| if char.is_ascii_alphanumeric() { char } else { '_' };
    let sanitized: String = text.chars().map(sanitize).collect();
    if sanitized.starts_with(|first: char| first.is_ascii_digit()) {
        format!("_{sanitized}")
    } else {
        sanitized
    }
}

impl NumberPoint {
    fn number(&self) -> f64 {
        match self.value {
            Some(Number::Double(value)) => value,
            Some(Number::Int(value)) => value as f64,
            None => f64::NAN,
        }
    }
}

impl KeyValue {
    /// The attribute as a label; `None` for lists and maps.
    fn label(&self) -> Option<(String, String)> {
        let text = match self.value.as_ref()?.value.as_ref()? {
            PrimitiveValue::Text(text) => text.clone(),
            PrimitiveValue::Bool(value) => value.to_string(),
            PrimitiveValue::Int(value) => value.to_string(),
            PrimitiveValue::Double(value) => value.to_string(),
        };
        Some((sanitize_name(&self.key), text))
    }
}

#[cfg(test)]
mod tests {
    use super::messages::{AnyValue, Metric, Resource, ResourceMetrics, ScopeMetrics};
    use super::*;

    fn attribute(key: &str, text: &str) -> KeyValue {
        let value = Some(AnyValue { value: Some(PrimitiveValue::Text(text.to_owned())) });
        KeyValue { key: key.to_owned(), value }
    }

    fn sample_payload() -> Vec<u8> {
        let point = |value, attributes| NumberPoint {
            value: Some(value),
            attributes,
            ..NumberPoint::default()
        };
        let metric = |name: &str, data| Metric {
            name: name.to_owned(),
            data: Some(data),
            ..Metric::default()
        };
        let topics =
            ["a", "b\""].map(|topic| point(Number::Int(7), vec![attribute("topic", topic)]));
        let metrics = vec![
            metric(
                "producer.sent.total",
                Data::Sum(Sum { data_points: topics.into(), is_monotonic: true, ..Sum::default() }),
            ),
            metric(
                "9-lives",
                Data::Gauge(Gauge { data_points: vec![point(Number::Double(0.5), vec![])] }),
            ),
            metric(
                "took",
                Data::Histogram(Histogram {
                    data_points: vec![HistogramPoint {
                        attributes: vec![],
                        count: 3,
                        sum: Some(1.5),
                    }],
                }),
            ),
            Metric { name: "nothing".to_owned(), ..Metric::default() },
        ];
        let resource = Some(Resource { attributes: vec![attribute("client_rack", "r1")] });
        let scope_metrics = vec![ScopeMetrics { metrics }];
        let resource_metrics = vec![ResourceMetrics { resource, scope_metrics }];
        MetricsData { resource_metrics }.encode_to_vec()
    }

    #[test]
    fn client_push_is_rendered_as_prometheus_text() {
        let points = read_otlp(&sample_payload(), 1 << 20).expect("the payload is valid");
        let client = [("client_id", "me".to_owned())];
        assert_eq!(
            render_points(Format::Prometheus, [(&client[..], &points[..])]),
            r#"# HELP _9_lives Sent by clients.
# TYPE _9_lives gauge
_9_lives{client_id="me",client_rack="r1"} 0.5
# HELP producer_sent_total Sent by clients.
# TYPE producer_sent_total counter
producer_sent_total{client_id="me",client_rack="r1",topic="a"} 7
producer_sent_total{client_id="me",client_rack="r1",topic="b\""} 7
# HELP took_count Sent by clients.
# TYPE took_count counter
took_count{client_id="me",client_rack="r1"} 3
# HELP took_sum Sent by clients.
# TYPE took_sum gauge
took_sum{client_id="me",client_rack="r1"} 1.5
"#
        );
    }

    #[test]
    fn invalid_payload_is_rejected() {
        let sample_payload = sample_payload();
        for len in 1..sample_payload.len() {
            let _ = read_otlp(&sample_payload[..len], 1 << 20);
        }
        assert!(read_otlp(&sample_payload[..sample_payload.len() - 1], 1 << 20).is_err());
        assert!(read_otlp(b"# TYPE up gauge\nup 1\n", 1 << 20).is_err());
        assert_eq!(read_otlp(b"", 0), Ok(Vec::new()));
    }
    #[test]
    fn repeated_resource_attribute_hits_size_limit() {
        let data_points = vec![NumberPoint::default(); 10_000];
        let metrics =
            vec![Metric { data: Some(Data::Gauge(Gauge { data_points })), ..Metric::default() }];
        let resource = Some(Resource { attributes: vec![attribute("long", &"x".repeat(100_000))] });
        let resource_metrics =
            vec![ResourceMetrics { resource, scope_metrics: vec![ScopeMetrics { metrics }] }];
        let bomb = MetricsData { resource_metrics }.encode_to_vec();
        assert!(bomb.len() < 150_000);
        assert_eq!(read_otlp(&bomb, 1 << 20), Err(OtlpError::TooLarge { limit: 1 << 20 }));
    }
}
