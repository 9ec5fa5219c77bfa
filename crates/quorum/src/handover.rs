//! Hands a quorum of several voters from Kafka to Ottla and back, while its nodes are restarted one at a time.
//!
//! The implementation that a majority of the voters runs provides the leader. An Ottla controller is either a Raft voter,
//! or a [standby](crate::Standby) whose metadata log has everything that it has acknowledged. This module decides when it
//! changes between the two, and derives the state that it changes with. Safety does not depend on those decisions: see
//! `docs/decisions/migration.md`.

use std::collections::BTreeMap;

use ottla_types::{LeaderEpoch, NodeId, Offset};
use raft::eraftpb::{Message, MessageType};

use crate::entry::term_to_epoch;
use crate::ids::{IdTable, ReplicaKey};
use crate::io::{CommittedBatch, Now};
use crate::observer::OffsetAndEpoch;
use crate::open::{DiskContents, OpenError};
use crate::quorum::Quorum;
use crate::quorum_state::QuorumState;
use crate::recovery::is_recovery_between;
use crate::state_file::{LogPoint, StateFile};
use crate::voters::VoterSet;

/// The low bits of a raft index count entries. In a log that standbys have started, the others are its [`LogId`].
const ENTRY_BITS: u32 = 40;
const LOG_ID_BITS: u32 = 22;

/// Identifies a raft log by the metadata log that it continues. Raft indexes compare only within one log, so voters with
/// different ids reject each other's messages. A quorum that Ottla has bootstrapped has the default id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogId(pub(crate) u64);

impl LogId {
    /// The id of the log that standbys start at `end`. It differs for all nearby offsets and epochs.
    pub fn starting_at(end: OffsetAndEpoch) -> Self {
        let mixed = end.end.0.wrapping_add(u64::from(end.epoch.0) * 1_000_003);
        Self((1 << LOG_ID_BITS) | (mixed % (1 << LOG_ID_BITS)))
    }

    pub(crate) fn of_index(index: u64) -> Self {
        Self(Some(index >> ENTRY_BITS).filter(|id| id >> LOG_ID_BITS == 1).unwrap_or(0))
    }
}

/// What another voter was running when it was last asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerState {
    /// It did not respond.
    Unreachable,
    /// Apache Kafka.
    Kafka,
    /// An Ottla standby whose log ends here.
    Standby(OffsetAndEpoch),
    /// An Ottla Raft voter, and its epoch if it is the active controller.
    Raft(LogId, Option<LeaderEpoch>),
}

/// What a standby does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StandbyStep {
    /// Replicate from Kafka's leader.
    Follow,
    /// Catch up with this Ottla leader, and then [join](Quorum::state_for_standby) its raft log.
    Join(NodeId, LeaderEpoch),
    /// Replicate from this standby, which has a newer log.
    Copy(NodeId),
    /// A majority has the same log: [start](StateFile::starting_at) a raft log at its end.
    Start,
    /// Wait for the other standbys to copy this log.
    Wait,
}

/// The voters, and the states of those other than this node.
#[derive(Clone, Copy, Debug)]
pub struct Peers<'a> {
    own: ReplicaKey,
    voters: &'a VoterSet,
    states: &'a BTreeMap<NodeId, PeerState>,
}

impl<'a> Peers<'a> {
    /// `states` lacks the voters that have not been asked yet.
    pub fn new(
        own: ReplicaKey,
        voters: &'a VoterSet,
        states: &'a BTreeMap<NodeId, PeerState>,
    ) -> Self {
        Self { own, voters, states }
    }

    fn others(self) -> impl Iterator<Item = (NodeId, Option<PeerState>)> {
        let nodes = self.voters.keys().map(|key| key.node).filter(move |it| *it != self.own.node);
        nodes.map(|node| (node, self.states.get(&node).copied()))
    }

    /// Whether this node and the voters that match are a majority.
    fn has_majority(self, matches: impl Fn(PeerState) -> bool) -> bool {
        let others = self.others().filter(|(_, state)| state.is_some_and(&matches)).count();
        self.voters.len() < 2 * (others + usize::from(self.voters.is_voter(self.own)))
    }

    /// The next step of a standby whose log ends at `end`.
    pub fn standby_step(self, end: OffsetAndEpoch) -> StandbyStep {
        let leaders = self.others().filter_map(|(node, state)| match state? {
            PeerState::Raft(_, epoch) => Some((epoch?, node)),
            _ => None,
        });
        if let Some((epoch, leader)) = leaders.max() {
            return StandbyStep::Join(leader, epoch);
        }

        let is_ottla = |state| matches!(state, PeerState::Standby(_) | PeerState::Raft(..));
        if !self.voters.is_voter(self.own) || !self.has_majority(is_ottla) {
            return StandbyStep::Follow;
        }

        let standbys = self.others().filter_map(|(node, state)| match state? {
            PeerState::Standby(other) => Some((recency(other), node)),
            _ => None,
        });
        match standbys.max().filter(|(other, _)| recency(end) < *other) {
            Some((_, newer)) => StandbyStep::Copy(newer),
            None if end.end == Offset::ZERO => StandbyStep::Follow,
            None if self.has_majority(|state| belongs_to(state, LogId::starting_at(end))) => {
                StandbyStep::Start
            }
            None => StandbyStep::Wait,
        }
    }

    /// Whether a Raft voter without a leader should become a standby: the voters of its log cannot elect one, but all
    /// running voters together can.
    pub fn should_become_standby(self, log: LogId) -> bool {
        self.others().all(|(_, state)| state.is_some())
            && !self.has_majority(|state| belongs_to(state, log))
            && self.has_majority(|state| state != PeerState::Unreachable)
    }
}

