//! `Reader`, a consumer that records metrics, and `start_readers`, which starts the consumers of an `e2e` scenario.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ottla_client::{
    Admin, Client, ClientError, ConsumedRecord, Consumer, ConsumerStats, GroupConsumer,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::CLOSE_TIMEOUT;
use crate::check::RecordStamp;
use crate::dispatch::ScenarioRunner;
use crate::metric::Metric;
use crate::plan::{Action, ReaderSettings};
use crate::topics::POLL_INTERVAL;
use crate::units::millis;

pub(super) struct Reader {
    runner: Arc<ScenarioRunner>,
    source: ConsumerKind,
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
    fn new(runner: &Arc<ScenarioRunner>, source: ConsumerKind) -> Self {
        Self {
            runner: Arc::clone(runner),
            source,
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
        let member = GroupConsumer::new(
            Client::new(settings.client),
            group,
            topics.to_vec(),
            settings.consumer,
            settings.group,
        );
        Self::new(runner, ConsumerKind::Member(Box::new(member)))
    }

    pub(super) fn group_consumer(&mut self) -> Option<&mut GroupConsumer> {
        if let ConsumerKind::Member(member) = &mut self.source { Some(member) } else { None }
    }

    pub(super) fn has_joined(&self) -> bool {
        0 < self.rebalances || matches!(self.source, ConsumerKind::Standalone(_))
    }

    pub(super) async fn poll(&mut self) -> Result<Vec<ConsumedRecord>, ClientError> {
        let records = either!(&mut self.source, it => it.poll(POLL_INTERVAL).await)?;
        let rebalances = self.group_consumer().map_or(0, |member| member.rebalances());
        let (runner, now) = (&*self.runner, self.runner.now());
        let (stats, lag) = either!(&self.source, it => (it.stats(), it.lag().cast_signed()));
        let before = std::mem::replace(&mut self.stats, stats);
        runner.lag.fetch_add(lag - std::mem::replace(&mut self.lag, lag), Relaxed);
        let stamps: Vec<RecordStamp> =
            records.iter().filter_map(RecordStamp::from_record).collect();
        let mut meter = runner.meter.lock();
        meter.increment_counter(
            Metric::Rebalances,
            now,
            rebalances - std::mem::replace(&mut self.rebalances, rebalances),
        );
        meter.increment_counter(Metric::Received, now, records.len() as u64);
        meter.increment_counter(Metric::DataReceived, now, stats.bytes - before.bytes);
        if !records.is_empty() {
            meter.add((Metric::Fetch, None), now, millis(stats.fetch_time - before.fetch_time), 1);
        }
        let start = runner.shared.clock.to_unix_time(Duration::ZERO);
        for chunk in stamps
            .chunk_by(|one, next| one.due == next.due)
            .filter(|_| runner.scenario.has_metric(Metric::EndToEnd))
        {
            // Skip records sent before this run started. Always keep this run's own records: their send time is
            // truncated to microseconds, so it can appear to precede the start.
            let due = chunk
                .first()
                .filter(|stamp| stamp.run_id == runner.shared.run_id || start <= stamp.due);
            due.iter().for_each(|stamp| {
                meter.record_latency(
                    Metric::EndToEnd,
                    now,
                    stamp.due.saturating_sub(start),
                    chunk.len() as u64,
                )
            });
        }
        drop(meter);
        if runner.scenario.is_checked && runner.settings.consumer.read_committed {
            let mut journal = runner.shared.journal.lock();
            stamps
                .iter()
                .filter(|stamp| stamp.run_id == runner.shared.run_id)
                .for_each(|stamp| journal.record_consumed(*stamp));
        }
        Ok(records)
    }

    pub(super) async fn close(self) {
        self.runner.lag.fetch_sub(self.lag, Relaxed);
        if let ConsumerKind::Member(member) = self.source
            && let Err(error) = member.leave().await
        {
            self.runner.record_error(&error);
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
            if runner.acknowledged_bytes.load(Relaxed) < backlog {
                sleep(POLL_INTERVAL).await;
            } else {
                self.poll_and_check_empty().await;
            }
            if runner.now().is_zero() && self.has_joined() {
                assigned.store(either!(&self.source, it => it.positions().count()), Relaxed);
            }
        }
        let drain = async {
            while !runner.is_stopped.load(Relaxed) {
                if self.poll_and_check_empty().await
                    && either!(&self.source, it => it.fetch_end_offsets().await.is_ok_and(|ends| it.has_read_up_to(&ends)))
                {
                    break;
                }
            }
        };
        let _ = timeout(runner.scenario.grace, drain).await;
        let _ = timeout(CLOSE_TIMEOUT, self.close()).await;
    }
}

/// Starts the consumers of an end-to-end scenario and waits until all partitions are assigned.
pub(crate) async fn start_readers(
    runner: &Arc<ScenarioRunner>,
) -> Result<JoinSet<()>, ClientError> {
    let ScenarioRunner { scenario, shared, settings, .. } = &**runner;
    let (mut tasks, mut assigned_counts) = (JoinSet::new(), Vec::new());
    let Action::Produce {
        readers: Some(ReaderSettings { subscriptions, consumers, backlog }), ..
    } = scenario.action
    else {
        return Ok(tasks);
    };
    let starts =
        scenario.topics.iter().filter_map(|topic| shared.start_offsets.get_key_value(topic));
    let starts: Vec<_> = starts
        .flat_map(|(topic, all)| all.iter().map(|(index, at)| ((topic.clone(), *index), *at)))
        .collect();
    let segment_partitions = shared.segment.range(starts.len() as u64);
    let segment_partitions = starts
        .get(segment_partitions.start as usize..segment_partitions.end as usize)
        .unwrap_or_default();
    let consumers = shared.segment.share_of(consumers as u64).max(1) as usize;
    for subscription in 0..subscriptions {
        let group = scenario.group.as_ref().map(|name| {
            if subscriptions == 1 { name.clone() } else { format!("{name}-{subscription}") }
        });
        if let Some(group) = &group {
            // Fail early if this client is not authorized for the group.
            Admin::new(Client::new(settings.client.clone())).group_offsets(group).await?;
        }
        for consumer_index in 0..consumers {
            let reader = match &group {
                Some(group) => Reader::new_group_member(runner, group.clone(), &scenario.topics),
                None => {
                    let mut consumer = Consumer::new(
                        Client::new(settings.client.clone()),
                        settings.consumer.clone(),
                    );
                    segment_partitions
                        .iter()
                        .skip(consumer_index)
                        .step_by(consumers)
                        .for_each(|((topic, index), at)| consumer.assign(topic, *index, *at));
                    Reader::new(runner, ConsumerKind::Standalone(Box::new(consumer)))
                }
            };
            let assigned = Arc::new(AtomicUsize::new(usize::MAX));
            tasks.spawn(reader.run(backlog, Arc::clone(&assigned)));
            assigned_counts.push(assigned);
        }
    }
    // Wait until every consumer has joined (`usize::MAX` means not yet) and all partitions are assigned, or until the
    // setup timeout. If the load is split into segments, skip the partition count: other machines own some partitions.
    let assigned = || {
        assigned_counts
            .iter()
            .fold(0_usize, |sum, assigned| sum.saturating_add(assigned.load(Relaxed)))
    };
    while assigned() == usize::MAX
        || (shared.segment.is_full() && assigned() != starts.len() * subscriptions)
    {
        sleep(POLL_INTERVAL / 5).await;
    }
    Ok(tasks)
}
