//! Replicates partitions from their leaders, with `num.replica.fetchers` tasks per source broker and local log
//! directory. A slow or hung disk therefore delays only its own partitions.
//!
//! The `replica` crate plans the next Fetch; the task sends it and appends the response to the logs. A fetch offset
//! tells the leader that all earlier records are durable here, so the next Fetch waits for the sync, unless there
//! is a backlog ([`read_ahead`]). [`truncation`] repairs logs that diverge from the leader's.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_client::ClientError;
use ottla_codec::Str;
use ottla_log::{Shortage, Storage};
use ottla_metrics::Counter;
use ottla_node_context::{BrokerLink, NodeContext};
use ottla_protocol::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use ottla_protocol::fetch_response::{FetchResponse, PartitionData};
use ottla_replica::{EpochEnd, EpochSearch, FetchPlan, Fetcher, Position, ReadAhead};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, PartitionIndex, TopicId};

use crate::directories::LogDirectories;
use crate::partition::{FollowError, LeaderFetchResponse, Partition};
use crate::purgatory::RequestWaiter;
use crate::stats::BrokerTopicStats;
use crate::throttles::{QuotaSide, ReplicationQuotas};

mod epochs;
mod manager;
mod metrics;
mod read_ahead;
mod read_ahead_tag;
mod rejections;
mod requests;
mod restart;
mod tombstones;
mod truncation;

use epochs::PendingAppend;
use manager::{FetcherCommand, Inbox, fetcher_number};
pub use manager::{LastingFetchError, ReplicaFetcherManager};
use metrics::FetcherMetrics;
pub use read_ahead_tag::ReadAheadPositions;
use rejections::Rejections;

type Key = (TopicId, PartitionIndex);
/// Identifies a fetcher: the source broker, and the fetcher's number for that broker.
type FetcherId = (NodeId, u32);

/// A task that fetches from one source broker.
struct FetcherTask<S: Storage> {
    manager: Weak<ReplicaFetcherManager<S>>,
    node: Arc<NodeContext>,
    directories: Arc<LogDirectories<S>>,
    throttles: Arc<ReplicationQuotas>,
    stats: Arc<BrokerTopicStats>,
    leader: NodeId,
    number: u32,
    inbox: Arc<Inbox<S>>,
    metrics: Arc<FetcherMetrics>,
    core: Fetcher<Key>,
    read_ahead: ReadAhead<Key>,
    /// Whether the leader has repeated records instead of reading ahead, since the last connection failure.
    leader_ignores_read_ahead: bool,
    read_ahead_fetches: Arc<Counter>,
    client_id: Str,
    partitions: HashMap<Key, Arc<Partition<S>>>,
    link: BrokerLink,
    failures: u32,
    rejections: Rejections,
    /// The number of responses in which a tiered partition was out of range.
    out_of_range_rounds: usize,
}

/// Initial backoff when the leader is unreachable; doubles up to `replica.fetch.backoff.ms`.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// Number of consecutive failures after which a warning is logged.
const WARN_AFTER_FAILURES: u32 = 8;
/// A request that fails only after this time is enough, because eight timeouts take minutes.
const WARN_AFTER_WAIT: Duration = Duration::from_secs(10);
const MAX_FAILURE_COUNT: u32 = 16;

impl<S: Storage> FetcherTask<S> {
    fn new(
        fetchers: &Arc<ReplicaFetcherManager<S>>,
        (leader, number): FetcherId,
        inbox: Arc<Inbox<S>>,
        metrics: Arc<FetcherMetrics>,
    ) -> Self {
        let client_id = format!("broker-{}-fetcher-{number}", fetchers.node.id());
        Self {
            manager: Arc::downgrade(fetchers),
            node: fetchers.node.clone(),
            directories: fetchers.directories.clone(),
            throttles: fetchers.throttles.clone(),
            stats: fetchers.stats.clone(),
            leader,
            number,
            inbox,
            metrics,
            core: Fetcher::default(),
            read_ahead: ReadAhead::default(),
            leader_ignores_read_ahead: false,
            read_ahead_fetches: fetchers.read_ahead_fetches.clone(),
            client_id: Str::from(client_id.as_str()),
            partitions: HashMap::new(),
            link: BrokerLink::new(leader, client_id),
            failures: 0,
            rejections: Rejections::default(),
            out_of_range_rounds: 0,
        }
    }

