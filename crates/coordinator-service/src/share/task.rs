//! A share-partition's background task: loads its state, persists changes, expires acquisition locks and writes dead
//! letters.
//!
//! Only one write is in flight at a time. The next write includes everything that changed in the meantime, so one
//! commit covers several members' changes.
//!
//! Nothing notifies a partition leader when a group's offsets are reset or deleted, and a consumer that has left the
//! group may keep its share session open. The task therefore revalidates the state, periodically and on request.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::ShareAutoOffsetReset;
use ottla_partitions::{FetchIsolation, OffsetSpec, PendingCommits, Rejection};
use ottla_share::{
    DeliveryState, PersistedState, Revision, SharePartition, SharePartitionConfig, StateEpoch,
    StateRequest, Update,
};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, Offset};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::share_partition::{ANY_LEADER_EPOCH, Phase, fetch_isolation, share_partition_config};
use super::store::{MAX_BACKOFF, MIN_BACKOFF, is_retriable};
use super::{SharePartitionHandle, SharePartitionManager, dead_letters};
use crate::error_code::member_rejection;

pub(super) const REVALIDATION_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the share-partition is unloaded.
pub(super) async fn run(manager: Arc<SharePartitionManager>, handle: Arc<SharePartitionHandle>) {
    let task = SharePartitionTask { manager, handle, dead_letters_ready: Notify::new() };
    let reason = match task.load().await {
        Err(reason) => reason,
        // Run both concurrently, so that an unavailable dead-letter topic does not block acknowledgements.
        Ok(stored) => tokio::select! {
            Err(reason) = task.persist_changes(stored) => reason,
            Err(reason) = task.write_dead_letters() => reason,
        },
    };
    task.manager.unload(&task.handle, reason);
}

struct SharePartitionTask {
    manager: Arc<SharePartitionManager>,
    handle: Arc<SharePartitionHandle>,
    /// Notified when dead letters may be pending.
    dead_letters_ready: Notify,
}

/// The work that a share-partition has for its task.
struct Backlog {
    /// The changes that the coordinator has not confirmed.
    unsaved: Option<(Revision, Update)>,
    /// When the next acquisition lock expires.
    next_expiry: Option<MonoTime>,
}

/// What the share coordinator holds, unless something other than this task has changed the state.
struct ExpectedState {
    epoch: StateEpoch,
    start: Offset,
    /// The end of the last state batch.
    end: Offset,
}

impl ExpectedState {
    fn apply(&mut self, update: &Update) {
        self.start = self.start.max(update.start.unwrap_or_default());
        self.end = update.batches.iter().map(|it| it.offsets.end).fold(self.end, Offset::max);
    }

    /// The epoch alone is not enough: a group that is deleted and recreated reuses its epochs.
    fn matches(&self, stored: &PersistedState) -> bool {
        (stored.state_epoch, stored.records.start) == (self.epoch, Some(self.start))
            && (self.end <= self.start || !stored.records.batches.is_empty())
    }
}

impl SharePartitionTask {
    /// Persists changes and expires acquisition locks, until the share-partition must be unloaded.
    async fn persist_changes(&self, mut stored: ExpectedState) -> Result<Infallible, Rejection> {
        let handle = &self.handle;
        let clock = self.manager.replicas.node.clock;
        let mut revalidate_at = clock.now().after(REVALIDATION_INTERVAL);
        loop {
            let waiting = std::mem::take(&mut handle.state.lock().revalidations);
            if !waiting.is_empty() || revalidate_at <= clock.now() {
                self.unload_if_stale(&stored).await;
                revalidate_at = clock.now().after(REVALIDATION_INTERVAL);
            }
            // Dropping the senders wakes the callers.
            drop(waiting);

            let rules = share_partition_config(&self.manager.config(&handle.key.group));
            let Backlog { unsaved, next_expiry } = self.expire_locks(&rules)?;

            if let Some((revision, update)) = unsaved {
                stored.apply(&update);
                self.persist(stored.epoch, revision, update).await?;
                self.wake_if_deliverable(&rules);
            } else if self.manager.unload_if_unused(handle) {
                return Err(ErrorCode::NotLeaderOrFollower.into());
            } else {
                let deadline =
                    next_expiry.map_or(revalidate_at, |expiry| expiry.min(revalidate_at));
                let _ = timeout(clock.time_until(deadline), handle.wakeup.notified()).await;
            }
        }
    }

    /// Expires the acquisition locks that are due, and returns the remaining work.
    fn expire_locks(&self, rules: &SharePartitionConfig) -> Result<Backlog, Rejection> {
        let mut state = self.handle.state.lock();
        let core = state.active_partition()?.ok_or(ErrorCode::NotLeaderOrFollower)?;
        let expired = core.handle_timeout(self.manager.replicas.node.clock.now(), rules);
        let backlog = Backlog { unsaved: core.unsaved_update(), next_expiry: core.poll_timeout() };
        drop(state);

        if let Some(meters) = self.handle.group_meters() {
            meters.expired_locks.mark(expired);
        }
        Ok(backlog)
    }

