//! Admin calls for the cluster: brokers, metadata quorum, features, log directories.

use std::collections::BTreeMap;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{
    AddRaftVoterRequest, ApiKey, DescribeClusterRequest, DescribeLogDirsRequest,
    DescribeQuorumRequest, RemoveRaftVoterRequest, UnregisterBrokerRequest,
    UnregisterControllerRequest, UpdateFeaturesRequest, UpdateFeaturesResponse,
    add_raft_voter_request, describe_log_dirs_response, describe_quorum_request,
    describe_quorum_response, update_features_request,
};
use ottla_types::{
    ErrorCode, HostPort, LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, Uuid,
};

use super::topics::missing_from_response;
use super::{Admin, pick_error};
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError, via_controller};
use crate::metadata::Node;
use crate::permission::{Requires as _, Resource};

/// The result of describing a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterDescription {
    /// The cluster id.
    pub id: String,
    /// The node to send controller requests to: a broker that forwards them, or the active controller.
    pub controller: Option<NodeId>,
    /// The brokers, sorted by id. [`Admin::describe_controllers`] lists the controllers here instead.
    pub brokers: Vec<Node>,
}

/// The metadata quorum.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct QuorumDescription {
    /// Node id of the leader.
    pub leader: Option<NodeId>,
    /// The current leader epoch.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Records before this offset are committed.
    pub high_watermark: Option<Offset>,
    /// Controllers that are voters.
    pub voters: Vec<QuorumReplica>,
    /// Nodes that follow the leader without being voters.
    pub observers: Vec<QuorumReplica>,
    /// Controller endpoints, as node id, listener name and address.
    pub endpoints: Vec<(NodeId, String, HostPort)>,
}

/// A replica of the metadata log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuorumReplica {
    /// The node id.
    pub id: NodeId,
    /// The id of the replica's metadata log directory.
    pub directory: Uuid,
    /// The log end offset.
    pub log_end: Option<Offset>,
    /// Time of the replica's last fetch.
    pub last_fetch: Option<Timestamp>,
    /// When the replica was last caught up with the leader.
    pub last_caught_up: Option<Timestamp>,
}

/// A cluster feature (KIP-584).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Feature {
    /// The feature name, such as `metadata.version`.
    pub name: String,
    /// Lowest and highest level that the broker supports.
    pub supported: Option<(i16, i16)>,
    /// The cluster-wide finalized level.
    pub finalized: Option<i16>,
}

/// The direction in which a feature level may change (KIP-584).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeatureUpgrade {
    /// Only a higher level.
    Upgrade,
    /// A lower level, if no metadata is lost.
    SafeDowngrade,
    /// A lower level, even if metadata is lost.
    UnsafeDowngrade,
}

/// A log directory of a broker.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogDir {
    /// The directory path.
    pub path: String,
    /// The error, if the directory is unusable.
    pub error: Option<BrokerError>,
    /// Size of the file system, in bytes.
    pub total_bytes: Option<u64>,
    /// Free space on the file system, in bytes.
    pub usable_bytes: Option<u64>,
    /// Whether the directory gets no new replicas (`cordoned.log.dirs`).
    pub is_cordoned: bool,
    /// The replicas in this directory.
    pub replicas: Vec<LogDirReplica>,
}

/// A replica in a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogDirReplica {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: PartitionIndex,
    /// Total size of the log segments, in bytes.
    pub size_bytes: u64,
    /// The number of offsets by which the replica lags.
    pub offset_lag: u64,
    /// Whether this is a future replica, which is being moved into this directory.
    pub is_future: bool,
}

