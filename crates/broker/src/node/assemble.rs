//! Builds a node's components in dependency order.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_config::{BrokerConfig, Lookup};
use ottla_coordinator_service::Coordinators;
use ottla_log::ReadBuffers;
use ottla_metadata_service::controller_registration;
use ottla_metadata_service::lifecycle::{self, AdvertisedListener, Lifecycle};
use ottla_metadata_service::publisher::Publisher;
use ottla_metadata_service::quorum::{
    MembershipArgs, QuorumHandle, QuorumThread, spawn_membership_task,
};
use ottla_mirroring::Mirroring;
use ottla_net::{BoundListener, LimitsHandle, WorkerShards};
use ottla_node_context::{ControllerView, Forwarder, NodeContext};
use ottla_partitions::{ConfiguredDirectory, HostInfo, ReplicaManager};
use ottla_registry_service::SchemaRegistry;
use ottla_telemetry::{RequestStats, Telemetry};
use ottla_tiering::{RemoteStore, TieredStorage};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::listeners::{
    addresses, connection_limits, local_controller_address, request_memory, with_bound_ports,
};
use super::metadata::{OpenedMetadata, start_quorum};
use super::runtimes::ControlPlane;
use super::{Certificates, StartError};
use crate::authentication::Authentication;
use crate::authorization::Authorization;
use crate::fetch_session::FetchSessionCache;
use crate::log_levels::LogLevels;
use crate::parts::{NodeComponents, NodeParts};
use crate::quotas::Quotas;
use crate::server_metrics::ServerMetricsSource;
use crate::storage::StorageError;
use crate::topic_creation::AutoTopicCreator;

// Maximum number of 32 KiB read buffers for fetch responses, for every two worker threads. A response holds its buffer
// until it is sent; when all buffers are in use, records are sent directly from the segment files.
const READ_BUFFERS: usize = 64;

/// Minimum age or idle time before a fetch session may be evicted. It matches Kafka's
/// `min.incremental.fetch.session.eviction.ms`, which is not configurable.
const SESSION_EVICTION: Duration = Duration::from_secs(120);

/// The inputs for assembling a node.
pub(super) struct AssemblyInputs<'a> {
    pub(super) node: Arc<NodeContext>,
    pub(super) control_plane: &'a ControlPlane,
    pub(super) listeners: &'a [BoundListener],
    pub(super) directories: Vec<ConfiguredDirectory>,
    pub(super) metadata: OpenedMetadata,
    pub(super) publisher: &'a Publisher,
    pub(super) log_levels: Option<Arc<dyn LogLevels>>,
    pub(super) lookup: Arc<dyn Lookup + Send + Sync>,
    pub(super) authentication: Authentication,
    pub(super) authorization: Authorization,
    pub(super) certificates: Certificates,
    pub(super) remote_store: Option<RemoteStore>,
}

/// Builds all components and starts the quorum.
pub(super) fn assemble(
    inputs: AssemblyInputs<'_>,
) -> Result<(Arc<NodeParts>, QuorumThread), StartError> {
    let AssemblyInputs {
        node,
        control_plane,
        listeners,
        directories,
        metadata,
        publisher,
        log_levels,
        lookup,
        authentication,
        authorization,
        certificates,
        remote_store,
    } = inputs;

    let config = node.config.load_full();
    let controllers = Arc::new(ControllerView::new(local_controller_address(&config, listeners)));
    let replicas = ReplicaManager::open(node.clone(), directories, &HostInfo::local());
    let replicas = Arc::new(replicas.map_err(StorageError::from)?);

    let forwarder = Forwarder::new(node.clone(), controllers.clone());
    let coordinators =
        Arc::new(Coordinators::start(&replicas, &forwarder.with_own_connection("coordinators")));

    let quotas = Arc::new(Quotas::default());
    let connections = LimitsHandle::new(listeners, connection_limits(&config, &quotas));
    let slots = usize::try_from(config.fetch.session_slots).unwrap_or(usize::MAX);
    let sessions = Arc::new(FetchSessionCache::new(slots, SESSION_EVICTION));

    let (quorum, controller, thread) = {
        let _entered = control_plane.enter();
        start_quorum(&node, &controllers, metadata, publisher)?
    };

    let tiering = match remote_store {
        Some(store) => Some(start_tiering(store, &replicas, &forwarder, quorum.clone())?),
        None => None,
    };
    let mirroring = Arc::new(Mirroring::start(&replicas, lookup.clone()));
    let telemetry =
        build_telemetry(&config, &replicas, &coordinators, &quorum, &quotas, &sessions, &mirroring);

    let components = NodeComponents {
        controllers,
        quorum,
        controller,
        balancer: Default::default(),
        authentication,
        authorization,
        certificates: ArcSwap::from_pointee(certificates),
        listeners_changed: tokio::sync::Notify::new(),
        topic_creation: Arc::new(AutoTopicCreator::new(node.clone(), forwarder.clone())),
        schemas: SchemaRegistry::new(node.clone(), forwarder.clone()),
        mirroring,
        forwarder,
        disk_reads: replicas.directories.new_page_cache_loader(),
        replicas,
        tiering,
        coordinators,
        read_buffers: WorkerShards::new(|| Arc::new(ReadBuffers::new(READ_BUFFERS))),
        sessions,
        telemetry: Arc::new(telemetry),
        quotas,
        connections,
        log_levels,
        lookup,
        outdated_listeners: Mutex::default(),
        opened_listeners: Mutex::default(),
        outgoing_with_static_settings: Default::default(),
        stopping: AtomicBool::new(false),
        stop: tokio::sync::Notify::new(),
        node,
    };
    Ok((NodeParts::new(components), thread))
}

