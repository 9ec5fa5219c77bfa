//! An Apache Kafka broker under our controller. It replicates the metadata log from the start or from a snapshot,
//! registers, is unfenced, and serves clients according to the controller's decisions.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Driver, NodeFixture, ensure_java, run_tool};
use ottla_testkit::{Node, NodeKind, NodeOptions, ottla_binary, run_with_timeout, wait_until};
use serde_json::{Value, json};

/// The timeout for a change to propagate between the controller and a broker.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(60);

fn start_kafka_broker(controller: &Node) -> Result<Node> {
    // A small limit, so that a snapshot takes several fetches.
    let options = NodeOptions::default()
        .with_property("node.id", "2")
        .with_property("controller.quorum.fetch.snapshot.max.bytes", "4096")
        .with_property("replica.lag.time.max.ms", "2000");
    let started = Node::start_broker(NodeKind::Kafka, controller, options);
    started.with_context(|| controller.output_tail())
}

fn create_topic(driver: &mut Driver, topic: &str, assignment: Value) -> Result<Value> {
    driver.call(&json!({"do": "createTopics", "topic": topic, "assignment": assignment}))
}

/// Waits until a client of this node sees all of these topics.
fn wait_for_topics(driver: &mut Driver, topics: &[&str]) -> Result<()> {
    let mut seen = Value::Null;
    wait_until("the topics", PROPAGATION_TIMEOUT, || {
        seen = driver.call(&json!({"do": "listTopics"})).unwrap_or_default();
        let names: Vec<&str> =
            seen.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        topics.iter().all(|topic| names.contains(topic))
    })
    .with_context(|| seen.to_string())
}

/// Waits until a client of this node sees both brokers as alive.
fn wait_for_both_brokers(driver: &mut Driver) -> Result<()> {
    let mut seen = Value::Null;
    wait_until("both brokers", PROPAGATION_TIMEOUT, || {
        seen = driver.call(&json!({"do": "describeCluster"})).unwrap_or_default();
        seen["nodes"].as_array().is_some_and(|nodes| nodes.len() == 2)
    })
    .with_context(|| seen.to_string())
}

fn tool_stdout(name: &str, arguments: &[&str]) -> Result<String> {
    let output = run_tool(name, arguments, "")?;
    ensure!(output.code == Some(0), "{name} {arguments:?}\n{}{}", output.stdout, output.stderr);
    Ok(output.stdout)
}

/// Checks that `kafka-metadata-quorum`, with these bootstrap arguments, lists the second broker as an observer.
fn check_listed_as_observer(bootstrap_args: &[&str]) -> Result<()> {
    let mut out = String::new();
    wait_until("the observer to be listed", PROPAGATION_TIMEOUT, || {
        let all = [bootstrap_args, &["describe", "--replication"]].concat();
        out =
            tool_stdout("kafka-metadata-quorum", &all).unwrap_or_else(|error| format!("{error:#}"));
        let row = out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let row =
            row.into_iter().find(|row| row.first() == Some(&"2") && row.contains(&"Observer"));
        // The columns are node id, directory id, log end offset and lag.
        row.is_some_and(|row| {
            row.get(3).and_then(|lag| lag.parse().ok()).is_some_and(|lag: u64| lag < 5)
        })
    })
    .with_context(|| out.clone())?;
    let status = tool_stdout(
        "kafka-metadata-quorum",
        &[bootstrap_args, &["describe", "--status"]].concat(),
    )?;
    let observers = status.lines().find(|line| line.starts_with("CurrentObservers:"));
    ensure!(observers.is_some_and(|line| line.contains("\"id\": 2")), "{status}");
    Ok(())
}

