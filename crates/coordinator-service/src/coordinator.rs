//! Runs coordinators: one shard for each internal topic partition that this broker leads.
//!
//! The `coordinator` crate runs the state machines on their partitions; this module adds locking, tasks and timers.
//! Requests are handled on the connection's task under a briefly held shard lock. One task runs the timers of all
//! shards; a shard has its own task only while it is loading or waiting for the high watermark. [`load`] replays a
//! partition.

mod backlog;
mod kind;
mod load;
mod shard;
mod timers;

use std::sync::Arc;

use dashmap::DashMap;
pub(crate) use kind::{CoordinatorKind, Request, Response};
pub use load::LoadProblems;
use ottla_log::Admission;
use ottla_metadata::ImageDelta;
use ottla_metrics::WindowedStats;
use ottla_node_context::{Clock, NodeContext};
use ottla_partitions::{Partition, ReplicaManager};
use ottla_sys::essential;
use ottla_types::{LeaderEpoch, MonoTime, Now, PartitionIndex, TopicId, java_string_hash};
pub(crate) use shard::Shard;
use timers::Timers;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// All of this broker's shards for one kind of coordinator. Cheap to clone.
pub(crate) struct Coordinator<K: CoordinatorKind>(Arc<Inner<K>>);

impl<K: CoordinatorKind> Clone for Coordinator<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Inner<K: CoordinatorKind> {
    node: Arc<NodeContext>,
    shards: DashMap<PartitionIndex, Arc<Shard<K>>>,
    env: Arc<ShardEnv<K>>,
    timers: JoinHandle<()>,
}

impl<K: CoordinatorKind> Drop for Inner<K> {
    fn drop(&mut self) {
        self.timers.abort();
    }
}

/// State shared by all shards.
pub(crate) struct ShardEnv<K: CoordinatorKind> {
    clock: Clock,
    runtime: Handle,
    timers: Timers,
    /// Recent partition load times, in milliseconds.
    load_times: WindowedStats,
    /// The partitions that are loaded even if they contain undecodable records.
    skips_undecodable: Vec<String>,
    context: K,
}

impl<K: CoordinatorKind> ShardEnv<K> {
    fn now(&self) -> Now {
        Now { mono: self.clock.now(), wall: self.clock.wall() }
    }
}

/// A coordinator's response to one request, available immediately or later.
pub enum CoordinatorResponse<R> {
    /// The response is ready, and nothing was appended for it.
    Ready(R),
    /// The response is sent later.
    Pending(oneshot::Receiver<R>),
}

impl<A: Send + 'static> CoordinatorResponse<A> {
    /// Waits for the response; returns `None` if the coordinator has stopped.
    pub async fn wait(self) -> Option<A> {
        match self {
            Self::Ready(response) => Some(response),
            Self::Pending(receiver) => receiver.await.ok(),
        }
    }
}

impl<K: CoordinatorKind> Coordinator<K> {
    /// Creates a coordinator with no shards. Must be called inside a tokio runtime.
    pub(crate) fn start(node: &Arc<NodeContext>, context: K) -> Self {
        let env = Arc::new(ShardEnv {
            clock: node.clock,
            skips_undecodable: node.layers.load().partitions_skipping_undecodable_records(),
            runtime: Handle::current(),
            timers: Timers::default(),
            load_times: WindowedStats::default(),
            context,
        });
        Self(Arc::new_cyclic(|inner| Inner {
            node: node.clone(),
            shards: DashMap::new(),
            timers: env.runtime.spawn(essential::task(
                "coordinator timers",
                timers::run(inner.clone(), env.clone()),
            )),
            env,
        }))
    }

    pub(crate) fn context(&self) -> &K {
        &self.0.env.context
    }

    /// Applies a metadata delta: loads partitions that this broker now leads and unloads the others.
    pub(crate) fn apply_delta(&self, replicas: &ReplicaManager, delta: &ImageDelta) {
        let node = Some(replicas.node.id());
        let mut lost = Vec::new();
        let mut led = Vec::new();
        for changed in delta.partitions.iter().filter(|changed| &*changed.topic.name == K::TOPIC) {
            let topic = changed.topic.id;
            let index = changed.partition;
            match &changed.state.new {
                Some(state) if state.leader == node => led.push((topic, index, state.leader_epoch)),
                _ => lost.push((topic, index)),
            }
        }

        // Resign before electing: if the topic was recreated, the same partition index is in both `lost` and `led`.
        for (topic, index) in lost {
            self.on_resignation(topic, index);
        }

        for (topic, index, epoch) in led {
            let hosted = replicas.partitions.find(Some(topic), K::TOPIC);
            match hosted.and_then(|topic| topic.partition(index)) {
                Some(partition) => self.on_election(partition, epoch),
                // The replica is offline. The replica manager has already logged why.
                None => self.on_resignation(topic, index),
            }
        }
    }

    /// Loads a partition that this broker leads in `epoch`. An already loaded shard is kept if no other broker has led
    /// the partition in between.
    pub(crate) fn on_election(&self, partition: Arc<Partition>, epoch: LeaderEpoch) {
        let index = partition.topic_partition().partition;
        if let Some(existing) = self.shard(index) {
            // A shard that failed to load is closed, so it is reloaded here.
            if existing.topic_id() == partition.topic_id()
                && !existing.is_closed()
                && existing.advance_epoch(epoch)
            {
                return;
            }
            self.on_resignation(existing.topic_id(), index);
        }
        let shard = Shard::new(partition, epoch, self.0.env.clone());
        self.0.shards.insert(index, shard.clone());
        self.0.env.runtime.spawn(load::load_shard(shard));
    }

