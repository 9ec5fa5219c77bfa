//! A node's observability: metrics, traces and health checks.
//!
//! [`Telemetry`] reads metrics directly from the crates that this one depends on. Crates that depend on this one supply
//! theirs through [`ServerMetrics`].

#![doc = include_str!("../README.md")]

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_coordinator_service::Coordinators;
use ottla_metadata::Elections;
use ottla_metadata_service::quorum::QuorumHandle;
use ottla_metrics::{Columns, Definition, table};
use ottla_node_context::NodeContext;
use ottla_partitions::ReplicaManager;
use ottla_quota::QuotaKind;
use ottla_types::{MonoTime, NodeId};
use parking_lot::Mutex;

mod cleaner;
mod client_gauges;
mod client_metrics;
mod clients;
mod controller;
mod disk_sampler;
mod gauges;
mod groups;
mod http;
mod lag;
mod lag_history;
mod memory;
mod mirrors;
mod otlp_push;
mod overview;
mod partition_table;
mod process;
mod quorum;
mod quotas;
mod requests;
mod scrape;
mod shares;
mod status;
mod storage;
mod traces;
mod traffic;
mod transactions;

pub use axum::Router as HttpRoutes;
pub use client_metrics::{ClientAttributes, ClientMetrics, ClientSubscription, check_patterns};
pub use clients::{ClientConnection, ClientConnections};
pub use gauges::register;
pub use http::{BoundHttpPort, ConsoleMount, HttpError, HttpServer};
pub use lag_history::sample_lag;
pub use otlp_push::start as push;
pub use ottla_mirror::MirrorStatus;
pub use requests::{ExpiredOperation, RequestSender, RequestStats};
pub use traces::{RequestSpan, RequestTracer, TracedRequest};
pub use traffic::sample_traffic;

/// The sources of a node's metrics, traces and health checks.
pub struct Telemetry {
    /// This node.
    pub node: Arc<NodeContext>,
    /// Log directories and partitions.
    pub replicas: Arc<ReplicaManager>,
    /// The group, transaction and share coordinators.
    pub coordinators: Arc<Coordinators>,
    /// The metadata quorum.
    pub quorum: QuorumHandle,
    /// Request metrics.
    pub requests: RequestStats,
    /// Open connections.
    pub clients: ClientConnections,
    /// Telemetry pushed by clients.
    pub client_metrics: ClientMetrics,
    /// Metrics maintained by the server.
    pub server: Arc<dyn ServerMetrics>,
    memory: Arc<memory::MemoryReleaser>,
    traffic: Mutex<traffic::TrafficHistory>,
    lag_history: Mutex<lag_history::LagHistory>,
    /// Time of each broker's last heartbeat, while this node is the active controller.
    heartbeats: Mutex<BTreeMap<NodeId, MonoTime>>,
    directory_samples: disk_sampler::DiskSampler<ottla_partitions::DirectoryView>,
    snapshot_samples: disk_sampler::DiskSampler<std::fs::Metadata>,
}

/// Metrics that this crate cannot read directly, because it does not depend on the crate that maintains them.
pub trait ServerMetrics: Send + Sync {
    /// Recent usage of client quotas.
    fn quota_usage(&self) -> Vec<QuotaUsage>;
    /// Request time that is exempt from quotas, as a percentage of one core.
    fn exempt_request_time(&self) -> f64;
    /// Fetch session metrics.
    fn fetch_sessions(&self) -> FetchSessionStats;
    /// This broker's part in each mirror, by name. The partitions of a topic are adjacent.
    fn mirrors(&self) -> BTreeMap<String, MirrorStatus>;
}

/// Fetch session metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct FetchSessionStats {
    /// Open sessions.
    pub open: usize,
    /// Partitions cached in all sessions.
    pub partitions: usize,
    /// Sessions evicted since startup.
    pub evictions: u64,
}

/// Usage of one quota.
#[derive(Clone, Debug)]
pub struct QuotaUsage {
    /// The quota kind.
    pub kind: QuotaKind,
    /// Empty if the quota applies to any user.
    pub user: Box<str>,
    /// Empty if the quota applies to any client id.
    pub client_id: Box<str>,
    /// The configured quota value.
    pub limit: f64,
    /// Rate per second, in the unit of the limit.
    pub rate: f64,
    /// For a controller mutation quota: how many partitions may be created or deleted now without throttling.
    pub tokens: f64,
    /// Average throttle time over the last minute.
    pub throttled_ms: f64,
}

impl QuotaUsage {
    /// The fraction of the limit that is used.
    pub fn utilization(&self) -> f64 {
        self.rate / self.limit
    }

    /// The kind, user and client id. Clients with the same key share the quota.
    pub fn key(&self) -> (QuotaKind, &str, &str) {
        (self.kind, &self.user, &self.client_id)
    }
}

impl Telemetry {
    /// Creates telemetry that reads from these components.
    pub fn new(
        replicas: Arc<ReplicaManager>,
        coordinators: Arc<Coordinators>,
        quorum: QuorumHandle,
        requests: RequestStats,
        server: Arc<dyn ServerMetrics>,
    ) -> Self {
        Self {
            node: replicas.node.clone(),
            replicas,
            coordinators,
            quorum,
            requests,
            clients: ClientConnections::default(),
            client_metrics: ClientMetrics::default(),
            server,
            memory: memory::MemoryReleaser::new(),
            traffic: Mutex::default(),
            lag_history: Mutex::default(),
            heartbeats: Mutex::default(),
            directory_samples: disk_sampler::DiskSampler::default(),
            snapshot_samples: disk_sampler::DiskSampler::default(),
        }
    }

    /// Updates the election meters, given the election totals of the previous and the current metadata image.
    pub fn record_elections(&self, before: Elections, now: Elections) {
        let kinds = [
            (&table::UNCLEAN_ELECTIONS, before.unclean, now.unclean),
            (&table::ELIGIBLE_ELECTIONS, before.eligible, now.eligible),
        ];
        for (definition, before, now) in kinds {
            // The counts restart at zero after a snapshot is loaded.
            if before < now {
                self.node.metrics.meter(definition, &[]).mark(now - before);
            }
        }
    }

    /// Records a heartbeat that this node has handled as the active controller.
    pub fn record_heartbeat(&self, broker: NodeId, now: MonoTime) {
        self.heartbeats.lock().insert(broker, now);
    }
}

/// Registers a gauge that is computed when metrics are rendered.
fn register_gauge(
    telemetry: &Arc<Telemetry>,
    definition: &'static Definition,
    labels: &[(&'static str, &str)],
    value: impl Fn(&Telemetry) -> f64 + Send + Sync + 'static,
) {
    let weak = Arc::downgrade(telemetry);
    let registry = &telemetry.node.metrics;
    registry
        .register_computed(definition, labels, move || weak.upgrade().map_or(0.0, |s| value(&s)));
}

/// Registers gauges with a dynamic set of rows, such as one per partition.
fn register_gauge_table(
    telemetry: &Arc<Telemetry>,
    definitions: &[&'static Definition],
    read: impl Fn(&Telemetry) -> Columns + Send + Sync + 'static,
) {
    let weak = Arc::downgrade(telemetry);
    let registry = &telemetry.node.metrics;
    registry.register_gauge_table(definitions, move || {
        weak.upgrade().map_or_else(Columns::default, |s| read(&s))
    });
}

/// The version of this build, as reported by `app-info`.
const VERSION: &str = env!("CARGO_PKG_VERSION");
