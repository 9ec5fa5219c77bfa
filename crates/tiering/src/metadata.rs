//! This broker's access to `__remote_log_metadata`, and the catalog that results from it.
//!
//! A broker reads all partitions of the topic, so that it knows the segments of any replica that it is assigned.

mod consumer;
mod producer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_node_context::{BrokerLinks, NodeContext};
use ottla_tier::{Catalog, METADATA_TOPIC, PartitionId, PartitionSegments, metadata_partition};
use ottla_types::{MonoTime, Offset, PartitionIndex, TopicId};
use parking_lot::RwLock;
use tokio::sync::Notify;

pub(crate) use consumer::consume;

/// The catalog is used for decisions only if it had all committed records this recently.
const STALE_AFTER: Duration = Duration::from_secs(10);

/// How far one partition of the topic has been read.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    next: Offset,
    /// When the last fetch that reached the high watermark was sent.
    caught_up_at: Option<MonoTime>,
}

#[derive(Debug, Default)]
pub(crate) struct Consumed {
    pub(crate) catalog: Catalog,
    topic: TopicId,
    positions: BTreeMap<PartitionIndex, Position>,
}

pub(crate) struct MetadataTopic {
    node: Arc<NodeContext>,
    links: BrokerLinks,
    pub(crate) consumed: RwLock<Consumed>,
    /// Notified when records have been applied.
    applied: Notify,
}

impl MetadataTopic {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        let links = BrokerLinks::new(node.clone(), "remote-log-metadata");
        Self { node, links, consumed: RwLock::default(), applied: Notify::new() }
    }

    pub(crate) fn segments(&self, partition: PartitionId) -> Arc<PartitionSegments> {
        self.consumed.read().catalog.segments(partition)
    }

    /// Whether the catalog has caught up with a partition's events.
    pub(crate) fn is_current(&self, partition: PartitionId) -> bool {
        let consumed = self.consumed.read();
        let position =
            consumed.positions.get(&metadata_partition(partition, consumed.positions.len()));
        position
            .and_then(|it| it.caught_up_at)
            .is_some_and(|at| self.node.clock.now().since(at) < STALE_AFTER)
    }

    /// Whether this broker leads the partition of the topic that holds a partition's events.
    pub(crate) fn is_owner_of(&self, partition: PartitionId) -> bool {
        let image = self.node.image.load();
        let topic = image.topic(METADATA_TOPIC);
        let state = topic
            .and_then(|it| it.partitions.get(&metadata_partition(partition, it.partitions.len())));
        state.is_some_and(|state| state.leader == Some(self.node.id()))
    }
}
