//! Properties that must hold in every run. Each has its own file with its statement, source and edge cases, and a test
//! that it detects violations.

mod acknowledged_batch_durability;
mod acknowledged_metadata_durability;
mod committed_batch_immutability;
mod committed_offset_durability;
mod consistent_committed_data;
mod delivery_count_safety;
mod exactly_once_copy;
mod exclusive_acquisition;
#[cfg(test)]
mod group_fixtures;
mod high_watermark_safety;
mod isr_completeness;
mod last_stable_offset_safety;
mod leader_completeness;
mod log_matching;
mod log_start_offset_bound;
mod logs;
mod majority_reached_high_watermark;
mod min_isr_replication;
mod monotonic_epoch;
mod monotonic_high_watermark;
mod monotonic_partition_epoch;
mod no_fenced_broker_in_isr;
mod no_redelivery_after_ack;
mod no_unclean_broker_in_isr;
mod read_committed_isolation;
mod share_delivery_liveness;
mod share_initialization_order;
mod share_start_offset_safety;
mod single_active_task_owner;
mod single_leader;
mod single_leader_per_epoch;
mod snapshot_at_log_start;
mod stale_epoch_fencing;
mod state_machine_safety;
mod task_assignment_liveness;
mod task_commit_fencing;
mod task_owners;
mod unique_ids;
mod unique_task_per_process;
mod zombie_fencing;

pub use acknowledged_batch_durability::AcknowledgedBatchDurability;
pub use acknowledged_metadata_durability::AcknowledgedMetadataDurability;
pub use committed_batch_immutability::CommittedBatchImmutability;
pub use committed_offset_durability::CommittedOffsetDurability;
pub use consistent_committed_data::ConsistentCommittedData;
pub use delivery_count_safety::DeliveryCountSafety;
pub use exactly_once_copy::ExactlyOnceCopy;
pub use exclusive_acquisition::ExclusiveAcquisition;
pub use high_watermark_safety::HighWatermarkSafety;
pub use isr_completeness::IsrCompleteness;
pub use last_stable_offset_safety::LastStableOffsetSafety;
pub use leader_completeness::LeaderCompleteness;
pub use log_matching::LogMatching;
pub use log_start_offset_bound::LogStartOffsetBound;
pub use majority_reached_high_watermark::MajorityReachedHighWatermark;
pub use min_isr_replication::MinIsrReplication;
pub use monotonic_epoch::MonotonicEpoch;
pub use monotonic_high_watermark::MonotonicHighWatermark;
pub use monotonic_partition_epoch::MonotonicPartitionEpoch;
pub use no_fenced_broker_in_isr::NoFencedBrokerInIsr;
pub use no_redelivery_after_ack::NoRedeliveryAfterAck;
pub use no_unclean_broker_in_isr::NoUncleanBrokerInIsr;
pub use read_committed_isolation::ReadCommittedIsolation;
pub use share_delivery_liveness::ShareDeliveryLiveness;
pub use share_initialization_order::ShareInitializationOrder;
pub use share_start_offset_safety::ShareStartOffsetSafety;
pub use single_active_task_owner::SingleActiveTaskOwner;
pub use single_leader::SingleLeader;
pub use single_leader_per_epoch::SingleLeaderPerEpoch;
pub use snapshot_at_log_start::SnapshotAtLogStart;
pub use stale_epoch_fencing::StaleEpochFencing;
pub use state_machine_safety::StateMachineSafety;
pub use task_assignment_liveness::TaskAssignmentLiveness;
pub use task_commit_fencing::TaskCommitFencing;
pub use unique_ids::UniqueIds;
pub use unique_task_per_process::UniqueTaskPerProcess;
pub use zombie_fencing::ZombieFencing;

use crate::cluster::{ClusterSettings, GroupSettings};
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

/// The invariants that apply to every run, in their initial state.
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

/// The additional invariants for runs with brokers.
pub fn broker_invariants(settings: ClusterSettings) -> Vec<Box<dyn Invariant>> {
    let mut invariants: Vec<Box<dyn Invariant>> = vec![
        Box::new(SingleLeaderPerEpoch::default()),
        Box::new(LogMatching::default()),
        Box::new(CommittedBatchImmutability::default()),
        Box::new(HighWatermarkSafety::default()),
        Box::new(MinIsrReplication::default()),
        Box::new(LeaderCompleteness::default()),
        Box::new(IsrCompleteness::default()),
        Box::new(LogStartOffsetBound::default()),
        Box::new(NoUncleanBrokerInIsr::default()),
        Box::new(NoFencedBrokerInIsr),
        Box::new(CommittedOffsetDurability::default()),
        Box::new(ZombieFencing::default()),
        Box::new(ExactlyOnceCopy::default()),
        Box::new(ReadCommittedIsolation::default()),
        Box::new(StaleEpochFencing::default()),
        Box::new(LastStableOffsetSafety::default()),
    ];
    invariants.extend(settings.groups.into_iter().flat_map(group_invariants));
    invariants
}

fn group_invariants(settings: GroupSettings) -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(ShareInitializationOrder::default()),
        Box::new(ExclusiveAcquisition::new(settings.share.lock)),
        Box::new(NoRedeliveryAfterAck::default()),
        Box::new(DeliveryCountSafety::new(settings.share.deliveries_max)),
        Box::new(ShareStartOffsetSafety::new(settings.share)),
        Box::new(ShareDeliveryLiveness::default()),
        Box::new(SingleActiveTaskOwner::default()),
        Box::new(UniqueTaskPerProcess::default()),
        Box::new(TaskCommitFencing::default()),
        Box::new(TaskAssignmentLiveness::new(settings.standby_replicas)),
    ]
}

#[cfg(test)]
pub(crate) mod testing {
    use std::sync::Arc;

    use ottla_metadata::{LeaderRecovery, PartitionState};
    use ottla_types::{LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId};

    use super::Invariant;
    use crate::event::{BatchId, BrokerEvent, DiskId, Event, Partition};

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

    fn partition() -> Partition {
        Partition(TopicId::default(), PartitionIndex(0))
    }

    pub(crate) fn replica_event(node: u32, broker_event: BrokerEvent) -> Event {
        Event::Replica { node, partition: partition(), broker_event }
    }

    /// A metadata event with this leader, epoch and ISR.
    pub(crate) fn metadata_event(leader: u32, epoch: u32, isr: &[u32]) -> Event {
        let isr: Vec<NodeId> = isr.iter().copied().map(NodeId).collect();
        let state = PartitionState {
            replicas: isr.clone(),
            directories: Vec::new(),
            isr,
            removing: Vec::new(),
            adding: Vec::new(),
            elr: Vec::new(),
            last_known_elr: Vec::new(),
            leader: Some(NodeId(leader)),
            recovery: LeaderRecovery::Recovered,
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: PartitionEpoch(epoch),
        };
        Event::Metadata { partition: partition(), state: Arc::new(state), inactive: Vec::new() }
    }

    pub(crate) fn appended_event(n: u32, batch: BatchId) -> Event {
        Event::Appended { disk: disk(n), batch, state: batch.end, voters: None }
    }
}
