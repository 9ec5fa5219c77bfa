//! Tracks which partitions of a share group have state at the share coordinators.
//!
//! Initializations and deletions are recorded before they start, so that a later coordinator knows about all state that
//! may exist. Only initialized partitions are assigned.
//!
//! Initializations of a partition can overlap after a failed append, a timeout or a coordinator change. An
//! initialization with a higher state epoch discards the existing state whenever it arrives, so only the latest one
//! makes the partition assignable.

use std::collections::BTreeSet;

use ottla_types::{PartitionIndex, TopicId};

use super::{Change, Edit, Partitions, ShareGroup, set_of, wire};
use crate::api::{PartitionSet, StateWork};
use crate::config::GroupConfig;
use crate::generated::share_group_state_partition_metadata_value::{
    TopicInfo, TopicPartitionsInfo,
};
use crate::names::{Epoch, Now, Topic};
use crate::records::text;
use crate::topics::Topics;

#[derive(Clone, Default, PartialEq)]
struct Stages {
    initializing: PartitionSet,
    initialized: PartitionSet,
    deleting: BTreeSet<TopicId>,
}

impl ShareGroup {
    fn stages(&self) -> Stages {
        let set = |all: &[TopicPartitionsInfo]| {
            set_of(all.iter().map(|it| (it.topic_id, &it.partitions)))
        };
        self.partitions.as_ref().map_or_else(Stages::default, |it| Stages {
            initializing: set(&it.initializing_topics),
            initialized: set(&it.initialized_topics),
            deleting: it.deleting_topics.iter().map(|it| TopicId(it.topic_id)).collect(),
        })
    }

    pub(crate) fn initialized(&self) -> PartitionSet {
        self.stages().initialized
    }

    /// Whether a share coordinator may have state of this group.
    pub(crate) fn has_state(&self) -> bool {
        self.stages() != Stages::default()
    }

    /// Allows the next heartbeat to retry, because the request that would have issued the work has failed.
    pub(crate) fn work_has_failed(&mut self) {
        self.busy_until = None;
    }

    /// Records the group epoch at the end of loading.
    pub(crate) fn loaded(&mut self) {
        self.epoch_at_load = self.epoch();
    }

    /// The partitions for which an initialization with a state epoch above `epoch` may still be in flight.
    fn superseded(&self, epoch: Epoch, partitions: &PartitionSet) -> PartitionSet {
        let mut superseded = PartitionSet::new();
        for key in flatten(partitions) {
            if epoch < self.pending_state_epochs.get(&key).copied().unwrap_or(self.epoch_at_load) {
                superseded.entry(key.0).or_default().insert(key.1);
            }
        }
        superseded
    }

    pub(super) fn uninitialized(
        &self,
        topics: &dyn Topics,
        names: &BTreeSet<Topic>,
    ) -> PartitionSet {
        let mut missing = names.iter().filter_map(|name| all_of(topics, name)).collect();
        subtract(&mut missing, &self.initialized());
        missing
    }
}

