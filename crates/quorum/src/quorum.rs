//! The state machine: the raft node, the offsets of its entries, and the outputs.
//!
//! This module contains construction, inputs and timers. `ready.rs` turns raft's output into writes, messages and
//! appends; `lead.rs` implements the leader role; `receive.rs` validates peer messages; `describe.rs` describes the
//! state. None of them reads a clock or does I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset};
use raft::eraftpb::{ConfChange, ConfChangeType, HardState};
use raft::{Config, INVALID_ID, RawNode, StateRole};

use crate::control::ControlState;
use crate::describe::Observers;
use crate::entry::term_to_epoch;
use crate::ids::{IdTable, RaftId, ReplicaKey};
use crate::io::{FileWrite, Input, Now, Output, PersistNumber, PersistRequest, QuorumConfig};
use crate::lead::LeaderState;
use crate::logger::slog_logger;
use crate::open::{DiskContents, OpenError, OpenedState, local_raft_id, open};
use crate::peer::PeerError;
use crate::quorum_state::QuorumState;
use crate::ready::InFlightWrites;
use crate::state_file::StateFile;
use crate::store::RaftStore;
use crate::transfer::SnapshotTransfer;
use crate::voters::{Voter, VoterSet};

// Minimum number of ticks per fetch timeout and per election timeout. The tick length is the smaller of
// `fetch_timeout / FETCH_TIMEOUT_TICKS` and `election_timeout / ELECTION_TICKS`. With longer ticks, a node that gets a
// vote request just before its tick would soon become a candidate too.
const FETCH_TIMEOUT_TICKS: u32 = 20;
const ELECTION_TICKS: u32 = 10;
const HEARTBEAT_TICKS: usize = 2;
/// A follower waits for its leader for the fetch timeout plus `jitter / FOLLOWER_JITTER_DIVISOR`.
const FOLLOWER_JITTER_DIVISOR: usize = 5;
/// After the leader's process exits, followers start an election within `election_backoff_max` divided by this value.
const LEADER_LOST_BACKOFF_DIVISOR: u32 = 4;
/// How often that election is repeated without waiting for the election timeout, for example after a split vote. The
/// number is small, because a retry may also abandon an election that only waits for a slow disk.
const LEADER_LOST_RETRIES: u8 = 2;
/// Maximum number of times that the election timeout is doubled.
const TIMEOUT_DOUBLINGS_MAX: u32 = 3;
const MESSAGE_BYTES: u64 = 1 << 20;
const INFLIGHT_MESSAGES: usize = 64;

/// One node of the metadata quorum. See the crate documentation for how to drive it.
pub struct Quorum {
    pub(crate) config: QuorumConfig,
    pub(crate) local_id: RaftId,
    pub(crate) raw: RawNode<RaftStore>,
    pub(crate) now: Now,
    /// The content of the state file once the next writes complete.
    pub(crate) state: StateFile,
    pub(crate) quorum_state: Option<QuorumState>,
    pub(crate) dirty: DirtyFiles,
    pub(crate) last_write: u64,
    pub(crate) wal_bytes: usize,
    /// What the last attempt to trim the write-ahead log left of it, in bytes, for example for a peer that is down.
    pub(crate) retained_wal_bytes: usize,
    pub(crate) in_flight: Option<InFlightWrites>,
    pub(crate) last_persist: u64,
    pub(crate) outputs: VecDeque<Output>,
    /// The metadata log's end offset once all outputs are executed: the high watermark.
    pub(crate) log_end: Offset,
    pub(crate) control: ControlState,
    pub(crate) voters: VoterSet,
    pub(crate) leading: Option<LeaderState>,
    pub(crate) reported_leader: (u64, u64),
    /// The term of the last vote response, and the peers that granted this node their vote in that term.
    pub(crate) granted_votes: (u64, BTreeSet<RaftId>),
    pub(crate) transfer: SnapshotTransfer,
    pub(crate) syncing: bool,
    pub(crate) snapshot_requested: bool,
    pub(crate) voter_history: BTreeMap<u64, VoterSet>,
    pub(crate) observers: Observers,
    adopted: bool,
    /// Peers that the state file does not list, such as learners, as identified by their messages.
    pub(crate) seen_peers: BTreeMap<RaftId, ReplicaKey>,
    timing: ElectionTiming,
}

