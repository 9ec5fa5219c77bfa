//! Repairs corruption in served partitions: if another replica is in sync, the corrupt part is re-replicated from it.
//!
//! First this replica is reported to the controller as lost (KIP-858), which removes it from leadership and from the
//! ISR. Once another broker confirms that it is leader, this one quarantines its log from just before the
//! corruption and fetches it again. If no other replica is in sync, the partition is served as is, because its intact records
//! can still be read.

use std::sync::Arc;

use ottla_log::Storage;
use ottla_metadata::PartitionState;
use ottla_types::{DirectoryId, Offset};

use super::{Assignment, LogDirectories};
use crate::partition::Partition;
use crate::partitions::PartitionId;

impl<S: Storage> LogDirectories<S> {
    /// Starts repairing a partition that is corrupt from offset `from` onward, if another replica is in sync.
    pub(crate) fn start_repair(&self, partition: &Partition<S>, from: Offset) {
        let (topic, index) = (partition.topic_id(), partition.topic_partition().partition);
        let image = self.node.image.load();
        let found = image.topic_by_id(topic).and_then(|topic| topic.partitions.get(&index));
        let Some(state) = found else { return };
        let node = self.node.id();
        if !state.isr.iter().any(|member| *member != node) {
            return;
        }
        self.forget_leader_check((topic, index));
        self.corrupt.lock().insert((topic, index), from);
        self.assign(Assignment { directory: DirectoryId::LOST, topic, partition: index });
    }

    /// Whether a replica is marked as lost and has not been truncated yet. It must not fetch, or the leader would add it
    /// back to the ISR, which prevents the repair.
    pub fn awaits_repair(&self, id: PartitionId, state: &PartitionState) -> bool {
        state.directory(self.node.id()) == Some(DirectoryId::LOST)
            && self.corrupt.lock().contains_key(&id)
    }

    /// Continues the repair after the controller has changed the partition's state.
    pub(crate) fn continue_repair(&self, partition: &Arc<Partition<S>>, state: &PartitionState) {
        let key = (partition.topic_id(), partition.topic_partition().partition);
        let node = self.node.id();
        if state.directory(node) != Some(DirectoryId::LOST) {
            return;
        }
        let Some(from) = self.corrupt.lock().get(&key).copied() else { return };
        match state.leader {
            // A last fetch has put the replica back in the ISR. Reporting it as lost again removes it.
            Some(_) if state.isr.contains(&node) => return self.resend_assignment(key, state),
            Some(_) if !self.may_truncate_corrupt(key, partition.topic_partition(), state) => {
                return;
            }
            Some(_) => {
                // The last batch before the corrupt segment is removed too.
                let to = Offset(from.0.saturating_sub(1));
                let limits =
                    partition.announce_truncation(to, Some(to) <= partition.log_start_offset());
                if !self.prepare_truncation(partition, limits)
                    || !partition.truncate_corrupt_tail(from, self.node.clock.wall())
                {
                    self.retry.lock().insert(key);
                    return;
                }
            }
            // The replica may be needed as leader. Retrying as soon as another one is back could make two corrupt
            // replicas resign in turns.
            None => {
                self.forget_leader_check(key);
                let partition = partition.topic_partition();
                tracing::warn!(%partition, "the partition has no leader; postponing the repair of its corrupt replica until the next scrub");
            }
        }
        self.corrupt.lock().remove(&key);
    }
}
