//! Repairs corruption in served partitions: if another replica is in sync, the corrupt part is re-replicated from it.
//!
//! First this replica is reported to the controller as lost (KIP-858), which removes it from leadership and from the
//! ISR. Once another broker confirms that it is leader, this broker quarantines its log from just before the corruption
//! and fetches it again. If no other replica is in sync, the partition is served as is, because its intact records can
//! still be read.
//!
//! The replica stays marked as lost until it has refetched the truncated records. A fetch sent before the truncation
//! may still make the leader add it back to the ISR; being marked as lost then keeps the controller from electing it.

use std::sync::Arc;

use ottla_log::Storage;
use ottla_log::format::QUARANTINE_SUFFIX;
use ottla_metadata::PartitionState;
use ottla_metadata::controller::LogCondition;
use ottla_types::{DirectoryId, LeaderEpoch, Offset};

use super::{Assignment, LogDirectories};
use crate::partition::Partition;
use crate::partitions::PartitionId;

/// The stage of a served replica's repair.
#[derive(Clone, Copy, Debug)]
pub(super) enum RepairStage {
    /// The log is corrupt from this segment base offset onward, and has not been truncated yet.
    Pending(Offset),
    /// Truncated in leader epoch `epoch`, and now refetching up to `until`, the leader's log end offset at that time.
    Refetching { epoch: LeaderEpoch, until: Offset },
}

impl<S: Storage> LogDirectories<S> {
    /// Starts repairing a partition that is corrupt from offset `from` onward, if another replica is in sync. A repair
    /// requires directory assignments (metadata.version 3.7-IV2).
    pub fn start_repair(&self, partition: &Partition<S>, from: Offset) {
        let topic = partition.topic_id();
        let index = partition.topic_partition().partition;
        let image = self.node.image.load();
        let found = image.topic_by_id(topic).and_then(|topic| topic.partitions.get(&index));
        let Some(state) = found else { return };

        let node = self.node.id();
        if !state.isr.iter().any(|member| *member != node) {
            return;
        }
        if !self.controller_accepts_assignments() {
            return tracing::warn!(partition = %partition.topic_partition(), "cannot repair a corrupt replica automatically below metadata.version 3.7-IV2; upgrade it, or reassign the partition to another broker");
        }

        let from = partition.with_log(|log| log.segment_base_of(from)).flatten().unwrap_or(from);
        if !self.corrupt.lock().contains_key(&(topic, index)) {
            self.forget_leader_check((topic, index));
        }

        let mut corrupt = self.corrupt.lock();
        let repair = corrupt.entry((topic, index)).or_insert(RepairStage::Pending(from));
        match repair {
            RepairStage::Pending(first) => *first = from.min(*first),
            // The corruption may already have been truncated away. If not, the next scrub reports it again.
            RepairStage::Refetching { .. } => return,
        }
        drop(corrupt);

        self.queue_assignment(Assignment { directory: DirectoryId::LOST, topic, partition: index });
    }

    /// Whether a replica is marked as lost and has not been truncated yet. It must not fetch, or the leader would add
    /// it back to the ISR, which prevents the repair.
    pub fn awaits_repair(&self, id: PartitionId, state: &PartitionState) -> bool {
        state.directory(self.node.id()) == Some(DirectoryId::LOST)
            && matches!(self.corrupt.lock().get(&id), Some(RepairStage::Pending(_)))
    }

    /// Whether any replica may be in the ISR although a repair has removed committed records from it.
    pub(super) fn has_refetching_replicas(&self) -> bool {
        self.corrupt.lock().values().any(|repair| matches!(repair, RepairStage::Refetching { .. }))
    }

