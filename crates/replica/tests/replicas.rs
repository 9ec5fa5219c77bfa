//! Simulates three replicas with the real state machines, a controller, and a network that drops, delays and reorders
//! messages. Records that a reader has seen as committed must be preserved on every replica.
//!
//! Logs are in-memory lists and always durable; the `log` crate tests crashes. Elections are clean. A failure prints
//! the seed that reproduces it.
#![allow(clippy::indexing_slicing, reason = "indexes into the test's own lists")]
#![allow(clippy::cast_possible_truncation, reason = "logs are short")]

use std::time::Duration;

use ottla_replica::{
    Assignment, EpochEnd, FollowerFetch, IsrRequest, IsrResponse, IsrRules, Leader, Position,
    UpdatedIsrState, truncation_offset,
};
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_types::{BrokerEpoch, LeaderEpoch, MonoTime, NodeId, Offset, PartitionEpoch};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const STEPS: usize = 3_000;

/// A record: its epoch and a unique value.
type Record = (u32, u64);

#[derive(Clone, Default)]
struct Log {
    records: Vec<Record>,
    /// Each leader epoch with its first offset.
    epochs: Vec<(u32, usize)>,
}

impl Log {
    fn end(&self) -> Offset {
        Offset(self.records.len() as u64)
    }

    fn begin_epoch(&mut self, epoch: u32) {
        if self.epochs.last().is_none_or(|last| last.0 < epoch) {
            let end = self.records.len();
            self.epochs.retain(|(_, first)| *first < end);
            self.epochs.push((epoch, end));
        }
    }

    fn append(&mut self, record: Record) {
        self.begin_epoch(record.0);
        self.records.push(record);
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        if self.epochs.last()?.0 == epoch.0 {
            return Some(EpochEnd { epoch, end: self.end() });
        }
        let next = self.epochs.partition_point(|(entry_epoch, _)| *entry_epoch <= epoch.0);
        let end = Offset(self.epochs.get(next)?.1 as u64);
        let floor = next.checked_sub(1).map_or(epoch, |at| LeaderEpoch(self.epochs[at].0));
        Some(EpochEnd { epoch: floor, end })
    }

    fn truncate(&mut self, to: Offset) {
        let to = to.0 as usize;
        self.records.truncate(to);
        self.epochs.retain(|(_, first)| *first < to);
    }
}

/// The controller's state of the partition.
#[derive(Clone)]
struct ControllerState {
    leader: Option<NodeId>,
    leader_epoch: u32,
    partition_epoch: u32,
    isr: Vec<NodeId>,
    fenced: Vec<NodeId>,
}

enum Role {
    Leader(Leader),
    Follower { epoch: u32, leader: Option<NodeId> },
}

struct Node {
    id: NodeId,
    log: Log,
    high_watermark: Offset,
    /// Offset up to which the node's committed records have been checked.
    checked_to: usize,
    up: bool,
    /// Index of the last controller state that the node has applied.
    applied_state: usize,
    role: Role,
    /// Whether a fetch is in progress.
    fetching: bool,
    /// Incremented on each crash, so that responses to an earlier process are dropped.
    incarnation: u32,
}

enum Message {
    Fetch { from: usize, to: NodeId, at: Position, incarnation: u32 },
    Fetched { to: usize, at: Position, incarnation: u32, response: Option<Response> },
    AlterIsr { from: usize, request: IsrRequest, incarnation: u32 },
    IsrAltered { to: usize, request: IsrRequest, response: IsrResponse, incarnation: u32 },
}

enum Response {
    Records { records: Vec<Record>, high_watermark: Offset },
    Diverging(EpochEnd),
}

