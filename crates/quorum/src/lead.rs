//! The leader role: starting an epoch, proposing batches, changing voters and tracking peers.
//!
//! Only the leader may propose, because batches contain their base offset and broker epochs. If raft drops a proposal,
//! its offsets are reused. Only one voter change is in progress at a time.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use ottla_record::format::LEADER_EPOCH_AT;
use ottla_record::{Batch, ControlType};
use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset};
use raft::StateRole;
use raft::eraftpb::{ConfChange, ConfChangeType};

use crate::control::{ControlBatch, EpochStart};
use crate::describe::OBSERVER_SESSION_TIMEOUT;
use crate::entry::{EntryKind, LogEntry, term_to_epoch};
use crate::ids::{RaftId, ReplicaKey};
use crate::io::{Output, ProposeError, VoterChange, VoterChangeError};
use crate::peer::{PeerError, PeerHello};
use crate::quorum::Quorum;
use crate::voters::{KRaftVersion, Voter, VoterSet};

// How long a new voter may take to catch up, in ticks: 25 s by default, less than a client's request timeout.
const CATCH_UP_TICKS: u32 = 250;
// Maximum number of non-voting controllers (raft learners) that follow a leader.
const LEARNERS_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct LeaderState {
    pub(crate) epoch: LeaderEpoch,
    /// Offset of the next proposal.
    pub(crate) next_offset: Offset,
    stage: LeaderStage,
    change: Option<PendingVoterChange>,
    pub(crate) peers: BTreeMap<RaftId, PeerProgress>,
}

/// | from | event | to |
/// |---|---|---|
/// | `Starting` | the epoch's first batch is applied | `Serving` |
/// | any | raft steps down, or this node's removal is applied | (no longer leading) |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderStage {
    /// The epoch's first batch is proposed; no other proposal is accepted.
    Starting,
    /// Proposals are accepted.
    Serving,
}

/// | from | event | to |
/// |---|---|---|
/// | (none) | request to add a voter | `CatchingUp` |
/// | (none) | any other request | `Committing` |
/// | `CatchingUp` | the new voter reaches the target index | `Committing` |
/// | `CatchingUp` | timeout | (none), failed |
/// | `Committing` | its batch is applied | (none), done |
#[derive(Debug)]
enum PendingVoterChange {
    /// The new voter replicates as a learner that only this leader knows about, so no log entry is needed.
    CatchingUp { voter: Voter, id: RaftId, target: u64, ticks_left: u32 },
    /// The batch with the new voters is proposed; `end` is the offset after it.
    Committing { end: Offset },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerProgress {
    pub(crate) last_response: MonoTime,
    pub(crate) last_caught_up: Option<MonoTime>,
}

impl Quorum {
    /// Offset of the next proposal, if this node is the leader and accepts proposals.
    pub fn next_offset(&self) -> Option<Offset> {
        let serving = self.leading.as_ref().filter(|leading| leading.stage == LeaderStage::Serving);
        serving.map(|leading| leading.next_offset)
    }

    /// Proposes one batch of records, built for [`Quorum::next_offset`]; returns the offset after
    /// its last record. The leader epoch in the batch is set here.
    ///
    /// Once the batch is committed it is returned as [`Output::Append`]. If this node loses its leadership first
    /// ([`Output::LostLeadership`]), the next leader may commit the batch or drop it.
    ///
    /// # Errors
    /// The batch was not proposed.
    pub fn propose(
        &mut self,
        now: crate::Now,
        epoch: LeaderEpoch,
        batch: &Bytes,
    ) -> Result<Offset, ProposeError> {
        self.now = now;

        // Raft drops proposals while it transfers the leadership.
        let is_handing_over = self.raw.raft.lead_transferee.is_some();
        let expected = match self.next_offset() {
            Some(expected) if epoch == self.epoch() && !is_handing_over => expected,
            _ => return Err(ProposeError::NotLeader { epoch }),
        };

        let parsed = Batch::parse_checked(batch.clone());
        let parsed = parsed.map_err(|error| ProposeError::Batch(error.to_string()))?;
        let header = *parsed.header();
        if header.attributes.is_control() || header.record_count == 0 {
            return Err(ProposeError::Batch("it is a control batch or has no records".to_owned()));
        }
        if header.record_count != header.last_offset_delta + 1 {
            return Err(ProposeError::Batch("its offsets have gaps".to_owned()));
        }

        let got = header.base_offset;
        if got != expected {
            return Err(ProposeError::Offset { expected, got });
        }

        self.propose_batch(EntryKind::Batch, batch, header.next_offset())
            .map_err(|()| ProposeError::Full)?;
        Ok(header.next_offset())
    }