    /// Writes `update` to the share coordinator, and wakes the tasks that wait for `revision`.
    async fn persist(
        &self,
        epoch: StateEpoch,
        revision: Revision,
        update: Update,
    ) -> Result<(), Rejection> {
        let handle = &self.handle;
        let has_dead_letters =
            update.batches.iter().any(|batch| batch.state == DeliveryState::Archiving);
        self.call_coordinator(StateRequest::Write(Some(epoch), Some(handle.epoch), update)).await?;

        handle.with_active_partition(|core| core.mark_saved(revision));
        if has_dead_letters {
            self.dead_letters_ready.notify_one();
        }
        handle.persisted.send_modify(|(persisted, _)| *persisted = revision);
        Ok(())
    }

    async fn unload_if_stale(&self, expected: &ExpectedState) {
        let stored = self.call_coordinator(StateRequest::Read(Some(self.handle.epoch))).await;
        if !stored.is_ok_and(|stored| expected.matches(&stored)) {
            self.manager.unload(&self.handle, ErrorCode::NotLeaderOrFollower.into());
        }
    }

    async fn write_dead_letters(&self) -> Result<Infallible, Rejection> {
        let handle = &self.handle;
        let mut backoff = MIN_BACKOFF;
        loop {
            let rules = share_partition_config(&self.manager.config(&handle.key.group));
            let pending =
                handle.with_active_partition(|core| core.dead_letters(&rules)).unwrap_or_default();
            if pending.is_empty() {
                self.dead_letters_ready.notified().await;
            } else if let Some(end) =
                dead_letters::write(&self.manager, handle, &pending, rules.dead_letters).await
            {
                let done =
                    pending.into_iter().map(|it| it.records.offsets).filter(|it| it.start < end);
                handle.with_active_partition(|core| {
                    done.for_each(|it| core.archive(it.start..it.end.min(end)))
                });
                handle.wakeup.notify_one();
                backoff = MIN_BACKOFF;
            } else {
                self.back_off(backoff).await?;
                backoff = MAX_BACKOFF.min(backoff * 2);
            }
        }
    }

    fn wake_if_deliverable(&self, rules: &SharePartitionConfig) {
        let mut state = self.handle.state.lock();
        let next =
            state.active_partition().ok().flatten().and_then(|core| core.range_to_read(rules, 1));
        if next.is_some_and(|next| next.start < self.handle.partition.high_watermark()) {
            state.wake_waiters();
        }
    }

    async fn load(&self) -> Result<ExpectedState, Rejection> {
        let handle = &self.handle;
        let started = Instant::now();
        let PersistedState { state_epoch, records, .. } = self.read_state().await?;
        let start = match records.start {
            Some(start) => start,
            None => {
                // Persist the start offset before the first delivery. Otherwise the next leader would resolve "latest"
                // again, and skip the records in between.
                let start = self.initial_start_offset().await?;
                let update = Update { start: Some(start), complete: Some(0), batches: Vec::new() };
                self.call_coordinator(StateRequest::Write(
                    Some(state_epoch),
                    Some(handle.epoch),
                    update,
                ))
                .await?;
                start
            }
        };

        self.manager.register_group_meters(handle);
        let mut state = handle.state.lock();
        // Fails if the share-partition was closed while it was loading.
        state.active_partition()?;
        state.phase = Phase::Active(SharePartition::new(start, &records.batches));
        state.wake_waiters();
        // Wakes the receivers without changing the value.
        handle.persisted.send_modify(|_| {});

        let load_time_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.manager.meters.load_time.record(load_time_ms);

        let mut stored = ExpectedState { epoch: state_epoch, start, end: start };
        stored.apply(&records);
        Ok(stored)
    }

    /// Reads the state, and rewinds it if it covers offsets that the log has lost. Their new records would be skipped.
    async fn read_state(&self) -> Result<PersistedState, Rejection> {
        let handle = &self.handle;
        let log_end = handle.partition.with_log_unless_hung(|log| log.end_offset());
        let log_end = log_end.ok_or(ErrorCode::NotLeaderOrFollower)?;

        // Before the stored leader epoch is raised, so that the next load repeats a rewind that was interrupted.
        self.rewind_after_rollbacks().await?;

        let read = StateRequest::Read(Some(handle.epoch));
        let stored = self.call_coordinator(read.clone()).await?;
        if self.rewind(&stored, handle.epoch, log_end).await? {
            return self.call_coordinator(read).await;
        }

        Ok(stored)
    }

