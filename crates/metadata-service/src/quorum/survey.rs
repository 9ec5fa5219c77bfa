//! Finds out what the other voters are running: Kafka, a standby or Raft. A quorum with a leader sends no probes, except
//! after an election or a controller's restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use ottla_client::{ClientError, Connection};
use ottla_codec::Str;
use ottla_node_context::{ControllerView, Link, LinkTimeouts, NodeContext};
use ottla_partitions::METADATA_TOPIC;
use ottla_protocol::begin_quorum_epoch_request::{LeaderEndpoint, PartitionData, TopicData};
use ottla_protocol::{ApiKey, BeginQuorumEpochRequest};
use ottla_quorum::{
    Inquiry, InquiryResponse, LogId, PeerState, Peers, QuorumConfig, ReplicaKey, VoterSet,
};
use ottla_types::{LeaderEpoch, MonoTime, NodeId};
use tokio::runtime::Handle;

use super::fetch_snapshot::FetchError;
use super::handle::{Command, HandoverCommand};
use crate::peers::{INQUIRY_VERSION, PEER_API, encode_frame};

/// The pause between two probes of a voter while any voter is not in this node's raft log, and otherwise.
const MIXED_INTERVAL: Duration = Duration::from_millis(100);
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a probe.
pub(crate) struct Probed {
    node: NodeId,
    link: Link,
    state: PeerState,
    /// The epoch of a Kafka voter that knows no leader, and has rejected this node's announcement.
    pub(super) later_epoch: Option<LeaderEpoch>,
}

#[derive(Default)]
struct Probes {
    is_running: bool,
    /// Whether a probe is due regardless of the interval.
    is_requested: bool,
    last_end: MonoTime,
    link: Option<Link>,
    /// Whether the voter ran Kafka when it last responded; `None` until it has.
    is_kafka: Option<bool>,
}

pub(super) struct Survey {
    pub(super) client: PeerClient,
    config: QuorumConfig,
    runtime: Handle,
    commands: Sender<Command>,
    states: BTreeMap<NodeId, PeerState>,
    probes: BTreeMap<NodeId, Probes>,
    deadline: Option<MonoTime>,
}

impl Survey {
    pub(super) fn new(client: PeerClient, config: QuorumConfig, commands: Sender<Command>) -> Self {
        let (states, probes) = Default::default();
        Self {
            client,
            config,
            runtime: Handle::current(),
            commands,
            states,
            probes,
            deadline: None,
        }
    }

    pub(super) fn peers<'a>(&'a self, voters: &'a VoterSet) -> Peers<'a> {
        Peers::new(self.config.own, voters, &self.states)
    }

    pub(super) fn is_kafka(&self, node: NodeId) -> bool {
        self.probes.get(&node).is_some_and(|it| it.is_kafka == Some(true))
    }

    pub(super) fn has_kafka_voter(&self) -> bool {
        self.probes.values().any(|it| it.is_kafka == Some(true))
    }

    /// Whether all other voters ran Ottla when they last responded.
    pub(super) fn has_only_ottla_voters(&self) -> bool {
        self.probes.values().all(|it| it.is_kafka == Some(false))
    }

    /// When [`Self::poll`] starts the next probe.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.deadline
    }

    /// Probes every voter once more.
    pub(super) fn request_probes(&mut self) {
        self.probes.values_mut().for_each(|it| it.is_requested = true);
    }

    /// Probes a voter that has fetched as only Kafka and standbys do, unless it is known to be one of them.
    pub(super) fn on_fetch(&mut self, node: NodeId) {
        let is_known =
            matches!(self.states.get(&node), Some(PeerState::Kafka | PeerState::Standby(_)));
        self.probes.entry(node).and_modify(|it| it.is_requested |= !is_known);
    }

    /// Records what a voter's request or response has shown.
    pub(super) fn record(&mut self, node: NodeId, state: PeerState) {
        let Some(probes) = self.probes.get_mut(&node) else { return };
        if state != PeerState::Unreachable {
            probes.is_kafka = Some(state == PeerState::Kafka);
        }
        self.states.insert(node, state);
    }

    pub(super) fn on_probed(&mut self, Probed { node, link, state, .. }: Probed) {
        let last_end = self.client.node.clock.now();
        self.record(node, state);
        if let Some(probes) = self.probes.get_mut(&node) {
            probes.is_running = false;
            probes.last_end = last_end;
            probes.link = Some(link);
        }
    }

    /// Starts the probes that are due. They repeat as long as `is_repeating` is set.
    pub(super) fn poll(&mut self, voters: &VoterSet, inquiry: &Inquiry, is_repeating: bool) {
        self.probes.retain(|node, _| voters.get(*node).is_some());

        let is_other = |state: &PeerState| match (state, inquiry.state) {
            (PeerState::Raft(log, _), PeerState::Raft(own, _)) => *log != own,
            (PeerState::Unreachable, PeerState::Raft(..)) => false,
            _ => true,
        };
        let is_mixed = self.has_kafka_voter() || self.states.values().any(is_other);
        let now = self.client.node.clock.now();
        let interval = if is_mixed { MIXED_INTERVAL } else { INTERVAL };

        self.deadline = None;
        for voter in voters.keys().filter(|key| key.node != inquiry.sender.node) {
            let new = || Probes { is_requested: true, ..Probes::default() };
            let probes = self.probes.entry(voter.node).or_insert_with(new);
            let due = probes.last_end.after(interval);
            if probes.is_running {
                continue;
            }

            if std::mem::take(&mut probes.is_requested) || is_repeating && due <= now {
                let link = probes.link.take();
                probes.is_running = true;
                self.start_probe(voter, link, inquiry.clone());
            } else if is_repeating {
                self.deadline = self.deadline.into_iter().chain([due]).min();
            } else {
                probes.link = None;
            }
        }
    }

    fn start_probe(&self, voter: ReplicaKey, link: Option<Link>, inquiry: Inquiry) {
        let client = self.client.clone();
        let commands = self.commands.clone();
        let announcement = match inquiry.state {
            PeerState::Raft(_, Some(epoch)) => Some(announcement(&self.config, voter, epoch)),
            _ => None,
        };
        self.runtime.spawn(async move {
            let node = voter.node;
            let mut link = link.unwrap_or_else(|| client.new_link());
            let probed = client.probe(&mut link, node, &inquiry, announcement).await;
            let (state, later_epoch) = probed.unwrap_or_else(|error| {
                tracing::debug!(%node, %error, "failed to probe a voter");
                link.close();
                (PeerState::Unreachable, None)
            });
            let probed = Probed { node, link, state, later_epoch };
            // Fails only if the quorum thread has exited.
            let _ = commands.send(HandoverCommand::Probed(probed).into());
        });
    }
}

