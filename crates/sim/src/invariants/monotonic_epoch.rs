//! MonotonicEpoch: a replica's epoch never decreases.
//!
//! Neither the epochs that a running process sees nor the epochs that it persists ever decrease. A process that crashed
//! before persisting an epoch may see that epoch again.
//!
//! Source: Kafka's `RaftEventSimulationTest.MonotonicEpoch`; Ongaro, dissertation, section 3.3.

use std::collections::HashMap;

use super::Invariant;
use crate::event::{DiskId, Event};

/// Checks that a replica's epoch never decreases.
#[derive(Debug, Default)]
pub struct MonotonicEpoch {
    seen: HashMap<DiskId, u32>,
    stored: HashMap<DiskId, u32>,
}

impl Invariant for MonotonicEpoch {
    fn name(&self) -> &'static str {
        "MonotonicEpoch"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (disk, epoch, before) = match event {
            Event::Started { disk, .. } => {
                let stored = self.stored.get(disk).copied().unwrap_or(0);
                self.seen.insert(*disk, stored);
                return Ok(());
            }
            Event::EpochSeen { disk, epoch } => (disk, epoch, self.seen.insert(*disk, *epoch)),
            Event::EpochStored { disk, epoch } => (disk, epoch, self.stored.insert(*disk, *epoch)),
            _ => return Ok(()),
        };
        match before.filter(|before| before > epoch) {
            Some(before) => {
                Err(format!("the epoch of {disk:?} decreased from {before} to {epoch}"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{disk, first_violation, started_event};
    use super::*;

    fn epoch_seen_event(epoch: u32) -> Event {
        Event::EpochSeen { disk: disk(1), epoch }
    }

    fn epoch_stored_event(epoch: u32) -> Event {
        Event::EpochStored { disk: disk(1), epoch }
    }

    #[test]
    fn detects_decreasing_epoch() {
        assert!(
            first_violation(MonotonicEpoch::default(), &[epoch_seen_event(3), epoch_seen_event(2)])
                .is_some()
        );
        assert!(
            first_violation(
                MonotonicEpoch::default(),
                &[epoch_stored_event(3), epoch_stored_event(2)]
            )
            .is_some()
        );
        let lost = [epoch_stored_event(3), started_event(1, &[]), epoch_seen_event(2)];
        assert!(first_violation(MonotonicEpoch::default(), &lost).is_some());
    }

    #[test]
    fn allows_losing_an_unpersisted_epoch_in_a_crash() {
        let crash = [
            epoch_stored_event(1),
            epoch_seen_event(3),
            started_event(1, &[]),
            epoch_seen_event(2),
        ];
        assert_eq!(first_violation(MonotonicEpoch::default(), &crash), None);
    }
}
