//! Lets the voters of a dynamic quorum find each other when the endpoints in the metadata log are wrong.
//!
//! Correcting those endpoints needs a leader, and an election needs correct endpoints. So a voter that is out of
//! contact sends its hello message to every address that it knows, including those in its config. The receivers use the
//! endpoint in the message once it responds. Safety does not depend on addresses, because every Raft message names its
//! receiver.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::HostPort;
use ottla_node_context::NodeContext;
use ottla_quorum::{KRaftVersion, PeerHello};
use ottla_types::NodeId;
use tokio::task::JoinSet;

use super::MembershipArgs;
use crate::peers::send_hello;
use crate::quorum::{QuorumDriver, check_controller_address};

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn announce_while_out_of_contact(args: &MembershipArgs) {
    let MembershipArgs { node, quorum, .. } = args;
    let hello = PeerHello::new(node.cluster_id(), &quorum.local_voter).encode();
    loop {
        tokio::time::sleep(ANNOUNCE_INTERVAL).await;
        let status = quorum.status();
        // A follower that responds to an outdated address knows the leader, but gets no commit of the leader's epoch.
        let is_in_contact = status.leader.is_some() && node.image.load().epoch() == status.epoch;
        let is_dynamic = status.kraft_version == KRaftVersion::Dynamic;
        // Kafka logs an error for each hello message.
        let is_lost = !is_in_contact && !status.is_mixed;
        if is_dynamic && is_lost && status.voters.is_voter(quorum.local_voter.key) {
            let send = |address| announce(node.clone(), address, hello.clone());
            args.other_addresses().into_iter().map(send).collect::<JoinSet<()>>().join_all().await;
        }
    }
}

async fn announce(node: Arc<NodeContext>, address: HostPort, hello: Bytes) {
    match send_hello(&node, &address, hello).await {
        // There is no response, so keep the connection open for long enough to send the message.
        Ok(_connection) => tokio::time::sleep(ANNOUNCE_INTERVAL).await,
        Err(error) => tracing::debug!(%address, %error, "failed to send a hello message"),
    }
}

impl QuorumDriver {
    /// Handles the hello message of a controller that has no contact with a leader. If this node is the leader, it
    /// starts replicating the log to that controller.
    pub(in crate::quorum) fn handle_hello(&mut self, hello: Bytes) {
        let is_voter = self.learn_voter_address(&hello);
        let now = self.now();
        let follower = match self.quorum.handle_hello(now, hello) {
            Ok(follower) => follower,
            Err(error) => {
                return tracing::warn!(%error, "rejected a hello message from a controller");
            }
        };
        let Some(follower) = follower else { return };
        tracing::info!(follower = %follower.key, "started replicating to a controller that had no leader");
        if let Some(endpoint) = follower.endpoints.first()
            && !is_voter
        {
            let address = HostPort::new(endpoint.host.clone(), endpoint.port);
            self.learn_address_if_reachable(follower.key.node, address);
        }
    }

    /// Learns another voter's address from its hello message. The leader sends its own address in return. Returns
    /// whether the message is from a voter of a dynamic quorum.
    fn learn_voter_address(&self, hello: &Bytes) -> bool {
        let Some(voter) = self.quorum.voter_of_hello(hello.clone()) else { return false };
        let Some(endpoint) = voter.endpoints.first() else { return true };
        let address = HostPort::new(endpoint.host.clone(), endpoint.port);
        self.learn_address_if_reachable(voter.key.node, address.clone());
        if self.quorum.next_offset().is_some() {
            let hello = PeerHello::new(self.node.cluster_id(), &self.quorum.own_voter());
            self.peers.spawn(announce(self.node.clone(), address, hello.encode()));
        }
        true
    }

    /// A learned address takes precedence over all others, so a mistyped one must not replace one that works.
    fn learn_address_if_reachable(&self, controller: NodeId, address: HostPort) {
        if self.controllers.remote_address(&self.node, controller).as_ref() == Some(&address) {
            return;
        }
        let node = self.node.clone();
        let controllers = self.controllers.clone();
        self.peers.spawn(async move {
            match check_controller_address(&node, &address).await {
                Ok(()) => {
                    tracing::info!(%controller, %address, "a controller announced a new address");
                    controllers.learn_address(controller, address);
                }
                Err(error) => {
                    tracing::info!(%controller, %address, error, "ignored a controller's unreachable address");
                }
            }
        });
    }
}
