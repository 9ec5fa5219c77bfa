//! Browsing and exporting records.
//!
//! The server keeps no state for a scan. Each call works for about a second and returns a cursor, and the page calls
//! again until it has enough records. A live tail is a repeated backward scan down to the previous end offsets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ottla_admin::topics::require_topic;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::leader_requests::list_offsets;
use ottla_client::{Admin, Client, ConsumedRecord, OffsetSpec, TopicMetadata};
use ottla_types::{Offset, PartitionIndex, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::topics::offset_of;
use super::{ApiError, ApiResult};
use crate::records::{
    BatchInfo, Column, Decoder, Direction, Filter, Formats, Order, Output, Range, Scan, find_stop,
    read_record, render_detail,
};
use crate::routes::Console;
use crate::session::Caller;

const PAGE_RECORDS_MAX: usize = 1_000;
/// What is left of the last fetch of a page is read again, so an export has large pages.
const EXPORT_PAGE_RECORDS_MAX: usize = 20_000;
/// After this time, the remaining partitions are scanned to their end instead of up to the end time.
const FIND_STOPS_TIME: Duration = Duration::from_secs(5);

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
    /// The latest timestamp that matches, in milliseconds since the Unix epoch.
    #[serde(default)]
    until: Option<i64>,
    /// The paths of the list's extra columns.
    #[serde(default)]
    columns: Vec<String>,
    /// Whether an export is merged by timestamp, as the list always is. That reads records again for each page.
    #[serde(default)]
    merged: bool,
}

impl ScanRequest {
    /// Makes this a scan of committed records in offset order, which is the order in which they must be sent again.
    pub(super) fn prepare_resend(&mut self, output: Output) -> Result<(), ApiError> {
        match self.from {
            Start::Newest => self.from = Start::Oldest,
            Start::Since(_) => return Err(ApiError::invalid("a live tail cannot be sent again")),
            _ => {}
        }

        self.committed = true;
        self.merged = false;
        self.output = output;
        Ok(())
    }

    fn order(&self) -> Order {
        if self.merged || self.output == Output::Preview {
            Order::ByTimestamp
        } else {
            Order::ByPartition
        }
    }

    fn limit(&self) -> usize {
        match self.order() {
            Order::ByTimestamp => self.limit.clamp(1, PAGE_RECORDS_MAX),
            Order::ByPartition => self.limit.clamp(1, EXPORT_PAGE_RECORDS_MAX),
        }
    }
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
#[derive(Deserialize, Serialize)]
struct Ends {
    topic_id: String,
    offsets: BTreeMap<u32, u64>,
}

impl Ends {
    /// The first offset that no earlier round of a live tail has covered.
    fn first_unseen(&self, index: PartitionIndex) -> u64 {
        self.offsets.get(&index.0).copied().unwrap_or(0)
    }

