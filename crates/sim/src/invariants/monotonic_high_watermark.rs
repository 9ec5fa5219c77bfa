//! MonotonicHighWatermark: the high watermark never decreases.
//!
//! The metadata log holds only committed batches, so its end offset is the replica's high watermark. It advances
//! without gaps while the process runs, and a new leader never starts below an earlier leader's. It may be lower after
//! a crash, because the log is not synced after every batch.
//!
//! Source: Kafka's `RaftEventSimulationTest.MonotonicHighWatermark`; KIP-595.

use std::collections::HashMap;

use super::Invariant;
use crate::event::{DiskId, Event};

/// Checks that the quorum's high watermark never decreases.
#[derive(Debug, Default)]
pub struct MonotonicHighWatermark {
    ends: HashMap<DiskId, u64>,
    served: u64,
}

impl Invariant for MonotonicHighWatermark {
    fn name(&self) -> &'static str {
        "MonotonicHighWatermark"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Started { disk, start, log, .. } => {
                self.ends.insert(*disk, log.last().map_or(*start, |batch| batch.end));
            }
            Event::Installed { disk, end, .. } => {
                let before = self.ends.insert(*disk, *end).unwrap_or(0);
                if before > *end {
                    return Err(format!(
                        "{disk:?} installed a snapshot at offset {end}, below its log end offset {before}"
                    ));
                }
            }
            Event::Appended { disk, batch, voters, .. } => {
                let before = self.ends.insert(*disk, batch.end).unwrap_or(0);
                if before != batch.base {
                    return Err(format!(
                        "{disk:?} appended batch {batch:?} to a log that ends at offset {before}"
                    ));
                }
                if voters.is_some() {
                    self.served = self.served.max(batch.end);
                }
            }
            Event::BecameLeader { disk, epoch, end } if *end < self.served => {
                let served = self.served;
                return Err(format!(
                    "{disk:?} became leader in epoch {epoch} at offset {end}, but an earlier leader committed up \
                     to {served}"
                ));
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
    fn detects_gaps_and_decreasing_high_watermark() {
        let gap = [
            started_event(1, &[]),
            appended_event(1, batch(0, 2, 1)),
            appended_event(1, batch(3, 4, 1)),
        ];
        assert!(first_violation(MonotonicHighWatermark::default(), &gap).is_some());
        let duplicate = [
            started_event(1, &[]),
            appended_event(1, batch(0, 2, 1)),
            appended_event(1, batch(0, 2, 1)),
        ];
        assert!(first_violation(MonotonicHighWatermark::default(), &duplicate).is_some());
        let served = Event::Appended {
            disk: disk(1),
            batch: batch(0, 5, 1),
            state: 0,
            voters: Some([Vec::new(), Vec::new()]),
        };
        let lagging_leader = Event::BecameLeader { disk: disk(2), epoch: 2, end: 4 };
        assert!(
            first_violation(MonotonicHighWatermark::default(), &[served, lagging_leader]).is_some()
        );
        let older_snapshot = Event::Installed { disk: disk(1), end: 1, state: 0 };
        let older_snapshot = [started_event(1, &[batch(0, 2, 1)]), older_snapshot];
        assert!(first_violation(MonotonicHighWatermark::default(), &older_snapshot).is_some());
    }

    #[test]
    fn allows_shorter_log_after_a_crash() {
        let crash = [
            started_event(1, &[]),
            appended_event(1, batch(0, 2, 1)),
            started_event(1, &[]),
            appended_event(1, batch(0, 2, 1)),
        ];
        assert_eq!(first_violation(MonotonicHighWatermark::default(), &crash), None);
    }
}