fn check_ottla_lists_observer(node: &Node) -> Result<()> {
    let mut command = std::process::Command::new(ottla_binary()?);
    command.args(["quorum", "describe", "-o", "json", "--bootstrap-server", node.bootstrap()]);
    let output = run_with_timeout(&mut command, "", PROPAGATION_TIMEOUT)?;
    let quorum: Value = serde_json::from_str(&output.stdout)
        .with_context(|| format!("{}{}", output.stdout, output.stderr))?;
    let replicas = quorum["replicas"].as_array().context("replicas")?;
    let second = replicas
        .iter()
        .find(|replica| replica["id"] == json!(2))
        .context("node 2 is not listed")?;
    assert_eq!(second["role"], json!("observer"), "{quorum}");
    Ok(())
}

/// Checks that each broker replicates the partitions that the other leads.
fn check_mutual_replication(driver: &mut Driver) -> Result<()> {
    for (topic, replicas) in [("ours-first", json!([1, 2])), ("theirs-first", json!([2, 1]))] {
        create_topic(driver, topic, json!({"0": replicas}))?;
        let ops = json!([["SET", "min.insync.replicas", "2"]]);
        driver.call(
            &json!({"do": "incrementalAlterConfigs", "type": "TOPIC", "name": topic, "ops": ops}),
        )?;
        // With acks=all, both replicas have each record.
        let generate = json!({"count": 100, "size": 100});
        driver.call(&json!({"do": "produce", "topic": topic, "generate": generate}))?;
        let describe = json!({"do": "describeTopics", "topics": [topic]});
        let seen = driver.call(&describe)?[topic]["partitions"][0].take();
        assert_eq!(seen["leader"], replicas[0], "{seen}");
        assert_eq!(seen["isr"].as_array().map(Vec::len), Some(2), "{seen}");
        let seen =
            driver.call(&json!({"do": "consume", "topic": topic, "count": 100, "brief": true}))?;
        assert_eq!(seen["count"], json!(100), "{topic}");
    }
    Ok(())
}

/// Checks topic creation, produce and consume, config changes and replication through both the Ottla and Kafka brokers.
fn check_mixed_cluster(
    ottla: &mut NodeFixture,
    kafka_driver: &mut Driver,
    kafka: &Node,
) -> Result<()> {
    wait_for_both_brokers(kafka_driver)?;
    wait_for_both_brokers(&mut ottla.driver)?;
    wait_for_topics(kafka_driver, &["before"])?;
    // Topics created through either node become visible on both.
    create_topic(&mut ottla.driver, "on-two", json!({"0": [2]}))?;
    create_topic(kafka_driver, "on-one", json!({"0": [1]}))?;
    wait_for_topics(kafka_driver, &["on-two", "on-one"])?;
    wait_for_topics(&mut ottla.driver, &["on-two", "on-one"])?;
    for topic in ["on-one", "on-two"] {
        let generate = json!({"count": 100, "size": 100});
        kafka_driver.call(&json!({"do": "produce", "topic": topic, "generate": generate}))?;
        let seen = ottla
            .driver
            .call(&json!({"do": "consume", "topic": topic, "count": 100, "brief": true}))?;
        assert_eq!(seen["count"], json!(100), "{topic}");
    }
    let config = json!({"do": "incrementalAlterConfigs", "type": "TOPIC", "name": "on-two", "ops": [["SET", "retention.ms", "70000"]]});
    kafka_driver.call(&config)?;
    let described = json!({"do": "describeConfigs", "type": "TOPIC", "name": "on-two"});
    wait_until("the config change on both brokers", PROPAGATION_TIMEOUT, || {
        [&mut ottla.driver, kafka_driver].into_iter().all(|driver| {
            let configs = driver.call(&described).unwrap_or_default();
            configs["retention.ms"]["value"] == json!("70000")
        })
    })?;
    check_mutual_replication(kafka_driver)?;
    check_listed_as_observer(&["--bootstrap-server", ottla.node.bootstrap()])?;
    check_listed_as_observer(&["--bootstrap-server", kafka.bootstrap()])?;
    check_listed_as_observer(&["--bootstrap-controller", ottla.node.controller_address()])?;
    check_ottla_lists_observer(&ottla.node)
}

