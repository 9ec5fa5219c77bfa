//! Members join, leave, crash and change their subscriptions while their shard restarts from its log, with or without
//! compaction. Checks that two members never own the same partition at once (a member owns a partition from receiving
//! its assignment until revoking it), and that each partition has exactly one owner once the changes stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_group::{
    AppendFailure, ConsumerGroupHeartbeat, Epoch, GroupConfig, GroupError, GroupShard,
    HeartbeatKind, LoggedRecord, MemberId, Now, Output, Request, Response, Token, Topic, Topics,
};
use ottla_testkit::scaled;
use ottla_types::{MonoTime, Offset, PartitionIndex, TopicId, WallTime};

use crate::consumer::{ScriptTopics, id};

const TOPICS: u64 = 10;
const PARTITIONS: u32 = 100;
const SESSION_MILLIS: u64 = 45_000;
const HEARTBEAT_MILLIS: u64 = 3_000;

type OwnedPartitions = BTreeSet<(TopicId, PartitionIndex)>;

#[derive(Clone, Debug, Default)]
struct Client {
    alive: bool,
    member: MemberId,
    instance: Option<String>,
    epoch: Option<Epoch>,
    topics: BTreeSet<u64>,
    subscription_changed: bool,
    /// The partitions that the client consumes. Those not in `assigned` are pending revocation.
    owned: OwnedPartitions,
    assigned: OwnedPartitions,
    last_response_at: u64,
    response_lost: bool,
}

struct Simulation {
    shard: GroupShard,
    cluster: Arc<ScriptTopics>,
    log: Vec<LoggedRecord>,
    clients: Vec<Client>,
    now: u64,
    tokens: u64,
    members: u64,
    random: u64,
    fail_next: bool,
}

impl Simulation {
    fn new(seed: u64, clients: usize) -> Self {
        let topic = |number: u64| (topic_name(number), id(number), PARTITIONS, None);
        let cluster = ScriptTopics { version: 1, topics: (1..=TOPICS).map(topic).collect() };
        let mut world = Self {
            shard: GroupShard::new(GroupConfig::default()),
            cluster: Arc::new(cluster),
            log: Vec::new(),
            clients: vec![Client::default(); clients],
            now: 1_000,
            tokens: 0,
            members: 0,
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            fail_next: false,
        };
        for (number, client) in world.clients.iter_mut().enumerate() {
            client.instance = (number % 3 == 0).then(|| format!("i{number}"));
            client.topics = (1..=TOPICS).collect();
        }
        world.restart(false);
        world
    }

    fn random_below(&mut self, below: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % below
    }

    fn random_client(&mut self) -> usize {
        let count = u64::try_from(self.clients.len()).unwrap();
        usize::try_from(self.random_below(count)).unwrap()
    }

    fn now(&self) -> Now {
        let wall = WallTime::from_millis(i64::try_from(self.now).unwrap());
        Now { mono: MonoTime::from_millis(self.now), wall }
    }

    fn log_end_offset(&self) -> Offset {
        Offset(u64::try_from(self.log.len()).unwrap())
    }

    /// Starts a new coordinator from the log, after compacting the log if `compacted` is set.
    fn restart(&mut self, compacted: bool) {
        if compacted {
            let mut last: BTreeMap<Bytes, usize> = BTreeMap::new();
            for (at, record) in self.log.iter().enumerate() {
                last.insert(record.key.clone().unwrap(), at);
            }
            let log = std::mem::take(&mut self.log);
            let records = log.into_iter().enumerate();
            self.log = records
                .filter(|(at, record)| last[record.key.as_ref().unwrap()] == *at)
                .map(|(_, record)| record)
                .collect();
        }
        self.shard = GroupShard::new(GroupConfig::default());
        for record in &self.log {
            self.shard.replay(record);
        }
        self.shard.topics_changed(self.cluster.clone(), &[], false);
        let (now, end) = (self.now(), self.log_end_offset());
        self.shard.on_loaded(now, end);
    }

