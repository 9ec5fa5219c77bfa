//! Streams groups with members that behave like Kafka's client, while responses are lost, appends fail, and
//! coordinators and members crash. The conformance tests compare individual responses with Kafka's.

use std::collections::{BTreeMap, BTreeSet};

use ottla_codec::Str;
use ottla_group::generated::StreamsGroupTopologyValue as Topology;
use ottla_group::generated::streams_group_member_metadata_value::Endpoint;
use ottla_group::generated::streams_group_topology_value::{
    CopartitionGroup, Subtopology, TopicInfo,
};
use ottla_group::{
    DescribedStreamsGroup, Epoch, GroupConfig, GroupError, Request, Response, StreamsHeartbeat,
    StreamsIdentity, StreamsRequest, StreamsResponse, Task, TaskOffsets, TaskRole, Tasks,
    TopicView,
};
use ottla_testkit::{Random, ReplayHint, case_count, scaled, seed};

use crate::harness::Harness;

/// A `groupBy().count()` topology: reads `t`, repartitions, and aggregates into a store with a changelog.
fn topology() -> Topology {
    let topic = |name: &str| vec![TopicInfo { name: Str::from(name), ..Default::default() }];
    let first = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["t".into()],
        repartition_sink_topics: vec!["r".into()],
        ..Default::default()
    };
    let second = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: topic("r"),
        state_changelog_topics: topic("c"),
        ..Default::default()
    };
    Topology { epoch: 0, subtopologies: vec![first, second] }
}

#[derive(Clone, Default)]
struct Member {
    instance: Option<u64>,
    process: u64,
    epoch: Epoch,
    owned: Tasks,
    /// The tasks that the coordinator has assigned, which the member eventually converges to.
    assigned: Tasks,
    /// The tasks whose state the member has restored; `None` if it does not report task offsets.
    restored: Option<BTreeSet<Task>>,
}

impl Member {
    fn new(process: u64, reports_offsets: bool) -> Self {
        Self { process, restored: reports_offsets.then(BTreeSet::new), ..Self::default() }
    }

    fn restarted(&self, process: u64) -> Self {
        Self { instance: self.instance, ..Self::new(process, self.restored.is_some()) }
    }

    fn catch_up(&mut self) {
        self.owned = self.assigned.clone();
        self.restored
            .iter_mut()
            .for_each(|all| all.extend(self.owned.iter().map(|it| it.1.clone())));
    }

    fn offsets(&self) -> Option<TaskOffsets> {
        let restored = self.restored.as_ref()?;
        let sums = |offset_of: &dyn Fn(&Task) -> i64| {
            Some(self.owned.iter().map(|it| (it.1.clone(), offset_of(&it.1))).collect())
        };
        Some(TaskOffsets {
            reached: sums(&|task| if restored.contains(task) { 45_000 } else { 0 }),
            ends: sums(&|_| 50_000),
        })
    }
}

struct Simulation {
    harness: Harness,
    members: BTreeMap<u64, Member>,
}

impl Simulation {
    fn new(partitions: u32, standbys: usize) -> Self {
        let mut config = GroupConfig::default();
        config.streams.standbys = standbys;
        let mut harness = Harness::new(config);
        harness.set_topic("t", partitions);
        Self { harness, members: BTreeMap::new() }
    }

    fn request(&mut self, request: StreamsRequest) -> Result<StreamsResponse, GroupError> {
        let Response::Streams(result) = self.harness.handle(Request::Streams("g".into(), request))
        else {
            panic!("expected a streams group response")
        };
        result.map_err(|rejected| rejected.error)
    }

    fn describe(&mut self) -> Option<Box<DescribedStreamsGroup>> {
        let StreamsResponse::Described(mut group) = self.request(StreamsRequest::Describe).ok()?
        else {
            panic!("expected a describe response")
        };
        // Task offsets are not in the log.
        group.members.iter_mut().for_each(|it| it.offsets = TaskOffsets::default());
        Some(group)
    }

