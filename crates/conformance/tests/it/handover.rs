//! Ottla and Apache Kafka take turns on the same log directories after clean shutdowns, without any conversion.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, wait_until};
use serde_json::{Value, json};

/// Runs each broker in turn on the same directories. Each reads everything that its predecessors wrote and writes more.
fn run_brokers_in_turn(options: NodeOptions, brokers: &[NodeKind]) -> Result<()> {
    let disks = TempDir::new("disks")?;
    let dirs = ["a", "b", "c"].map(|name| disks.path().join(name).display().to_string());
    let options = options
        .with_property("log.dirs", &dirs.join(","))
        .with_property("log.cleaner.backoff.ms", "50");
    let mut node = Node::prepare(options)?;
    node.format(brokers[0])?;
    let mut compacted = CompactedTopic::default();
    let (mut records, mut committed) = (0, Vec::new());
    for (turn, broker) in brokers.iter().enumerate() {
        let result = start_broker_and_write_turn(&mut node, *broker, turn, records).and_then(
            |mut driver| {
                compacted.write_and_compact(&mut driver, disks.path(), turn)?;
                check_transactions(&mut driver, turn, &mut committed)
            },
        );
        result.with_context(|| format!("turn {turn}, {broker:?}\n{}", node.output_tail()))?;
        records += RECORDS;
        node.stop()?;
    }
    Ok(())
}

/// The number of records that each turn adds to the shared topic.
const RECORDS: usize = 500;

fn start_broker_and_write_turn(
    node: &mut Node,
    broker: NodeKind,
    turn: usize,
    records: usize,
) -> Result<Driver> {
    node.start_as(broker)?;
    // Use a new client, which has no state from the previous turn.
    let mut driver = Driver::start(node.bootstrap())?;
    if turn > 0 {
        check_all_data(&mut driver, turn, records)?;
    }
    write_turn_data(&mut driver, turn)?;
    check_all_data(&mut driver, turn + 1, records + RECORDS)?;
    Ok(driver)
}

/// Reuses the transactional id that the previous turn left with an open transaction, checks what a `read_committed`
/// consumer sees, and leaves another transaction open for the next turn.
fn check_transactions(driver: &mut Driver, turn: usize, committed: &mut Vec<String>) -> Result<()> {
    if turn == 0 {
        let create =
            json!({"do": "createTopics", "topic": "exactly", "partitions": 1, "factor": 1});
        driver.call(&create)?;
    }
    let transactions: Vec<Vec<String>> = ["commit", "abort", "commit", "abort", "leave open"]
        .iter()
        .enumerate()
        .map(|(at, end)| {
            let values = (0..3).map(|n| format!("turn {turn} transaction {at} record {n}"));
            std::iter::once((*end).to_owned()).chain(values).collect()
        })
        .collect();
    let config = json!({"transactional.id": "handed-over"});
    let transact = json!({"do": "transact", "topic": "exactly", "transactions": transactions, "config": config});
    driver.call(&transact)?;
    let committing = transactions.iter().filter(|entry| entry[0] == "commit");
    committed.extend(committing.flat_map(|entry| entry[1..].to_vec()));
    let isolated = json!({"isolation.level": "read_committed"});
    let count = committed.len();
    let seen = driver
        .call(&json!({"do": "consume", "topic": "exactly", "count": count, "config": isolated}))?;
    let seen: Vec<&str> =
        seen.as_array().into_iter().flatten().filter_map(|entry| entry["value"].as_str()).collect();
    assert_eq!(seen, *committed, "read_committed in turn {turn}");
    let everything =
        driver.call(&json!({"do": "consume", "topic": "exactly", "count": 15, "brief": true}))?;
    assert!(everything["count"].as_u64() >= Some(15), "{everything}");
    let mut latest = |config: Value| {
        driver.call(&json!({"do": "listOffsets", "topic": "exactly", "partition": 0, "spec": "latest", "isolation": config}))
    };
    let (stable, end) = (latest(json!("read_committed"))?, latest(json!("read_uncommitted"))?);
    let open =
        end["offset"].as_u64().zip(stable["offset"].as_u64()).map(|(end, stable)| end - stable);
    assert_eq!(
        open,
        Some(3),
        "the open transaction: last stable offset {stable}, end offset {end}"
    );
    Ok(())
}

/// A topic that every broker writes to and compacts.
#[derive(Default)]
struct CompactedTopic {
    latest: BTreeMap<String, String>,
    cleaned: u64,
}