    /// Keeps the position of a partition whose end offset is unknown, or gives it one.
    fn skip_unavailable(&mut self, index: PartitionIndex, is_tail: bool) {
        // A partition that a running tail has not seen is new, and so are all its records. Otherwise its records may be
        // old, so a later tail skips them until it learns the real end offset.
        let first_unseen = if is_tail { 0 } else { u64::MAX };
        self.offsets.entry(index.0).or_insert(first_unseen);
    }
}

/// Runs one step of a scan. The response's `cursor` continues it; only the first step returns `ends`, for a live tail.
pub(super) async fn scan(
    console: &Console,
    session: &Caller<'_>,
    request: ScanRequest,
) -> ApiResult {
    let filter = Filter::parse(&request.filter).map_err(ApiError::invalid)?;
    let columns = Column::parse_all(&request.columns).map_err(ApiError::invalid)?;
    let decoder = Decoder::new(console, session, &request.topic, &request.formats)?;

    let client = session.reader();
    let mut warnings = Vec::new();
    let admin = session.admin();
    let mut topic = require_topic(&admin, &request.topic).await?;
    let (cursor, ends) = match &request.from {
        Start::Cursor(text) => (parse_cursor(text, &topic)?, None),
        _ => {
            let (cursor, ends) =
                start_scan(console, &admin, &client, &mut topic, &request, &mut warnings).await?;
            (cursor, Some(json!(ends).to_string()))
        }
    };

    let Cursor { topic_id, is_tail, direction, ranges } = cursor;
    let _permit = console.scans.acquire().await;
    let total = count_offsets(&ranges);

    let scan = Scan {
        client: &client,
        limiter: &console.scans,
        topic: &request.topic,
        read_committed: request.committed,
        filter,
        until: request.until,
        decoder,
        columns,
        output: request.output,
        order: request.order(),
        limit: request.limit(),
        is_tail,
    };
    let page = scan.run(direction, ranges).await?;
    warnings.extend(page.warnings);

    let remaining = count_offsets(&page.ranges);
    let next_cursor = (remaining > 0)
        .then(|| json!(Cursor { topic_id, is_tail, direction, ranges: page.ranges }).to_string());
    Ok(json!({
        "records": page.records,
        "cursor": next_cursor,
        "ends": ends,
        "scannedOffsets": total.saturating_sub(remaining),
        "remainingOffsets": remaining,
        "fetchedBytes": page.fetched_bytes,
        "warnings": warnings,
        "waiting": page.waiting,
    }))
}

/// Finds the ranges of a new scan. Leaves only the requested partitions in `topic`.
async fn start_scan(
    console: &Console,
    admin: &Admin,
    reader: &Client,
    topic: &mut TopicMetadata,
    request: &ScanRequest,
    warnings: &mut Vec<String>,
) -> Result<(Cursor, Ends), ApiError> {
    topic.partitions.retain(|it| request.partition.is_none_or(|index| it.index.0 == index));
    if topic.partitions.is_empty() {
        return Err(Failure::new(Exit::NotFound, "the topic has no such partition").into());
    }

    let (mut cursor, ends) = find_ranges(admin.client(), topic, request, warnings).await?;

    // The partitions that are read up to their end, where an open transaction can hide records.
    let mut read_to_end = ends.offsets.clone();
    if let Some(until) = request.until {
        Box::pin(shorten_ranges(console, reader, topic, until, &mut cursor.ranges)).await;

        for range in &cursor.ranges {
            if read_to_end.get(&range.partition).is_some_and(|end| range.end < *end) {
                read_to_end.remove(&range.partition);
            }
        }
        cursor.ranges.retain(|range| range.len() > 0);
    }

    if request.committed && request.output != Output::Preview {
        warnings.extend(Box::pin(describe_unstable(reader, topic, &read_to_end)).await);
    }
    Ok((cursor, ends))
}

fn count_offsets(ranges: &[Range]) -> u64 {
    ranges.iter().map(Range::len).fold(0, u64::saturating_add)
}

fn parse_cursor(text: &str, topic: &TopicMetadata) -> Result<Cursor, ApiError> {
    let cursor: Cursor = parse_position(text)?;

    if cursor.topic_id != topic.id.to_string() {
        let failure =
            Failure::new(Exit::NotFound, "the topic was deleted and created again during the scan");
        return Err(failure.with_hint("Search again.").into());
    }
    if cursor.ranges.len() > topic.partitions.len() || !cursor.ranges.iter().all(Range::is_valid) {
        return Err(invalid_position());
    }
    Ok(cursor)
}

/// Where a live tail continues. Empty if the topic has been deleted and created again.
fn parse_previous_ends(text: &str, topic_id: &str) -> Result<BTreeMap<u32, u64>, ApiError> {
    let previous: Ends = parse_position(text)?;
    Ok(if previous.topic_id == topic_id { previous.offsets } else { BTreeMap::new() })
}

fn invalid_position() -> ApiError {
    ApiError::invalid("the scan position is invalid; reload the page")
}

pub(super) fn parse_partition(number: u32) -> Result<PartitionIndex, ApiError> {
    let index = i32::try_from(number).ok().and_then(PartitionIndex::from_wire);
    index.ok_or_else(|| ApiError::invalid("a partition is a whole number from 0 to 2147483647"))
}

fn parse_position<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, ApiError> {
    serde_json::from_str(text).map_err(|_| invalid_position())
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
    topic: &TopicMetadata,
    request: &ScanRequest,
    warnings: &mut Vec<String>,
) -> Result<(Cursor, Ends), ApiError> {
    let topic_id = topic.id.to_string();
    let ScanOrigin { direction, start_spec, min_offset, tail_positions } =
        ScanOrigin::parse(&request.from, &topic_id)?;
    let is_tail = tail_positions.is_some();

    let topics = std::slice::from_ref(topic);
    let (starts, latest) = tokio::join!(
        list_offsets(client, topics, start_spec, request.committed),
        list_offsets(client, topics, OffsetSpec::Latest, request.committed),
    );

    let mut ends = Ends { topic_id: topic_id.clone(), offsets: tail_positions.unwrap_or_default() };
    let mut ranges = Vec::new();
    let mut unavailable = Vec::new();
    for index in topic.partitions.iter().map(|it| it.index) {
        let lookup_error = [&starts, &latest]
            .into_iter()
            .find_map(|results| results.get(&topic.name)?.get(&index)?.as_ref().err());
        if let Some(error) = lookup_error {
            unavailable.push((index, Failure::from(&**error)));
            ends.skip_unavailable(index, is_tail);
            continue;
        }
        let Some(end) = offset_of(&latest, &topic.name, index) else {
            ends.skip_unavailable(index, is_tail);
            continue;
        };

        let requested_start = offset_of(&starts, &topic.name, index).unwrap_or(end).max(min_offset);
        let start = requested_start.max(ends.first_unseen(index));
        if start < end {
            ranges.push(Range::new(index, start, end));
        }

        // An end offset decreases if the log is truncated. The tail then continues from there.
        ends.offsets.insert(index.0, end);
    }
    warnings.extend(describe_unavailable(&unavailable, topic.partitions.len())?);

    if is_tail && !ranges.is_empty() {
        // A round may have no time for all partitions, so each round starts with another.
        let first = usize::from(u16::from_be_bytes(ottla_sys::random_bytes())) % ranges.len();
        ranges.rotate_left(first);
    }

    Ok((Cursor { topic_id, is_tail, direction, ranges }, ends))
}

/// What a request's [`Start`] means for a new scan.
struct ScanOrigin {
    direction: Direction,
    /// Finds the lowest offset to scan in each partition.
    start_spec: OffsetSpec,
    /// No range starts below this offset.
    min_offset: u64,
    /// For a live tail, the end offsets of its previous round, by partition.
    tail_positions: Option<BTreeMap<u32, u64>>,
}

impl ScanOrigin {
    fn parse(start: &Start, topic_id: &str) -> Result<Self, ApiError> {
        let oldest = Self {
            direction: Direction::Forward,
            start_spec: OffsetSpec::Earliest,
            min_offset: 0,
            tail_positions: None,
        };

        Ok(match start {
            Start::Oldest | Start::Cursor(_) => oldest,
            Start::Offset(text) => Self { min_offset: parse_offset(text)?.0, ..oldest },
            Start::Time(millis) => {
                Self { start_spec: OffsetSpec::At(Timestamp((*millis).max(0))), ..oldest }
            }
            Start::Newest => Self { direction: Direction::Backward, ..oldest },
            Start::Since(text) => Self {
                direction: Direction::Backward,
                tail_positions: Some(parse_previous_ends(text, topic_id)?),
                ..oldest
            },
        })
    }
}

/// Removes the offsets after the end time, as far as they can be found. The scan checks each record's time anyway.
async fn shorten_ranges(
    console: &Console,
    client: &Client,
    topic: &TopicMetadata,
    until: i64,
    ranges: &mut [Range],
) {
    let after = OffsetSpec::At(Timestamp(until.saturating_add(1).max(0)));
    let found = list_offsets(client, std::slice::from_ref(topic), after, false).await;

    let _permit = console.scans.acquire().await;
    let deadline = Instant::now() + FIND_STOPS_TIME;

    for range in ranges.iter_mut().take_while(|_| Instant::now() < deadline) {
        let index = PartitionIndex(range.partition);
        let Some(first_later) = offset_of(&found, &topic.name, index) else { continue };

        if first_later < range.end {
            let from = first_later.max(range.start);
            range.end =
                find_stop(client, &console.scans, &topic.name, index, from, range.end, until).await;
        }
    }
}

/// A warning about the offsets that a scan of committed records does not reach, because a transaction is open.
async fn describe_unstable(
    client: &Client,
    topic: &TopicMetadata,
    ends: &BTreeMap<u32, u64>,
) -> Option<String> {
    let latest = list_offsets(client, std::slice::from_ref(topic), OffsetSpec::Latest, false).await;
    let mut behind = ends.iter().filter(|(index, stable)| {
        offset_of(&latest, &topic.name, PartitionIndex(**index)).is_some_and(|end| end > **stable)
    });

    let (index, stable) = behind.next()?;
    let others = match behind.count() {
        0 => String::new(),
        count => format!(", and the end of {count} more"),
    };
    Some(format!(
        "skipped partition {index} from offset {stable}{others}: those records are behind an open transaction, or have \
         just arrived"
    ))
}

/// A warning about the partitions that a scan skips, or an error if those are all.
fn describe_unavailable(
    unavailable: &[(PartitionIndex, Failure)],
    total: usize,
) -> Result<Option<String>, ApiError> {
    let Some((index, failure)) = unavailable.first() else { return Ok(None) };
    if unavailable.len() == total {
        return Err(failure.clone().into());
    }

    let others = match unavailable.len() - 1 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Ok(Some(format!("skipped partition {index}{others}: {}", failure.message)))
}

#[derive(Deserialize)]
pub(super) struct RecordPosition {
    topic: String,
    partition: u32,
    offset: String,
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
    let GetRequest { topic, partition, offset, formats, raw } = request;
    let mut decoder = Decoder::new(console, session, &topic, &formats)?;

