//! LeaderCompleteness: a broker that becomes a partition's leader has every record that was acknowledged to a producer
//! with acks=all in an earlier epoch, and every record that a consumer could read.
//!
//! Only earlier epochs are checked, because a broker may learn of its election after it has already been replaced.
//!
//! Source: the guarantee of acks=all; KIP-966 (only replicas with all committed records are elected).

use std::collections::BTreeMap;

use super::Invariant;
use super::logs::Logs;
use crate::event::{BatchId, BrokerEvent, Event, Partition};

/// Checks that a new leader has all acknowledged and committed records.
#[derive(Debug, Default)]
pub struct LeaderCompleteness {
    logs: Logs,
    /// The epoch in which each broker is the leader.
    epochs: BTreeMap<(u32, Partition), u32>,
    /// The acknowledged batches, each with the epoch in which it was acknowledged.
    acknowledged: BTreeMap<Partition, Vec<(u32, BatchId)>>,
    /// The high watermark of each epoch's leader.
    committed: BTreeMap<Partition, BTreeMap<u32, u64>>,
}

impl Invariant for LeaderCompleteness {
    fn name(&self) -> &'static str {
        "LeaderCompleteness"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Some((node, partition, broker_event)) = self.logs.observe(event) else { return Ok(()) };
        match broker_event {
            BrokerEvent::Acknowledged { batch, .. } => {
                let epoch = self.epochs.get(&(node, partition)).copied().unwrap_or_default();
                self.acknowledged.entry(partition).or_default().push((epoch, *batch));
            }
            BrokerEvent::Committed { to, leader_epoch: Some(epoch), .. } => {
                self.committed.entry(partition).or_default().insert(*epoch, *to);
            }
            BrokerEvent::BecameLeader { epoch } => {
                self.epochs.insert((node, partition), *epoch);
                let Some(log) = self.logs.get(partition, node) else { return Ok(()) };
                let acknowledged = self.acknowledged.get(&partition).into_iter().flatten();
                let mut earlier =
                    acknowledged.filter(|(ack_epoch, _)| ack_epoch < epoch).map(|(_, batch)| batch);
                if let Some(lost) = earlier.find(|batch| !log.contains(batch)) {
                    let context =
                        format!("broker {node} became leader of {partition:?} in epoch {epoch}");
                    return Err(format!("{context} without acknowledged batch {lost:?}"));
                }
                let earlier =
                    self.committed.get(&partition).map(|by_epoch| by_epoch.range(..epoch));
                let committed =
                    earlier.and_then(|by_epoch| by_epoch.map(|(_, to)| *to).max()).unwrap_or(0);
                if log.end() < committed {
                    let (context, end) =
                        (format!("broker {node} became leader of {partition:?}"), log.end());
                    return Err(format!(
                        "{context} with log end offset {end}, below the high watermark {committed}"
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
    use super::super::testing::{batch, first_violation, replica_event};
    use super::*;

    #[test]
    fn detects_new_leader_without_committed_records() {
        let check = |events: &[Event]| first_violation(LeaderCompleteness::default(), events);
        let written =
            |node, epoch| replica_event(node, BrokerEvent::Appended(vec![batch(0, 2, epoch)]));
        let acknowledged =
            BrokerEvent::Acknowledged { batch: batch(0, 2, 1), min_isr: 2, requires_sync: false };
        let first_election = replica_event(1, BrokerEvent::BecameLeader { epoch: 1 });
        let (acknowledged, second_election) = (
            replica_event(1, acknowledged),
            replica_event(2, BrokerEvent::BecameLeader { epoch: 2 }),
        );
        assert!(
            check(&[first_election, written(1, 1), acknowledged.clone(), second_election.clone()])
                .is_some()
        );
        assert!(
            check(&[written(1, 1), written(2, 9), acknowledged.clone(), second_election.clone()])
                .is_some()
        );
        assert_eq!(
            check(&[written(1, 1), written(2, 1), acknowledged, second_election.clone()]),
            None
        );
        let committed = replica_event(
            1,
            BrokerEvent::Committed { to: 2, leader_epoch: Some(1), requires_sync: false },
        );
        assert!(check(&[written(1, 1), committed, second_election]).is_some());
    }
}
