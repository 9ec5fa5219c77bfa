//! Third-party clients while their partition leaders are killed: no record is lost, duplicated or reordered.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Cluster, peer_path, report_skip, wait_until};
use serde_json::{Value, json};

const TOPIC: &str = "kept";
const PARTITIONS: u64 = 3;

/// The number of leaders to kill, one after the other.
const KILLS: u32 = 2;

/// How many more records the group must consume for the clients to count as making progress.
const PROGRESS_RECORDS: u64 = 200;

/// The timeout for the clients to resume, allowing for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

fn start_cluster() -> Result<Cluster> {
    let overrides = [
        "min.insync.replicas=2",
        "offsets.topic.num.partitions=3",
        "broker.session.timeout.ms=3000",
        "broker.heartbeat.interval.ms=500",
    ];
    let cluster = Cluster::start(3, &overrides)?;
    cluster.create_topic(TOPIC, PARTITIONS.try_into()?, 3)?;
    Ok(cluster)
}

fn wait_for_progress(driver: &mut Driver) -> Result<()> {
    let goal = driver.consumed_count("g")? + PROGRESS_RECORDS;
    wait_until("more records", TIMEOUT, || {
        driver.consumed_count("g").is_ok_and(|count| goal <= count)
    })
}

/// Kills leaders while a producer writes and a group member consumes. Returns the producer's final report.
fn kill_leaders(cluster: &Cluster, driver: &mut Driver) -> Result<Value> {
    for _ in 0..KILLS {
        wait_for_progress(driver)?;
        let leader =
            cluster.wait_in_sync(TOPIC)?[0].leader.context("the partition has no leader")?;
        cluster.kill9(leader)?;
        cluster.wait_for_new_leader(leader % 3 + 1, TOPIC, leader)?;
        wait_for_progress(driver)?;
        cluster.start_node(leader)?;
        cluster.wait_ready()?;
    }
    wait_for_progress(driver)?;
    let load = driver.call(&json!({"do": "load.stop", "load": "l"}))?;
    let sent = load["acknowledged"].as_u64().with_context(|| load.to_string())?;
    wait_until("all records to be consumed", TIMEOUT, || {
        driver.consumed_count("g").is_ok_and(|count| sent <= count)
    })?;
    ensure!(
        driver.consumed_count("g")? == sent,
        "consumed {} records, but the producer reported {load}",
        driver.consumed_count("g")?
    );
    Ok(load)
}

#[test]
fn kafka_clients_survive_leader_failover() -> Result<()> {
    ensure_java!();
    let cluster = start_cluster()?;
    let mut driver = Driver::start(cluster.bootstrap())?;
    let member = json!({"do": "member.start", "member": "m", "group": "g", "topics": [TOPIC]});
    driver.call(&member)?;
    // Idempotent by default, with the default timeouts.
    let config = json!({"acks": "all", "linger.ms": "2"});
    driver.call(&json!({
        "do": "load.start", "load": "l", "topic": TOPIC, "partitions": PARTITIONS, "per_second": 500,
        "config": config,
    }))?;
    let load = kill_leaders(&cluster, &mut driver)?;
    ensure!(load["failures"] == json!({}), "{load}");
    let report = driver.call(&json!({"do": "load.verify", "load": "l"}))?;
    for anomaly in ["lost", "duplicated", "reordered", "misplaced"] {
        ensure!(report[anomaly] == json!(0), "{anomaly} records: {report}");
    }
    ensure!(report["found"] == load["acknowledged"], "{report} after {load}");
    cluster.stop()
}

#[test]
fn librdkafka_survives_leader_failover() -> Result<()> {
    let fetched = peer_path("python/fetched.lock");
    if !fetched.exists() {
        let reason =
            format!("{} does not exist; download it with cargo xtask peers", fetched.display());
        report_skip("confluent-kafka", "python", &reason);
        return Ok(());
    }
    let cluster = start_cluster()?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python/driver.py");
    let mut command = Command::new(peer_path("python/bin/python"));
    command.arg(script).args(["confluent-kafka", cluster.bootstrap()]);
    let mut driver = Driver::spawn(&mut command)?;
    driver.call(&json!({
        "do": "member.start", "member": "m", "group": "g", "topic": TOPIC, "protocol": "classic",
    }))?;
    driver.call(&json!({"do": "load.start", "load": "l", "topic": TOPIC}))?;
    let load = kill_leaders(&cluster, &mut driver)?;
    ensure!(load["failed"] == json!([]), "{load}");
    let partitions: Vec<u64> = (0..PARTITIONS).collect();
    let sent = load["acknowledged"].as_u64().unwrap_or_default();
    let all = cluster.run_ottla(&["consume", TOPIC, "--from-beginning", "--exit-at-end"], "")?;
    ensure!(
        all.lines().count() as u64 == sent,
        "found {} records, but the producer reported {load}",
        all.lines().count()
    );
    let consume = json!({"do": "consume", "topic": TOPIC, "partitions": partitions, "count": sent});
    let read = driver.call(&consume)?;
    let mut last: BTreeMap<u64, u64> = BTreeMap::new();
    for record in read.as_array().context("the result is not an array")? {
        let value = record["value"].as_str().and_then(|value| value.parse().ok());
        let (partition, value) =
            (record["partition"].as_u64(), value.context("the value is not a number")?);
        let before = last.insert(partition.context("the record has no partition")?, value);
        ensure!(
            before.is_none_or(|before| before < value),
            "out of order: {value} after {before:?}"
        );
    }
    cluster.stop()
}
