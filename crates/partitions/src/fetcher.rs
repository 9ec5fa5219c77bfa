//! Replicates partitions from their leaders, with `num.replica.fetchers` tasks per source broker regardless of how many
//! partitions it leads.
//!
//! The `replica` crate plans the next Fetch; the task sends it and appends the response to the logs. A fetch offset
//! tells the leader that all earlier records are durable here, so the next Fetch waits for the sync. [`diverged`]
//! repairs logs that diverge from the leader's.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::{ClientError, Connection};
use ottla_codec::Str;
use ottla_links::{BrokerLink, NodeContext, send_fitted};
use ottla_log::{FsStorage, Shortage, Storage};
use ottla_protocol::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use ottla_protocol::fetch_response::{FetchResponse, PartitionData};
use ottla_replica::{EpochEnd, FetchPlan, Fetcher, Position};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::directories::LogDirectories;
use crate::partition::{FollowError, FromLeader, Partition};
use crate::purgatory::Wait;
use crate::stats::BrokerTopicStats;
use crate::throttles::{End, Throttles};

mod diverged;
mod figures;

use figures::Figures;

type Key = (TopicId, PartitionIndex);
/// Identifies a fetcher: the source broker, and the fetcher's number for that broker.
type Source = (NodeId, u32);

/// All fetchers of this broker.
pub struct Fetchers<S: Storage = FsStorage> {
    node: Arc<NodeContext>,
    directories: Arc<LogDirectories<S>>,
    throttles: Arc<Throttles>,
    stats: Arc<BrokerTopicStats>,
    runtime: Handle,
    state: Mutex<State<S>>,
}

/// Handle to a running fetcher task.
struct Running<S: Storage> {
    inbox: Arc<Inbox<S>>,
    figures: Arc<Figures>,
    task: JoinHandle<()>,
}

struct State<S: Storage> {
    tasks: BTreeMap<Source, Running<S>>,
    /// The fetcher that each partition is assigned to.
    sources: HashMap<Key, Source>,
    closed: bool,
}

/// Pending messages for a fetcher task.
struct Inbox<S: Storage> {
    changes: Mutex<Vec<Change<S>>>,
    ready: Notify,
}

enum Change<S: Storage> {
    Follow(Arc<Partition<S>>),
    Leave(Key),
}

impl<S: Storage> Inbox<S> {
    fn tell(&self, change: Change<S>) {
        self.changes.lock().push(change);
        self.ready.notify_one();
    }
}

impl<S: Storage> Fetchers<S> {
    /// Creates the manager. Its tasks run on the current runtime.
    pub(crate) fn new(
        node: Arc<NodeContext>,
        directories: Arc<LogDirectories<S>>,
        throttles: Arc<Throttles>,
        stats: Arc<BrokerTopicStats>,
    ) -> Self {
        let state = State { tasks: BTreeMap::new(), sources: HashMap::new(), closed: false };
        let (runtime, state) = (Handle::current(), Mutex::new(state));
        Self { node, directories, throttles, stats, runtime, state }
    }

    /// Starts fetching a partition from `leader`. `None` stops fetching, because this broker is the leader or there is
    /// no leader.
    pub(crate) fn follow(&self, partition: &Arc<Partition<S>>, leader: Option<NodeId>) {
        let key = (partition.topic_id(), partition.topic_partition().partition);
        let count = self.node.config.load().replication.fetchers.max(1);
        let source = leader.map(|leader| (leader, key.1.0 % count));
        let mut state = self.state.lock();
        let before = match source {
            Some(source) => state.sources.insert(key, source),
            None => state.sources.remove(&key),
        };
        if let Some(before) = before.filter(|before| Some(*before) != source) {
            state.leave(before, key);
        }
        let Some(source) = source.filter(|_| !state.closed) else { return };
        let running = state.tasks.entry(source).or_insert_with(|| {
            let inbox = Arc::new(Inbox { changes: Mutex::default(), ready: Notify::new() });
            let figures = Arc::new(Figures::default());
            let task = Task::new(self, source, inbox.clone(), figures.clone());
            Running { inbox, figures, task: self.runtime.spawn(task.run()) }
        });
        running.inbox.tell(Change::Follow(partition.clone()));
    }

