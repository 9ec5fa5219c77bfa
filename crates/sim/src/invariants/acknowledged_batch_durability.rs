//! AcknowledgedBatchDurability: an acknowledged batch is in the log of every later leader.
//!
//! Checked whenever a leader becomes active: every acknowledged batch is in its metadata log, or is covered by the
//! snapshot that it installed (whose state [`super::StateMachineSafety`] compares).
//!
//! Source: the definition of an acknowledgement; Ongaro, dissertation, section 3.6.3 (leader completeness).

use std::collections::{BTreeMap, HashMap};

use super::Invariant;
use crate::event::{BatchId, DiskId, Event};

#[derive(Debug, Default)]
struct Log {
    start: u64,
    batches: BTreeMap<u64, BatchId>,
}

/// Checks that every later leader has each acknowledged batch.
#[derive(Debug, Default)]
pub struct AcknowledgedBatchDurability {
    acknowledged: BTreeMap<u64, BatchId>,
    logs: HashMap<DiskId, Log>,
}

impl Invariant for AcknowledgedBatchDurability {
    fn name(&self) -> &'static str {
        "AcknowledgedBatchDurability"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Started { disk, start, log, .. } => {
                let batches = log.iter().map(|batch| (batch.base, *batch)).collect();
                self.logs.insert(*disk, Log { start: *start, batches });
            }
            Event::Installed { disk, end, .. } => {
                self.logs.insert(*disk, Log { start: *end, batches: BTreeMap::new() });
            }
            Event::Appended { disk, batch, .. } => {
                self.logs.entry(*disk).or_default().batches.insert(batch.base, *batch);
            }
            Event::Acknowledged { batch } => {
                self.acknowledged.insert(batch.base, *batch);
            }
            Event::BecameLeader { disk, epoch, .. } => {
                let log = self.logs.entry(*disk).or_default();
                let lost = self.acknowledged.values().find(|batch| {
                    batch.base >= log.start && log.batches.get(&batch.base) != Some(batch)
                });
                if let Some(lost) = lost {
                    return Err(format!(
                        "{disk:?} became leader in epoch {epoch} without acknowledged batch {lost:?}"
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
    use super::super::testing::{appended_event, batch, disk, first_violation, started_event};
    use super::*;

    #[test]
    fn detects_leader_without_acknowledged_batch() {
        let check =
            |events: &[Event]| first_violation(AcknowledgedBatchDurability::default(), events);
        let acknowledged = Event::Acknowledged { batch: batch(0, 2, 1) };
        let elected = Event::BecameLeader { disk: disk(2), epoch: 2, end: 2 };
        assert!(check(&[started_event(2, &[]), acknowledged.clone(), elected.clone()]).is_some());
        let other = appended_event(2, batch(0, 2, 9));
        assert!(
            check(&[started_event(2, &[]), acknowledged.clone(), other, elected.clone()]).is_some()
        );
        let same = appended_event(2, batch(0, 2, 1));
        assert_eq!(
            check(&[started_event(2, &[]), acknowledged.clone(), same, elected.clone()]),
            None
        );
        let installed = Event::Installed { disk: disk(2), end: 2, state: 0 };
        assert_eq!(check(&[acknowledged, installed, elected]), None);
    }
}
