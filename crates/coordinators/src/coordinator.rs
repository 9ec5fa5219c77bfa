//! Drives coordinators: one shard for each partition of an internal topic that this broker leads.
//!
//! Crate `coordinator` runs them on their partitions; here they get a lock, tasks and timers. Requests are handled on the
//! connection's own task, under a shard's short lock. One task runs the timers of all shards, and a shard has a task of
//! its own only while it is loaded or waits for the high watermark. [`load`] reads a partition back.

mod kind;
mod load;
mod shard;
mod timers;

use std::sync::Arc;

use dashmap::DashMap;
pub(crate) use kind::{Kind, Request, Response};
use ottla_links::{Clock, NodeContext};
use ottla_log::Admission;
use ottla_metadata::ImageDelta;
use ottla_metrics::Recent;
use ottla_partitions::{Partition, ReplicaManager};
use ottla_types::{LeaderEpoch, MonoTime, Now, PartitionIndex, TopicId, java_string_hash};
pub(crate) use shard::Shard;
use timers::Timers;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The coordinators of one kind on this broker. Cheap to clone.
pub(crate) struct Coordinator<K: Kind>(Arc<Inner<K>>);

impl<K: Kind> Clone for Coordinator<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Inner<K: Kind> {
    shards: DashMap<PartitionIndex, Arc<Shard<K>>>,
    env: Arc<Env<K>>,
    timers: JoinHandle<()>,
}

impl<K: Kind> Drop for Inner<K> {
    fn drop(&mut self) {
        self.timers.abort();
    }
}

/// What all shards share.
pub(crate) struct Env<K: Kind> {
    clock: Clock,
    runtime: Handle,
    timers: Timers,
    /// Recent load times of partitions, in milliseconds.
    loads: Recent,
    context: K,
}

impl<K: Kind> Env<K> {
    fn now(&self) -> Now {
        Now { mono: self.clock.now(), wall: self.clock.wall() }
    }
}

/// The answer to one request.
pub enum CoordinatorAnswer<R> {
    /// The answer is ready.
    Now(R),
    /// The answer is sent later.
    Later(oneshot::Receiver<R>),
}

impl<A: Send + 'static> CoordinatorAnswer<A> {
    /// The answer; none if the coordinator has stopped.
    pub async fn wait(self) -> Option<A> {
        match self {
            Self::Now(answer) => Some(answer),
            Self::Later(wait) => wait.await.ok(),
        }
    }
}

impl<K: Kind> Coordinator<K> {
    /// Coordinators without shards. Must be called inside a tokio runtime.
    pub(crate) fn start(clock: Clock, context: K) -> Self {
        let env = Arc::new(Env {
            clock,
            runtime: Handle::current(),
            timers: Timers::default(),
            loads: Recent::default(),
            context,
        });
        Self(Arc::new_cyclic(|inner| Inner {
            shards: DashMap::new(),
            timers: env.runtime.spawn(timers::run(inner.clone(), env.clone())),
            env,
        }))
    }

    /// What the shards share.
    pub(crate) fn context(&self) -> &K {
        &self.0.env.context
    }

    /// Follows the published metadata: takes over partitions that this broker leads now, and lets go of
    /// the others.
    pub(crate) fn follow(&self, replicas: &ReplicaManager, delta: &ImageDelta) {
        let node = Some(replicas.node.id());
        let (mut lost, mut led) = (Vec::new(), Vec::new());
        for changed in delta.partitions.iter().filter(|changed| &*changed.topic.name == K::TOPIC) {
            let (topic, index) = (changed.topic.id, changed.partition);
            match &changed.state.new {
                Some(state) if state.leader == node => led.push((topic, index, state.leader_epoch)),
                _ => lost.push((topic, index)),
            }
        }
        // A topic that was made again is in both lists.
        for (topic, index) in lost {
            self.partition_lost(topic, index);
        }
        for (topic, index, epoch) in led {
            let hosted = replicas.partitions.find(Some(topic), K::TOPIC);
            match hosted.and_then(|topic| topic.partition(index)) {
                Some(partition) => self.partition_led(partition, epoch),
                // The replica is offline, which is logged already.
                None => self.partition_lost(topic, index),
            }
        }
    }

