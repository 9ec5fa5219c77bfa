//! Properties that must hold in every run. Each has its own file with its statement, source and edge cases, and a test
//! that it detects violations.

mod acknowledged_batch_durability;
mod acknowledged_metadata_durability;
mod consistent_committed_data;
mod majority_reached_high_watermark;
mod monotonic_epoch;
mod monotonic_high_watermark;
mod monotonic_partition_epoch;
mod single_leader;
mod snapshot_at_log_start;
mod state_machine_safety;
mod unique_ids;

pub use acknowledged_batch_durability::AcknowledgedBatchDurability;
pub use acknowledged_metadata_durability::AcknowledgedMetadataDurability;
pub use consistent_committed_data::ConsistentCommittedData;
pub use majority_reached_high_watermark::MajorityReachedHighWatermark;
pub use monotonic_epoch::MonotonicEpoch;
pub use monotonic_high_watermark::MonotonicHighWatermark;
pub use monotonic_partition_epoch::MonotonicPartitionEpoch;
pub use single_leader::SingleLeader;
pub use snapshot_at_log_start::SnapshotAtLogStart;
pub use state_machine_safety::StateMachineSafety;
pub use unique_ids::UniqueIds;

use crate::event::Event;

/// A property of event histories.
pub trait Invariant {
    /// The invariant's name.
    fn name(&self) -> &'static str;

    /// Processes the next event.
    ///
    /// # Errors
    /// Returns a description of the violation.
    fn observe(&mut self, event: &Event) -> Result<(), String>;
}

/// All invariants, in their initial state.
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(MonotonicEpoch::default()),
        Box::new(SingleLeader::default()),
        Box::new(MonotonicHighWatermark::default()),
        Box::new(MajorityReachedHighWatermark::default()),
        Box::new(SnapshotAtLogStart::default()),
        Box::new(ConsistentCommittedData::default()),
        Box::new(AcknowledgedBatchDurability::default()),
        Box::new(StateMachineSafety::default()),
        Box::new(AcknowledgedMetadataDurability::default()),
        Box::new(UniqueIds::default()),
        Box::new(MonotonicPartitionEpoch::default()),
    ]
}

#[cfg(test)]
pub(crate) mod testing {
    use super::Invariant;
    use crate::event::{BatchId, DiskId, Event};

    /// Feeds events to an invariant; returns the first violation, if any.
    pub(crate) fn first_violation(
        mut invariant: impl Invariant,
        events: &[Event],
    ) -> Option<String> {
        events.iter().find_map(|event| invariant.observe(event).err())
    }

    pub(crate) fn disk(n: u32) -> DiskId {
        DiskId(n)
    }

    pub(crate) fn batch(base: u64, end: u64, epoch: u32) -> BatchId {
        BatchId { base, end, epoch, crc: 0 }
    }

    pub(crate) fn started_event(n: u32, log: &[BatchId]) -> Event {
        Event::Started { disk: disk(n), start: 0, log: log.to_vec(), snapshot: None }
    }

    pub(crate) fn appended_event(n: u32, batch: BatchId) -> Event {
        Event::Appended { disk: disk(n), batch, state: batch.end, voters: None }
    }
}
