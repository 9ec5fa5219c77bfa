//! StaleEpochFencing: once a coordinator has confirmed a producer's epoch, no request with an older epoch is
//! written, either to the aborted transaction or to the next one.
//!
//! A coordinator confirms an epoch only after the markers of the previous transaction are committed. So every record of
//! an older epoch must be below the high watermark that its partition had at the time of the confirmation.
//!
//! Source: KIP-98 (zombie fencing), KIP-890 (late requests).

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BrokerEvent, Event, Partition};

/// Checks that no more records are written with a fenced producer epoch.
#[derive(Debug, Default)]
pub struct StaleEpochFencing {
    committed: BTreeMap<Partition, u64>,
    /// The high watermarks at the time each producer epoch was confirmed.
    fences: BTreeMap<(u64, u16), BTreeMap<Partition, u64>>,
}

impl Invariant for StaleEpochFencing {
    fn name(&self) -> &'static str {
        "StaleEpochFencing"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica { node, partition, broker_event } = event else { return Ok(()) };
        match broker_event {
            BrokerEvent::Committed { to, .. } => {
                let committed = self.committed.entry(*partition).or_default();
                *committed = (*committed).max(*to);
            }
            BrokerEvent::Fenced { producer, epoch } => {
                let committed = || self.committed.clone();
                self.fences.entry((*producer, *epoch)).or_insert_with(committed);
            }
            BrokerEvent::ReadCommitted { batches, .. } => {
                for batch in batches {
                    let (producer, base) = (batch.producer, batch.base);
                    let mut newer =
                        self.fences.range((producer, batch.epoch + 1)..=(producer, u16::MAX));
                    let Some(((_, epoch), fence)) = newer.next() else { continue };
                    if fence.get(partition).copied().unwrap_or_default() <= base {
                        return Err(format!(
                            "broker {node} has a batch at offset {base} of {partition:?} from producer \
                             {producer} with epoch {}, written after epoch {epoch} began",
                            batch.epoch
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{first_violation, replica_event};
    use super::*;
    use crate::event::TxnBatch;

    #[test]
    fn detects_write_by_fenced_epoch() {
        let committed = |to| {
            replica_event(
                1,
                BrokerEvent::Committed { to, leader_epoch: Some(0), requires_sync: true },
            )
        };
        let fenced = |epoch| replica_event(1, BrokerEvent::Fenced { producer: 5, epoch });
        let read = |base, epoch| {
            let records = Vec::new();
            let batches = vec![TxnBatch { base, producer: 5, epoch, is_committed: false, records }];
            replica_event(
                1,
                BrokerEvent::ReadCommitted {
                    reader: 1,
                    last_stable_offset: 9,
                    high_watermark: 9,
                    batches,
                },
            )
        };
        let check = |events: &[Event]| first_violation(StaleEpochFencing::default(), events);
        assert!(check(&[committed(3), fenced(2), read(3, 1)]).is_some());
        assert_eq!(check(&[committed(3), fenced(2), read(2, 1), read(3, 2), read(4, 3)]), None);
    }
}
