//! Random clients against one shard, with appends that fail or commit late. Checks that every request gets exactly one
//! response, that each generation has one leader, that a syncing member receives what the leader assigned to it in that
//! generation, and that replaying the log yields the same state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_group::{
    AppendFailure, CommittedOffset, DescribedGroup, GroupConfig, GroupError, GroupShard, Heartbeat,
    JoinGroup, LeaveGroup, LeavingMember, ListGroups, LoggedRecord, MemberId, Now, OffsetCommit,
    OffsetCommitPartition, OffsetCommitTopic, OffsetFetch, OffsetFetchTopicResult, Output, Request,
    Response, SyncGroup, Token,
};
use ottla_testkit::scaled;
use ottla_types::{Generation, MonoTime, Offset, PartitionIndex, TopicId, Uuid, WallTime};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

const CLIENTS: usize = 8;
const GROUPS: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Action {
    Join { client: usize, sticky: bool },
    JoinAll(usize),
    Sync(usize),
    SyncAll(usize),
    Heartbeat(usize),
    Leave(usize),
    Commit { client: usize, partition: u32 },
    CommitWithoutMember { group: usize, partition: u32 },
    Fetch { group: usize, stable: bool },
    ResetClient(usize),
    Delete(usize),
    Wait(u16),
    Hold,
    Release,
    FailNext,
}

fn action() -> impl Strategy<Value = Action> {
    let client = 0..CLIENTS;
    let group = 0..GROUPS;
    prop_oneof![
        6 => (client.clone(), any::<bool>())
            .prop_map(|(client, sticky)| Action::Join { client, sticky }),
        2 => group.clone().prop_map(Action::JoinAll),
        3 => client.clone().prop_map(Action::Sync),
        6 => group.clone().prop_map(Action::SyncAll),
        2 => client.clone().prop_map(Action::Heartbeat),
        1 => client.clone().prop_map(Action::Leave),
        2 => (client.clone(), 0..3u32)
            .prop_map(|(client, partition)| Action::Commit { client, partition }),
        1 => (group.clone(), 0..3u32)
            .prop_map(|(group, partition)| Action::CommitWithoutMember { group, partition }),
        1 => (group.clone(), any::<bool>())
            .prop_map(|(group, stable)| Action::Fetch { group, stable }),
        1 => client.prop_map(Action::ResetClient),
        1 => group.prop_map(Action::Delete),
        4 => (0..12_000u16).prop_map(Action::Wait),
        1 => Just(Action::Hold),
        1 => Just(Action::Release),
        1 => Just(Action::FailNext),
    ]
}

#[derive(Clone, Debug, Default)]
struct Client {
    member: MemberId,
    generation: Option<Generation>,
    /// All members, if the client is the leader.
    group_members: Vec<MemberId>,
}

struct Simulation {
    shard: GroupShard,
    now: u64,
    log: Vec<LoggedRecord>,
    clients: Vec<Client>,
    pending_requests: BTreeMap<Token, Option<usize>>,
    tokens: u64,
    /// The leader of each (group, generation). A group's entries are cleared when the group is removed.
    leaders: BTreeMap<(usize, Generation), MemberId>,
    hold: bool,
    fail_next: bool,
    /// Whether a request timed out although its records are in the log, leaving the log ahead of the shard's state.
    commit_timed_out: bool,
    offsets: i64,
    trace: Vec<String>,
}

fn group_of(client: usize) -> usize {
    client % GROUPS
}

fn group_name(group: usize) -> String {
    format!("g{group}")
}