    /// Whether a log directory move must wait for a repair. Completing the move would report the replica as online and
    /// delete its `.quarantine` files, which may hold the only copy of some records until the replica is in sync.
    pub(super) fn repair_blocks_move(&self, partition: &Partition<S>) -> bool {
        let image = self.node.image.load();
        let id = partition.id();
        let state = image.topic_by_id(id.0).and_then(|topic| topic.partitions.get(&id.1));
        let may_have_quarantine = || {
            let log_dir = self.dirs.get(partition.dir_index())?.if_online()?;
            let files = log_dir.storage().list(&partition.with_log(|log| log.dir().to_owned())?);
            Some(
                files.map_or(true, |all| all.iter().any(|it| it.name.ends_with(QUARANTINE_SUFFIX))),
            )
        };
        let is_repairing = self.corrupt.lock().contains_key(&id);
        is_repairing
            || state.is_some_and(|state| !state.isr.contains(&self.node.id()))
                && may_have_quarantine() == Some(true)
    }

    /// Continues the repair after the controller has changed the partition's state, or on a retry.
    pub(crate) fn continue_repair(&self, partition: &Arc<Partition<S>>, state: &PartitionState) {
        let id = partition.id();
        let node = self.node.id();
        let Some(repair) = self.corrupt.lock().get(&id).copied() else { return };
        let is_lost = state.directory(node) == Some(DirectoryId::LOST);
        let is_in_isr = state.isr.contains(&node);
        let name = partition.topic_partition();

        match repair {
            RepairStage::Pending(_) if !is_lost => return,
            // Cancel the repair, because this replica may be needed as leader. The next scrub restarts it; retrying
            // sooner could make two corrupt replicas hand leadership back and forth.
            RepairStage::Pending(_) if state.leader.is_none() => {
                self.forget_leader_check(id);
                self.corrupt.lock().remove(&id);
                tracing::warn!(partition = %name, "the partition has no leader; postponing the repair of its corrupt replica until the next scrub");
                return;
            }
            RepairStage::Pending(from) => self.truncate_if_leader_confirmed(partition, state, from),
            RepairStage::Refetching { epoch, until } => {
                let has_refetched = Some(until) <= partition.with_log(|log| log.end_offset());
                // A new leader epoch invalidates the earlier fetches, and the new leader's log may be shorter.
                let is_superseded =
                    epoch != state.leader_epoch && (!is_in_isr || state.leader == Some(node));

                if has_refetched {
                    tracing::info!(partition = %name, "re-replicated the corrupt records");
                } else if state.leader.is_none() {
                    self.incomplete.lock().insert(id, LogCondition::Incomplete);
                }
                if has_refetched || is_superseded {
                    self.corrupt.lock().remove(&id);
                    return;
                }
                self.retry.lock().insert(id);
            }
        }

        // Reporting the replica as lost again removes it from the ISR.
        if is_lost && is_in_isr {
            self.resend_assignment(id, state);
        }
    }

    fn truncate_if_leader_confirmed(
        &self,
        partition: &Arc<Partition<S>>,
        state: &PartitionState,
        from: Offset,
    ) {
        let id = partition.id();
        let Some(leader_end) =
            self.take_confirmed_leader_end(id, partition.topic_partition(), state)
        else {
            return;
        };
        // Refetch a compacted log entirely: the leader may have removed tombstones and markers that older records need.
        let from = if partition.is_or_was_compacted() { Offset::ZERO } else { from };
        // The last batch before the corrupt segment is removed too.
        let to = Offset(from.0.saturating_sub(1));
        let local_start = partition.with_log(|log| log.local_log_start_offset());
        let limits = partition.prepare_truncation(to, Some(to) <= local_start);
        if self.prepare_truncation(partition, limits) {
            let repair = match partition.truncate_corrupt_tail(from, self.node.clock.wall()) {
                Ok(()) => RepairStage::Refetching { epoch: state.leader_epoch, until: leader_end },
                Err(retry_from) => RepairStage::Pending(retry_from),
            };
            self.corrupt.lock().insert(id, repair);
        }
        self.retry.lock().insert(id);
    }
}