/// Files to write with the next set of writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DirtyFiles {
    pub(crate) state: bool,
    pub(crate) wal: bool,
}

impl std::fmt::Debug for Quorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Quorum").field("own", &self.config.own).finish_non_exhaustive()
    }
}

// Raft counts ticks; the jitter for its timeouts is generated here, from the seed.
#[derive(Clone, Copy, Debug)]
struct ElectionTiming {
    tick: Duration,
    follower_ticks: usize,
    candidate_ticks: usize,
    jitter_ticks: usize,
    election_trigger_ticks: usize,
    jitter: usize,
    rng_state: u64,
    deadline: Option<MonoTime>,
    /// The latest term known to have had a leader.
    last_term_with_leader: u64,
    /// The term whose leader's process has exited; its followers do not wait for the fetch timeout.
    leader_lost_in_term: Option<u64>,
    /// The remaining [`LEADER_LOST_RETRIES`].
    fast_retries: u8,
}

impl ElectionTiming {
    fn new(config: &QuorumConfig) -> Self {
        let tick = config.fetch_timeout / FETCH_TIMEOUT_TICKS;
        let tick = tick.min(config.election_timeout / ELECTION_TICKS).max(Duration::from_millis(1));
        let ticks = |wait: Duration| {
            usize::try_from(wait.as_nanos().div_ceil(tick.as_nanos())).unwrap_or(usize::MAX / 4)
        };

        let follower_ticks = ticks(config.fetch_timeout).max(HEARTBEAT_TICKS + 1);
        let candidate_ticks = ticks(config.election_timeout).max(1);
        let jitter_ticks = ticks(config.election_backoff_max);
        let election_trigger_ticks =
            follower_ticks.max(candidate_ticks << TIMEOUT_DOUBLINGS_MAX) + jitter_ticks;

        let mut timing = Self {
            tick,
            follower_ticks,
            candidate_ticks,
            jitter_ticks,
            election_trigger_ticks,
            jitter: 0,
            rng_state: config.seed.0,
            deadline: None,
            last_term_with_leader: 0,
            leader_lost_in_term: None,
            fast_retries: 0,
        };
        timing.resample_jitter();
        timing
    }

    // The election timeout in ticks. A vote is granted only once it is on the voter's disk. If disks are slower than
    // the timeout, every candidate would time out before its votes arrive, so each failed election doubles the timeout.
    fn election_ticks(&self, term: u64) -> usize {
        let failed = u32::try_from(term.saturating_sub(self.last_term_with_leader + 1))
            .unwrap_or(TIMEOUT_DOUBLINGS_MAX);
        self.candidate_ticks << failed.min(TIMEOUT_DOUBLINGS_MAX)
    }

    fn resample_jitter(&mut self) {
        let range = u64::try_from(self.jitter_ticks + 1).expect("a usize has at most 64 bits");
        self.jitter =
            usize::try_from(self.next_random() % range).expect("the jitter fits in usize");
    }

    fn random_fraction(&mut self, duration: Duration) -> Duration {
        const PARTS: u32 = 1 << 10;
        duration * u32::try_from(self.next_random() % u64::from(PARTS)).unwrap_or(0) / PARTS
    }

    // SplitMix64.
    fn next_random(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.rng_state;
        z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ z >> 31
    }
}

