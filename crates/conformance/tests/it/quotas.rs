//! Client quotas throttle third-party clients without losing records, and for as long as Kafka does.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ottla_conformance::script::{self, Entrance, Side};
use ottla_conformance::{RawClient, Setup, ensure_java};
use ottla_protocol::ApiKey;
use ottla_testkit::{Kind, Node, NodeOptions, wait_for, wait_until};
use serde_json::Value as Json;

const LIMIT: Duration = Duration::from_secs(60);

const FETCH: &str = r#"Fetch 12 {"replicaId": -1, "maxWaitMs": 0, "minBytes": 1, "maxBytes": 1, "topics": [{"topic": "q", "partitions": [{"partition": 0, "currentLeaderEpoch": -1, "fetchOffset": 0, "lastFetchedEpoch": -1, "partitionMaxBytes": 1}]}]}"#;
const CREATE: &str = r#"CreateTopics 7 {"topics": [{"name": "q", "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000}"#;
const PRODUCE: &str = r#"Produce 9 {"acks": 1, "timeoutMs": 20000, "topicData": [{"name": "q", "partitionData": [{"index": 0, "records": "batch:count=1,size=12000"}]}]}"#;

/// A connection that sends script requests to a broker.
struct Asked {
    side: Side,
    number: u32,
}

impl Asked {
    fn start(kind: Kind) -> Result<(Node, Self)> {
        let node = Node::start(kind, NodeOptions::default())?;
        let side = Side::connect(&node)?;
        Ok((node, Self { side, number: 0 }))
    }

    /// Sends a request. Each `#` is replaced with a number that is new for every request.
    fn ask(&mut self, line: &str) -> Result<Json> {
        self.number += 1;
        let steps = script::parse(&line.replace('#', &self.number.to_string()))?;
        let step = steps.first().context("the script is empty")?;
        self.side.execute(step, *step.versions.start())
    }

    /// Creates a topic and produces a 12 kB batch to it.
    fn write(&mut self) -> Result<()> {
        self.ask(CREATE)?;
        // A new topic may not have a leader yet.
        wait_until("a leader", LIMIT, || {
            let answer = self.ask(PRODUCE).unwrap_or_default();
            answer["responses"][0]["partitionResponses"][0]["errorCode"] == 0
        })
    }

