//! Snapshots of a replica, taken under its lock and used without it.

use ottla_log::{ClosedSegment, PartitionLog, Storage};
use ottla_replica::Replica;
use ottla_types::{LeaderEpoch, Offset, TopicId};

use crate::import::FIRST_OWN_EPOCH;
use crate::lineage::Lineage;
use crate::segment::TopicIdPartition;

/// What a remote read needs to know about a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogView {
    /// The partition.
    pub partition: TopicIdPartition,
    /// The leader epochs and the log end offset.
    pub lineage: Lineage,
    /// The log start offset.
    pub log_start: Offset,
    /// The local log start offset.
    pub local_start: Offset,
    pub(crate) has_lost_epochs: bool,
}

impl LogView {
    /// Whether a log that imports segments has accepted records since.
    pub fn has_own_records(&self) -> bool {
        let last =
            self.lineage.end().0.checked_sub(1).map(Offset).filter(|last| *last >= self.log_start);
        last.and_then(|last| self.lineage.epoch_at(last)) >= Some(FIRST_OWN_EPOCH)
    }

    /// Takes a snapshot of a log.
    pub fn of<S: Storage>(log: &PartitionLog<S>) -> Self {
        let topic_id: TopicId = log.topic_id().unwrap_or_default();
        Self {
            partition: TopicIdPartition::new(topic_id, log.topic_partition().clone()),
            lineage: Lineage::new(log.leader_epochs(), log.end_offset()),
            log_start: log.log_start_offset(),
            local_start: log.local_log_start_offset(),
            has_lost_epochs: log.has_lost_leader_epochs(),
        }
    }
}

/// What a [`Planner`](crate::Planner) needs to know about a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaView {
    /// The log.
    pub log: LogView,
    /// The closed segments.
    pub closed: Vec<ClosedSegment>,
    pub(crate) local_bytes: u64,
    pub(crate) leader: Option<LeaderView>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderView {
    pub(crate) epoch: LeaderEpoch,
    /// The last stable offset, capped at the active segment so that it changes only when it matters.
    pub(crate) stable_to: Offset,
    /// The lowest log start offset in the ISR.
    pub(crate) isr_log_start: Offset,
    /// Whether every replica is in the ISR, so that none can still have another lineage.
    pub(crate) is_fully_replicated: bool,
}

impl LeaderView {
    fn of<S: Storage>(replica: &mut Replica<S>) -> Option<Self> {
        let stable_to = replica.last_stable_offset().min(replica.log().active_segment_base());
        let leader = replica.leader()?;
        let log_start = replica.log().log_start_offset();
        Some(Self {
            epoch: leader.epoch(),
            stable_to,
            isr_log_start: leader.low_watermark(log_start, |node| leader.is_in_sync(node)),
            is_fully_replicated: leader.isr_size() == leader.replicas(),
        })
    }
}

impl ReplicaView {
    /// Takes a snapshot of a replica. The cost grows with the number of local segments.
    pub fn of<S: Storage>(replica: &mut Replica<S>) -> Self {
        let leader = LeaderView::of(replica);
        let log = replica.log();
        let closed = log.closed_segments().collect();
        Self { log: LogView::of(log), closed, local_bytes: log.size_bytes() as u64, leader }
    }

    /// A cheap hash of the replica's state. While it is unchanged, a new plan differs only because time has passed or
    /// the active segment has grown.
    pub fn fingerprint<S: Storage>(replica: &mut Replica<S>) -> u64 {
        let leader = LeaderView::of(replica).map_or([u64::MAX; 4], |it| {
            [it.epoch.0.into(), it.stable_to.0, it.isr_log_start.0, it.is_fully_replicated.into()]
        });
        let log = replica.log();
        let offsets =
            [log.log_start_offset(), log.local_log_start_offset(), log.active_segment_base()];
        let epochs = [log.leader_epochs().first(), log.leader_epochs().last()];
        let epochs =
            epochs.into_iter().flatten().flat_map(|(epoch, start)| [epoch.0.into(), start.0]);
        let values = leader.into_iter().chain(offsets.map(|it| it.0)).chain(epochs);
        values.fold(0, |hash: u64, value| {
            (hash.rotate_left(23) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        })
    }

    /// The leader epoch, if this replica is the leader.
    pub fn leader_epoch(&self) -> Option<LeaderEpoch> {
        self.leader.map(|leader| leader.epoch)
    }
}
