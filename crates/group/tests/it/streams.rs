//! Streams groups with members that behave like Kafka's client, while responses are lost, appends fail, and
//! coordinators and members crash. The conformance tests compare individual responses with Kafka's.

use std::collections::{BTreeMap, BTreeSet};

use ottla_codec::Str;
use ottla_group::generated::StreamsGroupTopologyValue as Topology;
use ottla_group::generated::streams_group_topology_value::{Subtopology, TopicInfo};
use ottla_group::{
    DescribedStreamsGroup, Epoch, GroupConfig, GroupError, Request, Response, StreamsHeartbeat,
    StreamsRequest, StreamsResponse, Task, TaskOffsets, TaskRole, Tasks,
};
use ottla_testkit::{Random, ReplayHint, case_count, seed};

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
        let StreamsResponse::Described(group) = self.request(StreamsRequest::Describe).ok()? else {
            panic!("expected a describe response")
        };
        Some(group)
    }

    fn send(
        &mut self,
        id: u64,
        member: &Member,
        topology: Topology,
    ) -> Result<StreamsResponse, GroupError> {
        self.request(StreamsRequest::Heartbeat(Box::new(StreamsHeartbeat {
            member: id.to_string().as_str().into(),
            epoch: member.epoch,
            rebalance_timeout_ms: Some(30_000),
            topology: Some(topology).filter(|_| member.epoch == Epoch(0)),
            owned: Some(member.owned.clone()),
            offsets: member.offsets(),
            process: Some(member.process.to_string().into()),
            ..Default::default()
        })))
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
            Err(GroupError::CoordinatorNotAvailable) => {}
            Err(GroupError::FencedMemberEpoch | GroupError::UnknownMemberId) => {
                member = Member::new(member.process, member.restored.is_some());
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
                0..5 => drop(
                    world.members.insert(step, Member::new(random.below(3), !random.once_in(4))),
                ),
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
    let mut world = Simulation::new(6000, 1);
    world
        .members
        .extend((0..10_000).map(|id| (id, Member { process: id / 8, ..Member::default() })));
    assert_eq!(world.run_until_stable(), 12_000);
    (0..10_000).step_by(2).for_each(|id| world.leave(id));
    assert_eq!(world.run_until_stable(), 12_000);
    (1..10_000).step_by(2).for_each(|id| world.leave(id));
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
    let changes: [fn(&mut Topology); 7] = [
        |it| it.epoch = -1,
        |it| it.subtopologies[0].source_topics.clear(),
        |it| it.subtopologies[0].repartition_sink_topics.clear(),
        |it| it.subtopologies[1].subtopology_id = "0".into(),
        |it| it.subtopologies[1].repartition_source_topics[0].partitions = i32::MAX,
        |it| {
            it.subtopologies[1].copartition_groups =
                vec![ottla_group::generated::streams_group_topology_value::CopartitionGroup {
                    source_topics: vec![-1],
                    ..Default::default()
                }]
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
