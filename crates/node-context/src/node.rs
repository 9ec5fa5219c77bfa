//! The context shared by all components of a node: its identity, clock, configuration and metadata.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use ottla_config::{BrokerConfig, Layers};
use ottla_metadata::ClusterImage;
use ottla_metadata::controller::HEARTBEAT_LEASE;
use ottla_metrics::Registry;
use ottla_types::{BrokerEpoch, DirectoryId, IncarnationId, MonoTime, NodeId, Offset};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::{Clock, OutgoingSecurity, QuorumConflict};

/// A node's identity.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    /// The cluster id.
    pub cluster_id: String,
    /// `node.id`.
    pub node_id: NodeId,
    /// Identifies this run of the process.
    pub incarnation: IncarnationId,
    /// The metadata directory id. It is globally unique, whereas users often copy cluster and node ids from examples.
    pub directory: DirectoryId,
}

impl NodeIdentity {
    /// A globally unique name for this node that is stable across restarts.
    pub fn instance_id(&self) -> String {
        format!("{}.{}.{}", self.node_id, self.cluster_id, self.directory)
    }
}

/// The context shared by all components of a node.
#[derive(Debug)]
pub struct NodeContext {
    /// The time source.
    pub clock: Clock,
    /// The registry in which components register their metrics.
    pub metrics: Registry,
    /// This node's identity.
    pub identity: NodeIdentity,
    /// The static configuration, overlaid with dynamic configs.
    pub layers: ArcSwap<Layers>,
    /// The effective configuration, parsed.
    pub config: ArcSwap<BrokerConfig>,
    /// Security settings for connections to other nodes.
    pub outgoing: ArcSwap<OutgoingSecurity>,
    /// The latest metadata image published on this node.
    pub image: ArcSwap<ClusterImage>,
    /// Offset up to which metadata has been published on this node.
    pub published: watch::Sender<Offset>,
    /// Set to the reason when a fatal error requires the process to exit.
    pub fatal: watch::Sender<Option<String>>,
    /// This broker's registration with the controller: its phase, epoch and last heartbeat.
    pub registration: Registration,
    /// Other quorums with this cluster's id.
    pub quorum_conflict: QuorumConflict,
}

impl NodeContext {
    /// Creates the context of a node that has no metadata yet.
    pub fn new(
        clock: Clock,
        identity: NodeIdentity,
        layers: Layers,
        config: BrokerConfig,
        outgoing: OutgoingSecurity,
    ) -> Self {
        Self {
            clock,
            metrics: Registry::default(),
            identity,
            layers: ArcSwap::from_pointee(layers),
            config: ArcSwap::from_pointee(config),
            outgoing: ArcSwap::from_pointee(outgoing),
            image: ArcSwap::from_pointee(ClusterImage::new()),
            published: watch::channel(Offset::ZERO).0,
            fatal: watch::channel(None).0,
            registration: Registration::default(),
            quorum_conflict: QuorumConflict::default(),
        }
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.identity.node_id
    }

    /// The cluster id.
    pub fn cluster_id(&self) -> &str {
        &self.identity.cluster_id
    }

    /// Whether this node has the broker role.
    pub fn is_broker(&self) -> bool {
        self.config.load().roles.broker
    }

    /// The broker's phase; `None` on nodes without the broker role.
    pub fn phase(&self) -> Option<BrokerPhase> {
        self.is_broker().then(|| *self.registration.phase.borrow())
    }

    /// Reports a fatal error, which terminates the process.
    pub fn report_fatal(&self, reason: String) {
        self.fatal.send_replace(Some(reason));
    }

    /// Whether the controller may have taken this broker for crashed, although its session has not expired.
    pub fn may_be_fenced_early(&self) -> bool {
        self.registration.is_disconnected.load(Ordering::Relaxed) && !self.may_be_fenced()
    }

    /// Whether the controller may have fenced this broker and elected new leaders for its partitions without its
    /// knowledge: no heartbeat has been acknowledged within the session timeout, or its metadata is stale.
    pub fn may_be_fenced(&self) -> bool {
        let since_heartbeat = self.clock.now().since(self.registration.last_heartbeat());
        let config = self.config.load();
        config.roles.broker && config.lifecycle.session_timeout < since_heartbeat
            || self.registration.has_stale_metadata.load(Ordering::Relaxed)
    }
}

