//! One share-partition at its leader. Requests are handled under its lock; [its task](super::task) does what takes time.

use std::ops::Range;
use std::sync::{Arc, Weak};

use ottla_codec::{FileRange, RecordData};
use ottla_config::ShareGroupConfig;
use ottla_log::ReadBuffers;
use ottla_partitions::{Partition, Reach, Refusal, Wait};
use ottla_share::{
    Ack, Acquired, Member, Mode, Revision, Rules, ShareError, ShareKey, SharePartition,
};
use ottla_types::{LeaderEpoch, MonoTime, Offset};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::meters::QueueMeters;
use super::{Queues, task};
use crate::error_code::share_refusal;

/// One partition that this broker leads, as one share group reads it.
pub struct Queue {
    /// The partition.
    pub partition: Arc<Partition>,
    pub(super) key: ShareKey,
    pub(super) epoch: LeaderEpoch,
    pub(super) state: Mutex<State>,
    meters: QueueMeters,
    /// Wakes the task.
    pub(super) work: Notify,
    /// What is stored, and why no more will be.
    pub(super) saved: watch::Sender<(Revision, Option<Refusal>)>,
}

pub(super) struct State {
    pub(super) phase: Phase,
    /// Fetches that wait for records to come back, or for room.
    waiting: Vec<Weak<Wait>>,
}

pub(super) enum Phase {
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
    pub(super) fn serving(&mut self) -> Result<Option<&mut SharePartition>, Refusal> {
        match &mut self.phase {
            Phase::Loading => Ok(None),
            Phase::Serving(core) => Ok(Some(core)),
            Phase::Closed(why) => Err(why.clone()),
        }
    }

    pub(super) fn wake(&mut self) {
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
            meters: QueueMeters::new(&queues.replicas.node.metrics, Some(partition.topic())),
            partition,
            key,
            epoch,
            state,
            work: Notify::new(),
            saved: watch::Sender::default(),
        });
        tokio::spawn(task::run(queues.clone(), queue.clone()));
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

    /// Counts a fetch; returns what the disk must read before the next records can be delivered.
    pub fn begin_fetch(&self, config: &ShareGroupConfig, max_bytes: usize) -> Option<FileRange> {
        self.meters.fetched();
        let next = self.with(|core| core.wanted(&rules(config), 1))??;
        // A member takes some hundred records, whatever number of bytes it allows.
        self.partition.on_disk(next.start, max_bytes.min(READ_AHEAD_MAX))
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
        let core = state.serving()?.ok_or_else(|| share_refusal(ShareError::NotHeld))?;
        let was_full = !core.has_room(&rules);
        let taken = core.acknowledge(now, &rules, member, acks);
        self.meters.acknowledged(if taken.is_ok() { acks } else { &[] });
        let revision = taken.map_err(share_refusal)?;
        if was_full && core.has_room(&rules) {
            state.wake();
        }
        self.work.notify_one();
        Ok(revision)
    }

    /// Waits until the state is read, or the queue is closed.
    pub async fn loaded(&self) {
        let mut changes = self.saved.subscribe();
        while matches!(self.state.lock().phase, Phase::Loading) && changes.changed().await.is_ok() {
        }
    }

    /// The records that were delivered and are not done, and the member that holds the oldest.
    ///
    /// # Errors
    /// The queue is closed.
    pub fn pending(&self) -> Result<(Vec<Acquired>, Option<Member>), Refusal> {
        let mut state = self.state.lock();
        let Some(core) = state.serving()? else { return Ok(Default::default()) };
        let holder = core.pending().next().and_then(|(_, holder)| holder.cloned());
        Ok((core.pending().map(|(records, _)| records).collect(), holder))
    }

    /// Frees or rejects records for an administrator; that counts when the revision is [stored](Self::stored).
    ///
    /// # Errors
    /// They are not in flight, or the queue is closed.
    pub fn overrule(
        &self,
        config: &ShareGroupConfig,
        offsets: Range<Offset>,
        rejects: bool,
    ) -> Result<Revision, Refusal> {
        let mut state = self.state.lock();
        let core = state.serving()?.ok_or_else(|| share_refusal(ShareError::NotInFlight))?;
        self.work.notify_one();
        core.overrule(&rules(config), offsets, rejects).map_err(share_refusal)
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

    pub(super) fn with<T>(&self, change: impl FnOnce(&mut SharePartition) -> T) -> Option<T> {
        self.state.lock().serving().ok().flatten().map(change)
    }
}

pub(super) fn rules(config: &ShareGroupConfig) -> Rules {
    let mut rules = Rules::default();
    (rules.lock, rules.renews) = (config.lock, config.renews);
    (rules.deliveries_max, rules.in_flight_max) = (config.deliveries_max, config.in_flight_max);
    rules.dead_letters = config.has_dead_letters;
    rules
}

pub(super) fn reach(config: &ShareGroupConfig) -> Reach {
    if config.read_committed { Reach::LastStable } else { Reach::HighWatermark }
}

/// Reads of the log for one delivery, which bounds how long the lock is held.
const ROUNDS_MAX: usize = 8;
/// Bytes that are read into the page cache for a member that is far behind, unless the log reads more by itself.
const READ_AHEAD_MAX: usize = 1 << 20;
