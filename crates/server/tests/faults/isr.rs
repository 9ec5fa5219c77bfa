//! Under-replicated partitions: which records are acknowledged, and which replica may become leader afterwards.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, ottla_at, wait_until};

use crate::workload::{Load, Workload};
use crate::{TOPIC, create, is_clean, leader, records_of, replicas_are_equal};

/// How long to wait for the controller to notice a change.
const LIMIT: Duration = Duration::from_secs(60);

const LOAD: Load = Load { producers: 2, of_leader: 0, consumers: 1, partitions: 1 };

/// Three brokers, and a dedicated controller that the faults do not affect.
fn apart() -> Result<Cluster> {
    crate::cluster_apart(3, 1)
}

fn wait_isr(cluster: &Cluster, asked: u64, isr: &[u64]) -> Result<()> {
    wait_until("the ISR to shrink", LIMIT, || {
        let seen = cluster.partitions_at(cluster.bootstrap_of(asked), TOPIC);
        seen.is_ok_and(|partitions| partitions[0].isr == isr)
    })
}

/// J01: a leader that is the only in-sync replica acknowledges no records. After it is killed, no replica with missing
/// records becomes leader.
#[test]
fn a_leader_alone_promises_nothing() -> Result<()> {
    let cluster = apart()?;
    create(&cluster, 1, 3)?;
    let workload = Workload::start(&cluster, TOPIC, LOAD)?;
    workload.wait_progress(60)?;
    let led = leader(&cluster)?;
    // The leader can still reach the controller and its clients.
    for other in (1..=3).filter(|node| *node != led) {
        cluster.order(&format!("cut/{led}/{other}"))?;
    }
    wait_isr(&cluster, led, &[led])?;
    let before = workload.acked();
    let alone = ["--timeout", "3", "produce", TOPIC, "--acks", "all"];
    ensure!(
        cluster.ottla(&alone, "0\n").is_err(),
        "a write was acknowledged with one in-sync replica"
    );
    ensure!(workload.acked() == before, "a write was acknowledged with one in-sync replica");
    cluster.kill9(led)?;
    cluster.order("heal")?;
    cluster.start_node(led)?;
    workload.wait_progress(60)?;
    cluster.wait_in_sync(TOPIC)?;
    // The test itself has sent one record, which is not in the history.
    is_clean(&workload.finish()?, &[ottla_history::Anomaly::Phantom])?;
    cluster.stop()
}

/// J02: the replicas stop one after the other and restart in the same order. The replica that stopped first is missing
/// records and must not become leader.
#[test]
fn the_last_replica_standing_is_waited_for() -> Result<()> {
    let cluster = apart()?;
    create(&cluster, 1, 3)?;
    let workload = Workload::start(&cluster, TOPIC, LOAD)?;
    workload.wait_progress(60)?;
    let last = leader(&cluster)?;
    let (first, second) = (last % 3 + 1, (last + 1) % 3 + 1);
    cluster.kill9(first)?;
    wait_until("the first replica to leave the ISR", LIMIT, || {
        cluster.partitions(TOPIC).is_ok_and(|partitions| partitions[0].isr.len() == 2)
    })?;
    workload.wait_progress(60)?;
    cluster.kill9(second)?;
    wait_isr(&cluster, last, &[last])?;
    cluster.kill9(last)?;
    for node in [first, second, last] {
        cluster.start_node(node)?;
        wait_until("the node to be ready", LIMIT, || cluster.is_ready(node))?;
    }
    workload.wait_progress(60)?;
    cluster.wait_in_sync(TOPIC)?;
    is_clean(&workload.finish()?, &[])?;
    cluster.stop()
}

/// J24: after an unclean election a follower has more records than its leader. It truncates its log and continues.
#[test]
fn a_follower_ahead_of_its_leader_goes_back() -> Result<()> {
    let cluster = apart()?;
    create(&cluster, 1, 3)?;
    let fewer = ["config", "alter", "topic", TOPIC, "--set", "min.insync.replicas=1"];
    cluster.ottla(&fewer, "")?;
    let lines = |count: u32| (0..count).map(|at| format!("{at}\n")).collect::<String>();
    cluster.ottla(&["produce", TOPIC], &lines(10))?;
    let led = leader(&cluster)?;
    let others: Vec<u64> = (1..=3).filter(|node| *node != led).collect();
    others.iter().try_for_each(|node| cluster.kill9(*node))?;
    wait_isr(&cluster, led, &[led])?;
    for _ in 0..5 {
        ottla_at(cluster.bootstrap_of(led), &["produce", TOPIC], &lines(100))?;
    }
    cluster.kill9(led)?;
    others.iter().try_for_each(|node| cluster.start_node(*node))?;
    let elected = wait_until("an out-of-sync replica to become leader", LIMIT, || {
        let elect = ["partition", "elect", TOPIC, "--unclean", "--yes"];
        let _ = cluster.ottla(&elect, "");
        cluster.partitions(TOPIC).is_ok_and(|it| it[0].leader.is_some_and(|now| now != led))
    });
    elected.context("an unclean election")?;
    cluster.ottla(&["produce", TOPIC], &lines(20))?;
    cluster.start_node(led)?;
    cluster.wait_ready()?;
    cluster.wait_in_sync(TOPIC)?;
    let read = records_of(&cluster)?;
    ensure!(read == 30, "read {read} records, expected the 10 + 20 that the current leader has");
    replicas_are_equal(cluster)
}

/// J15: partitions are reassigned while brokers are killed.
#[test]
fn replicas_move_while_brokers_die() -> Result<()> {
    let cluster = crate::cluster(4, &[])?;
    create(&cluster, 2, 3)?;
    let load = Load { partitions: 2, ..LOAD };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for (brokers, victim) in [("2,3,4", 1), ("1,2,4", 4), ("1,3,4", 2)] {
        workload.wait_progress(60)?;
        cluster.ottla(&["partition", "move", TOPIC, "--to", brokers, "--no-wait"], "")?;
        cluster.kill9(victim)?;
        workload.wait_progress(60)?;
        cluster.start_node(victim)?;
        cluster.wait_ready()?;
        let wanted: Vec<u64> = brokers.split(',').filter_map(|id| id.parse().ok()).collect();
        wait_until("the reassignment to complete", LIMIT, || {
            let there = |mut ids: Vec<u64>| {
                ids.sort_unstable();
                ids == wanted
            };
            let partitions = cluster.partitions(TOPIC).unwrap_or_default();
            partitions.len() == 2 && partitions.into_iter().all(|it| there(it.isr))
        })?;
    }
    is_clean(&workload.finish()?, &[])?;
    cluster.stop()
}
