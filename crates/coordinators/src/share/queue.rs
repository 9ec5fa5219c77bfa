//! One share-partition at its leader. Requests are handled under its lock; its task reads its state, writes the changes
//! and lets locks expire.
//!
//! One write is under way at a time, and the next has all that has changed meanwhile, so members share their commits.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::{Arc, Weak};

use ottla_codec::RecordData;
use ottla_config::{ShareGroupConfig, ShareStart};
use ottla_log::ReadBuffers;
use ottla_partitions::{Partition, Reach, Refusal, Seek, Wait};
use ottla_share::{
    Ack, Acquired, Ask, Member, Mode, Revision, Rules, ShareKey, SharePartition, StateEpoch,
    Stored, Update,
};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, Offset};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::Queues;
use super::store::{PAUSE_MAX, PAUSE_MIN, passes};
use crate::error_code::{share_refusal, told_to_members};

/// One partition that this broker leads, as one share group reads it.
pub struct Queue {
    /// The partition.
    pub partition: Arc<Partition>,
    pub(super) key: ShareKey,
    pub(super) epoch: LeaderEpoch,
    state: Mutex<State>,
    /// Wakes the task.
    work: Notify,
    /// What is stored, and why no more will be.
    saved: watch::Sender<(Revision, Option<Refusal>)>,
}

struct State {
    phase: Phase,
    /// Fetches that wait for records to come back, or for room.
    waiting: Vec<Weak<Wait>>,
}

enum Phase {
    Loading,
    Serving(SharePartition),
    Closed(Refusal),
}

/// What a member asks of a queue.
#[derive(Clone, Copy, Debug)]
pub struct Order<'a> {
    /// The member.
    pub member: &'a Member,
    /// The settings of its group.
    pub config: &'a ShareGroupConfig,
    /// Whether it may get more records than it asks for.
    pub mode: Mode,
    /// How many it asks for.
    pub records: u32,
    /// It gets nothing while there are fewer records and fewer bytes than this.
    pub min_bytes: usize,
    /// Most bytes, unless the first batch has more.
    pub max_bytes: usize,
}

/// What a member gets.
#[derive(Debug, Default)]
pub struct Delivery {
    /// Whole batches.
    pub records: RecordData,
    /// The records among them that are locked for it.
    pub acquired: Vec<Acquired>,
}

impl State {
    fn serving(&mut self) -> Result<Option<&mut SharePartition>, Refusal> {
        match &mut self.phase {
            Phase::Loading => Ok(None),
            Phase::Serving(core) => Ok(Some(core)),
            Phase::Closed(why) => Err(why.clone()),
        }
    }

    fn wake(&mut self) {
        self.waiting.drain(..).filter_map(|wait| wait.upgrade()).for_each(|wait| wait.event());
    }
}

