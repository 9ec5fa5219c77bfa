//! Maintains a controller's quorum membership, in a task separate from the quorum thread.
//!
//! The leader sends no messages to a non-voting controller and cannot reach one whose address has changed. While such a
//! controller has no contact with a leader, it discovers the leader by sending Fetch requests to the other controllers,
//! and sends that leader a hello message. Once it is following, it keeps its voter entry up to date (UpdateRaftVoter)
//! and adds itself as a voter if `controller.quorum.auto.join.enable` is set (KIP-1186).

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_links::{Controllers, Fitted, Forwarder, NodeContext};
use ottla_net::Outbound;
use ottla_protocol::{
    AddRaftVoterRequest, RemoveRaftVoterRequest, UpdateRaftVoterRequest, add_raft_voter_request,
    update_raft_voter_request,
};
use ottla_quorum::{FetchPlace, KRaftVersion, PeerGreeting, ReplicaKey, Voter};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId};
use tokio::task::JoinHandle;

use super::exchange::LogFetcher;
use super::fetch_snapshot::FetchError;
use super::{QuorumHandle, Status};
use crate::peers::greet;

/// Number of membership checks per fetch timeout.
const LOOKS: u32 = 8;
/// Number of leaderless checks during which a voter waits for an election to finish before it queries other
/// controllers.
const ELECTION_LOOKS: usize = 16;

/// Arguments for starting the membership task.
pub struct MembershipStart {
    /// This node.
    pub node: Arc<NodeContext>,
    /// Known controller addresses and the current leader.
    pub controllers: Arc<Controllers>,
    /// Sends requests to the active controller.
    pub forwarder: Forwarder,
    /// Handle to the quorum thread.
    pub quorum: QuorumHandle,
}

/// Spawns the membership task. Abort the handle to stop it.
pub fn keep_membership(start: MembershipStart) -> JoinHandle<()> {
    let own = start.quorum.own.clone();
    let log = LogFetcher::new(start.node.clone(), start.quorum.latencies.clone());
    let task = Task { start, own, log, greeted: None, tries: 0, leaderless: 0, told: None };
    tokio::spawn(task.run())
}

struct Task {
    start: MembershipStart,
    own: Arc<Voter>,
    log: LogFetcher,
    /// The connection of the last hello message, kept open until the message is sent.
    greeted: Option<Outbound>,
    /// Number of leader discovery attempts.
    tries: usize,
    /// Consecutive checks without a known leader and leader address.
    leaderless: usize,
    /// In a static quorum, the epoch whose leader has received this voter's description.
    told: Option<LeaderEpoch>,
}

impl Task {
    async fn run(mut self) {
        let fetch_timeout = self.start.node.config.load().quorum.fetch_timeout;
        loop {
            tokio::time::sleep(fetch_timeout / LOOKS).await;
            let status = self.start.quorum.status();
            // A leader may send messages before this node knows its address.
            let has_address = |leader: &NodeId| {
                *leader == self.own.key.node
                    || self.start.controllers.address_of_other(&self.start.node, *leader).is_some()
            };
            let Some(leader) = status.leader.filter(has_address) else {
                self.leaderless += 1;
                let votes = status.voters.is_voter(self.own.key);
                if !votes || ELECTION_LOOKS < self.leaderless {
                    self.look_for_leader().await;
                }
                continue;
            };
            self.leaderless = 0;
            if leader != self.own.key.node && !self.keep_entry(&status).await {
                tokio::time::sleep(fetch_timeout).await;
            }
        }
    }

