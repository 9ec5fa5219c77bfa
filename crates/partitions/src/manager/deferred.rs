//! Defers metadata changes for partitions whose lock is stuck, so that a hung disk does not block the other partitions'
//! changes. For such a partition, it is as if the metadata arrived late.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_log::Storage;
use ottla_metadata::{Changed, ClusterImage, ImageDelta, PartitionDelta, PartitionState};

use super::ReplicaManager;
use crate::config::PartitionConfigCache;
use crate::partition::Partition;
use crate::partitions::PartitionId;

#[derive(Debug, Default)]
pub(super) struct DeferredChanges {
    /// Partitions that have missed a change of their state, with the last state that was applied to them.
    states: BTreeMap<PartitionId, Option<Arc<PartitionState>>>,
    /// Partitions that have missed a change of configs or brokers.
    outdated: BTreeSet<PartitionId>,
}

impl<S: Storage> ReplicaManager<S> {
    /// Removes the changes of stuck partitions from `delta`, and adds those that were removed earlier and can now be
    /// applied.
    pub fn defer_stuck_partitions(&self, delta: &mut ImageDelta, image: &ClusterImage) {
        let DeferredChanges { mut states, outdated } = std::mem::take(&mut *self.deferred.lock());
        let id_of = |changed: &PartitionDelta| (changed.topic.id, changed.partition);

        // A partition that has changed again continues from the state that was last applied to it.
        for changed in &mut delta.partitions {
            if let Some(applied) = states.remove(&id_of(changed)) {
                changed.state.old = applied;
            }
        }
        for ((topic_id, partition), old) in states {
            let Some(topic) = image.topic_by_id(topic_id).cloned() else { continue };
            let new = topic.partitions.get(&partition).cloned();
            delta.partitions.push(PartitionDelta { topic, partition, state: Changed { old, new } });
        }

        delta.partitions.retain(|changed| {
            let id = id_of(changed);
            let is_stuck = changed.state.new.is_some()
                && self.partitions.by_id(id).is_some_and(|partition| partition.is_stuck());
            if is_stuck {
                self.deferred.lock().states.insert(id, changed.state.old.clone());
            }
            !is_stuck
        });

        // These partitions have missed a change of configs or brokers while they were stuck.
        let mut configs = PartitionConfigCache::default();
        let outdated =
            outdated.into_iter().filter(|(topic, _)| image.topic_by_id(*topic).is_some());
        for partition in outdated.filter_map(|id| self.partitions.by_id(id)) {
            if !self.defer_if_stuck(&partition) {
                partition.set_config(configs.for_topic(&self.node, image, partition.topic()));
                let inactive = image.brokers().values().filter(|broker| !broker.is_active());
                inactive.for_each(|broker| partition.on_broker_inactive(broker.id));
            }
        }
    }

    /// Returns whether the partition is stuck, in which case it gets the current configs and brokers later.
    pub(super) fn defer_if_stuck(&self, partition: &Partition<S>) -> bool {
        let is_stuck = partition.is_stuck();
        if is_stuck {
            self.deferred.lock().outdated.insert(partition.id());
        }
        is_stuck
    }

    /// Call this before a partition gets a new leader epoch, because a mirror's configs say what that epoch means.
    pub(super) fn apply_deferred_config(
        &self,
        partition: &Arc<Partition<S>>,
        image: &ClusterImage,
    ) {
        let is_outdated = self.deferred.lock().outdated.contains(&partition.id());

        if is_outdated && image.mirror_topic(partition.topic()).is_some() {
            let mut configs = PartitionConfigCache::default();
            partition.set_config(configs.for_topic(&self.node, image, partition.topic()));
        }
    }

    pub(crate) fn retry_deferred_metadata(&self) {
        let deferred = self.deferred.lock();
        if !deferred.states.is_empty() || !deferred.outdated.is_empty() {
            self.directories.request_retry();
        }
    }
}