    fn send(
        &mut self,
        id: u64,
        member: &Member,
        topology: Topology,
    ) -> Result<StreamsResponse, GroupError> {
        let mut identity = StreamsIdentity::default();
        identity.instance = member.instance.map(|it| it.to_string().into());
        let heartbeat = StreamsHeartbeat {
            member: id.to_string().as_str().into(),
            epoch: member.epoch,
            rebalance_timeout_ms: Some(30_000),
            topology: Some(topology).filter(|_| member.epoch == Epoch(0)),
            owned: Some(member.owned.clone()),
            offsets: member.offsets(),
            process: Some(member.process.to_string().into()),
            ..Default::default()
        };
        self.request(StreamsRequest::IdentifiedHeartbeat(Box::new(heartbeat), identity))
    }

    fn heartbeat(&mut self, id: u64, is_lost: bool) {
        let mut member = self.members[&id].clone();
        match self.send(id, &member, topology()) {
            _ if is_lost => {}
            Ok(StreamsResponse::Heartbeat(response)) => {
                for topic in &response.missing_topics {
                    self.harness.set_topic(&topic.name, topic.partitions.unsigned_abs());
                }
                (member.epoch, member.assigned) =
                    (response.epoch, response.tasks.unwrap_or(member.assigned));
                // The member starts new tasks immediately and revokes old ones later.
                member.owned.extend(member.assigned.iter().cloned());
            }
            Err(GroupError::CoordinatorNotAvailable | GroupError::UnreleasedInstanceId) => {}
            Err(GroupError::FencedMemberEpoch | GroupError::UnknownMemberId) => {
                member = member.restarted(member.process);
            }
            other => panic!("{other:?}"),
        }
        self.members.insert(id, member);
    }

    fn leave(&mut self, id: u64) {
        let member = Member {
            epoch: Epoch::LEFT,
            ..self.members.remove(&id).expect("the member should exist")
        };
        let _ = self.send(id, &member, topology());
    }

    /// Shuts a static member down; its successor has not joined yet.
    fn restart(&mut self, id: u64, successor: u64, process: u64) {
        let member = self.members.remove(&id).expect("the member should exist");
        self.members.insert(successor, member.restarted(process));
        let _ = self.send(id, &Member { epoch: Epoch::AWAY, ..member }, topology());
    }

    /// Asserts that task ownership is exclusive. Fenced members are ignored: they may keep running, but their commits
    /// are rejected.
    fn assert_exclusive_ownership(&mut self) {
        let group_members = self.describe().map(|it| it.members).unwrap_or_default();
        let (mut active, mut process_owners) = (BTreeSet::new(), BTreeMap::new());
        for (id, member) in &self.members {
            if !group_members.iter().any(|it| it.member.as_str() == id.to_string()) {
                continue;
            }
            for (role, task) in &member.owned {
                assert!(
                    *role != TaskRole::Active || active.insert(task),
                    "{task:?} is active on two members"
                );
                assert_eq!(
                    *process_owners.entry((task, member.process)).or_insert(id),
                    id,
                    "{task:?} is owned twice within one process"
                );
            }
        }
    }

    fn heartbeat_all(&mut self) {
        self.harness.advance_time(1000);
        for id in Vec::from_iter(self.members.keys().copied()) {
            self.members.entry(id).and_modify(Member::catch_up);
            self.heartbeat(id, false);
        }
    }

    /// Runs until the group is stable with exactly the current members, and returns the number of active tasks.
    fn run_until_stable(&mut self) -> usize {
        let is_stable = (0..100).any(|_| {
            self.heartbeat_all();
            self.describe().is_some_and(|it| {
                it.state == "Stable"
                    && it.members.len() == self.members.len()
                    && it
                        .members
                        .iter()
                        .flat_map(|it| &it.target)
                        .all(|it| it.0 != TaskRole::Warmup)
            })
        });
        assert!(is_stable, "{:?}", self.describe());
        self.members.values().flat_map(|it| &it.owned).filter(|it| it.0 == TaskRole::Active).count()
    }
}