    async fn run(mut self) {
        let mut known_moves = 0;
        loop {
            // Sync newly followed partitions first: a fetch offset implies that all earlier records are durable, but
            // those from an earlier leader or from before a crash may not be.
            wait_until_durable(&self.apply_changes()).await;

            // An idle replica must not stay here after a move, because its next append could block on another disk.
            let moves = self.directories.completed_moves();
            if moves != known_moves {
                known_moves = moves;
                self.hand_over_moved(self.partitions.values());
                continue;
            }

            self.update_read_ahead().await;

            // Read the clock once, so that a partition's pause cannot expire between the quota check and planning the
            // fetch.
            let now = self.node.clock.now();
            self.pause_throttled_partitions(now);
            self.pause_hung_partitions(now);

            let mut unsynced = Vec::new();
            let Some(plan) = self.plan_fetch(now, &mut unsynced) else {
                self.wait_for_work().await;
                continue;
            };

            // A partition can have left and rejoined this leader since the inbox was read.
            wait_until_durable(&unsynced).await;
            if !unsynced.iter().all(|partition| self.is_durable(partition)) {
                // A sync has failed, so the planned fetch offsets would acknowledge records that may be lost.
                self.restart_after_backoff().await;
                continue;
            }

            let request = self.build_request(&plan);
            let Some(response) = self.fetch_unless_outdated(&request).await else { continue };
            self.handle_fetch_result(response, now).await;
        }
    }

    async fn handle_fetch_result(
        &mut self,
        result: Result<FetchResponse, ClientError>,
        started: MonoTime,
    ) {
        match result {
            Ok(response) if response.error_code != 0 => {
                self.track_rejections(&response, started);
                let code = ErrorCode::from_code(response.error_code);
                tracing::debug!(leader = %self.leader, ?code, "fetch response has an error; resetting the fetch session");
                self.restart_after_backoff().await;
            }
            Ok(response) => {
                if self.failures > 0 {
                    self.failures = 0;
                    *self.metrics.lasting_error.lock() = None;
                }
                self.track_rejections(&response, started);
                self.process_response(response, self.node.clock.now().since(started)).await;
            }
            Err(error) => {
                self.report_failure(&error, self.node.clock.now().since(started));
                self.reset_rejections();
                self.link.close();
                self.leader_ignores_read_ahead = false;
                self.restart_after_backoff().await;
            }
        }
    }

    fn track_rejections(&mut self, response: &FetchResponse, now: MonoTime) {
        let error = self.rejections.record(response, self.core.session_size(), now);
        let previous =
            std::mem::replace(&mut *self.metrics.lasting_rejection.lock(), error.clone());

        if let (None, Some(error)) = (previous, error) {
            tracing::warn!(leader = %self.leader, fetcher = self.number, error, "the leader keeps rejecting one fetcher's partitions");
        }
    }

    fn reset_rejections(&mut self) {
        self.rejections = Rejections::default();
        *self.metrics.lasting_rejection.lock() = None;
    }

    /// Plans the next fetch. Adds the partitions whose fetch offset is not durable yet to `unsynced`.
    fn plan_fetch(
        &mut self,
        now: MonoTime,
        unsynced: &mut Vec<Arc<Partition<S>>>,
    ) -> Option<FetchPlan<Key>> {
        self.core.plan(now, |key| {
            if let Some(position) = self.read_ahead.durable_position(key) {
                return Some(position);
            }

            let partition = self.partitions.get(&key)?;
            let (log_end, durable) = partition.fetch_progress(self.leader)?;
            if durable < log_end.offset {
                unsynced.push(partition.clone());
            }
            Some(log_end)
        })
    }

    fn is_durable(&self, partition: &Partition<S>) -> bool {
        let progress = partition.fetch_progress(self.leader);
        progress.is_some_and(|(log_end, durable)| log_end.offset <= durable)
    }

