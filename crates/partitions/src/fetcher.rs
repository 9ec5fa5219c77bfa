//! Replicates partitions from their leaders, with `num.replica.fetchers` tasks per source broker and local log
//! directory. A slow or hung disk therefore delays only its own partitions.
//!
//! The `replica` crate plans the next Fetch; the task sends it and appends the response to the logs. A fetch offset
//! tells the leader that all earlier records are durable here, so the next Fetch waits for the sync. [`truncation`]
//! repairs logs that diverge from the leader's.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_client::{ClientError, Connection};
use ottla_codec::Str;
use ottla_log::{FsStorage, Shortage, Storage};
use ottla_node_context::{BrokerLink, NodeContext, send_downgraded};
use ottla_protocol::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use ottla_protocol::fetch_response::{FetchResponse, PartitionData};
use ottla_replica::{EpochEnd, FetchPlan, Fetcher, Position};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::directories::LogDirectories;
use crate::partition::{FollowError, LeaderFetchResponse, Partition};
use crate::purgatory::RequestWaiter;
use crate::stats::BrokerTopicStats;
use crate::throttles::{QuotaSide, ReplicationQuotas};

mod metrics;
mod truncation;

use metrics::FetcherMetrics;

type Key = (TopicId, PartitionIndex);
/// Identifies a fetcher: the source broker, and the fetcher's number for that broker.
type FetcherId = (NodeId, u32);

/// All fetchers of this broker.
pub struct ReplicaFetcherManager<S: Storage = FsStorage> {
    node: Arc<NodeContext>,
    directories: Arc<LogDirectories<S>>,
    throttles: Arc<ReplicationQuotas>,
    stats: Arc<BrokerTopicStats>,
    runtime: Handle,
    state: Mutex<ManagerState<S>>,
}

/// Handle to a running fetcher task.
struct FetcherHandle<S: Storage> {
    inbox: Arc<Inbox<S>>,
    metrics: Arc<FetcherMetrics>,
    task: JoinHandle<()>,
}

struct ManagerState<S: Storage> {
    tasks: BTreeMap<FetcherId, FetcherHandle<S>>,
    /// The fetcher that each partition is assigned to.
    sources: HashMap<Key, FetcherId>,
    closed: bool,
}

/// Pending messages for a fetcher task.
struct Inbox<S: Storage> {
    changes: Mutex<Vec<FetcherCommand<S>>>,
    ready: Notify,
}

enum FetcherCommand<S: Storage> {
    Follow(Arc<Partition<S>>),
    Leave(Key),
}

impl<S: Storage> Inbox<S> {
    fn send(&self, change: FetcherCommand<S>) {
        self.changes.lock().push(change);
        self.ready.notify_one();
    }
}

impl<S: Storage> ReplicaFetcherManager<S> {
    /// Creates the manager. Its tasks run on the current runtime.
    pub(crate) fn new(
        node: Arc<NodeContext>,
        directories: Arc<LogDirectories<S>>,
        throttles: Arc<ReplicationQuotas>,
        stats: Arc<BrokerTopicStats>,
    ) -> Self {
        let state = ManagerState { tasks: BTreeMap::new(), sources: HashMap::new(), closed: false };
        let (runtime, state) = (Handle::current(), Mutex::new(state));
        Self { node, directories, throttles, stats, runtime, state }
    }

    /// Starts fetching a partition from `leader`. `None` stops fetching, because this broker is the leader or there is
    /// no leader.
    pub(crate) fn follow(self: &Arc<Self>, partition: &Arc<Partition<S>>, leader: Option<NodeId>) {
        self.assign(&mut self.state.lock(), partition, leader);
    }

    /// Passes a partition that has moved to another log directory on to that directory's fetcher. Only its current
    /// fetcher may call this, between two requests, so that no two fetchers append to it in the same leader epoch.
    fn hand_over(self: &Arc<Self>, partition: &Arc<Partition<S>>, from: FetcherId) {
        let mut state = self.state.lock();
        if state.sources.get(&partition.id()) == Some(&from) {
            self.assign(&mut state, partition, Some(from.0));
        }
    }

    fn assign(
        self: &Arc<Self>,
        state: &mut ManagerState<S>,
        partition: &Arc<Partition<S>>,
        leader: Option<NodeId>,
    ) {
        let key = partition.id();
        let source = leader.map(|leader| (leader, fetcher_number(&self.node, partition)));
        let before = match source {
            Some(source) => state.sources.insert(key, source),
            None => state.sources.remove(&key),
        };
        if let Some(before) = before.filter(|before| Some(*before) != source) {
            state.remove_from_fetcher(before, key);
        }
        let Some(source) = source.filter(|_| !state.closed) else { return };
        let running = state.tasks.entry(source).or_insert_with(|| {
            let inbox = Arc::new(Inbox { changes: Mutex::default(), ready: Notify::new() });
            let metrics = Arc::new(FetcherMetrics::default());
            let task = FetcherTask::new(self, source, inbox.clone(), metrics.clone());
            FetcherHandle { inbox, metrics, task: self.runtime.spawn(task.run()) }
        });
        running.inbox.send(FetcherCommand::Follow(partition.clone()));
    }

