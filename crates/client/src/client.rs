//! A client's view of a cluster: brokers, topics, leaders and coordinators.
//!
//! [`crate::connect`] connects to the brokers.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{FindCoordinatorRequest, MetadataRequest, metadata_request};
use ottla_types::{BoxFuture, ErrorCode, HostPort, NodeId, PartitionIndex};
use tokio::time::Instant;

use crate::connect::ConnectionMode;
use crate::connection::{Connection, ConnectionOptions};
use crate::error::{BrokerError, ClientError};
use crate::metadata::{ClusterMetadata, Node, TopicMetadata};
use crate::permission::{Requires as _, Resource};
use crate::retry::MissingTopic;
use crate::waits::{WaitRegistry, Waits};

/// Options of a client.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientOptions {
    /// Bootstrap addresses; one reachable address is enough.
    pub bootstrap: Vec<HostPort>,
    /// Whether the bootstrap addresses belong to controllers instead of brokers (KIP-919). If set, config and
    /// reassignment calls are sent to the controllers.
    pub controllers: bool,
    /// Options of each connection.
    pub connection: ConnectionOptions,
    /// How long a call is retried after transient errors.
    pub api_timeout: Duration,
    /// How long to keep retrying the first connection while every address refuses it, in case a node is still starting.
    /// Zero disables these retries.
    pub start_patience: Duration,
    /// Age at which a topic's metadata is refreshed, to discover new partitions (`metadata.max.age.ms`).
    pub metadata_max_age: Duration,
}

impl ClientOptions {
    /// Options with Kafka's defaults.
    pub fn new(bootstrap: Vec<HostPort>) -> Self {
        let connection = ConnectionOptions::default();
        let api_timeout = Duration::from_secs(60);
        Self {
            bootstrap,
            controllers: false,
            connection,
            api_timeout,
            start_patience: Duration::ZERO,
            metadata_max_age: Duration::from_secs(300),
        }
    }
}

/// A Kafka client for one cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<ClientInner>,
}

#[derive(Debug)]
struct ClientInner {
    options: ClientOptions,
    wait_registry: WaitRegistry,
    state: Mutex<ClusterCache>,
}

/// Cached cluster metadata and connections.
#[derive(Debug, Default)]
pub(crate) struct ClusterCache {
    /// Whether any connection has succeeded.
    pub(crate) has_connected: bool,
    /// The connection for requests that any broker can handle.
    pub(crate) bootstrap: Option<Connection>,
    /// The address from which the client has last switched `bootstrap` to another broker.
    pub(crate) avoided_address: Option<HostPort>,
    pub(crate) nodes: HashMap<NodeId, Connection>,
    /// Addresses that the brokers advertise.
    pub(crate) addresses: BTreeMap<NodeId, HostPort>,
    /// Whether the client has ever connected to a broker at its advertised address.
    pub(crate) has_reached_advertised: bool,
    pub(crate) topics: HashMap<String, CachedTopic>,
}

#[derive(Clone, Debug)]
pub(crate) struct CachedTopic {
    topic: Arc<TopicMetadata>,
    fetched_at: Instant,
}

impl Client {
    /// Creates a client that connects on first use.
    pub fn new(options: ClientOptions) -> Self {
        Self {
            inner: Arc::new(ClientInner {
                options,
                wait_registry: WaitRegistry::default(),
                state: Mutex::default(),
            }),
        }
    }

    /// The client's options.
    pub fn options(&self) -> &ClientOptions {
        &self.inner.options
    }

    /// Returns a handle that reports slow operations, so that an application can show them to its user. The handle does
    /// not keep the client alive.
    pub fn waits(&self) -> Waits {
        self.inner.wait_registry.waits()
    }

    /// Fetches metadata for the brokers and the given topics; `None` means all topics.
    ///
    /// # Errors
    /// Fails if no broker responds. Per-topic errors are part of the result.
    pub async fn metadata(
        &self,
        topics: Option<&[&str]>,
        create_missing: bool,
    ) -> Result<ClusterMetadata, ClientError> {
        self.fetch_metadata(topics, create_missing).await
    }

