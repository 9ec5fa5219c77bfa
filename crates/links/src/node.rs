//! What every part of a node reads: who it is, the time, its configuration, and the metadata.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use ottla_config::{BrokerConfig, Layers};
use ottla_metadata::ClusterImage;
use ottla_metrics::Registry;
use ottla_types::{BrokerEpoch, DirectoryId, IncarnationId, MonoTime, NodeId, Offset};
use tokio::sync::watch;

use crate::{Clock, Outgoing};

/// Who a node is.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Id of the cluster.
    pub cluster_id: String,
    /// `node.id`.
    pub node_id: NodeId,
    /// This run of the process.
    pub incarnation: IncarnationId,
    /// The directory of the metadata. Ids of clusters and nodes are copied with examples; this one no other node has.
    pub directory: DirectoryId,
}

impl Identity {
    /// Names this node among all there are, at each start the same.
    pub fn instance(&self) -> String {
        format!("{}.{}.{}", self.node_id, self.cluster_id, self.directory)
    }
}

/// What every part of a node reads.
#[derive(Debug)]
pub struct NodeContext {
    /// Reads time.
    pub clock: Clock,
    /// Where each part registers its metrics.
    pub metrics: Registry,
    /// Who this node is.
    pub identity: Identity,
    /// Static settings with the dynamic ones on top.
    pub layers: ArcSwap<Layers>,
    /// The same, typed.
    pub config: ArcSwap<BrokerConfig>,
    /// How connections to other nodes are protected.
    pub outgoing: ArcSwap<Outgoing>,
    /// Newest metadata that is effective here.
    pub image: ArcSwap<ClusterImage>,
    /// Offset up to which metadata is effective here.
    pub published: watch::Sender<Offset>,
    /// Why the process cannot go on, once that is so.
    pub fatal: watch::Sender<Option<String>>,
    /// This broker's membership in the cluster.
    pub registration: Registration,
}

impl NodeContext {
    /// The context of a node that has no metadata yet.
    pub fn new(
        clock: Clock,
        identity: Identity,
        layers: Layers,
        config: BrokerConfig,
        outgoing: Outgoing,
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
        }
    }

    /// Number of this node.
    pub fn id(&self) -> NodeId {
        self.identity.node_id
    }

    /// Id of the cluster.
    pub fn cluster_id(&self) -> &str {
        &self.identity.cluster_id
    }

    /// Whether this node has the broker role.
    pub fn is_broker(&self) -> bool {
        self.config.load().roles.broker
    }

    /// The broker's phase; none on nodes without that role.
    pub fn phase(&self) -> Option<Phase> {
        self.is_broker().then(|| *self.registration.phase.borrow())
    }

    /// Ends the process for this reason.
    pub fn give_up(&self, why: String) {
        self.fatal.send_replace(Some(why));
    }

    /// Whether the controller has been silent for so long that it may have given this broker's partitions to others.
    pub fn is_out_of_touch(&self) -> bool {
        let silent = self.clock.now().since(self.registration.heard_at());
        let config = self.config.load();
        config.roles.broker && config.lifecycle.session_timeout < silent
    }
}

/// The state of a broker (`BrokerState` of Kafka).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// It catches up with the metadata.
    Starting,
    /// It has caught up and is still fenced.
    Recovery,
    /// It is unfenced and serves clients.
    Running,
    /// It is not registered any more. It takes no part in the cluster, but still answers from what it has.
    Expelled,
    /// It hands over its leaderships.
    PendingShutdown,
    /// It may stop.
    Stopped,
}

/// A broker's membership in its cluster; the lifecycle task keeps it up to date.
#[derive(Debug)]
pub struct Registration {
    /// The broker's phase.
    pub phase: watch::Sender<Phase>,
    /// Whether an advertised listener cannot open, so that a starting broker must not be unfenced.
    pub has_closed_listener: AtomicBool,
    /// Epoch of the registration, or -1.
    epoch: AtomicI64,
    /// When the controller last answered a heartbeat, in nanoseconds of this process.
    heard: AtomicU64,
}

impl Default for Registration {
    fn default() -> Self {
        let phase = watch::channel(Phase::Starting).0;
        Self {
            phase,
            has_closed_listener: AtomicBool::new(false),
            epoch: AtomicI64::new(-1),
            heard: AtomicU64::new(0),
        }
    }
}

impl Registration {
    /// The broker's epoch as requests have it: -1 before it is registered.
    pub fn raw_epoch(&self) -> i64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// The broker's epoch, once it is registered.
    pub fn epoch(&self) -> Option<BrokerEpoch> {
        BrokerEpoch::from_wire(self.raw_epoch())
    }

    /// The controller has taken the registration.
    pub fn registered(&self, epoch: i64) {
        self.epoch.store(epoch, Ordering::Release);
    }

    /// The controller has answered a heartbeat that was sent at this time.
    pub fn heard(&self, sent: MonoTime) {
        self.heard.store(sent.as_nanos(), Ordering::Relaxed);
    }

    fn heard_at(&self) -> MonoTime {
        MonoTime::from_nanos(self.heard.load(Ordering::Relaxed))
    }
}

/// An image of the metadata, shared.
pub type SharedImage = Arc<ClusterImage>;
