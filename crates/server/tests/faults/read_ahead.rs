//! Followers that fetch while they sync.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, run_ottla_at, wait_until};

use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, create_topic, ensure_no_anomalies, first_partition_leader};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Every batch fills a response, so that followers always find a backlog.
const SMALL_FETCHES: &str = "replica.fetch.max.bytes=100";

fn read_ahead_fetches(cluster: &Cluster, node: u64) -> Result<f64> {
    let metrics = cluster.http_get(node, "/metrics")?;
    let value =
        |line: &str| line.strip_prefix("ottla_replica_read_ahead_fetches_total ")?.parse().ok();
    metrics.lines().find_map(value).context("the metric is missing")
}

#[test]
fn reading_ahead_through_leader_changes_loses_nothing() -> Result<()> {
    let cluster = crate::start_cluster(3, &[SMALL_FETCHES])?;
    create_topic(&cluster, 2, 3)?;
    (1..=3).try_for_each(|node| cluster.inject_fault(&format!("slow/15/{node}")).map(drop))?;
    let load = WorkloadSpec { producers: 4, acks_one_producers: 0, consumers: 1, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for _ in 0..2 {
        let leader = first_partition_leader(&cluster)?;
        let follower = leader % 3 + 1;
        let before = read_ahead_fetches(&cluster, follower)?;
        wait_until("the follower to read ahead", TIMEOUT, || {
            read_ahead_fetches(&cluster, follower).is_ok_and(|count| before + 30.0 < count)
        })?;
        cluster.kill9(leader)?;
        workload.wait_progress(60)?;
        cluster.start_node(leader)?;
        cluster.wait_ready()?;
        cluster.wait_in_sync(TOPIC)?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    crate::ensure_replicas_equal(cluster)
}

#[test]
fn records_read_ahead_are_not_acknowledged_before_their_sync() -> Result<()> {
    const SYNC_DELAY: Duration = Duration::from_millis(400);
    simulated!();

    let cluster = Cluster::start_with_separate_roles(2, 1, &[SMALL_FETCHES])?;
    create_topic(&cluster, 1, 2)?;
    let leader = first_partition_leader(&cluster)?;
    let follower = 3 - leader;
    let produce = || {
        let arguments = ["produce", TOPIC, "--acks", "all"];
        run_ottla_at(cluster.bootstrap_of(leader), &arguments, "a record\n")
    };
    produce()?;
    cluster.inject_fault(&format!("slow/{}/{follower}", SYNC_DELAY.as_millis()))?;
    // The first rounds let the follower measure its disk.
    let mut checked = 0;
    for _ in 0..30 {
        let before = read_ahead_fetches(&cluster, follower)?;
        let start = std::time::Instant::now();
        produce()?;
        let elapsed = start.elapsed();
        if before < read_ahead_fetches(&cluster, follower)? {
            ensure!(SYNC_DELAY <= elapsed, "acknowledged after {elapsed:?}");
            checked += 1;
        }
        if checked == 2 {
            return cluster.stop();
        }
    }
    anyhow::bail!("the follower did not read ahead")
}