impl Simulation {
    fn new() -> Self {
        let mut config = GroupConfig::default();
        config.initial_rebalance_delay = Duration::from_millis(1000);
        let mut shard = GroupShard::new(config);
        let start = Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(0) };
        shard.on_loaded(start, Offset::ZERO);
        Self {
            shard,
            now: 0,
            log: Vec::new(),
            clients: vec![Client::default(); CLIENTS],
            pending_requests: BTreeMap::new(),
            tokens: 0,
            leaders: BTreeMap::new(),
            hold: false,
            fail_next: false,
            commit_timed_out: false,
            offsets: 0,
            trace: Vec::new(),
        }
    }

    fn now(&self) -> Now {
        let wall = WallTime::from_millis(i64::try_from(self.now).unwrap());
        Now { mono: MonoTime::from_millis(self.now), wall }
    }

    fn log_end_offset(&self) -> Offset {
        Offset(u64::try_from(self.log.len()).unwrap())
    }

    fn send(&mut self, client: Option<usize>, request: Request) {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.pending_requests.insert(token, client);
        self.shard.handle(self.now(), request, token);
    }

    fn apply_action(&mut self, action: Action) {
        match action {
            Action::Join { client, sticky } => self.join(client, sticky),
            Action::JoinAll(group) => {
                for client in (0..CLIENTS).filter(|client| group_of(*client) == group) {
                    self.join(client, true);
                }
            }
            Action::Sync(client) => self.sync(client),
            Action::SyncAll(group) => {
                for client in (0..CLIENTS).filter(|client| group_of(*client) == group) {
                    self.sync(client);
                }
            }
            Action::Heartbeat(client) => {
                let Client { member, generation, .. } = self.clients[client].clone();
                let group = group_name(group_of(client)).into();
                let request = Heartbeat { group, generation, member, instance: None };
                self.send(None, Request::Heartbeat(request));
            }
            Action::Leave(client) => {
                let member = self.clients[client].member.clone();
                let leaving = LeavingMember { member, instance: None, reason: None };
                let group = group_name(group_of(client)).into();
                self.send(None, Request::LeaveGroup(LeaveGroup { group, members: vec![leaving] }));
            }
            Action::Commit { client, partition } => {
                let Client { member, generation, .. } = self.clients[client].clone();
                self.commit(group_of(client), member, generation, partition);
            }
            Action::CommitWithoutMember { group, partition } => {
                self.commit(group, MemberId::default(), None, partition);
            }
            Action::Fetch { group, stable } => {
                let group = group_name(group).into();
                let request = OffsetFetch {
                    group,
                    member: None,
                    member_epoch: None,
                    topics: None,
                    require_stable: stable,
                };
                self.send(None, Request::OffsetFetch(request));
            }
            Action::ResetClient(client) => self.clients[client] = Client::default(),
            Action::Delete(group) => {
                self.send(None, Request::DeleteGroups(vec![group_name(group).into()]));
            }
            Action::Wait(millis) => self.advance_time(u64::from(millis)),
            Action::Hold => self.hold = true,
            Action::Release => self.release_high_watermark(),
            Action::FailNext => self.fail_next = true,
        }
        self.drain_outputs();
        self.check_timers();
    }

    fn join(&mut self, client: usize, sticky: bool) {
        let protocols: &[&str] = if sticky { &["sticky", "range"] } else { &["range"] };
        let metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t");
        // Half of the clients are static.
        let instance = (CLIENTS / 2 <= client).then(|| format!("i{client}").as_str().into());
        let request = JoinGroup {
            group: group_name(group_of(client)).into(),
            member: self.clients[client].member.clone(),
            instance,
            client_id: format!("c{client}"),
            client_host: "/127.0.0.1".into(),
            session_timeout: Duration::from_secs(10),
            rebalance_timeout: Duration::from_secs(8),
            protocol_type: "consumer".into(),
            protocols: protocols.iter().map(|name| ((*name).into(), metadata.clone())).collect(),
            random: Uuid::from_parts(1, self.tokens),
            member_id_required: client.is_multiple_of(3),
            skip_assignment: true,
            reason: None,
        };
        self.send(Some(client), Request::JoinGroup(request));
    }

    fn sync(&mut self, client: usize) {
        let Client { member, generation, group_members } = self.clients[client].clone();
        let Some(generation) = generation else { return };
        let assignment = Bytes::from(format!("@{generation}"));
        let request = SyncGroup {
            group: group_name(group_of(client)).into(),
            generation: Some(generation),
            member,
            instance: None,
            protocol_type: Some("consumer".into()),
            protocol_name: None,
            assignments: group_members
                .into_iter()
                .map(|member| (member, assignment.clone()))
                .collect(),
        };
        self.send(Some(client), Request::SyncGroup(request));
    }

    fn commit(
        &mut self,
        group: usize,
        member: MemberId,
        generation: Option<Generation>,
        partition: u32,
    ) {
        self.offsets += 1;
        let partition = OffsetCommitPartition {
            partition: PartitionIndex(partition),
            offset: CommittedOffset(self.offsets),
            leader_epoch: None,
            metadata: String::new(),
        };
        let topic = OffsetCommitTopic {
            topic: "t".into(),
            topic_id: TopicId(Uuid::ZERO),
            partitions: vec![partition],
        };
        let request = OffsetCommit {
            group: group_name(group).into(),
            generation,
            member,
            instance: None,
            retention: None,
            knows_group_id_not_found: true,
            topics: vec![topic],
        };
        self.send(None, Request::OffsetCommit(request));
    }

    fn advance_time(&mut self, millis: u64) {
        let to = self.now + millis;
        while let Some(at) = self.shard.poll_timeout().filter(|at| at.as_millis() <= to) {
            self.now = self.now.max(at.as_millis());
            self.shard.handle_timeout(self.now());
            self.drain_outputs();
        }
        self.now = to;
    }

    fn release_high_watermark(&mut self) {
        self.hold = false;
        self.shard.on_high_watermark(self.now(), self.log_end_offset());
    }

    fn drain_outputs(&mut self) {
        while let Some(output) = self.shard.poll_output() {
            self.trace.push(format!("{output:?}"));
            match output {
                Output::Reply { token, response } => {
                    let client = self
                        .pending_requests
                        .remove(&token)
                        .expect("each request should get only one response");
                    self.handle_response(client, response);
                }
                Output::Append { id, .. } if std::mem::take(&mut self.fail_next) => {
                    self.shard.append_failed(self.now(), id, AppendFailure::NotLeader);
                }
                Output::Append { id, records, .. } => {
                    for record in records {
                        for group in 0..GROUPS {
                            // A recreated group starts again from the first generation.
                            let key = [b"\0\x02\0\x02", group_name(group).as_bytes()].concat();
                            if record.value.is_none() && record.key == key {
                                self.leaders.retain(|(leader_group, _), _| *leader_group != group);
                            }
                        }
                        self.log.push(LoggedRecord {
                            offset: self.log_end_offset(),
                            transaction_of: None,
                            key: Some(record.key),
                            value: record.value,
                        });
                    }
                    self.shard.on_appended(self.now(), id, self.log_end_offset());
                    if !self.hold {
                        self.release_high_watermark();
                    }
                }
            }
        }
    }

    fn handle_response(&mut self, client: Option<usize>, response: Response) {
        match (client, response) {
            (Some(client), Response::JoinGroup(joined)) => {
                self.commit_timed_out |= joined.error == Some(GroupError::CoordinatorNotAvailable);
                match joined.error {
                    None => {
                        let generation =
                            joined.generation.expect("a successful join should have a generation");
                        if !joined.leader.is_empty() && !joined.skip_assignment {
                            self.assert_single_leader(client, generation, joined.leader.clone());
                        }
                        let group_members = joined.members.into_iter().map(|member| member.member);
                        self.clients[client] = Client {
                            member: joined.member,
                            generation: Some(generation),
                            group_members: group_members.collect(),
                        };
                    }
                    Some(GroupError::MemberIdRequired) => {
                        self.clients[client].member = joined.member;
                    }
                    Some(GroupError::UnknownMemberId | GroupError::FencedInstanceId) => {
                        self.clients[client] = Client::default();
                    }
                    Some(_) => {}
                }
            }
            (Some(client), Response::SyncGroup(synced)) => {
                self.commit_timed_out |= synced.error == Some(GroupError::CoordinatorNotAvailable);
                if synced.error.is_none() && self.has_assignment(client) {
                    let generation = self.clients[client]
                        .generation
                        .expect("a synced client should have a generation");
                    assert_eq!(synced.assignment, format!("@{generation}"));
                }
            }
            _ => {}
        }
    }

    /// Whether the client's group is stable and the client has a non-empty assignment. The assignment is empty if the
    /// simulated leader synced without knowing the member list.
    fn has_assignment(&self, client: usize) -> bool {
        let Client { member, generation, .. } = &self.clients[client];
        let group = self.describe(group_of(client));
        group.state == "Stable"
            && generation.is_some()
            && group
                .members
                .iter()
                .any(|described| described.member == *member && !described.assignment.is_empty())
    }

    fn assert_single_leader(&mut self, client: usize, generation: Generation, leader: MemberId) {
        let group = group_of(client);
        let known_leader =
            self.leaders.entry((group, generation)).or_insert_with(|| leader.clone());
        // A static leader that rejoins gets a new id with the same prefix, and remains the leader.
        let prefix = |id: &MemberId| id.split('-').next().unwrap_or_default().to_owned();
        assert!(
            *known_leader == leader || prefix(known_leader) == prefix(&leader),
            "members {known_leader} and {leader} both lead generation {generation}"
        );
    }

    fn describe(&self, group: usize) -> DescribedGroup {
        describe(&self.shard, &group_name(group))
    }

    fn check_timers(&self) {
        let stats = self.shard.stats();
        let pending = usize::try_from(self.tokens).unwrap();
        assert!(stats.timers <= stats.members + pending.min(64) + 2 * GROUPS + 2);
    }

    /// Waits until every request has received a response.
    fn wait_for_all_responses(&mut self) {
        self.fail_next = false;
        self.release_high_watermark();
        self.drain_outputs();
        self.advance_time(700_000);
        self.drain_outputs();
        let unanswered: Vec<_> = self.pending_requests.keys().collect();
        assert!(unanswered.is_empty(), "requests without a response: {unanswered:?}");
    }
}

