//! Checks how much each metric increases under a known workload, and the metrics that clients push (KIP-714).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use ottla_conformance::script::{self, ScriptRunner};
use ottla_conformance::{Driver, WellBehavedClient, ensure_java, http_request, run_tool};
use ottla_protocol::{
    ApiKey, DescribeGroupsRequest, DescribeGroupsResponse, HeartbeatRequest, HeartbeatResponse,
    MetadataRequest, MetadataResponse, metadata_request::MetadataRequestTopic,
};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, free_address, run_ottla_at, wait_until};
use serde_json::json;

/// Returns all series with their current values.
fn scrape_series(address: &str) -> Result<BTreeMap<String, f64>> {
    let body = http_request(address, "GET", "/metrics", "")?;
    let lines = body.lines().filter(|line| !line.starts_with('#'));
    let pair = |line: &str| {
        let (name, value) = line.rsplit_once(' ')?;
        Some((name.to_owned(), value.parse().ok()?))
    };
    Ok(lines.filter_map(pair).collect())
}

const ROUNDS: i64 = 7;

pub(crate) fn run_known_workload(well_behaved: &mut WellBehavedClient) -> Result<()> {
    for round in 0..ROUNDS {
        well_behaved.produce_and_fetch(round)?;
    }
    let client = &mut well_behaved.client;
    let groups = ["one", "two", "three"].map(Into::into).to_vec();
    let request = DescribeGroupsRequest { groups, ..DescribeGroupsRequest::default() };
    let described: DescribeGroupsResponse = client.call(ApiKey::DescribeGroups, 5, &request)?;
    ensure!(described.groups.len() == 3, "{described:?}");
    for _ in 0..2 {
        let request = HeartbeatRequest { group_id: "one".into(), ..HeartbeatRequest::default() };
        let response: HeartbeatResponse = client.call(ApiKey::Heartbeat, 3, &request)?;
        ensure!(response.error_code != 0, "a heartbeat succeeded without a coordinator");
    }
    let topic = |name: &str| MetadataRequestTopic {
        name: Some(name.into()),
        ..MetadataRequestTopic::default()
    };
    let request = MetadataRequest {
        topics: Some(vec![topic("honest"), topic("missing"), topic("absent")]),
        ..MetadataRequest::default()
    };
    let response: MetadataResponse = client.call(ApiKey::Metadata, 8, &request)?;
    ensure!(response.topics.len() == 3, "{response:?}");
    Ok(())
}

