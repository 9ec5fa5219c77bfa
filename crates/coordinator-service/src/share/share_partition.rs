//! A share-partition on its leader. Requests are handled under its lock; [its task](super::task) persists the state.

use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ottla_codec::{FileRange, RecordData};
use ottla_config::ShareGroupConfig;
use ottla_log::ReadBuffers;
use ottla_partitions::{FetchIsolation, Partition, Rejection, RequestWaiter};
use ottla_share::{
    Ack, AcquireMode, AcquiredRange, Member, Revision, ShareError, ShareKey, SharePartition,
    SharePartitionConfig,
};
use ottla_sys::threads::Mutex;
use ottla_types::{LeaderEpoch, MonoTime, Offset};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::meters::{ShareGroupMeters, SharePartitionMeters};
use super::{SharePartitionManager, task};
use crate::error_code::share_rejection;

/// Makes an offset lookup skip its check of the leader epoch.
pub(super) const ANY_LEADER_EPOCH: i32 = -1;

/// One share group's view of a partition that this broker leads.
pub struct SharePartitionHandle {
    /// The partition.
    pub partition: Arc<Partition>,
    pub(super) key: ShareKey,
    pub(super) epoch: LeaderEpoch,
    pub(super) state: Mutex<State>,
    meters: SharePartitionMeters,
    pub(super) group_meters: OnceLock<ShareGroupMeters>,
    /// Wakes the share-partition's background task.
    pub(super) wakeup: Notify,
    /// The last persisted revision, and the error that closed the share-partition, if any.
    pub(super) persisted: watch::Sender<(Revision, Option<Rejection>)>,
}

pub(super) struct State {
    pub(super) phase: Phase,
    /// Fetches waiting for records to be released or for in-flight capacity.
    waiters: Vec<Weak<RequestWaiter>>,
    /// Callers waiting for the task to compare the cached state with the share coordinator's.
    pub(super) revalidations: Vec<oneshot::Sender<()>>,
    last_fetch: Instant,
}

pub(super) enum Phase {
    Loading,
    Active(SharePartition),
    Closed(Rejection),
}

/// The parameters of a member's fetch from a share-partition.
#[derive(Clone, Copy, Debug)]
pub struct AcquireRequest<'a> {
    /// The member.
    pub member: &'a Member,
    /// The configuration of the member's group.
    pub config: &'a ShareGroupConfig,
    /// Whether the member may receive more records than it requested.
    pub mode: AcquireMode,
    /// Number of records requested.
    pub max_records: u32,
    /// Minimum number of bytes to deliver; ignored once the requested number of records is available.
    pub min_bytes: usize,
    /// Maximum number of bytes, unless the first batch is larger.
    pub max_bytes: usize,
}

/// The records delivered to a member.
#[derive(Debug, Default)]
pub struct Delivery {
    /// Whole record batches, which may include records that the member has not acquired.
    pub records: RecordData,
    /// The ranges in those batches that the member has acquired.
    pub acquired: Vec<AcquiredRange>,
}

/// A pending comparison of a share-partition's cached state with the share coordinator's.
pub struct Revalidation {
    done: oneshot::Receiver<()>,
    deadline: Instant,
}

impl Revalidation {
    /// Waits until the state is confirmed or unloaded. An unavailable coordinator delays the caller only briefly.
    pub async fn wait(self) {
        let _ = tokio::time::timeout_at(self.deadline, self.done).await;
    }
}

impl State {
    pub(super) fn active_partition(&mut self) -> Result<Option<&mut SharePartition>, Rejection> {
        match &mut self.phase {
            Phase::Loading => Ok(None),
            Phase::Active(core) => Ok(Some(core)),
            Phase::Closed(reason) => Err(reason.clone()),
        }
    }

    pub(super) fn wake_waiters(&mut self) {
        self.waiters.drain(..).filter_map(|wait| wait.upgrade()).for_each(|wait| wait.count_down());
    }
}

