//! Kafka's own command-line tools, against a running node and its files.

use anyhow::{Context, Result, ensure};
use ottla_conformance::{NodeFixture, ensure_java, run_tool};
use ottla_testkit::{Node, NodeKind, NodeOptions, wait_until};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

#[test]
fn kafka_topics_creates_describes_alters_and_deletes() -> Result<()> {
    ensure_java!();
    let setup = NodeFixture::start()?;
    let out = setup.tool_stdout(
        "kafka-topics",
        &["--create", "--topic", "orders", "--partitions", "3", "--config", "retention.ms=60000"],
    )?;
    assert_eq!(out.trim(), "Created topic orders.");
    assert_eq!(setup.tool_stdout("kafka-topics", &["--list"])?.trim(), "orders");
    let out = setup.tool_stdout("kafka-topics", &["--describe", "--topic", "orders"])?;
    let fields: Vec<&str> = out.split_whitespace().collect();
    ensure!(out.starts_with("Topic: orders"), "{out}");
    let brokers = setup.node.broker_addresses().len();
    let factor = format!("ReplicationFactor: {brokers}");
    for expected in ["PartitionCount: 3", &factor, "retention.ms=60000"] {
        ensure!(fields.join(" ").contains(expected), "{out}");
    }
    let single_broker = "Partition: 2 Leader: 1 Replicas: 1 Isr: 1";
    let expected = if brokers == 1 { single_broker } else { "Partition: 2 Leader: " };
    ensure!(fields.join(" ").contains(expected), "{out}");
    setup.tool_stdout("kafka-topics", &["--alter", "--topic", "orders", "--partitions", "4"])?;
    let out = setup.tool_stdout("kafka-topics", &["--describe", "--topic", "orders"])?;
    assert_eq!(out.lines().count(), 5, "{out}");
    setup.tool_stdout("kafka-topics", &["--delete", "--topic", "orders"])?;
    assert_eq!(setup.tool_stdout("kafka-topics", &["--list"])?.trim(), "");
    Ok(())
}

#[test]
fn kafka_configs_alters_topics_brokers_and_quotas() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("t", 1)?;
    let topic = ["--entity-type", "topics", "--entity-name", "t"];
    let with = |extra_args: &[&'static str]| [topic.as_slice(), extra_args].concat();
    let out = setup.tool_stdout(
        "kafka-configs",
        &with(&["--alter", "--add-config", "retention.ms=70000,cleanup.policy=[delete,compact]"]),
    )?;
    assert_eq!(out.trim(), "Completed updating config for topic t.");
    let out = setup.tool_stdout("kafka-configs", &with(&["--describe"]))?;
    ensure!(
        out.contains("retention.ms=70000") && out.contains("cleanup.policy=delete,compact"),
        "{out}"
    );
    setup.tool_stdout("kafka-configs", &with(&["--alter", "--delete-config", "retention.ms"]))?;
    let out = setup.tool_stdout("kafka-configs", &with(&["--describe"]))?;
    ensure!(!out.contains("retention.ms=70000"), "{out}");
    let out = setup.tool_stdout(
        "kafka-configs",
        &["--entity-type", "brokers", "--entity-name", "1", "--describe", "--all"],
    )?;
    ensure!(out.contains("node.id=1") && out.contains("num.partitions="), "{out}");
    setup.tool_stdout(
        "kafka-configs",
        &[
            "--entity-type",
            "brokers",
            "--entity-default",
            "--alter",
            "--add-config",
            "log.retention.ms=90000",
        ],
    )?;
    wait_until("the cluster-wide default", Duration::from_secs(20), || {
        let out = setup.tool_stdout(
            "kafka-configs",
            &["--entity-type", "brokers", "--entity-default", "--describe"],
        );
        out.is_ok_and(|o| o.contains("log.retention.ms=90000"))
    })?;
    let quota = ["--entity-type", "clients", "--entity-name", "c"];
    setup.tool_stdout(
        "kafka-configs",
        &[quota.as_slice(), &["--alter", "--add-config", "producer_byte_rate=1024"]].concat(),
    )?;
    let out = setup.tool_stdout("kafka-configs", &[quota.as_slice(), &["--describe"]].concat())?;
    ensure!(out.contains("producer_byte_rate=1024"), "{out}");
    Ok(())
}

