//! The simulated cluster: nodes, network, disks, one clock and one queue of scheduled actions.
//!
//! All randomness comes from one seed and everything runs in one thread, so a seed always produces the same run. A step
//! is one queue entry or one timer. After each step the invariants observe its events.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use ottla_quorum::{
    Input, Now, PeerHello, PeerMessage, ReplicaKey, Snapshot, SnapshotId, Voter, VoterChange,
    VoterSet,
};
use ottla_testkit::Random;
use ottla_types::{DirectoryId, MonoTime, NodeId, Offset, Uuid, WallTime};

use crate::chaos::FaultState;
use crate::disk::SimDisk;
use crate::event::{DiskId, Event};
use crate::invariants::{self, Invariant};
use crate::network::{Network, NetworkConditions};
use crate::node::{Effects, IoRequest, SimNode};
use crate::state_machine::{StateMachine, StateMachineFactory};
use crate::trace::Trace;

/// How the voter set is configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterMode {
    /// A static list (kraft.version 0).
    Static,
    /// Stored in the log (kraft.version 1), with spare nodes that may join.
    Dynamic {
        /// The number of nodes that are not initial voters.
        spares: usize,
    },
}

/// The parameters of a simulation run.
#[derive(Clone, Copy, Debug)]
pub struct RunPlan {
    /// The number of initial voters.
    pub voters: usize,
    /// How the voter set is configured.
    pub voter_mode: VoterMode,
    /// The network conditions during the fault phase.
    pub conditions: NetworkConditions,
    /// Creates the state machine of each node.
    pub machine: StateMachineFactory,
    /// The `sim` arguments that select this plan.
    pub arguments: &'static str,
}

/// A violated invariant, or another failure that ends a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The seed of the run.
    pub seed: u64,
    /// The step.
    pub step: u64,
    /// A description of the failure.
    pub description: String,
    /// The arguments that reproduce the run, apart from the seed.
    pub arguments: &'static str,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, step, description, arguments } = self;
        let command = format!("cargo xtask core-sim -- --seed {seed} --until {step}{arguments}");
        write!(f, "{description} at step {step}; to reproduce: {command}")
    }
}

impl std::error::Error for Violation {}

#[derive(Debug)]
pub(crate) enum ScheduledAction {
    Deliver { to: usize, message: Bytes },
    WriteCompleted { node: usize, incarnation: u64 },
    LogSynced { node: usize, incarnation: u64, end: Offset },
    TakeSnapshot { node: usize, incarnation: u64 },
    SnapshotFetched { node: usize, incarnation: u64, from: ReplicaKey, id: SnapshotId },
    Restart { node: usize },
    Crash { node: usize },
    PollClients,
    InjectFault,
}

/// A simulated cluster.
pub struct World {
    pub(crate) seed: u64,
    pub(crate) random: Random,
    now_ns: u64,
    step: u64,
    next_sequence: u64,
    queue: BTreeMap<(u64, u64), ScheduledAction>,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) network: Network,
    disks: BTreeMap<ReplicaKey, DiskId>,
    invariants: Vec<Box<dyn Invariant>>,
    /// The log of the run.
    pub trace: Trace,
    plan: RunPlan,
    pub(crate) chaos: Option<FaultState>,
    /// The offset after the last acknowledged proposal.
    acknowledged_end: u64,
    acknowledgements: u64,
    /// The node whose disk writes are currently very slow.
    pub(crate) slow_disk: Option<usize>,
}

impl World {
    /// Creates a cluster with formatted disks and no running nodes.
    pub fn new(seed: u64, plan: RunPlan) -> Self {
        let spares = match plan.voter_mode {
            VoterMode::Static => 0,
            VoterMode::Dynamic { spares } => spares,
        };
        let mut world = Self {
            seed,
            random: Random::new(seed),
            now_ns: 0,
            step: 0,
            next_sequence: 0,
            queue: BTreeMap::new(),
            nodes: Vec::new(),
            network: Network::new(plan.conditions),
            disks: BTreeMap::new(),
            invariants: invariants::all(),
            trace: Trace::default(),
            plan,
            chaos: None,
            acknowledged_end: 0,
            acknowledgements: 0,
            slow_disk: None,
        };

        let ids = |count: usize| (1..=u32::try_from(count).unwrap_or(u32::MAX)).map(NodeId);
        let keys: Vec<_> =
            ids(plan.voters + spares).map(|node| world.register_disk(node)).collect();
        let voter = |key: &ReplicaKey| Voter::new(*key, Vec::new());
        let dynamic = VoterSet::new(keys.iter().take(plan.voters).map(voter));
        let by_node = ids(plan.voters).map(ReplicaKey::of_node);
        let by_node = VoterSet::new(by_node.map(|key| voter(&key)));
        for (node_index, key) in keys.into_iter().enumerate() {
            let bootstrap = (plan.voter_mode != VoterMode::Static && node_index < plan.voters)
                .then_some(&dynamic);
            let directory = key.directory.expect("every disk has an id");
            let disk = SimDisk::format(world.disk_of(key), directory, bootstrap);
            let static_voters = match plan.voter_mode {
                VoterMode::Static => by_node.clone(),
                VoterMode::Dynamic { .. } => VoterSet::default(),
            };
            let node = key.node;
            world.nodes.push(SimNode { node, incarnation: 0, disk, running: None, static_voters });
        }
        world
    }

