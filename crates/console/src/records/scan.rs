//! One step of a scan: fetches what [`Merge`] asks for, until the page is complete or the time is up.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use ottla_admin::Failure;
use ottla_client::{Admin, Client, ClientError, ConsumedRecord, FetchedBatch, OffsetSpec};
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde_json::Value;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::decode::Decoded;
use super::fetch::{FETCH_BYTES_MIN, Fetched, fetch};
use super::merge::{Chunk, Match, Merge};
use super::{BatchInfo, Column, Decoder, Direction, Filter, Order, Output, Range, ScanLimiter};

/// No read starts after this time.
const STEP_TIME: Duration = Duration::from_millis(500);
/// A read ends early after this time in total, or after decoding for this time or this many bytes.
const READ_TIME: Duration = Duration::from_secs(10);
const DECODE_TIME: Duration = Duration::from_secs(3);
const READ_BYTES: usize = 32 << 20;
/// After a record that took this long, other requests get a turn.
const SLOW_RECORD: Duration = Duration::from_millis(1);
const PAGE_BYTES: usize = 4 << 20;
const FETCH_BYTES_MAX: u64 = 1 << 20;
/// The size assumed for a record when a fetch is sized.
const TYPICAL_RECORD_BYTES: u64 = 512;
const FIRST_WINDOW: u64 = 8;
/// The most offsets before its window that a backward read takes from the first batch.
const WINDOW_EXTENSION_MAX: u64 = 4096;
const WARNINGS_MAX: usize = 10;

pub(crate) struct Scan<'a> {
    pub(crate) client: &'a Client,
    pub(crate) limiter: &'a ScanLimiter,
    pub(crate) topic: &'a str,
    pub(crate) read_committed: bool,
    pub(crate) filter: Option<Filter>,
    /// The latest timestamp that matches.
    pub(crate) until: Option<i64>,
    pub(crate) decoder: Decoder<'a>,
    pub(crate) columns: Vec<Column>,
    pub(crate) output: Output,
    pub(crate) order: Order,
    /// The most records on the page.
    pub(crate) limit: usize,
    /// A live tail does not wait for a slow or failed partition.
    pub(crate) is_tail: bool,
}

#[derive(Default)]
pub(crate) struct Page {
    pub(crate) records: Vec<Value>,
    /// What remains to be scanned.
    pub(crate) ranges: Vec<Range>,
    pub(crate) fetched_bytes: usize,
    pub(crate) warnings: Vec<String>,
    /// Why the step ended early. The next step tries the same offsets again.
    pub(crate) waiting: Option<String>,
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
    decode_time: Duration,
    /// The timestamps of the first and the last record.
    timestamps: Option<(i64, i64)>,
    started_at: Instant,
}

impl Read {
    fn new(start: u64, end: u64) -> Self {
        let matches = VecDeque::new();
        let started_at = Instant::now();
        Self {
            start,
            end,
            next: start,
            matches,
            matched_bytes: 0,
            decoded_bytes: 0,
            decode_time: Duration::ZERO,
            timestamps: None,
            started_at,
        }
    }

    fn is_over_budget(&self) -> bool {
        self.decoded_bytes > READ_BYTES
            || self.decode_time > DECODE_TIME
            || self.started_at.elapsed() > READ_TIME
    }
}

/// Why a read made no progress.
enum Interruption {
    /// The response had no records, and was not throttled.
    Empty,
    Throttled,
    Failed(ClientError),
}

/// How a scan goes on after an [`Interruption`].
enum Recovery {
    /// Continue with the part of the range that the log still has.
    Restrict { log_start: u64, log_end: u64, warning: String },
    /// Continue without the rest of the range.
    Skip { warning: String },
    /// End this step. The next one tries the same offsets again.
    Wait { reason: String },
}

/// How a read uses the fetched batches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadMode {
    /// Stop at a full page.
    Forward,
    /// Read to the end and keep the last page. If the first batch starts before the read, its records are used down to
    /// `floor`, since they were fetched anyway.
    Backward { floor: u64 },
}

