//! Encodes traced Kafka requests as OpenTelemetry spans for a trace collector.

use std::time::Duration;

use prost::Message;

use super::messages::{KeyValue, Resource};
use super::write::string_attribute;

/// A traced request.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    /// A random trace ID (16 bytes) followed by the span ID (8 bytes).
    pub id: [u8; 24],
    /// Name of the operation.
    pub name: String,
    /// Start time, since the Unix epoch.
    pub began: Duration,
    /// Duration of the request.
    pub took: Duration,
    /// Attribute names and values.
    pub attributes: Vec<(&'static str, String)>,
    /// The error, if the request failed.
    pub error: Option<&'static str>,
}

/// Encodes the body of a request to `/v1/traces`. `resource_attributes` identify the sender.
pub fn write_spans(resource_attributes: &[(&str, &str)], spans: &[Span]) -> Vec<u8> {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let to_message = |span: &Span| SpanMessage {
        trace_id: span.id[..16].to_vec(),
        span_id: span.id[16..].to_vec(),
        name: span.name.clone(),
        kind: SPAN_KIND_SERVER,
        start: nanos(span.began),
        end: nanos(span.began + span.took),
        attributes: span
            .attributes
            .iter()
            .map(|(key, value)| string_attribute(key, value))
            .collect(),
        status: span
            .error
            .map(|error| Status { message: error.to_owned(), code: STATUS_CODE_ERROR }),
    };

    let attributes =
        resource_attributes.iter().map(|(key, value)| string_attribute(key, value)).collect();
    let scope_spans = vec![ScopeSpans { spans: spans.iter().map(to_message).collect() }];
    let resource = Some(Resource { attributes });
    TracesData { resource_spans: vec![ResourceSpans { resource, scope_spans }] }.encode_to_vec()
}

const SPAN_KIND_SERVER: i32 = 2;
const STATUS_CODE_ERROR: i32 = 2;

#[derive(Clone, PartialEq, Message)]
struct TracesData {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<SpanMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct SpanMessage {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start: u64,
    #[prost(fixed64, tag = "8")]
    end: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(int32, tag = "3")]
    code: i32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_encodes_ids_times_and_status() {
        let span = Span {
            id: std::array::from_fn(|at| at as u8),
            name: "Produce".to_owned(),
            began: Duration::from_secs(5),
            took: Duration::from_millis(2),
            attributes: vec![("messaging.client.id", "a".to_owned())],
            error: Some("NOT_LEADER_OR_FOLLOWER"),
        };
        let encoded = write_spans(&[("service.name", "ottla")], &[span]);
        let decoded = TracesData::decode(&*encoded).expect("the payload is valid");
        let decoded = &decoded.resource_spans[0].scope_spans[0].spans[0];
        assert_eq!(
            (decoded.trace_id.len(), &*decoded.span_id),
            (16, &[16, 17, 18, 19, 20, 21, 22, 23][..])
        );
        assert_eq!((decoded.start, decoded.end), (5_000_000_000, 5_002_000_000));
        assert_eq!(decoded.status.as_ref().map(|status| status.code), Some(STATUS_CODE_ERROR));
    }
}