struct World {
    random: Random,
    now: MonoTime,
    rules: IsrRules,
    states: Vec<ControllerState>,
    nodes: Vec<Node>,
    network: Vec<Message>,
    /// The committed record at each offset, as readers have seen it.
    committed: Vec<Record>,
    next_value: u64,
    /// Maximum number of records that one `produce` step appends.
    burst: u64,
    faults_disabled: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let first = ControllerState {
            leader: Some(NODES[0]),
            leader_epoch: 0,
            partition_epoch: 0,
            isr: NODES.to_vec(),
            fenced: Vec::new(),
        };
        let node = |id| Node {
            id,
            log: Log::default(),
            high_watermark: Offset(0),
            checked_to: 0,
            up: true,
            applied_state: 0,
            role: Role::Follower { epoch: 0, leader: None },
            fetching: false,
            incarnation: 0,
        };
        let min_isr = 1 + random.index(2);
        let burst = 1 + random.below(8);
        let lag_max = Duration::from_millis(100 << random.below(8));
        Self {
            random,
            now: MonoTime::from_millis(1),
            rules: IsrRules { min_isr, lag_max },
            states: vec![first],
            nodes: NODES.map(node).into(),
            network: Vec::new(),
            committed: Vec::new(),
            next_value: 0,
            burst,
            faults_disabled: false,
        }
    }

    fn step(&mut self) {
        self.now = self.now.after(Duration::from_millis(1 + self.random.below(100)));
        let at = self.random.index(self.nodes.len());
        match self.random.below(if self.faults_disabled { 9 } else { 12 }) {
            0..=1 => self.produce(at),
            2..=3 => self.fetch(at),
            4..=6 => self.deliver(),
            7 => self.read_metadata(at),
            8 => self.advance_time_and_shrink_isr(at),
            9 => self.crash(at),
            10 => self.start(at),
            _ => self.fence_if_down(at),
        }
        (0..self.nodes.len()).for_each(|at| self.check_committed(at));
    }

    fn state(&self) -> &ControllerState {
        self.states.last().expect("there is always at least one state")
    }

    fn produce(&mut self, at: usize) {
        // Often more records than one fetch returns, so that followers lag for a long time.
        let count = 1 + self.random.below(self.burst);
        let Node { up: true, role: Role::Leader(leader), log, .. } = &mut self.nodes[at] else {
            return;
        };
        if !leader.is_under_min_isr(&self.rules) {
            for _ in 0..count {
                log.append((leader.epoch().0, self.next_value));
                self.next_value += 1;
            }
        }
    }

    fn fetch(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Role::Follower { epoch, leader: Some(to) } = node.role else { return };
        if !node.up || node.fetching {
            return;
        }
        node.fetching = true;
        let position = Position {
            leader_epoch: LeaderEpoch(epoch),
            offset: node.log.end(),
            last_epoch: node.log.epochs.last().map(|(epoch, _)| LeaderEpoch(*epoch)),
            log_start: Offset(0),
        };
        self.network.push(Message::Fetch {
            from: at,
            to,
            at: position,
            incarnation: node.incarnation,
        });
    }

    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.random.index(self.network.len());
        let message = self.network.swap_remove(at);
        let lost = !self.faults_disabled && self.random.once_in(10);
        match message {
            // If a message is lost, the follower's fetch eventually times out.
            Message::Fetch { from, incarnation, .. }
            | Message::Fetched { to: from, incarnation, .. }
                if lost =>
            {
                if self.nodes[from].incarnation == incarnation {
                    self.nodes[from].fetching = false;
                }
            }
            Message::AlterIsr { .. } | Message::IsrAltered { .. } if lost => {}
            Message::Fetch { from, to, at, incarnation } => {
                let response = self.handle_fetch(from, to, &at);
                self.network.push(Message::Fetched { to: from, at, incarnation, response });
            }
            Message::Fetched { to, at, incarnation, response } => {
                self.handle_fetch_response(to, &at, incarnation, response)
            }
            Message::AlterIsr { from, request, incarnation } => {
                if let Some(response) = self.alter_isr(from, &request) {
                    self.network.push(Message::IsrAltered {
                        to: from,
                        request,
                        response,
                        incarnation,
                    });
                }
            }
            Message::IsrAltered { to, request, response, incarnation } => {
                let node = &mut self.nodes[to];
                if let (Role::Leader(leader), true) =
                    (&mut node.role, node.incarnation == incarnation)
                {
                    leader.on_isr_response(&request, response);
                }
            }
        }
    }

    /// Handles a fetch on the leader. `None` represents an error response.
    fn handle_fetch(&mut self, from: usize, to: NodeId, at: &Position) -> Option<Response> {
        let (rules, now) = (self.rules, self.now);
        let from = self.nodes[from].id;
        let node = &mut self.nodes[to.0 as usize];
        let eligible = !self.states[node.applied_state].fenced.contains(&from);
        let Role::Leader(leader) = &mut node.role else { return None };
        if !node.up || leader.epoch() != at.leader_epoch {
            return None;
        }
        if let Some(last) = at.last_epoch {
            let end = node.log.epoch_end(last)?;
            if end.epoch < last || end.end < at.offset {
                return Some(Response::Diverging(end));
            }
        }
        if node.log.end() < at.offset {
            return None;
        }
        let fetched = FollowerFetch {
            node: from,
            broker_epoch: Some(BrokerEpoch(0)),
            offset: at.offset,
            log_start: at.log_start,
            eligible,
        };
        leader.on_follower_fetch(&fetched, node.log.end(), now).ok()?;
        if let Some(to) = leader.high_watermark(node.log.end(), &rules) {
            node.high_watermark = node.high_watermark.max(to);
        }
        leader.expand(node.high_watermark);
        let max_records = 1 + self.random.index(4);
        let records = node.log.records.iter().skip(at.offset.0 as usize).take(max_records).copied();
        let high_watermark = node.high_watermark;
        Some(Response::Records { records: records.collect(), high_watermark })
    }

    fn handle_fetch_response(
        &mut self,
        to: usize,
        at: &Position,
        incarnation: u32,
        response: Option<Response>,
    ) {
        let node = &mut self.nodes[to];
        if node.incarnation != incarnation {
            return;
        }
        node.fetching = false;
        let follows =
            matches!(node.role, Role::Follower { epoch, .. } if epoch == at.leader_epoch.0);
        if !follows || node.log.end() != at.offset {
            return;
        }
        match response {
            None => {}
            Some(Response::Records { records, high_watermark }) => {
                records.into_iter().for_each(|record| node.log.append(record));
                node.high_watermark = node.high_watermark.max(high_watermark.min(node.log.end()));
            }
            Some(Response::Diverging(leader_epoch_end)) => {
                let to = truncation_offset(leader_epoch_end, node.log.end(), |epoch| {
                    node.log.epoch_end(epoch)
                });
                assert!(node.high_watermark <= to, "committed records would be truncated");
                node.log.truncate(to);
                node.checked_to = node.checked_to.min(to.0 as usize);
            }
        }
    }

    /// Handles an ISR change request on the controller.
    fn alter_isr(&mut self, from: usize, request: &IsrRequest) -> Option<IsrResponse> {
        let state = self.state();
        if state.leader != Some(NODES[from]) || state.leader_epoch != request.leader_epoch.0 {
            return Some(IsrResponse::Stale);
        }
        if state.partition_epoch != request.partition_epoch.0 {
            return Some(IsrResponse::Stale);
        }
        if request.isr.iter().any(|(node, _)| state.fenced.contains(node)) {
            return Some(IsrResponse::Refused);
        }
        let mut state = state.clone();
        state.isr = request.isr.iter().map(|(node, _)| *node).collect();
        state.partition_epoch += 1;
        let changed = UpdatedIsrState {
            leader_epoch: request.leader_epoch,
            partition_epoch: PartitionEpoch(state.partition_epoch),
            isr: state.isr.clone(),
            recovering: false,
        };
        self.states.push(state);
        Some(IsrResponse::Changed(changed))
    }

    /// Applies the controller's next state on a node.
    fn read_metadata(&mut self, at: usize) {
        let now = self.now;
        let node = &mut self.nodes[at];
        if !node.up || node.applied_state + 1 >= self.states.len() {
            return;
        }
        node.applied_state += 1;
        let state = &self.states[node.applied_state];
        apply_role(node, state, now);
    }

    fn advance_time_and_shrink_isr(&mut self, at: usize) {
        self.now = self.now.after(Duration::from_secs(self.random.below(5)));
        let (now, rules) = (self.now, self.rules);
        let node = &mut self.nodes[at];
        let Role::Leader(leader) = &mut node.role else { return };
        if node.up {
            leader.shrink(node.log.end(), &rules, now);
            if let Some(request) = leader.pending_isr_request() {
                let incarnation = node.incarnation;
                self.network.push(Message::AlterIsr { from: at, request, incarnation });
            }
        }
    }

    fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.up = false;
        node.fetching = false;
        node.incarnation += 1;
        // The checkpointed high watermark may be stale.
        node.high_watermark = Offset(self.random.below(node.high_watermark.0 + 1));
    }

    fn start(&mut self, at: usize) {
        if self.nodes[at].up {
            return;
        }
        let id = self.nodes[at].id;
        // The node registers again, which ends its previous registration.
        self.fence(id);
        let mut state = self.state().clone();
        state.fenced.retain(|node| *node != id);
        if state.leader.is_none() && state.isr.contains(&id) {
            state.leader = Some(id);
            state.leader_epoch += 1;
            state.partition_epoch += 1;
        }
        self.states.push(state);
        let latest = self.states.len() - 1;
        let (state, now) = (&self.states[latest], self.now);
        let node = &mut self.nodes[at];
        node.up = true;
        node.applied_state = latest;
        node.role = Role::Follower { epoch: 0, leader: None };
        apply_role(node, state, now);
    }

    /// Lets the controller detect and fence a node that is down.
    fn fence_if_down(&mut self, at: usize) {
        if !self.nodes[at].up {
            self.fence(self.nodes[at].id);
        }
    }

    fn fence(&mut self, id: NodeId) {
        let mut state = self.state().clone();
        if state.fenced.contains(&id) {
            return;
        }
        state.fenced.push(id);
        if state.isr.len() > 1 {
            state.isr.retain(|node| *node != id);
        }
        if state.leader == Some(id) {
            let alive = state.isr.iter().copied().filter(|node| !state.fenced.contains(node));
            let alive: Vec<NodeId> = alive.collect();
            state.leader = (!alive.is_empty()).then(|| *self.random.choose(&alive));
            state.leader_epoch += 1;
        }
        state.partition_epoch += 1;
        self.states.push(state);
    }

    /// Checks that the node's committed records match those that readers have seen.
    fn check_committed(&mut self, at: usize) {
        let rules = self.rules;
        let node = &mut self.nodes[at];
        if !node.up {
            return;
        }
        if let Role::Leader(leader) = &node.role
            && let Some(to) = leader.high_watermark(node.log.end(), &rules)
        {
            node.high_watermark = node.high_watermark.max(to);
        }
        assert!(node.high_watermark <= node.log.end(), "the high watermark is beyond the log end");
        let committed = node.log.records.iter().enumerate().take(node.high_watermark.0 as usize);
        for (offset, record) in committed.skip(node.checked_to) {
            match self.committed.get(offset) {
                Some(expected) => assert_eq!(expected, record, "offset {offset} on {}", node.id),
                None => self.committed.push(*record),
            }
        }
        node.checked_to = node.checked_to.max(node.high_watermark.0 as usize);
    }

    /// Starts all nodes and repairs the network, then checks that all replicas converge and have all committed records.
    fn recover_and_verify(&mut self) {
        (0..self.nodes.len()).for_each(|at| self.start(at));
        self.faults_disabled = true;
        for _ in 0..STEPS {
            self.step();
        }
        // Stop producing; the existing records must reach all replicas.
        for _ in 0..4 * STEPS {
            for at in 0..self.nodes.len() {
                self.read_metadata(at);
                self.fetch(at);
                self.advance_time_and_shrink_isr(at);
                self.deliver();
                self.check_committed(at);
            }
        }
        for node in &self.nodes {
            assert_eq!(node.log.records, self.nodes[0].log.records, "replicas differ");
            assert_eq!(
                node.high_watermark,
                node.log.end(),
                "node {} has uncommitted records",
                node.id
            );
        }
        assert_eq!(self.committed, self.nodes[0].log.records);
        assert_eq!(self.state().isr.len(), NODES.len(), "not all replicas rejoined the ISR");
    }
}

