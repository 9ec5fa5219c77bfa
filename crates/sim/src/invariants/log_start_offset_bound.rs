//! LogStartOffsetBound: no log start offset exceeds the highest DeleteRecords offset, even if clocks jump. While a
//! process runs, its log start offsets never decrease.
//!
//! Source: DeleteRecords (KIP-107); Kafka's `UnifiedLog.maybeIncrementLogStartOffset`.

use std::collections::BTreeMap;

use super::Invariant;
use crate::event::{BrokerEvent, Event, Partition};

/// Checks that records are deleted only on request.
#[derive(Debug, Default)]
pub struct LogStartOffsetBound {
    requested: BTreeMap<Partition, u64>,
    starts: BTreeMap<(u32, Partition), u64>,
}

impl Invariant for LogStartOffsetBound {
    fn name(&self) -> &'static str {
        "LogStartOffsetBound"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Event::Replica { node, partition, broker_event } = event else { return Ok(()) };
        let start = match broker_event {
            BrokerEvent::DeletionRequested { before } => {
                let requested = self.requested.entry(*partition).or_default();
                *requested = (*requested).max(*before);
                return Ok(());
            }
            // The log start offset is checkpointed only periodically, so a new process may begin with an older one.
            BrokerEvent::Opened { start, .. } | BrokerEvent::Truncated { start, .. } => {
                self.starts.insert((*node, *partition), *start);
                *start
            }
            BrokerEvent::LogStartAdvanced { start } => *start,
            _ => return Ok(()),
        };
        let before = self.starts.insert((*node, *partition), start).unwrap_or_default();
        if start < before {
            return Err(format!(
                "broker {node} moved the log start offset of {partition:?} back from {before} to {start}"
            ));
        }
        let requested = self.requested.get(partition).copied().unwrap_or_default();
        if requested < start {
            return Err(format!(
                "{partition:?} has log start offset {start} on broker {node}, but deletion was requested only \
                 up to {requested}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{first_violation, replica_event};
    use super::*;

    #[test]
    fn detects_unrequested_deletion_and_decreasing_log_start() {
        let check = |events: &[Event]| first_violation(LogStartOffsetBound::default(), events);
        let requested = |before| replica_event(1, BrokerEvent::DeletionRequested { before });
        let deleted = |start| replica_event(2, BrokerEvent::LogStartAdvanced { start });
        assert!(check(&[requested(5), deleted(6)]).is_some());
        assert!(check(&[requested(5), deleted(5), deleted(4)]).is_some());
        let opened =
            replica_event(2, BrokerEvent::Opened { start: 3, synced_to: 3, batches: Vec::new() });
        assert_eq!(check(&[requested(5), deleted(5), opened, deleted(4)]), None);
    }
}