impl Quorum {
    /// Starts a node from the files on disk. Outputs may already be pending; a sole voter has already elected itself.
    ///
    /// # Errors
    /// The directory cannot be used.
    ///
    /// # Panics
    /// Panics if the configuration has no directory id for this node.
    pub fn open(config: QuorumConfig, disk: &DiskContents, now: Now) -> Result<Self, OpenError> {
        assert!(config.own.directory.is_some(), "the local replica must have a directory id");
        let opened = open(config.own, &config.static_voters, disk)?;
        let own = local_raft_id(&opened.state, config.own);
        let mut timing = ElectionTiming::new(&config);
        timing.last_term_with_leader = opened.state.term;
        let raw = build_raw_node(&config, &opened, own, timing);
        let mut quorum = Self::from_opened_state(config, opened, own, raw, timing, now);
        if quorum.voters.is_only_voter(quorum.config.own) {
            // No other node can win, so there is no reason to wait.
            quorum.raw.campaign().expect("a sole voter can start an election");
        }
        quorum.update_role();
        Ok(quorum)
    }

    fn from_opened_state(
        config: QuorumConfig,
        opened: OpenedState,
        own: RaftId,
        raw: RawNode<RaftStore>,
        timing: ElectionTiming,
        now: Now,
    ) -> Self {
        let mut state = opened.state;
        let is_own_id_new = state.own != Some(own);
        state.own = Some(own);
        let wal_bytes = opened.entries.iter().map(|entry| entry.batch.len()).sum();

        let mut outputs = VecDeque::new();
        outputs.extend(opened.install.map(Output::InstallSnapshot));
        if opened.adopted {
            // The adopted batches are not in the write-ahead log, so the metadata log must be synced.
            outputs.push_back(Output::SyncLog(opened.applied.end));
        }

        let mut quorum = Self {
            config,
            local_id: own,
            raw,
            now,
            dirty: DirtyFiles { state: opened.write_state || is_own_id_new, wal: opened.write_wal },
            state,
            quorum_state: None,
            last_write: opened.last_write,
            wal_bytes,
            retained_wal_bytes: 0,
            in_flight: None,
            last_persist: 0,
            outputs,
            log_end: opened.applied.end,
            control: opened.control,
            voters: opened.voters,
            leading: None,
            reported_leader: (0, 0),
            granted_votes: (0, BTreeSet::new()),
            transfer: SnapshotTransfer::default(),
            syncing: opened.adopted,
            snapshot_requested: false,
            voter_history: BTreeMap::new(),
            observers: Observers::default(),
            adopted: opened.adopted,
            seen_peers: BTreeMap::new(),
            timing,
        };

        quorum.voter_history.insert(opened.applied.index, quorum.voters.clone());
        quorum
    }

    /// Handles an event. An error means that a peer's message was rejected; it should be logged.
    ///
    /// # Errors
    /// The message was rejected. Nothing changed, except that a heartbeat beyond the log end still names the leader.
    ///
    /// # Panics
    /// Panics if an acknowledgement does not match a request.
    pub fn handle(&mut self, now: Now, input: Input) -> Result<(), PeerError> {
        self.now = now;
        let result = match input {
            Input::Message(bytes) => self.receive(bytes),
            Input::Persisted(number) => {
                self.on_persisted(number);
                Ok(())
            }
            Input::LogSynced(end) => {
                self.on_log_synced(end);
                Ok(())
            }
            Input::SnapshotWritten(id) => {
                self.on_snapshot_written(id);
                Ok(())
            }
            Input::SnapshotFetched { id, control } => self.on_snapshot_fetched(id, control),
            Input::SnapshotFailed(id) => {
                self.transfer.fail_fetch(id);
                Ok(())
            }
        };

        self.update_role();
        result
    }

    /// When [`Quorum::handle_timeout`] must be called next, if ever.
    ///
    /// A sole voter waits for no other node, so it has no timer while it is idle.
    pub fn poll_timeout(&self) -> Option<MonoTime> {
        self.timing.deadline
    }

    /// Handles a tick that is due.
    pub fn handle_timeout(&mut self, now: Now) {
        self.now = now;
        if self.timing.deadline.is_some_and(|deadline| deadline <= now.mono) {
            // Run one tick however late the call is, so that a pause of this process is not mistaken for an
            // unresponsive leader.
            self.timing.deadline = None;
            self.tick();
        }
        self.update_role();
    }

