//! Examples and seeded property tests of replica placement.

use std::collections::BTreeSet;

use ottla_client::TopicPartition;
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_types::{NodeId, PartitionIndex};

use super::BrokerState::{Available, Cordoned, Down};
use super::{Assignment, Broker, Brokers, PlacementPlanner, plan_drain};

/// Brokers 1, 2, ..., written as their racks: `-` is no rack, and `!` after it marks a cordoned broker.
fn brokers(text: &str) -> Brokers {
    let broker = |word: &str| Broker {
        rack: Some(word.trim_end_matches('!').to_owned()).filter(|rack| rack != "-"),
        state: if word.ends_with('!') { Cordoned } else { Available },
    };
    (1..).map(NodeId).zip(text.split(' ').map(broker)).collect()
}

fn ids(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn moving(original: &[u32], target: &[u32]) -> Assignment {
    let partition = TopicPartition::new("t", PartitionIndex(0));
    Assignment { partition, original: ids(original), target: ids(target) }
}

fn stable(replicas: &[u32]) -> Assignment {
    moving(replicas, replicas)
}

/// The targets of a drain, as `1,2 1,3`, with `*` after a reassignment that is already running.
fn drain(racks: &str, assignments: &[Assignment], leaving: &[u32]) -> String {
    let leaving: BTreeSet<NodeId> = ids(leaving).into_iter().collect();
    let Ok(plan) = plan_drain(&brokers(racks), assignments, &leaving) else {
        return "too few brokers".to_owned();
    };
    let mut targets = Vec::new();
    for entry in plan {
        let to: Vec<String> = entry.to.iter().map(ToString::to_string).collect();
        targets.push(format!("{}{}", to.join(","), if entry.is_running { "*" } else { "" }));
    }
    targets.join(" ")
}

#[test]
fn drain_prefers_unused_rack_then_fewest_replicas() {
    let assignments = [stable(&[1, 2]), stable(&[2, 1]), stable(&[2, 1]), stable(&[5])];
    assert_eq!(drain("a b b c c", &assignments, &[1]), "4,2 2,4 2,5");
    assert_eq!(drain("- - - - -", &assignments, &[1]), "3,2 2,4 2,3");
}

#[test]
fn drain_plans_from_the_target_of_a_running_reassignment() {
    let assignments = [moving(&[1, 2, 3], &[1, 2, 4])];
    assert_eq!(drain("- - - - -", &assignments, &[3]), "1,2,4*");
    assert_eq!(drain("- - - - -", &assignments, &[4]), "1,2,5");
    assert_eq!(drain("- - - - -", &assignments, &[5]), "");
}

#[test]
fn drain_leaves_cordoned_brokers_out_of_new_targets() {
    assert_eq!(drain("- - -! -", &[stable(&[1, 2]), stable(&[1, 3])], &[2]), "1,4");
    assert_eq!(drain("- - -! -", &[stable(&[2, 3])], &[2]), "1,4");
    assert_eq!(drain("- - -! -", &[stable(&[1, 2, 3])], &[2]), "too few brokers");
}

#[test]
fn resize_removes_down_brokers_first_then_shared_racks() {
    let brokers = brokers("a a b c");
    let resize = |replicas: &[u32], factor: usize| {
        PlacementPlanner::new(&brokers, &[stable(&[3])]).resize(&stable(replicas), factor)
    };
    assert_eq!(resize(&[1, 2, 9], 2), Some(ids(&[1, 2])), "9 is down");
    assert_eq!(resize(&[1, 2, 3], 2), Some(ids(&[1, 3])));
    assert_eq!(resize(&[1, 3, 4], 2), Some(ids(&[1, 4])), "3 has more replicas");
    assert_eq!(resize(&[1], 2), Some(ids(&[1, 4])));
    assert_eq!(resize(&[1], 5), None);
}

/// Runs `check` on random clusters with racks, brokers in all states, and running reassignments.
fn with_random_clusters(check: impl Fn(&mut Random, &Brokers, &[Assignment])) {
    let seed = seed(35);
    let command = format!("OTTLA_SEED={seed} cargo test -p ottla-cli --lib placement");
    let _replay = ReplayHint::new(command);
    let mut random = Random::new(seed);
    for _ in 0..case_count(2_000) {
        let mut all: Vec<NodeId> = (1..).map(NodeId).take(3 + random.index(7)).collect();
        let racks = 1 + random.below(4);
        let mut brokers = Brokers::new();
        for id in &all {
            let rack = Some(random.below(racks).to_string());
            let states = [Available, Available, Available, Available, Down, Cordoned];
            brokers.insert(*id, Broker { rack, state: *random.choose(&states) });
        }
        let mut assignments = Vec::new();
        for index in (0..).map(PartitionIndex).take(random.index(12)) {
            random.shuffle(&mut all);
            let original = all[..=random.index(3)].to_vec();
            random.shuffle(&mut all);
            let other = all[..=random.index(3)].to_vec();
            let target = if random.once_in(4) { other } else { original.clone() };
            let partition = TopicPartition::new("t", index);
            assignments.push(Assignment { partition, original, target });
        }
        check(&mut random, &brokers, &assignments);
    }
}

/// The old replicas that may stay, and the brokers that may be added.
fn eligible(
    brokers: &Brokers,
    old: &[NodeId],
    leaving: &BTreeSet<NodeId>,
) -> (Vec<NodeId>, Vec<NodeId>) {
    let is_eligible = |id: &NodeId| match brokers[id].state {
        Available => !leaving.contains(id),
        Down => !leaving.contains(id) && old.contains(id),
        Cordoned => false,
    };
    brokers.keys().copied().filter(is_eligible).partition(|id| old.contains(id))
}

/// Checks that `to` has only eligible brokers, moves as few replicas as possible, and adds as many racks as it can.
fn check_target(brokers: &Brokers, old: &[NodeId], leaving: &BTreeSet<NodeId>, to: &[NodeId]) {
    let (staying, free) = eligible(brokers, old, leaving);
    assert_eq!(to.iter().collect::<BTreeSet<_>>().len(), to.len(), "duplicate in {to:?}");
    assert!(to.iter().all(|id| staying.contains(id) || free.contains(id)), "{old:?} to {to:?}");
    let added = to.iter().filter(|id| !old.contains(id)).count();
    assert_eq!(added, to.len().saturating_sub(staying.len()), "{old:?} to {to:?}");
    let racks =
        |ids: &[NodeId]| ids.iter().map(|id| &brokers[id].rack).collect::<BTreeSet<_>>().len();
    if staying.len() <= to.len() {
        let reachable = racks(&[staying.as_slice(), free.as_slice()].concat());
        assert_eq!(racks(to), reachable.min(racks(&staying) + added), "{old:?} to {to:?}");
    } else if staying.iter().all(|id| brokers[id].state == Available) {
        assert_eq!(racks(to), racks(&staying).min(to.len()), "{old:?} to {to:?}");
    }
}

#[test]
fn random_drain_keeps_replication_factor_and_is_idempotent() {
    with_random_clusters(|random, brokers, assignments| {
        let leaving: BTreeSet<NodeId> =
            brokers.keys().copied().filter(|_| random.once_in(4)).collect();
        let is_affected = |ids: &[NodeId]| ids.iter().any(|id| leaving.contains(id));
        let plan = match plan_drain(brokers, assignments, &leaving) {
            Ok(plan) => plan,
            Err(stuck) => {
                let (staying, free) = eligible(brokers, &stuck.target, &leaving);
                assert!(is_affected(&stuck.target), "{stuck:?}");
                assert!(staying.len() + free.len() < stuck.target.len(), "{stuck:?}");
                return;
            }
        };
        let mut started = assignments.to_vec();
        for assignment in &mut started {
            let Some(entry) = plan.iter().find(|entry| entry.partition == assignment.partition)
            else {
                assert!(!is_affected(&assignment.original), "{assignment:?}");
                assert!(!is_affected(&assignment.target), "{assignment:?}");
                continue;
            };
            assert_eq!(entry.to.len(), assignment.target.len(), "{entry:?}");
            assert_eq!(entry.is_running, !is_affected(&assignment.target), "{entry:?}");
            if !entry.is_running {
                check_target(brokers, &assignment.target, &leaving, &entry.to);
            }
            assignment.target.clone_from(&entry.to);
        }
        let again = plan_drain(brokers, &started, &leaving).unwrap();
        assert!(again.iter().all(|entry| entry.is_running), "{again:?}");
    });
}

#[test]
fn random_resize_reaches_the_factor_with_fewest_moves() {
    with_random_clusters(|random, brokers, assignments| {
        let mut planner = PlacementPlanner::new(brokers, assignments);
        let (factor, leaving) = (1 + random.index(4), BTreeSet::new());
        for assignment in assignments {
            let old = &assignment.target;
            match planner.resize(assignment, factor) {
                Some(to) if old.len() == factor => assert_eq!(&to, old),
                Some(to) => {
                    assert_eq!(to.len(), factor);
                    assert!(to[0] == old[0] || brokers[&old[0]].state == Cordoned);
                    check_target(brokers, old, &leaving, &to);
                }
                None => {
                    let (staying, free) = eligible(brokers, old, &leaving);
                    assert!(staying.len() + free.len() < factor, "{assignment:?}");
                }
            }
        }
    });
}
