//! SingleLeaderPerEpoch: at most one process leads a partition in each epoch.
//!
//! Even the same broker must not lead an epoch again after a restart: a power loss may have destroyed its copy of
//! records from that epoch that other replicas still have.
//!
//! Source: KIP-320; Kafka's broker, which applies metadata only once it has seen its own registration.

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BrokerEvent, Event, Partition};

/// Checks that at most one process leads a partition in each epoch.
#[derive(Debug, Default)]
pub struct SingleLeaderPerEpoch {
    /// How many times each replica has been opened.
    open_counts: BTreeMap<(u32, Partition), u32>,
    leaders: BTreeMap<(Partition, u32), (u32, u32)>,
}

impl Invariant for SingleLeaderPerEpoch {
    fn name(&self) -> &'static str {
        "SingleLeaderPerEpoch"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica { node, partition, broker_event } = event else { return Ok(()) };
        let open_count = self.open_counts.entry((*node, *partition)).or_default();
        match broker_event {
            BrokerEvent::Opened { .. } => *open_count += 1,
            BrokerEvent::BecameLeader { epoch } => {
                let process = (*node, *open_count);
                let leader = *self.leaders.entry((*partition, *epoch)).or_insert(process);
                if leader != process {
                    let (other, _) = leader;
                    let context =
                        format!("broker {node} became leader of {partition:?} in epoch {epoch}");
                    return Err(format!(
                        "{context}, but an earlier process of broker {other} already led that epoch"
                    ));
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

    #[test]
    fn detects_two_leaders_in_one_epoch() {
        let check = |events: &[Event]| first_violation(SingleLeaderPerEpoch::default(), events);
        let leads = |node, epoch| replica_event(node, BrokerEvent::BecameLeader { epoch });
        let opened = || {
            replica_event(1, BrokerEvent::Opened { start: 0, synced_to: 0, batches: Vec::new() })
        };
        assert!(check(&[leads(1, 1), leads(2, 1)]).is_some());
        assert!(check(&[opened(), leads(1, 1), opened(), leads(1, 1)]).is_some());
        assert_eq!(check(&[opened(), leads(1, 1), opened(), leads(1, 2), leads(2, 3)]), None);
    }
}
