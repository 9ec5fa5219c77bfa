//! Brokers with dedicated controllers.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, NodeSet, Role, wait_until};
use serde_json::Value;

use crate::support::{formatted_node, node_set, run_json, run_ok, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts controllers with the ids 1, 2 and so on.
pub(crate) fn start_controllers(count: u32, options: &NodeOptions) -> Result<NodeSet> {
    node_set(count, Role::Controller, options).start()
}

/// Starts brokers with the ids 11, 12 and so on.
pub(crate) fn start_brokers(
    count: usize,
    controller: &Node,
    options: &NodeOptions,
) -> Result<NodeSet> {
    let formatted = (11..11 + count).map(|id| formatted_broker(id, controller, options.clone()));
    let mut brokers = formatted.collect::<Result<NodeSet>>()?;

    brokers.start_all()?;
    Ok(brokers)
}

pub(crate) fn start_broker(id: usize, controller: &Node, options: NodeOptions) -> Result<Node> {
    running_node(options.for_broker_of(controller).with_property("node.id", &id.to_string()))
}

/// A broker that uses the quorum of `controller`, formatted but not started.
pub(crate) fn formatted_broker(id: usize, controller: &Node, options: NodeOptions) -> Result<Node> {
    formatted_node(options.for_broker_of(controller).with_property("node.id", &id.to_string()))
}

/// Waits until each of these brokers reports the topic to clients.
fn wait_for_topic_on(nodes: &[Node], topic: &str) -> Result<()> {
    for node in nodes {
        let list_topics = || node.ottla("topic list", "");
        wait_until("the topic on each broker", TIMEOUT, || {
            list_topics().is_ok_and(|text| text.contains(topic))
        })
        .with_context(|| node.output_tail())?;
    }
    Ok(())
}

pub(crate) fn describe_quorum(node: &Node) -> Result<Value> {
    run_json(&["-b", node.bootstrap(), "quorum", "describe"])
}

pub(crate) fn quorum_leader(node: &Node) -> Option<usize> {
    describe_quorum(node).ok()?["leader"].as_u64().and_then(|id| usize::try_from(id).ok())
}

#[test]
fn cluster_with_dedicated_controllers_survives_any_node_kill() -> Result<()> {
    simulated!();

    let mut controllers = start_controllers(3, &NodeOptions::default())?;
    let mut brokers = start_brokers(3, &controllers[0], &NodeOptions::default())?;
    brokers[0].create_topic("first", 6)?;
    wait_for_topic_on(&brokers, "first")?;
    let all = brokers.bootstrap_servers();
    run_ok(&["-b", &all, "produce", "first"], "a\nb\nc\n")?;
    let read = ["-b", &all, "consume", "first", "--from-beginning", "--exit-at-end"];
    ensure!(run_ok(&read, "")?.lines().count() == 3);
    // The quorum leader lists the brokers as observers.
    let described = describe_quorum(&brokers[1])?;
    let replicas = described["replicas"].as_array().context("replicas")?;
    let observers = replicas.iter().filter(|replica| replica["role"] == "observer");
    assert_eq!(observers.count(), 3, "{described}");

    for round in 0..2 {
        let leader_id = quorum_leader(&brokers[round]).context("no leader")?;
        controllers[leader_id - 1].kill9()?;
        let name = format!("after-{round}");
        wait_until("another leader", TIMEOUT, || {
            quorum_leader(&brokers[round]).is_some_and(|current| current != leader_id)
        })?;
        brokers[round].create_topic(&name, 3)?;
        wait_for_topic_on(&brokers, &name)?;
        controllers[leader_id - 1].restart()?;
    }

    // One broker is killed, misses some changes, and resumes from its on-disk state.
    brokers[2].kill9()?;
    brokers[0].create_topic("meanwhile", 1)?;
    brokers[2].restart()?;
    wait_for_topic_on(&brokers, "meanwhile")?;
    ensure!(run_ok(&read, "")?.lines().count() == 3);
    // Brokers first, because their controlled shutdown needs the controllers.
    brokers.stop_all()?;
    controllers.stop_all()?;
    ensure_same_metadata(&brokers.iter().chain(controllers.iter()).collect::<Vec<_>>())
}

/// Checks that all nodes have the same metadata hash at the highest offset that every node has reached.
fn ensure_same_metadata(nodes: &[&Node]) -> Result<()> {
    let hash = |node: &Node, extra_args: &[&str]| {
        let data = node.data_dir().display().to_string();
        run_json(&[&["metadata", "hash", &data], extra_args].concat())
    };
    let ends =
        nodes.iter().map(|node| hash(node, &[])?["end_offset"].as_u64().context("no end offset"));
    let last = ends.collect::<Result<Vec<_>>>()?.into_iter().min().context("no nodes")?;
    let at_last = |node: &&Node| hash(node, &["--offset", &last.to_string()]);
    let hashes = nodes.iter().map(at_last).collect::<Result<Vec<_>>>()?;
    ensure!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:#?}");
    ensure!(hashes[0]["end_offset"].as_u64() > Some(50), "{}", hashes[0]);
    Ok(())
}

#[test]
fn lagging_broker_catches_up_from_a_snapshot() -> Result<()> {
    simulated!();

    // Segments are short, old metadata is deleted immediately, and a fetch returns only part of a snapshot.
    let short_retention = NodeOptions::default()
        .with_property("metadata.log.segment.ms", "200")
        .with_property("metadata.log.max.record.bytes.between.snapshots", "20000")
        .with_property("metadata.max.retention.bytes", "20000")
        .with_property("metadata.max.idle.interval.ms", "100")
        .with_property("controller.quorum.fetch.snapshot.max.bytes", "4096");
    let mut controllers = start_controllers(1, &short_retention)?;
    let first = start_broker(11, &controllers[0], NodeOptions::default())?;
    let mut late = start_broker(12, &controllers[0], NodeOptions::default())?;
    late.stop()?;
    let first_segment =
        controllers[0].data_dir().join("__cluster_metadata-0/00000000000000000000.log");
    let mut next = 0;
    wait_until("the log start offset to advance past a snapshot", TIMEOUT, || {
        next += 1;
        first.create_topic(&format!("many-{next:03}"), 50).is_ok() && !first_segment.exists()
    })?;
    // Two brokers must fetch the snapshot: one whose log ends before it, and a new one without a log.
    late.restart()?;
    ensure!(!late.metadata_snapshots().is_empty(), "the broker fetched no snapshot");
    let new = start_broker(13, &controllers[0], NodeOptions::default())?;
    let mut nodes = [first, late, new];
    nodes[1].create_topic("after", 1)?;
    wait_for_topic_on(&nodes, "many-001")?;
    wait_for_topic_on(&nodes, "after")?;
    // After a restart, the broker loads its local snapshot and replays the log that follows it.
    nodes[2].stop()?;
    nodes[2].restart()?;
    wait_for_topic_on(&nodes, "after")?;
    controllers[0].kill9()
}

#[test]
fn broker_with_different_cluster_id_is_rejected() -> Result<()> {
    simulated!();

    let controllers = start_controllers(1, &NodeOptions::default())?;
    let options = NodeOptions::default().with_property("node.id", "11");
    let mut node = Node::prepare(options.for_broker_of(&controllers[0]))?;
    let file = node.properties_file().display().to_string();
    let other = ["storage", "format", "--cluster-id", "AAAAAAAAAAAAAAAAAAAAAQ", "--config", &file];
    run_ok(&other, "")?;
    let rejected = node.start_as(NodeKind::Ottla).err().context("the broker was accepted")?;
    let message = format!("{rejected:#}");
    ensure!(message.contains("inconsistent cluster id: this node's directories"), "{message}");
    Ok(())
}
