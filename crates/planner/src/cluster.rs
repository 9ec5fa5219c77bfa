//! A snapshot of a cluster: its brokers, disks and partitions.

use std::collections::BTreeMap;

use ottla_types::{NodeId, TopicId, TopicPartition};

/// The input of the planner and the scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cluster {
    /// The registered brokers. Partitions may also have replicas on brokers that are no longer registered.
    pub brokers: BTreeMap<NodeId, Broker>,
    /// All partitions.
    pub partitions: BTreeMap<TopicPartition, Partition>,
    /// The disk usage above which replicas are moved off a disk.
    pub disk_threshold_percent: u8,
    /// Whether the controller accepts a target that keeps a replica on a cordoned broker. Kafka 4.4's does not, so a
    /// partition that must be reassigned then also leaves such brokers, and any other is left alone.
    pub keeps_cordoned_replicas: bool,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            brokers: BTreeMap::new(),
            partitions: BTreeMap::new(),
            disk_threshold_percent: 85,
            keeps_cordoned_replicas: false,
        }
    }
}

impl Cluster {
    /// Whether this broker is registered and not down.
    pub fn is_up(&self, id: NodeId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.liveness != Liveness::Down)
    }
}

/// A registered broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broker {
    /// `broker.rack`. As in Kafka, all brokers without a rack count as one rack.
    pub rack: Option<String>,
    /// Whether the broker is running.
    pub liveness: Liveness,
    /// Whether the broker is to lose all its replicas.
    pub is_draining: bool,
    /// Whether the broker is kept without leaderships. Balancing leaves it alone.
    pub in_maintenance: bool,
    /// Whether all its log directories are cordoned, so that it gets no new replicas (KIP-1066).
    pub is_cordoned: bool,
    /// Its log directories; empty if they are unknown.
    pub disks: Vec<Disk>,
}

impl Broker {
    /// Whether the broker may receive replicas.
    pub fn accepts_replicas(&self) -> bool {
        self.liveness == Liveness::Live && !self.is_draining && !self.is_cordoned
    }

    /// Whether the broker takes part in balancing.
    pub fn is_balanced(&self) -> bool {
        self.accepts_replicas() && !self.in_maintenance
    }
}

/// Whether a broker is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Liveness {
    /// Unfenced.
    #[default]
    Live,
    /// Unfenced, but it has not described its disks, so it receives no replicas.
    Unresponsive,
    /// Fenced or shutting down.
    Down,
}

/// A log directory. Each is assumed to have its own file system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disk {
    /// The path, as the broker reports it.
    pub path: String,
    /// Size of the file system; 0 if it is unknown.
    pub total_bytes: u64,
    /// Free space on the file system.
    pub free_bytes: u64,
    /// Whether the directory is closed to new replicas.
    pub is_cordoned: bool,
    /// Whether the directory has failed.
    pub is_offline: bool,
}

impl Disk {
    /// An online directory that is not cordoned.
    pub fn new(path: impl Into<String>, total_bytes: u64, free_bytes: u64) -> Self {
        Self { path: path.into(), total_bytes, free_bytes, ..Self::default() }
    }

    /// The space in use, including files that are not logs.
    pub fn used_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes)
    }

    /// Whether more than this share of the file system is in use.
    pub fn is_above(&self, percent: u8) -> bool {
        self.share_bytes(percent) < self.used_bytes()
    }

    pub(crate) fn share_bytes(&self, percent: u8) -> u64 {
        u64::try_from(u128::from(self.total_bytes) * u128::from(percent) / 100).unwrap_or(u64::MAX)
    }
}

/// The state of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Partition {
    /// Distinguishes a recreated topic from the one that a move was planned for.
    pub topic_id: TopicId,
    /// All replicas, including those being added or removed. The first is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The replicas that a reassignment is adding.
    pub adding: Vec<NodeId>,
    /// The replicas that a reassignment is removing.
    pub removing: Vec<NodeId>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// The leader.
    pub leader: Option<NodeId>,
    /// The logs that the brokers have reported.
    pub logs: Vec<ReplicaLog>,
}

/// Reported sizes are capped at 64 TiB, so that a wrong report cannot overflow a sum.
const LOG_BYTES_MAX: u64 = 1 << 46;

impl Partition {
    /// A partition whose replicas are all in sync, led by the first.
    pub fn new(replicas: Vec<NodeId>) -> Self {
        Self {
            leader: replicas.first().copied(),
            isr: replicas.clone(),
            replicas,
            ..Self::default()
        }
    }

    /// The replicas once any reassignment has completed. Their number is the replication factor.
    pub fn target(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id))
    }

    /// The replicas, without those that a reassignment is adding.
    pub fn original(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().copied().filter(|id| !self.adding.contains(id))
    }

    /// Whether a reassignment is in progress.
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Whether a reassignment or a move between log directories is in progress.
    pub fn is_moving(&self) -> bool {
        self.is_reassigning() || self.logs.iter().any(|log| log.is_future)
    }

    /// The size of the largest log, which a new replica is expected to reach.
    pub fn bytes(&self) -> u64 {
        self.logs.iter().map(|log| log.bytes).max().unwrap_or(0).min(LOG_BYTES_MAX)
    }

    /// The log that `broker` will keep: its future log, or else its current one.
    pub(crate) fn final_log(&self, broker: NodeId) -> Option<&ReplicaLog> {
        self.logs.iter().filter(|log| log.broker == broker).max_by_key(|log| log.is_future)
    }
}

/// The log of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLog {
    /// The broker that has the log.
    pub broker: NodeId,
    /// Index into the broker's [`Broker::disks`].
    pub disk: usize,
    /// Size of the log.
    pub bytes: u64,
    /// Whether this is the copy that a move between log directories is writing.
    pub is_future: bool,
}

impl ReplicaLog {
    /// A current log.
    pub fn new(broker: NodeId, disk: usize, bytes: u64) -> Self {
        Self { broker, disk, bytes, is_future: false }
    }
}
