//! MajorityReachedHighWatermark: every batch that a leader commits is on the disks of a majority of voters.
//!
//! A disk has a batch if the batch is in its write-ahead log or is covered by an installed snapshot. During a voter
//! change, a majority of either the old or the new voter set suffices, because several entries can be committed
//! together before the first of them is applied.
//!
//! Source: Kafka's `RaftEventSimulationTest.MajorityReachedHighWatermark`; Ongaro, dissertation, section 3.6.2.

use std::collections::{BTreeMap, HashMap};

use super::Invariant;
use crate::event::{BatchId, DiskId, Event};

/// Checks that a majority of voters has each committed batch.
#[derive(Debug, Default)]
pub struct MajorityReachedHighWatermark {
    stored: HashMap<DiskId, BTreeMap<u64, BatchId>>,
    covered: HashMap<DiskId, u64>,
}

impl MajorityReachedHighWatermark {
    fn has_batch(&self, disk: DiskId, batch: &BatchId) -> bool {
        let covered = self.covered.get(&disk).is_some_and(|end| *end >= batch.end);
        let stored = self.stored.get(&disk).and_then(|stored| stored.get(&batch.base));
        covered || stored == Some(batch)
    }

    fn has_majority(&self, voters: &[DiskId], batch: &BatchId) -> bool {
        let count = voters.iter().filter(|disk| self.has_batch(**disk, batch)).count();
        count * 2 > voters.len()
    }
}

impl Invariant for MajorityReachedHighWatermark {
    fn name(&self) -> &'static str {
        "MajorityReachedHighWatermark"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Stored { disk, batches, replaces_all } => {
                let stored = self.stored.entry(*disk).or_default();
                if *replaces_all {
                    stored.clear();
                }
                for batch in batches {
                    stored.split_off(&batch.base);
                    stored.insert(batch.base, *batch);
                }
            }
            Event::Installed { disk, end, .. } => {
                self.covered.insert(*disk, *end);
            }
            Event::Appended { disk, batch, voters: Some(voters), .. }
                if !voters.iter().any(|voters| self.has_majority(voters, batch)) =>
            {
                return Err(format!(
                    "{disk:?} committed batch {batch:?} without a majority of either voter set {voters:?}"
                ));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{batch, disk, first_violation};
    use super::*;

    fn stored_event(n: u32, batch: BatchId) -> Event {
        Event::Stored { disk: disk(n), batches: vec![batch], replaces_all: false }
    }

    fn committed_event(batch: BatchId) -> Event {
        let voters = vec![disk(1), disk(2), disk(3)];
        let voters = Some([voters.clone(), voters]);
        Event::Appended { disk: disk(1), batch, state: 0, voters }
    }

    #[test]
    fn detects_commit_without_majority() {
        let (b, other) = (batch(0, 2, 2), batch(0, 2, 1));
        let check =
            |events: &[Event]| first_violation(MajorityReachedHighWatermark::default(), events);
        assert!(check(&[stored_event(1, b), committed_event(b)]).is_some());
        assert!(check(&[stored_event(1, b), stored_event(2, other), committed_event(b)]).is_some());
        let replaced =
            [stored_event(1, b), stored_event(2, b), stored_event(2, other), committed_event(b)];
        assert!(check(&replaced).is_some());
        let outsider = [stored_event(1, b), stored_event(4, b), committed_event(b)];
        assert!(check(&outsider).is_some());
        let cleared = Event::Stored { disk: disk(2), batches: Vec::new(), replaces_all: true };
        assert!(
            check(&[stored_event(1, b), stored_event(2, b), cleared, committed_event(b)]).is_some()
        );
        assert_eq!(check(&[stored_event(2, b), stored_event(3, b), committed_event(b)]), None);
        let covered = Event::Installed { disk: disk(3), end: 2, state: 0 };
        assert_eq!(check(&[stored_event(1, b), covered, committed_event(b)]), None);
    }
}
