//! Runs Kafka's log cleaner and Ottla's on copies of the same directory. Both must retain the same records, and write
//! the same bytes unless compression or the clock affects them. Kafka must be able to serve Ottla's files.
#![allow(
    clippy::disallowed_methods,
    reason = "the test copies and reads the files of stopped nodes"
)]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ottla_conformance::{Driver, ensure_java, run_tool};
use ottla_record::{Batch, Batches, Compression, DecompressLimits};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, Random, TempDir, copy_tree, matching_files, wait_until,
};
use ottla_types::Timestamp;
use serde_json::{Value, json};

/// A topic whose compacted files can be compared byte for byte: neither a codec nor the compaction time affects them.
const PLAIN: &str = "plain";
/// A topic with every codec, tombstones and transactions.
const MIXED: &str = "mixed";
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn both_cleaners_retain_the_same_records() -> Result<()> {
    ensure_java!();
    let written = TempDir::new("written")?;
    let mut node = Node::start(NodeKind::Kafka, options_with_cleaner(false))?;
    let latest = fill_topics(&mut Driver::start(node.bootstrap())?)?;
    node.stop()?;
    copy_tree(&node.data_dir(), written.path())?;

    let [kafka, ottla] =
        [NodeKind::Kafka, NodeKind::under_test()].map(|kind| compact_copy(written.path(), kind));
    let (kafka, mut ottla) = (kafka?, ottla?);
    check_same_files(&kafka.data_dir(), &ottla.data_dir())?;
    for topic in [PLAIN, MIXED] {
        let dir = format!("{topic}-0");
        let [left, right] =
            [&kafka, &ottla].map(|node| describe_batches(&node.data_dir().join(&dir)));
        let (left, right) = (left?, right?);
        assert!(left.len() > 10, "{topic}: {} batches", left.len());
        for (left, right) in left.iter().zip(&right) {
            assert_eq!(left, right, "{topic}: Kafka's batch differs from Ottla's");
        }
        assert_eq!(left.len(), right.len(), "{topic}: number of batches");
        check_with_dump_log(&ottla.data_dir().join(&dir))?;
    }

    ottla.start_as(NodeKind::Kafka)?;
    let mut driver = Driver::start(ottla.bootstrap())?;
    for (topic, latest) in [PLAIN, MIXED].iter().zip(&latest) {
        let seen = consume_latest_values(&mut driver, topic)?;
        assert_eq!(&seen, latest, "{topic}: records that Kafka serves from Ottla's files");
    }
    Ok(())
}

fn options_with_cleaner(enabled: bool) -> NodeOptions {
    NodeOptions::default()
        .with_property("log.cleaner.enable", if enabled { "true" } else { "false" })
        .with_property("log.cleaner.backoff.ms", "50")
        .with_property("log.cleaner.threads", "1")
        .with_property("transaction.state.log.replication.factor", "1")
        .with_property("transaction.state.log.min.isr", "1")
}

/// The latest value of each key.
type LatestValues = BTreeMap<String, Option<String>>;

/// Fills both topics and returns, for each, the values that a `read_committed` consumer must see.
fn fill_topics(driver: &mut Driver) -> Result<[LatestValues; 2]> {
    let mut random = Random::new(7);
    let configs = json!({"cleanup.policy": "compact", "segment.bytes": "1048576",
        "min.cleanable.dirty.ratio": "0.01", "index.interval.bytes": "1000"});
    for topic in [PLAIN, MIXED] {
        driver.call(&json!({"do": "createTopics", "topic": topic, "partitions": 1, "factor": 1,
            "configs": configs}))?;
    }
    let mut plain = LatestValues::new();
    let mut mixed = LatestValues::new();
    for round in 0..5 {
        let config = json!({"compression.type": "none", "batch.size": "8000"});
        produce(driver, PLAIN, &config, random_records(&mut random, round, 0, &mut plain))?;
        let codec = ["none", "gzip", "snappy", "lz4", "zstd"][round];
        let config = json!({"compression.type": codec, "batch.size": "8000"});
        produce(driver, MIXED, &config, random_records(&mut random, round, 10, &mut mixed))?;
        write_transactions(driver, &mut random, round, &mut mixed)?;
    }
    // Write more than a segment, so that all earlier records are outside the active segment, which is never compacted.
    for (topic, latest) in [(PLAIN, &mut plain), (MIXED, &mut mixed)] {
        let config = json!({"compression.type": "none"});
        produce(driver, topic, &config, random_records(&mut random, 9, 0, latest))?;
    }
    Ok([plain, mixed])
}

