//! Cluster metadata: brokers, topics, leaders.

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::{MetadataResponse, metadata_response};
use ottla_types::{HostPort, LeaderEpoch, NodeId, PartitionIndex, Uuid};

use crate::error::BrokerError;
use crate::permission::{Requires as _, Resource};

/// A Metadata response.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ClusterMetadata {
    /// The cluster id.
    pub cluster_id: Option<String>,
    /// The broker that handles controller requests. With KRaft it may be any broker.
    pub controller: Option<NodeId>,
    /// The live brokers, with their advertised addresses on the listener that received the request.
    pub brokers: Vec<Node>,
    /// The requested topics, in the broker's order.
    pub topics: Vec<TopicMetadata>,
}

/// A broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Node {
    /// The node id.
    pub id: NodeId,
    /// The advertised address.
    pub address: HostPort,
    /// The broker's rack.
    pub rack: Option<String>,
    /// Whether the broker is fenced; only DescribeCluster reports this.
    pub fenced: bool,
}

/// A topic.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TopicMetadata {
    /// The topic name.
    pub name: String,
    /// The topic id; zero from brokers older than 2.8.
    pub id: Uuid,
    /// The error, if the broker returned no metadata for the topic.
    pub error: Option<BrokerError>,
    /// Whether this is an internal topic.
    pub internal: bool,
    /// The partitions, sorted by index.
    pub partitions: Vec<PartitionMetadata>,
}

/// A partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionMetadata {
    /// The partition index.
    pub index: PartitionIndex,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The leader epoch.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Brokers with a replica; the first one is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// Replicas on a broker or disk that is down.
    pub offline: Vec<NodeId>,
}

impl ClusterMetadata {
    pub(crate) fn from_wire(response: MetadataResponse, creates_topics: bool) -> Self {
        let brokers = response.brokers.iter().filter_map(|broker| {
            let id = NodeId::from_wire(broker.node_id)?;
            Node::from_wire(id, &broker.host, broker.port, broker.rack.as_ref())
        });
        Self {
            cluster_id: response.cluster_id.as_deref().map(str::to_owned),
            controller: NodeId::from_wire(response.controller_id),
            brokers: brokers.collect(),
            topics: response
                .topics
                .into_iter()
                .map(|it| TopicMetadata::from_wire(it, creates_topics))
                .collect(),
        }
    }

    /// The broker with this id.
    pub fn broker(&self, id: NodeId) -> Option<&Node> {
        self.brokers.iter().find(|node| node.id == id)
    }

    /// The topic with this name, if it was requested.
    pub fn topic(&self, name: &str) -> Option<&TopicMetadata> {
        self.topics.iter().find(|topic| topic.name == name)
    }
}

impl Node {
    pub(crate) fn from_wire(id: NodeId, host: &Str, port: i32, rack: Option<&Str>) -> Option<Self> {
        let address = HostPort::new(host.as_str(), u16::try_from(port).ok()?);
        let rack = rack.map(|rack| rack.as_str().to_owned());
        Some(Self { id, address, rack, fenced: false })
    }
}

impl TopicMetadata {
    /// The partition with this index, found by binary search.
    pub fn partition(&self, index: PartitionIndex) -> Option<&PartitionMetadata> {
        self.partitions.get(self.partitions.binary_search_by_key(&index, |it| it.index).ok()?)
    }

    fn from_wire(topic: metadata_response::MetadataResponseTopic, may_create: bool) -> Self {
        let name = topic.name.as_deref().unwrap_or_default().to_owned();
        let what = || format!("topic {name}");
        let resource = if may_create { Resource::NewTopic(&name) } else { Resource::Topic(&name) };
        let error = BrokerError::check(topic.error_code, None, what)
            .requires(Operation::Describe, resource)
            .err();

        let mut partitions: Vec<_> =
            topic.partitions.iter().filter_map(PartitionMetadata::from_wire).collect();
        partitions.sort_by_key(|partition| partition.index);
        Self { id: topic.topic_id, error, internal: topic.is_internal, partitions, name }
    }
}

impl PartitionMetadata {
    fn from_wire(partition: &metadata_response::MetadataResponsePartition) -> Option<Self> {
        Some(Self {
            index: PartitionIndex::from_wire(partition.partition_index)?,
            leader: NodeId::from_wire(partition.leader_id),
            leader_epoch: LeaderEpoch::from_wire(partition.leader_epoch),
            replicas: node_ids(&partition.replica_nodes),
            isr: node_ids(&partition.isr_nodes),
            offline: node_ids(&partition.offline_replicas),
        })
    }
}

pub(crate) fn node_ids(raw: &[i32]) -> Vec<NodeId> {
    raw.iter().copied().filter_map(NodeId::from_wire).collect()
}
