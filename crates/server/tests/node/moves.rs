//! Broker and partition commands, and partition reassignment while records are produced.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, NodeOptions, PartitionState, wait_until};
use serde_json::Value;

use crate::support::{binary, check_failure, json, metric, ottla, running, succeeds};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn one_broker_is_described_and_cannot_be_drained() -> Result<()> {
    let node = running(NodeOptions::default())?;
    let at = |words: &[&'static str]| [&["-b", node.bootstrap()], words].concat();
    succeeds(&at(&["topic", "create", "t", "--partitions", "2"]), "")?;
    let partitions = json(&at(&["partition", "list", "t"]))?;
    ensure!(partitions[1]["leader"] == 1 && partitions[1]["state"] == "ok", "{partitions}");
    let unhealthy = json(&at(&["partition", "list", "--unhealthy"]))?;
    ensure!(unhealthy == Value::Array(Vec::new()), "{unhealthy}");
    let brokers = json(&at(&["broker", "list"]))?;
    ensure!(brokers[0]["id"] == 1 && brokers[0]["leaders"] == 2, "{brokers}");
    let broker = json(&at(&["broker", "describe", "1"]))?;
    ensure!(broker["directories"][0]["replicas"] == 2, "{broker}");
    let health = json(&at(&["cluster", "health"]))?;
    ensure!(health["healthy"] == true && health["partitions"] == 2, "{health}");
    // Having nothing to do is not an error.
    succeeds(&at(&["partition", "move", "t", "--to", "1"]), "")?;
    succeeds(&at(&["partition", "move", "t", "--cancel"]), "")?;
    succeeds(&at(&["partition", "elect"]), "")?;
    for (words, code, says) in [
        (vec!["broker", "drain", "1"], 7, "on every live broker"),
        (vec!["broker", "drain", "9"], 6, "no broker 9"),
        (vec!["broker", "unregister", "1", "--yes"], 7, "is live"),
        (vec!["partition", "move", "t", "--to", "1,9"], 1, "no such broker is registered"),
        (vec!["partition", "move", "t", "-r", "3"], 7, "there are 1"),
        (vec!["partition", "move", "t", "-p", "7", "--to", "1"], 6, "no partition 7"),
        (vec!["partition", "list", "tt"], 6, "there is no topic tt"),
    ] {
        check_failure(&words.join(" "), &ottla(&at(&words))?, code, &[says])?;
    }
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
        if cluster.ottla(&["produce", topic, "--acks", "all"], &lines).is_ok() {
            acknowledged.extend(numbers);
        }
    }
    acknowledged
}

#[test]
fn partitions_move_while_records_come_and_none_is_lost() -> Result<()> {
    binary();
    let cluster = Cluster::start(3, &[])?;
    let done = |words: &[&str]| cluster.ottla(words, "");
    done(&["topic", "create", "t", "-p", "3", "-r", "2", "-c", "min.insync.replicas=2"])?;
    let stop = AtomicBool::new(false);
    let (moved, acknowledged) = std::thread::scope(|scope| {
        let producer = scope.spawn(|| produce(&cluster, "t", &stop));
        let moved = ["2,3", "3,1", "1,2"]
            .iter()
            .try_for_each(|to| done(&["partition", "move", "t", "--to", to]).map(drop))
            .and_then(|()| done(&["broker", "drain", "2"]));
        stop.store(true, Ordering::Relaxed);
        (moved, producer.join())
    });
    let (moved, acknowledged) = (moved?, acknowledged.ok().context("the producer panicked")?);
    ensure!(moved.matches("done").count() >= 3, "{moved}");
    ensure!(!acknowledged.is_empty(), "nothing was acknowledged");
    for partition in cluster.wait_in_sync("t")? {
        ensure!(partition.replicas.len() == 2 && !partition.replicas.contains(&2), "{partition:?}");
    }
    let read = done(&["consume", "t", "--from-beginning", "--exit-at-end"])?;
    let read: BTreeSet<u64> = read.lines().filter_map(|line| line.parse().ok()).collect();
    let lost: Vec<_> = acknowledged.iter().filter(|number| !read.contains(number)).collect();
    ensure!(
        lost.is_empty(),
        "{} of {} records were lost: {lost:?}",
        lost.len(),
        acknowledged.len()
    );

    let copied = |way: &str| -> f64 {
        let series = format!("kafka_server_brokertopicmetrics_reassignmentbytes{way}_total");
        cluster.ids().into_iter().filter_map(|node| metric(&cluster, node, &series)).sum()
    };
    // Leader and follower learn at different times that a reassignment has completed, so the sums may differ.
    ensure!(0.0 < copied("in") && 0.0 < copied("out"), "reassignment bytes were not counted");

    // A broker without replicas can be removed once it is stopped.
    done(&["cluster", "health"])?;
    cluster.stop_node(2)?;
    let told = || done(&["broker", "list"]).is_ok_and(|text| text.contains("fenced"));
    wait_until("the broker to be fenced", LIMIT, told)?;
    let health = ottla(&["-b", cluster.bootstrap(), "cluster", "health"])?;
    ensure!(health.code == Some(10) && health.stdout.contains("not alive: 2"), "{}", health.stdout);
    done(&["broker", "unregister", "2", "--yes"])?;
    let brokers = done(&["broker", "list"])?;
    ensure!(brokers.lines().count() == 3, "{brokers}");
    Ok(())
}

