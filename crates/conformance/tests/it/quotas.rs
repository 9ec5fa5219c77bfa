//! Client quotas throttle third-party clients without losing records, with the same throttle times as Kafka.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ottla_conformance::script::{self, Endpoint, ScriptRunner};
use ottla_conformance::{NodeFixture, RawClient, ensure_java};
use ottla_protocol::ApiKey;
use ottla_testkit::{Node, NodeKind, NodeOptions, wait_for, wait_until};
use serde_json::Value as Json;

const TIMEOUT: Duration = Duration::from_secs(60);

const FETCH: &str = r#"Fetch 12 {"replicaId": -1, "maxWaitMs": 0, "minBytes": 1, "maxBytes": 1, "topics": [{"topic": "q", "partitions": [{"partition": 0, "currentLeaderEpoch": -1, "fetchOffset": 0, "lastFetchedEpoch": -1, "partitionMaxBytes": 1}]}]}"#;
const CREATE: &str = r#"CreateTopics 7 {"topics": [{"name": "q", "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000}"#;
const PRODUCE: &str = r#"Produce 9 {"acks": 1, "timeoutMs": 20000, "topicData": [{"name": "q", "partitionData": [{"index": 0, "records": "batch:count=1,size=12000"}]}]}"#;

/// A connection that sends script requests to a broker.
struct QuotaClient {
    runner: ScriptRunner,
    sequence: u32,
}

impl QuotaClient {
    fn start(kind: NodeKind) -> Result<(Node, Self)> {
        let node = Node::start(kind, NodeOptions::default())?;
        let runner = ScriptRunner::connect(&node)?;
        Ok((node, Self { runner, sequence: 0 }))
    }

    /// Sends a request. Each `#` is replaced with a number that is new for every request.
    fn send(&mut self, line: &str) -> Result<Json> {
        self.sequence += 1;
        let steps = script::parse(&line.replace('#', &self.sequence.to_string()))?;
        let step = steps.first().context("the script is empty")?;
        self.runner.execute(step, *step.versions.start())
    }

    /// Creates a topic and produces a 12 kB batch to it.
    fn create_and_produce(&mut self) -> Result<()> {
        self.send(CREATE)?;
        // A new topic may not have a leader yet.
        wait_until("a leader", TIMEOUT, || {
            let response = self.send(PRODUCE).unwrap_or_default();
            response["responses"][0]["partitionResponses"][0]["errorCode"] == 0
        })
    }

