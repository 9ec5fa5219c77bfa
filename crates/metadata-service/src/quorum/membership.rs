//! Maintains a controller's quorum membership, in a task separate from the quorum thread.
//!
//! The leader sends no messages to a non-voting controller and cannot reach one whose address has changed. While such a
//! controller has no contact with a leader, it discovers the leader by sending Fetch requests to the other controllers,
//! and sends that leader a hello message. Once it is following, it keeps its voter entry up to date (UpdateRaftVoter)
//! and adds itself as a voter if `controller.quorum.auto.join.enable` is set (KIP-1186).
//!
//! While there is no leader, the task also logs which controllers are unreachable.

use std::sync::Arc;
use std::time::Duration;

use ottla_client::HostPort;
use ottla_codec::Str;
use ottla_net::Outbound;
use ottla_node_context::{ControllerView, Downgrade, Forwarder, NodeContext};
use ottla_protocol::{
    AddRaftVoterRequest, RemoveRaftVoterRequest, UpdateRaftVoterRequest, add_raft_voter_request,
    update_raft_voter_request,
};
use ottla_quorum::{
    KRaftVersion, MetadataFetchPosition, PeerHello, ReplicaKey, SnapshotId, Voter, VoterSet,
    is_recovery_between,
};
use ottla_sys::essential;
use ottla_types::{ErrorCode, LeaderEpoch, NodeId};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::log_fetcher::LogFetcher;
use super::{QuorumHandle, QuorumStatus};
use crate::peers::{connect, send_hello};

mod addresses;
mod other_quorums;

const CHECKS_PER_FETCH_TIMEOUT: u32 = 8;
/// How many periodic checks a voter without a leader waits for an election before it asks other controllers who the
/// leader is.
const ELECTION_WAIT_CHECKS: usize = 16;
/// After this many failed attempts, UpdateRaftVoter is sent only on every such attempt. The leader logs each rejected
/// address, and a quorum can run with one indefinitely.
const UPDATE_RETRY_PERIOD: usize = 8;
/// How long the quorum may have no leader before the first warning, and the additional delay before each later one.
const NO_LEADER_WARNING_DELAY: Duration = Duration::from_secs(5);
const NO_LEADER_WARNING_BACKOFF: Duration = Duration::from_secs(25);

/// Arguments for starting the membership task.
#[derive(Clone)]
pub struct MembershipArgs {
    /// This node.
    pub node: Arc<NodeContext>,
    /// Known controller addresses and the current leader.
    pub controllers: Arc<ControllerView>,
    /// Sends requests to the active controller.
    pub forwarder: Forwarder,
    /// Handle to the quorum thread.
    pub quorum: QuorumHandle,
}

impl MembershipArgs {
    /// All known controller addresses, except those that are evidently this node's.
    fn other_addresses(&self) -> Vec<HostPort> {
        let local = self.controllers.address(&self.node, self.node.id());
        let is_local = |at: &HostPort| {
            local.as_ref().is_some_and(|local| {
                local.port == at.port && (at.host == local.host || at.host == "localhost")
            })
        };
        let mut addresses = self.controllers.all_addresses(&self.node);
        addresses.retain(|at| at.port != 0 && !is_local(at) && !self.is_advertised(at));
        addresses
    }

    fn is_advertised(&self, address: &HostPort) -> bool {
        self.quorum
            .local_voter
            .endpoints
            .iter()
            .any(|it| it.host == address.host && it.port == address.port)
    }
}

/// Spawns the membership task. Abort the handle to stop it.
pub fn spawn_membership_task(args: MembershipArgs) -> JoinHandle<()> {
    let local_voter = args.quorum.local_voter.clone();
    let fetcher = LogFetcher::new(args.node.clone(), args.quorum.metrics.clone());
    let (greeted_leader, greeted) = watch::channel(None);
    let warnings = warn_while_leaderless(args.clone(), greeted);
    let task = MembershipTask {
        args: args.clone(),
        local_voter,
        fetcher,
        hello_connection: None,
        greeted_leader,
        discovery_attempts: 0,
        leaderless_checks: 0,
        has_logged_obstacle: false,
        update_accepted_in_epoch: None,
        failed_updates: 0,
        checked_leader: None,
    };

    tokio::spawn(essential::task("quorum membership", async move {
        tokio::join!(
            task.run(),
            warnings,
            addresses::announce_while_out_of_contact(&args),
            other_quorums::watch_for_other_quorums(&args)
        );
    }))
}

