//! CommittedOffsetDurability: an offset fetch never returns an offset below the last acknowledged commit, whichever
//! broker is the coordinator.
//!
//! Simulated members commit increasing offsets, starting from the group's committed offset. A deposed coordinator that
//! has not yet learned of its successor may return stale offsets.
//!
//! Source: the definition of an offset commit; Kafka's coordinator, which loads the partition on failover.

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BrokerEvent, Event};

/// Checks that a group's committed offsets are never lost.
#[derive(Debug, Default)]
pub struct CommittedOffsetDurability {
    /// The group's last committed offset for each partition, and the coordinator's leader epoch at that commit.
    committed: BTreeMap<u32, (u64, u32)>,
}

impl Invariant for CommittedOffsetDurability {
    fn name(&self) -> &'static str {
        "CommittedOffsetDurability"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica { node, broker_event, .. } = event else { return Ok(()) };
        match broker_event {
            BrokerEvent::OffsetCommitted { partition_index, offset, leader_epoch, .. } => {
                self.committed.insert(*partition_index, (*offset, *leader_epoch));
            }
            BrokerEvent::OffsetFetched { partition_index, offset, leader_epoch } => {
                let (committed_offset, commit_epoch) =
                    self.committed.get(partition_index).copied().unwrap_or_default();
                if *offset < committed_offset && commit_epoch <= *leader_epoch {
                    return Err(format!(
                        "broker {node} returned offset {offset} for partition {partition_index}, but offset {committed_offset} was committed"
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
    fn detects_fetch_below_committed_offset() {
        let check =
            |events: &[Event]| first_violation(CommittedOffsetDurability::default(), events);
        let committed = |offset| {
            let (partition_index, client, epoch, leader_epoch) = (0, 1, 1, 3);
            replica_event(
                1,
                BrokerEvent::OffsetCommitted {
                    partition_index,
                    offset,
                    client,
                    epoch,
                    leader_epoch,
                },
            )
        };
        let fetched = |offset, leader_epoch| {
            replica_event(
                2,
                BrokerEvent::OffsetFetched { partition_index: 0, offset, leader_epoch },
            )
        };
        assert!(check(&[committed(5), fetched(4, 4)]).is_some());
        assert_eq!(check(&[committed(5), fetched(4, 2), fetched(5, 4), committed(6)]), None);
    }
}
