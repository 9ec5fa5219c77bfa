//! Describes a quorum node and its replicas, for DescribeQuorum and metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset, WallTime};
use raft::StateRole;

use crate::ids::{RaftId, ReplicaKey};
use crate::io::Now;
use crate::lead::LeaderState;
use crate::quorum::Quorum;
use crate::voters::VoterSet;

// As in Kafka, an observer expires if it has not fetched for this long.
pub(crate) const OBSERVER_SESSION_TIMEOUT: Duration = Duration::from_secs(300);
const OBSERVERS_MAX: usize = 100_000;

/// A node's role, using Kafka's state names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node is the leader.
    Leader,
    /// The node is requesting votes.
    Candidate,
    /// The node is requesting pre-votes.
    Prospective,
    /// A voter that follows a leader.
    Follower,
    /// The node is not a voter.
    Observer,
    /// A voter with no known leader.
    Unattached,
}

/// One replica, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    /// The replica's node and directory ids.
    pub key: ReplicaKey,
    /// The replica's log end offset, if it has reported one in this epoch.
    pub end: Option<Offset>,
    /// When the replica last fetched or acknowledged entries.
    pub last_fetch: Option<WallTime>,
    /// When the replica was last caught up with the leader.
    pub last_caught_up: Option<WallTime>,
}

/// The data for a DescribeQuorum response; only available on the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumView {
    /// The leader's node id.
    pub leader: NodeId,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// Offset after the last committed record.
    pub high_watermark: Offset,
    /// Voters, by node id.
    pub voters: Vec<ReplicaView>,
    /// Other replicas that follow the leader.
    pub observers: Vec<ReplicaView>,
}

/// Quorum statistics, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats {
    /// `current-state`.
    pub role: Role,
    /// `current-epoch`.
    pub epoch: LeaderEpoch,
    /// `current-leader`.
    pub leader: Option<NodeId>,
    /// `current-vote`.
    pub vote: Option<ReplicaKey>,
    /// `high-watermark`.
    pub high_watermark: Offset,
    /// `log-end-offset`, including uncommitted records.
    pub log_end: Offset,
    /// `log-end-epoch`.
    pub log_end_epoch: Option<LeaderEpoch>,
    /// `number-of-voters`.
    pub voters: usize,
    /// `number-of-observers`; 0 unless this node is the leader.
    pub observers: usize,
    /// Bytes of entries in the write-ahead log.
    pub wal_bytes: usize,
}

/// Observers that have fetched recently.
#[derive(Debug, Default)]
pub(crate) struct Observers {
    seen: BTreeMap<ReplicaKey, Observer>,
}

#[derive(Debug)]
struct Observer {
    end: Offset,
    last_fetch: MonoTime,
    last_caught_up: Option<MonoTime>,
}

impl Observers {
    /// Removes the observers that have become voters.
    pub(crate) fn remove_voters(&mut self, voters: &VoterSet) {
        self.seen.retain(|key, _| !voters.is_voter(*key));
    }
}

impl Quorum {
    /// Records that an observer has fetched from offset `end`. Called by the Fetch request handler. A voter that runs
    /// Kafka fetches too; that commits nothing, so it is listed as a lagging voter and as an observer.
    pub fn record_observer_fetch(&mut self, now: Now, key: ReplicaKey, end: Offset) {
        let caught_up = (end >= self.log_end).then_some(now.mono);
        let is_replicating = self.voters.is_voter(key) && self.has_responded_recently(now, key);
        let seen = &mut self.observers.seen;
        seen.retain(|_, observer| now.mono.since(observer.last_fetch) < OBSERVER_SESSION_TIMEOUT);
        if self.leading.is_none() || is_replicating || seen.len() >= OBSERVERS_MAX {
            return;
        }
        let last_caught_up =
            caught_up.or_else(|| seen.get(&key).and_then(|old| old.last_caught_up));
        seen.insert(key, Observer { end, last_fetch: now.mono, last_caught_up });
    }

    pub(crate) fn has_responded_recently(&self, now: Now, key: ReplicaKey) -> bool {
        let peer = self.state.ids.find(key).and_then(|id| self.leading.as_ref()?.peers.get(&id));
        peer.is_some_and(|peer| now.mono.since(peer.last_response) < self.config.fetch_timeout)
    }