/// Whether a peer votes in this raft log, or is about to.
fn belongs_to(state: PeerState, log: LogId) -> bool {
    match state {
        PeerState::Standby(end) => LogId::starting_at(end) == log,
        PeerState::Raft(other, _) => other == log,
        PeerState::Kafka | PeerState::Unreachable => false,
    }
}

/// Orders logs as an election does.
fn recency(end: OffsetAndEpoch) -> (LeaderEpoch, Offset) {
    (end.epoch, end.end)
}

impl StateFile {
    /// The state of a standby that starts a raft log at `end`, the end of its synced metadata log. It keeps its vote.
    pub fn starting_at(end: OffsetAndEpoch, voters: &VoterSet, election: &QuorumState) -> Self {
        let ids = IdTable::initial(voters.keys());
        let supported = election.voted.map(|key| key.node).or(election.leader);
        let vote =
            if end.epoch <= election.epoch { supported.map(IdTable::initial_id) } else { None };
        let index = LogId::starting_at(end).0 << ENTRY_BITS;
        let term = end.epoch.0.into();
        let epoch = Some(end.epoch);

        Self {
            generation: 1,
            term: election.epoch.max(end.epoch).0.into(),
            vote,
            own: None,
            trimmed: LogPoint { index, term, end: end.end, epoch },
            ids,
        }
    }
}

/// What a Raft voter must write to Kafka's files before it deletes its own, so that it forgets no acknowledgement or vote.
#[derive(Debug)]
#[non_exhaustive]
pub struct RaftExport {
    /// The batches to append to the metadata log. They may be uncommitted.
    pub batches: Vec<CommittedBatch>,
    /// The content of `quorum-state`, except for the voters.
    pub election: QuorumState,
}

impl DiskContents {
    /// What only Ottla's files contain. Nothing, if Kafka has since continued the metadata log.
    ///
    /// # Errors
    /// A file is corrupt.
    pub fn export_raft(&self) -> Result<RaftExport, OpenError> {
        let entries = match self.entries_after_log() {
            // Kafka has truncated the uncommitted batches at which a raft log had started.
            Err(OpenError::LogBehind { .. }) => Vec::new(),
            entries => entries?,
        };

        let batches = entries.into_iter().map(|entry| CommittedBatch {
            base: entry.base,
            end: entry.end,
            epoch: entry.epoch(),
            control: ottla_record::Batch::parse(entry.batch.clone())
                .is_ok_and(|batch| batch.header().attributes.is_control()),
            batch: entry.batch,
        });

        let state = self.state.as_ref().map(StateFile::decode).transpose()?.unwrap_or_default();
        let own = QuorumState {
            epoch: term_to_epoch(state.term),
            leader: None,
            voted: state.vote.and_then(|id| state.ids.key(id)),
            voters: Vec::new(),
        };

        let stored = self.quorum_state.as_deref().map(QuorumState::parse).transpose()?;
        let is_newer = |stored: &QuorumState| {
            own.epoch < stored.epoch
                || own.epoch == stored.epoch && (stored.leader.is_some() || stored.voted.is_some())
        };
        let election = stored.filter(is_newer).unwrap_or(own);

        Ok(RaftExport { batches: batches.collect(), election })
    }
}

impl Quorum {
    /// The id of this node's raft log.
    pub fn log_id(&self) -> LogId {
        LogId::of_index(self.raw.raft.raft_log.last_index())
    }

    /// The offset after the last batch of the raft log, which may be uncommitted.
    pub fn appended_end(&self) -> Offset {
        self.raw.store().end()
    }

    /// Whether standbys have started this raft log, and nothing has been committed in it yet. The end of the metadata log
    /// may then be uncommitted, so it must be neither published nor written to a snapshot.
    pub fn is_start_uncommitted(&self) -> bool {
        let applied = self.raw.raft.raft_log.applied;
        LogId::of_index(applied) != LogId::default() && applied.is_multiple_of(1 << ENTRY_BITS)
    }

    /// On the active controller, the state with which a standby continues this raft log, if its metadata log ends at a
    /// committed entry and has everything that it has acknowledged to this leader.
    pub fn state_for_standby(&self, standby: ReplicaKey, end: OffsetAndEpoch) -> Option<StateFile> {
        if self.next_offset().is_none() || self.log_end < end.end {
            return None;
        }

        let point = self.raw.store().point_ending_at(end.end);
        let trimmed = point.filter(|point| point.epoch == Some(end.epoch))?;
        let id = self.state.ids.raft_id_for(standby)?;
        let matched = self.raw.raft.prs().get(id.to_wire()).map_or(0, |progress| progress.matched);
        (matched <= trimmed.index).then(|| StateFile {
            generation: 1,
            term: self.raw.raft.term,
            vote: Some(self.local_id),
            own: None,
            trimmed,
            ids: self.state.ids.clone(),
        })
    }

    /// If this node is the leader, starts an election in an epoch after `epoch`. Kafka's voters and standbys cannot follow
    /// a leader whose epoch is lower than their own.
    pub fn overtake_epoch(&mut self, now: Now, epoch: LeaderEpoch) {
        self.now = now;
        let is_later = self.epoch() < epoch && !is_recovery_between(self.epoch(), epoch);
        if self.leading.is_some() && is_later && epoch.to_wire() < i32::MAX {
            let mut message = Message { term: epoch.0.into(), ..Message::default() };
            message.set_msg_type(MessageType::MsgTimeoutNow);
            self.raw.raft.step(message).expect("raft rejects only proposals");
            self.update_role();
        }
    }
}
