//! A share-partition's background task: loads its state, persists changes, expires acquisition locks and writes dead
//! letters.
//!
//! Only one write is in flight at a time, and the next includes everything that changed in the meantime, so members
//! share commits.

use std::convert::Infallible;
use std::sync::Arc;

use ottla_config::ShareStart;
use ottla_metrics::{label, table};
use ottla_partitions::{PendingCommits, Refusal, Seek};
use ottla_share::{Ask, DeliveryState, Rules, SharePartition, StateEpoch, Stored, Update};
use ottla_types::{ErrorCode, Offset};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::queue::{Phase, reach, rules};
use super::store::{PAUSE_MAX, PAUSE_MIN, passes};
use super::{Queue, Queues, dead_letters};
use crate::error_code::told_to_members;

/// Runs until the share-partition is unloaded.
pub(super) async fn run(queues: Arc<Queues>, queue: Arc<Queue>) {
    let task = Task { queues, queue, letters: Notify::new() };
    let why = match task.load().await {
        Err(why) => why,
        // Acknowledgements are persisted even while the dead-letter topic has no leader.
        Ok(epoch) => tokio::select! {
            Err(why) = task.store_changes(epoch) => why,
            Err(why) = task.write_dead_letters() => why,
        },
    };
    task.queues.drop_queue(&task.queue, why);
}

struct Task {
    queues: Arc<Queues>,
    queue: Arc<Queue>,
    /// Notified when dead letters may be pending.
    letters: Notify,
}

impl Task {
    async fn store_changes(&self, epoch: StateEpoch) -> Result<Infallible, Refusal> {
        let (queue, clock) = (&self.queue, self.queues.replicas.node.clock);
        loop {
            let rules = rules(&self.queues.config(&queue.key.group));
            let (expired, unsaved, expiry) = {
                let mut state = queue.state.lock();
                let core = state.serving()?.ok_or(ErrorCode::NotLeaderOrFollower)?;
                (core.handle_timeout(clock.now(), &rules), core.unsaved(), core.poll_timeout())
            };
            if 0 < expired {
                let (group, topic, partition) = (
                    &*queue.key.group,
                    queue.partition.topic().as_str(),
                    queue.key.partition.to_string(),
                );
                let labels = label::SharePartition { group, topic, partition: &*partition }.pairs();
                self.queues
                    .replicas
                    .node
                    .metrics
                    .meter(&table::SHARE_LOCKS_EXPIRED, &labels)
                    .mark(expired);
            }
            if let Some((revision, update)) = unsaved {
                let has_letters =
                    update.batches.iter().any(|it| it.state == DeliveryState::Archiving);
                self.call(Ask::Write(Some(epoch), Some(queue.epoch), update)).await?;
                queue.with(|core| core.saved(revision));
                if has_letters {
                    self.letters.notify_one();
                }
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

    async fn write_dead_letters(&self) -> Result<Infallible, Refusal> {
        let (queue, mut pause) = (&self.queue, PAUSE_MIN);
        loop {
            let rules = rules(&self.queues.config(&queue.key.group));
            let due = queue.with(|core| core.dead_letters(&rules)).unwrap_or_default();
            if due.is_empty() {
                self.letters.notified().await;
            } else if let Some(end) =
                dead_letters::write(&self.queues, queue, &due, rules.dead_letters).await
            {
                let done = due.into_iter().map(|it| it.records.offsets).filter(|it| it.start < end);
                queue.with(|core| done.for_each(|it| core.archive(it.start..it.end.min(end))));
                queue.work.notify_one();
                pause = PAUSE_MIN;
            } else {
                self.pause(pause).await?;
                pause = PAUSE_MAX.min(pause * 2);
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
        let (queue, began) = (&self.queue, Instant::now());
        let Stored { state_epoch, records, .. } = self.call(Ask::Read(Some(queue.epoch))).await?;
        let start = match records.start {
            Some(start) => start,
            None => {
                // Persist the start offset before the first delivery; otherwise a later leader would pick a later log
                // end offset.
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
        queue.saved.send_modify(|_| {});
        self.queues
            .meters
            .load_time
            .record(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX));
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
        // Records acknowledged to producers before the group's first fetch must be below the "latest" start offset.
        if let Some(pending) = PendingCommits::of_unsynced([self.queue.partition.clone()]) {
            pending.wait().await;
        }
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

    /// Calls the share coordinator, retrying until it succeeds or returns a non-retriable error.
    async fn call(&self, ask: Ask) -> Result<Stored, Refusal> {
        let (key, mut pause) = (&self.queue.key, PAUSE_MIN);
        loop {
            match self.queues.store.call(key, ask.clone()).await {
                Ok(stored) => return Ok(stored),
                Err(refusal) if passes(&refusal) => self.pause(pause).await?,
                Err(refusal) => {
                    tracing::debug!(%key, code = %refusal.code, "the share coordinator rejected the request");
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
