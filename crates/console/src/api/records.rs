//! Browsing, exporting and producing records.
//!
//! The server keeps no state for a scan. Each call works for about a second and returns a cursor, and the page calls
//! again until it has enough records. A live tail is a repeated backward scan down to the previous end offsets.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ottla_cli::{Exit, Failure, parse_json_record, require_topic};
use ottla_cli_support::leader_requests::list_offsets;
use ottla_client::{Client, OffsetSpec, Producer, ProducerOptions, TopicMetadata};
use ottla_types::{Offset, PartitionIndex, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::topics::offset_of;
use super::{ApiError, ApiResult, ensure_writable};
use crate::records::{
    Decoder, Direction, Filter, Formats, Output, Range, Scan, read_record, render_detail,
};
use crate::routes::Console;
use crate::session::Caller;

const PAGE_RECORDS_MAX: usize = 1_000;

#[derive(Deserialize)]
pub(super) struct ScanRequest {
    topic: String,
    /// `None` means all partitions.
    partition: Option<u32>,
    from: Start,
    filter: String,
    committed: bool,
    formats: Formats,
    limit: usize,
    output: Output,
}

/// Offsets are strings, and the browser treats a cursor as an opaque string, because JavaScript would round them.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Start {
    Newest,
    Oldest,
    Offset(String),
    /// Milliseconds since the Unix epoch.
    Time(i64),
    /// The newest records after the `ends` of an earlier response.
    Since(String),
    /// The `cursor` of an earlier response.
    Cursor(String),
}

#[derive(Deserialize, Serialize)]
struct Cursor {
    topic_id: String,
    is_tail: bool,
    direction: Direction,
    ranges: Vec<Range>,
}

/// Where a live tail continues.
#[derive(Default, Deserialize, Serialize)]
struct Ends {
    topic_id: String,
    offsets: BTreeMap<u32, u64>,
}

pub(super) async fn scan(
    console: &Console,
    session: &Caller<'_>,
    request: ScanRequest,
) -> ApiResult {
    let filter = Filter::parse(&request.filter).map_err(ApiError::invalid)?;
    let (client, mut warnings) = (session.reader(), Vec::new());
    let admin = session.admin();
    let mut topic = require_topic(&admin, &request.topic).await?;
    let (cursor, ends) = match &request.from {
        Start::Cursor(text) => {
            let cursor: Cursor = parse_position(text)?;
            if cursor.topic_id != topic.id.to_string() {
                let failure = Failure::new(
                    Exit::NotFound,
                    "the topic was deleted and created again during the scan",
                );
                return Err(failure.with_hint("Search again.").into());
            }
            (cursor, None)
        }
        _ => {
            topic.partitions.retain(|it| request.partition.is_none_or(|index| it.index.0 == index));
            if topic.partitions.is_empty() {
                return Err(Failure::new(Exit::NotFound, "the topic has no such partition").into());
            }
            let (cursor, ends) =
                find_ranges(admin.client(), topic, &request, &mut warnings).await?;
            (cursor, Some(json!(ends).to_string()))
        }
    };
    let length = |ranges: &[Range]| ranges.iter().map(Range::len).fold(0, u64::saturating_add);
    let (Cursor { topic_id, is_tail, direction, ranges }, _permit) =
        (cursor, console.scans.acquire().await);
    let before = length(&ranges);
    let scan = Scan {
        client: &client,
        limiter: &console.scans,
        topic: &request.topic,
        read_committed: request.committed,
        filter,
        decoder: Decoder::new(
            &request.topic,
            request.formats,
            console.settings.schema_registry.clone(),
        ),
        output: request.output,
        limit: request.limit.clamp(1, PAGE_RECORDS_MAX),
        is_tail,
    };
    let page = scan.run(direction, ranges).await?;
    warnings.extend(page.warnings);
    let remaining = length(&page.ranges);
    let cursor = (0 < remaining)
        .then(|| json!(Cursor { topic_id, is_tail, direction, ranges: page.ranges }).to_string());
    Ok(json!({
        "records": page.records,
        "cursor": cursor,
        "ends": ends,
        "scannedOffsets": before.saturating_sub(remaining),
        "remainingOffsets": remaining,
        "fetchedBytes": page.fetched_bytes,
        "warnings": warnings,
        "waiting": page.waiting,
    }))
}

fn parse_position<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, ApiError> {
    serde_json::from_str(text)
        .map_err(|_| ApiError::invalid("the scan position is invalid; reload the page"))
}

fn parse_offset(text: &str) -> Result<Offset, ApiError> {
    let offset = text.trim().parse().ok().and_then(Offset::from_wire);
    offset.ok_or_else(|| {
        ApiError::invalid("an offset is a whole number from 0 to 9223372036854775807")
    })
}

