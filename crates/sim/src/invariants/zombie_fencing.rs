//! ZombieFencing: once a partition's new owner has committed an offset, its previous owner can no longer commit one.
//!
//! Simulated members commit only for partitions that they believe they own. A partition moves to another member only in
//! a later epoch, so commits by different members have increasing epochs.
//!
//! Source: KIP-848 (fencing by member epoch); Jepsen's zombie consumers.

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BrokerEvent, Event};

/// Checks that a partition's previous owner cannot commit offsets.
#[derive(Debug, Default)]
pub struct ZombieFencing {
    /// The member that committed last for each partition, and its epoch.
    last: BTreeMap<u32, (usize, u32)>,
}

impl Invariant for ZombieFencing {
    fn name(&self) -> &'static str {
        "ZombieFencing"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica { broker_event, .. } = event else { return Ok(()) };
        let BrokerEvent::OffsetCommitted { partition_index, client, epoch, .. } = broker_event
        else {
            return Ok(());
        };
        match self.last.insert(*partition_index, (*client, *epoch)) {
            Some((other, other_epoch)) if other != *client && *epoch <= other_epoch => {
                Err(format!(
                    "client {client} committed partition {partition_index} in member epoch {epoch}, after client {other} did in \
                 epoch {other_epoch}"
                ))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{first_violation, replica_event};
    use super::*;

    #[test]
    fn detects_commit_by_previous_owner() {
        let check = |events: &[Event]| first_violation(ZombieFencing::default(), events);
        let commits = |client, epoch| {
            let (partition_index, offset, leader_epoch) = (0, 5, 1);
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
        assert!(check(&[commits(1, 3), commits(2, 4), commits(1, 3)]).is_some());
        assert!(check(&[commits(1, 3), commits(2, 3)]).is_some());
        assert_eq!(check(&[commits(1, 3), commits(1, 3), commits(2, 4), commits(1, 5)]), None);
    }
}