    /// Sets or removes the default user quota.
    fn set_default_quota(&mut self, key: &str, value: Option<f64>) -> Result<()> {
        let op = match value {
            Some(value) => format!(r#"{{"key": "{key}", "value": {value}, "remove": false}}"#),
            None => format!(r#"{{"key": "{key}", "value": 0, "remove": true}}"#),
        };
        let entity = r#"{"entityType": "user", "entityName": null}"#;
        let entry = format!(r#"{{"entity": [{entity}], "ops": [{op}]}}"#);
        let response = self.send(&format!(r#"AlterClientQuotas 1 {{"entries": [{entry}]}}"#))?;
        ensure!(response["entries"][0]["errorCode"] == 0, "{response}");
        Ok(())
    }

    /// Repeats the request until it is throttled, because a new quota takes a moment to apply. Returns the throttle
    /// time in milliseconds and the response.
    fn send_until_throttled(&mut self, line: &str) -> Result<(f64, Json)> {
        wait_for("the quota to take effect", TIMEOUT, || {
            let response = self.send(line).ok()?;
            let throttle_ms =
                response["throttleTimeMs"].as_f64().filter(|throttle_ms| 0.0 < *throttle_ms)?;
            Some((throttle_ms, response))
        })
    }
}

/// Returns the throttle time in milliseconds that each type of quota causes on this broker.
fn measure_throttle_times(kind: NodeKind) -> Result<Vec<(&'static str, f64)>> {
    let (_node, mut client) = QuotaClient::start(kind)?;
    let mut times = Vec::new();
    client.create_and_produce()?;

    client.set_default_quota("producer_byte_rate", Some(1000.0))?;
    let (throttle_ms, _) = client.send_until_throttled(PRODUCE)?;
    times.push(("bytes sent", throttle_ms));
    let started = Instant::now();
    client.set_default_quota("producer_byte_rate", None)?;
    ensure!(
        throttle_ms / 1e3 - 0.1 < started.elapsed().as_secs_f64(),
        "the connection was muted for less than {throttle_ms} ms"
    );

    // The quota allows 20 kB per ten-second window, so the second fetch of the 12 kB batch is throttled.
    client.set_default_quota("consumer_byte_rate", Some(2000.0))?;
    let (throttle_ms, response) = client.send_until_throttled(FETCH)?;
    times.push(("bytes read", throttle_ms));
    ensure!(
        response["responses"] == Json::Array(Vec::new()),
        "a throttled fetch returned records: {response}"
    );
    client.set_default_quota("consumer_byte_rate", None)?;

    // Any request exceeds this quota by so much that it gets the maximum throttle time.
    client.set_default_quota("request_percentage", Some(0.000_001))?;
    let (throttle_ms, _) = client.send_until_throttled(r#"Metadata 9 {"topics": []}"#)?;
    times.push(("requests", throttle_ms));
    client.set_default_quota("request_percentage", None)?;

    client.set_default_quota("controller_mutation_rate", Some(2.0))?;
    let create = |version| {
        format!(
            r##"CreateTopics {version} {{"topics": [{{"name": "m#", "numPartitions": 24, "replicationFactor": 1}}], "timeoutMs": 20000}}"##
        )
    };
    let (throttle_ms, response) = client.send_until_throttled(&create(7))?;
    times.push(("partitions rejected", throttle_ms));
    ensure!(response["topics"][0]["errorCode"] == 89, "{response}");
    let (throttle_ms, response) = client.send_until_throttled(&create(5))?;
    ensure!(
        response["topics"][0]["errorCode"] == 0,
        "an old client should not be rejected: {response}"
    );
    times.push(("partitions created", throttle_ms));
    Ok(times)
}

#[test]
fn throttle_times_match_kafka() -> Result<()> {
    ensure_java!();
    let (kafka, ottla) =
        (measure_throttle_times(NodeKind::Kafka)?, measure_throttle_times(NodeKind::under_test())?);
    for ((label, kafka), (_, ottla)) in kafka.iter().zip(&ottla) {
        println!("{label}: {kafka} ms with Kafka, {ottla} ms with Ottla");
    }
    for ((label, kafka), (_, ottla)) in kafka.iter().zip(&ottla) {
        // Use a wider tolerance for fetches, where Kafka also counts the response headers, and for topic creation,
        // during which the quota is replenished.
        let tolerance = if *label == "bytes sent" || *label == "requests" { 5.0 } else { 400.0 };
        ensure!(
            (kafka - ottla).abs() <= tolerance,
            "{label}: {kafka} ms with Kafka, {ottla} ms with Ottla"
        );
    }
    Ok(())
}

/// With `acks=0`, one failed partition closes the connection, although the others have been written.
#[test]
fn request_that_closes_its_connection_is_charged() -> Result<()> {
    const PARTLY_FAILING: &str = r#"Produce 9 {"acks": 0, "timeoutMs": 20000, "topicData": [{"name": "q", "partitionData": [{"index": 0, "records": "batch:count=1,size=100000"}, {"index": 9, "records": "batch:count=1,size=1"}]}]}"#;

    ensure_java!();
    for kind in [NodeKind::Kafka, NodeKind::Ottla] {
        let (_node, mut client) = QuotaClient::start(kind)?;
        client.create_and_produce()?;
        client.set_default_quota("producer_byte_rate", Some(1000.0))?;

        let small = PRODUCE.replace("size=12000", "size=1");
        let (closed, throttle_ms) = wait_for("the quota to take effect", TIMEOUT, || {
            let closed = client.send(PARTLY_FAILING).ok()?;
            let throttle_ms = client.send(&small).ok()?["throttleTimeMs"].as_f64()?;
            (throttle_ms > 0.0).then_some((closed, throttle_ms))
        })?;

        // 100 kB take 100 s at this rate, of which 10 s are the allowance.
        ensure!(closed.is_string(), "{kind:?}: {closed}");
        ensure!((89_000.0..92_000.0).contains(&throttle_ms), "{kind:?}: {throttle_ms} ms");
    }
    Ok(())
}

#[test]
fn java_clients_are_throttled_without_losing_records() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("slow", 1)?;
    let quotas = "producer_byte_rate=100000,consumer_byte_rate=100000";
    let alter = ["--alter", "--add-config", quotas, "--entity-type", "clients", "--entity-default"];
    setup.tool_stdout("kafka-configs", &alter)?;
    // Send 1.5 MB at a quota of 100 kB/s. The first 1 MB (a ten-second window) passes at once; the rest takes 5 s.
    let bootstrap = format!("bootstrap.servers={}", setup.node.bootstrap());
    let mut send = vec!["--topic", "slow", "--num-records", "150", "--record-size", "10000"];
    send.extend(["--throughput", "-1", "--print-metrics", "--command-property", &bootstrap]);
    let started = Instant::now();
    let output = setup.run_kafka_tool("kafka-producer-perf-test", &send, "")?;
    ensure!(output.code == Some(0), "{}{}", output.stdout, output.stderr);
    ensure!(
        Duration::from_secs(4) < started.elapsed(),
        "the producer was not throttled:\n{}",
        output.stdout
    );
    let metric = output.stdout.lines().find(|line| line.contains("produce-throttle-time-max"));
    let metric = metric.with_context(|| output.stdout.clone())?;
    ensure!(!metric.trim_end().ends_with(": 0.000"), "the producer saw no throttle time: {metric}");
    let read =
        ["--topic", "slow", "--from-beginning", "--max-messages", "150", "--timeout-ms", "30000"];
    let started = Instant::now();
    let out = setup.tool_stdout("kafka-console-consumer", &read)?;
    ensure!(out.lines().count() == 150, "{} records", out.lines().count());
    ensure!(Duration::from_secs(4) < started.elapsed(), "the consumer was not throttled");
    Ok(())
}

#[test]
fn batch_larger_than_the_quota_is_still_fetched() -> Result<()> {
    if NodeKind::under_test() == NodeKind::Kafka {
        // Skip Kafka, which never returns a batch that is larger than the quota.
        return Ok(());
    }
    let (_node, mut client) = QuotaClient::start(NodeKind::Ottla)?;
    client.create_and_produce()?;
    client.set_default_quota("consumer_byte_rate", Some(1000.0))?;
    let (throttle_ms, response) = client.send_until_throttled(FETCH)?;
    ensure!(response["responses"] != Json::Array(Vec::new()), "{response}");
    ensure!(
        (2000.0..2200.0).contains(&throttle_ms),
        "unexpected throttle time of {throttle_ms} ms"
    );
    let (_, response) = client.send_until_throttled(FETCH)?;
    ensure!(
        response["responses"] == Json::Array(Vec::new()),
        "the next fetch should be empty: {response}"
    );
    Ok(())
}

#[test]
fn per_ip_connection_rate_is_enforced() -> Result<()> {
    ensure_java!();
    let (node, mut client) = QuotaClient::start(NodeKind::under_test())?;
    let entry = r#"{"entity": [{"entityType": "ip", "entityName": null}], "ops": [{"key": "connection_creation_rate", "value": 1, "remove": false}]}"#;
    let response = client.send(&format!(r#"AlterClientQuotas 1 {{"entries": [{entry}]}}"#))?;
    ensure!(response["entries"][0]["errorCode"] == 0, "{response}");
    let accepts_connection = || {
        let connected = RawClient::connect(node.bootstrap());
        connected.and_then(|mut new| new.exchange(ApiKey::ApiVersions, 0, &[])).is_ok()
    };
    wait_until("a connection to be rejected", TIMEOUT, || !accepts_connection())?;
    // Existing connections are still served.
    ensure!(!client.send("ApiVersions 0")?.is_string());
    wait_until("a connection to be served again", TIMEOUT, accepts_connection)
}

/// Of two users with the same workload, only the one with a quota is throttled.
#[test]
fn user_quota_applies_only_to_that_user() -> Result<()> {
    ensure_java!();
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required user_bob=\"b\" user_eve=\"e\";";
    for kind in [NodeKind::Kafka, NodeKind::Ottla] {
        let mut options = NodeOptions::default()
            .with_property(
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
            )
            .with_property("sasl.enabled.mechanisms", "PLAIN")
            .with_property("listener.name.login.plain.sasl.jaas.config", users);
        options.listeners = vec!["LOGIN"];
        let node = Node::start(kind, options)?;
        let mut client = QuotaClient { runner: ScriptRunner::connect(&node)?, sequence: 0 };
        client.create_and_produce()?;
        let entity = r#"{"entityType": "user", "entityName": "bob"}"#;
        let op = r#"{"key": "producer_byte_rate", "value": 1000, "remove": false}"#;
        let entry = format!(r#"{{"entity": [{entity}], "ops": [{op}]}}"#);
        let response = client.send(&format!(r#"AlterClientQuotas 1 {{"entries": [{entry}]}}"#))?;
        ensure!(response["entries"][0]["errorCode"] == 0, "{kind:?}: {response}");
        let endpoint = |user: &str, password: &str| -> Result<Endpoint> {
            let credentials = Some((user.to_owned(), password.to_owned()));
            Ok(Endpoint { address: node.listener("LOGIN")?.to_owned(), credentials })
        };
        client.runner.switch_client(endpoint("bob", "b")?, false)?;
        client.send_until_throttled(PRODUCE).with_context(|| format!("{kind:?}"))?;
        client.runner.switch_client(endpoint("eve", "e")?, false)?;
        for _ in 0..3 {
            let response = client.send(PRODUCE)?;
            ensure!(response["throttleTimeMs"] == 0, "{kind:?}: {response}");
        }
    }
    Ok(())
}