impl Admin {
    /// Describes the cluster, including fenced brokers if the broker can report them.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, ClientError> {
        self.describe_endpoints(BROKER_ENDPOINTS).await
    }

    /// Describes the controllers instead of the brokers; the bootstrap addresses must be controller addresses
    /// (KIP-919).
    ///
    /// # Errors
    /// Fails if no controller responds or the request is rejected. A broker rejects it with
    /// [`MismatchedEndpointType`](ottla_types::ErrorCode::MismatchedEndpointType).
    pub async fn describe_controllers(&self) -> Result<ClusterDescription, ClientError> {
        self.describe_endpoints(CONTROLLER_ENDPOINTS).await
    }

    async fn describe_endpoints(
        &self,
        endpoint_type: i8,
    ) -> Result<ClusterDescription, ClientError> {
        let attempt = || async {
            let connection = self.client.connect_to_any_broker().await?;
            let version = connection.version_of::<DescribeClusterRequest>(i16::MAX)?;
            let request = DescribeClusterRequest {
                include_fenced_brokers: version >= 2,
                endpoint_type,
                ..DescribeClusterRequest::default()
            };
            connection.send(&request).await
        };

        let (response, _) = self
            .retry_idempotent("describing the cluster", attempt, |response| response.error_code)
            .await?;
        let message = response.error_message.as_deref();
        BrokerError::check(response.error_code, message, || "cluster".to_owned())
            .requires(Operation::Alter, Resource::Cluster)?;

        let mut brokers: Vec<_> = response
            .brokers
            .iter()
            .filter_map(|broker| {
                let id = NodeId::from_wire(broker.broker_id)?;
                let node = Node::from_wire(id, &broker.host, broker.port, broker.rack.as_ref())?;
                Some(Node { fenced: broker.is_fenced, ..node })
            })
            .collect();
        brokers.sort_by_key(|node| node.id);
        if endpoint_type == CONTROLLER_ENDPOINTS {
            self.client.cache_addresses(&brokers);
        }

        Ok(ClusterDescription {
            id: response.cluster_id.as_str().to_owned(),
            controller: NodeId::from_wire(response.controller_id),
            brokers,
        })
    }

    /// Describes the metadata quorum.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn describe_quorum(&self) -> Result<QuorumDescription, ClientError> {
        let request = DescribeQuorumRequest {
            topics: vec![describe_quorum_request::TopicData {
                topic_name: Str::from_static("__cluster_metadata"),
                partitions: vec![describe_quorum_request::PartitionData { partition_index: 0 }],
            }],
        };

        let attempt = || async { self.quorum_connection().await?.send(&request).await };
        let (response, _) = self
            .retry_idempotent(
                &via_controller("describing the metadata quorum"),
                attempt,
                |response| response.error_code,
            )
            .await?;
        let what = || "metadata quorum".to_owned();
        BrokerError::check(response.error_code, response.error_message.as_deref(), what)
            .requires(Operation::Describe, Resource::Cluster)?;

        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let partition = partitions.next().ok_or_else(|| missing_from_response(what()))?;
        let message = if partition.error_code == ErrorCode::NotLeaderOrFollower.code() {
            // The error code's own message is about topic partitions.
            Some("this node is not the active controller, and the quorum may have no leader")
        } else {
            partition.error_message.as_deref()
        };
        BrokerError::check(partition.error_code, message, what)
            .requires(Operation::Describe, Resource::Cluster)?;

        let endpoints = response.nodes.iter().flat_map(|node| {
            node.listeners.iter().filter_map(|listener| {
                let address = HostPort::new(listener.host.as_str(), listener.port);
                Some((NodeId::from_wire(node.node_id)?, listener.name.as_str().to_owned(), address))
            })
        });
        Ok(QuorumDescription {
            leader: NodeId::from_wire(partition.leader_id),
            leader_epoch: LeaderEpoch::from_wire(partition.leader_epoch),
            high_watermark: Offset::from_wire(partition.high_watermark),
            voters: partition.current_voters.iter().filter_map(replica_from_wire).collect(),
            observers: partition.observers.iter().filter_map(replica_from_wire).collect(),
            endpoints: endpoints.collect(),
        })
    }

    /// Adds an observer controller to the voter set. `directory` is the id of its metadata log directory, and
    /// `endpoints` are its controller listeners.
    ///
    /// # Errors
    /// Fails if no node responds or the leader rejects the request.
    pub async fn add_voter(
        &self,
        voter: NodeId,
        directory: Uuid,
        endpoints: &[(String, HostPort)],
    ) -> Result<(), ClientError> {
        let listener = |(name, address): &(String, HostPort)| add_raft_voter_request::Listener {
            name: Str::from(name.as_str()),
            host: Str::from(address.host.as_str()),
            port: address.port,
        };
        let request = AddRaftVoterRequest {
            cluster_id: None,
            timeout_ms: self.timeout_ms(),
            voter_id: voter.to_wire(),
            voter_directory_id: directory,
            listeners: endpoints.iter().map(listener).collect(),
            ..Default::default()
        };

        let attempt = || async { self.quorum_connection().await?.send(&request).await };
        let (response, maybe_applied) = self
            .retry_idempotent(&via_controller("adding a voter"), attempt, |response| {
                response.error_code
            })
            .await?;

        if maybe_applied && response.error_code == ErrorCode::DuplicateVoter.code() {
            return Ok(());
        }
        let message = response.error_message.as_deref();
        Ok(BrokerError::check(response.error_code, message, || format!("controller {voter}"))
            .requires(Operation::Alter, Resource::Cluster)?)
    }

    /// Removes a voter from the quorum.
    ///
    /// # Errors
    /// Fails if no node responds or the leader rejects the request.
    pub async fn remove_voter(&self, voter: NodeId, directory: Uuid) -> Result<(), ClientError> {
        let request = RemoveRaftVoterRequest {
            cluster_id: None,
            voter_id: voter.to_wire(),
            voter_directory_id: directory,
        };
        let attempt = || async { self.quorum_connection().await?.send(&request).await };
        let (response, maybe_applied) = self
            .retry_idempotent(&via_controller("removing a voter"), attempt, |response| {
                response.error_code
            })
            .await?;
        if maybe_applied && response.error_code == ErrorCode::VoterNotFound.code() {
            return Ok(());
        }
        let message = response.error_message.as_deref();
        Ok(BrokerError::check(response.error_code, message, || format!("controller {voter}"))
            .requires(Operation::Alter, Resource::Cluster)?)
    }

    /// Connects to any broker, which forwards quorum requests. If the bootstrap node is a controller (it does not
    /// support Metadata), connects to the active controller instead.
    async fn quorum_connection(&self) -> Result<Connection, ClientError> {
        let bootstrap = self.client.connect_to_any_broker().await?;
        if bootstrap.supported_version_range(ApiKey::Metadata).is_some() {
            return Ok(bootstrap);
        }
        match self.describe_controllers().await?.controller {
            Some(active) => self.client.connect_to_broker(active).await,
            None => Ok(bootstrap),
        }
    }

    /// Returns the finalized and supported feature levels, sorted by name. The levels are those that the bootstrap
    /// broker reported when its connection was opened.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn describe_features(&self) -> Result<Vec<Feature>, ClientError> {
        let connection = self.client.connect_to_any_broker().await?;
        let api_versions = connection.api_versions();
        let mut features: BTreeMap<&str, Feature> = BTreeMap::new();
        let empty =
            |name: &str| Feature { name: name.to_owned(), supported: None, finalized: None };
        for feature in &api_versions.supported_features {
            let entry = features.entry(&feature.name).or_insert_with(|| empty(&feature.name));
            entry.supported = Some((feature.min_version, feature.max_version));
        }
        for feature in &api_versions.finalized_features {
            let entry = features.entry(&feature.name).or_insert_with(|| empty(&feature.name));
            entry.finalized = Some(feature.max_version_level);
        }
        Ok(features.into_values().collect())
    }

    /// Updates feature levels, or only validates the updates.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn update_features(
        &self,
        levels: &[(&str, i16)],
        upgrade: FeatureUpgrade,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let update = |(name, level): &(&str, i16)| update_features_request::FeatureUpdateKey {
            feature: Str::from(*name),
            max_version_level: *level,
            upgrade_type: match upgrade {
                FeatureUpgrade::Upgrade => 1,
                FeatureUpgrade::SafeDowngrade => 2,
                FeatureUpgrade::UnsafeDowngrade => 3,
            },
            ..Default::default()
        };
        let request = UpdateFeaturesRequest {
            timeout_ms: self.timeout_ms(),
            feature_updates: levels.iter().map(update).collect(),
            validate_only,
        };

        let code = |response: &UpdateFeaturesResponse| {
            let results = response.results.iter().map(|result| result.error_code);
            pick_error([response.error_code].into_iter().chain(results))
        };
        let (response, _) =
            self.send_to_any_broker(&via_controller("updating features"), &request, code).await?;

        for result in &response.results {
            let what = || format!("feature {}", result.feature);
            BrokerError::check(result.error_code, result.error_message.as_deref(), what)
                .requires(Operation::Alter, Resource::Cluster)?;
        }
        let message = response.error_message.as_deref();
        Ok(BrokerError::check(response.error_code, message, || "features".to_owned())
            .requires(Operation::Alter, Resource::Cluster)?)
    }

    /// Unregisters a stopped broker from the cluster.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn unregister_broker(&self, broker: NodeId) -> Result<(), ClientError> {
        let request = UnregisterBrokerRequest { broker_id: broker.to_wire() };
        let (response, maybe_applied) = self
            .send_to_any_broker(&via_controller("unregistering a broker"), &request, |response| {
                response.error_code
            })
            .await?;
        if maybe_applied && response.error_code == ErrorCode::BrokerIdNotRegistered.code() {
            return Ok(());
        }
        let message = response.error_message.as_deref();
        Ok(BrokerError::check(response.error_code, message, || format!("broker {broker}"))
            .requires(Operation::Alter, Resource::Cluster)?)
    }

    /// Unregisters a stopped controller (KIP-1312). This requires `metadata.version` 4.4-IV2.
    ///
    /// # Errors
    /// Fails if no broker responds or the request is rejected.
    pub async fn unregister_controller(&self, id: NodeId) -> Result<(), ClientError> {
        let request = UnregisterControllerRequest { controller_id: id.to_wire() };
        let (response, maybe_applied) = self
            .send_to_any_broker(&via_controller("unregistering a controller"), &request, |it| {
                it.error_code
            })
            .await?;
        if maybe_applied && response.error_code == ErrorCode::ControllerIdNotRegistered.code() {
            return Ok(());
        }
        let message = response.error_message.as_deref();
        Ok(BrokerError::check(response.error_code, message, || format!("controller {id}"))
            .requires(Operation::Alter, Resource::Cluster)?)
    }

    /// Describes the log directories of a broker.
    ///
    /// # Errors
    /// Fails if the broker does not respond or rejects the request.
    pub async fn describe_log_dirs(&self, broker: NodeId) -> Result<Vec<LogDir>, ClientError> {
        let request = DescribeLogDirsRequest { topics: None };
        let attempt =
            || async { self.client.connect_to_broker(broker).await?.send(&request).await };
        let (response, _) = self
            .retry_idempotent("describing log directories", attempt, |response| response.error_code)
            .await?;
        let what = || format!("log directories of broker {broker}");
        BrokerError::check(response.error_code, None, what)
            .requires(Operation::Describe, Resource::Cluster)?;
        Ok(response.results.iter().map(log_dir_from_wire).collect())
    }
}

