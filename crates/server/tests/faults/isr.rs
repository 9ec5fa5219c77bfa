//! Under-replicated partitions: which records are acknowledged, and which replica may become leader afterwards.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, JsonClient, run_ottla_at, wait_until};
use serde_json::json;

use crate::workload::{Workload, WorkloadSpec};
use crate::{
    TOPIC, count_records, create_topic, ensure_no_anomalies, ensure_replicas_equal,
    first_partition_leader,
};

/// How long to wait for the controller to notice a change.
const TIMEOUT: Duration = Duration::from_secs(60);

const LOAD: WorkloadSpec =
    WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions: 1 };

/// Three brokers, and a dedicated controller that the faults do not affect.
fn start_three_brokers() -> Result<Cluster> {
    crate::start_with_dedicated_controllers(3, 1)
}

fn wait_isr(cluster: &Cluster, via_node: u64, isr: &[u64]) -> Result<()> {
    wait_until("the ISR to shrink", TIMEOUT, || {
        let described = cluster.partitions_via(cluster.bootstrap_of(via_node), TOPIC);
        described.is_ok_and(|partitions| partitions[0].isr == isr)
    })
}

/// J01: a leader that is the only in-sync replica acknowledges no records. After it is killed, no replica with missing
/// records becomes leader.
#[test]
fn leader_below_min_isr_acknowledges_nothing() -> Result<()> {
    simulated!();

    let cluster = start_three_brokers()?;
    create_topic(&cluster, 1, 3)?;
    let workload = Workload::start(&cluster, TOPIC, LOAD)?;
    workload.wait_progress(60)?;
    let leader_id = first_partition_leader(&cluster)?;
    // The leader can still reach the controller and its clients.
    for other in (1..=3).filter(|node| *node != leader_id) {
        cluster.inject_fault(&format!("cut/{leader_id}/{other}"))?;
    }
    wait_isr(&cluster, leader_id, &[leader_id])?;
    let before = workload.acked_count();
    let produce = ["--timeout", "3", "produce", TOPIC, "--acks", "all"];
    ensure!(
        cluster.run_ottla(&produce, "0\n").is_err(),
        "a write was acknowledged with one in-sync replica"
    );
    ensure!(workload.acked_count() == before, "a write was acknowledged with one in-sync replica");
    cluster.kill9(leader_id)?;
    cluster.inject_fault("heal")?;
    cluster.start_node(leader_id)?;
    workload.wait_progress(60)?;
    cluster.wait_in_sync(TOPIC)?;
    // Allow a phantom record: the `ottla produce` above sent one that is not in the workload's history.
    ensure_no_anomalies(&workload.finish()?, &[ottla_history::Anomaly::Phantom])?;
    cluster.stop()
}

/// J02: the replicas stop one after the other and restart in the same order. The replica that stopped first is missing
/// records and must not become leader.
#[test]
fn election_waits_for_the_last_in_sync_replica() -> Result<()> {
    simulated!();

    let cluster = start_three_brokers()?;
    create_topic(&cluster, 1, 3)?;
    let workload = Workload::start(&cluster, TOPIC, LOAD)?;
    workload.wait_progress(60)?;
    let last = first_partition_leader(&cluster)?;
    let (first, second) = (last % 3 + 1, (last + 1) % 3 + 1);
    cluster.kill9(first)?;
    wait_until("the first replica to leave the ISR", TIMEOUT, || {
        cluster.partitions(TOPIC).is_ok_and(|partitions| partitions[0].isr.len() == 2)
    })?;
    workload.wait_progress(60)?;
    cluster.kill9(second)?;
    wait_isr(&cluster, last, &[last])?;
    cluster.kill9(last)?;
    for node in [first, second, last] {
        cluster.start_node(node)?;
        wait_until("the node to be ready", TIMEOUT, || cluster.is_ready(node))?;
    }
    workload.wait_progress(60)?;
    cluster.wait_in_sync(TOPIC)?;
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}

