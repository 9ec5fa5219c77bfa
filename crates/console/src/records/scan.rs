//! One step of a scan: fetches what [`Merge`] asks for, until the page is complete or the time is up.

use std::collections::VecDeque;
use std::time::Duration;

use ottla_cli::Failure;
use ottla_client::{
    Admin, Client, ClientError, ConsumedRecord, ConsumerOptions, FetchedBatches, OffsetSpec,
};
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde_json::Value;
use tokio::time::Instant;

use super::merge::{Chunk, Match, Merge};
use super::{Decoder, Direction, Filter, Output, Range, ScanLimiter};

/// No read starts after this time.
const STEP_TIME: Duration = Duration::from_millis(500);
/// A read ends early after this time, or after decoding this many bytes.
const READ_TIME: Duration = Duration::from_secs(3);
const READ_BYTES: usize = 32 << 20;
const PAGE_BYTES: usize = 4 << 20;
const FETCH_BYTES_MIN: u64 = 16 << 10;
const FETCH_BYTES_MAX: u64 = 1 << 20;
/// The size assumed for a record when a fetch is sized.
const TYPICAL_RECORD_BYTES: u64 = 512;
const FIRST_WINDOW: u64 = 8;
/// The most offsets before its window that a backward read takes from the first batch.
const WINDOW_EXTENSION_MAX: u64 = 4096;
/// How long a fetch waits for acknowledged records that are not yet visible to consumers.
const FETCH_WAIT: Duration = Duration::from_millis(200);
const WARNINGS_MAX: usize = 10;

pub(crate) struct Scan<'a> {
    pub(crate) client: &'a Client,
    pub(crate) limiter: &'a ScanLimiter,
    pub(crate) topic: &'a str,
    pub(crate) read_committed: bool,
    pub(crate) filter: Option<Filter>,
    pub(crate) decoder: Decoder,
    pub(crate) output: Output,
    /// The most records on the page.
    pub(crate) limit: usize,
}

#[derive(Default)]
pub(crate) struct Page {
    pub(crate) records: Vec<Value>,
    /// What remains to be scanned.
    pub(crate) ranges: Vec<Range>,
    pub(crate) fetched_bytes: usize,
    pub(crate) warnings: Vec<String>,
}

impl Page {
    fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

/// The progress of one read, which always goes forward.
struct Read {
    /// The offsets to read. Going backward, `start` rises when the oldest matches are dropped.
    start: u64,
    end: u64,
    /// The next offset to decode.
    next: u64,
    matches: VecDeque<Match<Value>>,
    matched_bytes: usize,
    decoded_bytes: usize,
    /// The timestamps of the first and the last record.
    timestamps: Option<(i64, i64)>,
    started_at: Instant,
}

impl Read {
    fn new(start: u64, end: u64) -> Self {
        let (matches, started_at) = (VecDeque::new(), Instant::now());
        Self {
            start,
            end,
            next: start,
            matches,
            matched_bytes: 0,
            decoded_bytes: 0,
            timestamps: None,
            started_at,
        }
    }