/// The values of `endpoint_type` in a DescribeCluster request.
const BROKER_ENDPOINTS: i8 = 1;
const CONTROLLER_ENDPOINTS: i8 = 2;

fn replica_from_wire(state: &describe_quorum_response::ReplicaState) -> Option<QuorumReplica> {
    let time = |millis: i64| (millis >= 0).then_some(Timestamp(millis));
    Some(QuorumReplica {
        id: NodeId::from_wire(state.replica_id)?,
        directory: state.replica_directory_id,
        log_end: Offset::from_wire(state.log_end_offset),
        last_fetch: time(state.last_fetch_timestamp),
        last_caught_up: time(state.last_caught_up_timestamp),
    })
}

fn log_dir_from_wire(dir: &describe_log_dirs_response::DescribeLogDirsResult) -> LogDir {
    let path = dir.log_dir.as_str().to_owned();
    let replicas = dir.topics.iter().flat_map(|topic| {
        topic.partitions.iter().filter_map(|partition| {
            Some(LogDirReplica {
                topic: topic.name.as_str().to_owned(),
                partition: PartitionIndex::from_wire(partition.partition_index)?,
                size_bytes: u64::try_from(partition.partition_size).unwrap_or(0),
                offset_lag: u64::try_from(partition.offset_lag).unwrap_or(0),
                is_future: partition.is_future_key,
            })
        })
    });
    LogDir {
        error: BrokerError::check(dir.error_code, None, || format!("log directory {path}")).err(),
        total_bytes: u64::try_from(dir.total_bytes).ok(),
        usable_bytes: u64::try_from(dir.usable_bytes).ok(),
        is_cordoned: dir.is_cordoned,
        replicas: replicas.collect(),
        path,
    }
}