/// Both Kafka and Ottla describe SCRAM credentials that Kafka's tool wrote when it formatted the directory.
#[test]
fn kafka_configs_describes_scram_users() -> Result<()> {
    ensure_java!();
    let scram = "SCRAM-SHA-256=[name=ada,iterations=8192,password=secret]";
    let format_arguments = vec!["--add-scram".to_string(), scram.to_string()];
    let options = NodeOptions { format_arguments, ..NodeOptions::default() };
    let mut node = Node::prepare(options)?;
    node.format(NodeKind::Kafka)?;
    for broker in [NodeKind::under_test(), NodeKind::Kafka, NodeKind::under_test()] {
        node.start_as(broker)?;
        let describe = |extra_args: &[&str]| -> Result<String> {
            let common_args = ["--bootstrap-server", node.bootstrap(), "--entity-type", "users"];
            let result = run_tool(
                "kafka-configs",
                &[common_args.as_slice(), extra_args, &["--describe"]].concat(),
                "",
            )?;
            ensure!(
                result.code == Some(0),
                "{}{}\n{}",
                result.stdout,
                result.stderr,
                node.output_tail()
            );
            Ok(result.stdout)
        };
        let ada =
            "SCRAM credential configs for user-principal 'ada' are SCRAM-SHA-256=iterations=8192";
        let all = describe(&[])?;
        ensure!(all.contains(ada), "{broker:?}: {all}");
        let one = describe(&["--entity-name", "ada"])?;
        ensure!(one.contains(ada), "{broker:?}: {one}");
        assert_eq!(describe(&["--entity-name", "nobody"])?.trim(), "");
        node.stop()?;
    }
    Ok(())
}

#[test]
fn console_clients_and_group_tools_agree_on_records_and_offsets() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("lines", 1)?;
    let property = [
        "--topic",
        "lines",
        "--reader-property",
        "parse.key=true",
        "--reader-property",
        "key.separator=:",
    ];
    setup.tool_stdout_with_input(
        "kafka-console-producer",
        &property,
        "k1:one\nk2:two\nk3:three\n",
    )?;
    let read = [
        "--topic",
        "lines",
        "--from-beginning",
        "--max-messages",
        "3",
        "--group",
        "readers",
        "--formatter-property",
        "print.key=true",
    ];
    let out = setup.tool_stdout("kafka-console-consumer", &read)?;
    assert_eq!(out, "k1\tone\nk2\ttwo\nk3\tthree\n");
    assert_eq!(setup.tool_stdout("kafka-get-offsets", &["--topic", "lines"])?.trim(), "lines:0:3");
    assert_eq!(
        setup.tool_stdout("kafka-get-offsets", &["--topic", "lines", "--time", "earliest"])?.trim(),
        "lines:0:0"
    );
    assert_eq!(setup.tool_stdout("kafka-consumer-groups", &["--list"])?.trim(), "readers");
    let out = setup.tool_stdout("kafka-consumer-groups", &["--describe", "--group", "readers"])?;
    let row: Vec<&str> =
        out.lines().find(|l| l.starts_with("readers")).context("row")?.split_whitespace().collect();
    assert_eq!(row.get(..6), Some(["readers", "lines", "0", "3", "3", "0"].as_slice()), "{out}");
    let reset = [
        "--group",
        "readers",
        "--topic",
        "lines",
        "--reset-offsets",
        "--to-offset",
        "1",
        "--execute",
    ];
    setup.tool_stdout("kafka-consumer-groups", &reset)?;
    let read = ["--topic", "lines", "--max-messages", "2", "--group", "readers"];
    assert_eq!(setup.tool_stdout("kafka-console-consumer", &read)?, "two\nthree\n");
    setup.tool_stdout("kafka-consumer-groups", &["--delete", "--group", "readers"])?;
    assert_eq!(setup.tool_stdout("kafka-consumer-groups", &["--list"])?.trim(), "");
    Ok(())
}

#[test]
fn kafka_admin_tools_work_against_a_running_node() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("t", 1)?;
    setup.call(json!({"do": "produce", "topic": "t", "generate": {"count": 10, "size": 10}}))?;
    let out = setup.tool_stdout("kafka-broker-api-versions", &[])?;
    ensure!(out.contains("Produce(0): 0 to 13") && out.contains("ApiVersions(18): 0 to"), "{out}");
    let out = setup.tool_stdout("kafka-metadata-quorum", &["describe", "--status"])?;
    ensure!(out.contains("LeaderId:") && out.contains("HighWatermark:"), "{out}");
    let out = setup.tool_stdout("kafka-log-dirs", &["--describe", "--topic-list", "t"])?;
    let line = out.lines().find(|l| l.starts_with('{')).context("JSON")?;
    let described: serde_json::Value = serde_json::from_str(line)?;
    assert_eq!(
        described["brokers"][0]["logDirs"][0]["partitions"][0]["partition"],
        json!("t-0"),
        "{line}"
    );
    let out = setup.tool_stdout("kafka-features", &["describe"])?;
    ensure!(
        out.contains("Feature: metadata.version") && out.contains("FinalizedVersionLevel: 4.3-IV0"),
        "{out}"
    );
    let file = setup.node.dir().join("delete.json");
    std::fs::write(
        &file,
        r#"{"partitions":[{"topic":"t","partition":0,"offset":4}],"version":1}"#,
    )?;
    let out = setup.tool_stdout(
        "kafka-delete-records",
        &["--offset-json-file", &file.display().to_string()],
    )?;
    ensure!(out.contains("partition: t-0\tlow_watermark: 4"), "{out}");
    let out = setup.tool_stdout(
        "kafka-leader-election",
        &["--election-type", "preferred", "--all-topic-partitions"],
    )?;
    ensure!(!out.contains("Error"), "{out}");
    let cluster = ["cluster-id", "--bootstrap-server", setup.node.bootstrap()];
    let result = setup.run_kafka_tool("kafka-cluster", &cluster, "")?;
    ensure!(result.stdout.contains("b3R0bGEtdGVzdC1jbHVzdA"), "{}{}", result.stdout, result.stderr);
    Ok(())
}