#[test]
fn known_workload_increases_metrics_exactly() -> Result<()> {
    if NodeKind::under_test() == NodeKind::Kafka {
        // Kafka's metrics are available over JMX only.
        return Ok(());
    }
    let address = free_address()?;
    let options = NodeOptions::default().with_property("ottla.http.listener", &address);
    let mut node = Node::start(NodeKind::Ottla, options)?;
    let mut well_behaved = WellBehavedClient::start(&node)?;
    let before = scrape_series(&address)?;
    run_known_workload(&mut well_behaved)?;
    let after = scrape_series(&address)?;
    let increase = |name: &str| {
        after.get(name).copied().unwrap_or_default() - before.get(name).copied().unwrap_or_default()
    };
    let rounds = f64::from(i32::try_from(ROUNDS)?);
    let requests = "kafka_network_requestmetrics_requests_total";
    let errors = "kafka_network_requestmetrics_errors_total";
    let topics = "kafka_server_brokertopicmetrics";
    let expected = [
        (format!("{requests}{{request=\"Produce\",version=\"8\"}}"), rounds),
        (format!("{requests}{{request=\"FetchConsumer\",version=\"11\"}}"), rounds),
        (format!("{requests}{{request=\"DescribeGroups\",version=\"5\"}}"), 1.0),
        (format!("{requests}{{request=\"Heartbeat\",version=\"3\"}}"), 2.0),
        (format!("{errors}{{request=\"Produce\",error=\"NONE\"}}"), rounds),
        // Kafka counts one error code for the top-level response and one for its partition.
        (format!("{errors}{{request=\"FetchConsumer\",error=\"NONE\"}}"), 2.0 * rounds),
        (format!("{errors}{{request=\"DescribeGroups\",error=\"NOT_COORDINATOR\"}}"), 3.0),
        (format!("{errors}{{request=\"Heartbeat\",error=\"NOT_COORDINATOR\"}}"), 2.0),
        (format!("{errors}{{request=\"Metadata\",error=\"UNKNOWN_TOPIC_OR_PARTITION\"}}"), 2.0),
        (format!("{topics}_messagesin_total{{topic=\"honest\"}}"), rounds),
        (format!("{topics}_totalproducerequests_total{{topic=\"honest\"}}"), rounds),
        (format!("{topics}_totalfetchrequests_total{{topic=\"honest\"}}"), rounds),
        (format!("{topics}_failedproducerequests_total"), 0.0),
        ("kafka_log_log_logendoffset{topic=\"honest\",partition=\"0\"}".to_owned(), rounds),
        ("kafka_network_requestmetrics_totaltimems_count{request=\"Produce\"}".to_owned(), rounds),
    ];
    let mismatches: Vec<_> = expected
        .iter()
        .filter(|(name, delta)| increase(name) != *delta)
        .map(|(name, delta)| format!("{name} increased by {}, expected {delta}", increase(name)))
        .collect();
    ensure!(mismatches.is_empty(), "{mismatches:#?}");
    let value = |name: &str| after.get(name).copied().with_context(|| name.to_owned());
    // Each acknowledged write waits for an fsync, whose duration is part of the total time.
    let syncs = increase("kafka_log_logflushstats_logflushrateandtimems_count");
    ensure!(rounds <= syncs, "only {syncs} fsyncs for {rounds} writes");
    let phase = |name: &str| {
        value(&format!("kafka_network_requestmetrics_{name}_sum{{request=\"Produce\"}}"))
    };
    let parts = phase("requestqueuetimems")? + phase("localtimems")? + phase("remotetimems")?;
    let total = phase("totaltimems")?;
    ensure!(
        (total - parts).abs() <= 0.01 * total + 1.0,
        "the phases add up to {parts}, but the total is {total}"
    );
    for name in ["commit_latency_avg", "commit_latency_max", "election_latency_max"] {
        let milliseconds = value(&format!("kafka_server_raftmetrics_{name}"))?;
        ensure!((0.0..60_000.0).contains(&milliseconds), "{name}: {milliseconds}");
    }
    node.stop().map(drop)
}

/// Starts a node that subscribes to all client metrics, with a push interval of one second.
fn start_with_subscription() -> Result<(Node, String)> {
    let address = free_address()?;
    let options = NodeOptions::default().with_property("ottla.http.listener", &address);
    let node = Node::start(NodeKind::Ottla, options)?;
    let all = ["--alter", "--name", "all", "--metrics", "*", "--interval", "1000"];
    let arguments = [&["--bootstrap-server", node.bootstrap()], &all[..]].concat();
    let output = run_tool("kafka-client-metrics", &arguments, "")?;
    ensure!(output.stdout.contains("Altered client metrics config for all."), "{output:?}");
    Ok((node, address))
}

