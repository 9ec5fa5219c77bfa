//! Properties that must hold in every run. Each has its own file with its statement, source and edge cases, and a test
//! that it detects violations.

mod acknowledged_is_kept;
mod acknowledged_is_replicated;
mod acquisition_is_exclusive;
mod active_task_has_one_owner;
mod answered_is_known;
mod committed_offsets_stay;
mod confirmed_is_not_redelivered;
mod consistent_committed_data;
mod copied_once;
mod delivery_count_is_sound;
mod equal_states;
mod every_record_is_finished;
mod every_task_is_assigned;
mod fenced_are_out_of_sync;
#[cfg(test)]
mod group_fixtures;
mod high_watermark_is_sound;
mod ids_are_unique;
mod in_sync_have_all;
mod initialized_before_assigned;
mod leaders_have_all;
mod logs;
mod logs_match;
mod majority_reached_high_watermark;
mod monotonic_epoch;
mod monotonic_high_watermark;
mod older_epochs_write_nothing;
mod one_history;
mod one_leader_an_epoch;
mod only_committed_is_read;
mod only_deleted_is_gone;
mod only_task_owner_commits;
mod partition_epochs_grow;
mod process_owns_task_once;
mod single_leader;
mod snapshot_at_log_start;
mod stable_is_sound;
mod start_offset_skips_nothing;
mod task_owners;
mod unclean_is_out_of_sync;
mod zombies_commit_nothing;

pub use acknowledged_is_kept::AcknowledgedIsKept;
pub use acknowledged_is_replicated::AcknowledgedIsReplicated;
pub use acquisition_is_exclusive::AcquisitionIsExclusive;
pub use active_task_has_one_owner::ActiveTaskHasOneOwner;
pub use answered_is_known::AnsweredIsKnown;
pub use committed_offsets_stay::CommittedOffsetsStay;
pub use confirmed_is_not_redelivered::ConfirmedIsNotRedelivered;
pub use consistent_committed_data::ConsistentCommittedData;
pub use copied_once::CopiedOnce;
pub use delivery_count_is_sound::DeliveryCountIsSound;
pub use equal_states::EqualStates;
pub use every_record_is_finished::EveryRecordIsFinished;
pub use every_task_is_assigned::EveryTaskIsAssigned;
pub use fenced_are_out_of_sync::FencedAreOutOfSync;
pub use high_watermark_is_sound::HighWatermarkIsSound;
pub use ids_are_unique::IdsAreUnique;
pub use in_sync_have_all::InSyncHaveAll;
pub use initialized_before_assigned::InitializedBeforeAssigned;
pub use leaders_have_all::LeadersHaveAll;
pub use logs_match::LogsMatch;
pub use majority_reached_high_watermark::MajorityReachedHighWatermark;
pub use monotonic_epoch::MonotonicEpoch;
pub use monotonic_high_watermark::MonotonicHighWatermark;
pub use older_epochs_write_nothing::OlderEpochsWriteNothing;
pub use one_history::OneHistory;
pub use one_leader_an_epoch::OneLeaderAnEpoch;
pub use only_committed_is_read::OnlyCommittedIsRead;
pub use only_deleted_is_gone::OnlyDeletedIsGone;
pub use only_task_owner_commits::OnlyTaskOwnerCommits;
pub use partition_epochs_grow::PartitionEpochsGrow;
pub use process_owns_task_once::ProcessOwnsTaskOnce;
pub use single_leader::SingleLeader;
pub use snapshot_at_log_start::SnapshotAtLogStart;
pub use stable_is_sound::StableIsSound;
pub use start_offset_skips_nothing::StartOffsetSkipsNothing;
pub use unclean_is_out_of_sync::UncleanIsOutOfSync;
pub use zombies_commit_nothing::ZombiesCommitNothing;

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
        Box::new(AcknowledgedIsKept::default()),
        Box::new(EqualStates::default()),
        Box::new(AnsweredIsKnown::default()),
        Box::new(IdsAreUnique::default()),
        Box::new(PartitionEpochsGrow::default()),
    ]
}

/// The additional invariants for runs with brokers.
pub fn broker_invariants(settings: ClusterSettings) -> Vec<Box<dyn Invariant>> {
    let mut invariants: Vec<Box<dyn Invariant>> = vec![
        Box::new(OneLeaderAnEpoch::default()),
        Box::new(LogsMatch::default()),
        Box::new(OneHistory::default()),
        Box::new(HighWatermarkIsSound::default()),
        Box::new(AcknowledgedIsReplicated::default()),
        Box::new(LeadersHaveAll::default()),
        Box::new(InSyncHaveAll::default()),
        Box::new(OnlyDeletedIsGone::default()),
        Box::new(UncleanIsOutOfSync::default()),
        Box::new(FencedAreOutOfSync),
        Box::new(CommittedOffsetsStay::default()),
        Box::new(ZombiesCommitNothing::default()),
        Box::new(CopiedOnce::default()),
        Box::new(OnlyCommittedIsRead::default()),
        Box::new(OlderEpochsWriteNothing::default()),
        Box::new(StableIsSound::default()),
    ];
    invariants.extend(settings.groups.into_iter().flat_map(group_invariants));
    invariants
}

/// The invariants of share groups and streams groups.
fn group_invariants(settings: GroupSettings) -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(InitializedBeforeAssigned::default()),
        Box::new(AcquisitionIsExclusive::new(settings.share.lock)),
        Box::new(ConfirmedIsNotRedelivered::default()),
        Box::new(DeliveryCountIsSound::new(settings.share.deliveries_max)),
        Box::new(StartOffsetSkipsNothing::new(settings.share)),
        Box::new(EveryRecordIsFinished::default()),
        Box::new(ActiveTaskHasOneOwner::default()),
        Box::new(ProcessOwnsTaskOnce::default()),
        Box::new(OnlyTaskOwnerCommits::default()),
        Box::new(EveryTaskIsAssigned::new(settings.standby_replicas)),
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
    pub(crate) fn feed(mut invariant: impl Invariant, events: &[Event]) -> Option<String> {
        events.iter().find_map(|event| invariant.observe(event).err())
    }

    pub(crate) fn disk(n: u32) -> DiskId {
        DiskId(n)
    }

    pub(crate) fn batch(base: u64, end: u64, epoch: u32) -> BatchId {
        BatchId { base, end, epoch, crc: 0 }
    }

    pub(crate) fn started(n: u32, log: &[BatchId]) -> Event {
        Event::Started { disk: disk(n), start: 0, log: log.to_vec(), snapshot: None }
    }

    fn partition() -> Partition {
        Partition(TopicId::default(), PartitionIndex(0))
    }

    pub(crate) fn replica(node: u32, broker_event: BrokerEvent) -> Event {
        Event::Replica { node, partition: partition(), broker_event }
    }

    /// A metadata event with this leader, epoch and ISR.
    pub(crate) fn metadata(leader: u32, epoch: u32, isr: &[u32]) -> Event {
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

    pub(crate) fn appended(n: u32, batch: BatchId) -> Event {
        Event::Appended { disk: disk(n), batch, state: batch.end, voters: None }
    }
}
