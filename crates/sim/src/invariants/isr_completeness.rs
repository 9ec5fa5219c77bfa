//! IsrCompleteness: after every metadata change, all in-sync replicas have every committed record.
//!
//! Source: KIP-966; Kafka's `PartitionChangeBuilder`.

use std::collections::BTreeMap;

use super::Invariant;
use super::logs::Logs;
use crate::event::{BrokerEvent, Event, Partition};

/// Checks that every ISR member has all committed records.
#[derive(Debug, Default)]
pub struct IsrCompleteness {
    logs: Logs,
    committed: BTreeMap<Partition, u64>,
}

impl Invariant for IsrCompleteness {
    fn name(&self) -> &'static str {
        "IsrCompleteness"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        if let Some((_, partition, BrokerEvent::Committed { to, .. })) = self.logs.observe(event) {
            let highest = self.committed.entry(partition).or_default();
            *highest = (*highest).max(*to);
        }
        let Event::Metadata { partition, state, .. } = event else { return Ok(()) };
        let committed = self.committed.get(partition).copied().unwrap_or_default();
        let end = |node: u32| self.logs.get(*partition, node).map_or(0, |log| log.end());
        if let Some(lagging) = state.isr.iter().find(|node| end(node.0) < committed) {
            let end = end(lagging.0);
            return Err(format!(
                "broker {lagging} is in the ISR of {partition:?} with log end offset {end}, below the high \
                 watermark {committed}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{batch, first_violation, metadata_event, replica_event};
    use super::*;

    #[test]
    fn detects_lagging_replica_in_isr() {
        let check = |events: &[Event]| first_violation(IsrCompleteness::default(), events);
        let written = |node| replica_event(node, BrokerEvent::Appended(vec![batch(0, 2, 1)]));
        let committed = replica_event(
            1,
            BrokerEvent::Committed { to: 2, leader_epoch: Some(1), requires_sync: false },
        );
        let first = [written(1), committed, metadata_event(1, 1, &[1])];
        let with = |more: &[Event]| check(&[&first, more].concat());
        assert!(with(&[metadata_event(1, 1, &[1, 2])]).is_some());
        assert_eq!(
            with(&[written(2), metadata_event(1, 1, &[1, 2]), metadata_event(2, 2, &[2])]),
            None
        );
    }
}
