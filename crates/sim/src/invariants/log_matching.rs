//! LogMatching: the offsets in a log are contiguous, and its epochs never decrease. If two logs have a batch with the
//! same epoch at the same offset, it is the same batch and has the same predecessor, so the logs are identical up to
//! that point.
//!
//! Records deleted by DeleteRecords are exempt: logs may differ there, and may have a gap.
//!
//! Source: KIP-101, KIP-279; Ongaro, dissertation, section 3.5 (log matching).

use std::collections::{BTreeMap, HashMap};

use super::Invariant;
use crate::event::{BatchId, BrokerEvent, Event, Partition};

/// Checks the log matching property for partition logs.
#[derive(Debug, Default)]
pub struct LogMatching {
    logs: BTreeMap<(u32, Partition), Vec<BatchId>>,
    /// Each batch and its predecessor, keyed by partition, offset and epoch.
    seen_batches: HashMap<(Partition, u64, u32), (BatchId, Option<BatchId>)>,
    /// The offset below which clients have requested the deletion of records.
    deleted: BTreeMap<Partition, u64>,
}

impl LogMatching {
    fn append(&mut self, node: u32, partition: Partition, batch: &BatchId) -> Result<(), String> {
        let deleted = self.deleted.get(&partition).copied().unwrap_or_default();
        let log = self.logs.entry((node, partition)).or_default();
        let last = log.last().copied();
        log.push(*batch);
        let is_contiguous = last.is_none_or(|last| {
            let is_allowed_gap = last.end < batch.base && batch.base <= deleted;
            (last.end == batch.base || is_allowed_gap) && last.epoch <= batch.epoch
        });
        if !is_contiguous {
            return Err(format!(
                "broker {node} appended {batch:?} to {partition:?} after {last:?}"
            ));
        }
        let previous = last.filter(|last| deleted < last.end);
        let key = (partition, batch.base, batch.epoch);
        let (seen, seen_previous) = *self.seen_batches.entry(key).or_insert((*batch, previous));
        let differs = previous.zip(seen_previous).is_some_and(|(local, seen)| local != seen);
        if seen != *batch || (differs && deleted < batch.base) {
            let others = format!("but another replica has {seen:?} after {seen_previous:?}");
            let local = format!("broker {node} appended {batch:?} to {partition:?} after {last:?}");
            return Err(format!("{local}, {others}"));
        }
        Ok(())
    }
}

impl Invariant for LogMatching {
    fn name(&self) -> &'static str {
        "LogMatching"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica { node, partition, broker_event } = event else { return Ok(()) };
        match broker_event {
            BrokerEvent::Opened { batches, .. } => {
                self.logs.remove(&(*node, *partition));
                batches.iter().try_for_each(|batch| self.append(*node, *partition, batch))
            }
            BrokerEvent::Appended(batches) => {
                batches.iter().try_for_each(|batch| self.append(*node, *partition, batch))
            }
            BrokerEvent::Truncated { start, end } => {
                let log = self.logs.entry((*node, *partition)).or_default();
                let retained = log.partition_point(|batch| batch.end <= *end);
                log.truncate(if start == end { 0 } else { retained });
                Ok(())
            }
            BrokerEvent::DeletionRequested { before } => {
                let deleted = self.deleted.entry(*partition).or_default();
                *deleted = (*deleted).max(*before);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{batch, first_violation, replica_event};
    use super::*;

    #[test]
    fn detects_gaps_decreasing_epochs_and_diverging_logs() {
        let check = |events: &[Event]| first_violation(LogMatching::default(), events);
        let written = |node, batches: &[BatchId]| {
            replica_event(node, BrokerEvent::Appended(batches.to_vec()))
        };
        let (first, other, second) = (batch(0, 2, 1), batch(0, 2, 2), batch(2, 3, 3));
        let with_gap = written(1, &[first, batch(3, 4, 3)]);
        assert!(check(std::slice::from_ref(&with_gap)).is_some());
        assert!(
            check(&[written(1, &[batch(0, 2, 4), second])]).is_some(),
            "a decreasing epoch must be detected"
        );
        let one = written(1, &[first, second]);
        assert!(check(&[one.clone(), written(2, &[other, second])]).is_some());
        assert_eq!(check(&[one.clone(), written(2, &[first, second])]), None);
        let cut = replica_event(2, BrokerEvent::Truncated { start: 0, end: 0 });
        assert_eq!(check(&[one, written(2, &[other]), cut, written(2, &[first, second])]), None);
        assert_eq!(
            check(&[replica_event(1, BrokerEvent::DeletionRequested { before: 3 }), with_gap]),
            None
        );
    }
}