fn describe(shard: &GroupShard, group: &str) -> DescribedGroup {
    shard.describe_now(&group.into())
}

fn fetch(shard: &mut GroupShard, now: Now, group: usize) -> Vec<OffsetFetchTopicResult> {
    let group = group_name(group).into();
    let request = OffsetFetch {
        group,
        member: None,
        member_epoch: None,
        topics: None,
        require_stable: false,
    };
    shard.handle(now, Request::OffsetFetch(request), Token(0));
    match shard.poll_output() {
        Some(Output::Reply { response: Response::OffsetFetch(Ok(topics)), .. }) => topics,
        other => panic!("expected an OffsetFetch response, got {other:?}"),
    }
}

fn list(shard: &mut GroupShard, now: Now) -> BTreeSet<String> {
    shard.handle(now, Request::ListGroups(ListGroups::default()), Token(0));
    match shard.poll_output() {
        Some(Output::Reply { response: Response::ListGroups(Ok(groups)), .. }) => {
            groups.into_iter().map(|listed| listed.group.to_string()).collect()
        }
        other => panic!("expected a ListGroups response, got {other:?}"),
    }
}

/// Checks that replaying the log reproduces the shard's state: all offsets, and all groups except rebalancing ones,
/// whose state is not in the log.
fn check_replay(world: &mut Simulation) {
    let now = world.now();
    let mut replayed = GroupShard::new(GroupConfig::default());
    for record in &world.log {
        replayed.replay(record);
    }
    replayed.on_loaded(now, world.log_end_offset());
    assert_eq!(replayed.stats().counters.skipped_records, 0);
    let (listed, listed_after_replay) = (list(&mut world.shard, now), list(&mut replayed, now));
    for group in 0..GROUPS {
        let offsets = fetch(&mut world.shard, now, group);
        assert_eq!(offsets, fetch(&mut replayed, now, group));
        let is_listed = listed_after_replay.contains(&group_name(group));
        // A group whose last offset was deleted has no record in the log.
        assert!(is_listed == listed.contains(&group_name(group)) || offsets.is_empty());
        let described = world.describe(group);
        if described.state == "Stable" && !world.commit_timed_out {
            assert_eq!(described, describe(&replayed, &group_name(group)));
            for member in &described.members {
                assert!(member.assignment.is_empty() || member.assignment.starts_with(b"@"));
            }
        }
    }
}

