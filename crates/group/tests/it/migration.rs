//! Members of both protocols join, leave, crash and restart with the other protocol, under each migration policy, while
//! their shard restarts from its log. Checks that two members never own the same partition at once, that members
//! allowed by the policy are accepted, and that each partition has exactly one owner after a session timeout without
//! changes.

mod admission;
mod client;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_group::{
    AppendFailure, GroupConfig, GroupKind, GroupShard, ListGroups, LoggedRecord, MemberId,
    MigrationPolicy, Now, Output, Request, Response, Token,
};
use ottla_testkit::{is_short_run, scaled};
use ottla_types::{MonoTime, Offset, WallTime};

use crate::consumer::{ScriptTopics, id};

const TOPIC: &str = "t";
const SESSION_MILLIS: u64 = 45_000;
const HEARTBEAT_MILLIS: u64 = 3_000;
/// The time for the group to settle: one session timeout to remove a dead member, another in case it died while its
/// join was parked, and ten heartbeats for the other members to notice.
const SETTLE_MILLIS: u64 = 2 * SESSION_MILLIS + 10 * HEARTBEAT_MILLIS;

type OwnedPartitions = BTreeSet<u32>;

/// The rebalance protocol that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// Classic protocol; revokes all partitions before it rejoins.
    Eager,
    /// Classic protocol; revokes only the partitions that are reassigned.
    Cooperative,
    Consumer,
}

#[derive(Clone, Debug)]
struct Client {
    alive: bool,
    protocol: Protocol,
    member: MemberId,
    instance: Option<String>,
    /// The generation or member epoch; `None` until the client has joined.
    epoch: Option<i32>,
    in_flight: Option<Token>,
    /// The partitions that the client consumes. Those not in `assigned` are pending revocation.
    owned: OwnedPartitions,
    assigned: OwnedPartitions,
    /// The time of the last successful heartbeat response, or of the client's start.
    last_response_at: u64,
    /// The step at which the client last received an assignment.
    assigned_at_step: u64,
    response_lost: bool,
    /// Whether the client must rejoin because the group leader may not know all partitions yet.
    needs_rejoin: bool,
}

struct Simulation {
    seed: u64,
    shard: GroupShard,
    policy: MigrationPolicy,
    cluster: Arc<ScriptTopics>,
    log: Vec<LoggedRecord>,
    clients: Vec<Client>,
    /// The client that sent each in-flight request.
    pending_requests: BTreeMap<Token, usize>,
    now: u64,
    tokens: u64,
    members: u64,
    random: u64,
    fail_next: bool,
    /// If set, no more responses are dropped, so that the group can converge.
    quiet: bool,
    kind: Option<GroupKind>,
    /// The number of `drain_outputs` calls so far. `changed_at` is the step of the last upgrade or downgrade.
    steps: u64,
    changed_at: u64,
    events: EventCounts,
}

/// Counts events, so that a test can check that they occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct EventCounts {
    upgrades: u32,
    downgrades: u32,
    consumers_rejected: u32,
    classics_rejected: u32,
}

impl Simulation {
    fn new(seed: u64, policy: MigrationPolicy, clients: usize, protocols: &[Protocol]) -> Self {
        let cluster = ScriptTopics { version: 1, topics: vec![(TOPIC.into(), id(1), 20, None)] };
        let client = |number: usize| Client {
            alive: false,
            protocol: protocols[number % protocols.len()],
            member: MemberId::default(),
            instance: (number.is_multiple_of(3)).then(|| format!("i{number}")),
            epoch: None,
            in_flight: None,
            owned: OwnedPartitions::new(),
            assigned: OwnedPartitions::new(),
            last_response_at: 0,
            assigned_at_step: 0,
            response_lost: false,
            needs_rejoin: false,
        };
        let mut world = Self {
            seed,
            shard: GroupShard::new(GroupConfig::default()),
            policy,
            cluster: Arc::new(cluster),
            log: Vec::new(),
            clients: (0..clients).map(client).collect(),
            pending_requests: BTreeMap::new(),
            now: 1_000,
            tokens: 0,
            members: 0,
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            fail_next: false,
            quiet: false,
            kind: None,
            steps: 0,
            changed_at: 0,
            events: EventCounts::default(),
        };
        world.restart(false);
        world
    }

    fn random_below(&mut self, below: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % below
    }

    fn now(&self) -> Now {
        let wall = WallTime::from_millis(i64::try_from(self.now).unwrap());
        Now { mono: MonoTime::from_millis(self.now), wall }
    }

    fn log_end_offset(&self) -> Offset {
        Offset(u64::try_from(self.log.len()).unwrap())
    }

