//! A share-partition on its leader. Requests are handled under its lock; [its task](super::task) does the slow work.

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

/// One share group's view of a partition that this broker leads.
pub struct Queue {
    /// The partition.
    pub partition: Arc<Partition>,
    pub(super) key: ShareKey,
    pub(super) epoch: LeaderEpoch,
    pub(super) state: Mutex<State>,
    meters: QueueMeters,
    /// Wakes the task.
    pub(super) work: Notify,
    /// The last persisted revision, and the error that closed the share-partition, if any.
    pub(super) saved: watch::Sender<(Revision, Option<Refusal>)>,
}

pub(super) struct State {
    pub(super) phase: Phase,
    /// Fetches waiting for records to be released or for in-flight capacity.
    waiting: Vec<Weak<Wait>>,
}

pub(super) enum Phase {
    Loading,
    Serving(SharePartition),
    Closed(Refusal),
}

/// The parameters of a member's fetch from a share-partition.
#[derive(Clone, Copy, Debug)]
pub struct Order<'a> {
    /// The member.
    pub member: &'a Member,
    /// The configuration of the member's group.
    pub config: &'a ShareGroupConfig,
    /// Whether the member may receive more records than it requested.
    pub mode: Mode,
    /// Number of records requested.
    pub records: u32,
    /// Nothing is delivered until the requested record count or this many bytes are available.
    pub min_bytes: usize,
    /// Maximum number of bytes, unless the first batch is larger.
    pub max_bytes: usize,
}

/// The records delivered to a member.
#[derive(Debug, Default)]
pub struct Delivery {
    /// Complete record batches.
    pub records: RecordData,
    /// The ranges in those batches that the member has acquired.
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

    /// Wakes `wait` when more records may be deliverable.
    pub fn wake_at_change(&self, wait: &Arc<Wait>) {
        let mut state = self.state.lock();
        if state.waiting.len() == state.waiting.capacity() {
            state.waiting.retain(|wait| 0 < wait.strong_count());
        }
        state.waiting.push(Arc::downgrade(wait));
        self.partition.wake_at_change(wait);
    }

    /// Counts a fetch; returns the file range that must be read from disk before the next records can be delivered.
    pub fn begin_fetch(&self, config: &ShareGroupConfig, max_bytes: usize) -> Option<FileRange> {
        self.meters.fetched();
        let next = self.with(|core| core.wanted(&rules(config), 1))??;
        // A member acquires only a few hundred records, however many bytes it allows.
        self.partition.on_disk(next.start, max_bytes.min(READ_AHEAD_MAX))
    }

    /// Acquires the next records for a member; the result may be empty.
    ///
    /// # Errors
    /// Fails if the share-partition is closed or the log cannot be read.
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
        // If these rounds only skip records, more rounds follow once the task has persisted the skips.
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
                // A record that has been redelivered several times is acquired with fewer records than were read.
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

    /// Applies a member's acknowledgements; they take effect once the returned revision is [persisted](Self::stored).
    ///
    /// # Errors
    /// Fails if the member has not acquired the records or the share-partition is closed.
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

    /// Waits until the state is loaded or the share-partition is closed.
    pub async fn loaded(&self) {
        let mut changes = self.saved.subscribe();
        while matches!(self.state.lock().phase, Phase::Loading) && changes.changed().await.is_ok() {
        }
    }

    /// The delivered records that are not yet complete, and the member that holds the oldest one.
    ///
    /// # Errors
    /// Fails if the share-partition is closed.
    pub fn pending(&self) -> Result<(Vec<Acquired>, Option<Member>), Refusal> {
        let mut state = self.state.lock();
        let Some(core) = state.serving()? else { return Ok(Default::default()) };
        let holder = core.pending().next().and_then(|(_, holder)| holder.cloned());
        Ok((core.pending().map(|(records, _)| records).collect(), holder))
    }

    /// Releases or rejects records on behalf of an administrator; takes effect once the returned revision is
    /// [persisted](Self::stored).
    ///
    /// # Errors
    /// Fails if the records are not in flight or the share-partition is closed.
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

    /// Waits until the share coordinator has persisted `revision`.
    ///
    /// # Errors
    /// Fails if the share-partition is closed first.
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

/// Maximum number of log reads per delivery; bounds how long the lock is held.
const ROUNDS_MAX: usize = 8;
/// Maximum bytes read ahead into the page cache for a lagging member, unless the log itself reads more.
const READ_AHEAD_MAX: usize = 1 << 20;
