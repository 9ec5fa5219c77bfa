//! A model of a KRaft voter with pre-votes (KIP-595, KIP-996). It has no snapshots, and never sends EndQuorumEpoch.

use std::collections::{BTreeMap, BTreeSet};

use ottla_quorum::{
    FetchOutcome, MetadataFetchPosition, MetadataFetchResponse, PeerState, QuorumState, ReplicaKey,
};
use ottla_record::{Batches, format::LEADER_EPOCH_AT};
use ottla_types::{LeaderEpoch, NodeId, Offset};

use super::network::{Header, Message, Network, Request, SECOND, recency};
use crate::node::{Files, batch};

enum Role {
    /// Also unattached and resigned voters.
    Follower {
        has_fetched: bool,
    },
    Candidate {
        votes: BTreeSet<NodeId>,
        is_pre_vote: bool,
    },
    /// `fetches` has the offset and the time of each voter's last Fetch.
    Leader {
        epoch_start: Offset,
        fetches: BTreeMap<NodeId, (Offset, u64)>,
    },
}

pub(super) struct Kafka {
    own: NodeId,
    pub(super) election: QuorumState,
    pub(super) high_watermark: Offset,
    role: Role,
    deadline: u64,
    fetch: Option<Request>,
}

impl Kafka {
    pub(super) fn start(own: NodeId, files: &mut Files, net: &mut Network) -> Self {
        let election = QuorumState::parse(files.quorum_state.as_ref().unwrap()).unwrap();
        let (role, high_watermark) = (Role::Follower { has_fetched: false }, Offset::ZERO);
        let mut kafka = Self { own, election, high_watermark, role, deadline: 0, fetch: None };
        kafka.enter(Role::Follower { has_fetched: false }, files, net);
        kafka.observe(files.end().epoch, None, files, net);
        kafka
    }

    pub(super) fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    fn leader(&self) -> Option<NodeId> {
        self.election.leader.filter(|it| *it != self.own || self.is_leader())
    }

    fn enter(&mut self, role: Role, files: &mut Files, net: &mut Network) {
        (self.role, self.fetch) = (role, None);
        self.deadline = net.now + SECOND + net.random.below(SECOND);
        files.write_election(&self.election);
    }

    fn observe(
        &mut self,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
        files: &mut Files,
        net: &mut Network,
    ) {
        let (election, leader) = (&mut self.election, leader.filter(|it| *it != self.own));
        if election.epoch < epoch {
            (election.epoch, election.leader, election.voted) = (epoch, leader, None);
        } else if election.epoch == epoch && election.leader.is_none() && leader.is_some() {
            election.leader = leader;
        } else {
            return;
        }
        self.enter(Role::Follower { has_fetched: false }, files, net);
    }

    pub(super) fn propose(&self, files: &mut Files) {
        let mut bytes = batch(files.end().end, 1).to_vec();
        bytes[LEADER_EPOCH_AT..][..4].copy_from_slice(&self.election.epoch.0.to_be_bytes());
        files.log.push(bytes.into());
    }

    pub(super) fn tick(&mut self, files: &mut Files, net: &mut Network) {
        let epoch = self.election.epoch;
        if let Role::Leader { fetches, .. } = &self.role {
            let mut silent = net.others(self.own);
            silent.retain(|it| fetches.get(it).is_none_or(|(_, at)| at + SECOND < net.now));
            if net.majority() <= net.voters.len() - silent.len() {
                self.deadline = net.now + 2 * SECOND;
            }
            silent.retain(|_| net.random.once_in(10));
            silent
                .into_iter()
                .for_each(|to| _ = net.send(self.own, to, Message::BeginEpoch(epoch)));
        } else if let Some(leader) = self.leader()
            && self.fetch.is_none_or(|it| it.deadline <= net.now)
        {
            let position = MetadataFetchPosition { epoch, at: files.end(), high_watermark: None };
            self.fetch =
                Some(net.send(self.own, leader, Message::Fetch { position, has_replica_id: true }));
        }
        if self.deadline <= net.now {
            self.request_votes(true, files, net);
        }
    }

    fn request_votes(&mut self, is_pre_vote: bool, files: &mut Files, net: &mut Network) {
        self.enter(Role::Candidate { votes: [self.own].into(), is_pre_vote }, files, net);
        let (epoch, end) = (self.election.epoch, files.end());
        for to in net.others(self.own) {
            net.send(self.own, to, Message::Vote { epoch, end, is_pre_vote });
        }
    }