    fn propose_batch(&mut self, kind: EntryKind, batch: &Bytes, end: Offset) -> Result<(), ()> {
        let epoch = self.epoch();
        let batch = with_epoch(batch, epoch);
        let proposed = match kind {
            EntryKind::Empty => unreachable!("only raft creates empty entries"),
            EntryKind::Batch => self.raw.propose(Vec::new(), batch),
            EntryKind::AddVoter(id) => {
                self.raw.propose_conf_change(batch, single_conf_change(ConfChangeType::AddNode, id))
            }
            EntryKind::RemoveVoter(id) => self
                .raw
                .propose_conf_change(batch, single_conf_change(ConfChangeType::RemoveNode, id)),
        };
        // The offsets are consumed only if raft accepted the batch.
        proposed.map_err(|_| ())?;
        let leading = self.leading.as_mut().expect("only a leader proposes");
        leading.next_offset = end;
        Ok(())
    }

    pub(crate) fn start_leading(&mut self) {
        let epoch = self.epoch();
        // The store's end offset is current: a node is elected only once its entire log is on disk, and the entry that
        // raft appends on election occupies no offset.
        let base_offset = self.raw.store().end();
        let stage = LeaderStage::Starting;
        self.leading = Some(LeaderState {
            epoch,
            next_offset: base_offset,
            stage,
            change: None,
            peers: BTreeMap::new(),
        });

        let (term, granted) = &self.granted_votes;
        let mut granting = Vec::new();
        if *term == u64::from(epoch.0) {
            let keys = granted.iter().filter_map(|id| self.state.ids.key(*id));
            granting.extend(keys.map(|key| key.node));
        }
        granting.push(self.config.own.node);
        granting.sort_unstable();
        granting.dedup();

        let own = Voter::new(self.config.own, self.config.endpoints.clone());
        let voters_to_write = self.voters_for_epoch_start(own);
        let start = EpochStart {
            base_offset,
            epoch,
            now: self.now.wall,
            leader: self.config.own.node,
            voters: &self.voters,
            granting_voters: &granting,
            voters_to_write: voters_to_write.as_ref().map(|voters| (KRaftVersion::Dynamic, voters)),
        };
        let batch = start.build();

        // The batch has a LeaderChange record, and with a voter set also KRaftVersion and KRaftVoters records.
        let record_count = if voters_to_write.is_some() { 3 } else { 1 };
        let end = base_offset.plus(record_count);
        self.propose_batch(EntryKind::Batch, &batch, end).expect("no other proposal is pending");
    }

    // An epoch's first batch includes the voters if they are only in the bootstrap checkpoint, which observers do not
    // read, or if this node's endpoints have changed.
    fn voters_for_epoch_start(&self, own: Voter) -> Option<VoterSet> {
        if self.control.kraft_version == KRaftVersion::Static {
            return None;
        }

        // This batch commits any voter change that the previous leader left in the log, and must not undo it.
        let mut latest = self.control.clone();
        for entry in
            self.raw.store().entries().filter(|it| it.end > self.log_end && !it.batch.is_empty())
        {
            let batch = Batch::parse(entry.batch.clone()).expect("entries were checked");
            latest.observe(&batch).expect("control records were checked");
        }

        let voters = latest.voters.as_ref().unwrap_or(&self.voters);
        let current = voters.get(own.key.node).filter(|voter| voter.key == own.key);
        let endpoints_changed =
            current.is_some_and(|voter| *voter != own) && !own.endpoints.is_empty();
        if self.control.in_log && !endpoints_changed {
            return None;
        }
        if endpoints_changed { voters.updated(own) } else { Some(voters.clone()) }
    }

