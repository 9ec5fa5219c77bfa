//! Share groups with Java's KafkaShareConsumer: the same script against Ottla and Apache Kafka, handover of the group's
//! state between the two, and broker kills.

mod members;
mod rollback;
mod stuck_records;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::script::{self, Endpoint, ScriptRunner};
use ottla_conformance::{Driver, NodeFixture, ensure_java, link_tools};
use ottla_testkit::{
    Cluster, Node, NodeKind, NodeOptions, ottla_binary, run_with_timeout, wait_until,
};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(120);
const SETTINGS: [(&str, &str); 12] = [
    ("group.share.heartbeat.interval.ms", "200"),
    ("group.share.min.heartbeat.interval.ms", "200"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.max.delivery.count.limit", "25"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("share.coordinator.snapshot.update.records.per.snapshot", "2"),
    ("share.coordinator.state.topic.prune.interval.ms", "500"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.max.session.timeout.ms", "600000"),
    ("group.streams.session.timeout.ms", "600000"),
    ("transaction.state.log.num.partitions", "1"),
];

fn options() -> NodeOptions {
    SETTINGS.iter().fold(NodeOptions::default(), |all, (key, value)| all.with_property(key, value))
}

/// Runs the Java driver's share group script. In its transcript, a poll is a list such as `0x1 1x2` (offset `x`
/// delivery count), and `null` is a successful admin call.
fn run_script(kind: NodeKind) -> Result<()> {
    ensure_java!();
    let node = Node::start(kind, options())?;
    let transcript = Driver::start(node.bootstrap())?.call(&json!({"do": "queue.script"}))?;
    let expected = json!({
        "administration": "0x1 1x1 2x1; Stable [[administration-0]]; GroupNotEmptyException; GroupNotEmptyException; \
            GroupNotEmptyException; null; lag 2; 1x1 2x1; null; no offset; 0x1 1x1 2x1; null; no offset; GroupIdNotFoundException",
        "isolation": "2x1; 6x1",
        "locks": "0x1 1x1 2x1; 0x2 1x2 2x2; InvalidRecordStateException; 0x3 1x3 2x3",
        "modes": "0x1 1x1 2x1; 3x1 4x1 5x1; 6x1 7x1; 8x1 9x1 10x1 11x1 12x1; lag 0",
        "renewals": "0x1; deliveries 1; lag 0",
        "starts": "2x1 3x1; 6x1",
        "types": "0x1 1x1 2x1 3x1 4x1; lag 1; 1x2; 1x3; 5x1; lag 0",
    });
    ensure!(transcript == expected, "{transcript:#}\n{}", node.output_tail());
    members::check_rust_share_consumer(&node)?;
    check_group_commands(&node)
}

/// Checks Ottla's group commands on the script's group "types".
fn check_group_commands(node: &Node) -> Result<()> {
    let ottla = |line: &str| {
        let mut command = Command::new(ottla_binary()?);
        let output = run_with_timeout(
            command.args(line.split(' ')).args(["--brokers", node.bootstrap()]),
            "",
            TIMEOUT,
        )?;
        ensure!(output.code == Some(0), "{line}: {}", output.stderr);
        Ok(Vec::from_iter(output.stdout.split_whitespace()).join(" "))
    };
    let described = || ottla("group describe types");
    wait_until("an empty group", TIMEOUT, || {
        described().is_ok_and(|it| it.contains("state Empty"))
    })?;
    // Do not check the start offset: the value that Kafka has persisted lags by one acknowledgement.
    let description = described()?;
    ensure!(
        description.contains("lag 0 TOPIC PARTITION START END LAG types 0 ")
            && description.ends_with(" 6 0"),
        description
    );
    ottla("group reset-offsets types --to-offset 4 --yes")?;
    assert!(described()?.ends_with("types 0 4 6 2"));
    let archive_error = ottla("group archive types types 0 4 --yes")
        .err()
        .context("archiving a record that is not in flight succeeded")?
        .to_string();
    ensure!(
        ["is not in flight", "is not an Ottla broker"]
            .iter()
            .any(|reason| archive_error.contains(reason)),
        archive_error
    );
    ottla("group delete-offsets types types --yes")?;
    assert!(described()?.ends_with("members 0 lag unknown; the group has no offsets"));
    ottla("group delete types --yes")?;
    assert!(described().is_err());
    Ok(())
}

#[test]
fn share_consumer_script_passes_on_ottla() -> Result<()> {
    run_script(NodeKind::Ottla)
}

#[test]
fn share_consumer_script_passes_on_kafka() -> Result<()> {
    run_script(NodeKind::Kafka)
}

#[test]
fn added_partitions_large_batches_and_resets_are_delivered() -> Result<()> {
    ensure_java!();
    let mut settings = Vec::from(SETTINGS.map(|(key, value)| format!("{key}={value}")));
    settings.push("offsets.topic.num.partitions=1".into());
    let cluster = Cluster::start(3, &Vec::from_iter(settings.iter().map(String::as_str)))?;
    let transcript = Driver::start(cluster.bootstrap())?.call(&json!({"do": "queue.changes"}))?;
    let expected = json!({
        "added": "0x1 1x1 2x1",
        "large": "{1=35000, 2=35000}",
        "reset": "[0, 0, 0, 1, 1, 1]; [1, 1, 1]; [0, 0, 0, 1, 1, 1]",
    });
    assert_eq!(transcript, expected);

    let metrics = || (1..=3).map(|id| cluster.http_get(id, "/metrics")).collect::<Result<String>>();
    assert!(metrics()?.contains("group=\"reset\""));
    cluster.run_ottla(&["group", "delete", "reset", "--yes"], "")?;
    wait_until("the deleted group's metrics to disappear", TIMEOUT, || {
        metrics().is_ok_and(|it| !it.contains("group=\"reset\""))
    })?;
    let metrics = metrics()?;
    assert!(metrics.contains("last_pruned_offset{"));
    let sum = |series: &str| -> f64 {
        let lines = metrics.lines().filter(|it| it.contains(series));
        lines.filter_map(|it| it.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    };
    assert_eq!(sum("inflightbatchmessagecount_sum{group=\"large\""), 70_000.0);
    for series in [
        "fetchratio_sum{",
        "acquiretimems_count{",
        "fetchlocktimems_count{",
        "metrics_write_total",
        "sharefetchmetrics_expires",
    ] {
        assert!(0.0 < sum(series), "{series}");
    }
    cluster.stop()
}

#[test]
fn kafka_tools_manage_a_share_group_and_decode_its_state() -> Result<()> {
    ensure_java!();
    let partition_count_keys =
        ["share.coordinator.state.topic.num.partitions", "offsets.topic.num.partitions"];
    let options = partition_count_keys
        .iter()
        .fold(NodeOptions::default(), |all, key| all.with_property(key, "1"));
    let mut setup = NodeFixture::start_with(
        options
            .with_property("group.share.heartbeat.interval.ms", "200")
            .with_property("group.share.min.heartbeat.interval.ms", "200"),
    )?;
    setup.call(json!({"do": "queue.turn", "records": 3, "letters": "ax"}))?;
    let split_args = |line: &'static str| Vec::from_iter(line.split(' '));
    let groups = |line| setup.tool_stdout("kafka-share-groups", &split_args(line));
    let described = groups("--describe --group turns")?;
    let row = described.lines().last().map(|line| Vec::from_iter(line.split_whitespace()));
    assert_eq!(row, Some(split_args("turns turns 0 1 2")), "{described}");
    let consumed = setup.tool_stdout(
        "kafka-console-share-consumer",
        &split_args("--topic turns --group turns --max-messages 2"),
    )?;
    assert_eq!(consumed, "v\nv\n");
    groups("--reset-offsets --group turns --topic turns --to-earliest --execute")?;
    assert!(groups("--delete --group turns")?.contains("was successful"));

    let links = setup.node.dir();
    link_tools(links)?;
    for (topic, decoder, field) in [
        ("__share_group_state", "--share-group-state-decoder", "deliveryState"),
        ("__consumer_offsets", "--offsets-decoder", "initializedTopics"),
    ] {
        let file =
            setup.node.data_dir().join(format!("{topic}-0/{:020}.log", 0)).display().to_string();
        let kafka_output =
            setup.run_kafka_tool("kafka-dump-log", &["--files", &file, decoder], "")?.stdout;
        ensure!(
            kafka_output.contains(field) && !kafka_output.contains("skipping"),
            "{kafka_output}"
        );
        let mut ottla_command = Command::new(links.join("kafka-dump-log.sh"));
        assert_eq!(
            run_with_timeout(ottla_command.args(["--files", &file, decoder]), "", TIMEOUT)?.stdout,
            kafka_output
        );
    }
    Ok(())
}

/// Checks that the streams group `app` is as the previous broker described it, adds one member, and returns the new
/// description.
fn check_and_join_streams_group(broker: &Node, before: Option<&Value>) -> Result<Value> {
    let mut runner = ScriptRunner::connect_to_endpoints(
        broker,
        [broker.bootstrap(); 2].map(Endpoint::unauthenticated),
    )?;
    let mut send = |line: &str| runner.execute(&script::parse(line)?[0], 0);
    let describe =
        "StreamsGroupDescribe 0 {\"groupIds\": [\"app\"]}\n  until groups[0].errorCode = 0";
    let sorted = |mut response: Value| {
        let members = response["groups"][0]["members"].as_array_mut();
        members.into_iter().for_each(|all| all.sort_by_key(|it| it["memberId"].to_string()));
        response["groups"][0].take()
    };
    if let Some(before) = before {
        assert_eq!(&sorted(send(describe)?), before);
    }
    let member = before.and_then(|it| it["members"].as_array()).map_or(0, Vec::len).to_string();
    let join = json!({
        "groupId": "app", "memberId": member, "processId": member, "memberEpoch": 0, "rebalanceTimeoutMs": 60000,
        "activeTasks": [], "standbyTasks": [], "warmupTasks": [], "userEndpoint": {"host": "h", "port": 1},
        "topology": {"subtopologies": [{"subtopologyId": "0", "sourceTopics": ["turns"]}]},
    });
    send(&format!("StreamsGroupHeartbeat 0 {join}\n  until errorCode = 0"))?;
    Ok(sorted(send(describe)?))
}

/// Kafka and Ottla take turns on one directory that holds the records of a share group, its share coordinator, and a
/// streams group.
#[test]
fn kafka_and_ottla_resume_from_each_others_state() -> Result<()> {
    ensure_java!();
    let controller =
        Node::start(NodeKind::Ottla, options().with_property("process.roles", "controller"))?;
    let mut broker =
        Node::start_broker(NodeKind::Ottla, &controller, options().with_property("node.id", "2"))?;
    let turn = |broker: &Node, mut command: Value| {
        command["do"] = json!("queue.turn");
        Driver::start(broker.bootstrap())?.call(&command)
    };
    assert_eq!(turn(&broker, json!({"records": 5, "letters": "axjx"}))?, "0x1 1x1 2x1 3x1 4x1");
    let (mut before, mut application) = (1, check_and_join_streams_group(&broker, None)?);
    for (kind, letters, offsets) in
        [(NodeKind::Kafka, "xax", &[1, 3, 4][..]), (NodeKind::Ottla, "a", &[1, 4])]
    {
        broker.stop()?;
        broker.start_as(kind)?;
        let delivered = turn(&broker, json!({"letters": letters}))?;
        application = check_and_join_streams_group(&broker, Some(&application))?;
        // The client prefetches, so it may have re-acquired records that it had just released.
        let matches_count = |count: &u32| {
            delivered == Vec::from_iter(offsets.iter().map(|at| format!("{at}x{count}"))).join(" ")
        };
        before = (before + 1..=before + 2).find(matches_count).with_context(|| {
            format!("{delivered} after {before} deliveries\n{}", broker.output_tail())
        })?;
    }
    Ok(())
}

#[test]
fn share_group_loses_no_records_when_brokers_die_and_members_leave() -> Result<()> {
    ensure_java!();
    let mut settings = Vec::from(SETTINGS.map(|(key, value)| format!("{key}={value}")));
    settings.extend(
        [
            "broker.session.timeout.ms=2000",
            "broker.heartbeat.interval.ms=300",
            "offsets.topic.num.partitions=3",
        ]
        .map(String::from),
    );
    let cluster = Cluster::start(3, &Vec::from_iter(settings.iter().map(String::as_str)))?;
    let mut driver = Driver::start(cluster.bootstrap())?;
    driver.call(&json!({"do": "queue.start"}))?;
    let mut wait_for_progress = || {
        let mut confirmed = || {
            driver
                .call(&json!({"do": "queue.state"}))
                .map(|it| it["confirmed"].as_u64().unwrap_or(0))
        };
        let target = confirmed()? + 100;
        wait_until("more confirmed records", TIMEOUT, || confirmed().is_ok_and(|now| target < now))
    };
    let kills = std::env::var("OTTLA_KILLS").ok().and_then(|kills| kills.parse().ok()).unwrap_or(3);
    for node in (1..=3).cycle().take(kills) {
        wait_for_progress()?;
        cluster.kill9(node)?;
        wait_for_progress()?;
        cluster.start_node(node)?;
        cluster.wait_ready()?;
    }
    let last = json!({"do": "queue.state", "last": true});
    let drained = wait_until("all records to be processed", TIMEOUT, || {
        driver.call(&last).is_ok_and(|it| it["missing"] == 0)
    });
    let state = driver.call(&last)?;
    println!("{kills} kills: {state}");
    ensure!(drained.is_ok() && state["cameAgain"] == 0, "{state}");
    Ok(())
}