    /// Removes a partition that this broker no longer hosts.
    pub(crate) fn forget(&self, topic: TopicId, index: PartitionIndex) {
        let mut state = self.state.lock();
        let key = (topic, index);
        if let Some(source) = state.sources.remove(&key) {
            state.leave(source, key);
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

impl<S: Storage> State<S> {
    fn leave(&self, source: Source, key: Key) {
        if let Some(running) = self.tasks.get(&source) {
            running.inbox.tell(Change::Leave(key));
        }
    }
}

/// A task that fetches from one source broker.
struct Task<S: Storage> {
    node: Arc<NodeContext>,
    directories: Arc<LogDirectories<S>>,
    throttles: Arc<Throttles>,
    stats: Arc<BrokerTopicStats>,
    leader: NodeId,
    number: u32,
    inbox: Arc<Inbox<S>>,
    figures: Arc<Figures>,
    core: Fetcher<Key>,
    partitions: HashMap<Key, Arc<Partition<S>>>,
    link: BrokerLink,
    failures: u32,
}

/// Initial backoff when the leader is unreachable; doubles up to `replica.fetch.backoff.ms`.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
/// Number of consecutive failures after which a warning is logged.
const FAILURES_TOLD: u32 = 8;
const FAILURES_COUNTED: u32 = 16;

impl<S: Storage> Task<S> {
    fn new(
        fetchers: &Fetchers<S>,
        (leader, number): Source,
        inbox: Arc<Inbox<S>>,
        figures: Arc<Figures>,
    ) -> Self {
        Self {
            node: fetchers.node.clone(),
            directories: fetchers.directories.clone(),
            throttles: fetchers.throttles.clone(),
            stats: fetchers.stats.clone(),
            leader,
            number,
            inbox,
            figures,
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
        loop {
            // Records from an earlier leader, or from before a crash, may not be durable yet, but the first fetch
            // offset implies that they are.
            until_durable(&self.take_changes()).await;
            self.hold_throttled();
            let (leader, partitions) = (self.leader, &self.partitions);
            let position = |key| partitions.get(&key)?.position(leader);
            let plan = self.core.plan(self.node.clock.now(), position);
            let Some(plan) = plan else {
                self.idle().await;
                continue;
            };
            let request = self.request(&plan);
            match self.exchange(&request).await {
                Ok(response) => {
                    self.failures = 0;
                    self.take(response).await;
                }
                Err(error) => {
                    // A single failure is normal after a leader has died. A leader that stays unreachable is worth one
                    // warning.
                    match self.failures == FAILURES_TOLD {
                        true => {
                            tracing::warn!(leader = %self.leader, %error, "fetch requests to the leader keep failing")
                        }
                        false => {
                            tracing::debug!(leader = %self.leader, %error, "error sending fetch request")
                        }
                    }
                    self.link.close();
                    self.core.restart();
                    let longest = self.node.config.load().replication.fetch_backoff;
                    let pause = PAUSE_FIRST.saturating_mul(1 << self.failures).min(longest);
                    self.failures = (self.failures + 1).min(FAILURES_COUNTED);
                    // Any change, such as a new leader, cuts the backoff short.
                    let _ = tokio::time::timeout(pause, self.inbox.ready.notified()).await;
                }
            }
        }
    }

    /// Applies the changes from the inbox; returns the partitions that are newly followed.
    fn take_changes(&mut self) -> Vec<Arc<Partition<S>>> {
        let mut followed = Vec::new();
        for change in std::mem::take(&mut *self.inbox.changes.lock()) {
            match change {
                Change::Follow(partition) => {
                    let key = (partition.topic_id(), partition.topic_partition().partition);
                    followed.push(partition.clone());
                    self.partitions.insert(key, partition);
                    self.core.follow(key);
                }
                Change::Leave(key) => {
                    self.partitions.remove(&key);
                    self.core.leave(key);
                }
            }
        }
        followed
    }

    /// Pauses throttled partitions that are out of sync while the follower quota is exceeded.
    fn hold_throttled(&mut self) {
        let now = self.node.clock.now();
        let config = self.node.config.load();
        let until = self.throttles.exceeded_until(End::Follower, &config.replication, now);
        let Some(until) = until else { return };
        // Check again after a while, because the quota may change.
        let until = until.min(now.after(config.replication.fetch_backoff));
        let own = self.node.id();
        for (key, partition) in &self.partitions {
            if partition.is_throttled(End::Follower, own) && partition.may_hold_up(own) {
                self.core.hold(*key, until);
            }
        }
    }

    async fn idle(&self) {
        if self.partitions.is_empty() {
            let registry = &self.node.metrics;
            self.figures.forget(registry, (self.leader, self.number));
        }
        let ready = self.inbox.ready.notified();
        match self.core.poll_timeout() {
            None => ready.await,
            Some(due) => {
                let left = self.node.clock.until(due);
                let _ = tokio::time::timeout(left, ready).await;
            }
        }
    }

    fn request(&self, plan: &FetchPlan<Key>) -> FetchRequest {
        let config = self.node.config.load();
        let raw = |bytes: u64| i32::try_from(bytes).unwrap_or(i32::MAX);
        let replication = &config.replication;
        let mut topics: Vec<(TopicId, Vec<FetchPartition>)> = Vec::new();
        for key in &plan.fetch {
            let Some(at) = self.core.sent(*key) else { continue };
            let partition = FetchPartition {
                partition: key.1.to_wire(),
                current_leader_epoch: at.leader_epoch.to_wire(),
                fetch_offset: at.offset.to_wire(),
                last_fetched_epoch: LeaderEpoch::option_to_wire(at.last_epoch),
                log_start_offset: at.log_start.to_wire(),
                partition_max_bytes: raw(replication.fetch_bytes_max),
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
            min_bytes: raw(replication.fetch_bytes_min),
            max_bytes: raw(replication.fetch_response_bytes_max),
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

    async fn exchange(&mut self, request: &FetchRequest) -> Result<FetchResponse, ClientError> {
        let connection = self.connect().await?;
        if let Some(address) = self.link.address() {
            let registry = &self.node.metrics;
            self.figures.asked(registry, (self.leader, self.number), address);
        }
        send_fitted(&connection, request).await
    }

    /// Appends a fetch response to the logs and waits until the records are durable.
    async fn take(&mut self, response: FetchResponse) {
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => self.core.answered(response.session_id),
            other => {
                tracing::debug!(leader = %self.leader, ?other, "fetch response has an error; resetting the fetch session");
                return self.core.restart();
            }
        }
        let mut grown = Vec::new();
        let mut parted = Vec::new();
        let mut outside = Vec::new();
        let mut begun = Vec::new();
        for topic in response.responses {
            for data in topic.partitions {
                let Some(index) = PartitionIndex::from_wire(data.partition_index) else { continue };
                let key = (TopicId(topic.topic_id), index);
                let found = self.partitions.get(&key).cloned().zip(self.core.sent(key));
                let Some((partition, sent)) = found else { continue };
                match self.take_one(key, &partition, &sent, data) {
                    Taken::Nothing => {}
                    Taken::Grown => grown.push(partition),
                    Taken::Parted(leaders) => parted.push((partition, sent, leaders)),
                    Taken::Outside => outside.push((partition, sent)),
                    Taken::Begins(first, fetched) => begun.push((partition, sent, first, fetched)),
                }
            }
        }
        // A sync that was in progress does not apply to a log that has been truncated in the meantime.
        let cut = parted.iter().map(|(partition, ..)| partition);
        grown.extend(cut.chain(outside.iter().map(|(partition, _)| partition)).cloned());
        if !parted.is_empty() {
            self.go_back(parted).await;
        }
        if !outside.is_empty() {
            self.find_range(outside).await;
        }
        if !begun.is_empty() {
            grown.extend(self.begin_again(begun).await);
        }
        until_durable(&grown).await;
    }

    fn take_one(
        &mut self,
        key: Key,
        partition: &Arc<Partition<S>>,
        sent: &Position,
        data: PartitionData,
    ) -> Taken {
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => return Taken::Outside,
            other => {
                let name = partition.topic_partition();
                tracing::debug!(partition = %name, leader = %self.leader, ?other, "fetch failed for partition");
                let longest = self.node.config.load().replication.fetch_backoff;
                self.core.failed(key, self.node.clock.now(), longest);
                return Taken::Nothing;
            }
        }
        if let Some(end) = Offset::from_wire(data.diverging_epoch.end_offset) {
            let epoch = LeaderEpoch::from_wire(data.diverging_epoch.epoch);
            // Without an epoch the two logs have nothing in common.
            return Taken::Parted(epoch.map(|epoch| EpochEnd { epoch, end }));
        }
        let records = data.records.as_ref().and_then(|records| records.as_bytes().cloned());
        let fetched = FromLeader {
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
        fetched: FromLeader,
    ) -> Taken {
        let key = (partition.topic_id(), partition.topic_partition().partition);
        let bytes = fetched.records.len();
        match partition.append_from_leader(sent, fetched.clone(), self.node.clock.wall()) {
            Ok(grown) => {
                self.core.succeeded(key);
                self.core.moved(key);
                self.figures.received(bytes);
                let moves =
                    bytes > 0 && partition.is_joining(&self.node.image.load(), self.node.id());
                self.stats.replicated_in(bytes, moves);
                if partition.is_throttled(End::Follower, self.node.id()) {
                    let config = &self.node.config.load().replication;
                    let now = self.node.clock.now();
                    self.throttles.record(End::Follower, bytes, config, now);
                }
                if grown { Taken::Grown } else { Taken::Nothing }
            }
            Err(FollowError::Moved) => {
                self.core.moved(key);
                Taken::Nothing
            }
            Err(FollowError::Begins(first)) => Taken::Begins(first, fetched),
            Err(FollowError::Refused(error)) => {
                let partition = partition.topic_partition();
                // The log directory already logs each shortage once.
                if Shortage::of(&error).is_none() {
                    tracing::warn!(%partition, leader = %self.leader, %error, "failed to append records fetched from the leader");
                }
                let longest = self.node.config.load().replication.fetch_backoff;
                self.core.failed(key, self.node.clock.now(), longest);
                Taken::Nothing
            }
            // The partition is followed again if its log is recovered.
            Err(FollowError::Failed) => {
                self.core.leave(key);
                Taken::Nothing
            }
        }
    }
}

/// The result of processing one partition in a fetch response.
enum Taken {
    /// No further action is needed.
    Nothing,
    /// Records were appended.
    Grown,
    /// The log diverges from the leader's. Holds the last common epoch and its end offset on the leader, if there is
    /// one.
    Parted(Option<EpochEnd>),
    /// The fetch offset is outside the leader's log.
    Outside,
    /// The log must be fully truncated and restarted at this offset before these records are appended: their first
    /// batch begins before the local or the leader's log start offset, or all local records have been deleted.
    Begins(Offset, FromLeader),
}

/// Waits until all records of these partitions are as durable as configured.
pub async fn until_durable<S: Storage>(partitions: &[Arc<Partition<S>>]) {
    let mut pending: Vec<_> = partitions.iter().collect();
    // Any change to a partition's metadata also ends the wait, so each partition is polled until it has nothing left to
    // sync.
    while !pending.is_empty() {
        let wait = Wait::new(pending.len() + 1);
        pending.retain(|partition| {
            let waits = partition.wake_when_durable(&wait);
            if !waits {
                wait.event();
            }
            waits
        });
        wait.event();
        wait.done().await;
    }
}

/// The partition's topic name, for requests that do not use topic ids.
fn name_of<S: Storage>(partition: &Partition<S>) -> Str {
    Str::from(partition.topic().as_str())
}
