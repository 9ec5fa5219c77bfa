//! Share groups (KIP-932) on this broker. A share group's three components may run on three different brokers.
//!
//! The group coordinator tracks the members. The partition leader delivers records through a [`SharePartitionHandle`].
//! The share coordinator, accessed through the [`ShareStore`], persists the share-partition state. When the group
//! coordinator needs state initialized or deleted, this module sends the requests to the share coordinators.

mod dead_letters;
mod manager;
mod meters;
mod remote;
mod sessions;
mod share_partition;
mod store;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_config::{ShareConfig, ShareGroupConfig};
use ottla_group::{GroupId, PartitionSet, ShareRequest, ShareResponse, ShareStatePartitions};
use ottla_metadata::{ClusterImage, ImageDelta};
use ottla_node_context::{Forwarder, SharedImage};
use ottla_partitions::{Rejection, ReplicaManager};
use ottla_share::{ShareError, StateEpoch, StateRequest, Update};
use ottla_types::{Offset, PartitionIndex, TopicId};

use crate::error_code::share_rejection;
use crate::group::{GroupHandle, configured_groups};
pub use manager::{SharePartitionManager, SharePartitionMetrics};
pub use meters::{ShareGroupMeters, ShareMeters};
pub use sessions::{ShareSessions, TopicIdPartition};
pub use share_partition::{AcquireRequest, Delivery, Revalidation, SharePartitionHandle};
pub use store::ShareStore;

/// The share coordinator's internal topic.
pub const SHARE_TOPIC: &str = "__share_group_state";

/// Share groups on this broker. Cheap to clone.
#[derive(Clone)]
pub struct ShareHandle {
    /// Access to the share coordinators.
    pub store: Arc<ShareStore>,
    /// The share-partitions that this broker leads.
    pub partitions: Arc<SharePartitionManager>,
    groups: GroupHandle,
}

impl ShareHandle {
    pub(crate) fn start(
        replicas: &Arc<ReplicaManager>,
        groups: &GroupHandle,
        forwarder: &Forwarder,
    ) -> Self {
        let store = Arc::new(ShareStore::start(replicas));
        Self {
            partitions: Arc::new(SharePartitionManager::new(replicas, &store, forwarder)),
            store,
            groups: groups.clone(),
        }
    }

    pub(crate) fn apply(&self, delta: &ImageDelta, image: &SharedImage) {
        self.store.apply(delta);
        self.partitions.apply(delta, image);
    }

    pub(crate) fn close(&self) {
        self.partitions.close();
        self.store.close();
    }

    /// Initializes share-partition state with the start offsets from `start` and reports the result to the group
    /// coordinator; returns the partitions that failed.
    ///
    /// A partition without a start offset starts at offset 0 if it was added to a topic that the group already consumes
    /// (KAFKA-20742). Otherwise its leader applies `share.auto.offset.reset`.
    ///
    /// # Errors
    /// Fails if the group coordinator rejects the request.
    pub async fn initialize_group_state(
        &self,
        group: &GroupId,
        work: ShareStatePartitions,
        start: impl Fn(TopicId, PartitionIndex) -> Option<Offset>,
    ) -> Result<Vec<(TopicId, PartitionIndex, Rejection)>, Rejection> {
        let ShareResponse::Work(initialized) =
            self.groups.submit_share(group, ShareRequest::Partitions).await?
        else {
            unreachable!("unexpected response to ShareRequest::Partitions")
        };

        let make_request = |topic, index| {
            StateRequest::Initialize(Some(StateEpoch(work.epoch.0)), start(topic, index))
        };
        let results =
            self.store.call_for_each_partition(group, &work.partitions, make_request).await;

        let mut done = PartitionSet::new();
        let mut to_start_at_zero = PartitionSet::new();
        let mut failed = Vec::new();
        for (key, result) in results {
            if let Err(rejection) = result {
                failed.push((key.topic, key.partition, rejection));
            } else if start(key.topic, key.partition).is_none()
                && is_added_partition(&initialized.partitions, key.topic, key.partition)
            {
                to_start_at_zero.entry(key.topic).or_default().insert(key.partition);
            } else {
                done.entry(key.topic).or_default().insert(key.partition);
            }
        }

        let make_write =
            |topic, index| self.write_start_at_zero(StateEpoch(work.epoch.0), topic, index);
        let results =
            self.store.call_for_each_partition(group, &to_start_at_zero, make_write).await;
        for (key, result) in results {
            if let Err(rejection) = result {
                failed.push((key.topic, key.partition, rejection));
            } else {
                done.entry(key.topic).or_default().insert(key.partition);
            }
        }

        self.partitions.revalidate_group(&group.as_str().into()).await;
        let request = ShareRequest::CompleteInitialization { work, done };
        let ShareResponse::Work(superseded) = self.groups.submit_share(group, request).await?
        else {
            unreachable!("unexpected response to CompleteInitialization")
        };

        for (topic, partitions) in superseded.partitions {
            let fenced = |index| (topic, index, share_rejection(ShareError::FencedState));
            failed.extend(partitions.into_iter().map(fenced));
        }
        Ok(failed)
    }

