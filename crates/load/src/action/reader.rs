//! `Reader`, a consumer that records metrics, and `start_readers`, which starts the consumers of an `e2e` scenario.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ottla_client::{
    Admin, Client, ClientError, ConsumedRecord, Consumer, ConsumerStats, GroupConsumer, OffsetSpec,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::CLOSE_TIMEOUT;
use crate::check::RecordStamp;
use crate::deliveries::Deliveries;
use crate::dispatch::ScenarioRunner;
use crate::measurements::SeriesKey;
use crate::metric::Metric;
use crate::plan::{Action, BacklogPhase, ReaderSettings};
use crate::topics::{POLL_INTERVAL, list_offsets};
use crate::units::millis;

pub(super) struct Reader {
    runner: Arc<ScenarioRunner>,
    client: Client,
    source: ConsumerKind,
    /// The index of the consumer's subscription in an `e2e` scenario.
    subscription: Option<usize>,
    /// The consumer's statistics at the previous poll, for computing deltas.
    stats: ConsumerStats,
    rebalances: u64,
    lag: i64,
}

enum ConsumerKind {
    Standalone(Box<Consumer>),
    Member(Box<GroupConsumer>),
}

/// Evaluates an expression on either kind of consumer.
macro_rules! either {
    ($source:expr, $it:ident => $call:expr) => {
        match $source {
            ConsumerKind::Standalone($it) => $call,
            ConsumerKind::Member($it) => $call,
        }
    };
}

impl Reader {
    fn new(runner: &Arc<ScenarioRunner>, client: Client, source: ConsumerKind) -> Self {
        Self {
            runner: Arc::clone(runner),
            client,
            source,
            subscription: None,
            stats: ConsumerStats::default(),
            rebalances: 0,
            lag: 0,
        }
    }

    pub(super) fn new_group_member(
        runner: &Arc<ScenarioRunner>,
        group: String,
        topics: &[String],
    ) -> Self {
        let settings = runner.settings.clone();
        let client = Client::new(settings.client);
        let member = GroupConsumer::new(
            client.clone(),
            group,
            topics.to_vec(),
            settings.consumer,
            settings.group,
        );
        Self::new(runner, client, ConsumerKind::Member(Box::new(member)))
    }

    pub(super) fn group_consumer(&mut self) -> Option<&mut GroupConsumer> {
        if let ConsumerKind::Member(member) = &mut self.source { Some(member) } else { None }
    }

    pub(super) fn has_joined(&self) -> bool {
        self.rebalances > 0 || matches!(self.source, ConsumerKind::Standalone(_))
    }

    /// Whether the scenario is ending and this consumer has nothing left to read.
    pub(super) async fn is_done(&mut self) -> Result<bool, ClientError> {
        Ok(self.runner.is_ending() && self.has_joined() && self.is_at_log_end().await?)
    }

