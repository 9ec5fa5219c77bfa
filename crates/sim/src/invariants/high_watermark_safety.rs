//! HighWatermarkSafety: within an epoch a leader's high watermark never decreases, and every in-sync replica has all
//! records below it, synced if the topic's durability setting requires it.
//!
//! Source: Kafka's `Partition.maybeIncrementLeaderHW`; KIP-966; `ottla.durability`.

use std::collections::BTreeMap;

use super::Invariant;
use super::logs::{Log, Logs};
use crate::event::{BrokerEvent, Event, Partition};

/// Checks each leader's high watermark against the logs of its ISR.
#[derive(Debug, Default)]
pub struct HighWatermarkSafety {
    logs: Logs,
    /// The leader epoch and ISR according to the latest metadata.
    isrs: BTreeMap<Partition, (u32, Vec<u32>)>,
    /// The leader epoch and high watermark that each replica last reported while it was the leader.
    high_watermarks: BTreeMap<(u32, Partition), (u32, u64)>,
}

impl Invariant for HighWatermarkSafety {
    fn name(&self) -> &'static str {
        "HighWatermarkSafety"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        if let Event::Metadata { partition, state, .. } = event {
            let isr = state.isr.iter().map(|node| node.0).collect();
            self.isrs.insert(*partition, (state.leader_epoch.0, isr));
        }
        let Some((node, partition, broker_event)) = self.logs.observe(event) else { return Ok(()) };
        let BrokerEvent::Committed { to, leader_epoch: Some(epoch), requires_sync } = broker_event
        else {
            return Ok(());
        };
        let last = self.high_watermarks.insert((node, partition), (*epoch, *to));
        if let Some((_, before)) =
            last.filter(|(known_epoch, before)| known_epoch == epoch && to < before)
        {
            return Err(format!(
                "broker {node} moved the high watermark of {partition:?} back from {before} to {to}"
            ));
        }
        let Some((_, isr)) =
            self.isrs.get(&partition).filter(|(known_epoch, _)| known_epoch == epoch)
        else {
            return Ok(());
        };
        let replicated_end = |log: &Log| if *requires_sync { log.synced } else { log.end() };
        let end = |node: &u32| self.logs.get(partition, *node).map_or(0, replicated_end);
        if let Some(lagging) = isr.iter().find(|node| end(node) < *to) {
            let context =
                format!("broker {node} advanced the high watermark of {partition:?} to {to}");
            return Err(format!(
                "{context}, but in-sync replica {lagging} has only reached offset {}",
                end(lagging)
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
    fn detects_high_watermark_that_regresses_or_passes_the_isr() {
        let check = |events: &[Event]| first_violation(HighWatermarkSafety::default(), events);
        let written =
            |node| replica_event(node, BrokerEvent::Appended(vec![batch(0, 2, 1), batch(2, 4, 1)]));
        let to = |to| {
            replica_event(
                1,
                BrokerEvent::Committed { to, leader_epoch: Some(1), requires_sync: false },
            )
        };
        assert!(check(&[metadata_event(1, 1, &[1, 2]), written(1), to(2)]).is_some());
        assert_eq!(check(&[metadata_event(1, 1, &[1, 2]), written(1), written(2), to(2)]), None);
        assert_eq!(check(&[metadata_event(1, 1, &[1]), written(1), to(2)]), None);
        assert!(check(&[written(1), to(4), to(2)]).is_some());
        let durable_commit = replica_event(
            1,
            BrokerEvent::Committed { to: 4, leader_epoch: Some(1), requires_sync: true },
        );
        let synced = |node| replica_event(node, BrokerEvent::Synced { to: 4 });
        let both = [metadata_event(1, 1, &[1, 2]), written(1), written(2), synced(1)];
        let with = |more: &[Event]| check(&[&both, more].concat());
        assert!(with(std::slice::from_ref(&durable_commit)).is_some());
        assert_eq!(with(&[synced(2), durable_commit]), None);
    }
}
