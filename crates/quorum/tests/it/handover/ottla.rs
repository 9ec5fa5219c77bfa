//! An Ottla controller: the real state machines, driven as `ottla-metadata-service` drives them.

use std::collections::{BTreeMap, BTreeSet};

use ottla_quorum::{
    FetchOutcome, FetchTarget, FileWrite, Input, Inquiry, InquiryKind, InquiryResponse,
    MetadataFetchResponse, ObserverAction, OpenError, Output, PeerState, Peers, Quorum,
    QuorumState, SnapshotId, Standby, StandbyStep, StateFile,
};
use ottla_types::{LeaderEpoch, NodeId, Offset};

use super::network::{Header, Message, Network, Request, recency};
use crate::node::{Files, TestNode};

/// The process. It is a Raft voter if the [`TestNode`] has a quorum, and otherwise a standby.
#[derive(Default)]
pub(super) struct Ottla {
    standby: Option<Standby>,
    step: Option<StandbyStep>,
    request: Option<Request>,
    is_caught_up: bool,
    states: BTreeMap<NodeId, PeerState>,
    kafka_voters: BTreeSet<NodeId>,
    probes: BTreeMap<NodeId, Request>,
    /// The voters for which no probe is due while there is a leader.
    probed: BTreeSet<NodeId>,
}

/// Moves the content of the raft files into Kafka's files.
pub(super) fn export(files: &mut Files) -> QuorumState {
    let export = files.disk().export_raft().unwrap();
    files.log.extend(export.batches.into_iter().map(|it| it.batch));
    files.write_election(&export.election);
    (files.state, files.wal) = (None, None);
    export.election
}

impl Ottla {
    pub(super) fn start(node: &mut TestNode) -> Self {
        let mut ottla = Self::default();
        match Quorum::open(node.config.clone(), &node.files.disk(), node.now) {
            Err(OpenError::Adopt { .. }) if node.files.state.is_none() => {
                ottla.become_standby(node)
            }
            opened => node.quorum = Some(opened.unwrap()),
        }
        ottla
    }

    pub(super) fn state(node: &TestNode) -> PeerState {
        match &node.quorum {
            Some(quorum) => {
                PeerState::Raft(quorum.log_id(), quorum.next_offset().map(|_| quorum.epoch()))
            }
            None => PeerState::Standby(node.files.end()),
        }
    }

    /// The epoch, its leader, and the offset before which the log may be published.
    pub(super) fn status(&self, node: &TestNode) -> (LeaderEpoch, Option<NodeId>, Offset) {
        let Some(quorum) = &node.quorum else {
            let standby = self.standby.as_ref().unwrap();
            return (standby.election().epoch, standby.election().leader, standby.committed());
        };
        let committed =
            if quorum.is_start_uncommitted() { Offset::ZERO } else { quorum.high_watermark() };
        (quorum.epoch(), quorum.leader().map(|key| key.node), committed)
    }

    fn become_standby(&mut self, node: &mut TestNode) {
        node.quorum = None;
        self.standby = Some(Standby::new(node.config.own.node, export(&mut node.files)));
        (self.step, self.request, self.is_caught_up) = (None, None, false);
    }

    fn become_voter(&mut self, node: &mut TestNode, state: &StateFile) {
        let mut contents = node.files.disk();
        contents.state = Some(state.encode());
        let mut quorum = Quorum::open(node.config.clone(), &contents, node.now).unwrap();
        if quorum.is_start_uncommitted() {
            quorum.start_election_soon(node.now);
        }
        (node.quorum, self.standby, self.request) = (Some(quorum), None, None);
    }

    fn record(&mut self, peer: NodeId, state: PeerState) {
        match state {
            PeerState::Unreachable => {}
            PeerState::Kafka => _ = self.kafka_voters.insert(peer),
            _ => _ = self.kafka_voters.remove(&peer),
        }
        self.states.insert(peer, state);
    }

