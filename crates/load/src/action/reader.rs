//! A consumer that records metrics, and the startup of an end-to-end scenario's consumers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ottla_client::{
    Admin, Client, ClientError, ConsumedRecord, Consumer, ConsumerStats, GroupConsumer,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::CLOSE_MAX;
use crate::check::Mark;
use crate::dispatch::Running;
use crate::metric::Metric;
use crate::plan::{Action, Readers};
use crate::topics::PAUSE;
use crate::units::millis;

pub(super) struct Reader {
    running: Arc<Running>,
    source: Source,
    /// The consumer's statistics at the previous poll, for computing deltas.
    stats: ConsumerStats,
    rebalances: u64,
    lag: i64,
}

enum Source {
    Alone(Box<Consumer>),
    Member(Box<GroupConsumer>),
}

/// Evaluates an expression on either kind of consumer.
macro_rules! either {
    ($source:expr, $it:ident => $call:expr) => {
        match $source {
            Source::Alone($it) => $call,
            Source::Member($it) => $call,
        }
    };
}

impl Reader {
    fn new(running: &Arc<Running>, source: Source) -> Self {
        Self {
            running: Arc::clone(running),
            source,
            stats: ConsumerStats::default(),
            rebalances: 0,
            lag: 0,
        }
    }

    pub(super) fn member(running: &Arc<Running>, group: String, topics: &[String]) -> Self {
        let settings = running.settings.clone();
        let member = GroupConsumer::new(
            Client::new(settings.client),
            group,
            topics.to_vec(),
            settings.consumer,
            settings.group,
        );
        Self::new(running, Source::Member(Box::new(member)))
    }

    pub(super) fn in_group(&mut self) -> Option<&mut GroupConsumer> {
        if let Source::Member(member) = &mut self.source { Some(member) } else { None }
    }

    pub(super) fn has_joined(&self) -> bool {
        0 < self.rebalances || matches!(self.source, Source::Alone(_))
    }

    pub(super) async fn poll(&mut self) -> Result<Vec<ConsumedRecord>, ClientError> {
        let records = either!(&mut self.source, it => it.poll(PAUSE).await)?;
        let rebalances = self.in_group().map_or(0, |member| member.rebalances());
        let (running, now) = (&*self.running, self.running.now());
        let (stats, lag) = either!(&self.source, it => (it.stats(), it.lag().cast_signed()));
        let before = std::mem::replace(&mut self.stats, stats);
        running.lag.fetch_add(lag - std::mem::replace(&mut self.lag, lag), Relaxed);
        let marks: Vec<Mark> = records.iter().filter_map(Mark::of).collect();
        let mut meter = running.meter.lock();
        meter.count(
            Metric::Rebalances,
            now,
            rebalances - std::mem::replace(&mut self.rebalances, rebalances),
        );
        meter.count(Metric::Received, now, records.len() as u64);
        meter.count(Metric::DataReceived, now, stats.bytes - before.bytes);
        if !records.is_empty() {
            meter.add((Metric::Fetch, None), now, millis(stats.fetch_time - before.fetch_time), 1);
        }
        let start = running.shared.clock.wall(Duration::ZERO);
        for same in marks
            .chunk_by(|one, next| one.due == next.due)
            .filter(|_| running.scenario.measures(Metric::EndToEnd))
        {
            // Skip records from before the run. Also compare run IDs, because stamps are truncated to microseconds.
            let due =
                same.first().filter(|mark| mark.run == running.shared.run || start <= mark.due);
            due.iter().for_each(|mark| {
                meter.time(Metric::EndToEnd, now, mark.due.saturating_sub(start), same.len() as u64)
            });
        }
        drop(meter);
        if running.scenario.is_checked && running.settings.consumer.read_committed {
            let mut journal = running.shared.journal.lock();
            marks
                .iter()
                .filter(|mark| mark.run == running.shared.run)
                .for_each(|mark| journal.consumed(*mark));
        }
        Ok(records)
    }