    /// Closes the shard of a partition that was deleted or has a new leader; pending requests are rejected.
    pub(crate) fn on_resignation(&self, topic: TopicId, index: PartitionIndex) {
        let lost = self.0.shards.remove_if(&index, |_, shard| shard.topic_id() == topic);
        if let Some((_, shard)) = lost {
            shard.close();
            shard.read_machine(|machine| self.context().on_shard_removed(machine));
        }
    }

    /// Closes all shards on shutdown: pending requests are rejected and nothing more is appended.
    pub(crate) fn close(&self) {
        self.shards().iter().for_each(|shard| shard.close());
    }

    /// Submits a request to a partition's shard. If there is no shard, this broker is not the coordinator.
    pub(crate) fn submit(
        &self,
        partition: PartitionIndex,
        request: Request<K>,
    ) -> CoordinatorResponse<Response<K>> {
        self.submit_transactional(partition, request, Admission::default())
    }

    /// Like [`Self::submit`], with the transaction verification result that lets the append begin a transaction.
    pub(crate) fn submit_transactional(
        &self,
        partition: PartitionIndex,
        request: Request<K>,
        admission: Admission,
    ) -> CoordinatorResponse<Response<K>> {
        match self.led_shard(partition) {
            Some(shard) => shard.submit(request, admission),
            None => CoordinatorResponse::Ready(K::not_coordinator_response(request)),
        }
    }

    /// Submits a request to the shard of every partition that this broker leads.
    pub(crate) fn submit_to_all(
        &self,
        request: impl Fn() -> Request<K>,
    ) -> Vec<CoordinatorResponse<Response<K>>> {
        let shards = self.shards().into_iter().filter(|shard| !self.is_deposed(shard));
        shards.map(|shard| shard.submit(request(), Admission::default())).collect()
    }

    /// Like [`Self::shard`], but `None` if this broker no longer leads the partition.
    pub(crate) fn led_shard(&self, index: PartitionIndex) -> Option<Arc<Shard<K>>> {
        self.shard(index).filter(|shard| !self.is_deposed(shard))
    }

    /// Whether the shard may have outlived this broker's leadership, because its partition is on a hung disk. The
    /// published image may also be older than the shard, which is why the epochs are compared.
    fn is_deposed(&self, shard: &Shard<K>) -> bool {
        let node = self.0.node.id();
        let image = self.0.node.image.load();
        let topic = image.topic_by_id(shard.topic_id());
        let state = topic.and_then(|topic| topic.partitions.get(&shard.index()));
        state.is_some_and(|it| it.leader != Some(node) && shard.first_epoch < it.leader_epoch)
            || shard.has_resigned()
    }

    /// Average and maximum recent partition load time, in milliseconds.
    pub(crate) fn load_times(&self) -> Option<(f64, f64)> {
        self.0.env.load_times.read(self.0.env.clock.now().since(MonoTime::ZERO))
    }

    pub(crate) fn load_problems(&self) -> LoadProblems {
        let mut sum = LoadProblems::default();
        for shard in self.shards() {
            let problems = shard.load_problems.lock();
            sum.skipped_records += problems.skipped_records;
            sum.failed_partitions += problems.failed_partitions;
        }
        sum
    }

    /// All shards, in partition order.
    pub(crate) fn shards(&self) -> Vec<Arc<Shard<K>>> {
        let mut shards: Vec<_> = self.0.shards.iter().map(|entry| entry.value().clone()).collect();
        shards.sort_by_key(|shard| shard.index());
        shards
    }

    /// The shards that are not blocked on a disk, for metrics.
    pub(crate) fn responsive_shards(&self) -> Vec<Arc<Shard<K>>> {
        self.shards().into_iter().filter(|shard| !shard.is_blocked()).collect()
    }

    /// Delivers a metadata event to every shard, without waiting for one that is blocked on a disk.
    pub(crate) fn broadcast(&self, event: impl Fn(&mut K::Machine) + Send + Sync + 'static) {
        let event = Arc::new(event);
        for shard in self.shards() {
            let event = event.clone();
            shard.deliver_or_queue(Box::new(move |machine| event(machine)));
        }
    }

    pub(crate) fn shard(&self, index: PartitionIndex) -> Option<Arc<Shard<K>>> {
        self.0.shards.get(&index).map(|shard| shard.clone())
    }
}

/// The internal topic partition for `key`. `partitions` is the partition count to assume while the topic does not
/// exist.
pub(crate) fn partition_for(
    node: &NodeContext,
    topic: &str,
    partitions: u32,
    key: &str,
) -> PartitionIndex {
    let image = node.image.load();
    let actual_count =
        image.topic(topic).and_then(|topic| u32::try_from(topic.partitions.len()).ok());
    hash_to_partition(key, actual_count.unwrap_or(partitions))
}

/// Kafka's mapping: the absolute value of Java's `String.hashCode` (0 for `i32::MIN`) modulo the partition count.
fn hash_to_partition(key: &str, partitions: u32) -> PartitionIndex {
    let hash = java_string_hash(key).checked_abs().map_or(0, i32::unsigned_abs);
    PartitionIndex(hash % partitions.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_to_partition_mapping_matches_kafka() {
        // "foo" hashes to 101574 and "test" to 3556498. The other keys cover negative hashes and the empty string.
        assert_eq!(hash_to_partition("foo", 50), PartitionIndex(24));
        assert_eq!(hash_to_partition("test", 50), PartitionIndex(48));
        assert_eq!(java_string_hash("my-group"), -1_906_497_762);
        assert_eq!(hash_to_partition("my-group", 50), PartitionIndex(12));
        assert_eq!(java_string_hash("polygenelubricants"), i32::MIN);
        assert_eq!(hash_to_partition("polygenelubricants", 50), PartitionIndex(0));
        assert_eq!(hash_to_partition("", 50), PartitionIndex(0));
    }
}