    /// Removes a partition that this broker no longer hosts.
    pub(crate) fn remove_partition(&self, topic: TopicId, index: PartitionIndex) {
        let mut state = self.state.lock();
        let key = (topic, index);
        if let Some(source) = state.sources.remove(&key) {
            state.remove_from_fetcher(source, key);
        }
    }

    /// Stops all tasks. They write to no log afterwards.
    pub async fn stop(&self) {
        let tasks = {
            let mut state = self.state.lock();
            state.closed = true;
            std::mem::take(&mut state.tasks)
        };
        for running in tasks.into_values() {
            running.task.abort();
            // The task was aborted, so a `JoinError` is expected.
            let _ = running.task.await;
        }
    }
}

fn fetcher_number<S: Storage>(node: &NodeContext, partition: &Partition<S>) -> u32 {
    let count = node.config.load().replication.fetchers.max(1);
    let dir_index = u32::try_from(partition.dir_index()).unwrap_or(u32::MAX);
    let number = if count == 1 { 0 } else { fetcher_hash(partition.topic_partition()) % count };
    dir_index.saturating_mul(count).saturating_add(number)
}

/// As in Kafka, depends on the topic too, so that topics with a single partition are spread over the fetchers.
fn fetcher_hash(name: &ottla_types::TopicPartition) -> u32 {
    let add = |hash: u32, value: u32| hash.wrapping_mul(31).wrapping_add(value);
    let topic_hash = name.topic.bytes().map(u32::from).fold(0, add);
    add(topic_hash, name.partition.0).cast_signed().unsigned_abs()
}

impl<S: Storage> ManagerState<S> {
    fn remove_from_fetcher(&self, source: FetcherId, key: Key) {
        if let Some(running) = self.tasks.get(&source) {
            running.inbox.send(FetcherCommand::Leave(key));
        }
    }
}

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
    partitions: HashMap<Key, Arc<Partition<S>>>,
    link: BrokerLink,
    failures: u32,
}

/// Initial backoff when the leader is unreachable; doubles up to `replica.fetch.backoff.ms`.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// Number of consecutive failures after which a warning is logged.
const WARN_AFTER_FAILURES: u32 = 8;
const MAX_FAILURE_COUNT: u32 = 16;

