//! The node components that request handlers use.
//!
//! [`crate::node`] builds all of them before any listener opens. Each handler declares the components that it uses;
//! lower-level crates do not depend on this type.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use ottla_codec::Str;
use ottla_config::Lookup;
use ottla_coordinator_service::Coordinators;
use ottla_log::ReadBuffers;
use ottla_metadata::ClusterImage;
use ottla_metadata_service::quorum::balancer::BalancerHandle;
use ottla_metadata_service::quorum::{ControllerHandle, QuorumHandle};
use ottla_mirroring::Mirroring;
use ottla_net::{LimitsHandle, WorkerShards};
use ottla_node_context::{ControllerView, Forwarder, NodeContext};
use ottla_partitions::{PageCacheLoader, ReplicaManager};
use ottla_registry_service::SchemaRegistry;
use ottla_telemetry::Telemetry;
use ottla_tiering::TieredStorage;
use ottla_types::NodeId;
use parking_lot::Mutex;

use crate::api::produce::ProduceOrder;
use crate::authentication::Authentication;
use crate::authorization::Authorization;
use crate::fetch_session::FetchSessionCache;
use crate::log_levels::LogLevels;
use crate::node::Certificates;
use crate::quotas::Quotas;
use crate::request::{Reply, RequestContext};
use crate::topic_creation::AutoTopicCreator;

/// A handle to the components of a running node. Requests clone the `Arc` around it, so each connection has its own
/// handle: a single reference count would be written by every core.
pub(crate) struct NodeParts {
    components: Arc<NodeComponents>,
    /// The Produce requests of this handle's connection that wait for schema validation.
    pub(crate) produce_order: ProduceOrder,
}

impl std::fmt::Debug for NodeParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeParts").field("node", &self.node.id()).finish_non_exhaustive()
    }
}

impl NodeParts {
    pub(crate) fn new(components: NodeComponents) -> Arc<Self> {
        Arc::new(Self { components: Arc::new(components), produce_order: ProduceOrder::default() })
    }

    pub(crate) fn for_connection(&self) -> Arc<Self> {
        Arc::new(Self {
            components: self.components.clone(),
            produce_order: ProduceOrder::default(),
        })
    }
}

impl std::ops::Deref for NodeParts {
    type Target = NodeComponents;

    fn deref(&self) -> &NodeComponents {
        &self.components
    }
}

/// The components of a running node.
pub(crate) struct NodeComponents {
    /// This node's identity, configuration and metadata image.
    pub(crate) node: Arc<NodeContext>,
    /// What this node knows about the metadata quorum, such as its leader and the committed offset.
    pub(crate) controllers: Arc<ControllerView>,
    /// A handle to the thread that runs the metadata quorum or, on a broker-only node, follows it.
    pub(crate) quorum: QuorumHandle,
    /// A handle to this node's controller, if it has the controller role.
    pub(crate) controller: Option<ControllerHandle>,
    /// Connects broker heartbeats to the automatic balancer.
    pub(crate) balancer: BalancerHandle,
    /// Sends requests to the active controller.
    pub(crate) forwarder: Forwarder,
    pub(crate) authentication: Authentication,
    pub(crate) authorization: Authorization,
    /// The listeners' certificates.
    pub(crate) certificates: ArcSwap<Certificates>,
    /// Notified after security settings are loaded, when the configured listeners may have changed.
    pub(crate) listeners_changed: tokio::sync::Notify,
    /// Creates missing topics.
    pub(crate) topic_creation: Arc<AutoTopicCreator>,
    /// Log directories and partitions.
    pub(crate) replicas: Arc<ReplicaManager>,
    /// Set on a broker that has tiered storage enabled.
    pub(crate) tiering: Option<TieredStorage>,
    pub(crate) schemas: SchemaRegistry,
    pub(crate) mirroring: Arc<Mirroring>,
    /// The group, transaction and share coordinators.
    pub(crate) coordinators: Arc<Coordinators>,
    /// Buffers for small fetch reads.
    pub(crate) read_buffers: WorkerShards<Arc<ReadBuffers>>,
    /// Fetch reads that are waiting for the disk.
    pub(crate) disk_reads: PageCacheLoader,
    pub(crate) sessions: Arc<FetchSessionCache>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) quotas: Arc<Quotas>,
    /// Updates the connection limits.
    pub(crate) connections: LimitsHandle,
    /// This process's log levels, if the embedding program allows changing them.
    pub(crate) log_levels: Option<Arc<dyn LogLevels>>,
    /// Resolves config provider references in dynamic configs.
    pub(crate) lookup: Arc<dyn Lookup + Send + Sync>,
    /// Listeners whose dynamic security configs could not be applied. The lock is held while security configs are read
    /// and applied, so that older configs never replace newer ones.
    pub(crate) outdated_listeners: Mutex<BTreeSet<String>>,
    /// Listeners that have started accepting connections since startup.
    pub(crate) opened_listeners: Mutex<BTreeSet<String>>,
    /// The destinations whose connections still use the static security settings, because the dynamic ones could not be
    /// applied at startup.
    pub(crate) outgoing_with_static_settings: Mutex<BTreeSet<crate::node::Destination>>,
    /// Set when the node shuts down, so that waiting fetches return the data that is available.
    pub(crate) stopping: AtomicBool,
    /// Notified when `stopping` is set.
    pub(crate) stop: tokio::sync::Notify,
}