fn apply_role(node: &mut Node, state: &ControllerState, now: MonoTime) {
    let assignment = Assignment {
        leader_epoch: LeaderEpoch(state.leader_epoch),
        partition_epoch: PartitionEpoch(state.partition_epoch),
        replicas: NODES.to_vec(),
        isr: state.isr.clone(),
        recovering: false,
    };
    if state.leader != Some(node.id) {
        node.role = Role::Follower { epoch: state.leader_epoch, leader: state.leader };
        return;
    }
    match &mut node.role {
        Role::Leader(leader) if leader.epoch() == assignment.leader_epoch => {
            leader.update(&assignment, now);
        }
        _ => {
            node.log.begin_epoch(state.leader_epoch);
            node.role = Role::Leader(Leader::new(node.id, &assignment, node.log.end(), now));
        }
    }
    if let Role::Leader(leader) = &mut node.role {
        state.fenced.iter().for_each(|fenced| leader.on_broker_inactive(*fenced));
    }
}

#[test]
fn committed_records_survive_random_faults() {
    let first = seed(1);
    let mut total_committed = 0;
    for seed in first..first + case_count(300) {
        let replay_command =
            format!("OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-replica --test replicas");
        let _replay = ReplayHint::new(replay_command);
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
        }
        world.recover_and_verify();
        total_committed += world.committed.len();
    }
    assert!(total_committed > 0, "nothing was ever committed");
}