/// Tells a Kafka voter that this node leads the epoch. It would otherwise follow its old leader until that times out.
fn announcement(
    config: &QuorumConfig,
    voter: ReplicaKey,
    epoch: LeaderEpoch,
) -> BeginQuorumEpochRequest {
    let partition = PartitionData {
        partition_index: 0,
        voter_directory_id: voter.directory.unwrap_or_default().0,
        leader_id: config.own.node.to_wire(),
        leader_epoch: epoch.to_wire(),
    };
    let endpoints = config.endpoints.iter().map(|it| LeaderEndpoint {
        name: Str::from(it.name.as_str()),
        host: Str::from(it.host.as_str()),
        port: it.port,
    });
    let topic_name = Str::from_static(METADATA_TOPIC);
    BeginQuorumEpochRequest {
        cluster_id: Some(Str::from(config.cluster_id.as_str())),
        voter_id: voter.node.to_wire(),
        topics: vec![TopicData { topic_name, partitions: vec![partition] }],
        leader_endpoints: endpoints.collect(),
    }
}

/// Sends inquiries to other controllers.
#[derive(Clone)]
pub(super) struct PeerClient {
    pub(super) node: Arc<NodeContext>,
    pub(super) controllers: Arc<ControllerView>,
}

impl PeerClient {
    fn new_link(&self) -> Link {
        Link::new(format!("controller-{}-handover", self.node.id()))
    }

    async fn connect(&self, link: &mut Link, to: NodeId) -> Result<Connection, FetchError> {
        let address =
            self.controllers.remote_address(&self.node, to).ok_or(FetchError::NoAddress(to))?;
        let timeouts = LinkTimeouts { connect: TIMEOUT, request: TIMEOUT };
        Ok(link.connect(&address, timeouts, &self.node.outgoing.load_full().controllers).await?)
    }

    async fn probe(
        &self,
        link: &mut Link,
        to: NodeId,
        inquiry: &Inquiry,
        announcement: Option<BeginQuorumEpochRequest>,
    ) -> Result<(PeerState, Option<LeaderEpoch>), FetchError> {
        let connection = self.connect(link, to).await?;
        let offers = |key| connection.api_versions().api_keys.iter().any(|api| api.api_key == key);
        if offers(PEER_API) {
            return Ok((self.send(&connection, inquiry).await?.state, None));
        }
        // An earlier release of Ottla offers neither API.
        if !offers(ApiKey::Vote.key()) {
            return Ok((PeerState::Raft(LogId::default(), None), None));
        }
        let Some(announcement) = announcement else { return Ok((PeerState::Kafka, None)) };
        let response = connection.send(&announcement).await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let leaderless = partitions.find(|it| it.leader_id < 0);
        Ok((PeerState::Kafka, leaderless.and_then(|it| LeaderEpoch::from_wire(it.leader_epoch))))
    }

    /// Sends an inquiry to an Ottla controller, on a new connection.
    pub(super) async fn inquire(
        &self,
        to: NodeId,
        inquiry: &Inquiry,
    ) -> Result<InquiryResponse, FetchError> {
        self.send(&self.connect(&mut self.new_link(), to).await?, inquiry).await
    }

    async fn send(
        &self,
        connection: &Connection,
        inquiry: &Inquiry,
    ) -> Result<InquiryResponse, FetchError> {
        let message = inquiry.encode(self.node.cluster_id());
        let encode = |correlation| encode_frame(correlation, INQUIRY_VERSION, message);
        let frame = connection.outbound().call(TIMEOUT, encode).await.map_err(ClientError::from)?;
        // The header is the correlation id.
        InquiryResponse::parse(frame.slice(frame.len().min(4)..)).map_err(|_| FetchError::Malformed)
    }
}