/// Periodically logs what this controller is waiting for while it knows no leader.
async fn warn_while_leaderless(
    args: MembershipArgs,
    greeted_leader: watch::Receiver<Option<NodeId>>,
) {
    let MembershipArgs { node, controllers, quorum, .. } = args;
    let mut has_set_obstacle = false;

    loop {
        controllers.wait_until_leaderless_for(NO_LEADER_WARNING_DELAY).await;
        let status = quorum.status();
        let unreachable = describe_unreachable(&node, &controllers, &status.voters).await;
        // A leader may have appeared while the voters were being probed.
        if quorum.leader().is_some() {
            continue;
        }

        let leader = *greeted_leader.borrow();
        // Without a leader, clear the obstacle only if this task has set it.
        if leader.is_some() || has_set_obstacle {
            node.registration.set_obstacle(leader.map(crate::startup_obstacle::of_silent_leader));
            has_set_obstacle = leader.is_some();
        }

        match (leader, status.voters.len()) {
            (Some(leader), _) => {
                let endpoint = quorum.local_voter.endpoints.first();
                tracing::warn!(
                    %leader,
                    advertised = endpoint.map(|it| HostPort::new(it.host.clone(), it.port).to_string()),
                    "the metadata quorum has a leader, but it has not connected to this controller; check that it \
                     can reach the controller listener's address in advertised.listeners"
                );
            }
            (None, 0) => tracing::warn!(
                %unreachable,
                "waiting for the bootstrap servers to report a metadata quorum leader; an election needs a majority \
                 of the voters"
            ),
            (None, count) => tracing::warn!(
                %unreachable,
                "waiting for a metadata quorum leader; an election needs a majority of the voters ({} of {count})",
                count / 2 + 1
            ),
        }
        tokio::time::sleep(NO_LEADER_WARNING_BACKOFF).await;
    }
}

/// Connects to each other voter, or to each bootstrap server if no voter is known, and lists the failures.
async fn describe_unreachable(
    node: &NodeContext,
    controllers: &ControllerView,
    voters: &VoterSet,
) -> String {
    let mut targets = Vec::new();
    let mut failures = Vec::new();
    for id in voters.keys().map(|key| key.node).filter(|id| *id != node.id()) {
        match controllers.remote_address(node, id) {
            Some(address) => targets.push((format!("{id}@{address}"), address)),
            None => failures.push(format!("{id} (address unknown)")),
        }
    }
    if voters.is_empty() {
        let addresses = controllers.all_addresses(node);
        targets.extend(addresses.into_iter().map(|address| (address.to_string(), address)));
    }
    for (name, address) in targets {
        if let Err(error) = connect(node, &address).await {
            let cause = std::error::Error::source(&error).map(|source| format!(": {source}"));
            failures.push(format!("{name} ({error}{})", cause.unwrap_or_default()));
        }
    }
    if failures.is_empty() { "none".to_owned() } else { failures.join(", ") }
}

struct MembershipTask {
    args: MembershipArgs,
    local_voter: Arc<Voter>,
    fetcher: LogFetcher,
    /// The connection of the last hello message, kept open until the message is sent.
    hello_connection: Option<Outbound>,
    /// The leader that got the last hello message, until it contacts this node or a controller reports no leader.
    greeted_leader: watch::Sender<Option<NodeId>>,
    discovery_attempts: usize,
    /// Consecutive checks without a known leader and leader address.
    leaderless_checks: usize,
    /// Whether the search for a leader has shown a misconfiguration.
    has_logged_obstacle: bool,
    /// In a static quorum, the epoch whose leader has accepted this voter's UpdateRaftVoter request.
    update_accepted_in_epoch: Option<LeaderEpoch>,
    /// Consecutive attempts to update this voter's entry that failed or were skipped.
    failed_updates: usize,
    /// The last leader whose log was compared with this node's.
    checked_leader: Option<(NodeId, LeaderEpoch)>,
}

impl MembershipTask {
    async fn run(mut self) {
        let fetch_timeout = self.args.node.config.load().quorum.fetch_timeout;
        loop {
            tokio::time::sleep(fetch_timeout / CHECKS_PER_FETCH_TIMEOUT).await;
            let status = self.args.quorum.status();
            // Treat the leader as unknown until its address is known; its messages may arrive before its address does.
            let Some(leader) = status.leader.filter(|leader| self.knows_address_of(*leader)) else {
                self.check_while_leaderless(&status).await;
                continue;
            };

            // What kept this node from a leader is resolved. The registration reports its own obstacles again.
            if self.leaderless_checks > 0 {
                self.leaderless_checks = 0;
                self.has_logged_obstacle = false;
                self.args.node.registration.set_obstacle(None);
            }
            self.greeted_leader.send_replace(None);

            if leader == self.local_voter.key.node {
                continue;
            }

            if self.is_from_other_recovery(leader, &status).await {
                return self.args.node.report_fatal(
                    "the metadata quorum was recovered twice, and this controller has followed the other recovery; stop \
                     the current leader, or run `ottla quorum recover` on it once more and then `ottla quorum rejoin` here".to_owned(),
                );
            }

            let is_entry_accepted = self.reconcile_voter_entry(&status).await;
            if !is_entry_accepted {
                tokio::time::sleep(fetch_timeout).await;
            }
        }
    }