#[test]
fn request_that_closes_its_connection_is_counted_with_its_errors() -> Result<()> {
    const PRODUCE: &str = r#"Produce 9 {"acks": 0, "timeoutMs": 20000, "topicData": [{"name": "missing", "partitionData": [{"index": 0, "records": "batch:count=1,size=1"}, {"index": 1, "records": "batch:count=1,size=1"}]}]}"#;

    let address = free_address()?;
    let options = NodeOptions::default().with_property("ottla.http.listener", &address);
    let node = Node::start(NodeKind::Ottla, options)?;

    let response = ScriptRunner::connect(&node)?.execute(&script::parse(PRODUCE)?[0], 9)?;
    ensure!(response.is_string(), "the connection stayed open: {response}");

    let series = scrape_series(&address)?;
    for (name, expected) in [
        (r#"requests_total{request="Produce",version="9"}"#, 1.0),
        (r#"errors_total{request="Produce",error="UNKNOWN_TOPIC_OR_PARTITION"}"#, 2.0),
    ] {
        let value = series.get(&format!("kafka_network_requestmetrics_{name}"));
        ensure!(value == Some(&expected), "{name}: {value:?}");
    }
    Ok(())
}

/// Kafka Streams pushes the metrics of its threads together with those of its consumers (KIP-1076).
#[test]
fn streams_application_pushes_its_metrics() -> Result<()> {
    ensure_java!();
    if NodeKind::under_test() == NodeKind::Kafka {
        // Kafka accepts client metrics only with a plugin.
        return Ok(());
    }
    let (mut node, address) = start_with_subscription()?;
    for topic in ["lines", "counts"] {
        run_ottla_at(node.bootstrap(), &["topic", "create", topic], "")?;
    }
    let dir = TempDir::new("streams-metrics")?;
    let mut driver = Driver::start(node.bootstrap())?;
    let config = json!({
        "application.id": "words", "state.dir": dir.path().display().to_string(),
        "num.stream.threads": "1", "commit.interval.ms": "100", "auto.offset.reset": "earliest",
    });
    driver.call(&json!({"do": "countWords", "from": "lines", "to": "counts", "config": config}))?;
    run_ottla_at(node.bootstrap(), &["produce", "lines"], "some words\n")?;
    let sent = || {
        scrape_series(&address).is_ok_and(|all| all.keys().any(|it| it.contains("kafka_stream_")))
    };
    wait_until("Streams metrics", Duration::from_secs(90), sent)?;
    node.stop().map(drop)
}

#[test]
fn clients_push_their_metrics() -> Result<()> {
    ensure_java!();
    if NodeKind::under_test() == NodeKind::Kafka {
        // Kafka accepts client metrics only with a plugin.
        return Ok(());
    }
    let (mut node, address) = start_with_subscription()?;
    let mut producer = Driver::start(node.bootstrap())?;
    let mut consumer = Driver::start(node.bootstrap())?;
    run_ottla_at(node.bootstrap(), &["topic", "create", "t"], "")?;
    let mut step = |step: &str| {
        let config = json!({"transactional.id": "p"});
        let command = json!({
            "do": "producer", "name": "p", "step": step, "config": config, "topic": "t", "value": "x",
        });
        producer.call(&command).map(drop)
    };
    for action in ["init", "begin", "send", "send", "send", "commit"] {
        step(action)?;
    }
    let all_equal_three = |name: &str| {
        let name = format!("org_apache_kafka_{name}{{");
        let all = scrape_series(&address).unwrap_or_default();
        let mut found = all.iter().filter(|(series, _)| series.starts_with(&name)).peekable();
        let java = |series: &str| series.contains("client_software_name=\"apache-kafka-java\"");
        found.peek().is_some() && found.all(|(series, value)| *value == 3.0 && java(series))
    };
    std::thread::scope(|scope| {
        // Java clients may lose metrics that they push while closing. Keep the consumer open by making it wait for a
        // fourth record, which is produced only after its metrics have arrived.
        let config = json!({"group.id": "g", "isolation.level": "read_committed"});
        let read = json!({
            "do": "consume", "topic": "t", "count": 4, "timeout_ms": 90_000, "config": config,
        });
        let reading = scope.spawn(move || consumer.call(&read));
        // Every series of these metrics must reach 3, including the consumer's per-topic series.
        let names = ["producer_record_send_total", "consumer_fetch_manager_records_consumed_total"];
        for name in names {
            wait_until(name, Duration::from_secs(60), || all_equal_three(name))?;
        }
        for action in ["begin", "send", "commit"] {
            step(action)?;
        }
        reading.join().map_err(|_panic| anyhow!("the consumer's thread panicked"))?.map(drop)
    })?;
    let after = scrape_series(&address)?;
    let lag = after.get("kafka_consumergroup_lag{consumergroup=\"g\",topic=\"t\",partition=\"0\"}");
    ensure!(lag == Some(&0.0), "{lag:?}");
    node.stop().map(drop)
}