#[test]
fn tasks_are_never_active_twice_and_all_become_active() {
    let first = seed(1);
    for seed in first..first + case_count(100) {
        let _replay = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-group --test it streams"
        ));
        let (mut random, mut world) = (Random::new(seed), Simulation::new(4, 1));
        world.members.insert(0, Member::default());
        world.heartbeat(0, false);
        for step in 1..400 {
            let ids = Vec::from_iter(world.members.keys().copied());
            let (id, before) = (*random.choose(&ids), world.describe());
            world.harness.fail_appends = random.once_in(15);
            match random.below(100) {
                0..5 => {
                    let instance = random.once_in(2).then_some(step);
                    let member = Member::new(random.below(3), !random.once_in(4));
                    world.members.insert(step, Member { instance, ..member });
                }
                5..7 if 1 < ids.len() => world.leave(id),
                7 if 1 < ids.len() => drop(world.members.remove(&id)),
                8..20 => world.harness.advance_time(random.below(4000)),
                20..40 => {
                    _ = world.members.entry(id).and_modify(Member::catch_up);
                }
                40..42 => {
                    world.harness = world.harness.reload_from_log();
                    assert_eq!(world.describe(), before, "replaying the log changed the group");
                }
                42..50 if world.members[&id].instance.is_some() => {
                    world.restart(id, step, random.below(3))
                }
                _ => world.heartbeat(id, random.once_in(10)),
            }
            if std::mem::take(&mut world.harness.fail_appends) {
                assert_eq!(world.describe(), before, "a failed append changed the group");
            }
            world.assert_exclusive_ownership();
        }
        assert_eq!(world.run_until_stable(), 8);
        let max_active = 8_usize.div_ceil(world.members.len());
        assert!(
            world.members.values().all(|it| it
                .owned
                .iter()
                .filter(|it| it.0 == TaskRole::Active)
                .count()
                <= max_active)
        );
    }
}

#[test]
fn ten_thousand_members_join_and_leave() {
    let members = scaled(10_000);
    let mut world = Simulation::new(scaled(6000), 1);
    world
        .members
        .extend((0..members).map(|id| (id, Member { process: id / 8, ..Member::default() })));
    assert_eq!(world.run_until_stable(), scaled(12_000));
    (0..members).step_by(2).for_each(|id| world.leave(id));
    assert_eq!(world.run_until_stable(), scaled(12_000));
    (1..members).step_by(2).for_each(|id| world.leave(id));
    assert_eq!(world.harness.shard.stats().timers, 1, "only the retention timer should remain");
    assert_eq!(world.harness.delete_group(), Some(Ok(())));
    world.harness = world.harness.reload_from_log();
    assert_eq!(world.describe(), None);
}

#[test]
fn stateful_tasks_move_after_new_owner_catches_up() {
    let mut world = Simulation::new(8, 0);
    world.members.insert(0, Member::new(0, true));
    world.run_until_stable();
    world.members.insert(1, Member::new(1, true));
    let subtopologies_by_role = |world: &Simulation| {
        TaskRole::ALL.map(|role| {
            Vec::from_iter(role.partitions_by_subtopology(&world.members[&1].assigned)).len()
        })
    };
    for _ in 0..10 {
        world.harness.advance_time(1000);
        world.members.entry(0).and_modify(Member::catch_up);
        (0..2).for_each(|id| world.heartbeat(id, false));
    }
    let warming = TaskRole::Warmup.partitions_by_subtopology(&world.members[&1].assigned);
    assert_eq!(
        (subtopologies_by_role(&world), &warming[&Str::from("1")][..]),
        ([1, 0, 1], &[4, 5][..]),
        "only stateless tasks should have moved"
    );
    let warm = Task { subtopology: "1".into(), partition: 4 };
    for _ in 0..10 {
        world.heartbeat_all();
        assert!(
            world.members[&1].assigned.iter().any(|it| it.1 == warm),
            "revoked before promotion"
        );
    }
    assert_eq!(
        (world.run_until_stable(), subtopologies_by_role(&world), world.members[&1].owned.len()),
        (16, [2, 0, 0], 8)
    );
}

#[test]
fn member_is_fenced_if_it_does_not_revoke_tasks_in_time() {
    let mut world = Simulation::new(2, 0);
    world.members.insert(0, Member::default());
    assert_eq!(world.run_until_stable(), 4);
    world.members.insert(1, Member::default());
    for _ in 0..35 {
        world.harness.advance_time(1000);
        world.heartbeat(1, false);
        let _ = world.send(0, &world.members[&0].clone(), topology());
    }
    assert_eq!(
        (world.describe().map(|it| it.members.len()), world.members[&1].owned.len()),
        (Some(1), 4)
    );
}