    fn knows_address_of(&self, controller: NodeId) -> bool {
        controller == self.local_voter.key.node
            || self.args.controllers.remote_address(&self.args.node, controller).is_some()
    }

    /// Looks for the leader. A voter first allows some time for an election.
    async fn check_while_leaderless(&mut self, status: &QuorumStatus) {
        self.leaderless_checks += 1;
        let is_voter = status.voters.is_voter(self.local_voter.key);
        let awaits_election = is_voter && self.leaderless_checks <= ELECTION_WAIT_CHECKS;

        // In a mixed quorum, the quorum thread finds the leader, which may be Kafka.
        if !status.is_mixed && !awaits_election {
            self.discover_leader().await;
        }
    }

    /// Two recoveries of one quorum have the same Raft terms and indexes, so only the leader's offsets tell them apart.
    async fn is_from_other_recovery(&mut self, leader: NodeId, status: &QuorumStatus) -> bool {
        let epoch = status.epoch;
        let local = SnapshotId { end: status.high_watermark, epoch };
        if local.before_recovery().is_none()
            || status.is_mixed
            || self.checked_leader == Some((leader, epoch))
        {
            return false;
        }

        let MembershipArgs { node, controllers, .. } = &self.args;
        let Some(address) = controllers.remote_address(node, leader) else { return false };
        let position = MetadataFetchPosition { epoch, ..MetadataFetchPosition::default() };
        let fetched = self.fetcher.fetch(address, Some(self.local_voter.key), position).await;

        // The next check repeats a failed request.
        let Some(end) = fetched.ok().and_then(|it| it.response.high_watermark) else {
            return false;
        };
        self.checked_leader = Some((leader, epoch));
        local.is_on_other_branch(SnapshotId { end, epoch })
    }

    /// Queries one controller for the leader and sends that leader a hello message.
    async fn discover_leader(&mut self) {
        let MembershipArgs { node, controllers, .. } = &self.args;
        let addresses = controllers.all_addresses(node);
        self.discovery_attempts = self.discovery_attempts.wrapping_add(1);
        let index = self.discovery_attempts.checked_rem(addresses.len());
        let Some(address) = index.and_then(|index| addresses.get(index)) else { return };

        // Only the leader's id is needed, and the response to a Fetch without an epoch contains it.
        let position = MetadataFetchPosition::default();
        let fetched =
            self.fetcher.fetch(address.clone(), Some(self.local_voter.key), position).await;
        let fetched = match fetched {
            Ok(fetched) => fetched,
            Err(error) => {
                tracing::debug!(%address, %error, "failed to discover the leader from a controller");

                if let Some(cause) = crate::startup_obstacle::of_fetch(&error)
                    && !self.has_logged_obstacle
                {
                    tracing::error!(%address, "this node finds no quorum leader, and {cause}");
                    node.registration.set_obstacle(Some(cause));
                    self.has_logged_obstacle = true;
                }
                return;
            }
        };

        // Do not ask the leader on the other side of a forced recovery to replicate to this node.
        let status = self.args.quorum.status();
        let epoch = fetched.response.epoch;
        if is_recovery_between(epoch, status.epoch)
            || (is_recovery_between(status.epoch, epoch) && !status.voters.is_empty())
        {
            return;
        }

        let leader = fetched.response.leader.filter(|leader| *leader != self.local_voter.key.node);
        let found = fetched.endpoints.into_iter().find(|(node, _)| Some(*node) == leader);
        let Some((leader, leader_address)) = found else {
            // This node's own response says nothing about the others.
            if !self.args.is_advertised(address) {
                self.greeted_leader.send_replace(None);
            }
            return;
        };

        self.greet_leader(leader, leader_address).await;
    }

    async fn greet_leader(&mut self, leader: NodeId, address: HostPort) {
        let message = PeerHello::new(self.args.node.cluster_id(), &self.local_voter).encode();
        self.args.controllers.learn_address(leader, address.clone());
        match send_hello(&self.args.node, &address, message).await {
            Ok(open) => {
                tracing::debug!(%leader, %address, "sent a hello message to the leader");
                self.hello_connection = Some(open);
                self.greeted_leader.send_replace(Some(leader));
            }
            Err(error) => {
                tracing::debug!(%leader, %address, %error, "failed to send a hello message to the leader");
                self.greeted_leader.send_replace(None);
            }
        }
    }