    let _permit = console.scans.acquire().await;
    let (record, batch) =
        require_record(console, session, RecordPosition { topic, partition, offset }).await?;

    if raw {
        // Not `json!`, which would copy the strings.
        let parts = [("key", &record.key), ("value", &record.value)];
        let parts = parts.map(|(name, it)| {
            (name.to_owned(), it.as_ref().map(|bytes| STANDARD.encode(bytes)).into())
        });
        return Ok(Value::Object(Map::from_iter(parts)));
    }
    Ok(render_detail(&record, &decoder.decode(&record).await, &batch))
}

/// Reads the record at exactly this position. The caller must hold a permit for a scan.
pub(super) async fn require_record(
    console: &Console,
    session: &Caller<'_>,
    RecordPosition { topic, partition, offset }: RecordPosition,
) -> Result<(ConsumedRecord, BatchInfo), ApiError> {
    let position = (topic, parse_partition(partition)?, parse_offset(&offset)?);
    let found = read_record(&console.scans, &session.reader(), &position).await?;

    let (topic, index, offset) = position;
    found.filter(|(record, _)| record.offset == offset).ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("{topic}-{index} has no record at offset {offset}"))
            .with_hint(
                "It may have been deleted or compacted, or the offset may be a transaction marker.",
            )
            .into()
    })
}