#[test]
fn only_empty_group_accepts_new_topology() {
    let (mut world, new) = (Simulation::new(2, 0), Member::default());
    world.members.insert(0, Member::default());
    world.run_until_stable();
    let mut other = topology();
    other.subtopologies.truncate(1);
    assert!(matches!(world.send(1, &new, other.clone()), Ok(StreamsResponse::InvalidRequest(_))));
    world.leave(0);
    other.epoch = 1;
    assert!(matches!(world.send(1, &new, other.clone()), Ok(StreamsResponse::Heartbeat(_))));
    let Ok(StreamsResponse::Heartbeat(old)) = world.send(2, &new, topology()) else {
        panic!("the heartbeat was rejected")
    };
    assert_eq!(old.status[0].0, ottla_group::StreamsStatus::StaleTopology);
    assert_eq!(world.describe().map(|it| it.topology), Some(other));
}

#[test]
fn invalid_topology_does_not_create_group() {
    let changes: [fn(&mut Topology); 9] = [
        |it| it.subtopologies[0].source_topic_regex = vec!["(".into()],
        |it| it.subtopologies[0].source_topic_regex = vec!["t".into(); 101],
        |it| it.epoch = -1,
        |it| it.subtopologies[0].source_topics.clear(),
        |it| it.subtopologies[0].repartition_sink_topics.clear(),
        |it| it.subtopologies[1].subtopology_id = "0".into(),
        |it| it.subtopologies[1].repartition_source_topics[0].partitions = i32::MAX,
        |it| {
            it.subtopologies[1].copartition_groups =
                vec![CopartitionGroup { source_topics: vec![-1], ..Default::default() }]
        },
        |it| it.subtopologies = vec![Subtopology::default(); 2001],
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (mut world, mut invalid) = (Simulation::new(2, 0), topology());
        change(&mut invalid);
        let response = world.send(0, &Member::default(), invalid);
        assert!(
            matches!(response, Ok(StreamsResponse::InvalidTopology(_))),
            "invalid topology {number} was not rejected as such: {response:?}"
        );
        assert_eq!((world.describe(), world.harness.log.len()), (None, 0));
    }
}

#[test]
fn static_member_keeps_its_tasks_until_its_session_expires() {
    let mut world = Simulation::new(2, 1);
    world
        .members
        .extend((0..2).map(|id| (id, Member { instance: Some(id), ..Member::new(id, false) })));
    world.run_until_stable();
    let before = world.members[&1].clone();
    world.restart(1, 2, 1);
    world.harness = world.harness.reload_from_log();
    world.heartbeat(2, false);
    assert_eq!(
        (world.members[&2].epoch, &world.members[&2].assigned),
        (before.epoch, &before.assigned)
    );
    assert_eq!(world.send(1, &before, topology()), Err(GroupError::FencedInstanceId));
    world.restart(2, 3, 1);
    world.members.remove(&3);
    assert_eq!(world.run_until_stable(), 4);
}

#[test]
fn regular_expression_follows_created_and_deleted_topics() {
    let (mut world, mut member) = (Simulation::new(2, 0), Member::default());
    let mut subtopology =
        Subtopology { source_topic_regex: vec!["in-.*".into()], ..Default::default() };
    let mut settle = |world: &mut Simulation, subtopology: &Subtopology| {
        let mut status = None;
        for _ in 0..5 {
            world.harness.advance_time(2000);
            let topology = Topology { epoch: 0, subtopologies: vec![subtopology.clone()] };
            match world.send(0, &member, topology) {
                Ok(StreamsResponse::Heartbeat(it)) => {
                    (member.epoch, status) = (it.epoch, it.status.first().map(|it| it.0));
                    member.owned = it.tasks.unwrap_or_else(|| member.owned.clone());
                }
                Err(GroupError::UnknownMemberId) => member = Member::default(),
                other => panic!("{other:?}"),
            }
        }
        status.map_or(Ok(member.owned.len()), Err)
    };
    assert_eq!(
        settle(&mut world, &subtopology),
        Err(ottla_group::StreamsStatus::MissingSourceTopics)
    );
    for (topic, partitions, tasks) in
        [("in-a", 1, 1), ("bin-a", 9, 1), ("in-b", 3, 3), ("in-c", 4, 4)]
    {
        world.harness.set_topic(topic, partitions);
        assert_eq!(settle(&mut world, &subtopology), Ok(tasks));
    }
    world.harness.delete_topic("in-c");
    assert_eq!(settle(&mut world, &subtopology), Ok(3));
    let before = world.describe();
    world.harness = world.harness.reload_from_log();
    assert_eq!((settle(&mut world, &subtopology), world.describe()), (Ok(3), before));

    world.harness.advance_time(60_000);
    subtopology
        .copartition_groups
        .push(CopartitionGroup { source_topic_regex: vec![0], ..Default::default() });
    assert_eq!(
        settle(&mut world, &subtopology),
        Err(ottla_group::StreamsStatus::IncorrectlyPartitionedTopics)
    );
}

