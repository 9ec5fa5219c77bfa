//! Tracks which partitions of a share group have state at the share coordinators.
//!
//! Initializations and deletions are recorded before they start, so that a later coordinator knows about all state that
//! may exist. Only initialized partitions are assigned.
//!
//! Initializations of a partition can overlap after a failed append, a timeout or a coordinator change. An
//! initialization with a higher state epoch discards the existing state whenever it arrives, so a partition becomes
//! assignable only when its latest initialization completes.

use std::collections::BTreeSet;

use ottla_types::{PartitionIndex, TopicId};

use super::{Change, Partitions, ShareGroup, to_partition_set, to_wire};
use crate::api::{PartitionSet, ShareStatePartitions};
use crate::editor::GroupEditor;
use crate::generated::share_group_state_partition_metadata_value::{
    TopicInfo, TopicPartitionsInfo,
};
use crate::records::to_wire_str;
use crate::topics::Topics;
use crate::types::{Epoch, Topic};

#[derive(Clone, Default, PartialEq)]
struct StatePartitions {
    initializing: PartitionSet,
    initialized: PartitionSet,
    deleting: BTreeSet<TopicId>,
}

impl ShareGroup {
    fn state_partitions(&self) -> StatePartitions {
        let set = |all: &[TopicPartitionsInfo]| {
            to_partition_set(all.iter().map(|it| (it.topic_id, &it.partitions)))
        };
        self.partitions.as_ref().map_or_else(StatePartitions::default, |it| StatePartitions {
            initializing: set(&it.initializing_topics),
            initialized: set(&it.initialized_topics),
            deleting: it.deleting_topics.iter().map(|it| TopicId(it.topic_id)).collect(),
        })
    }

    pub(crate) fn initialized_partitions(&self) -> PartitionSet {
        self.state_partitions().initialized
    }

    /// Whether a share coordinator may hold state for this group.
    pub(crate) fn has_state(&self) -> bool {
        self.state_partitions() != StatePartitions::default()
    }

    /// Returns those `partitions` for which a newer initialization (state epoch above `epoch`) may still be in flight.
    fn superseded_partitions(&self, epoch: Epoch, partitions: &PartitionSet) -> PartitionSet {
        let mut superseded = PartitionSet::new();
        for key in flatten(partitions) {
            if epoch < self.pending_state_epochs.get(&key).copied().unwrap_or(self.epoch_at_load) {
                superseded.entry(key.0).or_default().insert(key.1);
            }
        }
        superseded
    }

    pub(super) fn uninitialized_partitions(
        &self,
        topics: &dyn Topics,
        names: &BTreeSet<Topic>,
    ) -> PartitionSet {
        let mut missing = names.iter().filter_map(|name| all_partitions(topics, name)).collect();
        subtract(&mut missing, &self.initialized_partitions());
        missing
    }
}

