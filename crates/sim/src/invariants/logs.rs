//! A helper for the partition invariants: the logs of all replicas, reconstructed from events.

use std::collections::BTreeMap;

use crate::event::{BatchId, BrokerEvent, Event, Partition};

#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The log start offset; earlier records were deleted.
    start: u64,
    /// The batches in offset order, without gaps.
    pub(crate) batches: Vec<BatchId>,
    /// The offset up to which the log is synced.
    pub(crate) synced: u64,
}

impl Log {
    pub(crate) fn end(&self) -> u64 {
        self.batches.last().map_or(self.start, |last| last.end)
    }

    /// Whether the log contains exactly this batch, or its offsets are below the log start offset.
    pub(crate) fn contains(&self, batch: &BatchId) -> bool {
        let found = self.batches.binary_search_by_key(&batch.base, |stored| stored.base);
        batch.end <= self.start || found.is_ok_and(|at| self.batches[at] == *batch)
    }
}

/// The logs by partition and node.
#[derive(Debug, Default)]
pub(crate) struct Logs(BTreeMap<Partition, BTreeMap<u32, Log>>);

impl Logs {
    /// Applies an event. For a replica event, returns its node, partition and [`BrokerEvent`].
    pub(crate) fn observe<'e>(
        &mut self,
        event: &'e Event,
    ) -> Option<(u32, Partition, &'e BrokerEvent)> {
        let Event::Replica { node, partition, broker_event } = event else { return None };
        let log = self.0.entry(*partition).or_default().entry(*node).or_default();
        match broker_event {
            BrokerEvent::Opened { start, synced_to: synced, batches } => {
                // Synced data is still on disk, even if the new process does not know that it was synced.
                let synced = log.synced.max(*synced);
                *log = Log { start: *start, batches: batches.clone(), synced };
                log.synced = synced.min(log.end());
            }
            BrokerEvent::Removed => *log = Log::default(),
            BrokerEvent::Appended(batches) => log.batches.extend(batches),
            BrokerEvent::LogStartAdvanced { start } => {
                log.start = *start;
                log.synced = log.synced.max(*start);
            }
            BrokerEvent::Truncated { start, end } => {
                log.start = *start;
                log.batches.truncate(log.batches.partition_point(|batch| batch.end <= *end));
                if start == end {
                    log.batches.clear();
                }
                // There is nothing to sync in an empty log.
                log.synced = if start == end { *end } else { log.synced.min(*end) };
            }
            BrokerEvent::Synced { to } => log.synced = log.synced.max(*to),
            _ => {}
        }
        Some((*node, *partition, broker_event))
    }

    pub(crate) fn get(&self, partition: Partition, node: u32) -> Option<&Log> {
        self.0.get(&partition)?.get(&node)
    }

    pub(crate) fn replicas_of(&self, partition: Partition) -> impl Iterator<Item = &Log> {
        self.0.get(&partition).into_iter().flat_map(BTreeMap::values)
    }
}