    /// A single failure is normal after a leader has died. A leader that stays unreachable is worth one warning.
    fn report_failure(&self, error: &ClientError, waited: Duration) {
        let is_lasting = self.failures >= WARN_AFTER_FAILURES || waited >= WARN_AFTER_WAIT;
        let is_new =
            is_lasting && self.metrics.lasting_error.lock().replace(error.to_string()).is_none();

        if is_new {
            tracing::warn!(leader = %self.leader, %error, "fetch requests to the leader keep failing");
        } else {
            tracing::debug!(leader = %self.leader, %error, "error sending fetch request");
        }
    }

    async fn restart_after_backoff(&mut self) {
        self.core.restart();
        let max_backoff = self.node.config.load().replication.fetch_backoff;
        let backoff = INITIAL_BACKOFF.saturating_mul(1 << self.failures).min(max_backoff);
        self.failures = (self.failures + 1).min(MAX_FAILURE_COUNT);
        // A partition that this leader has gained ends the backoff early; those that leave a dead leader do not.
        let _ = tokio::time::timeout(backoff, self.inbox.followed.notified()).await;
    }

    /// Applies the changes from the inbox; returns the partitions that are newly followed.
    fn apply_changes(&mut self) -> Vec<Arc<Partition<S>>> {
        let mut followed = Vec::new();
        for change in std::mem::take(&mut *self.inbox.changes.lock()) {
            match change {
                FetcherCommand::Follow(partition) => {
                    let key = (partition.topic_id(), partition.topic_partition().partition);
                    followed.push(partition.clone());
                    self.partitions.insert(key, partition);
                    self.core.follow(key);
                }
                FetcherCommand::Leave(key) => {
                    self.partitions.remove(&key);
                    self.core.stop_following(key);
                }
            }
        }
        followed
    }

    /// Pauses throttled partitions that are out of sync while the follower quota is exceeded.
    fn pause_throttled_partitions(&mut self, now: MonoTime) {
        let config = self.node.config.load();
        let until = self.throttles.exceeded_until(QuotaSide::Follower, &config.replication, now);
        let Some(until) = until else { return };
        // Pause for at most one backoff, because the quota may be changed in the meantime.
        let until = until.min(now.after(config.replication.fetch_backoff.max(INITIAL_BACKOFF)));
        let local_node = self.node.id();
        for (key, partition) in &self.partitions {
            if partition.is_throttled(QuotaSide::Follower, local_node)
                && partition.may_throttle(local_node)
            {
                self.core.pause_until(*key, until);
            }
        }
    }

    /// Pauses the partitions in hung directories. Otherwise a Kafka leader, which ignores the directories of its
    /// followers, would add an idle replica to the ISR again.
    fn pause_hung_partitions(&mut self, now: MonoTime) {
        if self.directories.hung_paths().next().is_some() {
            let until = now.after(crate::HANG_CHECK_INTERVAL);
            let hung = self.partitions.iter().filter(|(_, partition)| partition.is_hung());
            hung.for_each(|(key, _)| self.core.pause_until(*key, until));

            // No further request will show whether the errors persist.
            if self.partitions.values().all(|partition| partition.is_hung()) {
                self.reset_errors();
            }
        }
    }

    fn reset_errors(&mut self) {
        self.failures = 0;
        self.reset_rejections();
        *self.metrics.lasting_error.lock() = None;
    }

    async fn wait_for_work(&mut self) {
        if self.partitions.is_empty() {
            // The errors say nothing about a leader that has returned since.
            self.reset_errors();

            let registry = &self.node.metrics;
            self.metrics.unregister(registry, (self.leader, self.number));
        }
        let ready = self.inbox.ready.notified();
        match self.core.poll_timeout() {
            None => ready.await,
            Some(due) => {
                let remaining = self.node.clock.time_until(due);
                let _ = tokio::time::timeout(remaining, ready).await;
            }
        }
    }

