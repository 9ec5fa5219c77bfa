//! Controller requests and responses.
//!
//! These types are independent of the wire format; the request handlers convert them. The controller reports duplicates
//! and invalid values in a request; the handler does the authorization.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_types::{
    BrokerEpoch, DirectoryId, ErrorCode, IncarnationId, LeaderEpoch, NodeId, Offset,
    PartitionEpoch, PartitionIndex, ProducerId, TopicId, WallTime,
};

use super::scram::AlterScram;
use super::tokens::{ChangeToken, CreateToken, CreatedToken};
use crate::features::VersionRange;
use crate::image::{
    Acl, AclFilter, ConfigKind, ConfigResource, Endpoint, LeaderRecovery, QuotaEntity,
};

/// An error response: a Kafka error code and usually a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {}", code.name(), message.as_deref().unwrap_or(""))]
pub struct ApiError {
    /// The error code.
    pub code: ErrorCode,
    /// The error message. `None` is null on the wire; the client then shows the code's default message.
    pub message: Option<String>,
}

impl ApiError {
    /// Creates an error with a message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()) }
    }
}

impl From<ErrorCode> for ApiError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// Outcome of one part of a request.
pub type Outcome = Result<(), ApiError>;

/// Correlates a request with its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// A request.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// BrokerRegistration.
    RegisterBroker(RegisterBroker),
    /// BrokerHeartbeat.
    Heartbeat(Heartbeat),
    /// UnregisterBroker.
    UnregisterBroker(NodeId),
    /// ControllerRegistration.
    RegisterController(RegisterController),
    /// CreateTopics.
    CreateTopics(CreateTopics),
    /// DeleteTopics.
    DeleteTopics(Vec<TopicSelector>),
    /// CreatePartitions.
    CreatePartitions(CreatePartitions),
    /// AlterPartition.
    AlterPartition(AlterPartition),
    /// ElectLeaders.
    ElectLeaders(ElectLeaders),
    /// AlterPartitionReassignments.
    AlterReassignments(AlterReassignments),
    /// ListPartitionReassignments: partitions by topic; `None` is all.
    ListReassignments(Option<Vec<(String, Vec<i32>)>>),
    /// AssignReplicasToDirs.
    AssignReplicasToDirs(AssignReplicasToDirs),
    /// IncrementalAlterConfigs.
    AlterConfigs(AlterConfigs),
    /// AlterConfigs, which replaces all configs of a resource.
    ReplaceConfigs(ReplaceConfigs),
    /// AlterClientQuotas.
    AlterQuotas(AlterQuotas),
    /// UpdateFeatures.
    UpdateFeatures(UpdateFeatures),
    /// AllocateProducerIds.
    AllocateProducerIds {
        /// The broker that requests the ids.
        broker: NodeId,
        /// The broker's epoch.
        epoch: BrokerEpoch,
    },
    /// CreateAcls.
    CreateAcls(Vec<Acl>),
    /// DeleteAcls.
    DeleteAcls(Vec<AclFilter>),
    /// AlterUserScramCredentials.
    AlterScram(AlterScram),
    /// CreateDelegationToken.
    CreateToken(CreateToken),
    /// RenewDelegationToken.
    RenewToken(ChangeToken),
    /// ExpireDelegationToken.
    ExpireToken(ChangeToken),
}