    pub(crate) fn stop_leading(&mut self) {
        let leading = self.leading.take().expect("this node was the leader");
        if leading.stage == LeaderStage::Serving {
            self.outputs.push_back(Output::LostLeadership { epoch: leading.epoch });
        }
        if leading.change.is_some() {
            self.finish_voter_change(Err(VoterChangeError::NotLeader));
        }
        self.set_raft_voters();
    }

    pub(crate) fn on_entry_applied(&mut self, entry: &LogEntry) {
        let Some(leading) = &mut self.leading else { return };
        if term_to_epoch(entry.term) != leading.epoch {
            return;
        }

        if leading.stage == LeaderStage::Starting && !entry.batch.is_empty() {
            leading.stage = LeaderStage::Serving;
            self.outputs.push_back(Output::BecameLeader { epoch: leading.epoch });
            return;
        }

        if matches!(leading.change, Some(PendingVoterChange::Committing { end }) if end == entry.end)
        {
            leading.change = None;
            self.finish_voter_change(Ok(()));
        }

        if !self.voters.is_voter(self.config.own) {
            // Raft would let this node keep leading a quorum that it was removed from; Kafka does not.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, 0);
            self.stop_leading();
            return;
        }

        // Keep replicating to the removed voter as a learner, so that it finds out that it was removed.
        if let EntryKind::RemoveVoter(id) = entry.kind
            && let Some(key) = self.state.ids.key(id)
            && self.find_learner(key.node).is_none()
        {
            self.add_learner(key);
        }
    }

    /// Handles the hello message of a controller that has no contact with a leader. If this node is the leader, it
    /// starts replicating its log to the sender, and returns the sender's key and endpoints.
    ///
    /// # Errors
    /// The hello message was rejected; nothing changed.
    pub fn handle_hello(
        &mut self,
        now: crate::Now,
        hello: Bytes,
    ) -> Result<Option<Voter>, PeerError> {
        self.now = now;
        let hello = PeerHello::parse(hello)?;
        if hello.cluster_id != self.config.cluster_id {
            return Err(PeerError::Cluster(hello.cluster_id));
        }

        let learner = hello.voter()?;
        if self.leading.is_none() || learner.key.node == self.config.own.node {
            return Ok(None);
        }

        // A node has only one disk at a time, so drop the learner for its previous disk.
        let old = self.find_learner(learner.key.node);
        if let Some((old, _)) = old.filter(|(_, key)| *key != learner.key) {
            self.apply_conf_change(ConfChangeType::RemoveNode, old.to_wire());
        }

        self.add_learner(learner.key);
        self.update_role();
        Ok(Some(learner))
    }

    /// The sender of a hello message with its current endpoints, if it is another voter of this dynamic quorum.
    /// [`Self::handle_hello`] reports why a message is invalid.
    pub fn voter_of_hello(&self, hello: Bytes) -> Option<Voter> {
        let hello =
            PeerHello::parse(hello).ok().filter(|it| it.cluster_id == self.config.cluster_id)?;
        let sender = hello
            .voter()
            .ok()
            .filter(|it| it.key.directory.is_some() && it.key != self.config.own)?;
        self.voters.keys().any(|key| key == sender.key).then_some(sender)
    }

