//! Views of an image for request handlers: nodes by listener, and partitions as clients see them.
//!
//! They are independent of the wire format; a handler converts them to its response.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_types::{LeaderEpoch, NodeId, PartitionIndex};

use super::ClusterImage;
use super::broker::{BrokerRegistration, Endpoint};
use super::resource::ConfigResource;
use super::topic::PartitionState;

/// Why a client cannot reach a partition's leader through the client's listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaProblem {
    /// There is no leader, or its broker is not registered: LEADER_NOT_AVAILABLE.
    NoLeader,
    /// The leader's broker does not have this listener: LISTENER_NOT_FOUND (LEADER_NOT_AVAILABLE
    /// for Metadata below version 6).
    NoListener,
}

/// A partition in the responses to Metadata and DescribeTopicPartitions on one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// The partition.
    pub partition: PartitionIndex,
    /// The leader, if the client can reach it.
    pub leader: Result<NodeId, ReplicaProblem>,
    /// Leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// All replicas.
    pub replicas: Vec<NodeId>,
    /// Replicas in sync.
    pub isr: Vec<NodeId>,
    /// Replicas that the client cannot reach, or whose directory is offline.
    pub offline: Vec<NodeId>,
    /// Eligible leader replicas.
    pub elr: Vec<NodeId>,
    /// The last known leader while the partition is leaderless; otherwise empty.
    pub last_known_elr: Vec<NodeId>,
}

impl ClusterImage {
    /// Unfenced brokers that have this listener, by id.
    pub fn alive_brokers<'a>(
        &'a self,
        listener: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<BrokerRegistration>, &'a Endpoint)> {
        let alive = self.brokers().values().filter(|broker| !broker.fenced);
        alive.filter_map(move |broker| Some((broker, broker.endpoint(listener)?)))
    }

    /// The broker's endpoint for this listener, even if the broker is fenced.
    pub fn endpoint(&self, node: NodeId, listener: &str) -> Option<&Endpoint> {
        self.broker(node)?.endpoint(listener)
    }

    /// Whether a client of this listener can reach the broker.
    pub fn is_reachable(&self, node: NodeId, listener: &str) -> bool {
        self.broker(node).is_some_and(|b| !b.fenced && b.endpoint(listener).is_some())
    }

    /// A partition as a client of this listener sees it.
    pub fn partition_view(
        &self,
        partition: PartitionIndex,
        state: &PartitionState,
        listener: &str,
    ) -> PartitionView {
        let offline = state.replicas.iter().zip(&state.directories).filter(|(node, dir)| {
            let online_dir = self.broker(**node).is_some_and(|b| b.has_online_dir(**dir));
            !self.is_reachable(**node, listener) || !online_dir
        });
        let leader = match state.leader.map(|leader| (leader, self.broker(leader))) {
            None | Some((_, None)) => Err(ReplicaProblem::NoLeader),
            Some((leader, Some(broker))) => {
                broker.endpoint(listener).map(|_| leader).ok_or(ReplicaProblem::NoListener)
            }
        };
        PartitionView {
            partition,
            leader,
            leader_epoch: state.leader_epoch,
            offline: offline.map(|(node, _)| *node).collect(),
            replicas: state.replicas.clone(),
            isr: state.isr.clone(),
            elr: state.elr.clone(),
            last_known_elr: state.last_known_elr.clone(),
        }
    }

    /// A broker's dynamic configs, highest precedence first: per-broker, then the cluster-wide default.
    pub fn broker_config_layers(&self, node: NodeId) -> [Arc<BTreeMap<String, String>>; 2] {
        let layer = |resource| self.config(&resource).cloned().unwrap_or_default();
        [layer(ConfigResource::broker(node)), layer(ConfigResource::every_broker())]
    }
}