/// Generates about 2 MiB of records, of which `tombstones` percent are tombstones.
fn random_records(
    random: &mut Random,
    round: usize,
    tombstones: u64,
    latest: &mut LatestValues,
) -> Vec<Value> {
    (0..2000)
        .map(|number| {
            let key = format!("key {}", random.below(300 + 100 * round as u64));
            let filler: String = "filler ".repeat(random.index(280));
            let value = format!("{round}/{number} {filler}");
            let value = (random.below(100) >= tombstones).then_some(value);
            let record = json!({"partition": 0, "key": key, "value": value,
                "headers": [["round", round.to_string()]]});
            latest.insert(key, value);
            record
        })
        .collect()
}

fn produce(driver: &mut Driver, topic: &str, config: &Value, records: Vec<Value>) -> Result<()> {
    let produce = json!({"do": "produce", "topic": topic, "config": config, "records": records});
    driver.call(&produce)?;
    Ok(())
}

/// Writes committed and aborted transactions whose keys overlap with those of other records.
fn write_transactions(
    driver: &mut Driver,
    random: &mut Random,
    round: usize,
    latest: &mut LatestValues,
) -> Result<()> {
    let transactions: Vec<Value> = ["commit", "abort", "abort", "commit"]
        .iter()
        .enumerate()
        .map(|(number, end)| {
            let mut transaction = vec![json!(end)];
            for record in 0..4 {
                let key = format!("key {}", random.below(400));
                let value = format!("{round}/{number}/{record} {end}");
                transaction.push(json!({"partition": 0, "key": key, "value": value}));
                if *end == "commit" {
                    latest.insert(key, Some(value));
                }
            }
            Value::Array(transaction)
        })
        .collect();
    let config = json!({"transactional.id": format!("writer-{}", round % 2)});
    driver.call(&json!({"do": "transact", "topic": MIXED, "transactions": transactions,
        "config": config}))?;
    Ok(())
}

/// Starts a node on a copy of `written`, and stops it once its cleaner has compacted both topics.
fn compact_copy(written: &Path, kind: NodeKind) -> Result<Node> {
    let mut node = Node::prepare(options_with_cleaner(true))?;
    copy_tree(written, &node.data_dir())?;
    let active = |topic: &str| -> Result<String> {
        let names = matching_files(&written.join(format!("{topic}-0")), ".log")?;
        let last_segment =
            names.last().context("segments")?.file_stem().context("no file name")?.to_owned();
        let offset: u64 = last_segment.to_str().context("the file name is not UTF-8")?.parse()?;
        Ok(format!("{topic} 0 {offset}"))
    };
    let expected = [active(PLAIN)?, active(MIXED)?];
    node.start_as(kind)?;
    let checkpoint = node.data_dir().join("cleaner-offset-checkpoint");
    let mut text = String::new();
    wait_until("the cleaner's checkpoint", TIMEOUT, || {
        text = std::fs::read_to_string(&checkpoint).unwrap_or_default();
        expected.iter().all(|line| text.lines().any(|found| found == line))
    })
    .with_context(|| format!("{kind:?}: {expected:?} in\n{text}\n{}", node.output_tail()))?;
    node.stop()?;
    Ok(node)
}

