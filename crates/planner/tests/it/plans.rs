//! What every plan guarantees, and how good the plans are.

use std::collections::{BTreeMap, BTreeSet};

use ottla_planner::{BrokerLoad, Cluster, Goal, Move, Necessity, Obstacle, Plan, plan};
use ottla_testkit::Random;
use ottla_types::NodeId;

use crate::model::*;

fn random_goal(cluster: &Cluster, random: &mut Random) -> Goal {
    match random.below(5) {
        0 => Goal::FreeDisks,
        1 => {
            Goal::Resize(cluster.partitions.keys().take(20).cloned().collect(), 1 + random.index(4))
        }
        2 => Goal::Drain((1..10).map(NodeId).filter(|_| random.once_in(4)).collect()),
        _ => Goal::Balance,
    }
}

fn racks(cluster: &Cluster, replicas: &[NodeId]) -> usize {
    BTreeSet::from_iter(
        replicas.iter().map(|id| cluster.brokers.get(id).and_then(|it| it.rack.as_ref())),
    )
    .len()
}

fn loads(cluster: &Cluster, of: fn(&BrokerLoad) -> u64) -> Vec<u64> {
    Plan::default().loads(cluster).values().map(of).collect()
}

fn range(values: &[u64]) -> u64 {
    values.iter().max().unwrap() - values.iter().min().unwrap()
}

/// The least that must leave the brokers for all of them to be within one unit of each other.
fn lower_bound(mut loads: Vec<u64>) -> u64 {
    loads.sort_unstable_by(|a, b| b.cmp(a));
    let (total, count) = (loads.iter().sum::<u64>(), loads.len() as u64);
    (0..)
        .zip(loads)
        .map(|(rank, load)| load.saturating_sub(total / count + u64::from(rank < total % count)))
        .sum()
}

fn balance(cluster: &mut Cluster) -> Plan {
    let plan = plan(cluster, &Goal::Balance);
    execute(cluster, &plan);
    plan
}

fn copies(plan: &Plan) -> u64 {
    plan.moves.iter().flat_map(Move::added).count() as u64
}

#[test]
fn plans_respect_factors_racks_cordons_and_running_reassignments() {
    for_each_seed(|random| {
        let mut cluster = troubled_cluster(random);
        size_disks(&mut cluster, |_, used| used + (GIB << random.below(14)));
        let goal = random_goal(&cluster, random);
        let planned = plan(&cluster, &goal);
        assert_eq!(planned, plan(&cluster, &goal));
        for it in planned.moves.iter().filter(|it| !it.is_running) {
            let partition = &cluster.partitions[&it.partition];
            let old = Vec::from_iter(partition.target());
            let factor = if let Goal::Resize(_, factor) = goal { factor } else { old.len() };
            assert_eq!(
                (it.to.len(), BTreeSet::from_iter(&it.to).len()),
                (factor, factor),
                "{it:?}"
            );
            assert!(partition.leader.is_some());
            for (id, broker) in it.to.iter().map(|id| (id, &cluster.brokers[id])) {
                let may_stay = cluster.keeps_cordoned_replicas || !broker.is_cordoned;
                assert!((may_stay && old.contains(id)) || broker.accepts_replicas(), "{it:?}");
            }
            let keeps_racks = racks(&cluster, &old).min(factor) <= racks(&cluster, &it.to);
            if it.necessity == Necessity::Optional {
                assert!(
                    keeps_racks && !partition.is_moving() && partition.isr.len() == old.len(),
                    "{it:?}"
                );
                assert!(it.added().all(|id| !cluster.brokers[&id].in_maintenance));
            }
            assert!(keeps_racks || planned.fewer_racks.contains(&it.partition), "{it:?}");
        }
        let Goal::Drain(leaving) = goal else { return };
        for (name, partition) in &cluster.partitions {
            let moved = planned.moves.iter().find(|it| it.partition == *name);
            assert!(moved.is_none() || partition.replicas.iter().any(|id| leaving.contains(id)));
            let to = moved.map_or_else(|| partition.target().collect(), |it| it.to.clone());
            assert_eq!(
                to.iter().any(|id| leaving.contains(id)),
                planned.blocked.iter().any(|it| it.0 == *name)
            );
        }
    });
}

