//! The active controller: accepts requests, proposes records and returns responses.
//!
//! [`Controller`] is a pure state machine. It works on an image that includes uncommitted changes, returns all new
//! records as one batch, and releases a response once the quorum has committed the records it depends on. When it loses
//! leadership, uncommitted changes are dropped. The caller supplies the time, a random seed and commits; the controller
//! does no I/O and is independent of the wire format.

mod acls;
mod broker_modes;
mod brokers;
mod configs;
mod core;
mod crash_detector;
mod dispatch;
mod election_hints;
mod features;
mod mirror_topics;
mod mirrors;
mod offline_elrs;
mod op;
mod partition_change;
mod partitions;
mod placement;
mod quotas;
mod reassign;
mod recovery;
mod request;
mod rng;
mod schemas_topic;
mod scram;
mod session;
mod snapshots;
mod tokens;
mod topics;

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_types::NodeId;

pub use self::core::{Activation, Controller, Output, Proposal, Stats};
pub use broker_modes::{BrokerMode, format_broker_ids, parse_broker_ids};
pub use crash_detector::{BrokerProbe, CrashEvent, HEARTBEAT_LEASE, ProbeOutcome};
pub use placement::propose_replicas;
pub use quotas::Allowance;
pub use recovery::{LogCondition, ReplicaLog};
pub use request::{
    AlterConfigs, AlterPartition, AlterQuotas, AlterReassignments, AlteredPartition, ApiError,
    AssignReplicasToDirs, ConfigOp, ConfigRules, ConfigSource, CreatePartitions, CreateTopics,
    CreatedTopic, DeletedTopic, EffectiveConfig, ElectLeaders, Heartbeat, HeartbeatReply,
    IsrChange, MorePartitions, NameValues, NewTopic, NewTopicInfo, Outcome, QuotaChange,
    Reassignment, RegisterBroker, RegisterController, ReplaceConfigs, Request, Response, Token,
    TopicLayers, TopicSelector, TopicTargets, UpdateFeatures,
};
pub use scram::{AlterScram, ScramUpsertion};
pub use snapshots::{ByteCount, SnapshotTrigger};
pub use tokens::{ChangeToken, CreateToken, CreatedToken, TokenRules};

use crate::features::{VersionRange, supported_features};

/// Seed for a controller's random number generator. It must come from the system's random source, because topic ids
/// must be unique.
pub type Seed = [u64; 4];

/// Controller configuration.
#[derive(Clone, Debug)]
pub struct ControllerConfig {
    /// The controller's node id.
    pub node_id: NodeId,
    /// The cluster id that brokers must send.
    pub cluster_id: String,
    /// `broker.session.timeout.ms`: a broker is fenced after this long without a heartbeat.
    pub session_timeout: Duration,
    /// `metadata.max.idle.interval.ms`: interval between no-op records while the log is idle; `None` disables them.
    pub idle_interval: Option<Duration>,
    /// `leader.imbalance.check.interval.seconds`, if `auto.leader.rebalance.enable` is on.
    pub balance_interval: Option<Duration>,
    /// `unclean.leader.election.interval.ms`.
    pub unclean_interval: Duration,
    /// `num.partitions`.
    pub default_partitions: u32,
    /// `default.replication.factor`.
    pub default_replication_factor: i16,
    /// `delete.topic.enable`.
    pub delete_topics_enabled: bool,
    /// Delegation token settings; `None` if `delegation.token.secret.key` is not set.
    pub tokens: Option<TokenRules>,
    /// Features that this controller supports.
    pub features: BTreeMap<String, VersionRange>,
    /// Seed for topic ids and replica placement.
    pub seed: Seed,
}

impl ControllerConfig {
    /// Kafka's defaults for a node of this cluster.
    pub fn new(node_id: NodeId, cluster_id: impl Into<String>, seed: Seed) -> Self {
        Self {
            node_id,
            cluster_id: cluster_id.into(),
            session_timeout: Duration::from_millis(9_000),
            idle_interval: Some(Duration::from_millis(500)),
            balance_interval: Some(Duration::from_secs(300)),
            unclean_interval: Duration::from_secs(300),
            default_partitions: 1,
            default_replication_factor: 1,
            delete_topics_enabled: true,
            tokens: None,
            features: supported_features(),
            seed,
        }
    }
    fn token_check_interval(&self) -> Option<Duration> {
        self.tokens.as_ref().map(|tokens| tokens.check_interval)
    }
}