    pub(super) fn tick(&mut self, node: &mut TestNode, net: &mut Network) {
        let (own, (epoch, leader, _)) = (node.config.own, self.status(node));
        let mut inquiry = Inquiry::new(own, Self::state(node), epoch);
        for peer in net.others(own.node) {
            if self.probes.get(&peer).is_some_and(|it| it.deadline <= net.now) {
                self.probes.remove(&peer);
                self.record(peer, PeerState::Unreachable);
            }
            let is_repeating =
                self.standby.is_some() || leader.is_none() || !self.kafka_voters.is_empty();
            if !self.probes.contains_key(&peer)
                && (self.probed.insert(peer) || is_repeating && net.random.once_in(4))
            {
                self.probes
                    .insert(peer, net.send(own.node, peer, Message::Inquiry(inquiry.clone())));
            }
        }
        let (peers, end) =
            (Peers::new(own, &node.config.static_voters, &self.states), node.files.end());
        if let Some(quorum) = &mut node.quorum {
            if leader.is_none() && peers.should_become_standby(quorum.log_id()) {
                return self.become_standby(node);
            }
            quorum.handle_timeout(node.now);
            return self.flush(node, net);
        }
        let (standby, step) = (self.standby.as_mut().unwrap(), peers.standby_step(end));
        if self.step.replace(step) != Some(step) {
            (self.request, self.is_caught_up) = (None, false);
        }
        if self.request.take_if(|it| it.deadline <= net.now).is_some() {
            standby.on_leader_lost();
        }
        match step {
            _ if self.request.is_some() => {}
            StandbyStep::Join(to, _) | StandbyStep::Copy(to)
                if self.is_caught_up || step == StandbyStep::Copy(to) =>
            {
                inquiry.kind = if step == StandbyStep::Copy(to) {
                    InquiryKind::Records
                } else {
                    InquiryKind::Join
                };
                self.request = Some(net.send(own.node, to, Message::Inquiry(inquiry)));
            }
            StandbyStep::Follow | StandbyStep::Join(..) => {
                if let StandbyStep::Join(leader, epoch) = step {
                    standby.observe(epoch, Some(leader));
                }
                let position = standby.fetch_position(end);
                let to = match standby.target() {
                    FetchTarget::Leader(leader) => leader,
                    FetchTarget::Anybody(number) => net.voters[number % net.voters.len()],
                };
                self.request = Some(net.send(
                    own.node,
                    to,
                    Message::Fetch { position, has_replica_id: false },
                ));
            }
            StandbyStep::Start => {
                let state =
                    StateFile::starting_at(end, &node.config.static_voters, standby.election());
                self.become_voter(node, &state);
            }
            _ => standby.on_leader_lost(),
        }
        self.flush(node, net);
    }

    /// Writes a standby's election state, or executes a Raft voter's outputs.
    pub(super) fn flush(&mut self, node: &mut TestNode, net: &mut Network) {
        let files = &mut node.files;
        self.standby.iter().for_each(|it| files.write_election(it.election()));
        let Some(quorum) = &mut node.quorum else { return };
        while let Some(output) = quorum.poll_output() {
            let mut input = None;
            match output {
                Output::Persist(persist) => {
                    persist.writes.into_iter().for_each(|it| write(files, it));
                    input = Some(Input::Persisted(persist.number));
                }
                Output::Append(committed) => files.log.push(committed.batch),
                Output::Send { to, message } if !self.kafka_voters.contains(&to.node) => {
                    net.send(node.config.own.node, to.node, Message::Raft(message));
                }
                Output::BecameLeader { .. } => self.probed.clear(),
                Output::SnapshotNeeded => {
                    let id = SnapshotId { end: files.end().end, epoch: files.end().epoch };
                    net.snapshots.insert(id, files.log.clone());
                    input = Some(Input::SnapshotWritten(id));
                }
                Output::FetchSnapshot { id, .. } => {
                    input = Some(Input::SnapshotFetched { id, control: quorum.control().clone() });
                }
                Output::InstallSnapshot(id) => files.log.clone_from(&net.snapshots[&id]),
                _ => {}
            }
            input.into_iter().for_each(|input| quorum.handle(node.now, input).unwrap());
        }
    }

    pub(super) fn handle(
        &mut self,
        header: Header,
        message: Message,
        node: &mut TestNode,
        net: &mut Network,
    ) {
        let is_response = |request: &Request| request.correlation == header.correlation;
        if self.probes.get(&header.from).is_some_and(is_response) {
            self.probes.remove(&header.from);
            let state = match message {
                Message::InquiryResponse(response) => response.state,
                Message::IsKafka(epoch) => {
                    epoch.into_iter().for_each(|epoch| overtake(node, epoch));
                    PeerState::Kafka
                }
                _ => PeerState::Unreachable,
            };
            self.record(header.from, state);
        } else if header.from != header.to && self.request.take_if(|it| is_response(it)).is_some() {
            self.handle_response(header.from, message, node);
        } else if header.from == header.to {
            // A standby's list of controllers includes itself.
            self.request.take_if(|it| is_response(it));
            self.standby.iter_mut().for_each(Standby::on_leader_lost);
        } else if let Some(response) = self.handle_request(header.from, message, node, net) {
            net.respond(header, response);
        }
        self.flush(node, net);
    }