#[test]
fn kafka_dump_log_reads_segments_indexes_and_metadata() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("t", 1)?;
    setup.call(json!({"do": "produce", "topic": "t", "generate": {"count": 500, "size": 200}, "config": {"batch.size": "2000"}}))?;
    setup.call(json!({"do": "alterConsumerGroupOffsets", "group": "g", "offsets": [{"topic": "t", "partition": 0, "offset": 5}]}))?;
    setup.node.stop()?;
    let data = setup.node.data_dir();
    let dump = |files: &[PathBuf], extra_args: &[&str]| -> Result<String> {
        let files: Vec<String> = files.iter().map(|f| f.display().to_string()).collect();
        let list = files.join(",");
        let result = setup.run_kafka_tool(
            "kafka-dump-log",
            &[&["--files", list.as_str()], extra_args].concat(),
            "",
        )?;
        ensure!(
            result.code == Some(0) && !result.stdout.contains("mismatch"),
            "{}{}",
            result.stdout,
            result.stderr
        );
        Ok(result.stdout)
    };
    let segment = data.join("t-0/00000000000000000000.log");
    let out = dump(std::slice::from_ref(&segment), &["--print-data-log", "--deep-iteration"])?;
    ensure!(
        out.contains("payload: record 499 ")
            && out.contains("isvalid: true")
            && !out.contains("isvalid: false"),
        "{out}"
    );
    // The tool compares each index with its log and prints every entry that does not match.
    let indexes = [
        segment.with_extension("index"),
        segment.with_extension("timeindex"),
        segment.with_extension("snapshot"),
    ];
    let existing: Vec<PathBuf> = indexes.into_iter().filter(|f| f.is_file()).collect();
    let out = dump(&existing, &[])?;
    ensure!(!out.contains("Found") && !out.contains("Missing"), "{out}");
    let metadata = data.join("__cluster_metadata-0/00000000000000000000.log");
    let out = dump(&[metadata], &["--cluster-metadata-decoder"])?;
    for record in [
        "FEATURE_LEVEL_RECORD",
        "REGISTER_BROKER_RECORD",
        "TOPIC_RECORD",
        "PARTITION_RECORD",
        "LeaderChange",
    ] {
        ensure!(out.contains(record), "no {record} in\n{out}");
    }
    let offsets = (0..5)
        .map(|p| data.join(format!("__consumer_offsets-{p}/00000000000000000000.log")))
        .filter(|f| f.is_file());
    let out = dump(&offsets.collect::<Vec<_>>(), &["--offsets-decoder"])?;
    ensure!(out.contains("\"group\":\"g\"") && out.contains("\"offset\":5"), "{out}");
    Ok(())
}

#[test]
fn kafka_metadata_shell_reads_a_snapshot() -> Result<()> {
    ensure_java!();
    // Take a snapshot after every 100 bytes of metadata records.
    let options = NodeOptions::default()
        .with_property("metadata.log.max.record.bytes.between.snapshots", "100");
    let mut setup = NodeFixture::start_with(options)?;
    setup.create_topic("in-the-image", 2)?;
    let dir = setup.node.data_dir().join("__cluster_metadata-0");
    let snapshots = || -> Vec<PathBuf> {
        let entries = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut found: Vec<PathBuf> = entries
            .map(|e| e.path())
            .filter(|p| p.extension().is_some_and(|e| e == "checkpoint"))
            .collect();
        found.sort();
        found
    };
    wait_until("a snapshot", Duration::from_secs(60), || {
        setup.driver.call(&json!({"do": "createTopics", "topic": format!("more-{}", snapshots().len()), "partitions": 1})).ok();
        let newest = snapshots().pop();
        newest.is_some_and(|s| {
            std::fs::read(s).is_ok_and(|b| b.windows(12).any(|w| w == b"in-the-image"))
        })
    })?;
    // Use a copy, because the shell locks the directory that it reads.
    let newest = snapshots().pop().context("snapshot")?;
    let copy = setup.node.dir().join(newest.file_name().context("name")?);
    std::fs::copy(&newest, &copy)?;
    let newest = copy.display().to_string();
    let result = setup.run_kafka_tool(
        "kafka-metadata-shell",
        &["--snapshot", &newest, "cat", "/image/topics/byName/in-the-image/name"],
        "",
    )?;
    ensure!(result.code == Some(0), "{}{}", result.stdout, result.stderr);
    ensure!(result.stdout.contains("in-the-image"), "{}", result.stdout);
    let result = setup.run_kafka_tool(
        "kafka-metadata-shell",
        &["--snapshot", &newest, "ls", "/image"],
        "",
    )?;
    for node in ["cluster", "features", "topics", "configs"] {
        ensure!(result.stdout.contains(node), "{}", result.stdout);
    }
    Ok(())
}