/// Checks that the files of the plain topic are identical, ignoring files that are pending deletion.
fn check_same_files(kafka: &Path, ottla: &Path) -> Result<()> {
    let files = |data: &Path| -> Result<BTreeMap<String, Vec<u8>>> {
        let mut files = BTreeMap::new();
        for entry in std::fs::read_dir(data.join(format!("{PLAIN}-0")))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if [".log", ".index", ".timeindex", ".txnindex"].iter().any(|end| name.ends_with(end)) {
                files.insert(name, std::fs::read(entry.path())?);
            }
        }
        Ok(files)
    };
    let (kafka, ottla) = (files(kafka)?, files(ottla)?);
    let names = |files: &BTreeMap<String, Vec<u8>>| -> Vec<String> {
        files.keys().filter(|name| !name.ends_with(".txnindex")).cloned().collect()
    };
    assert_eq!(names(&kafka), names(&ottla));
    for (name, bytes) in &kafka {
        ensure!(ottla.get(name).is_none_or(|other| other == bytes), "{name} differs");
    }
    Ok(())
}

/// Returns each batch as a string, without the fields that depend on the codec's implementation or the compaction time.
fn describe_batches(dir: &Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for path in matching_files(dir, ".log")? {
        for batch in Batches::new(Bytes::from(std::fs::read(&path)?)) {
            let batch = Batch::parse_checked(batch?.into_bytes())?;
            let mut header = *batch.header();
            let horizon = header.attributes.has_delete_horizon();
            if horizon {
                header.base_timestamp = Timestamp(0);
            }
            if horizon || header.compression()? != Compression::None {
                (header.crc, header.length) = (0, 0);
            }
            let mut text = format!("{:?} {header:?}", path.file_name());
            for record in batch.records(&DecompressLimits::default())? {
                text += &format!("\n  {:?}", record?);
            }
            found.push(text);
        }
    }
    Ok(found)
}

/// Checks with `kafka-dump-log` that the batches and indexes are valid.
fn check_with_dump_log(dir: &Path) -> Result<()> {
    let logs: Vec<String> =
        matching_files(dir, ".log")?.iter().map(|path| path.display().to_string()).collect();
    let files: Vec<String> = logs
        .iter()
        .flat_map(|log| {
            [log.clone(), log.replace(".log", ".index"), log.replace(".log", ".timeindex")]
        })
        .collect();
    let arguments = ["--deep-iteration", "--index-sanity-check", "--files", &files.join(",")];
    let result = run_tool("kafka-dump-log", &arguments, "")?;
    let output = format!("{}{}", result.stdout, result.stderr);
    ensure!(result.code == Some(0), "{output}");
    for bad in ["ismatch", "isvalid: false", "corrupt", "Exception"] {
        ensure!(!output.contains(bad), "kafka-dump-log printed {bad:?}:\n{output}");
    }
    let passed =
        |line: &&str| line.ends_with(" passed sanity check.") || line.ends_with(" is empty.");
    let passed = output.lines().filter(passed).count();
    ensure!(passed == 2 * logs.len(), "{passed} of {} indexes passed\n{output}", 2 * logs.len());
    Ok(())
}

/// Consumes the topic and returns the latest committed value of each key.
fn consume_latest_values(driver: &mut Driver, topic: &str) -> Result<LatestValues> {
    let end = driver
        .call(&json!({"do": "listOffsets", "topic": topic, "partition": 0, "spec": "latest"}))?;
    let config = json!({"isolation.level": "read_committed"});
    let seen = driver.call(&json!({"do": "consume", "topic": topic, "until": end["offset"],
        "config": config, "timeout_ms": 60_000}))?;
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let records = seen.as_array().context("records")?.iter();
    records
        .map(|record| {
            Ok((text(&record["key"]).context("a record has no key")?, text(&record["value"])))
        })
        .collect()
}