    // The raft id and key of a node that follows this leader as a learner.
    fn find_learner(&self, node: NodeId) -> Option<(RaftId, ReplicaKey)> {
        let learners = self.raw.raft.prs().conf().to_conf_state();
        let learners = learners.get_learners().iter().copied().filter_map(RaftId::from_wire);
        let mut learners = learners.filter_map(|id| Some((id, self.peer_key(id)?)));
        learners.find(|(_, key)| key.node == node)
    }

    // Starts replicating to a non-voting controller. In raft it is a learner that only this leader knows about, so the
    // controller must send a new hello message to the next leader.
    fn add_learner(&mut self, key: ReplicaKey) {
        let learners = self.raw.raft.prs().conf().to_conf_state().get_learners().len();
        if self.voters.is_voter(key) || learners >= LEARNERS_MAX {
            return;
        }
        let Some(id) = key.directory.and_then(|_| self.state.ids.raft_id_for(key)) else { return };
        let Some(leading) = &mut self.leading else { return };
        let initial = PeerProgress { last_response: self.now.mono, last_caught_up: None };
        leading.peers.entry(id).or_insert(initial);
        self.seen_peers.insert(id, key);
        self.apply_conf_change(ConfChangeType::AddLearnerNode, id.to_wire());
    }

    /// Requests a voter change; if it is accepted, [`Output::VoterChangeDone`] follows.
    ///
    /// # Errors
    /// The change was rejected.
    pub fn change_voters(
        &mut self,
        now: crate::Now,
        change: VoterChange,
    ) -> Result<(), VoterChangeError> {
        self.now = now;

        let serving = self.leading.as_ref().filter(|leading| leading.stage == LeaderStage::Serving);
        let leading = serving.ok_or(VoterChangeError::NotLeader)?;
        if leading.change.is_some() || self.raw.raft.has_pending_conf() {
            return Err(VoterChangeError::Busy);
        }

        // A static quorum accepts only the upgrade, and a dynamic one everything else.
        let is_dynamic = self.control.kraft_version == KRaftVersion::Dynamic;
        let is_upgrade = matches!(change, VoterChange::Upgrade(_));
        let is_allowed = if is_dynamic { !is_upgrade } else { is_upgrade };
        if !is_allowed {
            return Err(VoterChangeError::Static);
        }

        let result = match change {
            VoterChange::Add(voter) => self.add_voter(voter),
            VoterChange::Remove(key) => self.remove_voter(key),
            VoterChange::Update(voter) => {
                check_kraft_version(&voter)?;
                let key = voter.key;
                let voters = self.voters.updated(voter);
                self.propose_voters(
                    EntryKind::Batch,
                    voters.ok_or(VoterChangeError::NotFound(key))?,
                )
            }
            VoterChange::Upgrade(voters) => self.upgrade_kraft_version(&voters),
        };

        self.update_role();
        result
    }

    fn add_voter(&mut self, voter: Voter) -> Result<(), VoterChangeError> {
        check_kraft_version(&voter)?;
        let node = voter.key.node;
        if self.voters.get(node).is_some() {
            return Err(VoterChangeError::Duplicate(node));
        }

        let id = voter.key.directory.and_then(|_| self.state.ids.raft_id_for(voter.key));
        let id = id.ok_or(VoterChangeError::NotFound(voter.key))?;
        self.seen_peers.insert(id, voter.key);
        self.apply_conf_change(ConfChangeType::AddLearnerNode, id.to_wire());

        let target = self.raw.raft.raft_log.last_index();
        let ticks_left = CATCH_UP_TICKS;
        let leading = self.leading.as_mut().expect("only a leader adds voters");
        leading.change = Some(PendingVoterChange::CatchingUp { voter, id, target, ticks_left });
        Ok(())
    }

