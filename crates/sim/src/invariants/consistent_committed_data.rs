//! ConsistentCommittedData: all replicas have the same batch at any given offset.
//!
//! This compares all batches that any replica ever had in its metadata log, including those from before restarts and on
//! wiped disks.
//!
//! Source: Kafka's `RaftEventSimulationTest.ConsistentCommittedData`; Ongaro, dissertation, section 3.6.3 (state
//! machine safety).

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BatchId, Event};

/// Checks that all metadata logs agree on committed batches.
#[derive(Debug, Default)]
pub struct ConsistentCommittedData {
    batches: BTreeMap<u64, BatchId>,
}

impl ConsistentCommittedData {
    fn check_batch(&mut self, event: &Event, batch: BatchId) -> Result<(), String> {
        let existing = *self.batches.entry(batch.base).or_insert(batch);
        // A batch must not begin inside another batch.
        let before = self.batches.range(..batch.base).next_back();
        let overlaps = before.is_some_and(|(_, before)| before.end > batch.base);
        if existing != batch || overlaps {
            return Err(format!("committed batches conflict: {existing:?}, {batch:?} ({event:?})"));
        }
        Ok(())
    }
}

impl Invariant for ConsistentCommittedData {
    fn name(&self) -> &'static str {
        "ConsistentCommittedData"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Started { log, .. } => log.iter().try_for_each(|b| self.check_batch(event, *b)),
            Event::Appended { batch, .. } => self.check_batch(event, *batch),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{appended_event, batch, first_violation, started_event};
    use super::*;

    #[test]
    fn detects_conflicting_committed_batches() {
        let check = |events: &[Event]| first_violation(ConsistentCommittedData::default(), events);
        let (one, other) = (appended_event(1, batch(0, 2, 1)), appended_event(2, batch(0, 2, 2)));
        assert!(check(&[one.clone(), other]).is_some());
        assert!(check(&[one.clone(), appended_event(2, batch(1, 2, 1))]).is_some());
        assert!(check(&[one.clone(), started_event(2, &[batch(0, 1, 1)])]).is_some());
        assert_eq!(check(&[one, started_event(1, &[batch(0, 2, 1)])]), None);
    }
}