    /// Handles the caller's report that another node's process has exited. If that node was the leader, this node
    /// starts an election after a short random delay. If the leader is in fact alive, the others deny their votes.
    pub fn on_peer_exited(&mut self, now: Now, node: NodeId) {
        self.now = now;
        let leader = RaftId::from_wire(self.raw.raft.leader_id).and_then(|id| self.peer_key(id));
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Follower && leader.is_some_and(|key| key.node == node) {
            let term = raft.term;
            raft.become_follower(term, 0);
            self.schedule_early_election();
        }
        self.update_role();
    }

    /// Starts an election after a short random delay, if there is no leader. Call it on a raft log that standbys have
    /// just started.
    pub fn start_election_soon(&mut self, now: Now) {
        self.now = now;
        if self.raw.raft.state == StateRole::Follower && self.raw.raft.leader_id == 0 {
            self.schedule_early_election();
        }
        self.update_role();
    }

    // Waits a random time. All followers lose their leader at the same moment, and its messages have synchronized their
    // ticks, so they would otherwise start elections together, split the vote and lose another election timeout.
    fn schedule_early_election(&mut self) {
        let backoff = self.config.election_backoff_max / LEADER_LOST_BACKOFF_DIVISOR;
        let wait = self.timing.random_fraction(backoff);
        self.timing.leader_lost_in_term = Some(self.raw.raft.term);
        self.timing.deadline = Some(self.now.mono.after(wait));
        self.timing.fast_retries = LEADER_LOST_RETRIES;
    }