    // Registers a new disk for a node; returns the replica key with the disk's new directory id.
    fn register_disk(&mut self, node: NodeId) -> ReplicaKey {
        let number = u32::try_from(self.disks.len()).expect("the number of disks is small") + 1;
        let directory =
            DirectoryId(Uuid::from_parts(u64::from(number) << 32, self.random.next_u64()));
        let key = ReplicaKey::new(node, directory);
        self.disks.insert(key, DiskId(number));
        key
    }

    fn disk_of(&self, key: ReplicaKey) -> DiskId {
        find_disk(&self.disks, key)
    }

    /// Starts every node and the clients.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn start(&mut self) -> Result<(), Violation> {
        for node in 0..self.nodes.len() {
            self.start_node(node)?;
        }
        self.schedule(0, ScheduledAction::PollClients);
        Ok(())
    }

    pub(crate) fn now(&self) -> Now {
        let wall = i64::try_from(self.now_ns / 1_000_000)
            .expect("the simulated time fits in i64 milliseconds");
        let wall = WallTime::from_millis(1_600_000_000_000 + wall);
        Now { mono: MonoTime::from_nanos(self.now_ns), wall }
    }

    /// The number of steps so far.
    pub fn steps(&self) -> u64 {
        self.step
    }

    /// The number of batches acknowledged so far.
    pub fn acknowledgements(&self) -> u64 {
        self.acknowledgements
    }

    /// The active leader, if any; if there are several, the one with the highest epoch.
    pub fn leader(&self) -> Option<usize> {
        let leader_epoch =
            |node: &SimNode| node.running.as_ref().and_then(|running| running.leader_epoch);
        let leaders =
            (0..self.nodes.len()).filter_map(|n| Some((leader_epoch(self.nodes.get(n)?)?, n)));
        leaders.max().map(|(_, node)| node)
    }

    pub(crate) fn schedule(&mut self, delay_ns: u64, action: ScheduledAction) {
        self.next_sequence += 1;
        self.queue.insert((self.now_ns + delay_ns, self.next_sequence), action);
    }

    /// Runs for `millis` milliseconds of simulated time, or until step `until`.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn run(&mut self, millis: u64, until: Option<u64>) -> Result<(), Violation> {
        let end = self.now_ns + millis * 1_000_000;
        while until.is_none_or(|until| self.step < until) {
            let timer = self.next_timer();
            let action = self.queue.first_key_value().map(|((due_ns, _), _)| *due_ns);
            let next = timer.map(|(due_ns, _)| due_ns).into_iter().chain(action).min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now_ns = self.now_ns.max(next);
            self.step += 1;
            match timer.filter(|(due_ns, _)| action.is_none_or(|action| *due_ns <= action)) {
                Some((_, node)) => self.tick(node)?,
                None => {
                    let (_, action) = self.queue.pop_first().expect("the queue is not empty");
                    self.execute(action)?;
                }
            }
        }
        self.now_ns = self.now_ns.max(end);
        Ok(())
    }

    fn next_timer(&self) -> Option<(u64, usize)> {
        let timer = |node: usize| {
            let running = self.nodes.get(node)?.running.as_ref()?;
            Some((running.quorum.poll_timeout()?.as_nanos(), node))
        };
        (0..self.nodes.len()).filter_map(timer).min()
    }

    fn tick(&mut self, node: usize) -> Result<(), Violation> {
        let now = self.now();
        if let Some(running) = self.running_process(node) {
            running.quorum.handle_timeout(now);
        }
        self.process_effects(node, Effects::default())
    }

    fn running_process(&mut self, node: usize) -> Option<&mut crate::node::NodeProcess> {
        self.nodes.get_mut(node)?.running.as_mut()
    }

    fn execute(&mut self, action: ScheduledAction) -> Result<(), Violation> {
        let now = self.now();
        let mut effects = Effects::default();
        let node = match action {
            ScheduledAction::Deliver { to, message } => {
                self.nodes[to].handle_input(now, Input::Message(message), &mut effects);
                to
            }
            ScheduledAction::WriteCompleted { node, incarnation } => {
                if self.is_current(node, incarnation) {
                    self.nodes[node].complete_write(now, &mut effects);
                }
                node
            }
            ScheduledAction::LogSynced { node, incarnation, end } => {
                if self.is_current(node, incarnation) {
                    self.nodes[node].disk.sync_log(end);
                    self.nodes[node].handle_input(now, Input::LogSynced(end), &mut effects);
                }
                node
            }
            ScheduledAction::TakeSnapshot { node, incarnation } => {
                if self.is_current(node, incarnation) {
                    self.nodes[node].take_snapshot(now, &mut effects);
                }
                node
            }
            ScheduledAction::SnapshotFetched { node, incarnation, from, id } => {
                if self.is_current(node, incarnation) {
                    self.complete_snapshot_fetch(node, from, id, &mut effects);
                }
                node
            }
            ScheduledAction::Restart { node } => return self.start_node(node),
            ScheduledAction::Crash { node } => {
                self.crash_and_schedule_restart(node);
                return Ok(());
            }
            ScheduledAction::PollClients => return self.poll_clients(),
            ScheduledAction::InjectFault => return self.run_fault_step(),
        };
        self.process_effects(node, effects)
    }

    fn is_current(&self, node: usize, incarnation: u64) -> bool {
        self.nodes[node].running.is_some() && self.nodes[node].incarnation == incarnation
    }

    fn complete_snapshot_fetch(
        &mut self,
        node: usize,
        from: ReplicaKey,
        id: SnapshotId,
        effects: &mut Effects,
    ) {
        let source = self.nodes.iter().position(|other| other.key() == from);
        let source = source.filter(|source| {
            self.network.is_reachable(node, *source)
                && self.network.is_reachable(*source, node)
                && self.nodes[*source].running.is_some()
        });
        let bytes = source.and_then(|source| self.nodes[source].disk.snapshots.get(&id)).cloned();
        let now = self.now();
        let Some(bytes) = bytes else {
            self.nodes[node].handle_input(now, Input::SnapshotFailed(id), effects);
            return;
        };
        let control = Snapshot::read(id, bytes.clone()).expect("snapshots are complete").control;
        self.nodes[node].disk.snapshots.insert(id, bytes);
        let disk = self.nodes[node].disk.id;
        effects.events.push(Event::SnapshotTaken { disk, end: id.end.0 });
        self.nodes[node].handle_input(now, Input::SnapshotFetched { id, control }, effects);
    }

    // Executes a node's outputs, and schedules those that take time.
    pub(crate) fn process_effects(
        &mut self,
        node_index: usize,
        mut effects: Effects,
    ) -> Result<(), Violation> {
        let disks = &self.disks;
        self.nodes[node_index].drain_outputs(&|key| find_disk(disks, key), &mut effects);
        let name = self.nodes[node_index].node;
        for line in effects.lines {
            self.trace.record_line(self.step, self.now_ns / 1_000, &format!("node {name} {line}"));
        }
        let incarnation = self.nodes[node_index].incarnation;
        for request in effects.requests {
            self.schedule_io(node_index, incarnation, request);
        }
        for event in effects.events {
            self.observe(&event)?;
        }
        Ok(())
    }

    fn schedule_io(&mut self, node: usize, incarnation: u64, request: IoRequest) {
        match request {
            IoRequest::Write => {
                let slow = self.slow_disk == Some(node);
                let micros = 100 + self.random.below(if slow { 2_000_000 } else { 8_000 });
                self.schedule(
                    micros * 1_000,
                    ScheduledAction::WriteCompleted { node, incarnation },
                );
            }
            IoRequest::SyncLog(end) => {
                let micros = 100 + self.random.below(20_000);
                self.schedule(
                    micros * 1_000,
                    ScheduledAction::LogSynced { node, incarnation, end },
                );
            }
            IoRequest::TakeSnapshot => {
                let micros = self.random.below(50_000);
                self.schedule(micros * 1_000, ScheduledAction::TakeSnapshot { node, incarnation });
            }
            IoRequest::Fetch { from, id } => {
                let micros = 1_000 + self.random.below(200_000);
                self.schedule(
                    micros * 1_000,
                    ScheduledAction::SnapshotFetched { node, incarnation, from, id },
                );
            }
            IoRequest::Send { to, message } => {
                let Some(to) = self.nodes.iter().position(|other| other.node == to.node) else {
                    return;
                };
                self.trace.record_message(self.step, node, to, &message);
                for delay in self.network.delivery_delays(&mut self.random, node, to) {
                    self.schedule(delay, ScheduledAction::Deliver { to, message: message.clone() });
                }
            }
        }
    }

    pub(crate) fn observe(&mut self, event: &Event) -> Result<(), Violation> {
        if let Event::Acknowledged { batch } = event {
            self.acknowledged_end = self.acknowledged_end.max(batch.end);
            self.acknowledgements += 1;
        }

        for invariant in &mut self.invariants {
            invariant.observe(event).map_err(|description| Violation {
                seed: self.seed,
                step: self.step,
                description: format!("{}: {description}", invariant.name()),
                arguments: self.plan.arguments,
            })?;
        }
        Ok(())
    }

    /// Starts a node if it is down.
    ///
    /// # Errors
    /// Fails if the node rejects its directory or an invariant is violated.
    pub fn start_node(&mut self, node_index: usize) -> Result<(), Violation> {
        if self.nodes[node_index].running.is_some() {
            return Ok(());
        }
        let now = self.now();
        let seed = self.random.next_u64();
        let factory = self.plan.machine;
        let name = self.nodes[node_index].node;
        self.trace.record_line(self.step, self.now_ns / 1_000, &format!("node {name} starts"));
        let started = self.nodes[node_index].start(now, seed, factory);
        let effects = started
            .map_err(|error| self.violation(format!("node {name} failed to start: {error}")))?;
        self.process_effects(node_index, effects)
    }

    pub(crate) fn violation(&self, description: String) -> Violation {
        Violation { seed: self.seed, step: self.step, description, arguments: self.plan.arguments }
    }

    /// Crashes a node.
    pub fn crash(&mut self, node_index: usize) {
        self.log(node_index, "crashes");
        self.nodes[node_index].crash(&mut self.random);
    }

    /// Notifies the other nodes that a node's process has exited. Real nodes learn this when its connections close.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn notify_peers_of_exit(&mut self, node_index: usize) -> Result<(), Violation> {
        let now = self.now();
        let exited = self.nodes[node_index].node;
        for other in (0..self.nodes.len()).filter(|other| *other != node_index) {
            if let Some(running) = &mut self.nodes[other].running {
                running.quorum.on_peer_exited(now, exited);
                self.process_effects(other, Effects::default())?;
            }
        }
        Ok(())
    }

    /// Shuts down a running node after its write in progress has completed.
    pub(crate) fn stop_cleanly(&mut self, node_index: usize) -> Result<(), Violation> {
        let now = self.now();
        while self.running_process(node_index).is_some_and(|running| running.writing.is_some()) {
            let mut effects = Effects::default();
            self.nodes[node_index].complete_write(now, &mut effects);
            self.process_effects(node_index, effects)?;
        }
        let end = self.nodes[node_index].disk.log_end();
        self.nodes[node_index].disk.sync_log(end);
        self.nodes[node_index].crash(&mut self.random);
        Ok(())
    }

    pub(crate) fn create_machine(&self, node_index: usize, seed: u64) -> Box<dyn StateMachine> {
        (self.plan.machine)(self.nodes[node_index].node, seed)
    }

    /// Crashes a node and replaces its disk with an empty, formatted one that has a new directory id.
    pub fn wipe_disk(&mut self, node_index: usize) {
        self.log(node_index, "loses its disk");
        self.nodes[node_index].crash(&mut self.random);
        let key = self.register_disk(self.nodes[node_index].node);
        let directory = key.directory.expect("every disk has an id");
        self.nodes[node_index].disk = SimDisk::format(self.disk_of(key), directory, None);
    }

    /// Requests a voter change from the leader; returns whether the leader accepted it.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn change_voters(&mut self, change: VoterChange) -> Result<bool, Violation> {
        let Some(leader) = self.leader() else { return Ok(false) };
        let now = self.now();
        let line = format!("receives voter change {change:?}");
        let outcome = self.running_process(leader).map(|r| r.quorum.change_voters(now, change));
        let result = outcome.expect("the leader is running");
        self.log(leader, &format!("{line}: {result:?}"));
        self.process_effects(leader, Effects::default())?;
        Ok(result.is_ok())
    }

    /// Sends a node's handshake to the leader, as a controller does when it has no contact with a leader.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn send_handshake(&mut self, node_index: usize) -> Result<(), Violation> {
        let Some(leader) = self.leader() else { return Ok(()) };
        let now = self.now();
        let voter = Voter::new(self.replica_key(node_index), Vec::new());
        let handshake = PeerHello::new("sim", &voter).encode();
        let result =
            self.running_process(leader).map(|running| running.quorum.handle_hello(now, handshake));
        assert!(result.is_some_and(|result| result.is_ok()), "the leader rejected the handshake");
        self.process_effects(leader, Effects::default())
    }

    /// Sends node `to` a vote request from `candidate` for `term`. The request claims a log longer than any other.
    pub fn send_vote_request(&mut self, to: usize, candidate: usize, term: u64) {
        let key = self.replica_key(candidate);
        let directory = key.directory.expect("every disk has an id");
        let raft_id = |node: NodeId| u64::from(node.0) + 1;
        let request = PeerMessage {
            cluster_id: "sim".to_owned(),
            from: raft_id(key.node),
            from_node: key.node.0,
            from_directory: Bytes::copy_from_slice(&directory.0.bytes()),
            to: raft_id(self.replica_key(to).node),
            // Raft's MsgRequestVote.
            kind: 5,
            term,
            log_term: term - 1,
            index: u64::from(u32::MAX),
            ..PeerMessage::default()
        };
        self.schedule(0, ScheduledAction::Deliver { to, message: request.encode() });
    }

    /// Makes a node take a snapshot and delete the log prefix that it covers.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn take_snapshot(&mut self, node_index: usize) -> Result<(), Violation> {
        let mut effects = Effects::default();
        let now = self.now();
        self.nodes[node_index].take_snapshot(now, &mut effects);
        let start = self.nodes[node_index].disk.delete_log_prefix().0;
        effects
            .events
            .push(Event::LogPrefixDeleted { disk: self.nodes[node_index].disk.id, start });
        self.process_effects(node_index, effects)
    }

    /// The network.
    pub fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// The voter set as a node sees it; `None` while the node is down.
    pub fn voters_at(&self, node_index: usize) -> Option<VoterSet> {
        self.nodes[node_index].running.as_ref().map(|running| running.quorum.voters().clone())
    }

    /// A node's id and the directory id of its current disk.
    pub fn replica_key(&self, node_index: usize) -> ReplicaKey {
        self.nodes[node_index].key()
    }

    /// The number of nodes.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are no nodes, which is never the case.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The end offset of a node's metadata log.
    pub fn log_end(&self, node_index: usize) -> u64 {
        self.nodes[node_index].disk.log_end().0
    }

    /// The offset after the last acknowledged proposal.
    pub fn acknowledged_end(&self) -> u64 {
        self.acknowledged_end
    }

    pub(crate) fn log(&mut self, node_index: usize, line: &str) {
        let name = self.nodes[node_index].node;
        self.trace.record_line(self.step, self.now_ns / 1_000, &format!("node {name} {line}"));
    }

    fn poll_clients(&mut self) -> Result<(), Violation> {
        let now = self.now();
        for node_index in 0..self.nodes.len() {
            let mut effects = Effects::default();
            for _ in 0..self.random.below(3) {
                self.nodes[node_index].propose(now, &mut self.random, &mut effects);
            }
            self.process_effects(node_index, effects)?;
        }
        let pause = 1 + self.random.below(40);
        self.schedule(pause * 1_000_000, ScheduledAction::PollClients);
        Ok(())
    }
}

fn find_disk(disks: &BTreeMap<ReplicaKey, DiskId>, key: ReplicaKey) -> DiskId {
    let exact = disks.get(&key);
    // A static voter's key has no directory id. Matching by node id is safe, because its disk is never replaced.
    let by_node = || disks.iter().find(|(disk_key, _)| disk_key.matches(key)).map(|(_, id)| id);
    *exact.or_else(by_node).expect("every replica has a disk")
}
