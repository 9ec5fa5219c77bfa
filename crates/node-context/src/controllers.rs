//! The quorum state that other components read: the leader, the committed offset and controller addresses.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_client::HostPort;
use ottla_quorum::VoterSet;
use ottla_types::{NodeId, Offset};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::NodeContext;

/// The controllers that have this cluster's id but belong to another quorum. Only the leader looks for them.
#[derive(Debug, Default)]
pub struct QuorumConflict(Mutex<Vec<String>>);

impl QuorumConflict {
    /// The start of [`Self::describe`]. Tools look for it in DescribeQuorum responses, so it must not change.
    pub const PREFIX: &str = "another metadata quorum has the same cluster id";

    /// Records the controllers' addresses; returns whether they changed.
    pub fn set(&self, addresses: &[String]) -> bool {
        std::mem::replace(&mut *self.0.lock(), addresses.to_vec()) != addresses
    }

    /// Describes the conflict, if there is one.
    pub fn describe(&self) -> Option<String> {
        let addresses = self.0.lock().join(", ");
        (!addresses.is_empty()).then(|| format!("{}, at {addresses}", Self::PREFIX))
    }
}

/// Quorum state, written by the quorum thread and read by all other components.
#[derive(Debug)]
pub struct ControllerView {
    leader: watch::Sender<Option<NodeId>>,
    committed: watch::Sender<Offset>,
    voters: ArcSwap<VoterSet>,
    /// Controller addresses learned from recent messages. The metadata log may not contain them yet.
    learned: Mutex<BTreeMap<NodeId, HostPort>>,
    /// The local controller's address, if this node has the controller role.
    local_address: Option<HostPort>,
}

impl ControllerView {
    /// Creates the state before the quorum starts; `local_address` is the local controller's address.
    pub fn new(local_address: Option<HostPort>) -> Self {
        Self {
            leader: watch::channel(None).0,
            committed: watch::channel(Offset::ZERO).0,
            voters: ArcSwap::default(),
            learned: Mutex::default(),
            local_address,
        }
    }

    /// Updates the leader and the voter set.
    pub fn set_leader_and_voters(&self, leader: Option<NodeId>, voters: &VoterSet) {
        if **self.voters.load() != *voters {
            self.voters.store(voters.clone().into());
        }
        self.leader.send_if_modified(|current| std::mem::replace(current, leader) != leader);
    }

    /// Updates the committed offset of the metadata log.
    pub fn set_committed(&self, end: Offset) {
        self.committed.send_replace(end);
    }

    /// Subscribes to the offset after the last committed metadata record.
    pub fn watch_committed_offset(&self) -> watch::Receiver<Offset> {
        self.committed.subscribe()
    }

    /// Waits until a leader is known.
    pub async fn wait_for_leader(&self) -> NodeId {
        let mut leader = self.leader.subscribe();
        let found = leader.wait_for(Option::is_some).await.ok().and_then(|leader| *leader);
        match found {
            Some(leader) => leader,
            None => pending().await,
        }
    }

    /// Waits until a node other than `previous` is the leader.
    pub async fn wait_for_other_leader(&self, previous: NodeId) {
        let mut leader = self.leader.subscribe();
        if leader.wait_for(|leader| leader.is_some_and(|leader| leader != previous)).await.is_err()
        {
            pending().await
        }
    }

    /// Waits until there has been no leader for `duration`.
    pub async fn wait_until_leaderless_for(&self, duration: Duration) {
        let mut leader = self.leader.subscribe();
        loop {
            if leader.wait_for(Option::is_none).await.is_err() {
                return;
            }
            if tokio::time::timeout(duration, leader.wait_for(Option::is_some)).await.is_err() {
                return;
            }
        }
    }

    /// Records a controller address learned from a message.
    pub fn learn_address(&self, node: NodeId, address: HostPort) {
        self.learned.lock().insert(node, address);
    }

    /// Discards a learned address that was unreachable, so that [`Self::remote_address`] uses its next source.
    pub fn forget_address(&self, node: NodeId) {
        self.learned.lock().remove(&node);
    }

    /// The address of a controller, which may be the local one.
    pub fn address(&self, node: &NodeContext, controller: NodeId) -> Option<HostPort> {
        match controller == node.id() {
            true => self.local_address.clone(),
            false => self.remote_address(node, controller),
        }
    }

    /// The address of a remote controller: from recent messages, the voter set, the configuration or its registration,
    /// in that order. A registration may be stale, because updating it requires a working quorum.
    pub fn remote_address(&self, node: &NodeContext, controller: NodeId) -> Option<HostPort> {
        let learned = self.learned.lock().get(&controller).cloned();
        if learned.is_some() {
            return learned;
        }
        let voters = self.voters.load();
        let voter = voters.get(controller);
        if let Some(endpoint) = voter.and_then(|voter| voter.endpoints.first()) {
            return Some(HostPort::new(endpoint.host.clone(), endpoint.port));
        }
        let config = node.config.load();
        if let Some(voter) = config.quorum.voters.iter().find(|voter| voter.id == controller) {
            return Some(voter.address.clone());
        }
        let listener = config.listeners.controller_names.first()?;
        let image = node.image.load();
        let endpoint =
            image.controllers().get(&controller)?.listeners.iter().find(|e| e.name == *listener)?;
        Some(HostPort::new(endpoint.host.clone(), endpoint.port))
    }

    /// Addresses of all configured controllers and of the voters in the log, and those learned from messages.
    pub fn all_addresses(&self, node: &NodeContext) -> Vec<HostPort> {
        let config = node.config.load();
        let configured = config.quorum.voters.iter().map(|voter| &voter.address);
        let mut all: Vec<_> = configured.chain(&config.quorum.bootstrap_servers).cloned().collect();
        let voters = self.voters.load();
        let recorded = voters.iter().filter_map(|voter| voter.endpoints.first());
        let recorded = recorded.map(|endpoint| HostPort::new(endpoint.host.clone(), endpoint.port));
        for address in recorded.chain(self.learned.lock().values().cloned()) {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }
}