    pub(super) async fn close(self) {
        self.running.lag.fetch_sub(self.lag, Relaxed);
        if let Source::Member(member) = self.source
            && let Err(error) = member.leave().await
        {
            self.running.note_error(&error);
        }
    }

    /// Polls once. Returns whether the poll succeeded without any records.
    async fn is_idle(&mut self) -> bool {
        let polled = self.poll().await.inspect_err(|error| self.running.note_error(error));
        if polled.is_err() {
            sleep(PAUSE).await;
        }
        polled.is_ok_and(|records| records.is_empty())
    }

    /// Consumes until the producers have finished, then drains the remaining records. Before the run starts, publishes
    /// its number of assigned partitions in `assigned`.
    async fn follow(mut self, backlog: u64, held: Arc<AtomicUsize>) {
        let running = Arc::clone(&self.running);
        while !running.is_over.load(Relaxed) {
            if running.acknowledged_bytes.load(Relaxed) < backlog {
                sleep(PAUSE).await;
            } else {
                self.is_idle().await;
            }
            if running.now().is_zero() && self.has_joined() {
                held.store(either!(&self.source, it => it.positions().count()), Relaxed);
            }
        }
        let rest = async {
            while !running.is_stopped.load(Relaxed) {
                if self.is_idle().await
                    && either!(&self.source, it => it.ends().await.is_ok_and(|ends| it.is_past(&ends)))
                {
                    break;
                }
            }
        };
        let _ = timeout(running.scenario.grace, rest).await;
        let _ = timeout(CLOSE_MAX, self.close()).await;
    }
}

/// Starts the consumers of an end-to-end scenario and waits until all partitions are assigned.
pub(crate) async fn start_readers(running: &Arc<Running>) -> Result<JoinSet<()>, ClientError> {
    let Running { scenario, shared, settings, .. } = &**running;
    let (mut tasks, mut all_held) = (JoinSet::new(), Vec::new());
    let Action::Produce { readers: Some(Readers { subscriptions, consumers, backlog }), .. } =
        scenario.action
    else {
        return Ok(tasks);
    };
    let starts = scenario.topics.iter().filter_map(|topic| shared.starts.get_key_value(topic));
    let starts: Vec<_> = starts
        .flat_map(|(topic, all)| all.iter().map(|(index, at)| ((topic.clone(), *index), *at)))
        .collect();
    let own = shared.segment.range(starts.len() as u64);
    let own = starts.get(own.start as usize..own.end as usize).unwrap_or_default();
    let consumers = shared.segment.scale(consumers as u64).max(1) as usize;
    for subscription in 0..subscriptions {
        let group = scenario.group.as_ref().map(|name| {
            if subscriptions == 1 { name.clone() } else { format!("{name}-{subscription}") }
        });
        if let Some(group) = &group {
            // Fail early if this client is not authorized for the group.
            Admin::new(Client::new(settings.client.clone())).group_offsets(group).await?;
        }
        for place in 0..consumers {
            let reader = match &group {
                Some(group) => Reader::member(running, group.clone(), &scenario.topics),
                None => {
                    let mut consumer = Consumer::new(
                        Client::new(settings.client.clone()),
                        settings.consumer.clone(),
                    );
                    own.iter()
                        .skip(place)
                        .step_by(consumers)
                        .for_each(|((topic, index), at)| consumer.assign(topic, *index, *at));
                    Reader::new(running, Source::Alone(Box::new(consumer)))
                }
            };
            let held = Arc::new(AtomicUsize::new(usize::MAX));
            tasks.spawn(reader.follow(backlog, Arc::clone(&held)));
            all_held.push(held);
        }
    }
    // The setup timeout bounds this wait. With several segments, their members own some of the partitions.
    let held = || all_held.iter().fold(0_usize, |sum, held| sum.saturating_add(held.load(Relaxed)));
    while held() == usize::MAX
        || (shared.segment.is_whole() && held() != starts.len() * subscriptions)
    {
        sleep(PAUSE / 5).await;
    }
    Ok(tasks)
}