/// A response; each variant belongs to the [`Request`] with the corresponding name.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The whole request was rejected; nothing was changed.
    Refused(ApiError),
    /// The broker's epoch.
    BrokerRegistered(BrokerEpoch),
    /// State of the broker.
    Heartbeat(HeartbeatReply),
    /// An empty response, for UnregisterBroker and RegisterController.
    Done,
    /// Per-topic results, in request order.
    TopicsCreated(Vec<CreatedTopic>),
    /// Per-topic results.
    TopicsDeleted(Vec<DeletedTopic>),
    /// Per-topic results, by name.
    PartitionsCreated(Vec<(String, Outcome)>),
    /// Per-partition results.
    PartitionsAltered(Vec<(TopicId, PartitionIndex, Result<AlteredPartition, ErrorCode>)>),
    /// Per-partition results, grouped by topic.
    LeadersElected(Vec<(String, Vec<(PartitionIndex, Outcome)>)>),
    /// Per-partition results, grouped by topic as in the request.
    ReassignmentsAltered(Vec<(String, Vec<(i32, Outcome)>)>),
    /// Reassignments in progress, by topic.
    Reassignments(Vec<(String, Vec<Reassignment>)>),
    /// Per-replica results: directory, topic, partition and error code.
    ReplicasAssigned(Vec<(DirectoryId, TopicId, PartitionIndex, ErrorCode)>),
    /// Per-resource results.
    ConfigsAltered(Vec<(ConfigResource, Outcome)>),
    /// Per-entity results.
    QuotasAltered(Vec<(QuotaEntity, Outcome)>),
    /// Result for all features: either all are changed or none.
    FeaturesUpdated(Outcome),
    /// A block of producer ids.
    ProducerIds {
        /// First id.
        first: ProducerId,
        /// Number of ids.
        len: u32,
    },
    /// Per-ACL results, in request order.
    AclsCreated(Vec<Outcome>),
    /// The ACLs that each filter deleted, in request order.
    AclsDeleted(Vec<Result<Vec<Arc<Acl>>, ApiError>>),
    /// Per-user results.
    ScramAltered(Vec<(String, Outcome)>),
    /// The new token.
    TokenCreated(CreatedToken),
    /// The token's expiry time, for RenewToken and ExpireToken.
    TokenExpires(WallTime),
}

/// Registration of a starting broker.
#[derive(Clone, Debug, PartialEq)]
pub struct RegisterBroker {
    /// The broker's node id.
    pub node: NodeId,
    /// The cluster id that the broker is configured with.
    pub cluster_id: String,
    /// Random id of the process.
    pub incarnation: IncarnationId,
    /// The broker's advertised listeners.
    pub listeners: Vec<Endpoint>,
    /// Supported feature levels, by name.
    pub features: BTreeMap<String, VersionRange>,
    /// The broker's rack.
    pub rack: Option<String>,
    /// Whether the broker is migrating from ZooKeeper mode, which is rejected.
    pub migrating_zk: bool,
    /// The broker's online log directories.
    pub log_dirs: Vec<DirectoryId>,
    /// The epoch in the broker's clean-shutdown marker; `None` after an unclean shutdown.
    pub previous_epoch: Option<BrokerEpoch>,
    /// Whether the request can report a clean shutdown (version 3 and up, KIP-966).
    pub knows_clean_shutdown: bool,
}

/// Heartbeat of a broker.
#[derive(Clone, Debug, PartialEq)]
pub struct Heartbeat {
    /// The broker's node id.
    pub node: NodeId,
    /// The broker epoch.
    pub epoch: BrokerEpoch,
    /// The last metadata log offset that the broker has applied.
    pub metadata_offset: Option<Offset>,
    /// Whether the broker wants to be fenced.
    pub want_fence: bool,
    /// Whether the broker wants to shut down.
    pub want_shut_down: bool,
    /// Directories that failed.
    pub offline_dirs: Vec<DirectoryId>,
    /// Directories that should not get new replicas; `None` if the request cannot report them.
    pub cordoned_dirs: Option<Vec<DirectoryId>>,
}

/// State of a broker after its heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// Whether the broker has applied its own registration record.
    pub caught_up: bool,
    /// Whether the broker is fenced.
    pub fenced: bool,
    /// Whether the broker is in controlled shutdown. This field is not part of the BrokerHeartbeat response.
    pub in_controlled_shutdown: bool,
    /// Whether the broker may shut down now.
    pub should_shut_down: bool,
}

/// Registration of a starting controller (KIP-919).
#[derive(Clone, Debug, PartialEq)]
pub struct RegisterController {
    /// The controller's node id.
    pub node: NodeId,
    /// Random id of the process.
    pub incarnation: IncarnationId,
    /// The controller's listeners.
    pub listeners: Vec<Endpoint>,
    /// Supported feature levels, by name.
    pub features: BTreeMap<String, VersionRange>,
}

/// Topics to create.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateTopics {
    /// The topics.
    pub topics: Vec<NewTopic>,
    /// Only validate the request.
    pub validate_only: bool,
}

/// A topic to create.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NewTopic {
    /// Name, not validated yet.
    pub name: String,
    /// Number of partitions as on the wire: -1 is the default (KIP-464).
    pub partitions: i32,
    /// Replication factor as on the wire: -1 is the default.
    pub replication_factor: i16,
    /// Manual replica assignment per partition, if the client specified one.
    pub assignments: Vec<(i32, Vec<i32>)>,
    /// Configs; the controller rejects null values.
    pub configs: Vec<(String, Option<String>)>,
}

