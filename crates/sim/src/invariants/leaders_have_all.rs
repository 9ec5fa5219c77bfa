//! LeadersHaveAll: a broker that becomes a partition's leader has every record that was acknowledged to a producer with
//! acks=all in an earlier epoch, and every record that a consumer could read.
//!
//! Only earlier epochs are checked, because a broker may learn of its election late, when another broker is already the
//! leader.
//!
//! Source: the guarantee of acks=all; KIP-966 (only replicas with all committed records are elected).

use std::collections::BTreeMap;

use super::Invariant;
use super::logs::Logs;
use crate::event::{BatchId, BrokerEvent, Event, Partition};

/// Checks that a new leader has all acknowledged and committed records.
#[derive(Debug, Default)]
pub struct LeadersHaveAll {
    logs: Logs,
    /// The epoch in which each broker is the leader.
    epochs: BTreeMap<(u32, Partition), u32>,
    /// The acknowledged batches, each with the epoch in which it was acknowledged.
    acknowledged: BTreeMap<Partition, Vec<(u32, BatchId)>>,
    /// The high watermark of each epoch's leader.
    committed: BTreeMap<Partition, BTreeMap<u32, u64>>,
}

impl Invariant for LeadersHaveAll {
    fn name(&self) -> &'static str {
        "LeadersHaveAll"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Some((node, partition, broker_event)) = self.logs.observe(event) else { return Ok(()) };
        match broker_event {
            BrokerEvent::Acknowledged { batch, .. } => {
                let epoch = self.epochs.get(&(node, partition)).copied().unwrap_or_default();
                self.acknowledged.entry(partition).or_default().push((epoch, *batch));
            }
            BrokerEvent::Committed { to, leads: Some(epoch), .. } => {
                self.committed.entry(partition).or_default().insert(*epoch, *to);
            }
            BrokerEvent::Leads { epoch } => {
                self.epochs.insert((node, partition), *epoch);
                let Some(log) = self.logs.get(partition, node) else { return Ok(()) };
                let acknowledged = self.acknowledged.get(&partition).into_iter().flatten();
                let mut before = acknowledged.filter(|(of, _)| of < epoch).map(|(_, batch)| batch);
                if let Some(lost) = before.find(|batch| !log.holds(batch)) {
                    let what =
                        format!("broker {node} became leader of {partition:?} in epoch {epoch}");
                    return Err(format!("{what} without acknowledged batch {lost:?}"));
                }
                let before = self.committed.get(&partition).map(|known| known.range(..epoch));
                let committed =
                    before.and_then(|known| known.map(|(_, to)| *to).max()).unwrap_or(0);
                if log.end() < committed {
                    let (what, end) =
                        (format!("broker {node} became leader of {partition:?}"), log.end());
                    return Err(format!(
                        "{what} with log end offset {end}, below the high watermark {committed}"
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
    use super::super::testing::{batch, feed, replica};
    use super::*;

    #[test]
    fn it_bites() {
        let check = |events: &[Event]| feed(LeadersHaveAll::default(), events);
        let written = |node, epoch| replica(node, BrokerEvent::Appended(vec![batch(0, 2, epoch)]));
        let done = BrokerEvent::Acknowledged { batch: batch(0, 2, 1), copies: 2, synced: false };
        let led = replica(1, BrokerEvent::Leads { epoch: 1 });
        let (done, leads) = (replica(1, done), replica(2, BrokerEvent::Leads { epoch: 2 }));
        assert!(check(&[led, written(1, 1), done.clone(), leads.clone()]).is_some());
        assert!(check(&[written(1, 1), written(2, 9), done.clone(), leads.clone()]).is_some());
        assert_eq!(check(&[written(1, 1), written(2, 1), done, leads.clone()]), None);
        let committed = replica(1, BrokerEvent::Committed { to: 2, leads: Some(1), synced: false });
        assert!(check(&[written(1, 1), committed, leads]).is_some());
    }
}