    fn remove_voter(&mut self, key: ReplicaKey) -> Result<(), VoterChangeError> {
        let voters = self.voters.without(key).ok_or(VoterChangeError::NotFound(key))?;
        if voters.is_empty() {
            return Err(VoterChangeError::LastVoter);
        }
        let id = self.state.ids.find(key).ok_or(VoterChangeError::NotFound(key))?;

        // Without a running majority of the remaining voters, nothing could undo the removal.
        let is_down = |it: &ReplicaKey| {
            it.node != self.config.own.node && !self.has_responded_recently(self.now, *it)
        };
        let down = Vec::from_iter(voters.keys().filter(is_down));
        if let Some(first) = down.first()
            && voters.len() <= 2 * down.len()
        {
            return Err(VoterChangeError::Timeout(first.node));
        }

        self.propose_voters(EntryKind::RemoveVoter(id), voters)
    }

    fn upgrade_kraft_version(&mut self, voters: &VoterSet) -> Result<(), VoterChangeError> {
        for voter in voters.iter() {
            check_kraft_version(voter)?;
        }
        let nodes = |set: &VoterSet| set.keys().map(|key| key.node).collect::<Vec<_>>();
        if nodes(voters) != nodes(&self.voters) {
            let unknown = voters.keys().find(|key| !self.voters.is_voter(*key));
            return Err(VoterChangeError::NotFound(unknown.unwrap_or(self.config.own)));
        }
        self.propose_voters(EntryKind::Batch, voters.clone())
    }

    fn propose_voters(
        &mut self,
        kind: EntryKind,
        voters: VoterSet,
    ) -> Result<(), VoterChangeError> {
        let leading = self.leading.as_mut().expect("only a leader changes voters");
        let base_offset = leading.next_offset;
        let mut batch = ControlBatch::new(base_offset, leading.epoch, self.now.wall);
        let end = if self.control.kraft_version == KRaftVersion::Static {
            batch.push_voters(KRaftVersion::Dynamic, &voters);
            base_offset.plus(2)
        } else {
            batch.push(ControlType::KraftVoters, &voters.to_record());
            base_offset.next()
        };

        leading.change = Some(PendingVoterChange::Committing { end });
        let proposed = self.propose_batch(kind, &batch.build(), end);
        if proposed.is_err() {
            self.leading.as_mut().expect("this node is still the leader").change = None;
            return Err(VoterChangeError::Busy);
        }

        self.outputs.push_back(Output::VoterChangeAppended);
        Ok(())
    }

    fn finish_voter_change(&mut self, result: Result<(), VoterChangeError>) {
        self.outputs.push_back(Output::VoterChangeDone(result));
    }

    /// Handles a peer's acknowledgement, and promotes a joining learner to voter once it has caught up.
    pub(crate) fn on_peer_response(&mut self, id: RaftId) {
        let matched = self.raw.raft.prs().get(id.to_wire()).map(|progress| progress.matched);
        let last = self.raw.raft.raft_log.last_index();
        let now = self.now.mono;
        let Some((leading, matched)) = self.leading.as_mut().zip(matched) else { return };

        let progress = leading
            .peers
            .entry(id)
            .or_insert(PeerProgress { last_response: now, last_caught_up: None });
        progress.last_response = now;
        if matched == last {
            progress.last_caught_up = Some(now);
        }

        let joined = match &leading.change {
            Some(PendingVoterChange::CatchingUp { voter, id: joiner, target, .. })
                if *joiner == id && matched >= *target =>
            {
                voter.clone()
            }
            _ => return,
        };

        let voters = self.voters.with(joined).expect("the node id is still free");
        if self.propose_voters(EntryKind::AddVoter(id), voters).is_err() {
            self.finish_voter_change(Err(VoterChangeError::Busy));
        }
    }

    pub(crate) fn tick_leader(&mut self) {
        self.remove_inactive_learners();
        let Some(leading) = &mut self.leading else { return };
        let Some(PendingVoterChange::CatchingUp { ticks_left, voter, id, .. }) =
            &mut leading.change
        else {
            return;
        };
        *ticks_left -= 1;
        if *ticks_left == 0 {
            let node = voter.key.node;
            let id = id.to_wire();
            leading.change = None;
            self.finish_voter_change(Err(VoterChangeError::Timeout(node)));
            self.apply_conf_change(ConfChangeType::RemoveNode, id);
        }
    }

