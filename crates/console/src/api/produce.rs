//! Produces a new record, or sends existing records again.

use bytes::Bytes;
use ottla_admin::topics::require_topic;
use ottla_admin::{Exit, Failure};
use ottla_cli::parse_json_record;
use ottla_client::{Acknowledged, ClientError, OutgoingRecord, Producer, ProducerOptions};
use ottla_transcoder::{RecordPart, SchemaEncoder};
use ottla_types::{ErrorCode, PartitionIndex};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::records::{self, RecordPosition, ScanRequest, parse_partition};
use super::schemas::VisibleRegistry;
use super::{ApiError, ApiResult, RECORD_BODY_MAX, ensure_writable};
use crate::records::{Output, check_export_size};
use crate::routes::Console;
use crate::session::Caller;

/// The headers that name a dead letter's original topic: those of Spring, of its retry topics, of Kafka Connect, of Kafka
/// Streams and of share groups.
const ORIGIN_HEADERS: [&str; 5] = [
    "kafka_dlt-original-topic",
    "kafka_original-topic",
    "__connect.errors.topic",
    "__streams.errors.topic",
    SHARE_GROUP_ORIGIN,
];
const SHARE_GROUP_ORIGIN: &str = "__dlq.errors.topic";
/// The prefixes of all headers that they add.
const ERROR_HEADERS: [&str; 8] = [
    "kafka_dlt-",
    "kafka_original-",
    "kafka_exception-",
    "kafka_key-exception-",
    "retry_topic-",
    "__connect.errors.",
    "__streams.errors.",
    "__dlq.errors.",
];
/// As many as the console reads.
const HEADERS_MAX: usize = 10_000;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ProduceRequest {
    topic: String,
    /// One line of `ottla produce --input json`.
    line: String,
    partition: Option<u32>,
    /// If set, the key's text is JSON, which is encoded with this schema.
    key_schema: Option<SchemaChoice>,
    value_schema: Option<SchemaChoice>,
}