    /// Starts a new coordinator from the log, compacted first if `compacted` is set. In-flight requests are lost.
    fn restart(&mut self, compacted: bool) {
        if compacted {
            let keys: Vec<Bytes> = self.log.iter().map(|r| r.key.clone().unwrap()).collect();
            let last: BTreeMap<&Bytes, usize> = keys.iter().zip(0..).collect();
            let log = std::mem::take(&mut self.log).into_iter().zip(0..);
            self.log = log.filter(|(_, at)| last[&keys[*at]] == *at).map(|(r, _)| r).collect();
        }
        let mut config = GroupConfig::default();
        config.consumer_migration = self.policy;
        self.shard = GroupShard::new(config);
        for record in &self.log {
            self.shard.replay(record);
        }
        self.shard.topics_changed(self.cluster.clone(), &[], false);
        let (now, end) = (self.now(), self.log_end_offset());
        self.shard.on_loaded(now, end);
        for token in std::mem::take(&mut self.pending_requests).into_keys() {
            for client in self.clients.iter_mut().filter(|client| client.in_flight == Some(token)) {
                (client.in_flight, client.epoch) = (None, None);
            }
        }
        self.track_group_kind();
    }

    fn send(&mut self, number: usize, request: Request) {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.pending_requests.insert(token, number);
        self.clients[number].in_flight = Some(token);
        let now = self.now();
        self.shard.handle(now, request, token);
        self.drain_outputs();
    }

    /// Handles all shard outputs. Responses are delivered last, because they may trigger the client's next request.
    fn drain_outputs(&mut self) {
        self.steps += 1;
        // A client that has not heartbeated for a session timeout knows that it has lost its partitions.
        for client in &mut self.clients {
            if !client.alive && SESSION_MILLIS <= self.now - client.last_response_at {
                client.owned.clear();
            }
        }
        let mut responses = Vec::new();
        while let Some(output) = self.shard.poll_output() {
            let now = self.now();
            match output {
                Output::Reply { token, response } => responses.push((token, response)),
                Output::Append { id, .. } if std::mem::take(&mut self.fail_next) => {
                    self.shard.append_failed(now, id, AppendFailure::Unavailable);
                }
                Output::Append { id, records, .. } => {
                    for record in records {
                        let (key, value) = (Some(record.key), record.value);
                        let offset = self.log_end_offset();
                        self.log.push(LoggedRecord { offset, transaction_of: None, key, value });
                    }
                    let end = self.log_end_offset();
                    self.shard.on_appended(now, id, end);
                    self.shard.on_high_watermark(now, end);
                }
            }
        }
        self.track_group_kind();
        for (token, response) in responses {
            let Some(number) = self.pending_requests.remove(&token) else { continue };
            // The client process may have exited or restarted in the meantime.
            if self.clients[number].in_flight == Some(token) {
                self.clients[number].in_flight = None;
                self.handle_response(number, response);
            }
        }
    }

    /// Counts the upgrades and downgrades of a non-empty group, so that tests can check them against the policy.
    fn track_group_kind(&mut self) {
        let request = Request::ListGroups(ListGroups::default());
        let now = self.now();
        self.shard.handle(now, request, Token(0));
        let mut kind = None;
        while let Some(output) = self.shard.poll_output() {
            match output {
                Output::Reply { token: Token(0), response: Response::ListGroups(Ok(groups)) } => {
                    let listed = groups.into_iter().find(|listed| listed.state != "Empty");
                    kind = listed.map(|listed| listed.kind);
                }
                other => panic!("{other:?}"),
            }
        }
        let before = std::mem::replace(&mut self.changed_at, self.steps);
        match (self.kind, kind) {
            (Some(GroupKind::Classic), Some(GroupKind::Consumer)) => self.events.upgrades += 1,
            (Some(GroupKind::Consumer), Some(GroupKind::Classic)) => self.events.downgrades += 1,
            _ => self.changed_at = before,
        }
        self.kind = kind;
    }

