//! An Apache Kafka broker under our controller. It replicates the metadata log from the start or from a snapshot,
//! registers, is unfenced, and serves clients according to the controller's decisions.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Driver, Setup, ensure_java, run_tool};
use ottla_testkit::{Kind, Node, NodeOptions, ottla_binary, run_bounded, wait_until};
use serde_json::{Value, json};

/// The timeout for a change to propagate between the controller and a broker.
const SEEN_LIMIT: Duration = Duration::from_secs(60);

fn second_broker(of: &Node) -> Result<Node> {
    // A small limit, so that a snapshot takes several fetches.
    let options = NodeOptions::default()
        .with("node.id", "2")
        .with("controller.quorum.fetch.snapshot.max.bytes", "4096")
        .with("replica.lag.time.max.ms", "2000");
    let started = Node::start_broker(Kind::Kafka, of, options);
    started.with_context(|| of.tail())
}

fn create(driver: &mut Driver, topic: &str, assignment: Value) -> Result<Value> {
    driver.call(&json!({"do": "createTopics", "topic": topic, "assignment": assignment}))
}

/// Waits until a client of this node sees all of these topics.
fn sees(driver: &mut Driver, topics: &[&str]) -> Result<()> {
    let mut seen = Value::Null;
    wait_until("the topics", SEEN_LIMIT, || {
        seen = driver.call(&json!({"do": "listTopics"})).unwrap_or_default();
        let names: Vec<&str> =
            seen.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        topics.iter().all(|topic| names.contains(topic))
    })
    .with_context(|| seen.to_string())
}

/// Waits until a client of this node sees both brokers as alive.
fn sees_both_brokers(driver: &mut Driver) -> Result<()> {
    let mut seen = Value::Null;
    wait_until("both brokers", SEEN_LIMIT, || {
        seen = driver.call(&json!({"do": "describeCluster"})).unwrap_or_default();
        seen["nodes"].as_array().is_some_and(|nodes| nodes.len() == 2)
    })
    .with_context(|| seen.to_string())
}

fn tool(name: &str, arguments: &[&str]) -> Result<String> {
    let ran = run_tool(name, arguments, "")?;
    ensure!(ran.code == Some(0), "{name} {arguments:?}\n{}{}", ran.stdout, ran.stderr);
    Ok(ran.stdout)
}

/// Checks that `kafka-metadata-quorum`, with these bootstrap arguments, lists the second broker as an observer.
fn is_listed_as_observer(asked: &[&str]) -> Result<()> {
    let mut out = String::new();
    wait_until("the observer to be listed", SEEN_LIMIT, || {
        let all = [asked, &["describe", "--replication"]].concat();
        out = tool("kafka-metadata-quorum", &all).unwrap_or_else(|error| format!("{error:#}"));
        let row = out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let row =
            row.into_iter().find(|row| row.first() == Some(&"2") && row.contains(&"Observer"));
        // The columns are node id, directory id, log end offset and lag.
        row.is_some_and(|row| {
            row.get(3).and_then(|lag| lag.parse().ok()).is_some_and(|lag: u64| lag < 5)
        })
    })
    .with_context(|| out.clone())?;
    let status = tool("kafka-metadata-quorum", &[asked, &["describe", "--status"]].concat())?;
    let observers = status.lines().find(|line| line.starts_with("CurrentObservers:"));
    ensure!(observers.is_some_and(|line| line.contains("\"id\": 2")), "{status}");
    Ok(())
}

fn ours_lists_the_observer(node: &Node) -> Result<()> {
    let mut command = std::process::Command::new(ottla_binary()?);
    command.args(["quorum", "describe", "-o", "json", "--bootstrap-server", node.bootstrap()]);
    let ran = run_bounded(&mut command, "", SEEN_LIMIT)?;
    let said: Value = serde_json::from_str(&ran.stdout)
        .with_context(|| format!("{}{}", ran.stdout, ran.stderr))?;
    let replicas = said["replicas"].as_array().context("replicas")?;
    let second = replicas
        .iter()
        .find(|replica| replica["id"] == json!(2))
        .context("node 2 is not listed")?;
    assert_eq!(second["role"], json!("observer"), "{said}");
    Ok(())
}