impl GroupEditor<'_, ShareGroup> {
    fn update_state_partitions(&mut self, change: impl FnOnce(&mut StatePartitions)) {
        let before = self.group.state_partitions();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return;
        }

        // Deleted topics have no name and are left out of the record; the share coordinators delete their state.
        let name = |id| self.topics.image.name_of(TopicId(id)).map(|name| to_wire_str(&name));
        let with_names = |all: &PartitionSet| {
            Vec::from_iter(to_wire(all).filter_map(|(topic_id, partitions)| {
                Some(TopicPartitionsInfo { topic_id, topic_name: name(topic_id)?, partitions })
            }))
        };
        let deleting = after
            .deleting
            .iter()
            .filter_map(|id| Some(TopicInfo { topic_id: id.0, topic_name: name(id.0)? }));

        self.apply(Change::Partitions(Some(Partitions {
            initializing_topics: with_names(&after.initializing),
            initialized_topics: with_names(&after.initialized),
            deleting_topics: deleting.collect(),
        })));
    }

    fn begin_state_operation(&mut self, partitions: PartitionSet) -> ShareStatePartitions {
        if !partitions.is_empty() {
            self.group.work_retry_deadline =
                Some(self.now.mono.after(self.fx.config.share_initialize_retry_interval));
        }
        ShareStatePartitions { epoch: self.group.epoch(), partitions }
    }

    pub(super) fn begin_initializing(&mut self, partitions: PartitionSet) -> ShareStatePartitions {
        self.update_state_partitions(|state| {
            add(&mut state.initializing, &partitions);
            state.deleting.retain(|id| !partitions.contains_key(id));
        });
        let epoch = self.group.epoch();
        let pending = &mut self.group.pending_state_epochs;
        pending.retain(|(id, _), _| self.topics.image.name_of(*id).is_some());
        pending.extend(flatten(&partitions).map(|key| (key, epoch)));
        self.begin_state_operation(partitions)
    }

    /// Reinitializes `partitions` in a new group epoch, which fences partition leaders that still have the old state.
    pub(crate) fn reinitialize_partitions(
        &mut self,
        partitions: PartitionSet,
    ) -> ShareStatePartitions {
        self.bump_epoch(self.group.metadata_hash());
        self.begin_initializing(partitions)
    }

    /// Marks the partitions in `done` as initialized, unless a later initialization supersedes this one. Returns the
    /// superseded partitions.
    pub(crate) fn complete_initialization(
        &mut self,
        work: ShareStatePartitions,
        mut done: PartitionSet,
    ) -> PartitionSet {
        let mut requested = work.partitions;
        let superseded = self.group.superseded_partitions(work.epoch, &done);
        let replaced = self.group.superseded_partitions(work.epoch, &requested);
        subtract(&mut requested, &replaced);
        subtract(&mut done, &superseded);
        self.mark_initialized(&requested, &done);
        superseded
    }

    /// Marks the partitions in `done` as initialized. Failed partitions remain initializing, since they may have state.
    pub(crate) fn mark_initialized(&mut self, requested: &PartitionSet, done: &PartitionSet) {
        self.group.work_retry_deadline.take_if(|_| !requested.is_empty());
        for key in flatten(done) {
            self.group.pending_state_epochs.remove(&key);
        }
        self.update_state_partitions(|state| {
            // The group's state may have been deleted in the meantime.
            let mut done = done.clone();
            done.retain(|id, _| state.initializing.contains_key(id));
            subtract(&mut state.initializing, &done);
            add(&mut state.initialized, &done);
        });
    }

    pub(crate) fn begin_deleting(&mut self, topic_ids: Option<&[TopicId]>) -> ShareStatePartitions {
        let mut partitions = PartitionSet::new();
        let topics = self.topics.image.clone();
        self.update_state_partitions(|state| {
            let tracked =
                state.initialized.keys().chain(state.initializing.keys()).chain(&state.deleting);
            for id in Vec::from_iter(
                tracked.copied().filter(|id| topic_ids.is_none_or(|all| all.contains(id))),
            ) {
                state.initialized.remove(&id);
                state.initializing.remove(&id);
                state.deleting.remove(&id);
                partitions
                    .extend(topics.name_of(id).and_then(|name| all_partitions(&*topics, &name)));
            }
            state.deleting.extend(partitions.keys());
        });
        self.begin_state_operation(partitions)
    }

    pub(crate) fn mark_deleted(&mut self, topic_ids: &[TopicId]) {
        self.group.work_retry_deadline = None;
        self.update_state_partitions(|state| state.deleting.retain(|id| !topic_ids.contains(id)));
    }
}

fn all_partitions(topics: &dyn Topics, name: &str) -> Option<(TopicId, BTreeSet<PartitionIndex>)> {
    topics.find(name).map(|topic| (topic.id, (0..topic.partitions).map(PartitionIndex).collect()))
}

fn flatten(all: &PartitionSet) -> impl Iterator<Item = (TopicId, PartitionIndex)> {
    all.iter().flat_map(|(id, partitions)| partitions.iter().map(|index| (*id, *index)))
}

fn add(all: &mut PartitionSet, added: &PartitionSet) {
    added.iter().for_each(|(id, added)| all.entry(*id).or_default().extend(added));
}

fn subtract(all: &mut PartitionSet, removed: &PartitionSet) {
    all.retain(|id, partitions| {
        partitions.retain(|index| removed.get(id).is_none_or(|removed| !removed.contains(index)));
        !partitions.is_empty()
    });
}
