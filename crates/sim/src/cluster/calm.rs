//! Checks that a cluster recovers on its own: records its state at the start of the recovery phase, and later reports
//! anything that has not recovered.

use ottla_types::{NodeId, Offset};

use super::broker::Broker;
use super::{Cluster, place};
use crate::event::Partition;

impl Cluster {
    /// Starts the recovery phase. Reassignments stop, and each last stable offset must reach the current high
    /// watermark.
    pub(crate) fn calm(&mut self) {
        self.terms.moves = false;
        self.clients.stay();
        self.group_clients.stop_faults();
        for process in self.brokers.iter().filter_map(|broker| broker.process.as_ref()) {
            for (partition, replica) in &process.replicas {
                let end = self.calm.entry(*partition).or_default();
                *end = replica.high_watermark().max(*end);
            }
        }
        self.copied = self.clients.copied();
    }

    /// Describes a transaction or copier that has made no progress in the recovery phase, if there is one.
    fn hanging(&mut self) -> Option<String> {
        for process in self.brokers.iter_mut().filter_map(|broker| broker.process.as_mut()) {
            for (partition, replica) in &mut process.replicas {
                let (stable, end) =
                    (replica.last_stable_offset(), self.calm.get(partition).copied());
                if end.is_some_and(|end| stable < end) {
                    return Some(format!(
                        "hanging transaction at offset {stable} in {partition:?}"
                    ));
                }
            }
        }
        let copied = self.clients.copied();
        let stands =
            self.terms.transactions && copied.iter().zip(&self.copied).any(|(a, b)| a <= b);
        stands.then(|| {
            format!("a copier made no progress after the faults stopped; positions: {copied:?}")
        })
    }

    /// Describes a problem that remains after the recovery phase, if there is one.
    pub(crate) fn unhealed(&mut self) -> Option<String> {
        if let Some(hanging) = self.hanging() {
            return Some(hanging);
        }
        if !self.is_whole() {
            let states = self.truth.topics().values().flat_map(|topic| topic.partitions.values());
            let in_sync: Vec<_> = states.map(|state| &state.isr).collect();
            let said = self.brokers.iter().map(Broker::describe).collect::<Vec<_>>().join("; ");
            return Some(format!(
                "not all replicas are in sync after the faults stopped; ISRs: {in_sync:?}; {said}"
            ));
        }
        let ends = |(partition, nodes): (Partition, &Vec<NodeId>)| {
            let end = |node: &NodeId| {
                let process = self.brokers[place(*node)].process.as_ref()?;
                let replica = process.replicas.get(&partition)?;
                Some((replica.high_watermark(), replica.log().end_offset()))
            };
            nodes.iter().map(end).collect::<Vec<_>>()
        };
        let mut partitions = self.truth.topics().values().flat_map(|topic| {
            let states = topic.partitions.iter();
            states.map(|(index, state)| (Partition(topic.id, *index), &state.replicas))
        });
        // The latest records may still be in flight.
        let lags = |ends: &Vec<Option<(Offset, Offset)>>| {
            let most = ends.iter().flatten().map(|(_, end)| end.0).max().unwrap_or_default();
            ends.iter().any(|end| end.is_none_or(|(committed, _)| committed.0 + 100 < most))
        };
        let behind = partitions.by_ref().map(ends).find(lags)?;
        Some(format!(
            "a replica still lags after the faults stopped; high watermarks and log end offsets: {behind:?}"
        ))
    }

    /// Whether a node must not crash because another node has lost power. Until the controller has elected new leaders,
    /// that node's unsynced data exists only in the memory of the other brokers.
    ///
    /// If they crashed too, all replicas would have shut down uncleanly, and the controller could not know which one is
    /// complete. It would elect the last known leader, as Kafka does. `ottla.durability=os` guarantees no more than
    /// that.
    pub(crate) fn needs(&self, at: usize) -> bool {
        let Some((dark, process)) = self.dark.filter(|(node, _)| place(*node) != at) else {
            return false;
        };
        let unnoticed = self.truth.is_registered(dark, process) && self.truth.is_active(dark);
        let mut partitions =
            self.truth.topics().values().flat_map(|topic| topic.partitions.values());
        unnoticed || partitions.any(|state| state.last_known_elr.contains(&dark))
    }

    /// Whether every broker is running and unfenced, and every partition has a full ISR.
    pub(crate) fn is_whole(&self) -> bool {
        let mut partitions =
            self.truth.topics().values().flat_map(|topic| topic.partitions.values());
        let serves =
            |broker: &Broker| broker.process.as_ref().is_some_and(|process| !process.fenced);
        self.brokers.iter().all(serves)
            && partitions.all(|state| state.isr.len() == state.replicas.len())
    }
}
