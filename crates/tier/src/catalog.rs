//! The remote segments of all partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::event::Event;
use crate::segment::{PartitionId, TopicIdPartition};
use crate::segments::PartitionSegments;

/// The state that results from the records of `__remote_log_metadata`.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    partitions: BTreeMap<PartitionId, (TopicIdPartition, Arc<PartitionSegments>)>,
    empty: Arc<PartitionSegments>,
}

impl Catalog {
    /// Applies the next event of a partition, and returns whether it changed anything.
    pub fn apply(&mut self, partition: &TopicIdPartition, event: Event) -> bool {
        let new = || (partition.clone(), Arc::default());
        let (_, segments) = self.partitions.entry(partition.id()).or_insert_with(new);
        Arc::make_mut(segments).apply(event)
    }

    /// A snapshot of a partition's segments. Do not keep it: an event that is applied meanwhile copies them.
    pub fn segments(&self, partition: PartitionId) -> Arc<PartitionSegments> {
        self.partitions.get(&partition).map_or(&self.empty, |(_, segments)| segments).clone()
    }

    /// All partitions that have had a segment, ordered by id.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicIdPartition, &Arc<PartitionSegments>)> {
        self.partitions.values().map(|(partition, segments)| (partition, segments))
    }

    /// Forgets a partition of a deleted topic, unless it still has segments.
    pub fn remove_if_empty(&mut self, partition: PartitionId) {
        if self.segments(partition).is_empty() {
            self.partitions.remove(&partition);
        }
    }
}
