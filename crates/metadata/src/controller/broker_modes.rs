//! Draining and maintenance mode.
//!
//! Each mode is a list of broker ids in a cluster-wide dynamic config. Unlike a per-broker config, it can be read and
//! changed through any broker, and therefore also for one that is down.

use ottla_types::NodeId;

use super::op::ControllerOperation;
use super::partition_change::{LeaderFilter, PartitionChangeBuilder};
use crate::generated::ConfigRecord;
use crate::image::{ClusterImage, ConfigKind, ConfigResource};

/// A mode that an operator can put a broker in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BrokerMode {
    /// The broker gets no new replicas.
    Draining,
    /// The broker leads only partitions that would otherwise be offline.
    Maintenance,
}

impl BrokerMode {
    const ALL: [Self; 2] = [Self::Draining, Self::Maintenance];

    /// The config that lists the brokers in this mode.
    pub fn config_key(self) -> &'static str {
        match self {
            Self::Draining => "ottla.draining.brokers",
            Self::Maintenance => "ottla.maintenance.brokers",
        }
    }

    /// Whether a broker is in this mode.
    pub fn applies_to(self, image: &ClusterImage, node: NodeId) -> bool {
        self.brokers(image).any(|id| id == node)
    }

    pub(super) fn brokers(self, image: &ClusterImage) -> impl Iterator<Item = NodeId> {
        let defaults = image.config(&ConfigResource::every_broker());
        let list = defaults.and_then(|configs| configs.get(self.config_key()));
        list.into_iter().flat_map(|list| parse_broker_ids(list))
    }
}

/// The ids in the value of a config that lists brokers.
pub fn parse_broker_ids(list: &str) -> impl Iterator<Item = NodeId> {
    list.split(',').filter_map(|id| NodeId::from_wire(id.trim().parse().ok()?))
}

/// The value of a config that lists these brokers.
pub fn format_broker_ids(ids: impl IntoIterator<Item = NodeId>) -> String {
    Vec::from_iter(ids.into_iter().map(|id| id.to_string())).join(",")
}

/// The reason to reject a broker config that controls modes or balancing, if there is one.
pub(super) fn invalid_reason(resource: &ConfigResource, name: &str, value: &str) -> Option<String> {
    let is_mode = BrokerMode::ALL.iter().any(|mode| mode.config_key() == name);
    if !resource.name.is_empty() && (is_mode || name.starts_with("ottla.balancer.")) {
        return Some(format!("{name} can only be set as a cluster-wide default."));
    }
    // SUBTRACT compares text, so each id must have one spelling and occur once.
    let mut seen = std::collections::BTreeSet::new();
    (is_mode && format_broker_ids(parse_broker_ids(value).filter(|id| seen.insert(*id))) != value)
        .then(|| {
            format!("{name} must be a list of distinct broker ids without spaces, such as 4,5.")
        })
}

impl ControllerOperation<'_> {
    /// If the broker is in maintenance mode, moves its leaderships to other in-sync replicas. Its heartbeats trigger
    /// this, because a config change must fit in one batch and these records may not.
    pub(super) fn enforce_maintenance(&mut self, node: NodeId) {
        let mode = BrokerMode::Maintenance;
        if !mode.applies_to(&self.image, node) || !self.image.indexes().has_leaderships(node) {
            return;
        }
        for (id, partition) in self.image.partitions_with_isr_member(node) {
            let state =
                self.image.topic_by_id(id).and_then(|topic| topic.partitions.get(&partition));
            if let Some(state) = state.filter(|state| state.leader == Some(node))
                && state.isr.iter().any(|other| !mode.applies_to(&self.image, *other))
                && let Some(record) = PartitionChangeBuilder::new(state, id, partition)
                    .build(self, LeaderFilter::default())
            {
                self.push(record);
            }
        }
    }

    /// Ends the modes of an unregistered broker, so that a new broker can reuse its id.
    pub(super) fn clear_broker_modes(&mut self, node: NodeId) {
        for mode in BrokerMode::ALL {
            if mode.applies_to(&self.image, node) {
                let others = format_broker_ids(mode.brokers(&self.image).filter(|id| *id != node));
                self.push_v0(ConfigRecord {
                    resource_type: ConfigKind::Broker.code(),
                    resource_name: "".into(),
                    name: mode.config_key().into(),
                    value: (!others.is_empty()).then(|| others.into()),
                });
            }
        }
    }
}
