//! Builds a node's components in dependency order.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_config::Lookup;
use ottla_controller::controller_registration;
use ottla_controller::lifecycle::{self, Advertised, Lifecycle};
use ottla_controller::publisher::Publisher;
use ottla_controller::quorum::{MembershipStart, QuorumThread, keep_membership};
use ottla_coordinators::Coordinators;
use ottla_links::{Controllers, Forwarder, NodeContext};
use ottla_log::ReadBuffers;
use ottla_net::{BoundListener, LimitsHandle};
use ottla_partitions::{Found, Machine, ReplicaManager};
use ottla_telemetry::{RequestStats, Telemetry};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::listeners::{
    addresses, connection_limits, own_controller, request_memory, with_real_ports,
};
use super::metadata::{OpenedMetadata, start_quorum};
use super::{Certificates, StartError};
use crate::authentication::Authentication;
use crate::authorization::Authorization;
use crate::fetch_session::FetchSessionCache;
use crate::figures::Figures;
use crate::log_levels::LogLevels;
use crate::parts::Parts;
use crate::quotas::Quotas;
use crate::storage::StorageError;
use crate::topic_creation::TopicCreation;

// Each buffer is 32 KiB. A response holds its buffer until it is sent; when all are in use, records are sent directly
// from the segment files.
const READ_BUFFERS: usize = 64;

/// Kafka's `min.incremental.fetch.session.eviction.ms`, which is not configurable there.
const SESSION_EVICTION: Duration = Duration::from_secs(120);

/// The inputs for assembling a node.
pub(super) struct Pieces<'a> {
    pub(super) node: Arc<NodeContext>,
    pub(super) listeners: &'a [BoundListener],
    pub(super) directories: Vec<Found>,
    pub(super) metadata: OpenedMetadata,
    pub(super) publisher: &'a Publisher,
    pub(super) log_levels: Option<Arc<dyn LogLevels>>,
    pub(super) lookup: Arc<dyn Lookup + Send + Sync>,
    pub(super) authentication: Authentication,
    pub(super) authorization: Authorization,
    pub(super) certificates: Certificates,
}

/// Builds all components and starts the quorum.
pub(super) fn assemble(pieces: Pieces<'_>) -> Result<(Arc<Parts>, QuorumThread), StartError> {
    let Pieces {
        node,
        listeners,
        directories,
        metadata,
        publisher,
        log_levels,
        lookup,
        authentication,
        authorization,
        certificates,
    } = pieces;
    let config = node.config.load_full();
    let controllers = Arc::new(Controllers::new(own_controller(&config, listeners)));
    let replicas = ReplicaManager::open(node.clone(), directories, &Machine::local());
    let replicas = Arc::new(replicas.map_err(StorageError::from)?);
    let forwarder = Forwarder::new(node.clone(), controllers.clone());
    let coordinators = Arc::new(Coordinators::start(&replicas, &forwarder));
    let quotas = Arc::new(Quotas::default());
    let connections = LimitsHandle::new(listeners, connection_limits(&config, &quotas));
    let slots = usize::try_from(config.fetch.session_slots).unwrap_or(usize::MAX);
    let sessions = Arc::new(Mutex::new(FetchSessionCache::new(slots, SESSION_EVICTION)));
    let (quorum, controller, thread) = start_quorum(&node, &controllers, metadata, publisher)?;
    let requests = RequestStats::new(&node.metrics, Arc::default(), request_memory(&config));
    let (for_quotas, for_sessions) = (quotas.clone(), sessions.clone());
    let figures = Figures { node: node.clone(), quotas: for_quotas, sessions: for_sessions };
    let telemetry = Telemetry::new(
        replicas.clone(),
        coordinators.clone(),
        quorum.clone(),
        requests,
        Arc::new(figures),
    );
    let parts = Parts {
        controllers,
        quorum,
        controller,
        authentication,
        authorization,
        certificates: ArcSwap::from_pointee(certificates),
        listeners_changed: tokio::sync::Notify::new(),
        topic_creation: Arc::new(TopicCreation::new(node.clone(), forwarder.clone())),
        forwarder,
        replicas,
        coordinators,
        read_buffers: Arc::new(ReadBuffers::new(READ_BUFFERS)),
        disk_reads: Default::default(),
        sessions,
        telemetry: Arc::new(telemetry),
        quotas,
        connections,
        log_levels,
        lookup,
        outdated_listeners: Mutex::default(),
        opened_listeners: Mutex::default(),
        outgoing_awaits_repair: false.into(),
        stopping: AtomicBool::new(false),
        stop: tokio::sync::Notify::new(),
        node,
    };
    Ok((Arc::new(parts), thread))
}

/// Starts the broker lifecycle and the other tasks that report this node's state to the controller.
pub(super) fn start_reports(
    parts: &Parts,
    bound: &[BoundListener],
    advertised: watch::Receiver<Vec<Advertised>>,
) -> (Option<Lifecycle>, Vec<JoinHandle<()>>) {
    let (node, forwarder) = (&parts.node, &parts.forwarder);
    let config = node.config.load();
    let mut reports = Vec::new();
    if config.roles.controller {
        reports.push(controller_registration::start(controller_registration::Start {
            node: node.clone(),
            forwarder: forwarder.clone(),
            listeners: with_real_ports(&config.listeners.advertised_controller, &addresses(bound)),
        }));
        reports.push(keep_membership(MembershipStart {
            node: node.clone(),
            controllers: parts.controllers.clone(),
            forwarder: forwarder.clone(),
            quorum: parts.quorum.clone(),
        }));
    }
    let lifecycle = config.roles.broker.then(|| {
        reports.push(parts.replicas.isr_changes.start(forwarder));
        Lifecycle::start(lifecycle::Start {
            replicas: parts.replicas.clone(),
            forwarder: forwarder.clone(),
            listeners: advertised,
            previous_epoch: parts.replicas.directories.previous_epoch(),
        })
    });
    (lifecycle, reports)
}
