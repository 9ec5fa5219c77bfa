//! MonotonicPartitionEpoch: no partition change decreases the partition's epochs.
//!
//! On each replica of the metadata log, neither the leader epoch nor the partition epoch ever decreases, and the
//! partition epoch increases whenever the leader epoch does. The check starts over when a process restarts.
//!
//! Source: Kafka's `PartitionRegistration.merge`; KIP-841.

use std::collections::HashMap;

use ottla_types::Uuid;

use super::Invariant;
use crate::event::{DiskId, Event, MachineEvent};

/// Checks that leader epochs and partition epochs never decrease.
#[derive(Debug, Default)]
pub struct MonotonicPartitionEpoch {
    seen: HashMap<DiskId, HashMap<(Uuid, u32), [u32; 2]>>,
}

impl Invariant for MonotonicPartitionEpoch {
    fn name(&self) -> &'static str {
        "MonotonicPartitionEpoch"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let (disk, topic, partition, epochs) = match event {
            // Start over after a restart: changes that the previous process saw may have been unsynced and lost.
            Event::Started { disk, .. } => {
                self.seen.remove(disk);
                return Ok(());
            }
            Event::Machine {
                disk,
                machine_event: MachineEvent::PartitionChanged { topic, partition, epochs },
            } => (disk, topic, partition, epochs),
            _ => return Ok(()),
        };
        let seen = self.seen.entry(*disk).or_default();
        let Some(before) = seen.insert((*topic, *partition), *epochs) else { return Ok(()) };
        let [old_leader_epoch, old_partition_epoch] = before;
        let [new_leader_epoch, new_partition_epoch] = *epochs;
        let is_monotonic =
            old_leader_epoch <= new_leader_epoch && old_partition_epoch <= new_partition_epoch;
        if !is_monotonic
            || (old_leader_epoch < new_leader_epoch && old_partition_epoch == new_partition_epoch)
        {
            return Err(format!(
                "the leader and partition epochs of {topic}-{partition} changed from {before:?} to {epochs:?}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{disk, first_violation, started_event};
    use super::*;

    #[test]
    fn detects_decreasing_partition_epochs() {
        let event = |epochs| {
            let machine_event =
                MachineEvent::PartitionChanged { topic: Uuid([7; 16]), partition: 0, epochs };
            Event::Machine { disk: disk(1), machine_event }
        };
        let check = |before, after| {
            first_violation(MonotonicPartitionEpoch::default(), &[event(before), event(after)])
                .is_none()
        };
        assert!(check([1, 5], [1, 6]) && check([1, 5], [2, 6]) && check([1, 5], [1, 5]));
        assert!(!check([2, 5], [1, 6]) && !check([1, 5], [1, 4]) && !check([1, 5], [2, 5]));
        let replayed = [event([2, 5]), started_event(1, &[]), event([1, 4])];
        assert_eq!(first_violation(MonotonicPartitionEpoch::default(), &replayed), None);
    }
}