    fn build_request(&self, plan: &FetchPlan<Key>) -> FetchRequest {
        let config = self.node.config.load();
        let saturate_i32 = |bytes: u64| i32::try_from(bytes).unwrap_or(i32::MAX);
        let replication = &config.replication;

        let mut topics: Vec<(TopicId, Vec<FetchPartition>)> = Vec::new();
        for key in &plan.fetch {
            let Some(at) = self.core.last_sent_position(*key) else { continue };
            let partition = FetchPartition {
                partition: key.1.to_wire(),
                current_leader_epoch: at.leader_epoch.to_wire(),
                fetch_offset: at.offset.to_wire(),
                last_fetched_epoch: LeaderEpoch::option_to_wire(at.last_epoch),
                log_start_offset: at.log_start.to_wire(),
                partition_max_bytes: saturate_i32(replication.fetch_bytes_max),
                ..Default::default()
            };
            match topics.last_mut().filter(|(topic, _)| *topic == key.0) {
                Some((_, partitions)) => partitions.push(partition),
                None => topics.push((key.0, vec![partition])),
            }
        }

        let topics = topics.into_iter().map(|(topic, partitions)| FetchTopic {
            topic_id: topic.0,
            partitions: partitions.into_iter().collect(),
            ..Default::default()
        });
        let forgotten = plan.forget.iter().map(|(topic, partition)| ForgottenTopic {
            topic_id: topic.0,
            partitions: vec![partition.to_wire()],
            ..Default::default()
        });

        // A delayed fetch would also delay the acknowledgement of the records that are being synced.
        let max_wait =
            if self.read_ahead.is_empty() { replication.fetch_wait_max } else { Duration::ZERO };
        FetchRequest {
            replica_state: ReplicaState {
                replica_id: self.node.id().to_wire(),
                replica_epoch: self.node.registration.raw_epoch(),
            },
            max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: saturate_i32(replication.fetch_bytes_min),
            max_bytes: saturate_i32(replication.fetch_response_bytes_max),
            session_id: plan.session_id,
            session_epoch: plan.session_epoch,
            topics: topics.collect(),
            forgotten_topics_data: forgotten.collect(),
            ..Default::default()
        }
    }

    /// Appends a fetch response to the logs and, unless the next fetch reads ahead, waits until the records are durable.
    async fn process_response(&mut self, response: FetchResponse, fetch_time: Duration) {
        self.core.advance_session(response.session_id);
        let may_read_ahead = self.should_read_ahead(&response, fetch_time);
        let FollowUps {
            mut reads_ahead,
            mut to_sync,
            mut diverged,
            out_of_range,
            to_restart,
            compacted,
            pending,
        } = self.append_response(response, may_read_ahead);

        reads_ahead &= pending.is_empty() && compacted.is_empty();
        if !pending.is_empty() {
            to_sync.extend(self.append_with_epochs(pending).await);
        }
        if !compacted.is_empty() {
            let outdated = self.find_logs_with_missed_tombstones(compacted).await;
            diverged.extend(outdated.into_iter().map(|(partition, sent)| (partition, sent, None)));
        }

        // Sync truncated logs again, because a truncation invalidates any sync in progress.
        to_sync.extend(diverged.iter().map(|(partition, ..)| partition.clone()));
        to_sync.extend(out_of_range.iter().map(|(partition, _)| partition.clone()));
        if !diverged.is_empty() {
            self.truncate_diverged(diverged).await;
        }
        if !out_of_range.is_empty() {
            self.handle_out_of_range(out_of_range).await;
        }
        if !to_restart.is_empty() {
            to_sync.extend(self.restart_logs(to_restart, &[]).await);
        }

        if !reads_ahead {
            to_sync.extend(self.stop_read_ahead());
        }
        wait_until_durable(&to_sync).await;
        self.hand_over_moved(to_sync.iter());
    }