/// The lifecycle state of a broker (Kafka's `BrokerState`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BrokerPhase {
    /// Catching up with the cluster metadata.
    Starting,
    /// Caught up, but still fenced.
    Recovery,
    /// Unfenced and serving clients.
    Running,
    /// No longer registered with the controller. The broker still responds to requests, using only its local state.
    Unregistered,
    /// Handing over its leaderships in a controlled shutdown.
    PendingShutdown,
    /// Ready to shut down.
    Stopped,
}

/// A broker's registration with the controller, kept up to date by the lifecycle task.
#[derive(Debug)]
pub struct Registration {
    /// The broker's phase.
    pub phase: watch::Sender<BrokerPhase>,
    /// Whether an advertised listener failed to open, in which case a starting broker must stay fenced.
    pub has_closed_listener: AtomicBool,
    /// Set from when a hung disk keeps the broker from applying metadata, until it has caught up and is unfenced again.
    pub has_stale_metadata: AtomicBool,
    /// Set from when the heartbeat connection closes, until a response says that the broker is unfenced.
    pub is_disconnected: AtomicBool,
    /// Notified when `has_stale_metadata` is set.
    pub metadata_stalled: Notify,
    /// Why the controllers do not accept the broker, as far as they have said.
    obstacle: Mutex<Option<String>>,
    /// The broker epoch, or -1 before registration.
    epoch: AtomicI64,
    /// Send time of the last acknowledged heartbeat, in nanoseconds on this process's monotonic clock.
    last_heartbeat_nanos: AtomicU64,
    /// The time until which the broker is known to be unfenced.
    lease_end: watch::Sender<MonoTime>,
    /// Notified when a request is waiting for the lease to be renewed.
    pub lease_wanted: Notify,
}

impl Default for Registration {
    fn default() -> Self {
        let phase = watch::channel(BrokerPhase::Starting).0;
        Self {
            phase,
            has_closed_listener: AtomicBool::new(false),
            has_stale_metadata: AtomicBool::new(false),
            is_disconnected: AtomicBool::new(false),
            metadata_stalled: Notify::new(),
            obstacle: Mutex::default(),
            epoch: AtomicI64::new(-1),
            last_heartbeat_nanos: AtomicU64::new(0),
            lease_end: watch::Sender::new(MonoTime::ZERO),
            lease_wanted: Notify::new(),
        }
    }
}

impl Registration {
    /// The broker epoch in its wire form: -1 before registration.
    pub fn raw_epoch(&self) -> i64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// The broker's epoch, once it is registered.
    pub fn epoch(&self) -> Option<BrokerEpoch> {
        BrokerEpoch::from_wire(self.raw_epoch())
    }

    /// Why the controllers have last rejected the broker. It has no meaning once the broker is registered.
    pub fn obstacle(&self) -> Option<String> {
        self.obstacle.lock().clone()
    }

    /// Records why the controllers reject the broker. The text is shown without authentication, so it must not name an
    /// address or a principal.
    pub fn set_obstacle(&self, obstacle: Option<String>) {
        *self.obstacle.lock() = obstacle;
    }

    /// Records the epoch from an accepted registration.
    pub fn set_epoch(&self, epoch: i64) {
        self.epoch.store(epoch, Ordering::Release);
    }

    /// Records that the controller acknowledged a heartbeat sent at `sent`.
    pub fn record_heartbeat(&self, sent: MonoTime) {
        self.last_heartbeat_nanos.store(sent.as_nanos(), Ordering::Relaxed);
    }

    /// Records that the broker was unfenced in the response to a heartbeat sent at `sent`.
    pub fn renew_lease(&self, sent: MonoTime) {
        self.lease_end.send_replace(sent.after(HEARTBEAT_LEASE));
        self.is_disconnected.store(false, Ordering::Relaxed);
    }

    /// Whether the broker is known not to have been fenced at `time`.
    pub fn has_lease(&self, time: MonoTime) -> bool {
        time < *self.lease_end.borrow()
    }

    /// Asks for a heartbeat and waits until [`Self::has_lease`] holds.
    pub async fn wait_for_lease(&self, time: MonoTime) {
        let mut lease_end = self.lease_end.subscribe();
        self.lease_wanted.notify_one();
        // This cannot fail: `self` owns the sender.
        drop(lease_end.wait_for(|end| time < *end).await);
    }

    fn last_heartbeat(&self) -> MonoTime {
        MonoTime::from_nanos(self.last_heartbeat_nanos.load(Ordering::Relaxed))
    }
}

/// A shared metadata image.
pub type SharedImage = Arc<ClusterImage>;