#[test]
fn new_replicas_fit_even_if_no_old_one_is_deleted() {
    for_each_seed(|random| {
        let mut cluster = troubled_cluster(random);
        size_disks(&mut cluster, |_, used| used + (GIB << random.below(10)));
        let mut written = BTreeMap::<_, u64>::new();
        for it in plan(&cluster, &random_goal(&cluster, random)).moves {
            for id in it
                .added()
                .filter(|id| !cluster.partitions[&it.partition].adding.contains(id))
                .chain(it.relocated())
            {
                let placement = it.placements.iter().find(|placement| placement.broker == id);
                let index: usize = placement.map_or(0, |placement| placement.path.parse().unwrap());
                let (disk, total) =
                    (&cluster.brokers[&id].disks[index], written.entry((id, index)).or_default());
                *total += it.bytes;
                assert!(*total < disk.free_bytes && !disk.is_cordoned, "{it:?} on {disk:?}");
            }
        }
    });
}

#[test]
fn second_plan_is_empty() {
    for_each_seed(|random| {
        let mut cluster = troubled_cluster(random);
        cluster.partitions.values_mut().for_each(complete);
        let goal = random_goal(&cluster, random);
        let first = plan(&cluster, &goal);
        let mut started = cluster.clone();
        first
            .moves
            .iter()
            .for_each(|it| reassign(started.partitions.get_mut(&it.partition).unwrap(), &it.to));
        assert!(
            goal == Goal::Balance || plan(&started, &goal).moves.iter().all(|it| it.is_running)
        );
        execute(&mut cluster, &first);
        assert_eq!(plan(&cluster, &goal).moves, []);
    });
}

#[test]
fn equal_sizes_are_balanced_with_the_fewest_possible_moves() {
    for_each_seed(|random| {
        let mut cluster = random_cluster(random, 1, 1, |_| GIB);
        let bound = lower_bound(loads(&cluster, |it| it.replicas));
        assert_eq!(copies(&balance(&mut cluster)), bound);
        assert!(range(&loads(&cluster, |it| it.replicas)) <= 1);
        assert!(cluster.partitions.values().all(|it| it.leader == Some(it.replicas[0])));
    });
}

#[test]
fn doubled_cluster_is_even_in_everything_and_copies_little_more_than_it_must() {
    for_each_seed(|random| {
        let (old, racks) = (*random.choose(&[3, 6]), *random.choose(&[1, 3]));
        let mut cluster = brokers(2 * old, racks, 1);
        let all = Vec::from_iter(cluster.brokers.keys().copied());
        for index in 0..old * 60 {
            let replicas = (0..3).map(|replica| all[(index + replica) % old]).collect();
            add(&mut cluster, name(index / (old * 12), index), replicas, skewed_size(random));
        }
        let bounds =
            [loads(&cluster, |it| it.replicas), loads(&cluster, |it| it.bytes)].map(lower_bound);
        let plan = balance(&mut cluster);
        let copied: u64 = plan.moves.iter().map(Move::copied_bytes).sum();
        assert!(copies(&plan) <= bounds[0] * 21 / 20, "{} for {bounds:?}", copies(&plan));
        assert!(copied <= bounds[1] * 23 / 20, "{copied} for {bounds:?}");
        assert_eq!(
            [range(&loads(&cluster, |it| it.replicas)), range(&loads(&cluster, |it| it.leaders))],
            [0, 0]
        );
        let bytes = loads(&cluster, |it| it.bytes);
        assert!(range(&bytes) <= bytes.iter().max().unwrap() / 10, "{bytes:?}");
        // An even share of a topic is 18 replicas.
        assert!(
            topic_counts(&cluster).iter().flatten().all(|count| (13..=23).contains(count)),
            "{:?}",
            topic_counts(&cluster)
        );
    });
}