/// The result of creating one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct CreatedTopic {
    /// Name.
    pub name: String,
    /// The new topic, or an error.
    pub result: Result<NewTopicInfo, ApiError>,
}

/// A topic that was created.
#[derive(Clone, Debug, PartialEq)]
pub struct NewTopicInfo {
    /// Id.
    pub id: TopicId,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of replicas of the first partition.
    pub replication_factor: u32,
    /// Effective configs, sorted by name.
    pub configs: Vec<EffectiveConfig>,
}

/// An effective config with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveConfig {
    /// Name.
    pub name: String,
    /// Value; `None` if it is null.
    pub value: Option<String>,
    /// Where the value comes from.
    pub source: ConfigSource,
    /// Whether the value must not be shown.
    pub sensitive: bool,
}

/// Source of an effective config; the discriminant is the code on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i8)]
pub enum ConfigSource {
    /// The topic's own config.
    Topic = 1,
    /// Dynamic config of the broker.
    Broker = 2,
    /// Cluster-wide dynamic default.
    EveryBroker = 3,
    /// The broker's properties file.
    Static = 4,
    /// The default value.
    Default = 5,
    /// The group's own config.
    Group = 8,
    /// The client metrics subscription's own config.
    ClientMetrics = 7,
}

/// A topic to delete, by name or id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSelector {
    /// The topic name, unless the topic is identified by id.
    pub name: Option<String>,
    /// The topic id; zero if the topic is identified by name.
    pub id: TopicId,
}

/// The result of deleting one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct DeletedTopic {
    /// Name, if known.
    pub name: Option<String>,
    /// Id, or zero if unknown.
    pub id: TopicId,
    /// Whether it was deleted.
    pub result: Outcome,
}

/// Partitions to add.
#[derive(Clone, Debug, PartialEq)]
pub struct CreatePartitions {
    /// The topics.
    pub topics: Vec<MorePartitions>,
    /// Only validate the request.
    pub validate_only: bool,
}

/// Partitions to add to one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct MorePartitions {
    /// Topic.
    pub name: String,
    /// New number of partitions, as on the wire.
    pub count: i32,
    /// Manual replica assignment per new partition, if the client specified one.
    pub assignments: Option<Vec<Vec<i32>>>,
}

/// ISR changes that a leader requests.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterPartition {
    /// The leader.
    pub broker: NodeId,
    /// The leader's broker epoch.
    pub epoch: BrokerEpoch,
    /// The changes.
    pub partitions: Vec<(TopicId, IsrChange)>,
}

/// The ISR that a leader requests. The epochs are unvalidated wire values, so that the controller can reject them.
#[derive(Clone, Debug, PartialEq)]
pub struct IsrChange {
    /// The partition.
    pub partition: i32,
    /// The leader epoch as known to the leader.
    pub leader_epoch: i32,
    /// The partition epoch as known to the leader.
    pub partition_epoch: i32,
    /// In-sync replicas, each with its broker epoch if the request includes it.
    pub isr: Vec<(i32, Option<BrokerEpoch>)>,
    /// Whether the leader is still recovering after an unclean election.
    pub recovery: LeaderRecovery,
}

/// A partition after its ISR changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlteredPartition {
    /// Leader.
    pub leader: Option<NodeId>,
    /// Leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// ISR.
    pub isr: Vec<NodeId>,
    /// Recovery state.
    pub recovery: LeaderRecovery,
    /// Partition epoch.
    pub partition_epoch: PartitionEpoch,
}

/// Elections that an administrator requests.
#[derive(Clone, Debug, PartialEq)]
pub struct ElectLeaders {
    /// Election type as on the wire: 0 preferred, 1 unclean.
    pub kind: i8,
    /// The partitions; `None` for all.
    pub partitions: Option<Vec<(String, Vec<i32>)>>,
}

/// A topic and its partitions, each with its new replicas; `None` cancels the current reassignment.
pub type TopicTargets = (String, Vec<(i32, Option<Vec<i32>>)>);

/// Partition reassignments to start or cancel (KIP-455).
#[derive(Clone, Debug, PartialEq)]
pub struct AlterReassignments {
    /// The partitions by topic.
    pub topics: Vec<TopicTargets>,
    /// Whether the replication factor may change (KIP-860).
    pub factor_may_change: bool,
}

