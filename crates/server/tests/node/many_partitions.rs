//! Startup, shutdown and deletion with enough partitions to take the paths that work in bulk.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{Cluster, Node, NodeOptions, count_system_calls, wait_until};

use crate::support::{metric, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);
const PARTITIONS: usize = 150;

fn produce_to_each_partition(node: &Node) -> Result<()> {
    let line = |index| format!("{{\"partition\":{index},\"value\":\"x\"}}\n");
    let lines: String = (0..PARTITIONS).map(line).collect();
    node.ottla("produce t --input json --keep-partition", &lines).map(drop)
}

#[test]
fn records_survive_a_crash_and_a_clean_shutdown() -> Result<()> {
    for durability in ["fsync", "os"] {
        let options = NodeOptions::default().with_property("ottla.durability", durability);
        let mut node = running_node(options)?;
        node.ottla(&format!("topic create t --partitions {PARTITIONS}"), "")?;
        // With `fsync`, the second round goes through the journal.
        produce_to_each_partition(&node)?;
        produce_to_each_partition(&node)?;
        node.kill9()?;
        node.restart()?;
        produce_to_each_partition(&node)?;
        node.stop()?;
        ensure!(node.data_dir().join(".kafka_cleanshutdown").exists(), "{}", node.output_tail());
        node.restart()?;
        let records = node.ottla("consume t --from-beginning --exit-at-end", "")?;
        ensure!(records.lines().count() == 3 * PARTITIONS, "{durability}");
    }
    Ok(())
}

#[test]
fn deleting_a_topic_does_not_sync_for_each_partition() -> Result<()> {
    let mut node = running_node(NodeOptions::default())?;
    node.ottla(&format!("topic create t --partitions {PARTITIONS}"), "")?;
    let last = node.data_dir().join(format!("t-{}", PARTITIONS - 1));
    wait_until("the creation", TIMEOUT, || last.exists())?;
    let (pid, mut results) = (node.process()?.pid(), Vec::new());
    // Only the second call is counted.
    let calls = count_system_calls(pid, 1, || {
        results.push(match results.len() {
            1 => node
                .ottla("topic delete t --yes", "")
                .and_then(|_| wait_until("the deletion", TIMEOUT, || !last.exists())),
            _ => node.ottla("topic list", "").map(drop),
        });
    })?;
    results.into_iter().collect::<Result<()>>()?;
    let syncs: u64 = ["fsync", "fdatasync"].iter().filter_map(|name| calls.get(*name)).sum();
    ensure!((1..30).contains(&syncs), "{calls:?}");
    Ok(())
}

#[test]
fn topic_metrics_stay_until_the_last_partition_leaves() -> Result<()> {
    let cluster = Cluster::start(2, &[])?;
    let run = |line: &str, stdin| cluster.run_ottla(&Vec::from_iter(line.split(' ')), stdin);
    let series = r#"kafka_server_brokertopicmetrics_messagesin_total{topic="t"}"#;
    run("topic create t --partitions 2 -r 1", "")?;
    run("partition move t -p 0 --to 1", "")?;
    run("partition move t -p 1 --to 1", "")?;
    run("produce t -p 0", "a\nb\n")?;
    run("partition move t -p 1 --to 2", "")?;
    let count = "kafka_server_replicamanager_partitioncount";
    wait_until("the move", TIMEOUT, || metric(&cluster, 1, count) == Some(1.0))?;
    ensure!(metric(&cluster, 1, series) == Some(2.0));
    run("partition move t -p 0 --to 2", "")?;
    wait_until("the removal", TIMEOUT, || metric(&cluster, 1, series).is_none())
}
