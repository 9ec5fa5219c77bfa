//! CommittedBatchImmutability: all replicas and readers see a committed batch at the same offset until it is deleted.
//!
//! Source: Jepsen's `inconsistent-offsets`; the definition of the high watermark.

use std::collections::BTreeMap;

use super::Invariant;
use super::logs::Logs;
use crate::event::{BatchId, BrokerEvent, Event, Partition};

/// Checks that a committed batch never changes.
#[derive(Debug, Default)]
pub struct CommittedBatchImmutability {
    logs: Logs,
    committed: BTreeMap<Partition, Vec<BatchId>>,
    /// The highest DeleteRecords offset. Batches below it are not compared, because a follower's may differ.
    deleted: BTreeMap<Partition, u64>,
    /// The offset up to which each replica has been compared.
    compared: BTreeMap<(u32, Partition), u64>,
}

impl CommittedBatchImmutability {
    fn check_or_record_batch(
        &mut self,
        partition: Partition,
        batch: &BatchId,
    ) -> Result<(), String> {
        if self.deleted.get(&partition).is_some_and(|deleted| batch.end <= *deleted) {
            return Ok(());
        }
        let committed = self.committed.entry(partition).or_default();
        let end = committed.last().map_or(0, |last| last.end);
        if batch.base == end {
            committed.push(*batch);
            return Ok(());
        }
        let found = committed.binary_search_by_key(&batch.base, |expected| expected.base);
        match found.ok().and_then(|at| committed.get(at)) {
            Some(expected) if expected == batch => Ok(()),
            expected => {
                Err(format!("{partition:?} has batch {batch:?} where {expected:?} was committed"))
            }
        }
    }
}

impl Invariant for CommittedBatchImmutability {
    fn name(&self) -> &'static str {
        "CommittedBatchImmutability"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Some((node, partition, broker_event)) = self.logs.observe(event) else { return Ok(()) };
        let compared = self.compared.entry((node, partition)).or_default();
        match broker_event {
            BrokerEvent::Opened { .. } => *compared = 0,
            BrokerEvent::DeletionRequested { before } => {
                let deleted = self.deleted.entry(partition).or_default();
                *deleted = (*deleted).max(*before);
            }
            BrokerEvent::Truncated { end, .. } => *compared = (*compared).min(*end),
            BrokerEvent::Committed { to, .. } => {
                let from = std::mem::replace(compared, (*to).max(*compared));
                let Some(log) = self.logs.get(partition, node) else { return Ok(()) };
                let first = log.batches.partition_point(|batch| batch.base < from);
                let newly_committed =
                    log.batches[first..].iter().take_while(|batch| batch.end <= *to);
                let newly_committed: Vec<BatchId> = newly_committed.copied().collect();
                for batch in &newly_committed {
                    self.check_or_record_batch(partition, batch)
                        .map_err(|problem| format!("{problem} (on broker {node})"))?;
                }
            }
            BrokerEvent::Read(batches) => {
                for batch in batches {
                    self.check_or_record_batch(partition, batch)
                        .map_err(|problem| format!("{problem} (read from broker {node})"))?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{batch, first_violation, replica_event};
    use super::*;

    #[test]
    fn detects_replaced_committed_batch() {
        let check =
            |events: &[Event]| first_violation(CommittedBatchImmutability::default(), events);
        let written =
            |node, epoch| replica_event(node, BrokerEvent::Appended(vec![batch(0, 2, epoch)]));
        let committed = |node| {
            replica_event(
                node,
                BrokerEvent::Committed { to: 2, leader_epoch: None, requires_sync: false },
            )
        };
        let first = [written(1, 1), committed(1)];
        let with = |more: &[Event]| check(&[&first, more].concat());
        assert!(with(&[written(2, 2), committed(2)]).is_some());
        assert_eq!(with(&[written(2, 1), committed(2)]), None);
        assert!(with(&[replica_event(2, BrokerEvent::Read(vec![batch(0, 2, 3)]))]).is_some());
        assert!(with(&[replica_event(2, BrokerEvent::Read(vec![batch(1, 2, 1)]))]).is_some());
        // Uncommitted batches may be lost.
        assert_eq!(check(&[written(1, 1), written(2, 2), committed(2)]), None);
    }
}