    // Removes learners that have stopped responding, because their lag would delay trimming the write-ahead log.
    fn remove_inactive_learners(&mut self) {
        let Some(leading) = &self.leading else { return };
        let joiner = match &leading.change {
            Some(PendingVoterChange::CatchingUp { id, .. }) => Some(*id),
            _ => None,
        };

        let learners = self.raw.raft.prs().conf().to_conf_state();
        let learners = learners.get_learners().iter().copied().filter_map(RaftId::from_wire);
        let now = self.now.mono;
        let is_inactive = |id: &RaftId| {
            let peer = leading.peers.get(id);
            peer.is_some_and(|peer| now.since(peer.last_response) >= OBSERVER_SESSION_TIMEOUT)
        };
        let inactive: Vec<RaftId> =
            learners.filter(|id| Some(*id) != joiner && is_inactive(id)).collect();

        for id in inactive {
            self.apply_conf_change(ConfChangeType::RemoveNode, id.to_wire());
        }
    }

    /// Starts transferring leadership, for example before a shutdown, to the voter with the longest log, preferring
    /// voters that responded recently. Returns false if this node is not the leader or there is no other voter.
    pub fn resign(&mut self, now: crate::Now) -> bool {
        self.now = now;
        let Some(leading) = &self.leading else { return false };

        let is_responsive = |id: u64| {
            let peer = RaftId::from_wire(id).and_then(|id| leading.peers.get(&id));
            peer.is_some_and(|peer| {
                now.mono.since(peer.last_response) < self.config.fetch_timeout / 2
            })
        };
        let best = self.raw.raft.prs().iter();
        let others = best.filter(|(id, _)| **id != self.local_id.to_wire());
        let voters = others.filter(|(id, _)| self.raw.raft.prs().conf().voters().contains(**id));
        let best =
            voters.max_by_key(|(id, progress)| (is_responsive(**id), progress.matched, **id));
        let Some(best) = best.map(|(id, _)| *id) else { return false };

        if self.raw.raft.state == StateRole::Leader {
            self.raw.transfer_leader(best);
        }
        self.update_role();
        self.leading.is_some()
    }

    /// Index of the last entry that all peers have; `None` if this node is not the leader or has no peers.
    pub(crate) fn min_matched_index(&self) -> Option<u64> {
        self.leading.as_ref()?;
        let peers = self.raw.raft.prs().iter().filter(|(id, _)| **id != self.local_id.to_wire());
        peers.map(|(_, progress)| progress.matched).min()
    }
}

fn check_kraft_version(voter: &Voter) -> Result<(), VoterChangeError> {
    let (min, max) = voter.kraft_versions;
    let dynamic = KRaftVersion::Dynamic.level();
    if (min..=max).contains(&dynamic) {
        Ok(())
    } else {
        Err(VoterChangeError::Unsupported(voter.key.node))
    }
}

fn single_conf_change(kind: ConfChangeType, id: RaftId) -> ConfChange {
    let mut change = ConfChange { node_id: id.to_wire(), ..ConfChange::default() };
    change.set_change_type(kind);
    change
}

// Sets a batch's leader epoch. The checksum does not cover that field, so it stays valid.
fn with_epoch(batch: &Bytes, epoch: LeaderEpoch) -> Vec<u8> {
    let mut bytes = BytesMut::from(&batch[..]);
    let epoch = epoch.to_wire().to_be_bytes();
    let slot = bytes.get_mut(LEADER_EPOCH_AT..LEADER_EPOCH_AT + epoch.len());
    slot.expect("a batch has a header").copy_from_slice(&epoch);
    bytes.into()
}
