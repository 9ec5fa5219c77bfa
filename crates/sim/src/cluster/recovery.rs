//! Checks that a cluster recovers on its own: records its state at the start of the recovery phase, and later reports
//! anything that has not recovered.

use ottla_types::{NodeId, Offset};

use super::broker::Broker;
use super::{Cluster, broker_index};
use crate::event::Partition;

impl Cluster {
    /// Starts the recovery phase, and records the high watermarks that the last stable offsets must reach by its end.
    pub(crate) fn stop_faults(&mut self) {
        self.settings.has_reassignments = false;
        self.clients.stop_faults();
        self.group_clients.stop_faults();
        for process in self.brokers.iter().filter_map(|broker| broker.process.as_ref()) {
            for (partition, replica) in &process.replicas {
                let end = self.recovery_start_offsets.entry(*partition).or_default();
                *end = replica.high_watermark().max(*end);
            }
        }
        self.recovery_start_copy_positions = self.clients.committed_copier_positions();
    }

    /// Describes a transaction or copier that has made no progress in the recovery phase, if there is one.
    fn find_stalled_transaction(&mut self) -> Option<String> {
        for process in self.brokers.iter_mut().filter_map(|broker| broker.process.as_mut()) {
            for (partition, replica) in &mut process.replicas {
                let (stable, end) = (
                    replica.last_stable_offset(),
                    self.recovery_start_offsets.get(partition).copied(),
                );
                if end.is_some_and(|end| stable < end) {
                    return Some(format!(
                        "hanging transaction at offset {stable} in {partition:?}"
                    ));
                }
            }
        }
        let copied = self.clients.committed_copier_positions();
        let is_stalled = self.settings.has_transactions
            && copied.iter().zip(&self.recovery_start_copy_positions).any(|(a, b)| a <= b);
        is_stalled.then(|| {
            format!("a copier made no progress after the faults stopped; positions: {copied:?}")
        })
    }

    /// Describes a problem that remains after the recovery phase, if there is one.
    pub(crate) fn find_recovery_problem(&mut self) -> Option<String> {
        if let Some(problem) = self.find_stalled_transaction() {
            return Some(problem);
        }
        if !self.is_healthy() {
            let states =
                self.committed_image.topics().values().flat_map(|topic| topic.partitions.values());
            let isrs: Vec<_> = states.map(|state| &state.isr).collect();
            let broker_states =
                self.brokers.iter().map(Broker::describe).collect::<Vec<_>>().join("; ");
            return Some(format!(
                "not all replicas are in sync after the faults stopped; ISRs: {isrs:?}; {broker_states}"
            ));
        }
        let ends = |(partition, nodes): (Partition, &Vec<NodeId>)| {
            let end = |node: &NodeId| {
                let process = self.brokers[broker_index(*node)].process.as_ref()?;
                let replica = process.replicas.get(&partition)?;
                Some((replica.high_watermark(), replica.log().end_offset()))
            };
            nodes.iter().map(end).collect::<Vec<_>>()
        };
        let mut partitions = self.committed_image.topics().values().flat_map(|topic| {
            let states = topic.partitions.iter();
            states.map(|(index, state)| (Partition(topic.id, *index), &state.replicas))
        });
        // Allow some lag: the latest records may still be in flight.
        let lags = |ends: &Vec<Option<(Offset, Offset)>>| {
            let max_end = ends.iter().flatten().map(|(_, end)| end.0).max().unwrap_or_default();
            ends.iter().any(|end| end.is_none_or(|(committed, _)| committed.0 + 100 < max_end))
        };
        let lagging = partitions.by_ref().map(ends).find(lags)?;
        Some(format!(
            "a replica still lags after the faults stopped; high watermarks and log end offsets: {lagging:?}"
        ))
    }

    /// Whether a node must not crash because another node has lost power and the controller has not yet elected new
    /// leaders. Until then, the records that the other node lost exist only in the memory of the remaining brokers.
    ///
    /// If those crashed too, every replica would have shut down uncleanly. The controller would then elect the last
    /// known leader, as Kafka does, and lose records; `ottla.durability=os` does not protect against that.
    pub(crate) fn must_stay_up(&self, node_index: usize) -> bool {
        let Some((victim, process)) =
            self.last_power_loss.filter(|(node, _)| broker_index(*node) != node_index)
        else {
            return false;
        };
        let is_undetected = self.committed_image.is_registered(victim, process)
            && self.committed_image.is_active(victim);
        let mut partitions =
            self.committed_image.topics().values().flat_map(|topic| topic.partitions.values());
        is_undetected || partitions.any(|state| state.last_known_elr.contains(&victim))
    }

    /// Whether every broker is running and unfenced, and every partition has a full ISR.
    pub(crate) fn is_healthy(&self) -> bool {
        let mut partitions =
            self.committed_image.topics().values().flat_map(|topic| topic.partitions.values());
        let is_serving =
            |broker: &Broker| broker.process.as_ref().is_some_and(|process| !process.fenced);
        self.brokers.iter().all(is_serving)
            && partitions.all(|state| state.isr.len() == state.replicas.len())
    }
}