    /// The request that sets an added partition's start offset. It is a write, which never moves the start offset
    /// backwards, because a delayed duplicate of an initialization with a start offset would discard acknowledgements.
    fn write_start_at_zero(
        &self,
        epoch: StateEpoch,
        topic: TopicId,
        index: PartitionIndex,
    ) -> StateRequest {
        // Kafka's share coordinator rejects a write without a leader epoch.
        let image = self.partitions.replicas.node.image.load();
        let partition = image.topic_by_id(topic).and_then(|it| it.partitions.get(&index));
        let leader_epoch = partition.map(|it| it.leader_epoch).unwrap_or_default();
        let update = Update { start: Some(Offset::ZERO), complete: Some(0), batches: Vec::new() };
        StateRequest::Write(Some(epoch), Some(leader_epoch), update)
    }

    /// Deletes an empty group's state for `topics`, or for all topics; returns the result for each topic that had
    /// state.
    ///
    /// # Errors
    /// Fails if the group coordinator rejects the request.
    pub async fn delete_group_state(
        &self,
        group: &GroupId,
        topics: Option<Vec<TopicId>>,
    ) -> Result<Vec<(TopicId, Result<(), Rejection>)>, Rejection> {
        let ShareResponse::Work(work) =
            self.groups.submit_share(group, ShareRequest::Delete(topics)).await?
        else {
            unreachable!("unexpected response to ShareRequest::Delete")
        };

        let outcomes = self
            .store
            .call_for_each_partition(group, &work.partitions, |_, _| StateRequest::Delete)
            .await;
        self.partitions.revalidate_group(&group.as_str().into()).await;

        // A topic fails with the error of its first failed partition.
        let mut failures = BTreeMap::new();
        for (key, outcome) in outcomes {
            if let Err(rejection) = outcome {
                failures.entry(key.topic).or_insert(rejection);
            }
        }

        let mut results = Vec::new();
        let mut deleted = Vec::new();
        for &topic in work.partitions.keys() {
            if let Some(rejection) = failures.remove(&topic) {
                results.push((topic, Err(rejection)));
            } else {
                results.push((topic, Ok(())));
                deleted.push(topic);
            }
        }

        self.groups.submit_share(group, ShareRequest::Deleted(deleted)).await?;
        Ok(results)
    }
}

/// Whether the group has initialized other partitions of the topic, but not this one.
fn is_added_partition(initialized: &PartitionSet, topic: TopicId, index: PartitionIndex) -> bool {
    initialized.get(&topic).is_some_and(|all| !all.is_empty() && !all.contains(&index))
}

/// The effective configs of the groups that have overrides.
pub(crate) fn group_configs<'a>(
    image: &'a ClusterImage,
    broker: &'a ShareConfig,
) -> impl Iterator<Item = (&'a str, ShareGroupConfig)> {
    configured_groups(image).map(|(group, overrides)| (group, broker.of_group(overrides)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uninitialized_partition_of_a_consumed_topic_is_added() {
        let topic = TopicId::default();
        let is_added = |initialized: &[u32], index| {
            let all = initialized.iter().copied().map(PartitionIndex).collect();
            is_added_partition(&PartitionSet::from([(topic, all)]), topic, PartitionIndex(index))
        };
        assert!(is_added(&[0], 1));
        assert!(is_added(&[0, 2], 1), "a retry after another added partition succeeded");
        assert!(!is_added(&[0, 1], 1));
        assert!(!is_added(&[], 0));
        assert!(!is_added_partition(&PartitionSet::new(), topic, PartitionIndex(1)));
    }
}
