//! Broker and partition commands, and partition reassignment while records are produced.

mod automatic;
mod balance;
mod modes;
mod operator;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, NodeOptions, PartitionState, wait_until};
use serde_json::Value;

use crate::support::{binary, check_failure, metric, run_json, run_ok, run_ottla, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn one_broker_is_described_and_cannot_be_drained() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let with_bootstrap = |args: &[&'static str]| [&["-b", node.bootstrap()], args].concat();
    run_ok(&with_bootstrap(&["topic", "create", "t", "--partitions", "2"]), "")?;
    let partitions = run_json(&with_bootstrap(&["partition", "list", "t"]))?;
    ensure!(partitions[1]["leader"] == 1 && partitions[1]["state"] == "ok", "{partitions}");
    let unhealthy = run_json(&with_bootstrap(&["partition", "list", "--unhealthy"]))?;
    ensure!(unhealthy == Value::Array(Vec::new()), "{unhealthy}");
    let brokers = run_json(&with_bootstrap(&["broker", "list"]))?;
    ensure!(brokers[0]["id"] == 1 && brokers[0]["leaders"] == 2, "{brokers}");
    let broker = run_json(&with_bootstrap(&["broker", "describe", "1"]))?;
    ensure!(broker["directories"][0]["replicas"] == 2, "{broker}");
    let health = run_json(&with_bootstrap(&["cluster", "health"]))?;
    ensure!(health["healthy"] == true && health["partitions"] == 2, "{health}");
    // Having nothing to do is not an error.
    run_ok(&with_bootstrap(&["partition", "move", "t", "--to", "1"]), "")?;
    run_ok(&with_bootstrap(&["partition", "move", "t", "--cancel"]), "")?;
    run_ok(&with_bootstrap(&["partition", "elect"]), "")?;
    for (args, code, expected) in [
        (vec!["broker", "drain", "1"], 7, "every live broker already has a replica"),
        (vec!["broker", "drain", "9"], 6, "broker 9 is not registered"),
        (vec!["broker", "unregister", "1", "--yes"], 7, "is live"),
        (vec!["partition", "move", "t", "--to", "1,9"], 1, "no such broker is registered"),
        (vec!["partition", "move", "t", "-r", "3"], 7, "number of live brokers (1)"),
        (vec!["partition", "move", "t", "-p", "7", "--to", "1"], 6, "no partition 7"),
        (vec!["partition", "list", "tt"], 6, "topic tt does not exist"),
    ] {
        check_failure(&args.join(" "), &run_ottla(&with_bootstrap(&args))?, code, &[expected])?;
    }
    // The failed drain has not marked the broker as draining.
    run_ok(&with_bootstrap(&["topic", "create", "u"]), "")?;
    Ok(())
}

/// Produces numbers, a few per command, until `stop` is set; returns the acknowledged numbers.
fn produce(cluster: &Cluster, topic: &str, stop: &AtomicBool) -> Vec<u64> {
    let mut acknowledged = Vec::new();
    for first in (0..).step_by(50) {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let numbers = first..first + 50;
        let lines: String = numbers.clone().map(|number| format!("{number}\n")).collect();
        if cluster.run_ottla(&["produce", topic, "--acks", "all"], &lines).is_ok() {
            acknowledged.extend(numbers);
        }
    }
    acknowledged
}

#[test]
fn reassignment_under_load_loses_no_records() -> Result<()> {
    binary();
    let cluster = Cluster::start(3, &[])?;
    let run = |args: &[&str]| cluster.run_ottla(args, "");
    run(&["topic", "create", "t", "-p", "3", "-r", "2", "-c", "min.insync.replicas=2"])?;
    let stop = AtomicBool::new(false);
    let (reassigned, acknowledged) = std::thread::scope(|scope| {
        let producer = scope.spawn(|| produce(&cluster, "t", &stop));
        let reassigned = ["2,3", "3,1", "1,2"]
            .iter()
            .try_for_each(|to| run(&["partition", "move", "t", "--to", to]).map(drop))
            .and_then(|()| run(&["broker", "drain", "2"]));
        stop.store(true, Ordering::Relaxed);
        (reassigned, producer.join())
    });
    let (reassigned, acknowledged) =
        (reassigned?, acknowledged.ok().context("the producer panicked")?);
    ensure!(reassigned.matches("done").count() >= 3, "{reassigned}");
    ensure!(!acknowledged.is_empty(), "nothing was acknowledged");
    for partition in cluster.wait_in_sync("t")? {
        ensure!(partition.replicas.len() == 2 && !partition.replicas.contains(&2), "{partition:?}");
    }
    let read = run(&["consume", "t", "--from-beginning", "--exit-at-end"])?;
    let read: BTreeSet<u64> = read.lines().filter_map(|line| line.parse().ok()).collect();
    let lost: Vec<_> = acknowledged.iter().filter(|number| !read.contains(number)).collect();
    ensure!(
        lost.is_empty(),
        "{} of {} records were lost: {lost:?}",
        lost.len(),
        acknowledged.len()
    );

    let copied = |direction: &str| -> f64 {
        let series = format!("kafka_server_brokertopicmetrics_reassignmentbytes{direction}_total");
        cluster.node_ids().into_iter().filter_map(|node| metric(&cluster, node, &series)).sum()
    };
    // Leader and follower learn at different times that a reassignment has completed, so the sums may differ.
    ensure!(0.0 < copied("in") && 0.0 < copied("out"), "reassignment bytes were not counted");

    // The internal topics do not exist yet, and need three brokers that are not drained.
    let health = run_ottla(&["-b", cluster.bootstrap(), "cluster", "health"])?;
    ensure!(
        health.stdout.matches("FAILED").count() == 1
            && health.stdout.contains("because broker 2 is drained"),
        "{}",
        health.stdout
    );

    // A broker without replicas can be removed once it is stopped.
    cluster.stop_node(2)?;
    let is_fenced = || run(&["broker", "list"]).is_ok_and(|text| text.contains("fenced"));
    wait_until("the broker to be fenced", TIMEOUT, is_fenced)?;
    let health = run_ottla(&["-b", cluster.bootstrap(), "cluster", "health"])?;
    ensure!(
        health.code == Some(10) && health.stdout.contains("broker 2 is down"),
        "{}",
        health.stdout
    );
    run(&["broker", "unregister", "2", "--yes"])?;
    let brokers = run(&["broker", "list"])?;
    ensure!(brokers.lines().count() == 3, "{brokers}");
    Ok(())
}

/// Runs a command that must succeed, and returns its standard error.
fn stderr_of(bootstrap: &str, args: &[&str]) -> Result<String> {
    let output = run_ottla(&[&["-b", bootstrap][..], args].concat())?;
    ensure!(output.code == Some(0), "{args:?} exited with {:?}: {}", output.code, output.stderr);
    Ok(output.stderr)
}

/// Waits until each of `brokers` reports these replicas for the only partition of topic `t`.
fn wait_for_replicas(cluster: &Cluster, brokers: &[u64], replicas: &[u64]) -> Result<()> {
    for broker in brokers {
        wait_until(&format!("replicas {replicas:?} on broker {broker}"), TIMEOUT, || {
            let partitions = cluster.partitions_via(cluster.bootstrap_of(*broker), "t");
            partitions.is_ok_and(|all| all.first().is_some_and(|it| it.replicas == replicas))
        })?;
    }
    Ok(())
}

/// Creates topic `t` with one partition on brokers 1 and 3.
fn create_topic_on_1_and_3(cluster: &Cluster, brokers: &[u64]) -> Result<()> {
    cluster.create_topic("t", 1, 2)?;
    wait_for_replicas(cluster, brokers, &cluster.wait_in_sync("t")?[0].replicas)?;
    cluster.run_ottla(&["partition", "move", "t", "--to", "1,3"], "")?;
    wait_for_replicas(cluster, brokers, &[1, 3])
}

#[test]
fn drain_is_idempotent_and_drained_brokers_stay_empty() -> Result<()> {
    simulated!();

    // With these configs and a throttle of one byte per second, a new replica receives only one batch.
    let one_batch = ["replica.fetch.max.bytes=1", "replica.fetch.response.max.bytes=1"];
    let timing = ["replication.quota.window.size.seconds=60", "replica.fetch.backoff.ms=0"];
    let cluster = Cluster::start_with_separate_roles(5, 1, &[one_batch, timing].concat())?;
    let brokers = [1, 2, 3, 4, 5];
    let run = |args: &[&str]| stderr_of(cluster.bootstrap(), args);
    create_topic_on_1_and_3(&cluster, &brokers)?;
    for _ in 0..3 {
        cluster.run_ottla(&["produce", "t"], &"x".repeat(1000))?;
    }
    run(&["broker", "drain", "3", "--dry-run"])?;
    let first = run(&["broker", "drain", "3", "--throttle", "1", "--no-wait"])?;
    ensure!(first.contains("Broker 3 is draining") && first.contains("Reassigning 1"), "{first}");
    let second = run(&["broker", "drain", "3", "--no-wait"])?;
    ensure!(second.contains("already in progress") && !second.contains("Reassigning"), "{second}");
    run(&["partition", "throttle", "none"])?;
    wait_for_replicas(&cluster, &brokers, &[1, 2])?;

    // Broker 3 is empty and has the lowest id, but is draining.
    run(&["broker", "drain", "2", "4"])?;
    wait_for_replicas(&cluster, &brokers, &[1, 5])?;
    run(&["topic", "create", "new", "-p", "10", "-r", "2"])?;
    for partition in cluster.wait_in_sync("new")? {
        ensure!(!partition.replicas.contains(&3), "{partition:?}");
    }
    cluster.stop()
}

/// The log end offset of the topic's only partition on node 2, from its metrics.
fn log_end_offset(cluster: &Cluster, topic: &str) -> Option<f64> {
    let series = format!("kafka_log_log_logendoffset{{topic=\"{topic}\",partition=\"0\"}}");
    metric(cluster, 2, &series)
}

/// With a replication quota of one byte per second, averaged over minutes, a new replica receives only one batch.
#[test]
fn replication_throttle_slows_only_new_replicas() -> Result<()> {
    simulated!();

    let one_batch = ["replica.fetch.max.bytes=1", "replica.fetch.response.max.bytes=1"];
    // The follower checks its quota again after each backoff.
    let timing = ["replication.quota.window.size.seconds=60", "replica.fetch.backoff.ms=0"];
    let cluster = Cluster::start(2, &[one_batch, timing].concat())?;
    let run = |args: &[&str]| cluster.run_ottla(args, "");
    run(&["topic", "create", "free", "-r", "2"])?;
    run(&["partition", "move", "free", "--to", "1,2"])?;
    run(&["partition", "elect", "free"])?;
    // The new replica of topic `c` receives no batch, because the batches of `a` and `b` have used up the quota.
    for (topic, side, batches) in [("a", "leader", 1.0), ("b", "follower", 1.0), ("c", "both", 0.0)]
    {
        run(&["topic", "create", topic, "-r", "1"])?;
        // Each command may contact a different broker, so all brokers must know the topic.
        for node in cluster.node_ids() {
            let knows_topic = || cluster.partitions_via(cluster.bootstrap_of(node), topic).is_ok();
            wait_until("the topic on each broker", TIMEOUT, knows_topic)?;
        }
        run(&["partition", "move", topic, "--to", "1"])?;
        for _ in 0..3 {
            cluster.run_ottla(&["produce", topic], &"x".repeat(1000))?;
        }
        if side == "both" {
            let throttle = ["-r", "2", "--throttle", "1", "--no-wait"];
            run(&[&["partition", "move", topic], &throttle[..]].concat())?;
        } else {
            let replicas = format!("{side}.replication.throttled.replicas=*");
            run(&["config", "alter", "topic", topic, "--set", &replicas])?;
            let rate = format!("{side}.replication.throttled.rate=1");
            for broker in ["1", "2"] {
                run(&["config", "alter", "broker", broker, "--set", &rate])?;
            }
            run(&["partition", "move", topic, "-r", "2", "--no-wait"])?;
        }
        let has_started = || log_end_offset(&cluster, topic) == Some(batches);
        wait_until("the new replica to start fetching", TIMEOUT, has_started).context(side)?;
        // Meanwhile, the unthrottled topic `free` must keep replicating between the same brokers.
        for _ in 0..5 {
            cluster.run_ottla(&["produce", "free", "--acks", "all"], "y\n")?;
        }
        let end = log_end_offset(&cluster, topic);
        ensure!(end == Some(batches), "{side}: the throttled replica ends at offset {end:?}");
        run(&["partition", "throttle", "none"])?;
        ensure!(cluster.wait_in_sync(topic)?[0].replicas.len() == 2, "{side}");
        ensure!(log_end_offset(&cluster, topic) == Some(3.0), "{side}");
    }
    cluster.stop()
}

#[test]
fn election_restores_preferred_leaders() -> Result<()> {
    simulated!();

    let cluster = Cluster::start(3, &["auto.leader.rebalance.enable=false"])?;
    cluster.create_topic("t", 3, 3)?;
    let partitions = cluster.wait_in_sync("t")?;
    let leader_id =
        partitions.first().and_then(|partition| partition.leader).context("no leader")?;
    cluster.kill9(leader_id)?;
    cluster.wait_for_new_leader(leader_id % 3 + 1, "t", leader_id)?;
    cluster.start_node(leader_id)?;
    let is_not_preferred =
        |partition: &PartitionState| partition.leader != partition.replicas.first().copied();
    ensure!(
        cluster.wait_in_sync("t")?.iter().any(is_not_preferred),
        "the restarted broker regained leadership without an election"
    );
    let elected = cluster.run_ottla(&["partition", "elect", "t"], "")?;
    ensure!(elected.contains("elected"), "{elected}");
    let all_preferred =
        || cluster.partitions("t").is_ok_and(|all| !all.iter().any(is_not_preferred));
    wait_until("the preferred replicas to lead", TIMEOUT, all_preferred)?;
    check_fetcher_metrics(&cluster)?;
    cluster.stop()
}

/// Checks that each broker exports metrics, under Kafka's names, for its replica fetchers from the other two brokers.
fn check_fetcher_metrics(cluster: &Cluster) -> Result<()> {
    cluster.run_ottla(&["produce", "t"], &"x\n".repeat(30))?;
    for (node, other) in [(1, 2), (2, 3), (3, 1)] {
        let text = cluster.http_get(node, "/metrics")?;
        let fetcher =
            format!("{{clientId=\"ReplicaFetcherThread-0-{other}\",brokerHost=\"127.0.0.1\"");
        for series in ["requests", "bytes"] {
            let series = format!("kafka_server_fetcherstats_{series}_total{fetcher}");
            ensure!(text.lines().any(|line| line.starts_with(&series)), "no {series} in {text}");
        }
        let lag = format!("consumerlag{{clientId=\"ReplicaFetcherThread-0-{other}\",topic=\"t\"");
        ensure!(text.contains(&lag), "no {lag} in {text}");
        let manager_metric = |name: &str| {
            metric(
                cluster,
                node,
                &format!("kafka_server_replicafetchermanager_{name}{{clientId=\"Replica\"}}"),
            )
        };
        ensure!(
            manager_metric("deadthreadcount") == Some(0.0)
                && manager_metric("minfetchrate").is_some()
        );
    }
    Ok(())
}
