//! The cluster image: the state described by the metadata log, held in persistent maps.
//!
//! Clones are cheap: the controller works on its own copy, two images can be diffed, and a broker replaces its image
//! atomically. [`ClusterImage::apply`] is the only way to change an image.

mod apply;
mod broker;
mod delta;
mod error;
mod hash;
pub(crate) mod index;
mod resource;
pub(crate) mod security;
mod shared_states;
mod snapshot;
mod stats;
pub(crate) mod topic;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use ottla_types::{
    IncarnationId, LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerId, TopicId, TopicName,
};

pub use broker::{BrokerRegistration, ControllerRegistration, Endpoint, SecurityProtocol};
pub use delta::{Changed, ImageDelta, PartitionDelta};
pub use error::ApplyError;
pub use hash::ImageHash;
pub use resource::{ConfigKind, ConfigResource, QuotaEntity};
pub use security::{
    Acl, AclFilter, DelegationToken, ScramCredential, ScramKey, ScramMechanism, TokenHmac, TokenKey,
};
pub use snapshot::SnapshotLoader;
pub use stats::{Elections, ImageStats};
pub use topic::{LeaderRecovery, PartitionState, TopicImage};
pub use view::{PartitionView, ReplicaProblem};

use crate::features::{Feature, METADATA_VERSION, MetadataVersion};
use index::PartitionIndexes;
use security::SecurityImage;
use shared_states::SharedStates;

/// The state described by the metadata log. See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct ClusterImage {
    features: OrdMap<String, i16>,
    brokers: OrdMap<NodeId, Arc<BrokerRegistration>>,
    controllers: OrdMap<NodeId, Arc<ControllerRegistration>>,
    topics: OrdMap<TopicId, Arc<TopicImage>>,
    topic_ids: OrdMap<TopicName, TopicId>,
    configs: OrdMap<ConfigResource, Arc<BTreeMap<String, String>>>,
    quotas: OrdMap<QuotaEntity, Arc<BTreeMap<String, f64>>>,
    next_producer_id: Option<ProducerId>,
    security: SecurityImage,
    indexes: PartitionIndexes,
    shared_states: SharedStates,
    elections: Elections,
    /// Offset of each broker's registration; a broker has caught up when it has applied that record.
    registered_at: OrdMap<NodeId, Offset>,
    /// The image from before the open metadata transaction (KIP-868).
    before_transaction: Option<Arc<Self>>,
    /// Offset after the last applied record.
    end: Offset,
    /// Leader epoch of the last applied batch.
    epoch: LeaderEpoch,
}

impl PartialEq for ClusterImage {
    /// Compares the content, ignoring log positions.
    fn eq(&self, other: &Self) -> bool {
        self.features == other.features
            && self.brokers == other.brokers
            && self.controllers == other.controllers
            && self.topics == other.topics
            && self.configs == other.configs
            && self.quotas == other.quotas
            && self.next_producer_id == other.next_producer_id
            && self.security == other.security
    }
}

impl ClusterImage {
    /// An image of an empty log.
    pub fn new() -> Self {
        Self::default()
    }

    /// Offset after the last applied record.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Leader epoch of the last applied batch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether no metadata has been applied yet.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The image that readers may see: it excludes the changes of an open metadata transaction.
    pub fn stable(&self) -> &Self {
        self.before_transaction.as_deref().unwrap_or(self)
    }

    /// Whether a metadata transaction is open.
    pub fn in_transaction(&self) -> bool {
        self.before_transaction.is_some()
    }

    /// Finalized `metadata.version`; `None` before the bootstrap records.
    pub fn metadata_version(&self) -> Option<MetadataVersion> {
        self.features.get(METADATA_VERSION).and_then(|level| MetadataVersion::from_level(*level))
    }

    /// Finalized level of a feature; 0 if it is disabled.
    pub fn feature(&self, name: &str) -> i16 {
        self.features.get(name).copied().unwrap_or(0)
    }

