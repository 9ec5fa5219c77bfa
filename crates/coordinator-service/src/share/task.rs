//! A share-partition's background task: loads its state, persists changes, expires acquisition locks and writes dead
//! letters.
//!
//! Only one write is in flight at a time. The next write includes everything that changed in the meantime, so one
//! commit covers several members' changes.

use std::convert::Infallible;
use std::sync::Arc;

use ottla_config::ShareAutoOffsetReset;
use ottla_metrics::{label, table};
use ottla_partitions::{OffsetSpec, PendingCommits, Rejection};
use ottla_share::{
    DeliveryState, PersistedState, SharePartition, SharePartitionConfig, StateEpoch, StateRequest,
    Update,
};
use ottla_types::{ErrorCode, Offset};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::share_partition::{Phase, fetch_isolation, share_partition_config};
use super::store::{MAX_BACKOFF, MIN_BACKOFF, is_retriable};
use super::{SharePartitionHandle, SharePartitionManager, dead_letters};
use crate::error_code::member_rejection;

/// Runs until the share-partition is unloaded.
pub(super) async fn run(manager: Arc<SharePartitionManager>, handle: Arc<SharePartitionHandle>) {
    let task = SharePartitionTask { manager, handle, dead_letters_ready: Notify::new() };
    let reason = match task.load().await {
        Err(reason) => reason,
        // Run both concurrently, so that an unavailable dead-letter topic does not block acknowledgements.
        Ok(epoch) => tokio::select! {
            Err(reason) = task.persist_changes(epoch) => reason,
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

impl SharePartitionTask {
    async fn persist_changes(&self, epoch: StateEpoch) -> Result<Infallible, Rejection> {
        let (handle, clock) = (&self.handle, self.manager.replicas.node.clock);
        loop {
            let rules = share_partition_config(&self.manager.config(&handle.key.group));
            let (expired, unsaved, expiry) = {
                let mut state = handle.state.lock();
                let core = state.active_partition()?.ok_or(ErrorCode::NotLeaderOrFollower)?;
                (
                    core.handle_timeout(clock.now(), &rules),
                    core.unsaved_update(),
                    core.poll_timeout(),
                )
            };
            if 0 < expired {
                let (group, topic, partition) = (
                    &*handle.key.group,
                    handle.partition.topic().as_str(),
                    handle.key.partition.to_string(),
                );
                let labels = label::SharePartition { group, topic, partition: &*partition }.pairs();
                self.manager
                    .replicas
                    .node
                    .metrics
                    .meter(&table::SHARE_LOCKS_EXPIRED, &labels)
                    .mark(expired);
            }
            if let Some((revision, update)) = unsaved {
                let has_dead_letters =
                    update.batches.iter().any(|it| it.state == DeliveryState::Archiving);
                self.call_coordinator(StateRequest::Write(Some(epoch), Some(handle.epoch), update))
                    .await?;
                handle.with_active_partition(|core| core.mark_saved(revision));
                if has_dead_letters {
                    self.dead_letters_ready.notify_one();
                }
                handle.persisted.send_modify(|saved| saved.0 = revision);
                self.wake_if_deliverable(&rules);
            } else if self.manager.unload_if_unused(handle) {
                return Err(ErrorCode::NotLeaderOrFollower.into());
            } else if let Some(expiry) = expiry {
                let _ = timeout(clock.time_until(expiry), handle.wakeup.notified()).await;
            } else {
                handle.wakeup.notified().await;
            }
        }
    }

    async fn write_dead_letters(&self) -> Result<Infallible, Rejection> {
        let (handle, mut backoff) = (&self.handle, MIN_BACKOFF);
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

    async fn load(&self) -> Result<StateEpoch, Rejection> {
        let (handle, started) = (&self.handle, Instant::now());
        let PersistedState { state_epoch, records, .. } =
            self.call_coordinator(StateRequest::Read(Some(handle.epoch))).await?;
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
        let mut state = handle.state.lock();
        state.active_partition()?;
        state.phase = Phase::Active(SharePartition::new(start, &records.batches));
        state.wake_waiters();
        handle.persisted.send_modify(|_| {});
        self.manager
            .meters
            .load_time
            .record(u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX));
        Ok(state_epoch)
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
        let find = |seek| {
            Ok(self
                .handle
                .partition
                .list_offset(seek, fetch_isolation(&config), -1)?
                .and_then(|it| it.offset))
        };
        loop {
            match find(seek)
                .and_then(|found| found.map_or_else(|| find(OffsetSpec::Latest), |at| Ok(Some(at))))
            {
                // A new leader does not know the high watermark yet.
                Err(ErrorCode::OffsetNotAvailable) => self.back_off(MAX_BACKOFF).await?,
                found => return Ok(found?.unwrap_or_default()),
            }
        }
    }

    /// Calls the share coordinator, retrying until it succeeds or returns a non-retriable error.
    async fn call_coordinator(&self, operation: StateRequest) -> Result<PersistedState, Rejection> {
        let (key, mut backoff) = (&self.handle.key, MIN_BACKOFF);
        loop {
            match self.manager.store.call(key, operation.clone()).await {
                Ok(stored) => return Ok(stored),
                Err(rejection) if is_retriable(&rejection) => self.back_off(backoff).await?,
                Err(rejection) => {
                    tracing::debug!(%key, code = %rejection.code, "the share coordinator rejected the request");
                    return Err(member_rejection(&rejection));
                }
            }
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    async fn back_off(&self, delay: std::time::Duration) -> Result<(), Rejection> {
        sleep(delay).await;
        self.manager.unload_if_unused(&self.handle);
        self.handle.state.lock().active_partition().map(drop)
    }
}