impl Scan<'_> {
    /// Reads from `ranges` until the page is complete, the time is up, or a partition must be waited for.
    pub(crate) async fn run(
        mut self,
        direction: Direction,
        ranges: Vec<Range>,
    ) -> Result<Page, Failure> {
        let mut merge = Merge::new(direction, self.order, ranges, (self.limit, PAGE_BYTES));
        let mut page = Page::default();
        let deadline = Instant::now() + STEP_TIME;

        while let Some((at, range)) = merge.next_read()
            && Instant::now() < deadline
            && page.waiting.is_none()
        {
            let result = match direction {
                Direction::Forward => self.read_forward(range, &mut page).await,
                Direction::Backward => self.read_backward(range, &mut page).await,
            };
            match result {
                Ok(chunk) => merge.add(at, chunk),
                Err(interruption) => match self.choose_recovery(range, interruption).await? {
                    Recovery::Restrict { log_start, log_end, warning } => {
                        page.warn(warning);
                        merge.restrict(at, log_start, log_end);
                    }
                    Recovery::Skip { warning } => {
                        page.warn(warning);
                        merge.abandon(at);
                    }
                    Recovery::Wait { reason } => {
                        page.waiting =
                            Some(format!("waiting for partition {}: {reason}", range.partition));
                    }
                },
            }
        }

        if let Some(error) = self.decoder.first_error() {
            page.warn(format!("some records were not decoded: {error}"));
        }

        (page.records, page.ranges) =
            if self.is_tail { merge.finish_unordered() } else { merge.finish() };
        Ok(page)
    }

    /// Decides how to go on after a read of `range` made no progress. Fails if the user may not read the topic.
    async fn choose_recovery(
        &self,
        range: Range,
        interruption: Interruption,
    ) -> Result<Recovery, Failure> {
        let Range { partition, start, end, .. } = range;

        if let Some((log_start, log_end)) = self.shortened_log(range, &interruption).await {
            let cause =
                if start < log_start { "oldest records were deleted" } else { "log was truncated" };
            let warning = format!("partition {partition}: the {cause} during the scan");
            return Ok(Recovery::Restrict { log_start, log_end, warning });
        }

        let wait = |reason: &str| Ok(Recovery::Wait { reason: reason.to_owned() });
        match interruption {
            Interruption::Empty => wait("its leader returns no records"),
            Interruption::Throttled => wait("a client quota throttles this scan"),
            Interruption::Failed(error)
                if error.code() == Some(ErrorCode::TopicAuthorizationFailed) =>
            {
                Err(error.into())
            }
            Interruption::Failed(error) if is_transient(&error) && !self.is_tail => {
                Ok(Recovery::Wait { reason: error.to_string() })
            }
            Interruption::Failed(error) => {
                let last = end - 1;
                let warning =
                    format!("skipped offsets {start} to {last} of partition {partition}: {error}");
                Ok(Recovery::Skip { warning })
            }
        }
    }

    /// The log's start and end offsets, if a read failed because the log no longer has all of `range`.
    async fn shortened_log(&self, range: Range, interruption: &Interruption) -> Option<(u64, u64)> {
        match interruption {
            Interruption::Empty => {}
            Interruption::Failed(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {}
            _ => return None,
        }
        let admin = Admin::new(self.client.clone());
        let index = PartitionIndex(range.partition);
        let look_up = async |spec| {
            let offsets = admin.list_offsets(self.topic, &[index], spec).await.ok()?;
            Some(offsets.into_values().next()?.ok()?.offset?.0)
        };
        let start = look_up(OffsetSpec::Earliest).await?;
        let end = look_up(OffsetSpec::Latest).await?;
        (range.start < start || end < range.end).then_some((start, end))
    }

    async fn read_forward(
        &mut self,
        range: Range,
        page: &mut Page,
    ) -> Result<Chunk<Value>, Interruption> {
        let mut read = Read::new(range.start, range.end);
        let window = range.window.max(FIRST_WINDOW);
        let batches = self.fetch(range.partition, read.next, fetch_bytes(window), page).await?;
        self.scan_batches(batches, &mut read, ReadMode::Forward, page).await?;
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
    ) -> Result<Chunk<Value>, Interruption> {
        let wanted_window = if range.window == 0 { FIRST_WINDOW } else { range.window };
        let window = wanted_window.min(range.len());
        let can_shrink = window > 1;

        let mut read = Read::new(range.end - window, range.end);
        let mut floor = read.start.saturating_sub(self.window_extension(window)).max(range.start);
        let mut max_bytes = fetch_bytes(window);

        // Makes no progress, so that the next read tries again with a smaller window.
        let retry_smaller = Chunk {
            reached: range.end,
            matches: Vec::new(),
            last_timestamp: None,
            window: window.div_ceil(8),
        };

        let window_start = read.next;
        while read.next < read.end {
            if read.is_over_budget() && can_shrink {
                return Ok(retry_smaller);
            }

            let fetch_offset = read.next;
            let fetched = match self.fetch(range.partition, fetch_offset, max_bytes, page).await {
                // A window that needs several fetches may never fit in a quota.
                Err(Interruption::Throttled) if fetch_offset > window_start => {
                    return Ok(retry_smaller);
                }
                other => other?,
            };

            match self.scan_batches(fetched, &mut read, ReadMode::Backward { floor }, page).await {
                // The valid records after an entry that cannot be parsed are in reach of a smaller window.
                Err(_) if can_shrink => return Ok(retry_smaller),
                other => other?,
            }

            // A read that only ran out of budget is retried with a smaller window, at the top of the loop.
            let is_stalled = read.next == fetch_offset;
            if is_stalled && !(can_shrink && read.is_over_budget()) {
                return Err(Interruption::Empty);
            }

            // Only the first fetch may extend the window.
            floor = read.next;
            max_bytes = (max_bytes * 4).min(FETCH_BYTES_MAX);
        }

        let next_window = self.next_backward_window(window, &read);
        Ok(Chunk {
            reached: read.start,
            last_timestamp: read.timestamps.map(|(first, _)| first),
            matches: read.matches.into_iter().rev().collect(),
            window: next_window,
        })
    }

    /// Grows the window if `read` was cheap and did not fill the page.
    fn next_backward_window(&self, window: u64, read: &Read) -> u64 {
        // The next window, with its extension, must fit in the budget.
        let time_factor = if window == 1 { 64 } else { 8 };
        let is_fast = read.decode_time * time_factor < DECODE_TIME;
        let is_small = read.decoded_bytes < PAGE_BYTES / 4 && read.matches.len() < self.limit;

        if is_fast && is_small { window.saturating_mul(4) } else { window }
    }

    /// How many offsets before its window a backward read may take from the first batch.
    fn window_extension(&self, window: u64) -> u64 {
        if window == 1 {
            0
        } else if self.filter.is_some() {
            window.saturating_mul(16).min(WINDOW_EXTENSION_MAX)
        } else {
            self.limit as u64
        }
    }

    async fn fetch(
        &self,
        partition: u32,
        offset: u64,
        max_bytes: u64,
        page: &mut Page,
    ) -> Result<Fetched, Interruption> {
        let index = PartitionIndex(partition);
        let fetched =
            fetch(self.client, self.topic, index, Offset(offset), max_bytes, self.read_committed)
                .await;
        let fetched = fetched.map_err(Interruption::Failed)?;

        let batches = &fetched.batches;
        page.fetched_bytes += batches.size();
        self.limiter.pace(batches.size()).await;
        match (batches.size(), batches.throttle_time().is_zero()) {
            (0, true) => Err(Interruption::Empty),
            (0, false) => Err(Interruption::Throttled),
            _ => Ok(fetched),
        }
    }

    /// Filters the fetched records into `read`. Fails if the first batch cannot be parsed.
    async fn scan_batches(
        &mut self,
        Fetched { batches, is_stable }: Fetched,
        read: &mut Read,
        mode: ReadMode,
        page: &mut Page,
    ) -> Result<(), Interruption> {
        for (at, batch) in batches.enumerate() {
            let batch = match batch {
                // The records so far are kept, and the next fetch starts at the invalid entry.
                Err(_) if at > 0 => break,
                other => other.map_err(Interruption::Failed)?,
            };

            // Extend a backward read to the start of its first batch.
            if at == 0
                && let ReadMode::Backward { floor } = mode
                && floor < read.next
            {
                read.start = batch.base_offset().0.clamp(floor, read.start);
                read.next = read.start;
            }

            let batch_end = batch.next_offset().0.clamp(read.next, read.end);
            let info = BatchInfo::of(&batch, is_stable);
            match self.scan_batch(&batch, info, read, mode, page).await {
                Ok(ControlFlow::Break(())) => break,
                Ok(ControlFlow::Continue(())) => {}
                Err(error) => page
                    .warn(format!("skipped the batch at offset {}: {error}", batch.base_offset())),
            }

            // The batch may end with offsets that yielded no record.
            read.next = read.next.max(batch_end);
            if read.next == read.end || read.is_over_budget() {
                break;
            }
            consume_budget().await;
        }
        Ok(())
    }

    /// Breaks if the read must end before the batch does.
    async fn scan_batch(
        &mut self,
        batch: &FetchedBatch,
        info: BatchInfo,
        read: &mut Read,
        mode: ReadMode,
        page: &mut Page,
    ) -> Result<ControlFlow<()>, ClientError> {
        if self.read_committed && batch.is_aborted() {
            return Ok(ControlFlow::Continue(()));
        }

        for record in batch.records_including_aborted()? {
            let record = record?;
            consume_budget().await;
            if record.offset.0 >= read.end {
                break;
            }
            if record.offset.0 < read.next {
                continue;
            }

            self.scan_record(&record, &info, read, page).await;
            match mode {
                ReadMode::Forward => {
                    if read.matches.len() >= self.limit || read.matched_bytes > PAGE_BYTES {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                ReadMode::Backward { .. } => self.drop_oldest_matches(read),
            }
            if read.is_over_budget() {
                return Ok(ControlFlow::Break(()));
            }
        }

        Ok(ControlFlow::Continue(()))
    }

    /// Advances `read` past the record, and adds the record to its matches if it passes the filter.
    async fn scan_record(
        &mut self,
        record: &ConsumedRecord,
        batch: &BatchInfo,
        read: &mut Read,
        page: &mut Page,
    ) {
        let offset = record.offset.0;
        let timestamp = record.timestamp.0;
        let started_at = Instant::now();

        read.next = offset + 1;
        let first_timestamp = read.timestamps.map_or(timestamp, |(first, _)| first);
        read.timestamps = Some((first_timestamp, timestamp));
        if self.until.is_some_and(|until| timestamp > until) {
            return;
        }

        let decoded = self.decoder.decode(record).await;
        read.decoded_bytes += decoded_size(record, &decoded);

        if self.filter.as_ref().is_some_and(|filter| filter.truncates(&decoded)) {
            page.warn(
                "the regular expression searched only the first 1 MiB of larger records".to_owned(),
            );
        }

        if self.filter.as_ref().is_none_or(|filter| filter.matches(record, &decoded)) {
            match self.output.render(record, &decoded, batch, &self.columns) {
                Ok((item, size)) => {
                    read.matched_bytes += size;
                    read.matches.push_back(Match { offset, timestamp, size, item });
                }
                Err(reason) => page.warn(format!(
                    "skipped offset {offset} of partition {}: {reason}",
                    record.partition
                )),
            }
        }

        let elapsed = started_at.elapsed();
        read.decode_time += elapsed;
        if elapsed > SLOW_RECORD {
            tokio::task::yield_now().await;
        }
    }

    fn drop_oldest_matches(&self, read: &mut Read) {
        while (self.limit < read.matches.len()
            || (read.matched_bytes > PAGE_BYTES && read.matches.len() > 1))
            && let Some(oldest) = read.matches.pop_front()
        {
            read.matched_bytes -= oldest.size;
            read.start = oldest.offset + 1;
            read.timestamps = read.timestamps.map(|(_, last)| (oldest.timestamp, last));
        }
    }
}

/// The bytes that the decoded key, the decoded value and the headers take in memory.
fn decoded_size(record: &ConsumedRecord, decoded: &Decoded) -> usize {
    let payloads = [&decoded.key.content, &decoded.value.content].into_iter().flatten();
    let headers = record.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));

    let content_bytes: usize = payloads.chain(headers).map(|part| part.len()).sum();
    content_bytes + size_of_val(&*record.headers)
}

fn is_transient(error: &ClientError) -> bool {
    // An offset stays out of range only until the lookup of the log's offsets succeeds.
    error.code() != Some(ErrorCode::CorruptMessage)
        && (error.is_retriable()
            || error.code() == Some(ErrorCode::OffsetOutOfRange)
            || matches!(error, ClientError::TimedOut { .. }))
}

fn fetch_bytes(window: u64) -> u64 {
    window.saturating_mul(TYPICAL_RECORD_BYTES).clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX)
}