fn topic_counts(cluster: &Cluster) -> Vec<Vec<u64>> {
    let mut topics = BTreeMap::new();
    for (name, partition) in &cluster.partitions {
        let counts = topics.entry(&name.topic).or_insert_with(|| vec![0; cluster.brokers.len()]);
        partition.replicas.iter().for_each(|id| counts[id.0 as usize - 1] += 1);
    }
    topics.into_values().collect()
}

#[test]
fn no_topic_becomes_less_spread() {
    for_each_seed(|random| {
        let mut cluster = random_cluster(random, 1, 1, skewed_size);
        let before = topic_counts(&cluster);
        balance(&mut cluster);
        for (old, new) in before.iter().zip(topic_counts(&cluster)) {
            assert!(range(&new) <= range(old), "{old:?} became {new:?}");
        }
    });
}

#[test]
fn balancing_spreads_replicas_over_racks_and_disks() {
    for_each_seed(|random| {
        let mut cluster = random_cluster(random, 3, 2, |random| random.below(GIB));
        balance(&mut cluster);
        assert!(
            cluster
                .partitions
                .values()
                .all(|it| racks(&cluster, &it.replicas) == it.replicas.len())
        );
        for id in cluster.brokers.keys() {
            let logs = |disk| {
                cluster
                    .partitions
                    .values()
                    .flat_map(|it| &it.logs)
                    .filter(move |it| it.broker == *id && it.disk == disk)
            };
            assert!(logs(0).count().abs_diff(logs(1).count()) <= 1);
            let bytes = [0, 1].map(|disk| logs(disk).map(|it| it.bytes).sum::<u64>());
            // With few replicas, keeping the leaders spread can rule out the last useful swap.
            assert!(range(&bytes) <= (2 * GIB).max(bytes[0].max(bytes[1]) / 10), "{bytes:?}");
        }
    });
}

#[test]
fn large_replicas_are_swapped_for_small_ones_only_if_that_helps() {
    for (sizes, expected) in [
        ([90, 90, 90, 90, 1, 1, 1, 1], 4),
        ([9000, 2, 2, 2, 1, 1, 1, 1], 0),
        ([21, 21, 21, 21, 20, 20, 20, 19], 0),
    ] {
        let mut cluster = brokers(2, 1, 1);
        for (index, size) in sizes.into_iter().enumerate() {
            add(&mut cluster, name(0, index), ids(&[1 + u32::from(3 < index)]), size * GIB);
        }
        assert_eq!(copies(&balance(&mut cluster)), expected, "{sizes:?}");
    }
}

#[test]
fn huge_replica_stays_if_moving_small_ones_is_as_good() {
    for (count, huge) in [(2, 0), (2, 1), (4, 0), (4, 3), (20, 0)] {
        let mut cluster = brokers(2, 1, 1);
        for index in 0..count {
            add(
                &mut cluster,
                name(0, index),
                ids(&[1]),
                if index == huge { 1000 * GIB } else { GIB },
            );
        }
        let copied: u64 = balance(&mut cluster).moves.iter().map(Move::copied_bytes).sum();
        assert_eq!(copied / GIB, count as u64 / 2, "{count} partitions");
    }
}

#[test]
fn filling_a_new_broker_leaves_the_old_disks_even() {
    for count in (4..60).step_by(4) {
        let mut cluster = brokers(2, 1, 2);
        for index in 0..count {
            add(&mut cluster, name(0, index), ids(&[1]), GIB);
            cluster.partitions.get_mut(&name(0, index)).unwrap().logs[0].disk = index % 2;
        }
        assert_eq!(balance(&mut cluster).moves.iter().flat_map(Move::relocated).count(), 0);
    }
}