/// Checks that each broker replicates the partitions that the other leads.
fn replicas_follow_each_other(driver: &mut Driver) -> Result<()> {
    for (topic, replicas) in [("ours-first", json!([1, 2])), ("theirs-first", json!([2, 1]))] {
        create(driver, topic, json!({"0": replicas}))?;
        let ops = json!([["SET", "min.insync.replicas", "2"]]);
        driver.call(
            &json!({"do": "incrementalAlterConfigs", "type": "TOPIC", "name": topic, "ops": ops}),
        )?;
        // With acks=all, both replicas have each record.
        let generate = json!({"count": 100, "size": 100});
        driver.call(&json!({"do": "produce", "topic": topic, "generate": generate}))?;
        let asked = json!({"do": "describeTopics", "topics": [topic]});
        let seen = driver.call(&asked)?[topic]["partitions"][0].take();
        assert_eq!(seen["leader"], replicas[0], "{seen}");
        assert_eq!(seen["isr"].as_array().map(Vec::len), Some(2), "{seen}");
        let seen =
            driver.call(&json!({"do": "consume", "topic": topic, "count": 100, "brief": true}))?;
        assert_eq!(seen["count"], json!(100), "{topic}");
    }
    Ok(())
}

/// Exercises, on both nodes, everything that a broker does under a controller.
fn works_together(ours: &mut Setup, theirs: &mut Driver, kafka: &Node) -> Result<()> {
    sees_both_brokers(theirs)?;
    sees_both_brokers(&mut ours.driver)?;
    sees(theirs, &["before"])?;
    // Topics created through either node become visible on both.
    create(&mut ours.driver, "on-two", json!({"0": [2]}))?;
    create(theirs, "on-one", json!({"0": [1]}))?;
    sees(theirs, &["on-two", "on-one"])?;
    sees(&mut ours.driver, &["on-two", "on-one"])?;
    for topic in ["on-one", "on-two"] {
        let generate = json!({"count": 100, "size": 100});
        theirs.call(&json!({"do": "produce", "topic": topic, "generate": generate}))?;
        let seen = ours
            .driver
            .call(&json!({"do": "consume", "topic": topic, "count": 100, "brief": true}))?;
        assert_eq!(seen["count"], json!(100), "{topic}");
    }
    let config = json!({"do": "incrementalAlterConfigs", "type": "TOPIC", "name": "on-two", "ops": [["SET", "retention.ms", "70000"]]});
    theirs.call(&config)?;
    let described = json!({"do": "describeConfigs", "type": "TOPIC", "name": "on-two"});
    wait_until("the config change on both brokers", SEEN_LIMIT, || {
        [&mut ours.driver, theirs].into_iter().all(|driver| {
            let configs = driver.call(&described).unwrap_or_default();
            configs["retention.ms"]["value"] == json!("70000")
        })
    })?;
    replicas_follow_each_other(theirs)?;
    is_listed_as_observer(&["--bootstrap-server", ours.node.bootstrap()])?;
    is_listed_as_observer(&["--bootstrap-server", kafka.bootstrap()])?;
    is_listed_as_observer(&["--bootstrap-controller", ours.node.controller()])?;
    ours_lists_the_observer(&ours.node)
}

#[test]
fn a_kafka_broker_follows_the_log() -> Result<()> {
    ensure_java!();
    let mut ours = Setup::start()?;
    ours.topic("before", 3)?;
    let mut kafka = second_broker(&ours.node)?;
    let mut theirs = Driver::start(kafka.bootstrap())?;
    works_together(&mut ours, &mut theirs, &kafka).with_context(|| kafka.tail())?;
    // Stop and restart the Kafka broker. It is fenced, and then catches up on the changes that it missed.
    kafka.stop()?;
    wait_until("the stopped broker to be fenced", SEEN_LIMIT, || {
        let seen = ours.driver.call(&json!({"do": "describeCluster"})).unwrap_or_default();
        seen["nodes"].as_array().is_some_and(|nodes| nodes.len() == 1)
    })?;
    create(&mut ours.driver, "meanwhile", json!({"0": [1]}))?;
    kafka.restart()?;
    let mut theirs = Driver::start(kafka.bootstrap())?;
    sees(&mut theirs, &["before", "on-one", "on-two", "meanwhile"])?;
    sees_both_brokers(&mut theirs)?;
    let seen =
        theirs.call(&json!({"do": "consume", "topic": "on-two", "count": 100, "brief": true}))?;
    assert_eq!(seen["count"], json!(100));
    // Kill and restart our node, which is the controller, while the Kafka broker keeps running.
    ours.node.kill9()?;
    ours.node.restart()?;
    create(&mut ours.driver, "after", json!({"0": [2]}))?;
    sees(&mut theirs, &["after"]).with_context(|| kafka.tail())
}

