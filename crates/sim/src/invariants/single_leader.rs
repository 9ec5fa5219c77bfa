//! SingleLeader: each epoch has at most one leader.
//!
//! The same node does not lead an epoch twice either: a leader that crashed must win an election in a new epoch.
//!
//! Source: Ongaro, dissertation, section 3.2 (election safety); Kafka's `RaftEventSimulationTest.SingleLeader`.

use std::collections::HashMap;

use super::Invariant;
use crate::event::{DiskId, Event};

/// Checks that each quorum epoch has at most one leader.
#[derive(Debug, Default)]
pub struct SingleLeader {
    leaders: HashMap<u32, DiskId>,
}

impl Invariant for SingleLeader {
    fn name(&self) -> &'static str {
        "SingleLeader"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::BecameLeader { disk, epoch, .. } = event else { return Ok(()) };
        match self.leaders.insert(*epoch, *disk) {
            Some(other) => Err(format!("epoch {epoch} was led by {other:?} and then by {disk:?}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{disk, first_violation};
    use super::*;

    fn became_leader(n: u32, epoch: u32) -> Event {
        Event::BecameLeader { disk: disk(n), epoch, end: 0 }
    }

    #[test]
    fn detects_two_leaders_in_one_epoch() {
        assert!(
            first_violation(SingleLeader::default(), &[became_leader(1, 4), became_leader(2, 4)])
                .is_some()
        );
        assert!(
            first_violation(SingleLeader::default(), &[became_leader(1, 4), became_leader(1, 4)])
                .is_some()
        );
        assert_eq!(
            first_violation(
                SingleLeader::default(),
                &[became_leader(1, 4), became_leader(2, 5), became_leader(1, 6)]
            ),
            None
        );
    }
}
