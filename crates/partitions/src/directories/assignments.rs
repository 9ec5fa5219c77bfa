//! Queues the replica-to-directory assignments that must be reported to the controller (AssignReplicasToDirs).
//!
//! Only the latest directory of each replica is kept. The requests are sent elsewhere.
//!
//! A replica is *write-blocked* if a full or hung disk, or a lack of file descriptors, keeps it from writing. It is
//! assigned to a directory id that its broker has not registered. Both Kafka's controller and Ottla's treat such a
//! directory as offline: the replica leaves the ISR, stays eligible if it was before, and another one becomes leader.

use std::collections::{BTreeMap, BTreeSet};

use ottla_log::Storage;
use ottla_metadata::{ClusterImage, PartitionState};
use ottla_sys::threads::Mutex;
use ottla_types::{DirectoryId, MonoTime, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use tokio::sync::Notify;

use super::LogDirectories;
use crate::partition::Partition;
use crate::partitions::PartitionId;

/// A replica-to-directory assignment that the controller does not know yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Assignment {
    /// The directory that the replica is in, or is about to move to.
    pub directory: DirectoryId,
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: PartitionIndex,
}

/// The queue of unsent assignments, and the state from which a replica's assignment is derived.
#[derive(Debug, Default)]
pub(super) struct Assignments {
    pending: Mutex<BTreeMap<(TopicId, PartitionIndex), DirectoryId>>,
    ready: Notify,
    /// Served replicas that the metadata marks as unable to write.
    reported_write_blocked: Mutex<BTreeSet<PartitionId>>,
    /// Replicas that were still marked as lost at startup, although their logs are intact again.
    restored: Mutex<BTreeSet<PartitionId>>,
    /// For each leader that cannot write: its log end offset, and the time since which its followers have been caught
    /// up to it.
    replicated_since: Mutex<BTreeMap<PartitionId, (Offset, MonoTime)>>,
}

/// Maximum number of assignments in one request, as in Kafka.
const MAX_ASSIGNMENTS_PER_REQUEST: usize = 2_250;

/// The placeholder id that a directory's replicas are assigned to while they are write-blocked: the
/// directory's id with every bit inverted.
pub(super) fn write_blocked_directory_id(directory: DirectoryId) -> DirectoryId {
    DirectoryId(Uuid(directory.0.bytes().map(|byte| !byte)))
}

/// Maps a placeholder id back to the real one. Inverting the bits twice restores them, so it is the same function.
pub(super) use write_blocked_directory_id as original_directory_id;

/// The replicas of a partition whose brokers have reported that they cannot write.
pub(crate) fn write_blocked_replicas(
    state: &PartitionState,
    image: &ClusterImage,
) -> Box<[NodeId]> {
    let is_write_blocked = |(node, id): &(&NodeId, &DirectoryId)| {
        image
            .broker(**node)
            .is_some_and(|broker| broker.directories.contains(&original_directory_id(**id)))
    };
    state.replicas.iter().zip(&state.directories).filter(is_write_blocked).map(|it| *it.0).collect()
}

/// The replicas assigned to `DirectoryId::LOST`, which may not join the ISR until they report a real directory. Omits
/// lost replicas that Kafka's controller has left in the ELR: they report a directory only after joining the ISR.
pub(crate) fn lost_replicas(state: &PartitionState) -> impl Iterator<Item = NodeId> {
    let is_lost = |node: &NodeId| {
        state.directory(*node) == Some(DirectoryId::LOST) && !state.elr.contains(node)
    };
    state.replicas.iter().copied().filter(is_lost)
}

/// Whether another replica is in sync and can write.
fn has_writable_isr_peer(state: &PartitionState, image: &ClusterImage, local_node: NodeId) -> bool {
    let can_write = |node: &NodeId| {
        let broker = image.broker(*node).filter(|broker| broker.is_active());
        broker.zip(state.directory(*node)).is_some_and(|(broker, id)| broker.has_online_dir(id))
    };
    state.leader.is_some() && state.isr.iter().filter(|node| **node != local_node).any(can_write)
}

impl<S: Storage> LogDirectories<S> {
    /// The directory that has this id, or this placeholder.
    pub(super) fn dir_index_of_assignment(&self, id: DirectoryId) -> Option<usize> {
        self.dir_index_of(id).or_else(|| self.dir_index_of(original_directory_id(id)))
    }