    /// The next output; call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        loop {
            if let Some(output) = self.outputs.pop_front() {
                return Some(output);
            }
            if !self.process_next_ready() {
                return None;
            }
            self.update_role();
        }
    }

    fn tick(&mut self) {
        if self.is_installing_snapshot() {
            return;
        }

        let raft = &mut self.raw.raft;
        if !raft.promotable() && raft.state == StateRole::Follower {
            // This node cannot become a candidate; it can only detect that the leader has timed out.
            raft.election_elapsed += 1;
            if raft.election_elapsed >= self.timing.follower_ticks {
                let term = raft.term;
                raft.become_follower(term, INVALID_ID);
            }
            return;
        }

        let timeout = self.next_election_timeout();
        if timeout.is_some_and(|timeout| self.raw.raft.election_elapsed + 1 >= timeout) {
            self.trigger_election();
        }

        self.raw.tick();
        self.tick_leader();
    }

    /// The election timeout that applies to this tick, in ticks; `None` on the leader. Uses up one of a candidate's
    /// fast retries.
    fn next_election_timeout(&mut self) -> Option<usize> {
        let raft = &self.raw.raft;
        let jitter = self.timing.jitter;
        match raft.state {
            StateRole::Leader => None,
            // Followers rarely time out in the same tick, so a small jitter is enough. A larger one would delay the
            // election.
            StateRole::Follower if raft.leader_id != INVALID_ID => {
                Some(self.timing.follower_ticks + jitter / FOLLOWER_JITTER_DIVISOR)
            }
            // The leader's process has exited and the random delay has passed, so start an election now. This arm does
            // not match once the term has advanced, because another node is then already a candidate.
            StateRole::Follower if self.timing.leader_lost_in_term == Some(raft.term) => Some(1),
            StateRole::Candidate | StateRole::PreCandidate if self.timing.fast_retries > 0 => {
                self.timing.fast_retries -= 1;
                Some(1)
            }
            // A follower without a leader, for example after startup, waits only for the election timeout.
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => {
                Some(self.timing.election_ticks(raft.term) + jitter)
            }
        }
    }

    /// Makes raft's next tick start an election, and schedules a fast retry if any are left.
    fn trigger_election(&mut self) {
        // Raft's own timeout is fixed at `election_trigger_ticks`.
        self.raw.raft.election_elapsed = self.timing.election_trigger_ticks - 1;
        self.timing.leader_lost_in_term = None;
        self.timing.resample_jitter();

        if self.timing.fast_retries > 0 {
            let backoff = self.config.election_backoff_max / LEADER_LOST_BACKOFF_DIVISOR;
            let wait = backoff + self.timing.random_fraction(backoff);
            self.timing.deadline = Some(self.now.mono.after(wait));
        }
    }

    // Handles any change of raft's role or leader, and starts or stops the timer. Call it whenever they may change.
    pub(crate) fn update_role(&mut self) {
        let raft = &self.raw.raft;
        let term = raft.term;
        let leader = raft.leader_id;
        let is_leader = raft.state == StateRole::Leader;
        let has_leader = leader != INVALID_ID;

        if has_leader {
            self.timing.last_term_with_leader = term;
            self.timing.leader_lost_in_term = None;
            if self.timing.fast_retries > 0 {
                // Return to regular ticks.
                self.timing.fast_retries = 0;
                self.timing.deadline = None;
            }
        }

        let leader_epoch = self.leading.as_ref().map(|leading| leading.epoch);
        if leader_epoch.is_some_and(|epoch| !is_leader || epoch != term_to_epoch(term)) {
            self.stop_leading();
        }

        if self.reported_leader != (term, leader) {
            let (reported_term, _) = self.reported_leader;
            assert!(reported_term <= term, "the epoch must not decrease");
            self.reported_leader = (term, leader);
            let leader = RaftId::from_wire(leader).and_then(|id| self.peer_key(id));
            let leader = leader.map(|key| key.node);
            self.outputs.push_back(Output::LeaderChanged { epoch: term_to_epoch(term), leader });
        }

        if is_leader && self.leading.is_none() {
            self.start_leading();
        }

        self.update_tick_timer(is_leader, has_leader);
    }

    /// Keeps the timer running only while there is something to time: heartbeats to peers, an election, or the leader's
    /// silence.
    fn update_tick_timer(&mut self, is_leader: bool, has_leader: bool) {
        let progress = self.raw.raft.prs();
        let has_peers = progress.iter().any(|(id, _)| *id != self.local_id.to_wire());
        let is_voter = progress.conf().voters().contains(self.local_id.to_wire());
        let needs_timer = if is_leader { has_peers } else { is_voter || has_leader };

        if !needs_timer {
            self.timing.deadline = None;
        } else if self.timing.deadline.is_none() {
            self.timing.deadline = Some(self.now.mono.after(self.timing.tick));
        }
    }

    /// Sets raft's voters to exactly the committed voter set. Applying only the logged change is not enough: a new
    /// voter that started from an empty set would count only itself.
    pub(crate) fn set_raft_voters(&mut self) {
        // A joining node has no static voters, and a snapshot from before the upgrade to a dynamic quorum records none.
        if self.voters.is_empty() {
            return;
        }

        self.observers.remove_voters(&self.voters);
        let ids = |key| self.state.ids.find(key).expect("every voter has a raft id").to_wire();
        let expected: BTreeSet<u64> = self.voters.keys().map(ids).collect();
        let conf = self.raw.raft.prs().conf().to_conf_state();
        let current: BTreeSet<u64> = conf.get_voters().iter().copied().collect();
        let learners: BTreeSet<u64> = conf.get_learners().iter().copied().collect();

        for id in expected.difference(&current) {
            self.apply_conf_change(ConfChangeType::AddNode, *id);
        }
        for id in current.difference(&expected) {
            self.apply_conf_change(ConfChangeType::RemoveNode, *id);
        }
        if self.raw.raft.state != StateRole::Leader {
            // A learner is known only to the leader that replicates to it.
            for id in learners.difference(&expected) {
                self.apply_conf_change(ConfChangeType::RemoveNode, *id);
            }
        }
        let conf = self.raw.raft.prs().conf().to_conf_state();
        let current: BTreeSet<u64> = conf.get_voters().iter().copied().collect();
        assert_eq!(current, expected, "raft's voters differ from the voters in the log");
    }

    pub(crate) fn apply_conf_change(&mut self, kind: ConfChangeType, id: u64) {
        let mut change = ConfChange { node_id: id, ..ConfChange::default() };
        change.set_change_type(kind);
        self.raw.apply_conf_change(&change).expect("a single configuration change is always valid");
    }

    fn on_persisted(&mut self, number: PersistNumber) {
        let in_flight = self.in_flight.take().expect("a write is in flight");
        assert_eq!(in_flight.persist, number, "writes must be acknowledged in order");
        if let Some(ready) = in_flight.ready {
            self.raw.on_persist_ready(ready);
        }
        if let Some(index) = in_flight.installing_index {
            self.raw.advance_apply_to(index);
        }
        self.send_all(in_flight.held_messages);
    }

    /// Whether a snapshot is being installed. Raft must not start an election during that time, because it would try to
    /// read the entries between the last applied entry and the snapshot, which do not exist.
    pub(crate) fn is_installing_snapshot(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|in_flight| in_flight.installing_index.is_some())
    }

    /// Whether this node, at startup, took over a directory that another implementation had written.
    pub fn has_adopted_directory(&self) -> bool {
        self.adopted
    }

    /// This node as a voter, with its directory and endpoints.
    pub fn own_voter(&self) -> Voter {
        Voter::new(self.config.own, self.config.endpoints.clone())
    }

    /// This node's raft id, as stored in its files.
    pub fn raft_id(&self) -> RaftId {
        self.local_id
    }

    /// Offset after the last committed record: the metadata log's high watermark.
    pub fn high_watermark(&self) -> Offset {
        self.log_end
    }

    /// Current epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        term_to_epoch(self.raw.raft.term)
    }

    /// The epoch's leader, if it is known.
    pub fn leader(&self) -> Option<ReplicaKey> {
        RaftId::from_wire(self.raw.raft.leader_id).and_then(|id| self.peer_key(id))
    }

    /// Committed voters.
    pub fn voters(&self) -> &VoterSet {
        &self.voters
    }

    /// The state after the committed control records.
    pub fn control(&self) -> &ControlState {
        &self.control
    }

    /// The raft ids of all known replicas.
    pub fn ids(&self) -> &IdTable {
        &self.state.ids
    }

    /// Queues writes and returns their number.
    pub(crate) fn push_persist(&mut self, writes: Vec<FileWrite>) -> PersistNumber {
        self.last_persist += 1;
        let number = PersistNumber(self.last_persist);
        self.outputs.push_back(Output::Persist(PersistRequest { number, writes }));
        number
    }

    fn receive(&mut self, bytes: Bytes) -> Result<(), PeerError> {
        let message = crate::peer::PeerMessage::parse(bytes.clone())?;
        self.receive_message(&message, crate::peer::parse_log_id(bytes)?)
    }
}