impl Queue {
    pub(super) fn start(
        queues: &Arc<Queues>,
        key: ShareKey,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Arc<Self> {
        let state = Mutex::new(State { phase: Phase::Loading, waiting: Vec::new() });
        let queue = Arc::new(Self {
            partition,
            key,
            epoch,
            state,
            work: Notify::new(),
            saved: watch::Sender::default(),
        });
        let task = Task { queues: queues.clone(), queue: queue.clone() };
        tokio::spawn(async move {
            let Err(why) = task.run().await;
            task.queues.drop_queue(&task.queue, why);
        });
        queue
    }

    /// Wakes `wait` when there may be more to deliver.
    pub fn wake_at_change(&self, wait: &Arc<Wait>) {
        let mut state = self.state.lock();
        if state.waiting.len() == state.waiting.capacity() {
            state.waiting.retain(|wait| 0 < wait.strong_count());
        }
        state.waiting.push(Arc::downgrade(wait));
        self.partition.wake_at_change(wait);
    }

    /// Locks the next records for a member; there may be none.
    ///
    /// # Errors
    /// The queue is closed, or the log cannot be read.
    pub fn deliver(
        &self,
        now: MonoTime,
        order: &Order<'_>,
        buffers: &Arc<ReadBuffers>,
    ) -> Result<Delivery, Refusal> {
        let mut state = self.state.lock();
        let Some(core) = state.serving()? else { return Ok(Delivery::default()) };
        let (rules, before) = (rules(order.config), (core.poll_timeout(), core.has_unsaved()));
        let read = |wanted| {
            self.partition.read_stretch(wanted, order.max_bytes, reach(order.config), buffers)
        };
        let mut delivery = Delivery::default();
        // Further rounds follow when the task has stored that these have passed over records.
        for _ in 0..ROUNDS_MAX {
            let Some(wanted) = core.wanted(&rules, order.records) else { break };
            let stretch = read(wanted.clone())?;
            core.log_starts_at(stretch.log_start);
            stretch.absent.iter().for_each(|absent| core.pass_over(absent.clone()));
            let is_short = stretch.end < wanted.end && stretch.records.len() < order.min_bytes;
            if !is_short && !stretch.records.is_empty() {
                delivery.acquired = core.acquire(
                    now,
                    &rules,
                    order.member,
                    order.mode,
                    wanted.clone(),
                    stretch.end,
                );
            }
            if let Some((first, last)) = delivery.acquired.first().zip(delivery.acquired.last()) {
                // After several deliveries a record comes with fewer others than were read.
                let is_less = last.offsets.end < stretch.end.min(wanted.end);
                let less =
                    is_less.then(|| read(first.offsets.start..last.offsets.end).ok()).flatten();
                delivery.records =
                    less.filter(|less| last.offsets.end <= less.end).unwrap_or(stretch).records;
                break;
            }
            if stretch.absent.is_empty() && stretch.log_start <= wanted.start {
                break;
            }
        }
        if before != (core.poll_timeout(), core.has_unsaved()) {
            self.work.notify_one();
        }
        Ok(delivery)
    }

    /// Takes a member's acknowledgements; they count when the revision is [stored](Self::stored).
    ///
    /// # Errors
    /// The member does not hold the records, or the queue is closed.
    pub fn acknowledge(
        &self,
        now: MonoTime,
        config: &ShareGroupConfig,
        member: &Member,
        acks: &[(Range<Offset>, Ack)],
    ) -> Result<Revision, Refusal> {
        let (mut state, rules) = (self.state.lock(), rules(config));
        let core =
            state.serving()?.ok_or_else(|| share_refusal(ottla_share::ShareError::NotHeld))?;
        let was_full = !core.has_room(&rules);
        let revision = core.acknowledge(now, &rules, member, acks).map_err(share_refusal)?;
        if was_full && core.has_room(&rules) {
            state.wake();
        }
        self.work.notify_one();
        Ok(revision)
    }

    /// Waits until the share coordinator has this revision.
    ///
    /// # Errors
    /// The queue was closed before.
    pub async fn stored(&self, revision: Revision) -> Result<(), Refusal> {
        let mut saved = self.saved.subscribe();
        let seen = saved.wait_for(|(saved, why)| revision <= *saved || why.is_some()).await;
        seen.ok()
            .filter(|seen| seen.0 < revision)
            .and_then(|seen| seen.1.clone())
            .map_or(Ok(()), Err)
    }

    pub(super) fn release_all(
        &self,
        config: &ShareGroupConfig,
        member: &Member,
    ) -> Option<Revision> {
        let revision = self.with(|core| core.release_all(&rules(config), member));
        self.work.notify_one();
        revision
    }

    pub(super) fn is_idle(&self) -> bool {
        self.with(|core| core.is_idle()).unwrap_or(true)
    }

    pub(super) fn close(&self, why: Refusal) {
        let mut state = self.state.lock();
        if state.serving().is_ok() {
            state.phase = Phase::Closed(why.clone());
            state.wake();
            self.saved.send_modify(|saved| saved.1 = Some(why));
            self.work.notify_one();
        }
    }

    fn with<T>(&self, change: impl FnOnce(&mut SharePartition) -> T) -> Option<T> {
        self.state.lock().serving().ok().flatten().map(change)
    }
}

struct Task {
    queues: Arc<Queues>,
    queue: Arc<Queue>,
}

impl Task {
    /// Runs until the queue must be dropped.
    async fn run(&self) -> Result<Infallible, Refusal> {
        let (queue, clock) = (&self.queue, self.queues.replicas.node.clock);
        let epoch = self.load().await?;
        loop {
            let rules = rules(&self.queues.config(&queue.key.group));
            let (unsaved, expiry) = {
                let mut state = queue.state.lock();
                let core = state.serving()?.ok_or(ErrorCode::NotLeaderOrFollower)?;
                core.handle_timeout(clock.now(), &rules);
                (core.unsaved(), core.poll_timeout())
            };
            if let Some((revision, update)) = unsaved {
                self.call(Ask::Write(Some(epoch), Some(queue.epoch), update)).await?;
                queue.with(|core| core.saved(revision));
                queue.saved.send_modify(|saved| saved.0 = revision);
                self.wake_if_deliverable(&rules);
            } else if self.queues.drop_if_unused(queue) {
                return Err(ErrorCode::NotLeaderOrFollower.into());
            } else if let Some(expiry) = expiry {
                let _ = timeout(clock.until(expiry), queue.work.notified()).await;
            } else {
                queue.work.notified().await;
            }
        }
    }