/// Looks up the offsets to scan in each partition. An unavailable partition becomes a warning.
async fn find_ranges(
    client: &Client,
    topic: TopicMetadata,
    request: &ScanRequest,
    warnings: &mut Vec<String>,
) -> Result<(Cursor, Ends), ApiError> {
    let (direction, spec) = match &request.from {
        Start::Newest | Start::Since(_) => (Direction::Backward, OffsetSpec::Earliest),
        Start::Time(millis) => (Direction::Forward, OffsetSpec::At(Timestamp((*millis).max(0)))),
        _ => (Direction::Forward, OffsetSpec::Earliest),
    };
    let previous: Option<Ends> =
        if let Start::Since(text) = &request.from { Some(parse_position(text)?) } else { None };
    let (topic_id, is_tail) = (topic.id.to_string(), previous.is_some());
    let mut ends = previous.filter(|it| it.topic_id == topic_id).unwrap_or_default().offsets;
    let lowest = if let Start::Offset(text) = &request.from { parse_offset(text)?.0 } else { 0 };
    let topics = std::slice::from_ref(&topic);
    let (starts, latest) = tokio::join!(
        list_offsets(client, topics, spec, request.committed),
        list_offsets(client, topics, OffsetSpec::Latest, request.committed),
    );
    let (mut ranges, mut unavailable) = (Vec::new(), Vec::new());
    for index in topic.partitions.iter().map(|it| it.index) {
        let error = [&starts, &latest]
            .into_iter()
            .find_map(|all| all.get(&topic.name)?.get(&index)?.as_ref().err());
        let Some(end) = offset_of(&latest, &topic.name, index).filter(|_| error.is_none()) else {
            unavailable.extend(error.map(|error| (index, Failure::from(&**error))));
            // When the partition returns, a tail must not take its old records for new ones.
            ends.entry(index.0).or_insert(if is_tail { 0 } else { u64::MAX });
            continue;
        };
        // An end offset decreases if the log is truncated. The tail then continues from there.
        let previous_end = ends.insert(index.0, end).unwrap_or(0);
        let start =
            offset_of(&starts, &topic.name, index).unwrap_or(end).max(lowest).max(previous_end);
        ranges.extend((start < end).then(|| Range::new(index, start, end)));
    }
    if let Some((index, failure)) = unavailable.first() {
        if unavailable.len() == topic.partitions.len() {
            return Err(failure.clone().into());
        }
        let others = if 1 < unavailable.len() {
            format!(" and {} more", unavailable.len() - 1)
        } else {
            String::new()
        };
        warnings.push(format!("skipped partition {index}{others}: {}", failure.message));
    }
    if is_tail && !ranges.is_empty() {
        // A round may have no time for all partitions, so each round starts with another.
        let first = usize::from(u16::from_be_bytes(ottla_sys::random_bytes())) % ranges.len();
        ranges.rotate_left(first);
    }
    Ok((
        Cursor { topic_id: topic_id.clone(), is_tail, direction, ranges },
        Ends { topic_id, offsets: ends },
    ))
}

#[derive(Deserialize)]
pub(super) struct GetRequest {
    topic: String,
    partition: u32,
    offset: String,
    formats: Formats,
    /// Whether to return the key and the value unchanged, in base64.
    raw: bool,
}

pub(super) async fn get(console: &Console, session: &Caller<'_>, request: GetRequest) -> ApiResult {
    let position =
        (request.topic, PartitionIndex(request.partition), parse_offset(&request.offset)?);
    let (topic, index, offset) = &position;
    let _permit = console.scans.acquire().await;
    let record = read_record(&console.scans, &session.reader(), &position).await?;
    let record = record.filter(|it| it.offset == *offset).ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("{topic}-{index} has no record at offset {offset}"))
            .with_hint(
                "It may have been deleted or compacted, or the offset may be a transaction marker.",
            )
    })?;
    if request.raw {
        let [key, value] =
            [&record.key, &record.value].map(|it| it.as_ref().map(|bytes| STANDARD.encode(bytes)));
        return Ok(json!({"key": key, "value": value}));
    }
    let mut decoder =
        Decoder::new(topic, request.formats, console.settings.schema_registry.clone());
    Ok(render_detail(&record, &decoder.decode(&record).await))
}

#[derive(Deserialize)]
pub(super) struct ProduceRequest {
    topic: String,
    /// One line of `ottla produce --input json`.
    line: String,
    partition: Option<u32>,
}

pub(super) async fn produce(
    console: &Console,
    session: &Caller<'_>,
    request: ProduceRequest,
) -> ApiResult {
    ensure_writable(console)?;
    let mut record = parse_json_record(request.line.as_bytes(), false)?;
    record.partition = request.partition.map(PartitionIndex);
    let admin = session.admin();
    require_topic(&admin, &request.topic).await?;
    let mut options = ProducerOptions::default();
    (options.create_topics, options.delivery_timeout) = (false, session.options.api_timeout);
    // The topic's `max.message.bytes` decides.
    (options.request_bytes, options.buffer_bytes) =
        (2 * super::LARGE_BODY_MAX, 2 * super::LARGE_BODY_MAX);
    let mut producer = Producer::new(admin.client().clone(), options);
    let delivery = producer.send(&request.topic, record).await?;
    producer.close().await;
    let result = delivery
        .await
        .map_err(|_| ApiError::unavailable("the producer stopped before the broker responded"))?;
    let acknowledged = result.map_err(|error| Failure::from(&*error))?;
    Ok::<Value, ApiError>(
        json!({"partition": acknowledged.partition.0, "offset": acknowledged.offset.map(|it| it.0)}),
    )
}