impl<S: Storage> FetcherTask<S> {
    fn new(
        fetchers: &Arc<ReplicaFetcherManager<S>>,
        (leader, number): FetcherId,
        inbox: Arc<Inbox<S>>,
        metrics: Arc<FetcherMetrics>,
    ) -> Self {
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
            partitions: HashMap::new(),
            link: BrokerLink::new(
                leader,
                format!("broker-{}-fetcher-{number}", fetchers.node.id()),
            ),
            failures: 0,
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
            if std::mem::replace(&mut known_moves, moves) != moves {
                self.hand_over_moved(self.partitions.values());
                continue;
            }
            // Read the clock once, so that a partition's pause cannot expire between the quota check and planning the
            // fetch.
            let now = self.node.clock.now();
            self.pause_throttled_partitions(now);
            self.pause_hung_partitions(now);
            let (leader, partitions) = (self.leader, &self.partitions);
            let position = |key| partitions.get(&key)?.fetch_position(leader);
            let plan = self.core.plan(now, position);
            let Some(plan) = plan else {
                self.wait_for_work().await;
                continue;
            };
            let request = self.build_request(&plan);
            match self.send_fetch(&request).await {
                Ok(response) if response.error_code != 0 => {
                    let code = ErrorCode::from_code(response.error_code);
                    tracing::debug!(leader = %self.leader, ?code, "fetch response has an error; resetting the fetch session");
                    self.restart_after_backoff().await;
                }
                Ok(response) => {
                    self.failures = 0;
                    self.process_response(response).await;
                }
                Err(error) => {
                    // A single failure is normal after a leader has died. A leader that stays unreachable is worth one
                    // warning.
                    match self.failures == WARN_AFTER_FAILURES {
                        true => {
                            tracing::warn!(leader = %self.leader, %error, "fetch requests to the leader keep failing")
                        }
                        false => {
                            tracing::debug!(leader = %self.leader, %error, "error sending fetch request")
                        }
                    }
                    self.link.close();
                    self.restart_after_backoff().await;
                }
            }
        }
    }

    async fn restart_after_backoff(&mut self) {
        self.core.restart();
        let max_backoff = self.node.config.load().replication.fetch_backoff;
        let backoff = INITIAL_BACKOFF.saturating_mul(1 << self.failures).min(max_backoff);
        self.failures = (self.failures + 1).min(MAX_FAILURE_COUNT);
        // A new inbox message, for example after a leader change, ends the backoff early.
        let _ = tokio::time::timeout(backoff, self.inbox.ready.notified()).await;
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
        }
    }

    async fn wait_for_work(&self) {
        if self.partitions.is_empty() {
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
        FetchRequest {
            replica_state: ReplicaState {
                replica_id: self.node.id().to_wire(),
                replica_epoch: self.node.registration.raw_epoch(),
            },
            max_wait_ms: i32::try_from(replication.fetch_wait_max.as_millis()).unwrap_or(i32::MAX),
            min_bytes: saturate_i32(replication.fetch_bytes_min),
            max_bytes: saturate_i32(replication.fetch_response_bytes_max),
            session_id: plan.session_id,
            session_epoch: plan.session_epoch,
            topics: topics.collect(),
            forgotten_topics_data: forgotten.collect(),
            ..Default::default()
        }
    }

    async fn connect(&mut self) -> Result<Connection, ClientError> {
        let timeout = self.node.config.load().replication.socket_timeout;
        self.link.connect(&self.node, timeout).await
    }

    async fn send_fetch(&mut self, request: &FetchRequest) -> Result<FetchResponse, ClientError> {
        let connection = self.connect().await?;
        if let Some(address) = self.link.address() {
            let registry = &self.node.metrics;
            self.metrics.record_request(registry, (self.leader, self.number), address);
        }
        send_downgraded(&connection, request).await
    }

    /// Appends a fetch response to the logs and waits until the records are durable.
    async fn process_response(&mut self, response: FetchResponse) {
        self.core.advance_session(response.session_id);
        let mut to_sync = Vec::new();
        let mut diverged = Vec::new();
        let mut out_of_range = Vec::new();
        let mut to_restart = Vec::new();
        for topic in response.responses {
            for data in topic.partitions {
                let Some(index) = PartitionIndex::from_wire(data.partition_index) else { continue };
                let key = (TopicId(topic.topic_id), index);
                let found =
                    self.partitions.get(&key).cloned().zip(self.core.last_sent_position(key));
                let Some((partition, sent)) = found else { continue };
                match self.process_partition(key, &partition, &sent, data) {
                    FetchOutcome::Nothing => {}
                    FetchOutcome::Appended => to_sync.push(partition),
                    FetchOutcome::Diverged(epoch_end) => {
                        diverged.push((partition, sent, epoch_end))
                    }
                    FetchOutcome::OutOfRange => out_of_range.push((partition, sent)),
                    FetchOutcome::RestartAt(first, fetched) => {
                        to_restart.push((partition, sent, first, fetched))
                    }
                }
            }
        }
        // Sync truncated logs again, because a truncation invalidates any sync in progress.
        let truncated = diverged.iter().map(|(partition, ..)| partition);
        to_sync
            .extend(truncated.chain(out_of_range.iter().map(|(partition, _)| partition)).cloned());
        if !diverged.is_empty() {
            self.truncate_diverged(diverged).await;
        }
        if !out_of_range.is_empty() {
            self.handle_out_of_range(out_of_range).await;
        }
        if !to_restart.is_empty() {
            to_sync.extend(self.restart_logs(to_restart).await);
        }
        wait_until_durable(&to_sync).await;
        self.hand_over_moved(to_sync.iter());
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
            Some(ErrorCode::OffsetOutOfRange) => return FetchOutcome::OutOfRange,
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
        self.append(partition, sent, fetched)
    }

    fn append(
        &mut self,
        partition: &Arc<Partition<S>>,
        sent: &Position,
        fetched: LeaderFetchResponse,
    ) -> FetchOutcome {
        let key = (partition.topic_id(), partition.topic_partition().partition);
        let bytes = fetched.records.len();
        match partition.append_from_leader(sent, fetched.clone(), self.node.clock.wall()) {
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
    /// The fetch offset is outside the leader's log.
    OutOfRange,
    /// The log must be fully truncated and restarted at this offset before these records are appended: their first
    /// batch begins before the local or the leader's log start offset, or all local records have been deleted.
    RestartAt(Offset, LeaderFetchResponse),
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

#[cfg(test)]
mod tests {
    use ottla_types::TopicPartition;

    #[test]
    fn fetcher_hash_is_kafkas() {
        // 31 * "orders".hashCode() + partition, in Java's 32-bit arithmetic, without the sign.
        let hash = |name| super::fetcher_hash(&TopicPartition::parse(name).unwrap());
        assert_eq!([hash("orders-0"), hash("orders-1")], [1_207_109_189, 1_207_109_188]);
    }
}