    fn fetch_metadata<'a>(
        &'a self,
        topics: Option<&'a [&'a str]>,
        create_missing: bool,
    ) -> BoxFuture<'a, Result<ClusterMetadata, ClientError>> {
        Box::pin(async move {
            let topic = |name: &&str| metadata_request::MetadataRequestTopic {
                name: Some(Str::from(*name)),
                ..Default::default()
            };
            let request = MetadataRequest {
                topics: topics.map(|names| names.iter().map(topic).collect()),
                allow_auto_topic_creation: create_missing,
                ..MetadataRequest::default()
            };

            let response = self.send_to_any_broker(&request).await?;
            BrokerError::check(response.error_code, None, || "metadata".to_owned())?;

            let metadata = ClusterMetadata::from_wire(response, create_missing);
            if !metadata.brokers.is_empty() {
                // A broker that is missing from the response is gone and must no longer be contacted.
                self.state().addresses.retain(|id, _| metadata.broker(*id).is_some());
            }
            self.cache_addresses(&metadata.brokers);

            let fetched_at = Instant::now();
            let mut state = self.state();
            for topic in &metadata.topics {
                let cached = CachedTopic { topic: Arc::new(topic.clone()), fetched_at };
                state.topics.insert(topic.name.clone(), cached);
            }
            drop(state);

            Ok(metadata)
        })
    }

    pub(crate) fn cache_addresses(&self, nodes: &[Node]) {
        let mut state = self.state();
        for node in nodes {
            let address = node.address.clone();
            if state.addresses.insert(node.id, address.clone()).is_some_and(|old| old != address) {
                state.nodes.remove(&node.id);
            }
        }
    }

    /// Returns a topic's metadata, from the cache unless it is older than [`ClientOptions::metadata_max_age`]. With
    /// `create`, a missing topic is auto-created if the broker allows it, and the call waits for it.
    ///
    /// # Errors
    /// Fails if the topic does not exist or the client is not authorized to describe it.
    pub async fn topic(&self, name: &str, create: bool) -> Result<TopicMetadata, ClientError> {
        self.topic_metadata_arc(name, create).await.map(Arc::unwrap_or_clone)
    }

    /// Like [`Self::topic`], without cloning the metadata.
    pub(crate) async fn topic_metadata_arc(
        &self,
        name: &str,
        create: bool,
    ) -> Result<Arc<TopicMetadata>, ClientError> {
        let Some((cached, is_expired)) = self.cached_topic(name) else {
            return self.refreshed_topic(name, create).await.map(Arc::new);
        };
        if is_expired {
            // If the refresh fails, use the cached metadata; the next request shows whether it is still valid.
            let refreshed = self.metadata(Some(&[name]), false).await;
            let newer = refreshed.ok().and_then(|_| self.cached_topic(name));
            return Ok(newer.map_or(cached, |(newer, _)| newer));
        }
        Ok(cached)
    }

    /// Returns a topic's cached metadata, and whether it has expired. A caller that gets `true` must refresh the
    /// metadata: this call resets the entry's age, so other callers get `false`.
    pub(crate) fn cached_topic(&self, name: &str) -> Option<(Arc<TopicMetadata>, bool)> {
        let mut state = self.state();
        let cached = state.topics.get_mut(name).filter(|cached| cached.topic.error.is_none())?;
        let now = Instant::now();
        let is_expired = self.inner.options.metadata_max_age <= now - cached.fetched_at;
        if is_expired {
            cached.fetched_at = now;
        }
        Some((Arc::clone(&cached.topic), is_expired))
    }

    /// Like [`Self::topic`], but always fetches the metadata.
    ///
    /// # Errors
    /// See [`Self::topic`].
    pub async fn refreshed_topic(
        &self,
        name: &str,
        create: bool,
    ) -> Result<TopicMetadata, ClientError> {
        self.fetch_topic(name, create).await
    }

    fn fetch_topic<'a>(
        &'a self,
        name: &'a str,
        create: bool,
    ) -> BoxFuture<'a, Result<TopicMetadata, ClientError>> {
        Box::pin(async move {
            let attempt = || async {
                let metadata = self.metadata(Some(&[name]), create).await?;
                let found = metadata.topics.into_iter().find(|topic| topic.name == name);
                let topic = found.ok_or_else(|| unknown_topic_error(name))?;
                match topic.error {
                    Some(error) => Err(error.into()),
                    None => Ok(topic),
                }
            };
            // Retry UNKNOWN_TOPIC_OR_PARTITION only if this call asked the broker to create the topic.
            let missing_topic = if create { MissingTopic::Retry } else { MissingTopic::Fail };
            self.retry(&format!("waiting for topic {name}"), missing_topic, attempt).await
        })
    }

    /// Returns a connection to the leader of a partition.
    ///
    /// # Errors
    /// Fails if the partition does not exist or has no leader.
    pub async fn connect_to_leader(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<Connection, ClientError> {
        let id = self.leader_id(topic, partition).await?;
        self.connect_to_broker(id).await
    }

    /// Returns the leader of a partition.
    ///
    /// # Errors
    /// Fails if the partition does not exist or has no leader.
    pub async fn leader_id(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<NodeId, ClientError> {
        let cached = self.topic_metadata_arc(topic, false).await?;
        let what = || format!("{topic}-{partition}");
        let found = cached.partition(partition).ok_or_else(|| BrokerError {
            what: what(),
            code: ErrorCode::UnknownTopicOrPartition,
            message: Some(partition_range_message(topic, cached.partitions.len())),
        })?;
        let no_leader = || {
            // There is no leader during an election; the next attempt must fetch new metadata.
            self.forget_topic(topic);
            BrokerError { what: what(), code: ErrorCode::LeaderNotAvailable, message: None }
        };
        Ok(found.leader.ok_or_else(no_leader)?)
    }

    /// Invalidates a topic's cached metadata; call it when a leader rejects a request or does not respond. The next
    /// refresh uses another broker, because the current one may be cut off from the cluster and have stale metadata.
    pub fn forget_topic(&self, name: &str) {
        let removed = self.state().topics.remove(name);
        if removed.is_some() {
            self.switch_broker();
        }
    }

    /// The advertised addresses of the brokers that the client knows.
    pub fn broker_addresses(&self) -> Vec<HostPort> {
        self.state().addresses.values().cloned().collect()
    }

    /// Frees the cached metadata of all topics. Connections stay open.
    pub fn forget_topics(&self) {
        drop(std::mem::take(&mut self.state().topics));
    }

    /// Makes [`Self::connect_to_any_broker`] connect to a different broker next time, if more than one address is
    /// known.
    pub(crate) fn switch_broker(&self) {
        let mut state = self.state();
        let has_others = self.inner.options.bootstrap.len().max(state.addresses.len()) > 1;

        if has_others && let Some(connection) = state.bootstrap.take() {
            state.avoided_address = Some(connection.address().clone());
        }
    }

    /// Returns a connection to the coordinator of a group.
    ///
    /// # Errors
    /// Fails if the coordinator is not found before the timeout.
    pub async fn connect_to_coordinator(&self, group: &str) -> Result<Connection, ClientError> {
        Ok(self
            .find_and_connect_to_coordinator(CoordinatorType::Group, group, ConnectionMode::Shared)
            .await?
            .1)
    }

    /// Finds the group or transaction coordinator for `key`; returns its node id and a connection to it.
    pub(crate) fn find_and_connect_to_coordinator<'a>(
        &'a self,
        coordinator_type: CoordinatorType,
        key: &'a str,
        mode: ConnectionMode,
    ) -> BoxFuture<'a, Result<(NodeId, Connection), ClientError>> {
        Box::pin(async move {
            let what = || format!("coordinator of {} {key}", coordinator_type.name());
            // The permission to name if the lookup is denied. A dedicated connection is for a member or a producer,
            // which needs Read or Write anyway, and both imply the Describe that the lookup needs.
            let operation = match (mode, coordinator_type) {
                (ConnectionMode::Shared, _) => Operation::Describe,
                (ConnectionMode::Dedicated, CoordinatorType::Group) => Operation::Read,
                (ConnectionMode::Dedicated, CoordinatorType::Transaction) => Operation::Write,
            };

            let find = || async {
                let connection = self.connect_to_any_broker().await?;

                let key_type = coordinator_type as i8;
                let mut request = FindCoordinatorRequest { key_type, ..Default::default() };
                // Several keys per request are supported since version 4 (KIP-699).
                let is_batched = connection.version_of::<FindCoordinatorRequest>(i16::MAX)? >= 4;
                if is_batched {
                    request.coordinator_keys = vec![Str::from(key)];
                } else {
                    request.key = Str::from(key);
                }

                let response = connection.send(&request).await?;
                let (error_code, message, node) = match response.coordinators.first() {
                    Some(found) => (found.error_code, &found.error_message, found.node_id),
                    // Before version 4, the result is at the top level of the response.
                    None => (response.error_code, &response.error_message, response.node_id),
                };
                BrokerError::check(error_code, message.as_deref(), what)
                    .requires(operation, coordinator_type.resource(key))?;

                let unavailable = || BrokerError {
                    what: what(),
                    code: ErrorCode::CoordinatorNotAvailable,
                    message: None,
                };
                let id = NodeId::from_wire(node).ok_or_else(unavailable)?;
                match self.connect_to_node(id, mode).await {
                    // The coordinator has gone down since the lookup; another broker will take over.
                    Err(error) if error.code() == Some(ErrorCode::BrokerNotAvailable) => {
                        Err(unavailable().into())
                    }
                    Err(error) => Err(error),
                    Ok(coordinator) => Ok((id, coordinator)),
                }
            };

            self.retry(&format!("finding the {}", what()), MissingTopic::Retry, find).await
        })
    }

    pub(crate) fn wait_registry(&self) -> &WaitRegistry {
        &self.inner.wait_registry
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ClusterCache> {
        // Entries are replaced in a single assignment, so the state is valid even after a panic.
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The coordinator type; the discriminants are Kafka's FindCoordinator key types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub(crate) enum CoordinatorType {
    Group = 0,
    Transaction = 1,
}

impl CoordinatorType {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::Transaction => "transactional id",
        }
    }

    pub(crate) const fn resource(self, key: &str) -> Resource<'_> {
        match self {
            Self::Group => Resource::Group(key),
            Self::Transaction => Resource::TransactionalId(key),
        }
    }
}

/// Returns an error message that states a topic's valid partition indexes.
pub(crate) fn partition_range_message(topic: &str, partitions: usize) -> String {
    match partitions {
        1 => format!("topic {topic} has only partition 0"),
        count => format!("topic {topic} has {count} partitions, numbered from 0"),
    }
}

fn unknown_topic_error(topic: &str) -> BrokerError {
    let code = ErrorCode::UnknownTopicOrPartition;
    BrokerError { what: format!("topic {topic}"), code, message: None }
}