fn build_raw_node(
    config: &QuorumConfig,
    opened: &OpenedState,
    own: RaftId,
    timing: ElectionTiming,
) -> RawNode<RaftStore> {
    let ids = |key| opened.state.ids.find(key).expect("every voter has a raft id");
    let voters = opened.voters.keys().map(ids).collect();
    let hard_state = HardState {
        term: opened.state.term,
        vote: opened.state.vote.map_or(0, RaftId::to_wire),
        commit: opened.commit_index(),
        ..HardState::default()
    };
    let store = RaftStore::new(opened.state.trimmed, opened.entries.clone(), hard_state, voters);

    let raft_config = Config {
        id: own.to_wire(),
        election_tick: timing.follower_ticks,
        heartbeat_tick: HEARTBEAT_TICKS,
        // Allow only one election timeout value, so that raft's own random number generator has no effect.
        min_election_tick: timing.election_trigger_ticks,
        max_election_tick: timing.election_trigger_ticks + 1,
        applied: opened.applied.index,
        max_size_per_msg: MESSAGE_BYTES,
        max_inflight_msgs: INFLIGHT_MESSAGES,
        check_quorum: true,
        pre_vote: true,
        max_uncommitted_size: u64::try_from(config.uncommitted_max).unwrap_or(u64::MAX),
        ..Config::default()
    };

    RawNode::new(&raft_config, store, &slog_logger(config.logger.clone()))
        .expect("election_trigger_ticks >= follower_ticks > HEARTBEAT_TICKS")
}