    /// Sets or removes the default user quota.
    fn quota(&mut self, key: &str, value: Option<f64>) -> Result<()> {
        let op = match value {
            Some(value) => format!(r#"{{"key": "{key}", "value": {value}, "remove": false}}"#),
            None => format!(r#"{{"key": "{key}", "value": 0, "remove": true}}"#),
        };
        let entity = r#"{"entityType": "user", "entityName": null}"#;
        let entry = format!(r#"{{"entity": [{entity}], "ops": [{op}]}}"#);
        let answer = self.ask(&format!(r#"AlterClientQuotas 1 {{"entries": [{entry}]}}"#))?;
        ensure!(answer["entries"][0]["errorCode"] == 0, "{answer}");
        Ok(())
    }

    /// Repeats the request until the response has a throttle time, and returns both. A quota takes effect only shortly
    /// after it is set.
    fn first_wait(&mut self, line: &str) -> Result<(f64, Json)> {
        wait_for("the quota to take effect", LIMIT, || {
            let answer = self.ask(line).ok()?;
            let wait = answer["throttleTimeMs"].as_f64().filter(|wait| 0.0 < *wait)?;
            Some((wait, answer))
        })
    }
}

/// Returns the throttle time in milliseconds that each type of quota causes on this broker.
fn waits(kind: Kind) -> Result<Vec<(&'static str, f64)>> {
    let (_node, mut asked) = Asked::start(kind)?;
    let mut waits = Vec::new();
    asked.write()?;

    asked.quota("producer_byte_rate", Some(1000.0))?;
    let (wait, _) = asked.first_wait(PRODUCE)?;
    waits.push(("bytes sent", wait));
    let begun = Instant::now();
    asked.quota("producer_byte_rate", None)?;
    ensure!(
        wait / 1e3 - 0.1 < begun.elapsed().as_secs_f64(),
        "the connection was muted for less than {wait} ms"
    );

    // The quota covers more than one batch but less than two.
    asked.quota("consumer_byte_rate", Some(2000.0))?;
    let (wait, answer) = asked.first_wait(FETCH)?;
    waits.push(("bytes read", wait));
    ensure!(
        answer["responses"] == Json::Array(Vec::new()),
        "a throttled fetch returned records: {answer}"
    );
    asked.quota("consumer_byte_rate", None)?;

    // Lower than the cost of any request, so that the throttle time is the maximum.
    asked.quota("request_percentage", Some(0.000_001))?;
    let (wait, _) = asked.first_wait(r#"Metadata 9 {"topics": []}"#)?;
    waits.push(("requests", wait));
    asked.quota("request_percentage", None)?;

    asked.quota("controller_mutation_rate", Some(2.0))?;
    let create = |version| {
        format!(
            r##"CreateTopics {version} {{"topics": [{{"name": "m#", "numPartitions": 24, "replicationFactor": 1}}], "timeoutMs": 20000}}"##
        )
    };
    let (wait, answer) = asked.first_wait(&create(7))?;
    waits.push(("partitions rejected", wait));
    ensure!(answer["topics"][0]["errorCode"] == 89, "{answer}");
    let (wait, answer) = asked.first_wait(&create(5))?;
    ensure!(
        answer["topics"][0]["errorCode"] == 0,
        "an old client should not be rejected: {answer}"
    );
    waits.push(("partitions created", wait));
    Ok(waits)
}

#[test]
fn clients_wait_for_as_long_as_with_kafka() -> Result<()> {
    ensure_java!();
    let (kafka, ottla) = (waits(Kind::Kafka)?, waits(Kind::target())?);
    for ((what, kafka), (_, ottla)) in kafka.iter().zip(&ottla) {
        println!("{what}: {kafka} ms with Kafka, {ottla} ms with Ottla");
    }
    for ((what, kafka), (_, ottla)) in kafka.iter().zip(&ottla) {
        // Kafka also counts response headers, and quota is replenished while a topic is being created.
        let allowed = if *what == "bytes sent" || *what == "requests" { 5.0 } else { 400.0 };
        ensure!(
            (kafka - ottla).abs() <= allowed,
            "{what}: {kafka} ms with Kafka, {ottla} ms with Ottla"
        );
    }
    Ok(())
}

#[test]
fn javas_clients_are_slowed_down_and_lose_nothing() -> Result<()> {
    ensure_java!();
    let mut setup = Setup::start()?;
    setup.topic("slow", 1)?;
    let quotas = "producer_byte_rate=100000,consumer_byte_rate=100000";
    let alter = ["--alter", "--add-config", quotas, "--entity-type", "clients", "--entity-default"];
    setup.online("kafka-configs", &alter)?;
    // 1.5 MB: ten seconds' worth of quota passes immediately, and the rest takes five seconds.
    let bootstrap = format!("bootstrap.servers={}", setup.node.bootstrap());
    let mut send = vec!["--topic", "slow", "--num-records", "150", "--record-size", "10000"];
    send.extend(["--throughput", "-1", "--print-metrics", "--command-property", &bootstrap]);
    let begun = Instant::now();
    let ran = setup.tool("kafka-producer-perf-test", &send, "")?;
    ensure!(ran.code == Some(0), "{}{}", ran.stdout, ran.stderr);
    ensure!(
        Duration::from_secs(4) < begun.elapsed(),
        "the producer was not throttled:\n{}",
        ran.stdout
    );
    let said = ran.stdout.lines().find(|line| line.contains("produce-throttle-time-max"));
    let said = said.with_context(|| ran.stdout.clone())?;
    ensure!(!said.trim_end().ends_with(": 0.000"), "the producer saw no throttle time: {said}");
    let read =
        ["--topic", "slow", "--from-beginning", "--max-messages", "150", "--timeout-ms", "30000"];
    let begun = Instant::now();
    let out = setup.online("kafka-console-consumer", &read)?;
    ensure!(out.lines().count() == 150, "{} records", out.lines().count());
    ensure!(Duration::from_secs(4) < begun.elapsed(), "the consumer was not throttled");
    Ok(())
}

#[test]
fn a_batch_that_alone_is_too_much_is_read_all_the_same() -> Result<()> {
    if Kind::target() == Kind::Kafka {
        // Kafka never sends such a batch.
        return Ok(());
    }
    let (_node, mut asked) = Asked::start(Kind::Ottla)?;
    asked.write()?;
    asked.quota("consumer_byte_rate", Some(1000.0))?;
    let (wait, answer) = asked.first_wait(FETCH)?;
    ensure!(answer["responses"] != Json::Array(Vec::new()), "{answer}");
    ensure!((2000.0..2200.0).contains(&wait), "unexpected throttle time of {wait} ms");
    let (_, answer) = asked.first_wait(FETCH)?;
    ensure!(
        answer["responses"] == Json::Array(Vec::new()),
        "the next fetch should be empty: {answer}"
    );
    Ok(())
}

#[test]
fn an_address_gets_new_connections_at_its_rate() -> Result<()> {
    ensure_java!();
    let (node, mut asked) = Asked::start(Kind::target())?;
    let entry = r#"{"entity": [{"entityType": "ip", "entityName": null}], "ops": [{"key": "connection_creation_rate", "value": 1, "remove": false}]}"#;
    let answer = asked.ask(&format!(r#"AlterClientQuotas 1 {{"entries": [{entry}]}}"#))?;
    ensure!(answer["entries"][0]["errorCode"] == 0, "{answer}");
    let serves_new = || {
        let connected = RawClient::connect(node.bootstrap());
        connected.and_then(|mut new| new.exchange(ApiKey::ApiVersions, 0, &[])).is_ok()
    };
    wait_until("a connection to be rejected", LIMIT, || !serves_new())?;
    // Existing connections are still served.
    ensure!(!asked.ask("ApiVersions 0")?.is_string());
    wait_until("a connection to be served again", LIMIT, serves_new)
}

/// Of two users with the same workload, only the one with a quota is throttled.
#[test]
fn a_user_has_a_quota_of_its_own() -> Result<()> {
    ensure_java!();
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required user_bob=\"b\" user_eve=\"e\";";
    for kind in [Kind::Kafka, Kind::Ottla] {
        let mut options = NodeOptions::default()
            .with(
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
            )
            .with("sasl.enabled.mechanisms", "PLAIN")
            .with("listener.name.login.plain.sasl.jaas.config", users);
        options.listeners = vec!["LOGIN"];
        let node = Node::start(kind, options)?;
        let mut asked = Asked { side: Side::connect(&node)?, number: 0 };
        asked.write()?;
        let entity = r#"{"entityType": "user", "entityName": "bob"}"#;
        let op = r#"{"key": "producer_byte_rate", "value": 1000, "remove": false}"#;
        let entry = format!(r#"{{"entity": [{entity}], "ops": [{op}]}}"#);
        let answer = asked.ask(&format!(r#"AlterClientQuotas 1 {{"entries": [{entry}]}}"#))?;
        ensure!(answer["entries"][0]["errorCode"] == 0, "{kind:?}: {answer}");
        let entrance = |user: &str, password: &str| -> Result<Entrance> {
            let login = Some((user.to_owned(), password.to_owned()));
            Ok(Entrance { address: node.listener("LOGIN")?.to_owned(), login })
        };
        asked.side.change_client(entrance("bob", "b")?, false)?;
        asked.first_wait(PRODUCE).with_context(|| format!("{kind:?}"))?;
        asked.side.change_client(entrance("eve", "e")?, false)?;
        for _ in 0..3 {
            let answer = asked.ask(PRODUCE)?;
            ensure!(answer["throttleTimeMs"] == 0, "{kind:?}: {answer}");
        }
    }
    Ok(())
}