    /// Records whether the new metadata marks a served replica as unable to write. Returns whether that changed.
    pub(crate) fn set_reported_write_blocked(
        &self,
        id: PartitionId,
        is_write_blocked: bool,
    ) -> bool {
        let mut reported_write_blocked = self.assignments.reported_write_blocked.lock();
        if is_write_blocked {
            reported_write_blocked.insert(id)
        } else {
            reported_write_blocked.remove(&id)
        }
    }

    /// Sends a replica's current assignment again. Kafka's controller elects a leader based on the directory that the
    /// replica had before the request. If that directory was lost or unwritable, only a second request makes the
    /// controller elect the replica.
    pub(crate) fn resend_assignment(
        &self,
        (topic, partition): PartitionId,
        state: &PartitionState,
    ) {
        if let Some(directory) = state.directory(self.node.id()) {
            self.queue_assignment(Assignment { directory, topic, partition });
        }
    }

    /// Rechecks the directory assignment of each replica that the metadata marks as write-blocked. Its shortage may
    /// have ended just before the metadata was updated.
    pub(super) fn reconcile_write_blocked_replicas(&self) {
        if self.shortages().is_empty() && !self.has_full_symlink_targets() {
            self.assignments.replicated_since.lock().clear();
        }
        let reported_write_blocked = self.assignments.reported_write_blocked.lock().clone();
        reported_write_blocked
            .into_iter()
            .filter_map(|id| self.partitions.by_id(id))
            .for_each(|it| self.reconcile_directory(&it));
    }

    /// Calls [`LogDirectories::reconcile_directory_with_image`] with the current metadata image.
    pub(super) fn reconcile_directory(&self, partition: &Partition<S>) {
        let image = self.node.image.load_full();
        let (topic, index) = partition.id();
        if let Some(state) = image.topic_by_id(topic).and_then(|topic| topic.partitions.get(&index))
        {
            self.reconcile_directory_with_image(partition, state, &image);
        }
    }

    /// Queues an assignment if the metadata has the wrong directory for a served replica. Each accepted assignment
    /// changes the metadata and triggers another call, so the metadata eventually matches the replica's state.
    pub(crate) fn reconcile_directory_with_image(
        &self,
        partition: &Partition<S>,
        state: &PartitionState,
        image: &ClusterImage,
    ) {
        let (topic, index) = partition.id();
        let node = self.node.id();
        let Some(dir) = self.dirs.get(partition.dir_index()).filter(|dir| !dir.is_offline()) else {
            return;
        };
        let is_corrupt = self.corrupt.lock().contains_key(&partition.id());
        if is_corrupt || state.directory(node) != Some(DirectoryId::LOST) {
            self.assignments.restored.lock().remove(&partition.id());
        }

        // A replica that cannot write is reported in a placeholder for its directory. A move can stall after its target
        // was reported; the placeholder then names the target, which tells a restart that the future log had caught up.
        let directory_id = self.reported_move_target(partition).or(dir.id);

        let expected = if is_corrupt || self.is_lost_but_in_elr(partition.id(), state) {
            Some(DirectoryId::LOST)
        } else if dir.handle.is_hung() && has_writable_isr_peer(state, image, node) {
            let placeholder = directory_id.map(write_blocked_directory_id);
            // A leader resigns at once, because its followers may be unable to fetch the last records.
            let is_leader = state.leader == Some(node);
            if is_leader && placeholder.is_some() && self.controller_accepts_assignments() {
                partition.set_resigned_epoch(Some(state.leader_epoch));
            }
            placeholder
        } else if dir.handle.is_write_blocked(partition.id())
            && has_writable_isr_peer(state, image, node)
            && (state.leader != Some(node) || self.may_hand_over_leadership(partition, state))
        {
            directory_id.map(write_blocked_directory_id)
        } else {
            directory_id
        };
        if let Some(directory) = expected
            && state.directory(node) != Some(directory)
        {
            self.queue_assignment(Assignment { directory, topic, partition: index });
        }
    }

    /// Records that a replica's log is intact although the metadata marks it as lost.
    pub(super) fn mark_restored(&self, id: PartitionId) {
        self.assignments.restored.lock().insert(id);
    }

