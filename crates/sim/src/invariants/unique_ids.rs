//! UniqueIds: ids and epochs are never reused.
//!
//! No two topics share an id, no two registrations share a broker epoch, and no two blocks share a producer id. An id
//! that was never acknowledged to a client is exempt, because it is not in use.
//!
//! Source: Kafka's `ReplicationControlManager`, `ClusterControlManager` (a broker epoch is a log offset) and
//! `ProducerIdControlManager`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::Uuid;

use super::Invariant;
use crate::event::{AcknowledgedResult, Event, MachineEvent};

/// Checks that topic ids, broker epochs and producer ids are never reused.
#[derive(Debug, Default)]
pub struct UniqueIds {
    topics: BTreeSet<Uuid>,
    broker_epochs: BTreeMap<u64, u32>,
    /// The first id and the exclusive end of each block.
    producer_ids: BTreeMap<u64, u64>,
}

impl Invariant for UniqueIds {
    fn name(&self) -> &'static str {
        "UniqueIds"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Machine { machine_event: MachineEvent::Acknowledged(result), .. } = event else {
            return Ok(());
        };
        match result {
            AcknowledgedResult::TopicCreated(id) if !self.topics.insert(*id) => {
                Err(format!("two topics have the same id {id}"))
            }
            AcknowledgedResult::Registered { node, epoch } => {
                // The same broker may report an epoch twice, because a process that registers again keeps its epoch.
                let other = self.broker_epochs.insert(*epoch, *node);
                match other.filter(|other| other != node) {
                    Some(other) => {
                        Err(format!("brokers {other} and {node} have the same epoch {epoch}"))
                    }
                    None => Ok(()),
                }
            }
            AcknowledgedResult::ProducerIds { first, end } => {
                let before = self.producer_ids.range(..end).next_back();
                if let Some((_, allocated_end)) =
                    before.filter(|(_, allocated_end)| first < *allocated_end)
                {
                    return Err(format!(
                        "the producer id block starting at {first} overlaps an allocated block that ends at {allocated_end}"
                    ));
                }
                self.producer_ids.insert(*first, *end);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{disk, first_violation};
    use super::*;

    fn invariant_holds(results: &[AcknowledgedResult]) -> bool {
        let acknowledged = |result: &AcknowledgedResult| MachineEvent::Acknowledged(result.clone());
        let event = |result| Event::Machine { disk: disk(1), machine_event: acknowledged(result) };
        let events: Vec<_> = results.iter().map(event).collect();
        first_violation(UniqueIds::default(), &events).is_none()
    }

    #[test]
    fn detects_reused_ids_and_epochs() {
        let topic = |n| AcknowledgedResult::TopicCreated(Uuid([n; 16]));
        assert!(invariant_holds(&[topic(1), topic(2)]) && !invariant_holds(&[topic(1), topic(1)]));
        let broker = |node, epoch| AcknowledgedResult::Registered { node, epoch };
        assert!(invariant_holds(&[broker(1, 5), broker(1, 5), broker(2, 6)]));
        assert!(!invariant_holds(&[broker(1, 5), broker(2, 5)]));
        let ids = |first, end| AcknowledgedResult::ProducerIds { first, end };
        assert!(invariant_holds(&[ids(0, 10), ids(20, 30), ids(10, 20)]));
        assert!(
            !invariant_holds(&[ids(0, 10), ids(9, 20)])
                && !invariant_holds(&[ids(9, 20), ids(0, 10)])
        );
        assert!(
            !invariant_holds(&[ids(0, 10), ids(0, 10)])
                && !invariant_holds(&[ids(0, 30), ids(10, 20)])
        );
    }
}