impl CompactedTopic {
    fn write_and_compact(&mut self, driver: &mut Driver, disks: &Path, turn: usize) -> Result<()> {
        if turn == 0 {
            let configs = json!({"cleanup.policy": "compact", "segment.bytes": "1048576",
                "min.cleanable.dirty.ratio": "0.01"});
            driver.call(&json!({"do": "createTopics", "topic": "compacted", "partitions": 1,
                "factor": 1, "configs": configs}))?;
        } else {
            self.check_contents(driver)?;
        }
        let filler = "x".repeat(1000);
        let mut records = Vec::new();
        for number in 0..2500 {
            // Every tenth record has a unique key and survives compaction. The others overwrite a few shared keys.
            let (key, value) = if number % 10 == 0 {
                (format!("of turn {turn}: {number}"), format!("kept {turn} {filler}"))
            } else {
                (format!("key {}", number % 50), format!("{turn} {number} {filler}"))
            };
            records.push(json!({"partition": 0, "key": key, "value": value}));
            self.latest.insert(key, value);
        }
        driver.call(&json!({"do": "produce", "topic": "compacted", "records": records}))?;
        let mut cleaned = None;
        wait_until("a cleaner pass", Duration::from_secs(60), || {
            cleaned = cleaner_offset(disks);
            cleaned > Some(self.cleaned)
        })?;
        self.cleaned = cleaned.context("no cleaner checkpoint")?;
        self.check_contents(driver)
    }

    fn check_contents(&self, driver: &mut Driver) -> Result<()> {
        let list_offsets = |spec: &str| json!({"do": "listOffsets", "topic": "compacted", "partition": 0, "spec": spec});
        let end = driver.call(&list_offsets("latest"))?["offset"].clone();
        let seen = driver.call(&json!({"do": "consume", "topic": "compacted", "until": end}))?;
        let seen = seen.as_array().context("records")?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let latest: BTreeMap<String, String> =
            seen.iter().map(|record| (text(&record["key"]), text(&record["value"]))).collect();
        ensure!(latest == self.latest, "got {} keys, expected {}", latest.len(), self.latest.len());
        Ok(())
    }
}

/// Returns the cleaner checkpoint from the log directory that hosts the partition.
fn cleaner_offset(disks: &Path) -> Option<u64> {
    let lines = ["a", "b", "c"].map(|dir| {
        std::fs::read_to_string(disks.join(dir).join("cleaner-offset-checkpoint"))
            .unwrap_or_default()
    });
    lines
        .iter()
        .flat_map(|text| text.lines())
        .find_map(|line| line.strip_prefix("compacted 0 ")?.parse().ok())
}

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// Writes one turn's data: a new topic with configs, records in every codec to an existing topic, committed offsets and
/// a config change.
fn write_turn_data(driver: &mut Driver, turn: usize) -> Result<()> {
    let configs =
        json!({"retention.ms": format!("{}", 1_000_000_000 + turn), "segment.bytes": "1048576"});
    driver.call(&json!({"do": "createTopics", "topic": format!("turn-{turn}"), "partitions": 2, "factor": 1, "configs": configs}))?;
    if turn == 0 {
        driver
            .call(&json!({"do": "createTopics", "topic": "all", "partitions": 1, "factor": 1}))?;
    }
    for codec in CODECS {
        let config = json!({"compression.type": codec});
        let generate = json!({"count": 100, "size": 500});
        driver.call(
            &json!({"do": "produce", "topic": "all", "generate": generate, "config": config}),
        )?;
    }
    driver.call(&json!({"do": "produce", "topic": format!("turn-{turn}"), "generate": {"count": 50, "size": 100, "partitions": 2}}))?;
    let offsets =
        json!([{"topic": "all", "partition": 0, "offset": turn * 10 + 7, "metadata": "here"}]);
    driver.call(&json!({"do": "alterConsumerGroupOffsets", "group": format!("group-{turn}"), "offsets": offsets}))?;
    driver.call(&json!({"do": "incrementalAlterConfigs", "type": "TOPIC", "name": "all", "ops": [["SET", "max.message.bytes", format!("{}", 2_000_000 + turn)]]}))?;
    if turn == 1 {
        driver.call(
            &json!({"do": "createTopics", "topic": "doomed", "partitions": 1, "factor": 1}),
        )?;
    }
    if turn == 2 {
        driver.call(&json!({"do": "deleteTopics", "topics": ["doomed"]}))?;
    }
    Ok(())
}