    /// Queries one controller for the leader and sends that leader a hello message.
    async fn look_for_leader(&mut self) {
        let MembershipStart { node, controllers, .. } = &self.start;
        let all = controllers.all_addresses(node);
        self.tries = self.tries.wrapping_add(1);
        let Some(address) = self.tries.checked_rem(all.len()).and_then(|at| all.get(at)) else {
            return;
        };
        // Only the leader is needed, and the response to a request without an epoch identifies it.
        let place = FetchPlace::default();
        let fetched = match self.log.fetch(address.clone(), self.own.key, place).await {
            Ok(fetched) => fetched,
            Err(FetchError::Refused(ErrorCode::InconsistentClusterId)) => {
                tracing::error!(%address, "a controller's cluster id does not match this node's");
                return;
            }
            Err(error) => {
                tracing::debug!(%address, %error, "failed to discover the leader from a controller");
                return;
            }
        };
        let leader = fetched.answer.leader.filter(|leader| *leader != self.own.key.node);
        let found = fetched.endpoints.into_iter().find(|(node, _)| Some(*node) == leader);
        let Some((leader, address)) = found else { return };
        let greeting = PeerGreeting::new(node.cluster_id(), &self.own).encode();
        controllers.tell_address(leader, address.clone());
        match greet(&self.start.node, &address, greeting).await {
            Ok(open) => {
                tracing::debug!(%leader, %address, "sent a hello message to the leader");
                self.greeted = Some(open);
            }
            Err(error) => {
                tracing::debug!(%leader, %address, %error, "failed to send a hello message to the leader")
            }
        }
    }

    /// Brings this node's voter entry up to date; returns false if the leader did not accept the change.
    async fn keep_entry(&mut self, status: &Status) -> bool {
        let dynamic = status.kraft_version == KRaftVersion::Dynamic;
        let entry = status.voters.get(self.own.key.node);
        match entry.filter(|entry| entry.key.matches(self.own.key)) {
            Some(entry) if dynamic && *entry == *self.own => true,
            Some(_) if !dynamic && self.told == Some(status.epoch) => true,
            Some(_) => {
                let request = self.update(status.epoch);
                let told = self.ask(&request, |response| response.error_code).await;
                self.told = told.then_some(status.epoch);
                told
            }
            None if !dynamic || !self.start.node.config.load().quorum.auto_join => true,
            None => self.join(entry.map(|entry| entry.key)).await,
        }
    }

    /// Adds this node as a voter. A voter with the same node id but a different directory id is removed first.
    async fn join(&self, predecessor: Option<ReplicaKey>) -> bool {
        let cluster_id = Some(Str::from(self.start.node.cluster_id()));
        if let Some(old) = predecessor {
            tracing::info!(%old, "removing the voter with this node's id and a previous directory id");
            let request = RemoveRaftVoterRequest {
                cluster_id,
                voter_id: old.node.to_wire(),
                voter_directory_id: old.directory.unwrap_or_default().0,
            };
            return self.ask(&request, |response| response.error_code).await;
        }
        tracing::info!("requesting to add this controller as a voter");
        let endpoints = self.own.endpoints.iter();
        let request = AddRaftVoterRequest {
            cluster_id,
            timeout_ms: i32::try_from(JOIN_PATIENCE.as_millis()).unwrap_or(i32::MAX),
            voter_id: self.own.key.node.to_wire(),
            voter_directory_id: self.own.key.directory.unwrap_or_default().0,
            listeners: endpoints
                .map(|endpoint| add_raft_voter_request::Listener {
                    name: Str::from(endpoint.name.as_str()),
                    host: Str::from(endpoint.host.as_str()),
                    port: endpoint.port,
                })
                .collect(),
            ack_when_committed: false,
        };
        self.ask(&request, |response| response.error_code).await
    }

    fn update(&self, epoch: LeaderEpoch) -> UpdateRaftVoterRequest {
        let (low, high) = self.own.kraft_versions;
        let endpoints = self.own.endpoints.iter();
        UpdateRaftVoterRequest {
            cluster_id: Some(Str::from(self.start.node.cluster_id())),
            current_leader_epoch: epoch.to_wire(),
            voter_id: NodeId::to_wire(self.own.key.node),
            voter_directory_id: self.own.key.directory.unwrap_or_default().0,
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

    async fn ask<Q: Fitted>(&self, request: &Q, code: impl Fn(&Q::Response) -> i16) -> bool {
        let answer = self.start.forwarder.send(request).await;
        let error = match &answer {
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
const JOIN_PATIENCE: Duration = Duration::from_secs(25);