/// A reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// The partition.
    pub partition: PartitionIndex,
    /// All replicas, old and new.
    pub replicas: Vec<NodeId>,
    /// Replicas that are being added.
    pub adding: Vec<NodeId>,
    /// Replicas that will be removed.
    pub removing: Vec<NodeId>,
}

/// A broker's assignment of its replicas to log directories (KIP-858).
#[derive(Clone, Debug, PartialEq)]
pub struct AssignReplicasToDirs {
    /// The broker.
    pub broker: NodeId,
    /// The broker's epoch.
    pub epoch: BrokerEpoch,
    /// Each replica and its directory.
    pub replicas: Vec<(DirectoryId, TopicId, PartitionIndex)>,
}

/// An incremental config operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigOp {
    /// Sets a value.
    Set(Option<String>),
    /// Removes the value, so that the config source with the next lower precedence applies.
    Delete,
    /// Adds to a list.
    Append(Option<String>),
    /// Removes from a list.
    Subtract(Option<String>),
}

/// Config changes.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterConfigs {
    /// The changes per resource.
    pub resources: Vec<(ConfigResource, Vec<(String, ConfigOp)>)>,
    /// Only validate the request.
    pub validate_only: bool,
    /// Whether a broker forwarded the request, after running the checks that only it can run.
    pub forwarded: bool,
}

/// Name-value pairs whose values may be null.
pub type NameValues = Vec<(String, Option<String>)>;

/// New configs that replace all existing configs of a resource.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplaceConfigs {
    /// The new configs per resource.
    pub resources: Vec<(ConfigResource, NameValues)>,
    /// Only validate the request.
    pub validate_only: bool,
    /// Whether a broker forwarded the request, after running the checks that only it can run.
    pub forwarded: bool,
}

/// Client quota changes.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterQuotas {
    /// The entities.
    pub entries: Vec<QuotaChange>,
    /// Only validate the request.
    pub validate_only: bool,
}

/// Client quota changes for one entity.
#[derive(Clone, Debug, PartialEq)]
pub struct QuotaChange {
    /// The entity as pairs of type and name; a null name is the default entity of that type.
    pub entity: NameValues,
    /// New values by key; a key without a value is removed.
    pub ops: Vec<(String, Option<f64>)>,
}

/// Feature level updates; either all are applied or none.
#[derive(Clone, Debug, PartialEq)]
pub struct UpdateFeatures {
    /// Feature name, level and upgrade type (1 upgrade, 2 safe downgrade, 3 unsafe downgrade).
    pub updates: Vec<(String, i16, i8)>,
    /// Only validate the request.
    pub validate_only: bool,
}

/// The config definitions that the controller needs.
pub trait ConfigRules: Send {
    /// Validates all configs of a resource. The client receives the error's code and message, except that broker
    /// configs are always rejected with INVALID_REQUEST.
    fn validate(
        &self,
        resource: &ConfigResource,
        configs: &BTreeMap<String, String>,
        old: &BTreeMap<String, String>,
    ) -> Outcome;

    /// Whether the config is a list, to which values can be added.
    fn is_list(&self, kind: ConfigKind, name: &str) -> bool;

    /// Whether the config's value is never described.
    fn is_sensitive(&self, _kind: ConfigKind, _name: &str) -> bool {
        true
    }

    /// The default value.
    fn default_value(&self, kind: ConfigKind, name: &str) -> Option<String>;

    /// The effective value of a topic config.
    fn topic_config(&self, name: &str, layers: TopicLayers<'_>) -> Option<String>;

    /// All effective topic configs, by name.
    fn topic_configs(&self, layers: TopicLayers<'_>) -> Vec<EffectiveConfig>;

    /// The value that a broker config is set to on this node; `None` if it has its default.
    fn broker_config(&self, name: &str, layers: TopicLayers<'_>) -> Option<String> {
        layers.broker.get(name).or_else(|| layers.every_broker.get(name)).cloned()
    }
}

/// The layers of dynamic configs, which override the broker's properties file and the defaults.
#[derive(Clone, Copy, Debug)]
pub struct TopicLayers<'a> {
    /// Configs of the topic.
    pub topic: &'a BTreeMap<String, String>,
    /// Configs of the node that runs this controller.
    pub broker: &'a BTreeMap<String, String>,
    /// Cluster-wide defaults.
    pub every_broker: &'a BTreeMap<String, String>,
}