    fn drain_outputs(&mut self) -> Vec<Response> {
        let mut responses = Vec::new();
        while let Some(output) = self.shard.poll_output() {
            let now = self.now();
            match output {
                Output::Reply { response, .. } => responses.push(response),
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
        responses
    }

    fn advance_time(&mut self, millis: u64) {
        let until = self.now + millis;
        while self.now < until {
            let to = until.min(self.now + HEARTBEAT_MILLIS);
            while let Some(at) = self.shard.poll_timeout().filter(|at| at.as_millis() <= to) {
                self.now = self.now.max(at.as_millis());
                self.shard.handle_timeout(self.now());
                self.drain_outputs();
            }
            self.now = to;
            // A client that has not heartbeated for a session timeout knows that it has lost its partitions.
            for client in &mut self.clients {
                if !client.alive && SESSION_MILLIS <= self.now - client.last_response_at {
                    client.owned.clear();
                }
            }
            for number in 0..self.clients.len() {
                if self.clients[number].alive {
                    self.heartbeat(number);
                }
            }
        }
    }

    fn start_client(&mut self, number: usize) {
        self.members += 1;
        let client = &mut self.clients[number];
        // A restarted process owns nothing, and a dynamic member gets a new id.
        client.owned.clear();
        client.assigned.clear();
        client.alive = true;
        client.epoch = None;
        client.subscription_changed = false;
        client.last_response_at = self.now;
        client.member = format!("m{}", self.members).as_str().into();
    }

    fn heartbeat(&mut self, number: usize) {
        let client = &mut self.clients[number];
        // The client revokes partitions before the next heartbeat acknowledges the revocation.
        client.owned = client.owned.intersection(&client.assigned).copied().collect();
        let joining = client.epoch.is_none();
        let full_request = joining || client.response_lost || client.subscription_changed;
        let mut owned: BTreeMap<TopicId, Vec<PartitionIndex>> = BTreeMap::new();
        for (topic, index) in client.owned.iter().filter(|_| !joining) {
            owned.entry(*topic).or_default().push(*index);
        }
        let names = || client.topics.iter().map(|number| topic_name(*number)).collect::<Vec<_>>();
        let heartbeat = ConsumerGroupHeartbeat {
            group: "g".into(),
            member: client.member.clone(),
            beat: client.epoch.map_or(HeartbeatKind::Join, HeartbeatKind::Stay),
            instance: client.instance.as_deref().map(Into::into),
            rack: None,
            rebalance_timeout: full_request.then_some(Duration::from_secs(60)),
            topics: full_request.then(names),
            regex: None,
            assignor: None,
            owned: Some(owned.into_iter().collect()),
            client_id: "c".into(),
            client_host: "/h".into(),
        };
        let lost = self.random_below(20) == 0;
        let response = self.send(heartbeat);
        self.handle_response(number, response, lost);
    }

    fn send(
        &mut self,
        heartbeat: ConsumerGroupHeartbeat,
    ) -> Result<ottla_group::ConsumerGroupHeartbeatResponse, GroupError> {
        self.tokens += 1;
        let (now, token) = (self.now(), Token(self.tokens));
        self.shard.handle(now, Request::ConsumerGroupHeartbeat(Box::new(heartbeat)), token);
        match self.drain_outputs().pop() {
            Some(Response::ConsumerGroupHeartbeat(result)) => {
                result.map_err(|rejected| rejected.error)
            }
            other => panic!("{other:?}"),
        }
    }

    fn handle_response(
        &mut self,
        number: usize,
        response: Result<ottla_group::ConsumerGroupHeartbeatResponse, GroupError>,
        lost: bool,
    ) {
        let now = self.now;
        let client = &mut self.clients[number];
        match response {
            _ if lost => client.response_lost = true,
            Ok(reply) => {
                client.last_response_at = now;
                client.epoch = Some(reply.epoch);
                (client.response_lost, client.subscription_changed) = (false, false);
                if let Some(topics) = reply.assignment {
                    let all = topics.into_iter();
                    client.assigned =
                        all.flat_map(|(id, all)| all.into_iter().map(move |p| (id, p))).collect();
                    client.owned.extend(&client.assigned);
                    self.assert_no_double_ownership();
                }
            }
            Err(GroupError::CoordinatorNotAvailable) => client.response_lost = true,
            Err(GroupError::FencedMemberEpoch | GroupError::UnknownMemberId) => {
                client.owned.clear();
                client.assigned.clear();
                client.epoch = None;
            }
            // The session of the previous member with this instance id has not expired yet.
            Err(GroupError::UnreleasedInstanceId | GroupError::FencedInstanceId) => {
                client.alive = false;
            }
            Err(other) => panic!("{other:?}"),
        }
    }

    fn assert_no_double_ownership(&self) {
        let mut owners: BTreeMap<(TopicId, PartitionIndex), &MemberId> = BTreeMap::new();
        for client in &self.clients {
            for partition in &client.owned {
                if let Some(other) = owners.insert(*partition, &client.member) {
                    panic!("{partition:?} is owned by both {other} and {}", client.member);
                }
            }
        }
    }

    fn leave(&mut self, number: usize) {
        let client = &mut self.clients[number];
        client.alive = false;
        client.owned.clear();
        let away = client.instance.is_some();
        let heartbeat = ConsumerGroupHeartbeat {
            group: "g".into(),
            member: client.member.clone(),
            beat: if away { HeartbeatKind::LeaveForNow } else { HeartbeatKind::Leave },
            instance: client.instance.as_deref().map(Into::into),
            rack: None,
            rebalance_timeout: None,
            topics: None,
            regex: None,
            assignor: None,
            owned: None,
            client_id: "c".into(),
            client_host: "/h".into(),
        };
        let _ = self.send(heartbeat);
    }

    fn random_action(&mut self) {
        let number = self.random_client();
        let alive = self.clients[number].alive;
        match self.random_below(12) {
            0..=3 if !alive => self.start_client(number),
            4 if alive => self.leave(number),
            5 if alive => {
                // The process is killed: its member keeps the partitions until the session expires.
                self.clients[number].alive = false;
            }
            6 if alive => {
                let topic = 1 + self.random_below(TOPICS);
                let client = &mut self.clients[number];
                if !client.topics.remove(&topic) {
                    client.topics.insert(topic);
                }
                client.subscription_changed = true;
            }
            7 => {
                let compacted = self.random_below(2) == 0;
                self.restart(compacted);
            }
            8 => self.fail_next = true,
            9 => {
                let mut cluster = (*self.cluster).clone();
                let at = usize::try_from(self.random_below(TOPICS)).unwrap();
                cluster.version += 1;
                cluster.topics[at].2 += 1;
                let changed = [cluster.topics[at].0.clone()];
                self.cluster = Arc::new(cluster);
                self.shard.topics_changed(self.cluster.clone(), &changed, false);
            }
            _ => {
                let millis = self.random_below(12_000);
                self.advance_time(millis);
            }
        }
    }

    /// Checks that each subscribed partition has one owner.
    fn assert_converged(&self) {
        let subscribed: BTreeSet<u64> = self
            .clients
            .iter()
            .filter(|client| client.alive)
            .flat_map(|client| client.topics.iter().copied())
            .collect();
        let mut owned = OwnedPartitions::new();
        for client in self.clients.iter().filter(|client| client.alive) {
            assert_eq!(
                client.owned, client.assigned,
                "{} has not finished reconciling",
                client.member
            );
            owned.extend(&client.owned);
        }
        let all =
            self.cluster.topics.iter().zip(1..).filter(|(_, number)| subscribed.contains(number));
        let all: OwnedPartitions = all
            .flat_map(|(topic, _)| (0..topic.2).map(|index| (topic.1, PartitionIndex(index))))
            .collect();
        assert!(owned == all, "only {} of {} partitions are owned", owned.len(), all.len());
        self.assert_no_double_ownership();
    }
}

fn topic_name(number: u64) -> Topic {
    format!("t{number}").as_str().into()
}

fn run_churn(seed: u64, clients: usize, steps: usize) {
    let mut world = Simulation::new(seed, clients);
    for number in 0..clients {
        world.start_client(number);
    }
    for _ in 0..steps {
        world.random_action();
    }
    world.fail_next = false;
    world.advance_time(200_000);
    world.assert_converged();
    assert!(world.cluster.names().len() == 10);
}

#[test]
fn large_group_converges_after_churn() {
    run_churn(1, 100, scaled(150));
}

#[test]
fn small_groups_converge_after_heavy_churn() {
    for seed in 2..2 + scaled(12) {
        run_churn(seed, 6, 200);
    }
}
