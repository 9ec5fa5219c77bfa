//! What the planner is asked for, and what it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ottla_types::{NodeId, TopicId, TopicPartition};

use crate::{Cluster, Partition};

/// The purpose of a plan. Only [`Goal::Resize`] and [`Goal::Assign`] can change a replication factor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Goal {
    /// Empty the draining brokers, free the disks above the threshold, spread each partition over the racks, and even
    /// out replicas, bytes and leaders.
    Balance,
    /// Move all replicas off these brokers.
    Drain(BTreeSet<NodeId>),
    /// Only move replicas off the disks that are above the threshold.
    FreeDisks,
    /// Give these partitions this replication factor.
    Resize(BTreeSet<TopicPartition>, usize),
    /// Give these partitions exactly these replicas. The controller validates them.
    Assign(BTreeMap<TopicPartition, Vec<NodeId>>),
}

/// The moves that reach a goal. They fit on the disks in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// At most one move per partition, sorted by partition.
    pub moves: Vec<Move>,
    /// The partitions that the goal requires to change, but that cannot.
    pub blocked: Vec<(TopicPartition, Obstacle)>,
    /// The partitions that end up in fewer racks, because no broker in a better rack can take the replica.
    pub fewer_racks: Vec<TopicPartition>,
    /// The number of partitions that were not balanced because a replica is out of sync, or is on a cordoned broker
    /// without [`Cluster::keeps_cordoned_replicas`].
    pub skipped: usize,
}

impl Plan {
    /// The load of each broker after this plan and all reassignments in progress.
    pub fn loads(&self, cluster: &Cluster) -> BTreeMap<NodeId, BrokerLoad> {
        let mut loads: BTreeMap<_, _> =
            cluster.brokers.keys().map(|id| (*id, BrokerLoad::default())).collect();
        let mut moves = self.moves.iter().peekable();
        for (name, partition) in &cluster.partitions {
            let planned = moves.next_if(|it| it.partition == *name);
            let replicas = planned.map_or_else(|| partition.target().collect(), |it| it.to.clone());
            for (position, id) in replicas.into_iter().enumerate() {
                let load = loads.entry(id).or_default();
                load.replicas += 1;
                load.leaders += u64::from(position == 0);
                load.bytes += partition.bytes();
            }
        }
        loads
    }
}

/// What is assigned to a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerLoad {
    /// Number of replicas.
    pub replicas: u64,
    /// Number of partitions of which it is the preferred leader.
    pub leaders: u64,
    /// Total size of the replicas.
    pub bytes: u64,
}

/// Why a partition cannot be reassigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// No other broker may receive a replica.
    TooFewBrokers,
    /// The brokers that may receive the replica have no space for it.
    NoSpace,
    /// There is no leader to copy from. An empty new replica could also win an unclean election.
    NoLeader,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooFewBrokers => {
                "every live broker already has a replica, is cordoned or is being drained"
            }
            Self::NoSpace => "no eligible broker has enough free disk space",
            Self::NoLeader => "the partition has no leader to copy from",
        })
    }
}

/// The change to one partition: any of a reassignment, moves between log directories, and a leader election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Move {
    /// The partition.
    pub partition: TopicPartition,
    /// The replicas, without those that a reassignment in progress is adding.
    pub from: Vec<NodeId>,
    /// The new replicas.
    pub to: Vec<NodeId>,
    /// The log directories of new and moved replicas, on brokers that have several.
    pub placements: Vec<Placement>,
    /// Size of one replica.
    pub bytes: u64,
    /// Whether the move was already in progress when it was planned.
    pub is_running: bool,
    /// Whether a preferred leader election follows.
    pub elects_leader: bool,
    /// Under which conditions the move may start.
    pub necessity: Necessity,
    /// The partition's target when the move was planned. If it changes, the move is outdated.
    pub(crate) planned_from: Vec<NodeId>,
    pub(crate) topic_id: TopicId,
}

impl Move {
    /// A move to exactly these replicas.
    pub fn new(name: &TopicPartition, partition: &Partition, to: Vec<NodeId>) -> Self {
        let planned_from = Vec::from_iter(partition.target());
        Self {
            partition: name.clone(),
            from: partition.original().collect(),
            is_running: partition.is_moving() && to == planned_from,
            to,
            placements: Vec::new(),
            bytes: partition.bytes(),
            elects_leader: false,
            necessity: Necessity::Explicit,
            planned_from,
            topic_id: partition.topic_id,
        }
    }

    /// The brokers that get a new replica.
    pub fn added(&self) -> impl Iterator<Item = NodeId> {
        self.to.iter().copied().filter(|id| !self.from.contains(id))
    }

    /// The brokers that move their replica to another log directory.
    pub fn relocated(&self) -> impl Iterator<Item = NodeId> {
        self.placements.iter().map(|it| it.broker).filter(|id| self.from.contains(id))
    }

    /// The bytes that the move copies.
    pub fn copied_bytes(&self) -> u64 {
        self.added().chain(self.relocated()).map(|_| self.bytes).sum()
    }
}

/// The log directory for a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placement {
    /// The broker.
    pub broker: NodeId,
    /// The path of one of its log directories.
    pub path: String,
}

/// Under which conditions a move may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Necessity {
    /// The operator chose the replicas, so it always starts.
    Explicit,
    /// It starts if the partition has a leader and the new brokers still accept replicas.
    Required,
    /// It only improves the balance, so all replicas must also be in sync.
    Optional,
}