#[test]
fn kafka_broker_replicates_the_metadata_log() -> Result<()> {
    ensure_java!();
    let mut ottla = NodeFixture::start()?;
    ottla.create_topic("before", 3)?;
    let mut kafka = start_kafka_broker(&ottla.node)?;
    let mut kafka_driver = Driver::start(kafka.bootstrap())?;
    check_mixed_cluster(&mut ottla, &mut kafka_driver, &kafka)
        .with_context(|| kafka.output_tail())?;
    // Stop and restart the Kafka broker. It is fenced, and then catches up on the changes that it missed.
    kafka.stop()?;
    wait_until("the stopped broker to be fenced", PROPAGATION_TIMEOUT, || {
        let seen = ottla.driver.call(&json!({"do": "describeCluster"})).unwrap_or_default();
        seen["nodes"].as_array().is_some_and(|nodes| nodes.len() == 1)
    })?;
    create_topic(&mut ottla.driver, "meanwhile", json!({"0": [1]}))?;
    kafka.restart()?;
    let mut kafka_driver = Driver::start(kafka.bootstrap())?;
    wait_for_topics(&mut kafka_driver, &["before", "on-one", "on-two", "meanwhile"])?;
    wait_for_both_brokers(&mut kafka_driver)?;
    let seen = kafka_driver
        .call(&json!({"do": "consume", "topic": "on-two", "count": 100, "brief": true}))?;
    assert_eq!(seen["count"], json!(100));
    // Kill and restart our node, which is the controller, while the Kafka broker keeps running.
    ottla.node.kill9()?;
    ottla.node.restart()?;
    create_topic(&mut ottla.driver, "after", json!({"0": [2]}))?;
    wait_for_topics(&mut kafka_driver, &["after"]).with_context(|| kafka.output_tail())
}

/// Kafka ignores the read-ahead positions and repeats records, which the follower must neither append nor provoke again.
#[test]
fn follower_stops_reading_ahead_from_a_kafka_leader() -> Result<()> {
    ensure_java!();
    let http = ottla_testkit::free_address()?;
    let mut ottla =
        Node::prepare(NodeOptions::default().with_property("ottla.http.listener", &http))?;
    ottla.format(NodeKind::Ottla)?;
    ottla.delay_syncs(Duration::from_millis(10));
    ottla.start_as(NodeKind::Ottla)?;
    let kafka = start_kafka_broker(&ottla)?;
    let mut driver = Driver::start(kafka.bootstrap())?;
    wait_for_both_brokers(&mut driver)?;
    create_topic(&mut driver, "backlog", json!({"0": [2]}))?;
    let generate = json!({"count": 6_000, "size": 1_000});
    driver.call(&json!({"do": "produce", "topic": "backlog", "generate": generate}))?;
    let reassign = ["partition", "move", "backlog", "--to", "2,1"];
    ottla_testkit::run_ottla_at(ottla.bootstrap(), &reassign, "")?;
    let segment =
        |node: &Node| std::fs::read(node.data_dir().join("backlog-0/00000000000000000000.log"));
    ensure!(segment(&ottla)? == segment(&kafka)?, "the replicas differ");
    let (_, metrics) = ottla_testkit::http_get(&http, "/metrics")?;
    let count = metrics.lines().find(|line| line.starts_with("ottla_replica_read_ahead_fetches"));
    assert_eq!(count, Some("ottla_replica_read_ahead_fetches_total 1"));
    Ok(())
}

/// Returns options with short segments and low retention, so that a snapshot soon replaces the metadata log's start.
fn short_metadata_retention() -> NodeOptions {
    NodeOptions::default()
        .with_property("metadata.log.segment.ms", "200")
        .with_property("metadata.log.max.record.bytes.between.snapshots", "20000")
        .with_property("metadata.max.retention.bytes", "20000")
        .with_property("metadata.max.idle.interval.ms", "100")
}