    fn handle_response(&mut self, from: NodeId, message: Message, node: &mut TestNode) {
        let (end, mut high_watermark) = (node.files.end(), None);
        if let Message::InquiryResponse(response) = &message {
            self.record(from, response.state);
        }
        let standby = self.standby.as_mut().unwrap();
        self.is_caught_up = false;
        let action = match message {
            Message::FetchResponse(response) => {
                high_watermark = response.high_watermark;
                standby.handle_response(end, response)
            }
            Message::InquiryResponse(InquiryResponse { join: Some(state), .. })
                if u64::from(standby.election().epoch.0) <= state.term =>
            {
                return self.become_voter(node, &state);
            }
            Message::InquiryResponse(InquiryResponse {
                state: PeerState::Standby(other),
                news: Some(news),
                ..
            }) if recency(end) < recency(other) => standby.replicate(end, from, news),
            Message::InquiryResponse(_) => return,
            _ => return standby.on_leader_lost(),
        };
        match action.unwrap() {
            ObserverAction::Append(batches) => {
                node.files.log.extend(batches.into_iter().map(|it| it.batch))
            }
            ObserverAction::Truncate(agreed) => node.files.truncate(agreed),
            _ => {}
        }
        let end = node.files.end().end;
        self.is_caught_up = standby.committed() == end && high_watermark == Some(end);
    }

    fn handle_request(
        &mut self,
        from: NodeId,
        message: Message,
        node: &mut TestNode,
        net: &mut Network,
    ) -> Option<Message> {
        let (epoch, leader, _) = self.status(node);
        let leader = self.standby.as_ref().map_or(leader, Standby::confirmed_leader);
        match message {
            Message::Raft(bytes) if node.quorum.is_some() => {
                node.handle_input(Input::Message(bytes))
            }
            Message::Inquiry(inquiry) => {
                self.record(from, inquiry.state);
                let mut response = InquiryResponse::new(Self::state(node));
                if let PeerState::Standby(end) = inquiry.state {
                    overtake(node, inquiry.epoch);
                    match (&node.quorum, inquiry.kind) {
                        (Some(quorum), InquiryKind::Join) => {
                            response.join = quorum.state_for_standby(inquiry.sender, end)
                        }
                        (None, InquiryKind::Records) => {
                            response.news = Some(node.files.read_after(end, &mut net.random))
                        }
                        _ => {}
                    }
                }
                return Some(Message::InquiryResponse(response));
            }
            Message::Fetch { position, .. } => {
                let (mut news, mut high_watermark) = (FetchOutcome::NotLeader, None);
                if matches!(Self::state(node), PeerState::Raft(_, Some(it)) if it == position.epoch)
                {
                    // Batches of this epoch after the high watermark are uncommitted, but do not diverge.
                    let is_ahead =
                        position.at.epoch == epoch && node.files.end().end < position.at.end;
                    let from = if is_ahead { node.files.end() } else { position.at };
                    news = node.files.read_after(from, &mut net.random);
                    high_watermark = Some(node.files.end().end);
                }
                return Some(Message::FetchResponse(MetadataFetchResponse {
                    epoch,
                    leader,
                    high_watermark,
                    news,
                }));
            }
            Message::Vote { epoch: other, .. } | Message::BeginEpoch(other) => {
                self.record(from, PeerState::Kafka);
                if matches!(message, Message::Vote { .. }) {
                    overtake(node, other);
                } else if let Some(standby) = &mut self.standby {
                    standby.observe(other, Some(from));
                } else if epoch < other || epoch == other && leader.is_none() {
                    self.become_standby(node);
                }
                return Some(Message::Leader(epoch, leader));
            }
            _ => {}
        }
        None
    }
}

fn overtake(node: &mut TestNode, epoch: LeaderEpoch) {
    if let Some(quorum) = node.quorum.as_mut().filter(|it| it.next_offset().is_some()) {
        quorum.overtake_epoch(node.now, epoch);
    }
}

fn write(files: &mut Files, write: FileWrite) {
    match write {
        FileWrite::State(bytes) => files.state = Some(bytes),
        FileWrite::QuorumState(bytes) => files.quorum_state = Some(bytes),
        FileWrite::NewWal(bytes) => files.wal = Some(bytes),
        FileWrite::Wal(bytes) => {
            files.wal = Some([files.wal.take().unwrap(), bytes].concat().into())
        }
    }
}
