//! Keeps offline partitions electable when their eligible leader replicas (ELR) are cleared.
//!
//! Such a partition has an empty ISR, so only its ELR says which replicas have all committed records. That stays true
//! while it has no leader. Kafka clears the list regardless.

use std::sync::Arc;

use ottla_types::{DirectoryId, NodeId, PartitionIndex, TopicId};

use super::op::{ControllerOperation, RECORDS_MAX};
use super::partition_change::{LeaderFilter, PartitionChangeBuilder};
use crate::generated::PartitionChangeRecord;
use crate::image::PartitionState;
use crate::image::topic::nodes_to_wire;
use crate::record::Record;

impl ControllerOperation<'_> {
    /// Pushes ClearElrRecords, and gives the offline partitions their lists back.
    pub(super) fn clear_elrs_of_online_partitions(&mut self, records: Vec<Record>) {
        if records.is_empty() {
            return;
        }

        let before = self.partitions_without_isr();
        records.into_iter().for_each(|record| self.push(record));

        let pairs = before.into_iter().zip(self.partitions_without_isr());
        let cleared = pairs.filter(|(old, new)| old != new);

        // The config change must succeed. A partition that does not fit in its batch waits for the logs of all replicas.
        let capacity = RECORDS_MAX.saturating_sub(self.records.len());
        for ((topic, partition, state), _) in cleared.take(capacity) {
            // The controllers of Kafka and of Ottla 0.1.2 would keep the other members while the next leader commits
            // records without them.
            let elr = if self.min_isr(topic) == 1 {
                self.hints.record_dropped_elr((topic, partition), &state);
                Vec::from_iter(self.best_elr_member(&state))
            } else {
                state.elr.clone()
            };

            let record = PartitionChangeRecord {
                topic_id: topic.0,
                partition_id: partition.to_wire(),
                eligible_leader_replicas: Some(nodes_to_wire(&elr)),
                last_known_elr: Some(nodes_to_wire(&state.last_known_elr)),
                ..Default::default()
            };
            self.push(Record::versioned(record, self.version.partition_record_version()));
        }
    }

    /// Call this before the feature is disabled. Without it, the last in-sync replica stays in the ISR.
    pub(super) fn move_elrs_to_isrs(&mut self) {
        for (topic, partition, state) in self.partitions_without_isr() {
            let Some(node) = self.best_elr_member(&state) else { continue };
            self.hints.record_dropped_elr((topic, partition), &state);

            let mut change = PartitionChangeBuilder::new(&state, topic, partition);
            change.reset_isr_to(node, state.recovery);

            if let Some(record) = change.build(self, LeaderFilter::default()) {
                self.push(record);
            }
        }
    }

    /// Prefers a replica that only needs its broker to return, and then the last leader.
    fn best_elr_member(&self, state: &PartitionState) -> Option<NodeId> {
        let is_usable = |node| {
            let directory = state.directory(node).unwrap_or(DirectoryId::UNASSIGNED);
            self.image.broker(node).is_some_and(|broker| broker.has_online_dir(directory))
        };

        // Kafka's controller keeps the replicas that a reassignment has removed.
        let members = state.elr.iter().copied().filter(|node| state.replicas.contains(node));
        members.max_by_key(|node| (is_usable(*node), state.last_known_elr.contains(node)))
    }

    fn partitions_without_isr(&self) -> Vec<(TopicId, PartitionIndex, Arc<PartitionState>)> {
        let with_state = |(topic, partition): &(TopicId, PartitionIndex)| {
            let state = self.image.topic_by_id(*topic)?.partitions.get(partition)?;
            state.isr.is_empty().then(|| (*topic, *partition, state.clone()))
        };

        self.image.indexes().leaderless().iter().filter_map(with_state).collect()
    }
}