    fn is_over_budget(&self) -> bool {
        READ_BYTES < self.decoded_bytes || READ_TIME < self.started_at.elapsed()
    }
}

impl Scan<'_> {
    pub(crate) async fn run(
        mut self,
        direction: Direction,
        ranges: Vec<Range>,
    ) -> Result<Page, Failure> {
        let mut merge = Merge::new(direction, ranges, (self.limit, PAGE_BYTES));
        let (mut page, deadline) = (Page::default(), Instant::now() + STEP_TIME);
        while let Some((at, range)) = merge.next_read().filter(|_| Instant::now() < deadline) {
            let index = PartitionIndex(range.partition);
            match self.read_retained(direction, range, &mut page).await {
                Ok(Some(chunk)) => merge.add(at, chunk),
                Ok(None) => merge.abandon(at),
                Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                    return Err(error.into());
                }
                Err(error) => {
                    let (start, last) = (range.start, range.end - 1);
                    page.warn(format!(
                        "skipped offsets {start} to {last} of partition {index}: {error}"
                    ));
                    merge.abandon(at);
                }
            }
        }
        self.decoder
            .first_error()
            .into_iter()
            .for_each(|error| page.warn(format!("some records were not decoded: {error}")));
        (page.records, page.ranges) = merge.finish();
        Ok(page)
    }

    /// Reads a chunk; `None` if the rest of the range has been deleted, as by retention.
    async fn read_retained(
        &mut self,
        direction: Direction,
        mut range: Range,
        page: &mut Page,
    ) -> Result<Option<Chunk<Value>>, ClientError> {
        let index = PartitionIndex(range.partition);
        loop {
            let result = match direction {
                Direction::Forward => self.read_forward(range, page).await,
                Direction::Backward => self.read_backward(range, page).await,
            };
            let error = match result {
                Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => error,
                other => return other.map(Some),
            };
            let starts = Admin::new(self.client.clone())
                .list_offsets(self.topic, &[index], OffsetSpec::Earliest)
                .await?;
            let log_start = starts.into_values().next().transpose()?.and_then(|it| it.offset);
            range.start = log_start.map(|it| it.0).filter(|it| range.start < *it).ok_or(error)?;
            page.warn(format!(
                "the oldest records of partition {index} were deleted during the scan"
            ));
            if range.len() == 0 {
                return Ok(None);
            }
        }
    }

    async fn read_forward(
        &mut self,
        range: Range,
        page: &mut Page,
    ) -> Result<Chunk<Value>, ClientError> {
        let (mut read, window) =
            (Read::new(range.start, range.end), range.window.max(FIRST_WINDOW));
        let batches = self.fetch(range.partition, read.next, fetch_bytes(window), page).await?;
        self.scan_batches(batches, &mut read, None).await?;
        let is_full = self.limit <= read.matches.len();
        Ok(Chunk {
            reached: read.next,
            last_timestamp: read.timestamps.map(|(_, last)| last),
            matches: read.matches.into(),
            window: if is_full { window } else { window.saturating_mul(4) },
        })
    }

    /// Kafka reads only forward, so this reads a window at the end of the range. The window adapts to the records' size.
    async fn read_backward(
        &mut self,
        range: Range,
        page: &mut Page,
    ) -> Result<Chunk<Value>, ClientError> {
        let window = if range.window == 0 { FIRST_WINDOW } else { range.window }.min(range.len());
        let mut read = Read::new(range.end - window, range.end);
        let extension =
            if self.filter.is_some() { WINDOW_EXTENSION_MAX } else { self.limit as u64 };
        let (mut floor, mut max_bytes) =
            (read.start.saturating_sub(extension).max(range.start), fetch_bytes(window));
        while read.next < read.end {
            if read.is_over_budget() {
                if window == 1 {
                    let what = format!("fetching offset {}", read.next);
                    return Err(ClientError::TimedOut { what, last: None });
                }
                return Ok(Chunk {
                    reached: range.end,
                    matches: Vec::new(),
                    last_timestamp: None,
                    window: window.div_ceil(8),
                });
            }
            let batches = self.fetch(range.partition, read.next, max_bytes, page).await?;
            // Waiting for a quota is not the window's fault.
            read.started_at += batches.throttle_time().min(read.started_at.elapsed());
            let has_batches = 0 < batches.size();
            self.scan_batches(
                batches,
                &mut read,
                Some(if window == 1 { floor.max(range.end - 1) } else { floor }),
            )
            .await?;
            if has_batches {
                (floor, max_bytes) = (read.next, (max_bytes * 4).min(FETCH_BYTES_MAX));
            }
        }
        let is_small = read.decoded_bytes < PAGE_BYTES / 4 && read.matches.len() < self.limit;
        Ok(Chunk {
            reached: read.start,
            last_timestamp: read.timestamps.map(|(first, _)| first),
            matches: read.matches.into_iter().rev().collect(),
            window: if is_small { window.saturating_mul(4) } else { window },
        })
    }

    async fn fetch(
        &self,
        partition: u32,
        offset: u64,
        max_bytes: u64,
        page: &mut Page,
    ) -> Result<FetchedBatches, ClientError> {
        let options = fetch_options(max_bytes, self.read_committed);
        let batches = self
            .client
            .fetch_batches((self.topic, PartitionIndex(partition)), Offset(offset), &options)
            .await?;
        page.fetched_bytes += batches.size();
        if !batches.throttle_time().is_zero() {
            page.warn("a client quota throttles this scan".to_owned());
        }
        self.limiter.pace(batches.size()).await;
        Ok(batches)
    }

    /// Filters the fetched records. A forward read stops at a full page. A backward read has a `floor`, down to which it
    /// uses the records of the first batch, and it keeps the last page.
    async fn scan_batches(
        &mut self,
        batches: FetchedBatches,
        read: &mut Read,
        floor: Option<u64>,
    ) -> Result<(), ClientError> {
        for (at, batch) in batches.enumerate() {
            let batch = batch?;
            if let Some(floor) = floor.filter(|floor| at == 0 && *floor < read.next) {
                read.start = batch.base_offset().0.clamp(floor, read.start);
                read.next = read.start;
            }
            for record in batch.records()? {
                let record = record?;
                if read.end <= record.offset.0 {
                    break;
                }
                if read.next <= record.offset.0 {
                    self.scan_record(&record, read).await;
                    let is_full = floor.is_none()
                        && (self.limit <= read.matches.len() || PAGE_BYTES < read.matched_bytes);
                    floor.into_iter().for_each(|_| self.drop_oldest_matches(read));
                    if is_full || read.is_over_budget() {
                        return Ok(());
                    }
                }
            }
            read.next = batch.next_offset().0.clamp(read.next, read.end);
            if read.next == read.end || read.is_over_budget() {
                break;
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    async fn scan_record(&mut self, record: &ConsumedRecord, read: &mut Read) {
        let (offset, timestamp) = (record.offset.0, record.timestamp.0);
        read.next = offset + 1;
        read.timestamps = Some((read.timestamps.map_or(timestamp, |(first, _)| first), timestamp));
        read.decoded_bytes +=
            [&record.key, &record.value].into_iter().flatten().map(|it| it.len()).sum::<usize>();
        let decoded = self.decoder.decode(record).await;
        if self.filter.as_ref().is_none_or(|filter| filter.matches(record, &decoded)) {
            let (item, size) = self.output.render(record, &decoded);
            read.matched_bytes += size;
            read.matches.push_back(Match { offset, timestamp, size, item });
        }
    }

    fn drop_oldest_matches(&self, read: &mut Read) {
        while (self.limit < read.matches.len()
            || (PAGE_BYTES < read.matched_bytes && 1 < read.matches.len()))
            && let Some(oldest) = read.matches.pop_front()
        {
            read.matched_bytes -= oldest.size;
            read.start = oldest.offset + 1;
            read.timestamps = read.timestamps.map(|(_, last)| (oldest.timestamp, last));
        }
    }
}

fn fetch_bytes(window: u64) -> u64 {
    window.saturating_mul(TYPICAL_RECORD_BYTES).clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX)
}

fn fetch_options(max_bytes: u64, read_committed: bool) -> ConsumerOptions {
    let mut options = ConsumerOptions::default();
    options.partition_max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
    (options.max_wait, options.read_committed) = (FETCH_WAIT, read_committed);
    options
}

/// The first record at or after a position; `None` if a few fetches find none.
pub(crate) async fn read_record(
    limiter: &ScanLimiter,
    client: &Client,
    (topic, index, offset): &(String, PartitionIndex, Offset),
) -> Result<Option<ConsumedRecord>, ClientError> {
    let (options, mut next) = (fetch_options(FETCH_BYTES_MIN, false), *offset);
    for _ in 0..3 {
        let batches = match client.fetch_batches((topic, *index), next, &options).await {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => return Ok(None),
            other => other?,
        };
        limiter.pace(batches.size()).await;
        if batches.size() == 0 && batches.throttle_time().is_zero() {
            break;
        }
        for batch in batches {
            let batch = batch?;
            let found =
                batch.records()?.find(|it| it.as_ref().map_or(true, |it| *offset <= it.offset));
            if found.is_some() {
                return found.transpose();
            }
            next = batch.next_offset();
        }
    }
    Ok(None)
}

/// The timestamp of the first record at or after a position, if it can be read and has one.
pub(crate) async fn timestamp_at(
    limiter: &ScanLimiter,
    client: &Client,
    position: &(String, PartitionIndex, Offset),
) -> Option<i64> {
    let _permit = limiter.acquire().await;
    Some(read_record(limiter, client, position).await.ok()??.timestamp.0).filter(|it| 0 <= *it)
}