/// Joins with the expression `in-.*` as a member that may not describe `denied`; returns the formatted response.
fn join_with_expression(world: &mut Simulation, member: &str, denied: &'static str) -> String {
    let subtopology = Subtopology {
        source_topic_regex: vec!["in-.*".into()],
        copartition_groups: vec![CopartitionGroup {
            source_topic_regex: vec![0],
            ..Default::default()
        }],
        ..Default::default()
    };
    let heartbeat = StreamsHeartbeat {
        member: member.into(),
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        owned: Some(Tasks::new()),
        process: Some(member.into()),
        endpoint: Some(Endpoint { host: "host".into(), port: 1 }),
        ..Default::default()
    };
    let mut identity = StreamsIdentity::default();
    identity.view = TopicView::new(move |topic| topic != denied);
    world.harness.advance_time(10_000);
    let request = StreamsRequest::IdentifiedHeartbeat(Box::new(heartbeat), identity);
    format!("{:?}", world.request(request).expect("the join should succeed"))
}

#[test]
fn member_does_not_see_topics_matched_for_another_member() {
    // With equal counts the names are in the endpoints, and otherwise in the status.
    for partitions in [1, 2] {
        let mut world = Simulation::new(1, 0);
        world.harness.set_topic("in-public", 1);
        world.harness.set_topic("in-secret", partitions);
        join_with_expression(&mut world, "a", "");
        assert!(join_with_expression(&mut world, "a", "").contains("in-secret"));
        let response = join_with_expression(&mut world, "b", "in-secret");
        assert!(!response.contains("in-secret"), "{response}");
        assert_eq!(response.contains("in-public"), partitions == 1, "{response}");
    }
}

#[test]
fn changed_permissions_apply_without_a_metadata_change() {
    let mut world = Simulation::new(1, 0);
    world.harness.set_topic("in-a", 1);
    assert!(join_with_expression(&mut world, "a", "in-a").contains("MissingSourceTopics"));
    // Ten seconds pass before each join, and the refresh interval is ten minutes.
    let responses = [(); 61].map(|()| join_with_expression(&mut world, "a", ""));
    assert!(!responses[60].contains("MissingSourceTopics"), "{}", responses[60]);
}

#[test]
fn topology_description_is_requested_until_it_arrives_and_after_a_failover() {
    let mut world = Simulation::new(2, 0);
    let is_requested = |world: &mut Simulation| {
        world.harness.advance_time(20_000);
        let response = world.send(0, &Member::new(0, true), topology());
        matches!(response, Ok(StreamsResponse::Heartbeat(it)) if it.needs_topology_description)
    };
    for (bytes, is_stored) in [(1 << 20, true), ((1 << 20) + 1, false)] {
        assert_eq!([(); 3].map(|()| is_requested(&mut world)), [true, false, true]);
        let update = StreamsRequest::UpdateTopologyDescription {
            member: "0".into(),
            topology_epoch: 0,
            description: vec![0; bytes].into(),
        };
        assert_eq!(
            world.request(update) == Ok(StreamsResponse::TopologyDescriptionStored),
            is_stored
        );
        assert_eq!(world.describe().and_then(|it| it.topology_description).is_some(), is_stored);
        assert_eq!([(); 3].map(|()| is_requested(&mut world)), [false; 3]);
        world.harness = world.harness.reload_from_log();
    }
}