fn start_tiering(
    store: RemoteStore,
    replicas: &Arc<ReplicaManager>,
    forwarder: &Forwarder,
    quorum: QuorumHandle,
) -> Result<TieredStorage, StartError> {
    let find_removed_topics =
        Arc::new(move |offsets| quorum.find_removed_topics(offsets).map_err(std::io::Error::other));
    Ok(TieredStorage::start(store, replicas, forwarder, find_removed_topics)?)
}

fn build_telemetry(
    config: &BrokerConfig,
    replicas: &Arc<ReplicaManager>,
    coordinators: &Arc<Coordinators>,
    quorum: &QuorumHandle,
    quotas: &Arc<Quotas>,
    sessions: &Arc<FetchSessionCache>,
    mirroring: &Arc<Mirroring>,
) -> Telemetry {
    let node = &replicas.node;
    let requests = RequestStats::new(&node.metrics, Arc::default(), request_memory(config));
    let metrics_source = ServerMetricsSource {
        node: node.clone(),
        quotas: quotas.clone(),
        sessions: sessions.clone(),
        mirroring: mirroring.clone(),
    };

    Telemetry::new(
        replicas.clone(),
        coordinators.clone(),
        quorum.clone(),
        requests,
        Arc::new(metrics_source),
    )
}

/// Starts the broker lifecycle and the other tasks that report this node's state to the controller. Each has its
/// own connection, so that a slow forwarded request cannot delay a heartbeat and get the broker fenced.
pub(super) fn start_controller_tasks(
    parts: &NodeParts,
    bound: &[BoundListener],
    advertised: watch::Receiver<Vec<AdvertisedListener>>,
) -> (Option<Lifecycle>, Vec<JoinHandle<()>>) {
    let node = &parts.node;
    let forwarder = &parts.forwarder;
    let config = node.config.load();

    let mut tasks = Vec::new();
    if config.roles.controller {
        tasks.push(controller_registration::start(controller_registration::RegistrationArgs {
            node: node.clone(),
            forwarder: forwarder.with_own_connection("registration"),
            listeners: with_bound_ports(&config.listeners.advertised_controller, &addresses(bound)),
        }));
        tasks.push(spawn_membership_task(MembershipArgs {
            node: node.clone(),
            controllers: parts.controllers.clone(),
            forwarder: forwarder.with_own_connection("voter"),
            quorum: parts.quorum.clone(),
        }));
    }

    if let Some(controller) = parts.controller.clone() {
        tasks.push(parts.balancer.start(node.clone(), parts.quorum.clone(), controller));
    }

    let lifecycle = config.roles.broker.then(|| {
        tasks.push(parts.replicas.isr_changes.start(&forwarder.with_own_connection("isr")));
        Lifecycle::start(lifecycle::LifecycleArgs {
            replicas: parts.replicas.clone(),
            forwarder: forwarder.with_own_connection("heartbeat"),
            quorum: parts.quorum.clone(),
            listeners: advertised,
            previous_epoch: parts.replicas.directories.clean_shutdown_epoch(),
        })
    });

    (lifecycle, tasks)
}