fn checkpoints(node: &Node) -> Vec<PathBuf> {
    let folder = node.data().join("__cluster_metadata-0");
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|file| file.path());
    let mut found: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|e| e == "checkpoint")).collect();
    found.sort();
    found
}

/// Returns options with short segments and low retention, so that the start of the metadata log is soon replaced by a
/// snapshot.
fn forgetful() -> NodeOptions {
    NodeOptions::default()
        .with("metadata.log.segment.ms", "200")
        .with("metadata.log.max.record.bytes.between.snapshots", "20000")
        .with("metadata.max.retention.bytes", "20000")
        .with("metadata.max.idle.interval.ms", "100")
}

fn grow_until_the_start_is_gone(driver: &mut Driver, node: &Node) -> Result<()> {
    let first = node.data().join("__cluster_metadata-0/00000000000000000000.log");
    let mut next = 0;
    wait_until("the first metadata segment to be deleted", SEEN_LIMIT, || {
        let topic = format!("many-{next:03}");
        next += 1;
        let made = driver
            .call(&json!({"do": "createTopics", "topic": topic, "partitions": 50, "factor": 1}));
        made.is_ok() && !first.exists()
    })?;
    ensure!(checkpoints(node).iter().any(|path| path.metadata().is_ok_and(|m| m.len() > 10_000)));
    Ok(())
}

#[test]
fn a_kafka_broker_begins_with_a_snapshot() -> Result<()> {
    ensure_java!();
    let dynamic = forgetful().with("controller.quorum.voters", "");
    for options in [forgetful(), dynamic] {
        let mut ours = Setup::with(options)?;
        ours.topic("before", 3)?;
        grow_until_the_start_is_gone(&mut ours.driver, &ours.node)?;
        let kafka = second_broker(&ours.node)?;
        ensure!(!checkpoints(&kafka).is_empty(), "the broker has not fetched a snapshot");
        let mut theirs = Driver::start(kafka.bootstrap())?;
        sees(&mut theirs, &["many-000"])?;
        works_together(&mut ours, &mut theirs, &kafka).with_context(|| kafka.tail())?;
    }
    Ok(())
}

#[test]
fn kafka_brokers_live_under_a_controller_alone() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default().with("process.roles", "controller");
    let controller = Node::start(Kind::target(), options)?;
    let kafka = second_broker(&controller)?;
    let mut theirs = Driver::start(kafka.bootstrap())?;
    create(&mut theirs, "alone", json!({"0": [2]}))?;
    sees(&mut theirs, &["alone"])?;
    let generate = json!({"count": 100, "size": 100});
    theirs.call(&json!({"do": "produce", "topic": "alone", "generate": generate}))?;
    let seen = theirs.call(
        &json!({"do": "consume", "topic": "alone", "count": 100, "group": "g", "brief": true}),
    )?;
    assert_eq!(seen["count"], json!(100));
    is_listed_as_observer(&["--bootstrap-controller", controller.controller()])?;
    is_listed_as_observer(&["--bootstrap-server", kafka.bootstrap()])
}

#[test]
fn our_broker_lives_under_a_kafka_controller() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default().with("process.roles", "controller");
    let mut controller = Node::start(Kind::Kafka, options)?;
    let options = NodeOptions::default().with("node.id", "2");
    let mut ours = Node::start_broker(Kind::Ottla, &controller, options)?;
    let works = |ours: &Node, topic: &str| -> Result<()> {
        let mut driver = Driver::start(ours.bootstrap())?;
        create(&mut driver, topic, json!({"0": [2]}))?;
        sees(&mut driver, &[topic])?;
        let generate = json!({"count": 100, "size": 100});
        driver.call(&json!({"do": "produce", "topic": topic, "generate": generate}))?;
        let seen = driver.call(
            &json!({"do": "consume", "topic": topic, "count": 100, "group": topic, "brief": true}),
        )?;
        assert_eq!(seen["count"], json!(100));
        Ok(())
    };
    works(&ours, "first").with_context(|| format!("{}\n{}", ours.tail(), controller.tail()))?;
    // The broker resumes from its own disk after a restart, and survives a restart of the controller.
    ours.stop()?;
    ours.restart()?;
    works(&ours, "second").with_context(|| ours.tail())?;
    controller.kill9()?;
    controller.restart()?;
    works(&ours, "third").with_context(|| ours.tail())?;
    ours.stop().map(drop)
}
