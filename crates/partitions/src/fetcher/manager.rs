//! Assigns each followed partition to a fetcher task, and starts and stops those tasks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ottla_log::{FsStorage, Storage};
use ottla_metrics::{Counter, table};
use ottla_node_context::NodeContext;
use ottla_sys::essential;
use ottla_types::{MonoTime, NodeId, PartitionIndex, TopicId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::metrics::thread_name;
use super::{FetcherId, FetcherMetrics, FetcherTask, Key};
use crate::directories::LogDirectories;
use crate::partition::Partition;
use crate::stats::BrokerTopicStats;
use crate::throttles::ReplicationQuotas;

/// All fetchers of this broker.
pub struct ReplicaFetcherManager<S: Storage = FsStorage> {
    pub(super) node: Arc<NodeContext>,
    pub(super) directories: Arc<LogDirectories<S>>,
    pub(super) throttles: Arc<ReplicationQuotas>,
    pub(super) stats: Arc<BrokerTopicStats>,
    pub(super) read_ahead_fetches: Arc<Counter>,
    runtime: Handle,
    state: Mutex<ManagerState<S>>,
}

/// A leader that this broker keeps failing to fetch from.
#[derive(Debug)]
#[non_exhaustive]
pub struct LastingFetchError {
    /// The leader.
    pub leader: NodeId,
    /// The last error.
    pub error: String,
    /// The affected partitions, if the leader's other fetchers work.
    pub partitions: Option<Vec<(TopicId, PartitionIndex)>>,
}

/// Handle to a running fetcher task.
struct FetcherHandle<S: Storage> {
    inbox: Arc<Inbox<S>>,
    metrics: Arc<FetcherMetrics>,
    task: JoinHandle<()>,
    partition_count: usize,
}

struct ManagerState<S: Storage> {
    tasks: BTreeMap<FetcherId, FetcherHandle<S>>,
    /// The fetcher that each partition is assigned to.
    sources: HashMap<Key, FetcherId>,
    closed: bool,
}

/// Pending messages for a fetcher task.
pub(super) struct Inbox<S: Storage> {
    pub(super) changes: Mutex<Vec<FetcherCommand<S>>>,
    pub(super) ready: Notify,
    /// Like `ready`, but only for [`FetcherCommand::Follow`].
    pub(super) followed: Notify,
    /// Notified when a partition arrives from another fetcher of the same leader.
    pub(super) handed_over: Notify,
    /// Notified when the last partition leaves.
    pub(super) emptied: Notify,
}

pub(super) enum FetcherCommand<S: Storage> {
    Follow(Arc<Partition<S>>),
    Leave(Key),
}

impl<S: Storage> Inbox<S> {
    fn send(&self, change: FetcherCommand<S>) {
        let is_follow = matches!(change, FetcherCommand::Follow(_));
        self.changes.lock().push(change);
        self.ready.notify_one();
        if is_follow {
            self.followed.notify_one();
        }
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
        let runtime = Handle::current();
        let state = Mutex::new(state);
        let read_ahead_fetches = node.metrics.counter(&table::READ_AHEAD_FETCHES, &[]);
        Self { node, directories, throttles, stats, read_ahead_fetches, runtime, state }
    }

    /// Starts fetching a partition from `leader`. `None` stops fetching, because this broker is the leader or there is
    /// no leader.
    pub(crate) fn follow(self: &Arc<Self>, partition: &Arc<Partition<S>>, leader: Option<NodeId>) {
        self.assign(&mut self.state.lock(), partition, leader);
    }

    /// The leaders whose fetch requests keep failing.
    pub fn lasting_errors(&self) -> Vec<LastingFetchError> {
        let state = self.state.lock();
        let leaders = BTreeSet::from_iter(state.tasks.keys().map(|(leader, _)| *leader));

        leaders.into_iter().filter_map(|leader| state.lasting_error(leader)).collect()
    }

    /// Passes a partition that has moved to another log directory on to that directory's fetcher. Only its current
    /// fetcher may call this, between two requests, so that no two fetchers append to it in the same leader epoch.
    pub(super) fn hand_over(self: &Arc<Self>, partition: &Arc<Partition<S>>, from: FetcherId) {
        let mut state = self.state.lock();
        if state.sources.get(&partition.id()) == Some(&from) {
            self.assign(&mut state, partition, Some(from.0));

            let target = state.sources.get(&partition.id()).and_then(|id| state.tasks.get(id));
            if let Some(fetcher) = target {
                fetcher.inbox.handed_over.notify_one();
            }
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

        let Some(source) = source else { return };
        if state.closed {
            return;
        }

        let running = state.tasks.entry(source).or_insert_with(|| self.spawn_fetcher(source));
        if before != Some(source) {
            running.partition_count += 1;
        }
        running.inbox.send(FetcherCommand::Follow(partition.clone()));
    }

    fn spawn_fetcher(self: &Arc<Self>, source: FetcherId) -> FetcherHandle<S> {
        let inbox = Arc::new(Inbox {
            changes: Mutex::default(),
            ready: Notify::new(),
            followed: Notify::new(),
            handed_over: Notify::new(),
            emptied: Notify::new(),
        });
        let metrics = Arc::new(FetcherMetrics::default());
        let fetcher = FetcherTask::new(self, source, inbox.clone(), metrics.clone());
        let task = self.runtime.spawn(essential::task("replica fetcher", fetcher.run()));
        FetcherHandle { inbox, metrics, task, partition_count: 0 }
    }

    /// Removes a partition that this broker no longer hosts.
    pub(crate) fn remove_partition(&self, topic: TopicId, index: PartitionIndex) {
        let mut state = self.state.lock();
        let key = (topic, index);
        if let Some(source) = state.sources.remove(&key) {
            state.remove_from_fetcher(source, key);
        }
    }

    /// The lowest request rate of any fetcher, per second; 0 if there are no fetchers.
    pub fn min_fetch_rate(&self, now: MonoTime) -> f64 {
        let state = self.state.lock();
        let rates = state.tasks.values().filter_map(|fetcher| fetcher.metrics.rate(now));
        rates.reduce(f64::min).unwrap_or_default()
    }

    /// Number of fetchers that exited unexpectedly.
    pub fn dead_fetcher_count(&self) -> usize {
        self.state.lock().tasks.values().filter(|fetcher| fetcher.task.is_finished()).count()
    }

    /// The name of a partition's fetcher, as used in metrics.
    pub fn fetcher_name(&self, key: Key) -> Option<String> {
        self.state.lock().sources.get(&key).copied().map(thread_name)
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

pub(super) fn fetcher_number<S: Storage>(node: &NodeContext, partition: &Partition<S>) -> u32 {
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
    fn lasting_error(&self, leader: NodeId) -> Option<LastingFetchError> {
        let active = self.tasks.iter().filter(|(id, it)| id.0 == leader && it.partition_count > 0);

        // If only some fetchers are rejected, their partitions are the cause, such as those of a new topic.
        let rejections = active.clone().map(|(_, it)| it.metrics.lasting_rejection.lock().clone());
        if let Some(error) = rejections.collect::<Option<Vec<_>>>().and_then(|mut all| all.pop()) {
            return Some(LastingFetchError { leader, error, partitions: None });
        }

        let errors = active
            .clone()
            .filter_map(|(id, it)| Some((id, it.metrics.lasting_error.lock().clone()?)));
        let errors = BTreeMap::from_iter(errors);
        let error = errors.values().next()?.clone();

        let affected = self.sources.iter().filter(|(_, source)| errors.contains_key(source));
        let partitions =
            (errors.len() < active.count()).then(|| affected.map(|(key, _)| *key).collect());
        Some(LastingFetchError { leader, error, partitions })
    }

    fn remove_from_fetcher(&mut self, source: FetcherId, key: Key) {
        let Some(running) = self.tasks.get_mut(&source) else { return };
        running.inbox.send(FetcherCommand::Leave(key));

        running.partition_count -= 1;
        if running.partition_count == 0 {
            running.inbox.emptied.notify_waiters();
        }
    }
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