/// The latest version of a subject.
#[derive(Deserialize)]
struct SchemaChoice {
    subject: String,
    /// A Protobuf message; the default is the first.
    message: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct ResendRequest {
    /// The user always names it. A header must not choose where this user's permissions write.
    target: String,
    /// Whether to send only the dead letters that came from `target`, without their error headers.
    redrive: bool,
    selection: Selection,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Selection {
    Record(RecordPosition),
    /// One page of a scan.
    Scan(Box<ScanRequest>),
}

pub(super) async fn produce(
    console: &Console,
    session: &Caller<'_>,
    request: ProduceRequest,
) -> ApiResult {
    ensure_writable(console, session, "produce")?;

    check_header_count(&request.line)?;
    let mut record = parse_json_record(request.line.as_bytes(), false)?;
    record.partition = request.partition.map(parse_partition).transpose()?;

    let parts = [
        (RecordPart::Key, &mut record.key, request.key_schema),
        (RecordPart::Value, &mut record.value, request.value_schema),
    ];
    for (part, bytes, choice) in parts {
        if let (Some(json), Some(choice)) = (bytes, choice) {
            *json = Box::pin(encode(console, session, part, json.clone(), choice)).await?;
            // Such a header would take precedence over the new id.
            record.headers.retain(|(name, _)| name != part.header());
        }
    }

    let sent = send(session, &request.topic, vec![record]).await?.pop();
    let acknowledged = sent.expect("each record has a result")?;
    Ok(json!({"partition": acknowledged.partition.0, "offset": acknowledged.offset.map(|it| it.0)}))
}

async fn encode(
    console: &Console,
    session: &Caller<'_>,
    part: RecordPart,
    json: Bytes,
    choice: SchemaChoice,
) -> Result<Bytes, ApiError> {
    let SchemaChoice { subject, message } = choice;
    let schema = VisibleRegistry::open(console, session).await?.latest(&subject).await?;

    let encoder = SchemaEncoder::compile(&console.transcoder, schema, message.as_deref()).await;
    let encoder =
        encoder.map_err(|reason| ApiError::invalid(format!("subject {subject}: {reason}")))?;

    let encoded = encoder.encode_all(&console.transcoder, &[json]).await.pop();
    encoded.expect("each text has a result").map_err(|reason| {
        ApiError::invalid(format!("the {} does not match subject {subject}: {reason}", part.name()))
    })
}

/// An empty header takes ten times its text's size in memory, so they are counted without being stored.
fn check_header_count(line: &str) -> Result<(), ApiError> {
    #[derive(Deserialize)]
    struct Counted {
        headers: Option<Vec<IgnoredAny>>,
        headers_base64: Option<Vec<IgnoredAny>>,
    }

    let counted: Counted = serde_json::from_str(line)
        .map_err(|_| ApiError::invalid("the record is not a JSON object with a list of headers"))?;
    let lists = [counted.headers, counted.headers_base64];

    if lists.iter().flatten().any(|headers| headers.len() > HEADERS_MAX) {
        return Err(ApiError::invalid(format!("a record can have {HEADERS_MAX} headers")));
    }
    Ok(())
}

/// Sends the records with new timestamps, because retention could delete old ones at once. Their keys select the
/// partitions, and records without a key stay together. If some fail, the result has the first error, and no cursor to continue at.
pub(super) async fn resend(
    console: &Console,
    session: &Caller<'_>,
    request: ResendRequest,
) -> ApiResult {
    ensure_writable(console, session, "resend")?;

    let ResendRequest { target, redrive, selection } = request;
    let topic = require_topic(&session.admin(), &target).await?;
    if topic.internal {
        return Err(ApiError::invalid(format!("{target} is an internal topic")));
    }

    let (mut response, mut selected) = read_selection(console, session, selection).await?;
    let total = selected.len();
    if redrive {
        let has_share_dead_letters = selected
            .iter()
            .flat_map(|record| &record.headers)
            .any(|(name, _)| name == SHARE_GROUP_ORIGIN);
        if has_share_dead_letters
            && let Some(warnings) = response.get_mut("warnings").and_then(Value::as_array_mut)
        {
            warnings.push(json!("a share group's dead letters do not have the original headers"));
        }

        selected.retain_mut(|record| prepare_redrive(record, &target));
    }
    let skipped = total - selected.len();

    let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
    for record in &mut selected {
        record.timestamp = None;
        record.partition = match (&record.key, record.partition) {
            (None, Some(source)) => Some(PartitionIndex(source.0 % partitions)),
            _ => None,
        };
    }

    let deliveries = send(session, &target, selected).await?;
    let sent = deliveries.iter().filter(|delivery| delivery.is_ok()).count();
    let first_error = deliveries.iter().find_map(|delivery| delivery.as_ref().err());

    if let Some(fields) = response.as_object_mut() {
        fields.insert("sent".to_owned(), json!(sent));
        fields.insert("skipped".to_owned(), json!(skipped));
        fields.insert("error".to_owned(), json!(first_error));
        if first_error.is_some() {
            fields.insert("cursor".to_owned(), Value::Null);
        }
    }
    Ok(response)
}

/// Returns the state of the scan, and the records.
async fn read_selection(
    console: &Console,
    session: &Caller<'_>,
    selection: Selection,
) -> Result<(Value, Vec<OutgoingRecord>), ApiError> {
    let (state, lines) = match selection {
        Selection::Record(position) => {
            let _permit = console.scans.acquire().await;
            let (record, _) = records::require_record(console, session, position).await?;

            check_export_size(&record, [record.key.as_ref(), record.value.as_ref()]).map_err(
                |reason| ApiError::invalid(format!("the record cannot be sent: {reason}")),
            )?;
            let line =
                ottla_cli::record_to_json(&record).expect("a record has only strings and integers");
            (json!({"cursor": null, "warnings": []}), json!([line]))
        }
        Selection::Scan(mut request) => {
            request.prepare_resend(Output::Ndjson)?;

            let mut page = records::scan(console, session, *request).await?;
            let lines = page.get_mut("records").map(Value::take).unwrap_or_default();
            (page, lines)
        }
    };

    let lines = lines.as_array().into_iter().flatten().filter_map(Value::as_str);
    let records = lines.map(|line| parse_json_record(line.as_bytes(), true));
    Ok((state, records.collect::<Result<_, _>>()?))
}

/// Removes a dead letter's error headers. Returns false if it did not come from `topic`, or has no copy of the record.
fn prepare_redrive(record: &mut OutgoingRecord, topic: &str) -> bool {
    // After retries, the first one names the topic where the record began.
    let origin = record.headers.iter().find(|(name, _)| ORIGIN_HEADERS.iter().any(|it| name == it));
    let is_from_topic = origin.is_some_and(|(_, value)| value.as_deref() == Some(topic.as_bytes()));

    record
        .headers
        .retain(|(name, _)| !ERROR_HEADERS.iter().any(|it| name.starts_with(it.as_bytes())));
    is_from_topic && (record.key.is_some() || record.value.is_some())
}

/// Produces the records, and returns the result of each. It stops at a record that cannot be queued.
async fn send(
    session: &Caller<'_>,
    topic: &str,
    records: Vec<OutgoingRecord>,
) -> Result<Vec<Result<Acknowledged, Failure>>, ApiError> {
    let admin = session.admin();
    require_topic(&admin, topic).await?;

    let mut options = ProducerOptions::default();
    options.create_topics = false;
    options.may_reorder = false;
    options.delivery_timeout = session.options.api_timeout;
    // The topic's `max.message.bytes` decides.
    options.request_bytes = 2 * RECORD_BODY_MAX;
    options.buffer_bytes = 2 * RECORD_BODY_MAX;

    let mut producer = Producer::new(admin.client().clone(), options);
    let mut deliveries = Vec::new();
    let mut rejection = None;

    for record in records {
        match producer.send(topic, record).await {
            Ok(delivery) => deliveries.push(delivery),
            Err(error) => {
                rejection = Some(to_failure(&error, topic));
                break;
            }
        }
    }
    producer.close().await;

    let mut results = Vec::new();
    for delivery in deliveries {
        results.push(match delivery.await {
            Ok(result) => result.map_err(|error| to_failure(&error, topic)),
            Err(_) => Err(Failure::new(
                Exit::Connection,
                "the producer stopped before the broker responded",
            )),
        });
    }

    // The record that was not queued comes after all those that were.
    if let Some(failure) = rejection {
        results.push(Err(failure));
    }
    Ok(results)
}

fn to_failure(error: &ClientError, topic: &str) -> Failure {
    match error.code() {
        // A user who may write to no topic is already denied a producer id, with the code for the cluster.
        Some(ErrorCode::ClusterAuthorizationFailed | ErrorCode::TopicAuthorizationFailed) => {
            Failure::new(
                Exit::Denied,
                format!("you need Write on topic {topic} (TOPIC_AUTHORIZATION_FAILED)"),
            )
        }
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_limited() {
        let line =
            |name, count| format!(r#"{{"{name}":[{}]}}"#, vec![r#"["",null]"#; count].join(","));

        assert!(check_header_count(&line("headers", HEADERS_MAX)).is_ok());
        assert!(check_header_count(&line("headers", HEADERS_MAX + 1)).is_err());
        assert!(check_header_count(&line("headers_base64", HEADERS_MAX + 1)).is_err());
    }

    #[test]
    fn only_dead_letters_of_the_target_are_redriven_without_their_error_headers() {
        for (headers, value, expected) in [
            (
                r#"["kafka_dlt-original-topic","t"],["kafka_dlt-original-topic","t-retry"]"#,
                "\"v\"",
                true,
            ),
            (r#"["__connect.errors.topic","t"],["__connect.errors.offset","1"]"#, "\"v\"", true),
            (r#"["kafka_original-topic","t"],["retry_topic-attempts","3"]"#, "\"v\"", true),
            (r#"["__dlq.errors.topic","t"]"#, "\"v\"", true),
            (r#"["__dlq.errors.topic","t"]"#, "null", false),
            (r#"["__streams.errors.topic","other"]"#, "\"v\"", false),
            (r#"["kafka_dlt-exception-message","t"]"#, "\"v\"", false),
        ] {
            let line = format!(r#"{{"value":{value},"headers":[["trace","1"],{headers}]}}"#);
            let mut record = parse_json_record(line.as_bytes(), false).unwrap();

            assert_eq!(prepare_redrive(&mut record, "t"), expected, "{line}");
            assert_eq!(record.headers, [(Bytes::from("trace"), Some(Bytes::from("1")))]);
        }
    }
}