    /// Loads the partition that this broker leads in `epoch`, unless it is loaded already and no other broker has led
    /// it since.
    pub(crate) fn partition_led(&self, partition: Arc<Partition>, epoch: LeaderEpoch) {
        let index = partition.topic_partition().partition;
        if let Some(known) = self.shard(index) {
            // A shard that could not be loaded is closed, and is loaded again here.
            if known.topic_id() == partition.topic_id() && !known.is_closed() && known.led_in(epoch)
            {
                return;
            }
            self.partition_lost(known.topic_id(), index);
        }
        let shard = Shard::new(partition, epoch, self.0.env.clone());
        self.0.shards.insert(index, shard.clone());
        self.0.env.runtime.spawn(load::run(shard));
    }

    /// Closes the shard of a partition that another broker leads now, or that is deleted; pending requests are refused.
    pub(crate) fn partition_lost(&self, topic: TopicId, index: PartitionIndex) {
        let lost = self.0.shards.remove_if(&index, |_, shard| shard.topic_id() == topic);
        if let Some((_, shard)) = lost {
            shard.close();
            shard.look(|machine| self.context().retire(machine));
        }
    }

    /// Closes all shards when the node stops: pending requests are refused, and nothing is appended any more.
    pub(crate) fn close(&self) {
        self.shards().iter().for_each(|shard| shard.close());
    }

    /// Asks the shard of a partition; without one this broker is not the coordinator.
    pub(crate) fn ask(
        &self,
        partition: PartitionIndex,
        request: Request<K>,
    ) -> CoordinatorAnswer<Response<K>> {
        self.ask_admitted(partition, request, Admission::default())
    }

    /// As [`Self::ask`], for a request whose append may begin a transaction.
    pub(crate) fn ask_admitted(
        &self,
        partition: PartitionIndex,
        request: Request<K>,
        admission: Admission,
    ) -> CoordinatorAnswer<Response<K>> {
        match self.shard(partition) {
            Some(shard) => shard.ask(request, admission),
            None => CoordinatorAnswer::Now(K::not_here(request)),
        }
    }

    /// Mean and longest recent load time of a partition, in milliseconds.
    pub(crate) fn load_times(&self) -> Option<(f64, f64)> {
        self.0.env.loads.read(self.0.env.clock.now().since(MonoTime::ZERO))
    }

    /// All shards, in order of their partitions.
    pub(crate) fn shards(&self) -> Vec<Arc<Shard<K>>> {
        let mut shards: Vec<_> = self.0.shards.iter().map(|entry| entry.value().clone()).collect();
        shards.sort_by_key(|shard| shard.index());
        shards
    }

    pub(crate) fn shard(&self, index: PartitionIndex) -> Option<Arc<Shard<K>>> {
        self.0.shards.get(&index).map(|shard| shard.clone())
    }
}

/// The partition of an internal topic that a key belongs to; `partitions` is their number while the topic does not
/// exist.
pub(crate) fn partition_of(
    node: &NodeContext,
    topic: &str,
    partitions: u32,
    key: &str,
) -> PartitionIndex {
    let image = node.image.load();
    let found = image.topic(topic).and_then(|topic| u32::try_from(topic.partitions.len()).ok());
    partition_among(key, found.unwrap_or(partitions))
}

/// Kafka's rule: the absolute value of Java's `String.hashCode`, or 0 for the smallest integer, which has none.
fn partition_among(key: &str, partitions: u32) -> PartitionIndex {
    let hash = java_string_hash(key).checked_abs().map_or(0, i32::unsigned_abs);
    PartitionIndex(hash % partitions.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_go_to_the_partition_that_kafka_chooses() {
        // Hashes 101574 and 3556498, then a negative one, and the smallest.
        assert_eq!(partition_among("foo", 50), PartitionIndex(24));
        assert_eq!(partition_among("test", 50), PartitionIndex(48));
        assert_eq!(java_string_hash("my-group"), -1_906_497_762);
        assert_eq!(partition_among("my-group", 50), PartitionIndex(12));
        assert_eq!(java_string_hash("polygenelubricants"), i32::MIN);
        assert_eq!(partition_among("polygenelubricants", 50), PartitionIndex(0));
        assert_eq!(partition_among("", 50), PartitionIndex(0));
    }
}
