//! MinIsrReplication: when a produce request with acks=all is acknowledged, `min.insync.replicas` replicas have
//! its records, and have synced them if the topic's durability setting requires it.
//!
//! This checks the replicas' actual logs, not the leader's view of them.
//!
//! Source: KIP-966 (nothing is committed with fewer replicas); `ottla.durability`.

use super::Invariant;
use super::logs::{Log, Logs};
use crate::event::{BrokerEvent, Event};

/// Checks that enough replicas have each acknowledged batch.
#[derive(Debug, Default)]
pub struct MinIsrReplication {
    logs: Logs,
}

impl Invariant for MinIsrReplication {
    fn name(&self) -> &'static str {
        "MinIsrReplication"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Some((node, partition, broker_event)) = self.logs.observe(event) else { return Ok(()) };
        let BrokerEvent::Acknowledged { batch, min_isr, requires_sync } = broker_event else {
            return Ok(());
        };
        let has_batch =
            |log: &&Log| log.contains(batch) && (!requires_sync || batch.end <= log.synced);
        let replica_count = self.logs.replicas_of(partition).filter(has_batch).count();
        if replica_count < *min_isr {
            return Err(format!(
                "broker {node} acknowledged {batch:?} of {partition:?}, but only {replica_count} replicas have it"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{batch, first_violation, replica_event};
    use super::*;

    #[test]
    fn detects_under_replicated_acknowledgement() {
        let check = |events: &[Event]| first_violation(MinIsrReplication::default(), events);
        let written = |node| replica_event(node, BrokerEvent::Appended(vec![batch(0, 2, 1)]));
        let synced = |node| replica_event(node, BrokerEvent::Synced { to: 2 });
        let acknowledged = |synced| BrokerEvent::Acknowledged {
            batch: batch(0, 2, 1),
            min_isr: 2,
            requires_sync: synced,
        };
        let (lax, strict) =
            (replica_event(1, acknowledged(false)), replica_event(1, acknowledged(true)));
        assert!(check(&[written(1), lax.clone()]).is_some());
        assert_eq!(check(&[written(1), written(2), lax]), None);
        assert!(check(&[written(1), written(2), synced(1), strict.clone()]).is_some());
        assert_eq!(check(&[written(1), written(2), synced(1), synced(2), strict]), None);
    }
}
