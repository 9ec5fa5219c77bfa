//! Indexes of partitions by broker: leaderships, ISRs and eligible leader replicas.
//!
//! They are derived from the topics and updated with them, so the cost of fencing a broker depends on its partitions
//! and not on the size of the cluster. Image comparisons and snapshots ignore them.

use imbl::{OrdMap, OrdSet};
use ottla_types::{NodeId, PartitionIndex, TopicId, TopicName};

use super::topic::PartitionState;

type PartitionsByBroker = OrdSet<(NodeId, TopicId, PartitionIndex)>;

/// Secondary indexes over all partitions.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionIndexes {
    leader: PartitionsByBroker,
    isr: PartitionsByBroker,
    elr: PartitionsByBroker,
    leaderless: OrdSet<(TopicId, PartitionIndex)>,
    imbalanced: OrdSet<(TopicId, PartitionIndex)>,
    reassigning: OrdSet<(TopicId, PartitionIndex)>,
    /// Topic names that can collide in metric names, keyed by the name with periods replaced by underscores.
    colliding: OrdMap<String, OrdSet<TopicName>>,
}

impl PartitionIndexes {
    /// Updates the indexes after a partition changed from `old` to `new`; `None` means that it does not exist.
    pub(super) fn update(
        &mut self,
        topic: TopicId,
        partition: PartitionIndex,
        old: Option<&PartitionState>,
        new: Option<&PartitionState>,
    ) {
        if let Some(old) = old {
            for node in &old.isr {
                self.isr.remove(&(*node, topic, partition));
            }
            for node in &old.elr {
                self.elr.remove(&(*node, topic, partition));
            }
            if let Some(leader) = old.leader {
                self.leader.remove(&(leader, topic, partition));
            }
            self.leaderless.remove(&(topic, partition));
            self.imbalanced.remove(&(topic, partition));
            self.reassigning.remove(&(topic, partition));
        }
        let Some(new) = new else { return };
        self.isr.extend(new.isr.iter().map(|node| (*node, topic, partition)));
        self.elr.extend(new.elr.iter().map(|node| (*node, topic, partition)));
        match new.leader {
            Some(leader) => {
                self.leader.insert((leader, topic, partition));
            }
            None => {
                self.leaderless.insert((topic, partition));
            }
        }
        if !new.has_preferred_leader() {
            self.imbalanced.insert((topic, partition));
        }
        if new.is_reassigning() {
            self.reassigning.insert((topic, partition));
        }
    }

    pub(super) fn add_topic_name(&mut self, name: &TopicName) {
        if let Some(normalized) = normalize_name(name) {
            self.colliding.entry(normalized).or_default().insert(name.clone());
        }
    }

    pub(super) fn remove_topic_name(&mut self, name: &TopicName) {
        let Some(normalized) = normalize_name(name) else { return };
        let Some(names) = self.colliding.get_mut(&normalized) else { return };
        names.remove(name);
        if names.is_empty() {
            self.colliding.remove(&normalized);
        }
    }

    /// A topic whose name is the same, or differs only in periods and underscores.
    pub(crate) fn colliding_topic(&self, name: &str) -> Option<&TopicName> {
        self.colliding.get(&normalize_name(name)?)?.get_min()
    }

    /// Partitions with the broker in their ISR.
    pub(crate) fn partitions_with_isr_member(
        &self,
        broker: NodeId,
    ) -> Vec<(TopicId, PartitionIndex)> {
        broker_partitions(&self.isr, broker)
    }

    /// Partitions with the broker in their eligible leader replicas.
    pub(crate) fn partitions_with_elr_member(
        &self,
        broker: NodeId,
    ) -> Vec<(TopicId, PartitionIndex)> {
        broker_partitions(&self.elr, broker)
    }

    pub(crate) fn has_leaderships(&self, broker: NodeId) -> bool {
        entries_of_broker(&self.leader, broker).next().is_some()
    }

    pub(crate) fn leaderless(&self) -> &OrdSet<(TopicId, PartitionIndex)> {
        &self.leaderless
    }

    /// Partitions whose leader is not the preferred replica.
    pub(crate) fn imbalanced(&self) -> &OrdSet<(TopicId, PartitionIndex)> {
        &self.imbalanced
    }

    /// Partitions with a reassignment in progress.
    pub(crate) fn reassigning(&self) -> &OrdSet<(TopicId, PartitionIndex)> {
        &self.reassigning
    }
}

fn broker_partitions(set: &PartitionsByBroker, broker: NodeId) -> Vec<(TopicId, PartitionIndex)> {
    entries_of_broker(set, broker).map(|(_, topic, partition)| (*topic, *partition)).collect()
}

fn entries_of_broker(
    set: &PartitionsByBroker,
    broker: NodeId,
) -> impl Iterator<Item = &(NodeId, TopicId, PartitionIndex)> {
    let first = (broker, TopicId::default(), PartitionIndex(0));
    set.range(first..).take_while(move |(node, _, _)| *node == broker)
}

/// Replaces `.` with `_`, to detect topic name collisions. Returns `None` if `name` contains neither character.
fn normalize_name(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}
