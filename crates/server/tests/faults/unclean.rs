//! Unclean leader elections in topics that allow them, and the return to the preferred leaders.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, wait_until};

use crate::ensure_replicas_equal;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Unclean leader election is enabled for `early` before the last in-sync replica is killed, for `late` after the kill,
/// and never for the third topic.
const TOPICS: [&str; 3] = ["early", "late", crate::TOPIC];

fn all_leaders_match(
    cluster: &Cluster,
    topic: &str,
    predicate: impl Fn(Option<u64>) -> bool,
) -> bool {
    let described = cluster.partitions(topic).unwrap_or_default();
    described.len() == 3 && described.iter().all(|partition| predicate(partition.leader))
}

fn enable_unclean_election(cluster: &Cluster, topic: &str) -> Result<()> {
    let set = ["config", "alter", "topic", topic, "--set", "unclean.leader.election.enable=true"];
    cluster.run_ottla(&set, "").map(drop)
}

/// Sends this many records to each partition.
fn produce(cluster: &Cluster, topic: &str, count: u32) -> Result<()> {
    let lines: String = (0..count).map(|at| format!("{at}\n")).collect();
    for partition in ["0", "1", "2"] {
        cluster.run_ottla(&["produce", topic, "--partition", partition], &lines)?;
    }
    Ok(())
}

/// The last in-sync replica, which has more records than the others, is killed. Topics that allow unclean elections get
/// a new leader; the others wait for a manual election. After its restart, the killed broker automatically leads its
/// preferred partitions again.
#[test]
fn unclean_election_happens_only_where_enabled() -> Result<()> {
    simulated!();

    let cluster = Cluster::start_with_separate_roles(
        3,
        1,
        &[
            "min.insync.replicas=1",
            "broker.session.timeout.ms=3000",
            "broker.heartbeat.interval.ms=400",
            "unclean.leader.election.interval.ms=500",
            "leader.imbalance.check.interval.seconds=1",
        ],
    )?;
    for topic in TOPICS {
        cluster.create_topic(topic, 3, 3)?;
        cluster.wait_in_sync(topic)?;
        produce(&cluster, topic, 10)?;
    }
    let last = 2;
    [1, 3].iter().try_for_each(|node| cluster.kill9(*node))?;
    for topic in TOPICS {
        wait_until("the last replica to lead all partitions", TIMEOUT, || {
            all_leaders_match(&cluster, topic, |it| it == Some(last))
        })?;
        produce(&cluster, topic, 100)?;
    }
    enable_unclean_election(&cluster, "early")?;
    cluster.kill9(last)?;
    [1, 3].iter().try_for_each(|node| cluster.start_node(*node))?;

    let has_new_leaders =
        |topic| all_leaders_match(&cluster, topic, |it| it.is_some_and(|it| it != last));
    let leaderless = |topic| all_leaders_match(&cluster, topic, |it| it.is_none());
    wait_until("new leaders for the first topic", TIMEOUT, || has_new_leaders("early"))?;
    ensure!(
        leaderless("late") && leaderless(crate::TOPIC),
        "unclean election in a topic that disallows it"
    );
    enable_unclean_election(&cluster, "late")?;
    wait_until("new leaders for the second topic", TIMEOUT, || has_new_leaders("late"))?;
    ensure!(leaderless(crate::TOPIC), "unclean election in a topic that disallows it");
    cluster.run_ottla(&["partition", "elect", crate::TOPIC, "--unclean", "--yes"], "")?;
    wait_until("new leaders for the third topic", TIMEOUT, || has_new_leaders(crate::TOPIC))?;
    ensure_elections_are_reported(&cluster)?;

    for topic in TOPICS {
        produce(&cluster, topic, 10)?;
    }
    cluster.start_node(last)?;
    cluster.wait_ready()?;
    for topic in TOPICS {
        cluster.wait_in_sync(topic)?;
        let consume = ["consume", topic, "--from-beginning", "--exit-at-end"];
        let read = cluster.run_ottla(&consume, "")?.lines().count();
        ensure!(
            read == 60,
            "read {read} records from {topic}, expected the 30 + 30 that the current leaders have"
        );
        wait_until("the preferred leaders", TIMEOUT, || {
            let described = cluster.partitions(topic).unwrap_or_default();
            described.len() == 3
                && described.iter().all(|it| it.leader == it.replicas.first().copied())
        })?;
    }
    ensure_replicas_equal(cluster)
}

/// All nodes are killed at once, twice; the second time the leader's partition directory is also removed. The other
/// replicas keep their records. In the first round, no node may report possible data loss.
#[test]
fn replica_with_complete_log_leads_after_all_nodes_are_killed() -> Result<()> {
    simulated!();

    let cluster = crate::three_nodes_with_topic(3)?;
    for (round, removes_directory) in [(1, false), (2, true)] {
        produce(&cluster, crate::TOPIC, 10)?;
        let leader = cluster.node_info(crate::first_partition_leader(&cluster)?)["folder"]
            .as_str()
            .context("no node directory")?;
        cluster.node_ids().into_iter().try_for_each(|node| cluster.kill9(node))?;
        if removes_directory {
            std::fs::remove_dir_all(format!("{leader}/data/{}-0", crate::TOPIC))?;
        }
        cluster.node_ids().into_iter().try_for_each(|node| cluster.start_node(node))?;
        cluster.wait_ready()?;
        cluster.wait_in_sync(crate::TOPIC)?;
        wait_until("all records", TIMEOUT, || {
            crate::count_records(&cluster).is_ok_and(|it| it == 30 * round)
        })?;
        for node in cluster.node_ids().into_iter().filter(|_| !removes_directory) {
            let metrics = cluster.http_get(node, "/metrics")?;
            ensure!(
                metrics.contains("ottla_leaders_with_losses_total 0\n"),
                "node {node} reports possible data loss"
            );
        }
    }
    ensure_replicas_equal(cluster)
}

/// Checks that the metric counts the unclean elections, and that each new leader logs the partition.
fn ensure_elections_are_reported(cluster: &Cluster) -> Result<()> {
    let metric_name = "kafka_controller_controllerstats_uncleanleaderelections_total";
    let metrics = cluster.http_get(4, "/metrics")?;
    let value =
        metrics.lines().find_map(|line| line.strip_prefix(metric_name)?.trim().parse().ok());
    let value: f64 = value.context("the metric is missing")?;
    ensure!(value == 9.0, "counted {value} unclean elections, expected 9");
    let mut logs = String::new();
    for node in [1, 3] {
        let dir = cluster.node_info(node)["folder"].as_str().context("no node directory")?;
        logs += &std::fs::read_to_string(format!("{dir}/log"))?;
    }
    for partition in TOPICS.iter().flat_map(|topic| (0..3).map(move |at| format!("{topic}-{at}"))) {
        let is_logged = logs
            .lines()
            .any(|line| line.contains("unclean leader election") && line.contains(&partition));
        ensure!(is_logged, "no log line mentions {partition}:\n{logs}");
    }
    Ok(())
}