    fn advance_time(&mut self, millis: u64) {
        let until = self.now + millis;
        while self.now < until {
            let to = until.min(self.now + HEARTBEAT_MILLIS);
            while let Some(at) = self.shard.poll_timeout().filter(|at| at.as_millis() <= to) {
                self.now = self.now.max(at.as_millis());
                let now = self.now();
                self.shard.handle_timeout(now);
                self.drain_outputs();
            }
            self.now = to;
            for number in 0..self.clients.len() {
                if self.clients[number].alive && self.clients[number].in_flight.is_none() {
                    self.heartbeat(number);
                }
            }
        }
    }
    fn assert_no_double_ownership(&self) {
        let mut owners: BTreeMap<u32, &Client> = BTreeMap::new();
        // As in Kafka, a migration assumes that classic members own exactly their target assignments. A member may own
        // more until its next request, so skip classic members that have received no assignment since the migration.
        let has_current_assignment = |client: &&Client| {
            client.protocol == Protocol::Consumer || self.changed_at < client.assigned_at_step
        };
        for client in self.clients.iter().filter(has_current_assignment) {
            for partition in &client.owned {
                if let Some(other) = owners.insert(*partition, client) {
                    panic!(
                        "seed {}: partition {partition} is owned by both {other:?} and {client:?}",
                        self.seed
                    );
                }
            }
        }
    }
    fn random_action(&mut self, protocols: &[Protocol]) {
        let number = self.random_below(u64::try_from(self.clients.len()).unwrap());
        let number = usize::try_from(number).unwrap();
        let alive = self.clients[number].alive;
        match self.random_below(12) {
            0..=3 if !alive => {
                let at = self.random_below(u64::try_from(protocols.len()).unwrap());
                self.start(number, protocols[usize::try_from(at).unwrap()]);
            }
            4..=5 if alive => self.leave(number),
            // The process is killed: its member keeps the partitions until the session expires.
            6 if alive => self.clients[number].alive = false,
            // Do not restart right after a downgrade: as in Kafka, the new coordinator would not know that the group
            // still has to rebalance.
            7 if self.kind != Some(GroupKind::Classic) || self.assigned_since_migration() => {
                let compacted = self.random_below(2) == 0;
                self.restart(compacted);
            }
            8 => self.fail_next = true,
            9 => {
                let mut cluster = (*self.cluster).clone();
                cluster.version += 1;
                cluster.topics[0].2 += 1;
                self.cluster = Arc::new(cluster);
                for client in &mut self.clients {
                    client.needs_rejoin = client.protocol != Protocol::Consumer;
                }
                self.shard.topics_changed(self.cluster.clone(), &[TOPIC.into()], false);
            }
            _ => {
                let millis = self.random_below(12_000);
                self.advance_time(millis);
            }
        }
    }

    /// Whether any client has received an assignment since the group changed its type.
    fn assigned_since_migration(&self) -> bool {
        self.changed_at == 0
            || self.clients.iter().any(|client| self.changed_at < client.assigned_at_step)
    }

    /// Checks that each partition has exactly one owner, if any client is alive.
    fn assert_converged(&self) {
        let alive: Vec<&Client> = self.clients.iter().filter(|client| client.alive).collect();
        let owned: OwnedPartitions = alive.iter().flat_map(|client| client.owned.clone()).collect();
        self.assert_no_double_ownership();
        let all = self.cluster.topics[0].2;
        assert!(
            alive.is_empty() || owned == (0..all).collect(),
            "seed {}: of {all} partitions only {owned:?} are owned; live clients: {alive:?}",
            self.seed
        );
    }
}
fn run_churn(seed: u64, policy: MigrationPolicy, protocols: &[Protocol]) -> EventCounts {
    let mut world = Simulation::new(seed, policy, 6, protocols);
    for _ in 0..200 {
        world.random_action(protocols);
    }
    (world.fail_next, world.quiet) = (false, true);
    world.advance_time(SETTLE_MILLIS);
    world.assert_converged();
    world.events
}

/// Runs several seeds with a policy and returns the total event counts.
fn run_seeds(policy: MigrationPolicy, protocols: &[Protocol]) -> EventCounts {
    let mut all = EventCounts::default();
    let seeds = if is_short_run() { 15 } else { 59 };
    for seed in 1..=seeds {
        let events = run_churn(seed, policy, protocols);
        all.upgrades += events.upgrades;
        all.downgrades += events.downgrades;
        all.consumers_rejected += events.consumers_rejected;
        all.classics_rejected += events.classics_rejected;
    }
    all
}

const EAGER: [Protocol; 2] = [Protocol::Eager, Protocol::Consumer];

#[test]
fn bidirectional_policy_upgrades_and_downgrades() {
    let events = run_seeds(MigrationPolicy::Bidirectional, &EAGER);
    assert!(events.upgrades > scaled(20) && events.downgrades > scaled(20), "{events:?}");
    assert_eq!((events.consumers_rejected, events.classics_rejected), (0, 0));
}

#[test]
fn upgrade_policy_never_downgrades() {
    let events = run_seeds(MigrationPolicy::Upgrade, &EAGER);
    assert!(events.upgrades > scaled(5) && events.downgrades == 0, "{events:?}");
    assert_eq!((events.consumers_rejected, events.classics_rejected), (0, 0));
}

#[test]
fn downgrade_policy_rejects_consumer_members_in_classic_groups() {
    let events = run_seeds(MigrationPolicy::Downgrade, &EAGER);
    assert!(events.downgrades > scaled(5) && events.upgrades == 0, "{events:?}");
    assert!(0 < events.consumers_rejected && events.classics_rejected == 0, "{events:?}");
}

#[test]
fn disabled_policy_keeps_first_members_protocol() {
    let events = run_seeds(MigrationPolicy::Disabled, &EAGER);
    assert_eq!((events.upgrades, events.downgrades), (0, 0));
    assert!(0 < events.consumers_rejected && 0 < events.classics_rejected, "{events:?}");
}

#[test]
fn migration_works_with_cooperative_members() {
    let protocols = [Protocol::Cooperative, Protocol::Consumer, Protocol::Cooperative];
    let events = run_seeds(MigrationPolicy::Bidirectional, &protocols);
    assert!(events.upgrades > scaled(20) && events.downgrades > scaled(20), "{events:?}");
}