    /// Finalized features above 0 by name, including `metadata.version`; `kraft.version` is kept by
    /// the quorum and not here.
    pub fn features(&self) -> &OrdMap<String, i16> {
        &self.features
    }

    /// Whether eligible leader replicas are enabled (KIP-966).
    pub fn elr_enabled(&self) -> bool {
        self.feature(Feature::EligibleLeaderReplicas.name()) >= 1
    }

    /// Registered brokers, including fenced ones.
    pub fn brokers(&self) -> &OrdMap<NodeId, Arc<BrokerRegistration>> {
        &self.brokers
    }

    /// A registered broker.
    pub fn broker(&self, id: NodeId) -> Option<&Arc<BrokerRegistration>> {
        self.brokers.get(&id)
    }

    /// Whether the broker is registered, not fenced and not shutting down.
    pub fn is_active(&self, id: NodeId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.is_active())
    }

    /// Whether this incarnation of the broker is registered. Until then, the broker must not act on the image, which
    /// describes an earlier incarnation: the broker's partitions may have had other leaders since, and the broker may
    /// have lost records from its last leader epoch that other replicas still have.
    pub fn is_registered(&self, id: NodeId, incarnation: IncarnationId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.incarnation == incarnation)
    }

    /// Offset of the record that registered the broker.
    pub fn registered_at(&self, id: NodeId) -> Option<Offset> {
        self.registered_at.get(&id).copied()
    }

    /// Registered controllers.
    pub fn controllers(&self) -> &OrdMap<NodeId, Arc<ControllerRegistration>> {
        &self.controllers
    }

    /// Topics by id.
    pub fn topics(&self) -> &OrdMap<TopicId, Arc<TopicImage>> {
        &self.topics
    }

    /// Topic ids by name, sorted by name.
    pub fn topic_ids(&self) -> &OrdMap<TopicName, TopicId> {
        &self.topic_ids
    }

    /// The topic with this name.
    pub fn topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.topics.get(self.topic_ids.get(name)?)
    }

    /// The topic with this id.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.topics.get(&id)
    }

    /// A partition by topic name.
    pub fn partition(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Option<&Arc<PartitionState>> {
        self.topic(topic)?.partitions.get(&partition)
    }

    /// Dynamic configs of all resources that have any.
    pub fn configs(&self) -> &OrdMap<ConfigResource, Arc<BTreeMap<String, String>>> {
        &self.configs
    }

    /// Dynamic configs of the resources of one kind, without visiting those of other kinds.
    pub fn configs_of_kind(
        &self,
        kind: ConfigKind,
    ) -> impl Iterator<Item = (&ConfigResource, &Arc<BTreeMap<String, String>>)> {
        let from_first = self.configs.range(ConfigResource::new(kind, "")..);
        from_first.take_while(move |(resource, _)| resource.kind == kind)
    }

    /// Dynamic configs of one resource; `None` if it has none.
    pub fn config(&self, resource: &ConfigResource) -> Option<&Arc<BTreeMap<String, String>>> {
        self.configs.get(resource)
    }

    /// Whether a config record for this resource was applied after `earlier`, even one that repeats the stored value.
    /// May also return true if one of the images was loaded from a snapshot.
    pub fn is_config_written_since(&self, earlier: &Self, resource: &ConfigResource) -> bool {
        // `earlier` shares the copy-on-write map, so any write copies the map and changes the pointer.
        self.config(resource).map(Arc::as_ptr) != earlier.config(resource).map(Arc::as_ptr)
    }

    /// Client quotas of all entities that have any.
    pub fn quotas(&self) -> &OrdMap<QuotaEntity, Arc<BTreeMap<String, f64>>> {
        &self.quotas
    }

    /// First producer id after all allocated blocks; `None` if no block has been allocated yet.
    pub fn next_producer_id(&self) -> Option<ProducerId> {
        self.next_producer_id
    }

    pub(crate) fn indexes(&self) -> &PartitionIndexes {
        &self.indexes
    }
}
