//! The group coordinator's [`CoordinatorKind`] implementation.

use std::convert::Infallible;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ottla_group::{GroupConfig, GroupError, GroupShard, NoTopics, Request, Response, Topics};
use ottla_record::Compression;
use parking_lot::Mutex;

use super::{GroupMetrics, OFFSETS_TOPIC};
use crate::coordinator::{CoordinatorKind, Shard};

/// State shared by all group shards.
pub(crate) struct GroupContext {
    pub(super) settings: ArcSwap<GroupSettings>,
    /// The topic metadata used by consumer groups.
    pub(super) topics: ArcSwap<Arc<dyn Topics>>,
    /// Counters of closed shards.
    pub(super) retired: Mutex<GroupMetrics>,
}

impl GroupContext {
    pub(super) fn new(settings: GroupSettings) -> Self {
        Self {
            settings: ArcSwap::from_pointee(settings),
            topics: ArcSwap::from_pointee(Arc::new(NoTopics)),
            retired: Mutex::default(),
        }
    }
}

/// The group-related part of the broker configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupSettings {
    pub(super) core: GroupConfig,
    pub(super) compression: Compression,
    pub(super) load_buffer_size: usize,
}

impl CoordinatorKind for GroupContext {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    const SUBJECT: &'static str = "groups";

    type Machine = GroupShard;

    fn new_machine(&self) -> GroupShard {
        let mut shard = GroupShard::new(self.settings.load().core.clone());
        shard.topics_changed((**self.topics.load()).clone(), &[], false);
        shard
    }

    fn load_buffer_size(&self) -> usize {
        self.settings.load().load_buffer_size
    }

    fn compression(&self) -> Compression {
        self.settings.load().compression
    }

    fn skipped_records(machine: &GroupShard) -> &ottla_coordinator::SkippedRecords {
        machine.skipped_records()
    }

    fn not_coordinator_response(request: Request) -> Response {
        request.into_rejection_response(GroupError::NotCoordinator)
    }

    fn execute_effect(_: &Arc<Shard<Self>>, effect: Infallible) {
        match effect {}
    }

    fn on_shard_removed(&self, machine: &GroupShard) {
        self.retired.lock().add_counters(&machine.stats());
    }
}
