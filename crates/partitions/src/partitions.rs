//! The partitions with a replica on this broker, indexed by topic name and id.
//!
//! Lookups clone an `Arc`, so that the map is locked only during the lookup.

use std::collections::BTreeMap;
use std::sync::Arc;

use dashmap::DashMap;
use ottla_log::{FsStorage, Storage};
use ottla_types::{PartitionIndex, TopicId, TopicName, TopicPartition};
use parking_lot::RwLock;

use crate::partition::Partition;

/// Identifies a partition uniquely, even if its topic is deleted and recreated.
pub type PartitionId = (TopicId, PartitionIndex);

/// The partitions of one topic on this broker.
#[derive(Debug)]
pub struct HostedTopic<S: Storage = FsStorage> {
    /// The topic id. A topic that is deleted and recreated gets a new one.
    pub(crate) id: TopicId,
    partitions: RwLock<BTreeMap<PartitionIndex, Arc<Partition<S>>>>,
}

impl<S: Storage> HostedTopic<S> {
    /// Like [`HostedTopic::partition`], but takes an unvalidated index from a request.
    pub fn partition_from_wire(&self, raw: i32) -> Option<Arc<Partition<S>>> {
        self.partition(PartitionIndex::from_wire(raw)?)
    }

    /// The partition with this index, if this broker has a replica.
    pub fn partition(&self, index: PartitionIndex) -> Option<Arc<Partition<S>>> {
        self.partitions.read().get(&index).cloned()
    }

    /// The topic's hosted partitions, in order.
    pub(crate) fn partitions(&self) -> Vec<Arc<Partition<S>>> {
        self.partitions.read().values().cloned().collect()
    }
}

/// All partitions on this broker.
#[derive(Debug)]
pub struct Partitions<S: Storage = FsStorage> {
    by_name: DashMap<TopicName, Arc<HostedTopic<S>>>,
    by_id: DashMap<TopicId, Arc<HostedTopic<S>>>,
}

impl<S: Storage> Default for Partitions<S> {
    fn default() -> Self {
        Self { by_name: DashMap::new(), by_id: DashMap::new() }
    }
}

impl<S: Storage> Partitions<S> {
    /// Finds a topic by id or, if `id` is `None`, by name.
    pub fn find(&self, id: Option<TopicId>, name: &str) -> Option<Arc<HostedTopic<S>>> {
        match id {
            None => self.by_name.get(name).map(|topic| topic.clone()),
            Some(id) => self.by_id.get(&id).map(|topic| topic.clone()),
        }
    }

    /// Finds a partition by topic name and index.
    pub fn get(&self, partition: &TopicPartition) -> Option<Arc<Partition<S>>> {
        self.find(None, &partition.topic)?.partition(partition.partition)
    }

    /// Finds a partition by topic id and index.
    pub fn by_id(&self, (topic, index): PartitionId) -> Option<Arc<Partition<S>>> {
        self.find(Some(topic), "")?.partition(index)
    }

    /// Adds a partition. Returns false if one with the same topic name and index already existed.
    pub(crate) fn insert(&self, partition: Arc<Partition<S>>) -> bool {
        let TopicPartition { topic, partition: index } = partition.topic_partition().clone();
        let id = partition.topic_id();
        let hosted = self
            .by_name
            .entry(topic.clone())
            .or_insert_with(|| Arc::new(HostedTopic { id, partitions: RwLock::default() }))
            .clone();
        assert_eq!(hosted.id, id, "two topics are named {topic}");
        let is_new = hosted.partitions.write().insert(index, partition).is_none();
        self.by_id.insert(id, hosted);
        is_new
    }

    /// Removes a partition, and also its topic if it was the last one.
    pub(crate) fn remove(&self, partition: &TopicPartition) -> Option<Arc<Partition<S>>> {
        let hosted = self.find(None, &partition.topic)?;
        let removed = hosted.partitions.write().remove(&partition.partition);
        if hosted.partitions.read().is_empty() {
            self.by_name.remove_if(&partition.topic, |_, topic| topic.partitions.read().is_empty());
            self.by_id.remove_if(&hosted.id, |_, topic| topic.partitions.read().is_empty());
        }
        removed
    }

    /// Calls `visit` for every partition, in any order. Cheaper than [`Self::all`], but `visit` must not block or use
    /// this map.
    pub(crate) fn visit(&self, mut visit: impl FnMut(&Arc<Partition<S>>)) {
        self.by_name.iter().for_each(|topic| topic.partitions.read().values().for_each(&mut visit));
    }

    /// Every partition, in order.
    pub fn all(&self) -> Vec<Arc<Partition<S>>> {
        let named = self.by_name.iter().map(|entry| (entry.key().clone(), entry.value().clone()));
        let mut topics: Vec<_> = named.collect();
        topics.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        topics.iter().flat_map(|(_, topic)| topic.partitions()).collect()
    }
}
