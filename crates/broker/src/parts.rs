//! The parts of a node that requests are answered from.
//!
//! [`crate::node`] makes them, complete, before a listener opens. Each handler names the parts that it uses; nothing below
//! this crate knows them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use ottla_codec::Str;
use ottla_config::Lookup;
use ottla_controller::quorum::{ControllerHandle, QuorumHandle};
use ottla_coordinators::Coordinators;
use ottla_links::{Controllers, Forwarder, NodeContext};
use ottla_log::ReadBuffers;
use ottla_metadata::ClusterImage;
use ottla_net::LimitsHandle;
use ottla_partitions::{DiskReads, ReplicaManager};
use ottla_telemetry::Telemetry;
use ottla_types::NodeId;
use parking_lot::Mutex;

use crate::authentication::Authentication;
use crate::authorization::Authorization;
use crate::fetch_session::FetchSessionCache;
use crate::log_levels::LogLevels;
use crate::node::Certificates;
use crate::quotas::Quotas;
use crate::topic_creation::TopicCreation;

/// The parts of a running node.
pub(crate) struct Parts {
    /// This node.
    pub(crate) node: Arc<NodeContext>,
    /// The metadata quorum, as all nodes see it.
    pub(crate) controllers: Arc<Controllers>,
    /// The metadata quorum's driver.
    pub(crate) quorum: QuorumHandle,
    /// The controller's driver, on nodes with that role.
    pub(crate) controller: Option<ControllerHandle>,
    /// Sends requests to the active controller.
    pub(crate) forwarder: Forwarder,
    /// Finds out who clients are.
    pub(crate) authentication: Authentication,
    /// Decides what they may do.
    pub(crate) authorization: Authorization,
    /// Certificates of the listeners.
    pub(crate) certificates: ArcSwap<Certificates>,
    /// Notified when the configured listeners may have changed, and their security settings are loaded.
    pub(crate) listeners_changed: tokio::sync::Notify,
    /// Creates missing topics.
    pub(crate) topic_creation: Arc<TopicCreation>,
    /// Log directories and partitions.
    pub(crate) replicas: Arc<ReplicaManager>,
    /// Coordinators of groups and transactions.
    pub(crate) coordinators: Arc<Coordinators>,
    /// Memory for short reads of fetches.
    pub(crate) read_buffers: Arc<ReadBuffers>,
    /// Reads of fetches that wait for the disk.
    pub(crate) disk_reads: DiskReads,
    /// Fetch sessions.
    pub(crate) sessions: Arc<Mutex<FetchSessionCache>>,
    /// What is shown of this node.
    pub(crate) telemetry: Arc<Telemetry>,
    /// Limits of clients.
    pub(crate) quotas: Arc<Quotas>,
    /// Changes the limits on connections.
    pub(crate) connections: LimitsHandle,
    /// Levels of this process's loggers, if the program around the node lets them be changed.
    pub(crate) log_levels: Option<Arc<dyn LogLevels>>,
    /// Resolves references in dynamic configs.
    pub(crate) lookup: Arc<dyn Lookup + Send + Sync>,
    /// Listeners whose dynamic security configs could not be applied. Locked while such settings are read and applied, so
    /// that older ones never replace newer ones.
    pub(crate) outdated_listeners: Mutex<BTreeSet<String>>,
    /// Listeners that have accepted connections since the start.
    pub(crate) opened_listeners: Mutex<BTreeSet<String>>,
    /// Whether outgoing connections still have the static settings, because the stored ones could not be applied at startup.
    pub(crate) outgoing_awaits_repair: AtomicBool,
    /// Set when the node stops: fetches that wait for data are answered with what there is.
    pub(crate) stopping: AtomicBool,
    /// Notified then.
    pub(crate) stop: tokio::sync::Notify,
}

/// What a handler uses: nothing, one part, several, or all. The type of its first parameter says which.
pub(crate) trait Uses<'a> {
    fn of(parts: &'a Arc<Parts>) -> Self;
}

macro_rules! uses {
    ($($part:ty: |$parts:ident| $get:expr,)*) => {$(
        impl<'a> Uses<'a> for $part {
            fn of($parts: &'a Arc<Parts>) -> Self {
                $get
            }
        }
    )*};
}

uses! {
    (): |_parts| (),
    &'a Arc<Parts>: |parts| parts,
    &'a Arc<NodeContext>: |parts| &parts.node,
    &'a Arc<Controllers>: |parts| &parts.controllers,
    &'a QuorumHandle: |parts| &parts.quorum,
    Option<&'a ControllerHandle>: |parts| parts.controller.as_ref(),
    &'a Forwarder: |parts| &parts.forwarder,
    &'a Arc<TopicCreation>: |parts| &parts.topic_creation,
    &'a Arc<ReplicaManager>: |parts| &parts.replicas,
    &'a Arc<Coordinators>: |parts| &parts.coordinators,
    &'a Arc<Telemetry>: |parts| &parts.telemetry,
    &'a Arc<Quotas>: |parts| &parts.quotas,
    Option<&'a Arc<dyn LogLevels>>: |parts| parts.log_levels.as_ref(),
}

impl<'a, A: Uses<'a>, B: Uses<'a>> Uses<'a> for (A, B) {
    fn of(parts: &'a Arc<Parts>) -> Self {
        (A::of(parts), B::of(parts))
    }
}

impl<'a, A: Uses<'a>, B: Uses<'a>, C: Uses<'a>> Uses<'a> for (A, B, C) {
    fn of(parts: &'a Arc<Parts>) -> Self {
        (A::of(parts), B::of(parts), C::of(parts))
    }
}

/// A node as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) id: i32,
    pub(crate) host: Str,
    pub(crate) port: i32,
    pub(crate) rack: Option<Str>,
}

impl Parts {
    /// The node stops: no fetch waits for new data any more.
    pub(crate) fn stop_waiting(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.stop.notify_waiters();
        self.replicas.partitions.all().iter().for_each(|partition| partition.wake_readers());
    }

    /// Completes when the node stops.
    pub(crate) async fn stopped(&self) {
        let mut stop = std::pin::pin!(self.stop.notified());
        stop.as_mut().enable();
        if !self.stopping.load(Ordering::SeqCst) {
            stop.await;
        }
    }
}

/// Where nodes listen under the name of the listener a request came by.
pub(crate) fn endpoints_of(image: &ClusterImage, nodes: &[i32], listener: &str) -> Vec<Node> {
    let mut nodes: Vec<i32> = nodes.to_vec();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
        .into_iter()
        .filter_map(|id| {
            let node = NodeId::from_wire(id)?;
            let endpoint = image.endpoint(node, listener)?;
            let rack = image.broker(node)?.rack.as_deref().map(Str::from);
            Some(Node {
                id,
                host: Str::from(endpoint.host.as_str()),
                port: endpoint.port.into(),
                rack,
            })
        })
        .collect()
}
