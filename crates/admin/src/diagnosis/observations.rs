//! What one user, on one machine, has seen of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use ottla_client::{
    ClusterMetadata, HostPort, Node, QuorumDescription, Reassignment, TopicPartition,
};
use ottla_planner::throttle::Configs;
use ottla_types::{NodeId, PartitionIndex};
use serde::Deserialize;

use super::Gap;
use crate::cluster::nodes::ottla_release;

/// A value, or why it could not be observed.
pub(crate) type Observed<T> = Result<T, Gap>;

/// The eligible leader replicas (those with all committed records) of a topic's partitions. A partition without an entry
/// has none.
pub(super) type EligibleReplicas = BTreeMap<PartitionIndex, Vec<NodeId>>;

/// Where a diagnosis runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vantage {
    /// On a client's machine, for which only the listener that it uses has to work.
    Client,
    /// In a broker's console, which also checks the listeners that it does not use.
    Broker,
}

/// The input of [`diagnose`](super::diagnose).
#[derive(Debug)]
pub(crate) struct Observations {
    pub(super) vantage: Vantage,
    /// The live brokers, and the topics that the user may describe.
    pub(crate) metadata: ClusterMetadata,
    /// The registered brokers, including fenced ones.
    pub(crate) brokers: Vec<BrokerObservation>,
    /// The advertised addresses of all listeners, which only Ottla lists.
    pub(super) listeners: Observed<Listeners>,
    /// Whether `brokers` can have fenced ones, which it cannot before Kafka 4.0.
    pub(super) lists_fenced: bool,
    /// The controller's reason for rejecting a topic with its own `default.replication.factor`, where that applies.
    pub(super) default_replicas_rejection: Observed<Option<String>>,
    /// The cluster-wide broker defaults, which hold the broker modes and the balancer's configs.
    pub(super) defaults: Configs,
    /// The reassignments in progress.
    pub(super) reassignments: Observed<BTreeMap<TopicPartition, Reassignment>>,
    /// `min.insync.replicas` of each topic with out-of-sync replicas.
    pub(super) min_isr: BTreeMap<String, Observed<usize>>,
    /// The eligible leader replicas of each topic with a leaderless partition.
    pub(super) eligible: BTreeMap<String, Observed<EligibleReplicas>>,
    /// The internal topics that the user may not describe, so that they may exist although `metadata` lacks them.
    pub(super) hidden_topics: BTreeSet<String>,
    /// The unreachable and unlisted brokers that have fetched metadata since, and so are running.
    pub(super) still_fetching: BTreeSet<NodeId>,
    pub(super) has_share_groups: bool,
    /// The metadata quorum.
    pub(crate) quorum: QuorumState,
    /// The leader's description of another quorum with this cluster's id.
    pub(super) quorum_conflict: Option<String>,
    /// The voters that follow a leader of the other implementation, Kafka or Ottla.
    pub(super) standbys: BTreeSet<NodeId>,
}

/// What was seen of one registered broker.
#[derive(Debug)]
pub(crate) struct BrokerObservation {
    /// Its registration.
    pub(crate) node: Node,
    /// What its advertised address leads to.
    pub(crate) contact: Contact,
    /// The configs that the checks need.
    pub(super) configs: Observed<BTreeMap<String, String>>,
    /// Its log directories.
    pub(crate) directories: Observed<Vec<Directory>>,
    /// Whether the request for those got no response.
    pub(super) have_directories_timed_out: bool,
    /// The problems that an Ottla broker reports itself, as in `/healthz`.
    pub(super) storage_problems: Vec<String>,
    /// The leaders that an Ottla broker keeps failing to fetch from.
    pub(super) fetch_errors: Vec<FetchError>,
    /// Why those are not known.
    pub(super) fetch_errors_gap: Option<Gap>,
}

/// An entry of `ottla.status.fetch.errors`.
#[derive(Debug, Deserialize)]
pub(super) struct FetchError {
    pub(super) leader: u32,
    /// The last error.
    pub(super) error: String,
    /// The topic ids and indexes of the affected partitions, unless those are all of that leader's.
    pub(super) partitions: Option<BTreeSet<(String, u32)>>,
}

/// The result of connecting to a broker's advertised address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    /// This broker responded.
    Responds,
    /// Nothing listens there.
    Refused,
    /// The connection or its first request timed out.
    Silent,
    /// The connection was accepted, and closed without a response.
    Closes,
    /// A broker of the cluster with this id responded.
    OtherCluster(String),
    /// Another broker of this cluster responded.
    OtherBroker,
    /// The address is one that only a listener can use, such as 0.0.0.0.
    Wildcard,
    /// The TLS handshake failed because of a certificate, for this reason.
    Insecure(String),
    /// Any other error, such as that of resolving the name.
    Failed(String),
}