    /// Brings this node's voter entry up to date; returns false if the leader did not accept the change.
    async fn reconcile_voter_entry(&mut self, status: &QuorumStatus) -> bool {
        let dynamic = status.kraft_version == KRaftVersion::Dynamic;
        let entry = status.voters.get(self.local_voter.key.node);
        match entry.filter(|entry| entry.key.matches(self.local_voter.key)) {
            Some(entry) if dynamic && *entry == *self.local_voter => true,
            Some(_) if !dynamic && self.update_accepted_in_epoch == Some(status.epoch) => true,
            Some(_) => {
                let request = self.build_update_voter_request(status.epoch);
                let is_due = self.failed_updates < UPDATE_RETRY_PERIOD
                    || self.failed_updates.is_multiple_of(UPDATE_RETRY_PERIOD);
                let accepted =
                    is_due && self.send_to_leader(&request, |response| response.error_code).await;
                self.failed_updates = if accepted { 0 } else { self.failed_updates + 1 };
                self.update_accepted_in_epoch = accepted.then_some(status.epoch);
                accepted
            }
            None if !dynamic || !self.args.node.config.load().quorum.auto_join => true,
            None => self.add_self_as_voter(entry.map(|entry| entry.key)).await,
        }
    }

    /// Asks the leader to add this node as a voter. `predecessor` is a voter with this node's id and an old directory
    /// id. If there is one, this call only removes it, and the next check adds this node.
    async fn add_self_as_voter(&self, predecessor: Option<ReplicaKey>) -> bool {
        let cluster_id = Some(Str::from(self.args.node.cluster_id()));
        if let Some(old) = predecessor {
            tracing::info!(%old, "removing the voter with this node's id and a previous directory id");
            let request = RemoveRaftVoterRequest {
                cluster_id,
                voter_id: old.node.to_wire(),
                voter_directory_id: old.directory.unwrap_or_default().0,
            };
            return self.send_to_leader(&request, |response| response.error_code).await;
        }

        tracing::info!("requesting to add this controller as a voter");
        let endpoints = self.local_voter.endpoints.iter();
        let request = AddRaftVoterRequest {
            cluster_id,
            timeout_ms: i32::try_from(ADD_VOTER_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
            voter_id: self.local_voter.key.node.to_wire(),
            voter_directory_id: self.local_voter.key.directory.unwrap_or_default().0,
            listeners: endpoints
                .map(|endpoint| add_raft_voter_request::Listener {
                    name: Str::from(endpoint.name.as_str()),
                    host: Str::from(endpoint.host.as_str()),
                    port: endpoint.port,
                })
                .collect(),
            ack_when_committed: false,
        };
        self.send_to_leader(&request, |response| response.error_code).await
    }

    fn build_update_voter_request(&self, epoch: LeaderEpoch) -> UpdateRaftVoterRequest {
        let (low, high) = self.local_voter.kraft_versions;
        let endpoints = self.local_voter.endpoints.iter();
        UpdateRaftVoterRequest {
            cluster_id: Some(Str::from(self.args.node.cluster_id())),
            current_leader_epoch: epoch.to_wire(),
            voter_id: NodeId::to_wire(self.local_voter.key.node),
            voter_directory_id: self.local_voter.key.directory.unwrap_or_default().0,
            listeners: endpoints
                .map(|endpoint| update_raft_voter_request::Listener {
                    name: Str::from(endpoint.name.as_str()),
                    host: Str::from(endpoint.host.as_str()),
                    port: endpoint.port,
                })
                .collect(),
            kraft_version_feature: update_raft_voter_request::KRaftVersionFeature {
                min_supported_version: low,
                max_supported_version: high,
            },
        }
    }

    async fn send_to_leader<Q: Downgrade>(
        &self,
        request: &Q,
        code: impl Fn(&Q::Response) -> i16,
    ) -> bool {
        let result = self.args.forwarder.send(request).await;
        let error = match &result {
            Ok(response) => match ErrorCode::from_code(code(response)) {
                Some(ErrorCode::None) => return true,
                code => code.unwrap_or(ErrorCode::UnknownServerError).to_string(),
            },
            Err(error) => error.to_string(),
        };
        tracing::info!(error, "the leader has not accepted this node's voter change yet");
        false
    }
}

/// How long the leader may wait for this node to catch up.
const ADD_VOTER_TIMEOUT: Duration = Duration::from_secs(25);