fn check_all_data(driver: &mut Driver, turns: usize, records: usize) -> Result<()> {
    let seen = driver.call(&json!({"do": "consume", "topic": "all", "count": records, "brief": true, "timeout_ms": 60_000}))?;
    assert_eq!(seen["count"], json!(records), "after {turns} turns");
    let end = driver
        .call(&json!({"do": "listOffsets", "topic": "all", "partition": 0, "spec": "latest"}))?;
    assert_eq!(end["offset"], json!(records));
    for turn in 0..turns {
        let seen = driver.call(
            &json!({"do": "consume", "topic": format!("turn-{turn}"), "count": 50, "brief": true}),
        )?;
        assert_eq!(seen["count"], json!(50), "topic of turn {turn}");
        let configs = driver.call(
            &json!({"do": "describeConfigs", "type": "TOPIC", "name": format!("turn-{turn}")}),
        )?;
        assert_eq!(configs["retention.ms"]["value"], json!(format!("{}", 1_000_000_000 + turn)));
        let offsets = driver
            .call(&json!({"do": "listConsumerGroupOffsets", "group": format!("group-{turn}")}))?;
        assert_eq!(
            (&offsets["all-0"]["offset"], &offsets["all-0"]["metadata"]),
            (&json!(turn * 10 + 7), &json!("here"))
        );
    }
    let mut limit = Value::Null;
    wait_until("the changed config", Duration::from_secs(20), || {
        let configs = driver
            .call(&json!({"do": "describeConfigs", "type": "TOPIC", "name": "all"}))
            .unwrap_or_default();
        limit = configs["max.message.bytes"]["value"].clone();
        limit == json!(format!("{}", 2_000_000 + turns - 1))
    })
    .map_err(|e| e.context(limit.to_string()))?;
    let cluster = driver.call(&json!({"do": "describeCluster"}))?;
    ensure!(cluster["cluster_id"] == json!("b3R0bGEtdGVzdC1jbHVzdA"), "{cluster}");
    Ok(())
}

#[test]
fn ottla_writes_kafka_takes_over_and_hands_back() -> Result<()> {
    ensure_java!();
    let target = NodeKind::under_test();
    run_brokers_in_turn(NodeOptions::default(), &[target, NodeKind::Kafka, target])
}

#[test]
fn kafka_4_4_writes_ottla_takes_over_and_hands_back() -> Result<()> {
    ensure_java!(kafka_4_4);
    run_brokers_in_turn(
        NodeOptions::kafka_4_4()?,
        &[NodeKind::Kafka, NodeKind::under_test(), NodeKind::Kafka],
    )
}

/// After a kill, acknowledged records of many partitions may exist only in Ottla's journal. Kafka refuses to start
/// until Ottla has recovered them, and then serves all records.
#[test]
fn kafka_refuses_to_start_until_ottla_recovers_its_journal() -> Result<()> {
    ensure_java!();
    if NodeKind::under_test() == NodeKind::Kafka {
        return Ok(());
    }
    let mut node =
        Node::prepare(NodeOptions::default().with_property("ottla.durability", "fsync"))?;
    node.format(NodeKind::Ottla)?;
    node.start_as(NodeKind::Ottla)?;
    let mut driver = Driver::start(node.bootstrap())?;
    driver.call(&json!({"do": "createTopics", "topic": "many", "partitions": 30, "factor": 1}))?;
    let journal = node.data_dir().join("ottla-journal");
    let mut records = 0;
    wait_until("a group commit to create the journal", Duration::from_secs(60), || {
        let generate = json!({"count": 300, "size": 100, "partitions": 30});
        let sent = driver.call(&json!({"do": "produce", "topic": "many", "generate": generate}));
        records += if sent.is_ok() { 300 } else { 0 };
        journal.exists()
    })?;
    node.kill9()?;
    let error = format!(
        "{:#}",
        node.start_as(NodeKind::Kafka).err().context("Kafka started unexpectedly")?
    );
    let output = format!("{error}\n{}", node.output_tail());
    ensure!(output.contains("ottla-journal"), "{output}");
    node.start_as(NodeKind::Ottla)?;
    node.stop()?;
    ensure!(!journal.exists(), "a clean shutdown should remove the journal");
    node.start_as(NodeKind::Kafka)?;
    let mut driver = Driver::start(node.bootstrap())?;
    let seen = driver
        .call(&json!({"do": "consume", "topic": "many", "count": records, "brief": true, "timeout_ms": 60_000}))?;
    assert_eq!(seen["count"], json!(records));
    node.stop().map(drop)
}
