//! SnapshotAtLogStart: a non-zero log start offset is at or below the end offset of a snapshot.
//!
//! Otherwise the records before the log start would be lost. This is checked when a process starts, when a log prefix
//! is deleted, and when a snapshot is installed.
//!
//! Source: Kafka's `RaftEventSimulationTest.SnapshotAtLogStart`; KIP-630.

use std::collections::HashMap;

use super::Invariant;
use crate::event::{DiskId, Event};

/// Checks that a snapshot covers every deleted log prefix.
#[derive(Debug, Default)]
pub struct SnapshotAtLogStart {
    snapshots: HashMap<DiskId, u64>,
}

impl Invariant for SnapshotAtLogStart {
    fn name(&self) -> &'static str {
        "SnapshotAtLogStart"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (disk, start) = match event {
            Event::SnapshotTaken { disk, end } | Event::Installed { disk, end, .. } => {
                let latest = self.snapshots.entry(*disk).or_insert(*end);
                *latest = (*latest).max(*end);
                return Ok(());
            }
            Event::Started { disk, start, snapshot, .. } => {
                self.snapshots.remove(disk);
                self.snapshots.extend(snapshot.map(|end| (*disk, end)));
                (disk, start)
            }
            Event::LogPrefixDeleted { disk, start } => (disk, start),
            _ => return Ok(()),
        };
        let covered = self.snapshots.get(disk).copied().unwrap_or(0);
        if *start <= covered {
            return Ok(());
        }
        Err(format!(
            "the log of {disk:?} starts at offset {start}, but its latest snapshot ends at {covered}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{disk, first_violation};
    use super::*;

    fn node_started_event(start: u64, snapshot: Option<u64>) -> Event {
        Event::Started { disk: disk(1), start, log: Vec::new(), snapshot }
    }

    #[test]
    fn detects_log_start_beyond_snapshot() {
        let check = |events: &[Event]| first_violation(SnapshotAtLogStart::default(), events);
        assert!(check(&[node_started_event(5, None)]).is_some());
        assert!(check(&[node_started_event(5, Some(4))]).is_some());
        let taken = Event::SnapshotTaken { disk: disk(1), end: 5 };
        let prefix_deleted = |start| Event::LogPrefixDeleted { disk: disk(1), start };
        assert!(check(&[node_started_event(0, None), taken.clone(), prefix_deleted(6)]).is_some());
        // A snapshot that did not survive the crash covers nothing.
        assert!(
            check(&[node_started_event(0, None), taken.clone(), node_started_event(3, None)])
                .is_some()
        );
        assert_eq!(
            check(&[
                node_started_event(0, None),
                taken,
                prefix_deleted(5),
                node_started_event(5, Some(5))
            ]),
            None
        );
    }
}