    /// The leader's description of the quorum; `None` on other nodes.
    pub fn describe(&self, now: Now) -> Option<QuorumView> {
        let leading = self.leading.as_ref()?;
        let wall = |at: MonoTime| now.wall.minus(now.mono.since(at));

        let voters = self.voters.keys().map(|key| {
            let id = self.state.ids.find(key).expect("every voter has a raft id");
            if id != self.local_id {
                return self.describe_peer(leading, key, id, now);
            }

            let end = Some(leading.next_offset);
            ReplicaView { key, end, last_fetch: Some(now.wall), last_caught_up: Some(now.wall) }
        });

        let conf = self.raw.raft.prs().conf().to_conf_state();
        let learner_ids = conf.get_learners().iter().copied().filter_map(RaftId::from_wire);
        let learners = learner_ids
            .filter_map(|id| Some(self.describe_peer(leading, self.peer_key(id)?, id, now)))
            .collect();

        let live = self.observers.seen.iter();
        let live =
            live.filter(|(_, seen)| now.mono.since(seen.last_fetch) < OBSERVER_SESSION_TIMEOUT);
        let observers = live.map(|(key, seen)| ReplicaView {
            key: *key,
            end: Some(seen.end),
            last_fetch: Some(wall(seen.last_fetch)),
            last_caught_up: seen.last_caught_up.map(wall),
        });

        Some(QuorumView {
            leader: self.config.own.node,
            epoch: leading.epoch,
            high_watermark: self.log_end,
            voters: voters.collect(),
            observers: merge_observers(learners, observers),
        })
    }

    /// Describes another voter, or a learner. Its progress is unknown until the leader has a state for it.
    fn describe_peer(
        &self,
        leading: &LeaderState,
        key: ReplicaKey,
        id: RaftId,
        now: Now,
    ) -> ReplicaView {
        let Some(peer) = leading.peers.get(&id) else {
            return ReplicaView { key, end: None, last_fetch: None, last_caught_up: None };
        };

        let wall = |at: MonoTime| now.wall.minus(now.mono.since(at));
        let progress = self.raw.raft.prs().get(id.to_wire());
        ReplicaView {
            key,
            end: progress.and_then(|progress| self.raw.store().end_offset_after(progress.matched)),
            last_fetch: Some(wall(peer.last_response)),
            last_caught_up: peer.last_caught_up.map(wall),
        }
    }

    /// Returns statistics for metrics.
    pub fn stats(&self) -> Stats {
        let raft = &self.raw.raft;
        let leader = self.leader().map(|key| key.node);
        let role = match raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate => Role::Candidate,
            StateRole::PreCandidate => Role::Prospective,
            StateRole::Follower if !self.voters.is_voter(self.config.own) => Role::Observer,
            StateRole::Follower if leader.is_some() => Role::Follower,
            StateRole::Follower => Role::Unattached,
        };

        let store = self.raw.store();
        let last = store.log_point_at(store.last_index());
        let log_end =
            self.leading.as_ref().map_or_else(|| store.end(), |leading| leading.next_offset);
        let is_leader = leader == Some(self.config.own.node);

        Stats {
            role,
            epoch: self.epoch(),
            leader,
            vote: self.state.vote.and_then(|id| self.state.ids.key(id)),
            high_watermark: self.log_end,
            log_end,
            log_end_epoch: last.and_then(|point| point.epoch),
            voters: self.voters.len(),
            observers: if is_leader { self.observers.seen.len() } else { 0 },
            wal_bytes: self.wal_bytes,
        }
    }
}

/// Lists the learners, then the other observers. A node that is both is shown as of its most recent fetch.
fn merge_observers(
    mut learners: Vec<ReplicaView>,
    observers: impl Iterator<Item = ReplicaView>,
) -> Vec<ReplicaView> {
    // A node can be both, if it has changed its roles. A learner remains for minutes after its last response.
    let mut others = Vec::new();
    for observer in observers {
        match learners.iter_mut().find(|learner| learner.key == observer.key) {
            Some(learner) if observer.last_fetch > learner.last_fetch => *learner = observer,
            Some(_) => {}
            None => others.push(observer),
        }
    }
    [learners, others].concat()
}