/// A deterministic proptest runner with 1,000 cases. A failure prints the shrunk list of actions.
fn runner() -> TestRunner {
    let config = Config { cases: scaled(1000), failure_persistence: None, ..Config::default() };
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha))
}

#[test]
fn invariants_hold_under_random_clients() {
    let mut runner = runner();
    let actions = prop::collection::vec(action(), 1..120);
    runner
        .run(&actions, |actions| {
            let mut worlds = [Simulation::new(), Simulation::new()];
            for world in &mut worlds {
                for action in &actions {
                    world.apply_action(*action);
                }
                world.fail_next = false;
                world.release_high_watermark();
                world.drain_outputs();
                check_replay(world);
                world.wait_for_all_responses();
                check_replay(world);
            }
            let [one, other] = worlds;
            assert_eq!(one.trace, other.trace, "the same actions should produce the same outputs");
            Ok(())
        })
        .unwrap();
}

#[test]
fn random_clients_complete_rebalances() {
    // Guards against `invariants_hold_under_random_clients` passing only because no rebalance ever completes.
    let mut runner = runner();
    let actions = prop::collection::vec(action(), 120);
    let mut completed = 0;
    for _ in 0..100 {
        let actions = actions.new_tree(&mut runner).unwrap().current();
        let mut world = Simulation::new();
        for action in actions {
            world.apply_action(action);
        }
        completed += world.shard.stats().counters.completed_rebalances;
    }
    assert!(100 < completed, "only {completed} rebalances completed in 100 runs");
}