    /// Whether this is a lost replica that Kafka's controller has left in the ELR while it is still catching up. It
    /// must remain marked as lost, or it could be elected.
    fn is_lost_but_in_elr(&self, id: PartitionId, state: &PartitionState) -> bool {
        let node = self.node.id();
        state.directory(node) == Some(DirectoryId::LOST)
            && state.elr.contains(&node)
            && state.replicas.len() > 1
            && !self.assignments.restored.lock().contains(&id)
    }

    /// Whether [`Self::is_lost_but_in_elr`] holds for any served replica. If so, the next startup would mistake that
    /// replica's log for intact. The broker must then register as if it had shut down uncleanly, which removes the
    /// replica from the ELR.
    pub(super) fn has_lost_replicas_in_elr(&self) -> bool {
        let image = self.node.image.load();
        self.partitions.all().iter().any(|partition| {
            let id = partition.id();
            let state = image.topic_by_id(id.0).and_then(|topic| topic.partitions.get(&id.1));
            state.is_some_and(|state| self.is_lost_but_in_elr(id, state))
        })
    }

    /// Whether a leader that cannot write may hand over leadership. Its in-sync followers must have all records. If the
    /// ISR would then fall below min ISR, the new leader could not advance the high watermark, so the followers are
    /// first given time to fetch the current high watermark.
    fn may_hand_over_leadership(&self, partition: &Partition<S>, state: &PartitionState) -> bool {
        let Some(end) = partition.end_if_fully_replicated() else { return false };
        let now = self.node.clock.now();
        let fetch_wait = self.node.config.load().replication.fetch_wait_max;
        let mut replicated_since = self.assignments.replicated_since.lock();
        let recorded =
            replicated_since.get(&partition.id()).filter(|(recorded, _)| *recorded == end);
        let since = recorded.map_or(now, |(_, since)| *since);
        replicated_since.insert(partition.id(), (end, since));
        drop(replicated_since);
        partition.min_insync_replicas() < state.isr.len() || 2 * fetch_wait <= now.since(since)
    }

    /// Queues an assignment, replacing any pending one for the same replica. A replica that is being repaired stays
    /// lost.
    pub(super) fn queue_assignment(&self, assignment: Assignment) {
        let key = (assignment.topic, assignment.partition);
        let is_repairing = self.corrupt.lock().contains_key(&key);
        let directory = if is_repairing { DirectoryId::LOST } else { assignment.directory };
        self.assignments.pending.lock().insert(key, directory);
        // A real directory may replace a resignation that has not been sent, which then never takes effect.
        if self.dir_index_of(directory).is_some()
            && let Some(partition) = self.partitions.by_id(key)
        {
            partition.set_resigned_epoch(None);
        }
        self.assignments.ready.notify_one();
    }

    /// Whether the controller accepts assignments, which it does from metadata.version 3.7-IV2 (KIP-858).
    pub(super) fn controller_accepts_assignments(&self) -> bool {
        self.node
            .image
            .load()
            .metadata_version()
            .is_none_or(|version| version.supports_directory_assignment())
    }

    /// Waits until assignments are queued.
    pub async fn wait_for_assignments(&self) {
        self.assignments.ready.notified().await;
    }

    /// Dequeues as many assignments as fit in one request.
    pub fn take_assignments(&self) -> Vec<Assignment> {
        let mut pending = self.assignments.pending.lock();
        let mut taken = Vec::new();
        while taken.len() < MAX_ASSIGNMENTS_PER_REQUEST
            && let Some(((topic, partition), directory)) = pending.pop_first()
        {
            taken.push(Assignment { directory, topic, partition });
        }
        if !pending.is_empty() {
            self.assignments.ready.notify_one();
        }
        taken
    }

    /// Requeues assignments that the controller did not accept, unless a newer one is queued for the same replica.
    pub fn requeue_assignments(&self, assignments: Vec<Assignment>) {
        if assignments.is_empty() {
            return;
        }
        let mut pending = self.assignments.pending.lock();
        for Assignment { directory, topic, partition } in assignments {
            pending.entry((topic, partition)).or_insert(directory);
        }
        self.assignments.ready.notify_one();
    }
}
