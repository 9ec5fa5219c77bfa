//! A single controller operation.
//!
//! An operation works on a copy of the uncommitted image and sees its own records, so its changes are consistent with
//! each other. Either all of its records are proposed, or none.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_types::{
    BrokerEpoch, ErrorCode, MonoTime, NodeId, Offset, PartitionIndex, TopicId, WallTime,
};

use super::ControllerConfig;
use super::election_hints::ElectionHints;
use super::quotas::Allowance;
use super::recovery::{PartitionKey, UncleanRecoveries};
use super::request::{ApiError, ConfigRules, TopicLayers};
use super::rng::Rng;
use super::session::BrokerSessions;
use crate::features::MetadataVersion;
use crate::generated::MetadataRecord;
use crate::image::{BrokerRegistration, ClusterImage, ConfigResource, PartitionState};
use crate::record::Record;

/// Maximum number of records in one batch, and therefore in an operation that must not be split.
pub(super) const RECORDS_MAX: usize = 10_000;

pub(super) struct ControllerOperation<'a> {
    pub(super) image: ClusterImage,
    pub(super) records: Vec<Record>,
    /// Offset of the operation's first record.
    pub(super) base_offset: Offset,
    pub(super) version: MetadataVersion,
    pub(super) now: MonoTime,
    pub(super) wall_time: WallTime,
    pub(super) config: &'a ControllerConfig,
    pub(super) rules: &'a dyn ConfigRules,
    pub(super) sessions: &'a mut BrokerSessions,
    pub(super) recoveries: &'a mut UncleanRecoveries,
    pub(super) hints: &'a mut ElectionHints,
    pub(super) rng: &'a mut Rng,
    /// Level of `kraft.version`, which is not in the image.
    pub(super) kraft_version: i16,
    pub(super) static_voters: &'a [NodeId],
    /// How many partitions the client may still create and delete.
    pub(super) allowance: Allowance,
    /// Caches the value that each config has for topics that do not override it, to avoid a slow lookup per partition.
    pub(super) inherited_configs: RefCell<BTreeMap<&'static str, Option<String>>>,
}

impl ControllerOperation<'_> {
    /// Adds a record and applies it to the operation's image.
    pub(super) fn push(&mut self, record: Record) {
        let offset = self.base_offset.plus(self.records.len() as u64);

        // For a partition change, the states before and after the record are compared below.
        let before = self.changed_partition(&record);
        let applied = self.image.apply(record.message(), offset);
        if let Err(error) = applied {
            // This is a bug, not bad input: continuing would write a log that cannot be replayed.
            panic!(
                "the controller generated a record that cannot be applied to the image: {error}: {record:?}"
            );
        }

        let after = self.changed_partition(&record);
        if let (Some((key, old)), Some((_, new))) = (before, after) {
            new.assert_valid_transition(&old);
            self.update_formerly_eligible(key, &new);
            self.hints.update_restored(key, &new);
        }

        match record.message() {
            MetadataRecord::RegisterBroker(record) => self.track_session(record.broker_id),
            MetadataRecord::BrokerRegistrationChange(record) => {
                self.track_session(record.broker_id)
            }
            MetadataRecord::UnregisterBroker(record) => {
                self.sessions.remove(NodeId::from_wire(record.broker_id).unwrap_or_default());
            }
            MetadataRecord::ClearElr(record) => {
                self.hints.clear_formerly_eligible(&self.image, &record.topic_name)
            }
            MetadataRecord::Config(_) => self.inherited_configs.get_mut().clear(),
            _ => {}
        }

        self.records.push(record);
    }

    fn changed_partition(&self, record: &Record) -> Option<(PartitionKey, Arc<PartitionState>)> {
        let MetadataRecord::PartitionChange(change) = record.message() else { return None };
        let topic = self.image.topic_by_id(TopicId(change.topic_id))?;
        let index = PartitionIndex::from_wire(change.partition_id)?;
        Some(((topic.id, index), topic.partitions.get(&index)?.clone()))
    }

    fn track_session(&mut self, broker: i32) {
        let id = NodeId::from_wire(broker).unwrap_or_default();
        if let Some(broker) = self.image.broker(id) {
            self.sessions.register(id, broker.fenced);
        }
    }

    /// Adds a record with version 0.
    pub(super) fn push_v0(&mut self, message: impl Into<MetadataRecord>) {
        self.push(Record::new(message));
    }

    /// Returns the broker's registration, or STALE_BROKER_EPOCH if it is not registered with this epoch.
    pub(super) fn check_broker_epoch(
        &self,
        id: NodeId,
        epoch: BrokerEpoch,
    ) -> Result<Arc<BrokerRegistration>, ApiError> {
        let stale = |text: String| ApiError::new(ErrorCode::StaleBrokerEpoch, text);
        match self.image.broker(id) {
            None => Err(stale(format!("No broker registration found for broker id {id}"))),
            Some(broker) if broker.epoch != epoch => Err(stale(format!(
                "Expected broker epoch {}, but got broker epoch {epoch}",
                broker.epoch
            ))),
            Some(broker) => Ok(Arc::clone(broker)),
        }
    }

    /// The effective value of a topic config on this node.
    pub(super) fn topic_config(&self, topic: &str, name: &'static str) -> Option<String> {
        let overrides = self.image.config(&ConfigResource::topic(topic));
        if let Some(value) = overrides.and_then(|configs| configs.get(name)) {
            return Some(value.clone());
        }
        let mut inherited_configs = self.inherited_configs.borrow_mut();
        let lookup = || {
            let empty = BTreeMap::new();
            self.with_config_layers(&empty, |layers| self.rules.topic_config(name, layers))
        };
        inherited_configs.entry(name).or_insert_with(lookup).clone()
    }

    /// Calls `read` with the config layers of a topic that has these overrides.
    pub(super) fn with_config_layers<T>(
        &self,
        topic: &BTreeMap<String, String>,
        read: impl FnOnce(TopicLayers<'_>) -> T,
    ) -> T {
        let [broker, every_broker] = self.image.broker_config_layers(self.config.node_id);
        read(TopicLayers { topic, broker: &broker, every_broker: &every_broker })
    }

    /// A topic's `min.insync.replicas`, capped at its replication factor.
    pub(super) fn min_isr(&self, topic: TopicId) -> usize {
        let Some(topic) = self.image.topic_by_id(topic) else { return 1 };
        let configured = self.topic_config(&topic.name, "min.insync.replicas");
        let configured = configured.and_then(|text| text.trim().parse().ok()).unwrap_or(1);
        let first = topic.partitions.values().next();
        first.map_or(configured, |state| state.replicas.len().min(configured))
    }

    /// Whether the controller may hold an unclean election by itself. It does not for the first leader after a forced
    /// recovery: the operator starts the brokers one by one, and the first may have an empty disk.
    pub(super) fn allows_unclean_election(&self, topic: &str, state: &PartitionState) -> bool {
        self.unclean_election_enabled(topic) && !self.image.awaits_replicas_after_recovery(state)
    }

    /// Whether an out-of-sync replica may become leader of one of the topic's partitions.
    pub(super) fn unclean_election_enabled(&self, topic: &str) -> bool {
        let text = self.topic_config(topic, "unclean.leader.election.enable");
        text.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
            && !self.is_managed_schemas_topic(topic)
    }
}