/// The log end offset of the topic's only partition on node 2, from its metrics.
fn records(cluster: &Cluster, topic: &str) -> Option<f64> {
    let series = format!("kafka_log_log_logendoffset{{topic=\"{topic}\",partition=\"0\"}}");
    metric(cluster, 2, &series)
}

/// With a replication quota of one byte per second, averaged over minutes, a new replica receives only one batch.
#[test]
fn a_limit_holds_up_new_replicas_only() -> Result<()> {
    binary();
    let one_batch = ["replica.fetch.max.bytes=1", "replica.fetch.response.max.bytes=1"];
    let minutes = ["replication.quota.window.size.seconds=60"];
    let cluster = Cluster::start(2, &[&one_batch[..], &minutes[..]].concat())?;
    let done = |words: &[&str]| cluster.ottla(words, "");
    done(&["topic", "create", "free", "-r", "2"])?;
    done(&["partition", "move", "free", "--to", "1,2"])?;
    done(&["partition", "elect", "free"])?;
    // The last topic receives no batch, because the earlier batches still count against the quota.
    for (topic, end, batches) in [("a", "leader", 1.0), ("b", "follower", 1.0), ("c", "both", 0.0)]
    {
        done(&["topic", "create", topic, "-r", "1"])?;
        // Each command may contact a different broker, so all brokers must know the topic.
        for node in cluster.ids() {
            let known = || cluster.partitions_at(cluster.bootstrap_of(node), topic).is_ok();
            wait_until("the topic on each broker", LIMIT, known)?;
        }
        done(&["partition", "move", topic, "--to", "1"])?;
        for _ in 0..3 {
            cluster.ottla(&["produce", topic], &"x".repeat(1000))?;
        }
        if end == "both" {
            let limits = ["-r", "2", "--throttle", "1", "--no-wait"];
            done(&[&["partition", "move", topic], &limits[..]].concat())?;
        } else {
            let replicas = format!("{end}.replication.throttled.replicas=*");
            done(&["config", "alter", "topic", topic, "--set", &replicas])?;
            let rate = format!("{end}.replication.throttled.rate=1");
            for broker in ["1", "2"] {
                done(&["config", "alter", "broker", broker, "--set", &rate])?;
            }
            done(&["partition", "move", topic, "-r", "2", "--no-wait"])?;
        }
        let begun = || records(&cluster, topic) == Some(batches);
        wait_until("the new replica to start fetching", LIMIT, begun).context(end)?;
        // Other topics are replicated between the same brokers meanwhile.
        for _ in 0..5 {
            cluster.ottla(&["produce", "free", "--acks", "all"], "y\n")?;
        }
        ensure!(
            records(&cluster, topic) == Some(batches),
            "{end}: the throttled replica fetched more batches"
        );
        done(&["partition", "throttle", "none"])?;
        ensure!(cluster.wait_in_sync(topic)?[0].replicas.len() == 2, "{end}");
        ensure!(records(&cluster, topic) == Some(3.0), "{end}");
    }
    cluster.stop()
}

#[test]
fn leaderships_go_back_to_the_first_replicas() -> Result<()> {
    binary();
    let cluster = Cluster::start(3, &["auto.leader.rebalance.enable=false"])?;
    cluster.ottla(&["topic", "create", "t", "-p", "3", "-r", "3"], "")?;
    let partitions = cluster.wait_in_sync("t")?;
    let led = partitions.first().and_then(|one| one.leader).context("no leader")?;
    cluster.kill9(led)?;
    cluster.wait_other_leader(led % 3 + 1, "t", led)?;
    cluster.start_node(led)?;
    let moved = |one: &PartitionState| one.leader != one.replicas.first().copied();
    ensure!(
        cluster.wait_in_sync("t")?.iter().any(moved),
        "the restarted broker regained leadership without an election"
    );
    let elected = cluster.ottla(&["partition", "elect", "t"], "")?;
    ensure!(elected.contains("elected"), "{elected}");
    let back = || cluster.partitions("t").is_ok_and(|all| !all.iter().any(moved));
    wait_until("the preferred replicas to lead", LIMIT, back)?;
    fetchers_are_measured(&cluster)?;
    cluster.stop()
}

/// Checks that each broker exports metrics, under Kafka's names, for its replica fetchers from the other two brokers.
fn fetchers_are_measured(cluster: &Cluster) -> Result<()> {
    cluster.ottla(&["produce", "t"], &"x\n".repeat(30))?;
    for (node, other) in [(1, 2), (2, 3), (3, 1)] {
        let text = cluster.get(node, "/metrics")?;
        let fetcher =
            format!("{{clientId=\"ReplicaFetcherThread-0-{other}\",brokerHost=\"127.0.0.1\"");
        for series in ["requests", "bytes"] {
            let series = format!("kafka_server_fetcherstats_{series}_total{fetcher}");
            ensure!(text.lines().any(|line| line.starts_with(&series)), "no {series} in {text}");
        }
        let lag = format!("consumerlag{{clientId=\"ReplicaFetcherThread-0-{other}\",topic=\"t\"");
        ensure!(text.contains(&lag), "no {lag} in {text}");
        let of_all = |name: &str| {
            metric(
                cluster,
                node,
                &format!("kafka_server_replicafetchermanager_{name}{{clientId=\"Replica\"}}"),
            )
        };
        ensure!(of_all("deadthreadcount") == Some(0.0) && of_all("minfetchrate").is_some());
    }
    Ok(())
}