impl SharePartitionHandle {
    pub(super) fn start(
        manager: &Arc<SharePartitionManager>,
        key: ShareKey,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Arc<Self> {
        let state = Mutex::new(State {
            phase: Phase::Loading,
            waiters: Vec::new(),
            revalidations: Vec::new(),
            last_fetch: Instant::now(),
        });

        let handle = Arc::new(Self {
            meters: SharePartitionMeters::new(
                &manager.replicas.node.metrics,
                Some(partition.topic()),
            ),
            partition,
            key,
            epoch,
            state,
            wakeup: Notify::new(),
            group_meters: OnceLock::new(),
            persisted: watch::Sender::default(),
        });

        tokio::spawn(ottla_sys::essential::task(
            "share-partition",
            task::run(manager.clone(), handle.clone()),
        ));
        handle
    }

    /// Starts a revalidation if the group may have been empty since the last fetch, so that its offsets may have been
    /// reset: the partition is new to the member's session, or fetches have paused.
    pub fn revalidate_for_fetch(&self, is_new_to_session: bool) -> Option<Revalidation> {
        let previous = std::mem::replace(&mut self.state.lock().last_fetch, Instant::now());
        (is_new_to_session || previous.elapsed() >= FETCH_PAUSE).then(|| self.revalidate())?
    }

    /// Asks the task to unload the share-partition if its state was reset or deleted; `None` if no state is cached.
    pub(super) fn revalidate(&self) -> Option<Revalidation> {
        let mut state = self.state.lock();
        state.active_partition().ok()??;
        let (sender, done) = oneshot::channel();
        state.revalidations.retain(|it| !it.is_closed());
        state.revalidations.push(sender);
        self.wakeup.notify_one();
        Some(Revalidation { done, deadline: Instant::now() + REVALIDATION_TIMEOUT })
    }

    /// Whether the share-partition is loaded and its in-flight limit allows a delivery.
    pub fn is_acquirable(&self, config: &ShareGroupConfig) -> bool {
        let rules = share_partition_config(config);
        self.with_active_partition(|core| core.range_to_read(&rules, 1)).flatten().is_some()
    }

    /// The meters that are labelled with the group; `None` until the state is loaded.
    pub fn group_meters(&self) -> Option<&ShareGroupMeters> {
        self.group_meters.get()
    }

    /// Wakes `wait` when more records may be deliverable.
    pub fn wake_on_change(&self, wait: &Arc<RequestWaiter>) {
        let mut state = self.state.lock();
        if state.waiters.len() == state.waiters.capacity() {
            state.waiters.retain(|wait| wait.strong_count() > 0);
        }
        state.waiters.push(Arc::downgrade(wait));
        self.partition.wake_on_next_change(wait);
    }

    /// Records a fetch in the metrics. Returns the file range, if any, that must be loaded into the page cache before
    /// the next records can be delivered.
    pub fn begin_fetch(&self, config: &ShareGroupConfig, max_bytes: usize) -> Option<FileRange> {
        self.meters.record_fetch();
        let next = self.with_active_partition(|core| {
            core.range_to_read(&share_partition_config(config), 1)
        })??;
        // Limit the read-ahead: a member typically acquires only a few hundred records, even if `max_bytes` is large.
        self.partition.uncached_range(next.start, max_bytes.min(MAX_READ_AHEAD))
    }

    /// Acquires the next records for a member; the result may be empty.
    ///
    /// # Errors
    /// Fails if the share-partition is closed or the log cannot be read.
    pub fn deliver(
        &self,
        now: MonoTime,
        request: &AcquireRequest<'_>,
        buffers: &Arc<ReadBuffers>,
    ) -> Result<Delivery, Rejection> {
        let mut state = self.state.lock();
        let Some(core) = state.active_partition()? else { return Ok(Delivery::default()) };
        let rules = share_partition_config(request.config);
        let timeout_before = core.poll_timeout();
        let had_unsaved = core.has_unsaved();

        let locked_at = Instant::now();
        let delivery = self.read_and_acquire(core, now, &rules, request, buffers)?;

        // The background task expires locks and persists changes.
        if core.poll_timeout() != timeout_before || core.has_unsaved() != had_unsaved {
            self.wakeup.notify_one();
        }
        if let Some(meters) = self.group_meters() {
            meters.record_delivery(locked_at, &delivery.acquired);
        }
        Ok(delivery)
    }

    /// Reads the next deliverable offsets from the log, and acquires them.
    ///
    /// A round that finds only undeliverable offsets skips them and reads again. If all rounds do, the delivery is
    /// empty; the background task wakes the fetch once it has persisted the skipped offsets.
    fn read_and_acquire(
        &self,
        core: &mut SharePartition,
        now: MonoTime,
        rules: &SharePartitionConfig,
        request: &AcquireRequest<'_>,
        buffers: &Arc<ReadBuffers>,
    ) -> Result<Delivery, Rejection> {
        let isolation = fetch_isolation(request.config);
        let read =
            |range| self.partition.read_offset_range(range, request.max_bytes, isolation, buffers);

        for _ in 0..MAX_READ_ROUNDS {
            let Some(range) = core.range_to_read(rules, request.max_records) else { break };
            let slice = read(range.clone())?;
            core.advance_to_log_start(slice.log_start);
            for absent in &slice.absent {
                core.archive_undeliverable(absent.clone());
            }

            let awaits_min_bytes = slice.end < range.end && slice.records.len() < request.min_bytes;
            let acquired = if awaits_min_bytes || slice.records.is_empty() {
                Vec::new()
            } else {
                core.acquire(now, rules, request.member, request.mode, range.clone(), slice.end)
            };

            let (Some(first), Some(last)) = (acquired.first(), acquired.last()) else {
                let has_skipped_offsets = !slice.absent.is_empty() || slice.log_start > range.start;
                if has_skipped_offsets {
                    continue;
                }
                break;
            };

            // `acquire` may take fewer records than were read, if they have been redelivered repeatedly. In that
            // case, reread only the batches that contain the acquired records.
            let has_acquired_fewer = last.offsets.end < slice.end.min(range.end);
            if has_acquired_fewer
                && let Ok(reread) = read(first.offsets.start..last.offsets.end)
                && reread.end >= last.offsets.end
            {
                return Ok(Delivery { records: reread.records, acquired });
            }
            return Ok(Delivery { records: slice.records, acquired });
        }

        Ok(Delivery::default())
    }

    /// Applies a member's acknowledgements; they take effect once the returned revision is
    /// [persisted](Self::wait_until_persisted).
    ///
    /// # Errors
    /// Fails if the member has not acquired the records or the share-partition is closed.
    pub fn acknowledge(
        &self,
        now: MonoTime,
        config: &ShareGroupConfig,
        member: &Member,
        acks: &[(Range<Offset>, Ack)],
    ) -> Result<Revision, Rejection> {
        let mut state = self.state.lock();
        let rules = share_partition_config(config);
        let core = state.active_partition()?.ok_or_else(|| share_rejection(ShareError::NotHeld))?;

        let was_full = !core.has_room(&rules);
        let result = core.acknowledge(now, &rules, member, acks);
        self.meters.record_acknowledge(if result.is_ok() { acks } else { &[] });
        let revision = result.map_err(share_rejection)?;

        if was_full && core.has_room(&rules) {
            state.wake_waiters();
        }
        self.wakeup.notify_one();
        Ok(revision)
    }

    /// Waits until the state is loaded or the share-partition is closed.
    pub async fn wait_until_loaded(&self) {
        let mut changes = self.persisted.subscribe();
        while matches!(self.state.lock().phase, Phase::Loading) && changes.changed().await.is_ok() {
        }
    }

    /// The delivered records that are not yet complete, and the member that holds the oldest one.
    ///
    /// # Errors
    /// Fails if the share-partition is closed.
    pub fn pending_records(&self) -> Result<(Vec<AcquiredRange>, Option<Member>), Rejection> {
        let mut state = self.state.lock();
        let Some(core) = state.active_partition()? else { return Ok(Default::default()) };
        let holder = core.unacknowledged_ranges().next().and_then(|(_, holder)| holder.cloned());
        Ok((core.unacknowledged_ranges().map(|(records, _)| records).collect(), holder))
    }

    /// Releases or rejects records on behalf of an administrator; takes effect once the returned revision is
    /// [persisted](Self::wait_until_persisted).
    ///
    /// # Errors
    /// Fails if the records are not in flight or the share-partition is closed.
    pub fn admin_acknowledge(
        &self,
        config: &ShareGroupConfig,
        offsets: Range<Offset>,
        reject: bool,
    ) -> Result<Revision, Rejection> {
        let mut state = self.state.lock();
        let core =
            state.active_partition()?.ok_or_else(|| share_rejection(ShareError::NotInFlight))?;
        self.wakeup.notify_one();
        core.admin_acknowledge(&share_partition_config(config), offsets, reject)
            .map_err(share_rejection)
    }

    /// Waits until the share coordinator has persisted `revision`.
    ///
    /// # Errors
    /// Fails if the share-partition is closed first.
    pub async fn wait_until_persisted(&self, revision: Revision) -> Result<(), Rejection> {
        let mut persisted = self.persisted.subscribe();
        let seen = persisted
            .wait_for(|(persisted, reason)| revision <= *persisted || reason.is_some())
            .await;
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
        let revision = self.with_active_partition(|core| {
            core.release_all(&share_partition_config(config), member)
        });
        self.wakeup.notify_one();
        revision
    }

    pub(super) fn is_idle(&self) -> bool {
        self.with_active_partition(|core| core.is_idle()).unwrap_or(true)
    }

    pub(super) fn close(&self, reason: Rejection) {
        let mut state = self.state.lock();
        if state.active_partition().is_ok() {
            state.phase = Phase::Closed(reason.clone());
            state.revalidations.clear();
            state.wake_waiters();
            self.persisted.send_modify(|persisted| persisted.1 = Some(reason));
            self.wakeup.notify_one();
        }
    }

    pub(super) fn with_active_partition<T>(
        &self,
        change: impl FnOnce(&mut SharePartition) -> T,
    ) -> Option<T> {
        self.state.lock().active_partition().ok().flatten().map(change)
    }
}

pub(super) fn share_partition_config(config: &ShareGroupConfig) -> SharePartitionConfig {
    let mut rules = SharePartitionConfig::default();
    rules.lock = config.lock;
    rules.renews = config.renews;
    rules.deliveries_max = config.deliveries_max;
    rules.in_flight_max = config.in_flight_max;
    rules.dead_letters = config.has_dead_letters;
    rules
}

pub(super) fn fetch_isolation(config: &ShareGroupConfig) -> FetchIsolation {
    if config.read_committed { FetchIsolation::LastStable } else { FetchIsolation::HighWatermark }
}

/// Twice the default `fetch.max.wait.ms`, so that an idle member's long polls do not count as pauses.
const FETCH_PAUSE: Duration = Duration::from_secs(1);
const REVALIDATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of log reads per delivery; bounds how long the lock is held.
const MAX_READ_ROUNDS: usize = 8;
/// Upper bound on the bytes that a fetch asks to load into the page cache for a lagging member.
const MAX_READ_AHEAD: usize = 1 << 20;