    /// Asks the leaders, because an empty poll does not tell an idle topic from a stalled one.
    async fn is_at_log_end(&mut self) -> Result<bool, ClientError> {
        // A partition has no position while it waits for its committed offset or a reset.
        if !either!(&self.source, it => it.is_at_end()) {
            return Ok(false);
        }
        let admin = Admin::new(self.client.clone());
        let scenario = &self.runner.scenario;
        for topic in scenario.source_topic().map_or(&scenario.topics[..], std::slice::from_ref) {
            let ends = list_offsets(&admin, topic, OffsetSpec::Latest).await?;
            let is_behind =
                |(name, index, next): (&str, _, _)| name == topic && Some(&next) < ends.get(&index);
            if either!(&self.source, it => it.positions().any(is_behind)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) async fn poll(&mut self) -> Result<Vec<ConsumedRecord>, ClientError> {
        let records = either!(&mut self.source, it => it.poll(POLL_INTERVAL).await)?;
        let rebalances = self.group_consumer().map_or(0, |member| member.rebalances());
        let runner = &*self.runner;
        let now = self.runner.now();
        let (stats, lag) = either!(&self.source, it => (it.stats(), it.lag().cast_signed()));
        let before = std::mem::replace(&mut self.stats, stats);
        runner.lag.fetch_add(lag - std::mem::replace(&mut self.lag, lag), Relaxed);
        record_received(runner, records.iter(), self.subscription);
        let mut meter = runner.meter.lock();
        meter.increment_counter(
            Metric::Rebalances,
            now,
            rebalances - std::mem::replace(&mut self.rebalances, rebalances),
        );
        meter.increment_counter(Metric::DataReceived, now, stats.bytes - before.bytes);
        if !records.is_empty() {
            meter.add(
                SeriesKey::untagged(Metric::Fetch),
                now,
                millis(stats.fetch_time - before.fetch_time),
                1,
            );
        }
        Ok(records)
    }

    pub(super) async fn close(self) {
        let runner = Arc::clone(&self.runner);
        if let Err(error) = self.leave().await {
            runner.record_error(&error);
        }
    }

    /// Like [`Self::close`], but returns the error, so that it fails an iteration.
    pub(super) async fn leave(self) -> Result<(), ClientError> {
        self.runner.lag.fetch_sub(self.lag, Relaxed);
        match self.source {
            ConsumerKind::Member(member) => member.leave().await,
            _ => Ok(()),
        }
    }

    /// Polls once. Returns whether the poll succeeded without any records.
    async fn poll_and_check_empty(&mut self) -> bool {
        let polled = self.poll().await.inspect_err(|error| self.runner.record_error(error));
        if polled.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        polled.is_ok_and(|records| records.is_empty())
    }

    /// Waits until `backlog` bytes are acknowledged, consumes until the producers finish, then drains the rest. During
    /// setup, stores its assigned partition count in `assigned`, which `start_readers` waits on.
    async fn run(mut self, backlog: u64, assigned: Arc<AtomicUsize>) {
        let runner = Arc::clone(&self.runner);
        while !runner.is_finished.load(Relaxed) {
            if runner.acknowledged_bytes.load(Relaxed) < backlog
                || *runner.backlog_phase.lock() == BacklogPhase::Building
            {
                sleep(POLL_INTERVAL).await;
            } else {
                self.poll_and_check_empty().await;
            }
            if runner.now().is_zero() && self.has_joined() {
                assigned.store(either!(&self.source, it => it.positions().count()), Relaxed);
            }
        }
        let is_drained =
            timeout(runner.scenario.grace.max(MIN_DRAIN_TIME), self.drain()).await.is_ok();
        if !is_drained && runner.deliveries.is_none() {
            runner.records.lock().lagging_consumers += 1;
        }
        let _ = timeout(CLOSE_TIMEOUT, self.close()).await;
    }

    async fn drain(&mut self) {
        let mut first_at_end = None;
        while !self.runner.is_stopped.load(Relaxed) {
            if self.poll_and_check_empty().await
                && either!(&self.source, it => it.fetch_end_offsets().await.is_ok_and(|ends| it.has_read_up_to(&ends)))
            {
                let tracked = self.runner.deliveries.as_ref().zip(self.subscription);
                let missing = tracked.map(|(all, index)| all.lock().undelivered(index));
                let now = self.runner.now();
                // The consumer knows only the high watermark of its last fetch, so a stalled or lagging leader looks
                // like the end of the log. Stop without all records only when the leaders confirm the end.
                let has_settled =
                    missing.is_none() || *first_at_end.get_or_insert(now) + SETTLE_TIME <= now;
                if missing == Some(0)
                    || (has_settled && self.is_at_log_end().await.unwrap_or(false))
                {
                    return;
                }
            }
        }
    }
}

struct StampedRecord<'a> {
    stamp: RecordStamp,
    record: &'a ConsumedRecord,
}

/// Updates the metrics, the journal and the deliveries for consumed records.
pub(super) fn record_received<'a>(
    runner: &ScenarioRunner,
    records: impl ExactSizeIterator<Item = &'a ConsumedRecord>,
    subscription: Option<usize>,
) {
    let ScenarioRunner { scenario, shared, .. } = runner;
    let now = runner.now();
    let count = records.len() as u64;
    let start = shared.clock.to_unix_time(Duration::ZERO);

    // Skip records sent before this run started. Always keep this run's own records: their send time is truncated to
    // microseconds, so it can appear to precede the start.
    let mut stamped: Vec<_> = records
        .filter_map(|record| {
            Some(StampedRecord { stamp: RecordStamp::from_record(record)?, record })
        })
        .filter(|it| it.stamp.run_id == shared.run_id || it.stamp.due >= start)
        .collect();

    runner.records.lock().received += count;
    let mut meter = runner.meter.lock();
    meter.increment_counter(Metric::Received, now, count);
    if scenario.has_metric(Metric::EndToEnd) {
        for chunk in stamped.chunk_by(|one, next| one.stamp.due == next.stamp.due) {
            let Some(first) = chunk.first() else { continue };
            let due = first.stamp.due.saturating_sub(start);
            meter.record_latency(Metric::EndToEnd, now, due, chunk.len() as u64);
        }
    }
    drop(meter);

    // Only the original records of this run are tracked.
    stamped.retain(|it| it.stamp.run_id == shared.run_id && !it.stamp.is_copy);
    if let Some(deliveries) = &runner.deliveries
        && let Some(subscription) = subscription
    {
        record_deliveries(&mut deliveries.lock(), subscription, &stamped);
    }
    if scenario.is_checked {
        record_in_journal(runner, &stamped);
    }
}