impl Edit<'_> {
    fn restage(&mut self, topics: &dyn Topics, change: impl FnOnce(&mut Stages)) {
        let before = self.group.stages();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return;
        }
        // The share coordinators clean up deleted topics on their own.
        let name = |id| topics.name_of(TopicId(id)).map(|name| text(&name));
        let named = |all: &PartitionSet| {
            Vec::from_iter(wire(all).filter_map(|(topic_id, partitions)| {
                Some(TopicPartitionsInfo { topic_id, topic_name: name(topic_id)?, partitions })
            }))
        };
        let deleting = after
            .deleting
            .iter()
            .filter_map(|id| Some(TopicInfo { topic_id: id.0, topic_name: name(id.0)? }));
        self.set(Change::Partitions(Some(Partitions {
            initializing_topics: named(&after.initializing),
            initialized_topics: named(&after.initialized),
            deleting_topics: deleting.collect(),
        })));
    }

    fn hand_out(&mut self, config: &GroupConfig, now: Now, partitions: PartitionSet) -> StateWork {
        if !partitions.is_empty() {
            self.group.busy_until = Some(now.mono.after(config.share_initialize_retry_interval));
        }
        StateWork { epoch: self.group.epoch(), partitions }
    }

    pub(super) fn begin_initializing(
        &mut self,
        config: &GroupConfig,
        topics: &dyn Topics,
        now: Now,
        partitions: PartitionSet,
    ) -> StateWork {
        self.restage(topics, |stages| {
            add(&mut stages.initializing, &partitions);
            stages.deleting.retain(|id| !partitions.contains_key(id));
        });
        let (epoch, pending) = (self.group.epoch(), &mut self.group.pending_state_epochs);
        pending.retain(|(id, _), _| topics.name_of(*id).is_some());
        pending.extend(flatten(&partitions).map(|key| (key, epoch)));
        self.hand_out(config, now, partitions)
    }

    /// Starts reinitializing `partitions` in a new group epoch, which fences leaders that still have the old state.
    pub(crate) fn reset(
        &mut self,
        config: &GroupConfig,
        topics: &dyn Topics,
        now: Now,
        partitions: PartitionSet,
    ) -> StateWork {
        self.bump(self.group.hash());
        self.begin_initializing(config, topics, now, partitions)
    }

    /// Marks partitions as initialized unless `work` was superseded for them. Returns the superseded partitions.
    pub(crate) fn complete_initialization(
        &mut self,
        topics: &dyn Topics,
        work: StateWork,
        mut done: PartitionSet,
    ) -> PartitionSet {
        let (mut asked, superseded) = (work.partitions, self.group.superseded(work.epoch, &done));
        let replaced = self.group.superseded(work.epoch, &asked);
        subtract(&mut asked, &replaced);
        subtract(&mut done, &superseded);
        self.initialized(topics, &asked, &done);
        superseded
    }

    /// Marks the partitions in `done` as initialized. Failed partitions remain initializing, since they may have state.
    pub(crate) fn initialized(
        &mut self,
        topics: &dyn Topics,
        asked: &PartitionSet,
        done: &PartitionSet,
    ) {
        self.group.busy_until.take_if(|_| !asked.is_empty());
        for key in flatten(done) {
            self.group.pending_state_epochs.remove(&key);
        }
        self.restage(topics, |stages| {
            // The group's state may have been deleted in the meantime.
            let mut done = done.clone();
            done.retain(|id, _| stages.initializing.contains_key(id));
            subtract(&mut stages.initializing, &done);
            add(&mut stages.initialized, &done);
        });
    }

    pub(crate) fn delete(
        &mut self,
        config: &GroupConfig,
        topics: &dyn Topics,
        now: Now,
        chosen: Option<&[TopicId]>,
    ) -> StateWork {
        let mut partitions = PartitionSet::new();
        self.restage(topics, |stages| {
            let known =
                stages.initialized.keys().chain(stages.initializing.keys()).chain(&stages.deleting);
            for id in Vec::from_iter(
                known.copied().filter(|id| chosen.is_none_or(|all| all.contains(id))),
            ) {
                stages.initialized.remove(&id);
                stages.initializing.remove(&id);
                stages.deleting.remove(&id);
                partitions.extend(topics.name_of(id).and_then(|name| all_of(topics, &name)));
            }
            stages.deleting.extend(partitions.keys());
        });
        self.hand_out(config, now, partitions)
    }

    pub(crate) fn deleted(&mut self, topics: &dyn Topics, gone: &[TopicId]) {
        self.group.busy_until = None;
        self.restage(topics, |stages| stages.deleting.retain(|id| !gone.contains(id)));
    }
}

fn all_of(topics: &dyn Topics, name: &str) -> Option<(TopicId, BTreeSet<PartitionIndex>)> {
    topics.find(name).map(|topic| (topic.id, (0..topic.partitions).map(PartitionIndex).collect()))
}

fn flatten(all: &PartitionSet) -> impl Iterator<Item = (TopicId, PartitionIndex)> {
    all.iter().flat_map(|(id, partitions)| partitions.iter().map(|index| (*id, *index)))
}

fn add(all: &mut PartitionSet, more: &PartitionSet) {
    more.iter().for_each(|(id, more)| all.entry(*id).or_default().extend(more));
}

fn subtract(all: &mut PartitionSet, less: &PartitionSet) {
    all.retain(|id, partitions| {
        partitions.retain(|index| less.get(id).is_none_or(|less| !less.contains(index)));
        !partitions.is_empty()
    });
}
