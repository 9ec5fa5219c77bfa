//! The group coordinator's [`Kind`] implementation.

use std::convert::Infallible;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ottla_group::{GroupConfig, GroupError, GroupShard, NoTopics, Request, Response, Topics};
use ottla_record::Compression;
use parking_lot::Mutex;

use super::{GroupFigures, OFFSETS_TOPIC};
use crate::coordinator::{Kind, Shard};

/// State shared by all group shards.
pub(crate) struct Groups {
    pub(super) settings: ArcSwap<Settings>,
    /// The topic metadata used by consumer groups.
    pub(super) topics: ArcSwap<Arc<dyn Topics>>,
    /// Counters of closed shards.
    pub(super) retired: Mutex<GroupFigures>,
}

impl Groups {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings: ArcSwap::from_pointee(settings),
            topics: ArcSwap::from_pointee(Arc::new(NoTopics)),
            retired: Mutex::default(),
        }
    }
}

/// The group-related part of the broker configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) core: GroupConfig,
    pub(super) compression: Compression,
    pub(super) load_bytes: usize,
}

impl Kind for Groups {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    const SUBJECT: &'static str = "groups";

    type Machine = GroupShard;

    fn machine(&self) -> GroupShard {
        let mut shard = GroupShard::new(self.settings.load().core.clone());
        shard.topics_changed((**self.topics.load()).clone(), &[], false);
        shard
    }

    fn load_bytes(&self) -> usize {
        self.settings.load().load_bytes
    }

    fn compression(&self) -> Compression {
        self.settings.load().compression
    }

    fn not_here(request: Request) -> Response {
        request.refuse(GroupError::NotCoordinator)
    }

    fn carry_out(_: &Arc<Shard<Self>>, effect: Infallible) {
        match effect {}
    }

    fn retire(&self, machine: &GroupShard) {
        self.retired.lock().count(&machine.stats());
    }
}