    fn wake_if_deliverable(&self, rules: &Rules) {
        let mut state = self.queue.state.lock();
        let next = state.serving().ok().flatten().and_then(|core| core.wanted(rules, 1));
        if next.is_some_and(|next| next.start < self.queue.partition.high_watermark()) {
            state.wake();
        }
    }

    async fn load(&self) -> Result<StateEpoch, Refusal> {
        let queue = &self.queue;
        let Stored { state_epoch, records, .. } = self.call(Ask::Read(Some(queue.epoch))).await?;
        let start = match records.start {
            Some(start) => start,
            None => {
                // Stored before the first delivery: a later leader would choose a later end of the log.
                let start = self.first_offset().await?;
                let update = Update { start: Some(start), complete: Some(0), batches: Vec::new() };
                self.call(Ask::Write(Some(state_epoch), Some(queue.epoch), update)).await?;
                start
            }
        };
        let mut state = queue.state.lock();
        state.serving()?;
        state.phase = Phase::Serving(SharePartition::new(start, &records.batches));
        state.wake();
        Ok(state_epoch)
    }

    async fn first_offset(&self) -> Result<Offset, Refusal> {
        let config = self.queues.config(&self.queue.key.group);
        let seek = match config.start {
            ShareStart::Earliest => Seek::Earliest,
            ShareStart::Latest => Seek::Latest,
            ShareStart::Ago(age) => {
                let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                Seek::Timestamp(
                    self.queues.replicas.node.clock.wall().as_millis().saturating_sub(age).max(0),
                )
            }
        };
        let find = |seek| {
            Ok(self.queue.partition.seek(seek, reach(&config), -1)?.and_then(|it| it.offset))
        };
        loop {
            match find(seek)
                .and_then(|found| found.map_or_else(|| find(Seek::Latest), |at| Ok(Some(at))))
            {
                // A new leader does not know the high watermark yet.
                Err(ErrorCode::OffsetNotAvailable) => self.pause(PAUSE_MAX).await?,
                found => return Ok(found?.unwrap_or_default()),
            }
        }
    }

    /// Asks the share coordinator until it agrees or refuses for good.
    async fn call(&self, ask: Ask) -> Result<Stored, Refusal> {
        let (key, mut pause) = (&self.queue.key, PAUSE_MIN);
        loop {
            match self.queues.store.call(key, ask.clone()).await {
                Ok(stored) => return Ok(stored),
                Err(refusal) if passes(&refusal) => self.pause(pause).await?,
                Err(refusal) => {
                    tracing::debug!(%key, code = %refusal.code, "the share coordinator refuses");
                    return Err(told_to_members(&refusal));
                }
            }
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    async fn pause(&self, time: std::time::Duration) -> Result<(), Refusal> {
        sleep(time).await;
        self.queues.drop_if_unused(&self.queue);
        self.queue.state.lock().serving().map(drop)
    }
}

fn rules(config: &ShareGroupConfig) -> Rules {
    let mut rules = Rules::default();
    (rules.lock, rules.renews) = (config.lock, config.renews);
    (rules.deliveries_max, rules.in_flight_max) = (config.deliveries_max, config.in_flight_max);
    rules
}

fn reach(config: &ShareGroupConfig) -> Reach {
    if config.read_committed { Reach::LastStable } else { Reach::HighWatermark }
}

/// Reads of the log for one delivery, which bounds how long the lock is held.
const ROUNDS_MAX: usize = 8;