/// A request handler: a function that takes one to four [components](FromParts), the context and the request.
///
/// `Uses` is the tuple of the components' types. It is inferred, and only keeps the implementations apart.
pub(crate) trait Handler<'a, Uses, Q, R> {
    fn call(self, parts: &'a Arc<NodeParts>, ctx: &RequestContext, request: Q) -> Reply<R>;
}

macro_rules! impl_handler {
    ($($part:ident),+) => {
        impl<'a, F, Q, R, $($part: FromParts<'a>),+> Handler<'a, ($($part,)+), Q, R> for F
        where
            F: FnOnce($($part,)+ &RequestContext, Q) -> Reply<R>,
        {
            fn call(self, parts: &'a Arc<NodeParts>, ctx: &RequestContext, request: Q) -> Reply<R> {
                self($($part::from_parts(parts),)+ ctx, request)
            }
        }
    };
}

impl_handler!(A);
impl_handler!(A, B);
impl_handler!(A, B, C);
impl_handler!(A, B, C, D);

/// Extracts a component that a handler uses, or all of them. The type of the handler's parameter selects it.
pub(crate) trait FromParts<'a> {
    fn from_parts(parts: &'a Arc<NodeParts>) -> Self;
}

macro_rules! uses {
    ($($part:ty: |$parts:ident| $get:expr,)*) => {$(
        impl<'a> FromParts<'a> for $part {
            fn from_parts($parts: &'a Arc<NodeParts>) -> Self {
                $get
            }
        }
    )*};
}

uses! {
    (): |_parts| (),
    &'a Arc<NodeParts>: |parts| parts,
    &'a Arc<NodeContext>: |parts| &parts.node,
    &'a Arc<ControllerView>: |parts| &parts.controllers,
    &'a QuorumHandle: |parts| &parts.quorum,
    Option<&'a ControllerHandle>: |parts| parts.controller.as_ref(),
    &'a Forwarder: |parts| &parts.forwarder,
    &'a Arc<AutoTopicCreator>: |parts| &parts.topic_creation,
    &'a Arc<ReplicaManager>: |parts| &parts.replicas,
    &'a Arc<Coordinators>: |parts| &parts.coordinators,
    &'a SchemaRegistry: |parts| &parts.schemas,
    &'a Mirroring: |parts| &parts.mirroring,
    &'a Arc<Telemetry>: |parts| &parts.telemetry,
    &'a Arc<Quotas>: |parts| &parts.quotas,
    Option<&'a Arc<dyn LogLevels>>: |parts| parts.log_levels.as_ref(),
}

/// A node's endpoint, as reported to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerEndpoint {
    pub(crate) id: i32,
    pub(crate) host: Str,
    pub(crate) port: i32,
    pub(crate) rack: Option<Str>,
}

impl NodeParts {
    /// Wakes all waiting fetches at shutdown, and stops new ones from waiting.
    pub(crate) fn wake_fetches_for_shutdown(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.stop.notify_waiters();
        self.replicas.partitions.all().iter().for_each(|partition| partition.wake_readers());
    }

    /// Completes when the node shuts down.
    pub(crate) async fn wait_for_shutdown(&self) {
        let mut stop = std::pin::pin!(self.stop.notified());
        stop.as_mut().enable();
        if !self.stopping.load(Ordering::SeqCst) {
            stop.await;
        }
    }
}

/// The endpoints of `nodes` for the given listener name.
pub(crate) fn broker_endpoints(
    image: &ClusterImage,
    nodes: &[i32],
    listener: &str,
) -> Vec<BrokerEndpoint> {
    let mut nodes: Vec<i32> = nodes.to_vec();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
        .into_iter()
        .filter_map(|id| {
            let node = NodeId::from_wire(id)?;
            let endpoint = image.endpoint(node, listener)?;
            let rack = image.broker(node)?.rack.as_deref().map(Str::from);
            Some(BrokerEndpoint {
                id,
                host: Str::from(endpoint.host.as_str()),
                port: endpoint.port.into(),
                rack,
            })
        })
        .collect()
}