    /// Appends the records that need no further step, and sorts the other partitions by what they need.
    fn append_response(&mut self, response: FetchResponse, reads_ahead: bool) -> FollowUps<S> {
        let mut next = FollowUps::new(reads_ahead);
        for topic in response.responses {
            for data in topic.partitions {
                let Some(index) = PartitionIndex::from_wire(data.partition_index) else { continue };
                let key = (TopicId(topic.topic_id), index);
                let Some(partition) = self.partitions.get(&key).cloned() else { continue };
                let Some(acknowledged) = self.core.last_sent_position(key) else { continue };

                // A fetch that reads ahead returns the records from its read position instead.
                let read_position = self.read_ahead.read_position(key);
                if read_position.is_some_and(|from| !self.continues_read_ahead(&data, &from)) {
                    next.reads_ahead = false;
                    continue;
                }

                let sent = read_position.unwrap_or(acknowledged);
                match self.process_partition(key, &partition, &sent, data) {
                    FetchOutcome::Nothing => {}
                    FetchOutcome::Appended if next.reads_ahead && partition.start_sync() => {
                        self.read_ahead.record_append(key, sent);
                    }
                    FetchOutcome::Appended => next.to_sync.push(partition),
                    FetchOutcome::Diverged(epoch_end) => {
                        next.diverged.push((partition, sent, epoch_end))
                    }
                    FetchOutcome::OutOfRange => next.out_of_range.push((partition, sent)),
                    FetchOutcome::Compacted => next.compacted.push((partition, sent)),
                    FetchOutcome::NeedsEpochs(search, fetched) => {
                        next.pending.push(PendingAppend { partition, sent, fetched, search })
                    }
                    FetchOutcome::RestartAt(first, fetched) => {
                        next.to_restart.push((partition, sent, first, fetched))
                    }
                }
            }
        }
        next
    }

    fn hand_over_moved<'a>(&self, partitions: impl Iterator<Item = &'a Arc<Partition<S>>>) {
        for partition in partitions.filter(|it| fetcher_number(&self.node, it) != self.number) {
            if let Some(manager) = self.manager.upgrade() {
                manager.hand_over(partition, (self.leader, self.number));
            }
        }
    }

    fn process_partition(
        &mut self,
        key: Key,
        partition: &Arc<Partition<S>>,
        sent: &Position,
        data: PartitionData,
    ) -> FetchOutcome {
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange | ErrorCode::OffsetMovedToTieredStorage) => {
                return FetchOutcome::OutOfRange;
            }
            other => {
                let name = partition.topic_partition();
                tracing::debug!(partition = %name, leader = %self.leader, ?other, "fetch failed for partition");
                let max_backoff = self.node.config.load().replication.fetch_backoff;
                self.core.record_failure(key, self.node.clock.now(), max_backoff);
                return FetchOutcome::Nothing;
            }
        }

        if let Some(end) = Offset::from_wire(data.diverging_epoch.end_offset) {
            let epoch = LeaderEpoch::from_wire(data.diverging_epoch.epoch);
            // An end offset without an epoch means that the two logs have no epoch in common.
            return FetchOutcome::Diverged(epoch.map(|epoch| EpochEnd { epoch, end }));
        }
        let records = data.records.as_ref().and_then(|records| records.as_bytes().cloned());
        let fetched = LeaderFetchResponse {
            high_watermark: Offset::from_wire(data.high_watermark),
            log_start: Offset::from_wire(data.log_start_offset),
            records: records.unwrap_or_default(),
        };

        if partition.needs_tombstone_check(self.leader, sent, &fetched) {
            return FetchOutcome::Compacted;
        }
        if let Some(search) = EpochSearch::begin(sent, &fetched) {
            return FetchOutcome::NeedsEpochs(search, fetched);
        }

        self.append(partition, sent, fetched, &[])
    }

    /// Appends the response to a fetch from position `sent`. `gap_epochs` are the leader epochs that start in the gaps
    /// between its batches.
    fn append(
        &mut self,
        partition: &Arc<Partition<S>>,
        sent: &Position,
        fetched: LeaderFetchResponse,
        gap_epochs: &[(LeaderEpoch, Offset)],
    ) -> FetchOutcome {
        let key = (partition.topic_id(), partition.topic_partition().partition);
        let bytes = fetched.records.len();

        match partition.append_with_gap_epochs(
            sent,
            fetched.clone(),
            gap_epochs,
            self.node.clock.wall(),
        ) {
            Ok(has_appended) => {
                self.core.record_success(key);
                self.core.mark_position_changed(key);
                self.metrics.record_bytes(bytes);

                let is_reassignment = bytes > 0
                    && partition.is_adding_replica(&self.node.image.load(), self.node.id());
                self.stats.record_replication_in(bytes, is_reassignment);
                if partition.is_throttled(QuotaSide::Follower, self.node.id()) {
                    let config = &self.node.config.load().replication;
                    let now = self.node.clock.now();
                    self.throttles.record(QuotaSide::Follower, bytes, config, now);
                }

                if has_appended { FetchOutcome::Appended } else { FetchOutcome::Nothing }
            }
            Err(FollowError::Moved) => {
                self.core.mark_position_changed(key);
                FetchOutcome::Nothing
            }
            Err(FollowError::Begins(first)) => FetchOutcome::RestartAt(first, fetched),
            Err(FollowError::Refused(error)) => {
                let partition = partition.topic_partition();
                // The log directory already logs each shortage once.
                if Shortage::of(&error).is_none() {
                    tracing::warn!(%partition, leader = %self.leader, %error, "failed to append records fetched from the leader");
                }
                let max_backoff = self.node.config.load().replication.fetch_backoff;
                self.core.record_failure(key, self.node.clock.now(), max_backoff);
                FetchOutcome::Nothing
            }
            // Stop fetching the partition. The replica manager adds it again if its log is recovered.
            Err(FollowError::Failed) => {
                self.core.stop_following(key);
                FetchOutcome::Nothing
            }
        }
    }
}