/// J24: after an unclean election a follower has more records than its leader. It truncates its log and continues.
#[test]
fn follower_ahead_of_leader_truncates() -> Result<()> {
    simulated!();

    let cluster = start_three_brokers()?;
    create_topic(&cluster, 1, 3)?;
    let lower_min_isr = ["config", "alter", "topic", TOPIC, "--set", "min.insync.replicas=1"];
    cluster.run_ottla(&lower_min_isr, "")?;
    let lines = |count: u32| (0..count).map(|at| format!("{at}\n")).collect::<String>();
    cluster.run_ottla(&["produce", TOPIC], &lines(10))?;
    let leader_id = first_partition_leader(&cluster)?;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader_id).collect();
    others.iter().try_for_each(|node| cluster.kill9(*node))?;
    wait_isr(&cluster, leader_id, &[leader_id])?;
    for _ in 0..5 {
        run_ottla_at(cluster.bootstrap_of(leader_id), &["produce", TOPIC], &lines(100))?;
    }
    cluster.kill9(leader_id)?;
    others.iter().try_for_each(|node| cluster.start_node(*node))?;
    let elected = wait_until("an out-of-sync replica to become leader", TIMEOUT, || {
        let elect = ["partition", "elect", TOPIC, "--unclean", "--yes"];
        let _ = cluster.run_ottla(&elect, "");
        cluster
            .partitions(TOPIC)
            .is_ok_and(|it| it[0].leader.is_some_and(|current| current != leader_id))
    });
    elected.context("an unclean election")?;
    cluster.run_ottla(&["produce", TOPIC], &lines(20))?;
    cluster.start_node(leader_id)?;
    cluster.wait_ready()?;
    cluster.wait_in_sync(TOPIC)?;
    let read = count_records(&cluster)?;
    ensure!(read == 30, "read {read} records, expected the 10 + 20 that the current leader has");
    ensure_replicas_equal(cluster)
}

/// A follower that has registered again may have lost records, so its earlier requests acknowledge nothing (KIP-903).
#[test]
fn fetch_with_a_stale_broker_epoch_is_rejected() -> Result<()> {
    simulated!();

    let cluster = crate::start_with_dedicated_controllers(2, 1)?;
    create_topic(&cluster, 1, 2)?;
    // After this write, the leader has opened the partition.
    cluster.run_ottla(&["produce", TOPIC], "record\n")?;
    let leader = first_partition_leader(&cluster)?;
    let mut client = JsonClient::connect(cluster.bootstrap_of(leader))?;
    let metadata = client.call(("Metadata", 12), &json!({"topics": [{"name": TOPIC}]}))?;
    let topic = json!({"topicId": metadata["topics"][0]["topicId"], "partitions": [{}]});
    let mut fetch = |epoch: i64| {
        let replica = json!({"replicaId": 3 - leader, "replicaEpoch": epoch});
        client.call(("Fetch", 15), &json!({"replicaState": replica, "topics": [topic]}))
    };
    let error = fetch(0).err().context("the fetch succeeded")?.to_string();
    ensure!(error.contains(r#""errorCode":6"#), "{error}");
    // The leader's metadata may lag behind a registration.
    fetch(1 << 40)?;
    cluster.stop()
}

/// J15: partitions are reassigned while brokers are killed.
#[test]
fn reassignment_survives_broker_kills() -> Result<()> {
    simulated!();

    let cluster = crate::start_cluster(4, &[])?;
    create_topic(&cluster, 2, 3)?;
    let load = WorkloadSpec { partitions: 2, ..LOAD };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for (brokers, victim) in [("2,3,4", 1), ("1,2,4", 4), ("1,3,4", 2)] {
        workload.wait_progress(60)?;
        cluster.run_ottla(&["partition", "move", TOPIC, "--to", brokers, "--no-wait"], "")?;
        cluster.kill9(victim)?;
        workload.wait_progress(60)?;
        cluster.start_node(victim)?;
        cluster.wait_ready()?;
        let target: Vec<u64> = brokers.split(',').filter_map(|id| id.parse().ok()).collect();
        wait_until("the reassignment to complete", TIMEOUT, || {
            let is_target = |mut ids: Vec<u64>| {
                ids.sort_unstable();
                ids == target
            };
            let partitions = cluster.partitions(TOPIC).unwrap_or_default();
            partitions.len() == 2 && partitions.into_iter().all(|it| is_target(it.isr))
        })?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}
