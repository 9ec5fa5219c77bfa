//! Indexes of partitions by broker: leaderships, ISRs and eligible leader replicas.
//!
//! They are derived from the topics and updated with them, so the cost of fencing a broker depends on the topics that
//! it hosts and not on the size of the cluster. Image comparisons and snapshots ignore them.

use imbl::{OrdMap, OrdSet};
use ottla_types::{NodeId, PartitionIndex, TopicId, TopicName};

use super::ClusterImage;
use super::topic::PartitionState;

/// How many partitions of each topic have a broker in some role. Counts are never zero. An entry per partition would
/// take more memory than the partitions themselves.
#[derive(Clone, Debug, Default)]
struct BrokerTopics(OrdMap<(NodeId, TopicId), usize>);

/// Secondary indexes over all partitions.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionIndexes {
    leader: BrokerTopics,
    isr: BrokerTopics,
    elr: BrokerTopics,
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
        let states = [old, new];
        self.leader.update(topic, states, |state| state.leader.as_slice());
        self.isr.update(topic, states, |state| &state.isr);
        self.elr.update(topic, states, |state| &state.elr);
        let update_set = |set: &mut OrdSet<_>, is_member: fn(&PartitionState) -> bool| {
            match states.map(|state| state.is_some_and(is_member)) {
                [false, true] => set.insert((topic, partition)),
                [true, false] => set.remove(&(topic, partition)),
                _ => None,
            };
        };
        update_set(&mut self.leaderless, |state| state.leader.is_none());
        update_set(&mut self.imbalanced, |state| !state.has_preferred_leader());
        update_set(&mut self.reassigning, PartitionState::is_reassigning);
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

    pub(crate) fn has_leaderships(&self, broker: NodeId) -> bool {
        self.leader.topics_of(broker).next().is_some()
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

impl ClusterImage {
    /// Partitions with the broker in their ISR.
    pub(crate) fn partitions_with_isr_member(
        &self,
        broker: NodeId,
    ) -> Vec<(TopicId, PartitionIndex)> {
        self.find_partitions(self.indexes.isr.topics_of(broker), |state| {
            state.isr.contains(&broker)
        })
    }

    /// Partitions with the broker in their eligible leader replicas.
    pub(crate) fn partitions_with_elr_member(
        &self,
        broker: NodeId,
    ) -> Vec<(TopicId, PartitionIndex)> {
        self.find_partitions(self.indexes.elr.topics_of(broker), |state| {
            state.elr.contains(&broker)
        })
    }

    fn find_partitions(
        &self,
        topics: impl Iterator<Item = TopicId>,
        matches: impl Fn(&PartitionState) -> bool,
    ) -> Vec<(TopicId, PartitionIndex)> {
        let mut found = Vec::new();
        for topic in topics.filter_map(|id| self.topic_by_id(id)) {
            let partitions = topic.partitions.iter().filter(|(_, state)| matches(state));
            found.extend(partitions.map(|(partition, _)| (topic.id, *partition)));
        }
        found
    }
}

impl BrokerTopics {
    /// Counts the change of one partition. `brokers` selects the brokers that have the role.
    fn update(
        &mut self,
        topic: TopicId,
        states: [Option<&PartitionState>; 2],
        brokers: fn(&PartitionState) -> &[NodeId],
    ) {
        let [old, new] = states.map(|state| state.map(brokers).unwrap_or_default());
        if old == new {
            return;
        }
        for broker in new {
            *self.0.entry((*broker, topic)).or_default() += 1;
        }
        for broker in old {
            let count = self.0.get_mut(&(*broker, topic)).expect("the old state was counted");
            *count -= 1;
            if *count == 0 {
                self.0.remove(&(*broker, topic));
            }
        }
    }

    fn topics_of(&self, broker: NodeId) -> impl Iterator<Item = TopicId> {
        let keys = self.0.range((broker, TopicId::default())..).map(|(key, _)| *key);
        keys.take_while(move |(node, _)| *node == broker).map(|(_, topic)| topic)
    }
}

/// Replaces `.` with `_`, to detect topic name collisions. Returns `None` if `name` contains neither character.
fn normalize_name(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}