    /// Rewinds the state to the first offset that an unclean election has reused since the state was last read.
    async fn rewind_after_rollbacks(&self) -> Result<(), Rejection> {
        let rollbacks = self.handle.partition.rollbacks(&self.handle.key.group)?;

        // A read from before an election is fenced if the state was read since. The leader epoch in a summary would not
        // show that, because Kafka resets it when the state is initialized.
        for (index, (elected_in, reused_from)) in rollbacks.iter().enumerate() {
            let Some(before) = elected_in.0.checked_sub(1).map(LeaderEpoch) else { continue };
            let stored = match self.try_coordinator(StateRequest::Read(Some(before))).await? {
                Ok(stored) => stored,
                Err(rejection) if rejection.code == ErrorCode::FencedLeaderEpoch => continue,
                Err(rejection) => return Err(member_rejection(&rejection)),
            };

            let later = rollbacks.iter().skip(index).map(|(_, offset)| *offset);
            return self
                .rewind(&stored, before, later.fold(*reused_from, Offset::min))
                .await
                .map(drop);
        }

        Ok(())
    }

    /// Returns whether `stored`, which was read in leader epoch `read_in`, has reached beyond `valid_to` and was rewound.
    async fn rewind(
        &self,
        stored: &PersistedState,
        read_in: LeaderEpoch,
        valid_to: Offset,
    ) -> Result<bool, Rejection> {
        let handle = &self.handle;
        let Some(start) = stored.records.start else { return Ok(false) };
        let end = stored.records.batches.iter().map(|it| it.offsets.end).fold(start, Offset::max);
        if end <= valid_to {
            return Ok(false);
        }

        let start = start.min(valid_to);
        tracing::warn!(key = %handle.key, %end, %start, "the log has lost records that the share group has received; rewinding the group");
        let initialize = |start| StateRequest::Initialize(Some(stored.state_epoch), Some(start));
        self.call_coordinator(initialize(start)).await?;

        // Newer releases of Kafka take a request with the current epoch and start offset for a retry, and ignore it.
        let rewound = self.call_coordinator(StateRequest::Read(Some(read_in))).await?;
        if !rewound.records.batches.is_empty() {
            let neighbor = Offset(start.0.checked_sub(1).unwrap_or(1));
            self.call_coordinator(initialize(neighbor)).await?;
            self.call_coordinator(initialize(start)).await?;
        }

        handle.partition.record_rewind(&handle.key.group)?;
        Ok(true)
    }

    async fn initial_start_offset(&self) -> Result<Offset, Rejection> {
        let config = self.manager.config(&self.handle.key.group);
        let seek = match config.start {
            ShareAutoOffsetReset::Earliest => OffsetSpec::Earliest,
            ShareAutoOffsetReset::Latest => OffsetSpec::Latest,
            ShareAutoOffsetReset::Ago(age) => {
                let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                OffsetSpec::Timestamp(
                    self.manager.replicas.node.clock.wall().as_millis().saturating_sub(age).max(0),
                )
            }
        };

        // Wait for pending syncs, so that "latest" skips every record that producers have already had acknowledged.
        if let Some(pending) = PendingCommits::for_unsynced([self.handle.partition.clone()]) {
            pending.wait().await;
        }

        loop {
            match self.offset_or_latest(seek, fetch_isolation(&config)) {
                Ok(offset) => return Ok(offset),
                // A new leader does not know the high watermark yet.
                Err(ErrorCode::OffsetNotAvailable) => self.back_off(MAX_BACKOFF).await?,
                Err(code) => return Err(code.into()),
            }
        }
    }

    /// The offset for `spec`, or the latest offset if no record matches.
    fn offset_or_latest(
        &self,
        spec: OffsetSpec,
        isolation: FetchIsolation,
    ) -> Result<Offset, ErrorCode> {
        let partition = &self.handle.partition;
        let found = partition.list_offset(spec, isolation, ANY_LEADER_EPOCH)?;
        if let Some(offset) = found.and_then(|found| found.offset) {
            return Ok(offset);
        }

        let latest = partition.list_offset(OffsetSpec::Latest, isolation, ANY_LEADER_EPOCH)?;
        Ok(latest.and_then(|latest| latest.offset).unwrap_or_default())
    }

    /// Calls the share coordinator, retrying until it succeeds or returns a non-retriable error.
    async fn call_coordinator(&self, operation: StateRequest) -> Result<PersistedState, Rejection> {
        self.try_coordinator(operation).await?.map_err(|rejection| member_rejection(&rejection))
    }

    /// The inner error is the coordinator's. The outer one says that the share-partition was unloaded.
    async fn try_coordinator(
        &self,
        operation: StateRequest,
    ) -> Result<Result<PersistedState, Rejection>, Rejection> {
        let key = &self.handle.key;
        let mut backoff = MIN_BACKOFF;
        loop {
            match self.manager.store.call(key, operation.clone()).await {
                Ok(stored) => return Ok(Ok(stored)),
                Err(rejection) if is_retriable(&rejection) => self.back_off(backoff).await?,
                Err(rejection) => {
                    tracing::debug!(%key, code = %rejection.code, "the share coordinator rejected the request");
                    return Ok(Err(rejection));
                }
            }
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    async fn back_off(&self, delay: Duration) -> Result<(), Rejection> {
        sleep(delay).await;
        self.manager.unload_if_unused(&self.handle);
        self.handle.state.lock().active_partition().map(drop)
    }
}