/// The result of processing one partition in a fetch response.
enum FetchOutcome {
    /// No further action is needed.
    Nothing,
    Appended,
    /// The log diverges from the leader's. Holds the last common epoch and its end offset on the leader, if there is
    /// one.
    Diverged(Option<EpochEnd>),
    /// The fetch offset is outside the leader's local log.
    OutOfRange,
    /// The leader has compacted the next records, and may have removed tombstones that this log needs.
    Compacted,
    /// A leader epoch may start in a gap before one of these batches.
    NeedsEpochs(EpochSearch, LeaderFetchResponse),
    /// The log must be fully truncated and restarted at this offset before these records are appended: their first
    /// batch begins before the local or the leader's log start offset, or all local records have been deleted.
    RestartAt(Offset, LeaderFetchResponse),
}

/// The work that remains after a fetch response has been appended. A `Position` is that of the fetch.
struct FollowUps<S: Storage> {
    /// Whether the next fetch may still read ahead.
    reads_ahead: bool,
    to_sync: Vec<Arc<Partition<S>>>,
    diverged: Vec<(Arc<Partition<S>>, Position, Option<EpochEnd>)>,
    out_of_range: Vec<(Arc<Partition<S>>, Position)>,
    to_restart: Vec<(Arc<Partition<S>>, Position, Offset, LeaderFetchResponse)>,
    compacted: Vec<(Arc<Partition<S>>, Position)>,
    pending: Vec<PendingAppend<S>>,
}

impl<S: Storage> FollowUps<S> {
    fn new(reads_ahead: bool) -> Self {
        Self {
            reads_ahead,
            to_sync: Vec::new(),
            diverged: Vec::new(),
            out_of_range: Vec::new(),
            to_restart: Vec::new(),
            compacted: Vec::new(),
            pending: Vec::new(),
        }
    }
}

/// Waits until all records of these partitions are as durable as configured.
pub async fn wait_until_durable<S: Storage>(partitions: &[Arc<Partition<S>>]) {
    let mut pending: Vec<_> = partitions.iter().collect();
    // A metadata change can also wake the waiter, so check the partitions again until none has anything left to sync.
    while !pending.is_empty() {
        let wait = RequestWaiter::new(pending.len() + 1);
        pending.retain(|partition| {
            let waits = partition.wake_when_durable(&wait);
            if !waits {
                wait.count_down();
            }
            waits
        });
        wait.count_down();
        wait.wait_until_done().await;
    }
}

/// The partition's topic name, for requests that do not use topic ids.
fn topic_name<S: Storage>(partition: &Partition<S>) -> Str {
    Str::from(partition.topic().as_str())
}