/// The listeners of the registered brokers.
#[derive(Debug)]
pub(super) struct Listeners {
    /// The name of the listener that this client uses.
    pub(super) current: String,
    /// The name of the listener that followers fetch from.
    pub(super) inter_broker: String,
    pub(super) endpoints: Vec<Endpoint>,
}

/// The address that one broker advertises on one listener.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) broker: NodeId,
    pub(super) listener: String,
    pub(super) address: HostPort,
    /// `None` if the address was not tried.
    pub(super) probe: Option<Probe>,
}

/// The result of opening a TCP connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Connects,
    Refused,
    /// A timeout, or any other error.
    Failed(String),
}

/// A log directory.
#[derive(Debug)]
pub(crate) struct Directory {
    /// The path on the broker's machine.
    pub(crate) path: String,
    /// Why the directory is offline.
    pub(crate) error: Option<String>,
    /// The usable and the total bytes of its file system.
    pub(crate) space: Option<(u64, u64)>,
    /// Whether it takes no new replicas.
    pub(super) is_cordoned: bool,
}

/// What is known of the metadata quorum.
#[derive(Debug)]
pub(crate) enum QuorumState {
    /// The leader's description, and the local times between which the leader wrote it.
    Led(QuorumDescription, [SystemTime; 2]),
    /// No broker that was asked reached a leader, for this reason.
    Leaderless(String),
    /// It could not be described.
    Unchecked(Gap),
}

impl BrokerObservation {
    /// A broker that was not asked for anything, because it is fenced or cannot be reached.
    pub(super) fn without_details(node: Node, contact: Contact) -> Self {
        let gap = Gap::not_ready("no broker responds at its advertised address");

        Self {
            node,
            contact,
            configs: Err(gap.clone()),
            directories: Err(gap),
            have_directories_timed_out: false,
            storage_problems: Vec::new(),
            fetch_errors: Vec::new(),
            fetch_errors_gap: None,
        }
    }

    /// Whether clients on this machine can use the broker.
    pub(crate) fn is_serving(&self) -> bool {
        !self.node.fenced && self.contact == Contact::Responds
    }

    /// Whether the broker is known to take no new replicas.
    pub(super) fn is_cordoned(&self) -> bool {
        let online = self.directories.iter().flatten().filter(|it| it.error.is_none());
        online.map(|it| it.is_cordoned).reduce(|all, one| all && one).unwrap_or(false)
    }

    /// Whether the broker runs Ottla, if that is known.
    pub(super) fn runs_ottla(&self) -> Option<bool> {
        let configs = self.configs.as_ref().ok()?;
        let entries = configs.iter().map(|(key, value)| (key.as_str(), Some(value.as_str())));

        Some(ottla_release(entries).is_some())
    }
}

impl Observations {
    pub(super) fn quorum(&self) -> Option<&QuorumDescription> {
        match &self.quorum {
            QuorumState::Led(quorum, _) => Some(quorum),
            QuorumState::Leaderless(_) | QuorumState::Unchecked(_) => None,
        }
    }

    /// Whether each broker runs Ottla, as far as that is known.
    pub(super) fn runs_ottla(&self) -> BTreeMap<NodeId, bool> {
        self.brokers.iter().filter_map(|it| Some((it.node.id, it.runs_ottla()?))).collect()
    }

    /// The brokers that have replicas, but are not listed.
    pub(super) fn unlisted_brokers(&self) -> BTreeSet<NodeId> {
        let partitions = self.metadata.topics.iter().flat_map(|topic| &topic.partitions);
        let mut ids = BTreeSet::from_iter(partitions.flat_map(|it| it.replicas.iter().copied()));

        for broker in &self.brokers {
            ids.remove(&broker.node.id);
        }
        ids
    }

    /// The name of the inter-broker listener, if this client is known to use it.
    pub(super) fn used_inter_broker_listener(&self) -> Option<&str> {
        let listeners = self.listeners.as_ref().ok()?;
        (listeners.current == listeners.inter_broker).then_some(&listeners.current)
    }

    pub(super) fn is_live(&self, id: NodeId) -> bool {
        self.brokers.iter().any(|it| it.node.id == id && !it.node.fenced)
    }
}