#[test]
fn leaders_are_balanced_along_a_chain_without_copying() {
    let mut cluster = example(4, &[&[1, 2], &[1, 4], &[2, 3], &[4, 3]]);
    assert_eq!(copies(&balance(&mut cluster)), 0);
    assert_eq!(loads(&cluster, |it| it.leaders), [1; 4]);
}

#[test]
fn repeated_balancing_of_small_disks_comes_to_rest() {
    for_each_seed(|random| {
        let mut cluster = random_cluster(random, 1, 1, skewed_size);
        let totals = Vec::from_iter(
            loads(&cluster, |it| it.bytes).iter().map(|used| used + (GIB << random.below(10))),
        );
        assert!((0..50).any(|_| {
            size_disks(&mut cluster, |id, _| totals[id as usize - 1]);
            balance(&mut cluster).moves.is_empty()
        }));
    });
}

#[test]
fn impossible_drain_names_its_obstacle() {
    let obstacle = |cluster: &Cluster| plan(cluster, &Goal::Drain(ids(&[1]))).blocked[0].1;
    assert_eq!(obstacle(&example(2, &[&[1, 2]])), Obstacle::TooFewBrokers);
    let mut cluster = example(2, &[&[1]]);
    size_disks(&mut cluster, |_, _| GIB);
    assert_eq!(obstacle(&cluster), Obstacle::NoSpace);
    set_up(&mut cluster, 1, false);
    assert_eq!(obstacle(&cluster), Obstacle::NoLeader);
}

#[test]
fn drain_stays_in_the_rack_and_shrinking_drops_lagging_replicas() {
    let mut cluster = brokers(6, 3, 1);
    add(&mut cluster, name(0, 0), ids(&[1, 2, 3]), GIB);
    assert_eq!(plan(&cluster, &Goal::Drain(ids(&[3]))).moves[0].to, ids::<Vec<_>>(&[1, 2, 6]));
    set_up(&mut cluster, 1, false);
    assert_eq!(
        plan(&cluster, &Goal::Resize([name(0, 0)].into(), 2)).moves[0].to,
        ids::<Vec<_>>(&[2, 3])
    );
}

#[test]
fn cordoned_broker_keeps_its_replicas_if_the_controller_allows_it() {
    let mut cluster = example(4, &[&[1, 3, 4]]);
    broker(&mut cluster, 4).is_cordoned = true;
    let drain = Goal::Drain(ids(&[3]));
    assert_eq!(plan(&cluster, &drain).blocked[0].1, Obstacle::TooFewBrokers);
    cluster.keeps_cordoned_replicas = true;
    assert_eq!(plan(&cluster, &drain).moves[0].to, ids::<Vec<_>>(&[1, 2, 4]));
}

#[test]
fn full_disk_is_freed_even_if_it_is_cordoned_or_its_replicas_lag() {
    for (is_cordoned, is_lagging) in [(true, false), (false, true), (true, true)] {
        for goal in [Goal::FreeDisks, Goal::Balance] {
            let mut cluster = example(3, &[&[1_u32, 2][..]; 10]);
            size_disks(&mut cluster, |id, used| if id == 2 { used } else { 100 * GIB });
            cluster.keeps_cordoned_replicas = true;
            broker(&mut cluster, 2).is_cordoned = is_cordoned;
            cluster
                .partitions
                .values_mut()
                .filter(|_| is_lagging)
                .for_each(|it| it.isr = ids(&[1]));
            let planned = plan(&cluster, &goal);
            execute(&mut cluster, &planned);
            let replicas = loads(&cluster, |it| it.replicas);
            assert!(replicas[1] <= 8, "{goal:?}, {is_cordoned}, {is_lagging}: {replicas:?}");
            assert_eq!(planned.skipped, if is_lagging { 8 } else { 0 });
        }
    }
}