fn record_deliveries(
    deliveries: &mut Deliveries,
    subscription: usize,
    records: &[StampedRecord<'_>],
) {
    let is_next = |one: &RecordStamp, next: &RecordStamp| {
        one.writer == next.writer && one.number.checked_add(1) == Some(next.number)
    };

    for chunk in records.chunk_by(|one, next| is_next(&one.stamp, &next.stamp)) {
        let Some(StampedRecord { stamp, .. }) = chunk.first() else { continue };
        let first = u64::from(stamp.number);
        deliveries.record_received(subscription, stamp.writer, first..first + chunk.len() as u64);
    }
}

fn record_in_journal(runner: &ScenarioRunner, records: &[StampedRecord<'_>]) {
    // Compute the checksums before taking the lock, which all scenarios share.
    let changed: Vec<_> = records.iter().filter(|it| !it.stamp.matches(it.record)).collect();

    let mut journal = runner.shared.journal.lock();
    for record in changed {
        journal.record_changed(record.stamp);
    }

    // A share group's isolation level is a group config, which this client does not know.
    let is_share_group = matches!(runner.scenario.action, Action::Share { .. });
    if runner.settings.consumer.read_committed && !is_share_group {
        for record in records {
            journal.record_consumed(record.stamp);
        }
    }
}

/// Starts the consumers of an end-to-end scenario and waits until all partitions are assigned.
pub(crate) async fn start_readers(
    runner: &Arc<ScenarioRunner>,
) -> Result<JoinSet<()>, ClientError> {
    let ScenarioRunner { scenario, shared, .. } = &**runner;
    let mut tasks = JoinSet::new();
    let mut assigned_counts = Vec::new();
    let Some(settings @ ReaderSettings { subscriptions, backlog, .. }) = scenario.readers() else {
        return Ok(tasks);
    };

    let consumers = shared.segment.share_of(settings.consumers as u64).max(1) as usize;
    for subscription in 0..subscriptions {
        let readers = match &scenario.group {
            None => standalone_readers(runner, consumers),
            Some(name) => {
                let name = if subscriptions == 1 {
                    name.clone()
                } else {
                    format!("{name}-{subscription}")
                };
                group_readers(runner, &name, settings.has_group_per_topic, consumers).await?
            }
        };

        for mut reader in readers {
            reader.subscription = Some(subscription);
            let assigned = Arc::new(AtomicUsize::new(NOT_JOINED));
            tasks.spawn(reader.run(backlog, Arc::clone(&assigned)));
            assigned_counts.push(assigned);
        }
    }

    let partitions: usize = scenario
        .topics
        .iter()
        .filter_map(|topic| Some(shared.start_offsets.get(topic)?.len()))
        .sum();
    // If the load is split into segments, other machines own some of the partitions.
    let expected = shared.segment.is_full().then(|| partitions * subscriptions);

    // The setup timeout bounds this wait.
    while !are_assigned(&assigned_counts, expected) {
        sleep(POLL_INTERVAL / 5).await;
    }

    Ok(tasks)
}

/// A consumer's count of assigned partitions until it has joined.
const NOT_JOINED: usize = usize::MAX;

/// Whether all consumers have joined and, if a total is `expected`, have that many partitions between them.
fn are_assigned(assigned_counts: &[Arc<AtomicUsize>], expected: Option<usize>) -> bool {
    let mut total = 0;
    for count in assigned_counts {
        match count.load(Relaxed) {
            NOT_JOINED => return false,
            count => total += count,
        }
    }

    expected.is_none_or(|expected| total == expected)
}

/// Creates `count` members of the group `name`, or as many for each topic in the groups `name-TOPIC`.
async fn group_readers(
    runner: &Arc<ScenarioRunner>,
    name: &str,
    has_group_per_topic: bool,
    count: usize,
) -> Result<Vec<Reader>, ClientError> {
    let topics = &runner.scenario.topics;
    let groups: Vec<_> = if has_group_per_topic {
        topics
            .iter()
            .map(|topic| (format!("{name}-{topic}"), std::slice::from_ref(topic)))
            .collect()
    } else {
        vec![(name.to_owned(), &topics[..])]
    };
    let admin = Admin::new(Client::new(runner.settings.client.clone()));
    let mut readers = Vec::new();
    for (group, topics) in groups {
        // Fail early if this client is not authorized for the group.
        admin.group_offsets(&group).await?;
        readers.extend((0..count).map(|_| Reader::new_group_member(runner, group.clone(), topics)));
    }
    Ok(readers)
}

/// Creates `count` consumers that share this execution segment's partitions by manual assignment.
fn standalone_readers(runner: &Arc<ScenarioRunner>, count: usize) -> Vec<Reader> {
    let ScenarioRunner { scenario, shared, settings, .. } = &**runner;
    let starts =
        scenario.topics.iter().filter_map(|topic| shared.start_offsets.get_key_value(topic));
    let starts: Vec<_> = starts
        .flat_map(|(topic, all)| all.iter().map(move |(index, at)| (topic, *index, *at)))
        .collect();
    let range = shared.segment.range(starts.len() as u64);
    let starts = starts.get(range.start as usize..range.end as usize).unwrap_or_default();
    let reader = |number| {
        let client = Client::new(settings.client.clone());
        let mut consumer = Consumer::new(client.clone(), settings.consumer.clone());
        for (topic, index, at) in starts.iter().skip(number).step_by(count) {
            consumer.assign(topic, *index, *at);
        }
        Reader::new(runner, client, ConsumerKind::Standalone(Box::new(consumer)))
    };
    (0..count).map(reader).collect()
}

/// Even with a `gracefulStop` of 0s, the last records need time to reach the consumers.
const MIN_DRAIN_TIME: Duration = Duration::from_secs(1);
/// With acks=1, the last records become visible shortly after they are acknowledged.
const SETTLE_TIME: Duration = Duration::from_secs(3);