fn grow_until_first_segment_is_deleted(driver: &mut Driver, node: &Node) -> Result<()> {
    let first = node.data_dir().join("__cluster_metadata-0/00000000000000000000.log");
    let mut next = 0;
    wait_until("the first metadata segment to be deleted", PROPAGATION_TIMEOUT, || {
        let topic = format!("many-{next:03}");
        next += 1;
        let created = driver
            .call(&json!({"do": "createTopics", "topic": topic, "partitions": 50, "factor": 1}));
        created.is_ok() && !first.exists()
    })?;
    ensure!(
        node.metadata_snapshots()
            .iter()
            .any(|path| path.metadata().is_ok_and(|m| m.len() > 10_000))
    );
    Ok(())
}

#[test]
fn kafka_broker_bootstraps_from_a_snapshot() -> Result<()> {
    ensure_java!();
    let dynamic = short_metadata_retention().with_property("controller.quorum.voters", "");
    for options in [short_metadata_retention(), dynamic] {
        let mut ottla = NodeFixture::start_with(options)?;
        ottla.create_topic("before", 3)?;
        grow_until_first_segment_is_deleted(&mut ottla.driver, &ottla.node)?;
        let kafka = start_kafka_broker(&ottla.node)?;
        ensure!(!kafka.metadata_snapshots().is_empty(), "the broker has not fetched a snapshot");
        let mut kafka_driver = Driver::start(kafka.bootstrap())?;
        wait_for_topics(&mut kafka_driver, &["many-000"])?;
        check_mixed_cluster(&mut ottla, &mut kafka_driver, &kafka)
            .with_context(|| kafka.output_tail())?;
    }
    Ok(())
}

#[test]
fn kafka_broker_runs_under_a_dedicated_controller() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default().with_property("process.roles", "controller");
    let controller = Node::start(NodeKind::under_test(), options)?;
    let kafka = start_kafka_broker(&controller)?;
    let mut kafka_driver = Driver::start(kafka.bootstrap())?;
    create_topic(&mut kafka_driver, "alone", json!({"0": [2]}))?;
    wait_for_topics(&mut kafka_driver, &["alone"])?;
    let generate = json!({"count": 100, "size": 100});
    kafka_driver.call(&json!({"do": "produce", "topic": "alone", "generate": generate}))?;
    let seen = kafka_driver.call(
        &json!({"do": "consume", "topic": "alone", "count": 100, "group": "g", "brief": true}),
    )?;
    assert_eq!(seen["count"], json!(100));
    check_listed_as_observer(&["--bootstrap-controller", controller.controller_address()])?;
    check_listed_as_observer(&["--bootstrap-server", kafka.bootstrap()])
}

#[test]
fn ottla_broker_runs_under_a_kafka_controller() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default().with_property("process.roles", "controller");
    let mut controller = Node::start(NodeKind::Kafka, options)?;
    let options = NodeOptions::default().with_property("node.id", "2");
    let mut ottla = Node::start_broker(NodeKind::Ottla, &controller, options)?;
    let check_round_trip = |ottla: &Node, topic: &str| -> Result<()> {
        let mut driver = Driver::start(ottla.bootstrap())?;
        create_topic(&mut driver, topic, json!({"0": [2]}))?;
        wait_for_topics(&mut driver, &[topic])?;
        let generate = json!({"count": 100, "size": 100});
        driver.call(&json!({"do": "produce", "topic": topic, "generate": generate}))?;
        let seen = driver.call(
            &json!({"do": "consume", "topic": topic, "count": 100, "group": topic, "brief": true}),
        )?;
        assert_eq!(seen["count"], json!(100));
        Ok(())
    };
    check_round_trip(&ottla, "first")
        .with_context(|| format!("{}\n{}", ottla.output_tail(), controller.output_tail()))?;
    // The broker resumes from its own disk after a restart, and survives a restart of the controller.
    ottla.stop()?;
    ottla.restart()?;
    check_round_trip(&ottla, "second").with_context(|| ottla.output_tail())?;
    controller.kill9()?;
    controller.restart()?;
    check_round_trip(&ottla, "third").with_context(|| ottla.output_tail())?;
    ottla.stop().map(drop)
}