    pub(super) fn handle(
        &mut self,
        header: Header,
        message: Message,
        files: &mut Files,
        net: &mut Network,
    ) {
        let is_fetch_response =
            self.fetch.take_if(|it| it.correlation == header.correlation).is_some();
        match message {
            Message::Inquiry(inquiry) => {
                let mut leaderless = None;
                if let PeerState::Raft(_, Some(epoch)) = inquiry.state {
                    self.observe(epoch, Some(header.from), files, net);
                    leaderless = self.leader().is_none().then_some(self.election.epoch);
                }
                net.respond(header, Message::IsKafka(leaderless));
            }
            Message::Vote { epoch, end, is_pre_vote } => {
                self.observe(epoch, None, files, net);
                let (candidate, election) = (ReplicaKey::of_node(header.from), &self.election);
                let is_free = match is_pre_vote {
                    true => {
                        !self.is_leader()
                            && !matches!(self.role, Role::Follower { has_fetched: true })
                    }
                    false => {
                        election.leader.is_none() && election.voted.is_none_or(|it| it == candidate)
                    }
                };
                if !is_free || epoch < election.epoch || recency(end) < recency(files.end()) {
                    return net.respond(header, Message::Leader(election.epoch, self.leader()));
                }
                if !is_pre_vote {
                    self.election.voted = Some(candidate);
                    self.enter(Role::Follower { has_fetched: false }, files, net);
                }
                net.respond(header, Message::VoteGranted { epoch, is_pre_vote });
            }
            Message::VoteGranted { epoch, is_pre_vote } if epoch == self.election.epoch => {
                self.count_vote(header.from, is_pre_vote, files, net);
            }
            Message::BeginEpoch(epoch) => {
                self.observe(epoch, Some(header.from), files, net);
                net.respond(header, Message::Leader(self.election.epoch, self.leader()));
            }
            Message::Leader(epoch, leader) => self.observe(epoch, leader, files, net),
            Message::Fetch { position, has_replica_id } => {
                let news = self.read(has_replica_id.then_some(header.from), position, files, net);
                let (epoch, leader) = (self.election.epoch, self.leader());
                let high_watermark = Some(self.high_watermark);
                let response = MetadataFetchResponse { epoch, leader, high_watermark, news };
                net.respond(header, Message::FetchResponse(response));
            }
            Message::FetchResponse(response) if is_fetch_response => {
                match response.news {
                    FetchOutcome::Diverging(agreed) => files.truncate(agreed),
                    FetchOutcome::Records(records) => {
                        files.log.extend(Batches::new(records).map(|it| it.unwrap().into_bytes()));
                        let committed = files.end().end.min(response.high_watermark.unwrap());
                        self.high_watermark = self.high_watermark.max(committed);
                    }
                    _ => return self.observe(response.epoch, response.leader, files, net),
                }
                (self.role, self.deadline) = (
                    Role::Follower { has_fetched: true },
                    net.now + 2 * SECOND + net.random.below(10),
                );
            }
            _ => {}
        }
    }

    fn count_vote(&mut self, from: NodeId, is_pre: bool, files: &mut Files, net: &mut Network) {
        let Role::Candidate { votes, is_pre_vote } = &mut self.role else { return };
        if *is_pre_vote != is_pre || !votes.insert(from) || votes.len() < net.majority() {
            return;
        }
        if is_pre {
            self.election.epoch.0 += 1;
            (self.election.leader, self.election.voted) =
                (None, Some(ReplicaKey::of_node(self.own)));
            return self.request_votes(false, files, net);
        }
        self.election.leader = Some(self.own);
        self.enter(
            Role::Leader { epoch_start: files.end().end, fetches: BTreeMap::new() },
            files,
            net,
        );
        // In place of the LeaderChange record.
        self.propose(files);
    }

    fn read(
        &mut self,
        voter: Option<NodeId>,
        position: MetadataFetchPosition,
        files: &Files,
        net: &mut Network,
    ) -> FetchOutcome {
        let is_current = position.epoch == self.election.epoch;
        let (Role::Leader { epoch_start, fetches }, true) = (&mut self.role, is_current) else {
            return FetchOutcome::NotLeader;
        };
        let news = files.read_after(position.at, &mut net.random);
        if let (Some(voter), FetchOutcome::Records(_)) = (voter, &news) {
            fetches.insert(voter, (position.at.end, net.now));
            let mut ends: Vec<_> =
                fetches.values().map(|it| it.0).chain([files.end().end]).collect();
            ends.sort_unstable();
            let replicated =
                ends.iter().rev().nth(net.majority() - 1).filter(|end| *epoch_start < **end);
            self.high_watermark = self.high_watermark.max(replicated.copied().unwrap_or_default());
        }
        news
    }
}
