//! Kafka Connect and MirrorMaker 2, started the usual way: all records arrive, across restarts of either side.
//!
//! Exactly-once source connectors are not tested here.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Java, Node, NodeOptions, Process, TempDir, free_port, wait_until};
use serde_json::{Value, json};

use crate::tls_and_sasl;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Connect copies the lines of a file to a topic, and from there to another file. It authenticates over TLS.
#[test]
fn connect_standalone_copies_lines_across_restarts() -> Result<()> {
    ensure_java!();
    let mut node = Node::start_target(tls_and_sasl::options())?;
    let fixture = ConnectFiles::new(node.listener("SECURE")?)?;
    let result = check_copy_across_restarts(&mut node, &fixture);
    result.with_context(|| node.output_tail())?;
    check_documented("| Kafka Connect, standalone | 4.3.1 |")
}

fn check_copy_across_restarts(node: &mut Node, fixture: &ConnectFiles) -> Result<()> {
    let mut worker = fixture.start_worker()?;
    fixture.append_input(0..100)?;
    fixture.wait_for_exact_output(100).with_context(|| worker.output_tail())?;
    // After a restart, the worker resumes from its stored source offsets and its group's committed offsets.
    stop(&mut worker)?;
    fixture.append_input(100..200)?;
    let worker = fixture.start_worker()?;
    fixture.wait_for_exact_output(200).with_context(|| worker.output_tail())?;
    node.kill9()?;
    fixture.append_input(200..300)?;
    node.restart()?;
    // At least once: records that were in flight may arrive twice.
    let has_all = || {
        let arrived = fixture.read_output();
        (0..300).all(|number| arrived.contains(&number))
    };
    wait_until("every line", TIMEOUT, has_all).with_context(|| worker.output_tail())
}

/// The config, input and output files of one Connect worker.
struct ConnectFiles {
    dir: TempDir,
}

impl ConnectFiles {
    fn new(bootstrap: &str) -> Result<Self> {
        let fixture = Self { dir: TempDir::new("connect")? };
        let (from, to) = (fixture.path("from"), fixture.path("to"));
        File::create(&from)?;
        let worker = format!(
            "bootstrap.servers={bootstrap}
listeners=http://127.0.0.1:{}
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
offset.storage.file.filename={}
offset.flush.interval.ms=1000
plugin.discovery=service_load\n{}",
            free_port()?,
            fixture.path("offsets").display(),
            ["", "producer.", "consumer."].map(tls_and_sasl::bob_settings).concat(),
        );
        std::fs::write(fixture.path("worker"), worker)?;
        let connector = |name: &str, class: &str, topic: &str, file: &Path| {
            let class = format!("org.apache.kafka.connect.file.FileStream{class}Connector");
            let file = file.display();
            let text =
                format!("name={name}\nconnector.class={class}\n{topic}=lines\nfile={file}\n");
            std::fs::write(fixture.path(name), text)
        };
        connector("source.properties", "Source", "topic", &from)?;
        connector("sink.properties", "Sink", "topics", &to)?;
        Ok(fixture)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn start_worker(&self) -> Result<Process> {
        let mut command = java()?.command(&[], "org.apache.kafka.connect.cli.ConnectStandalone");
        let files = ["worker", "source.properties", "sink.properties"];
        command.args(files.map(|name| self.path(name)));
        Process::start(&mut command, &self.path("log"))
    }

    fn append_input(&self, numbers: std::ops::Range<u32>) -> Result<()> {
        let text: Vec<String> = numbers.map(|number| format!("{number}\n")).collect();
        let mut file = File::options().append(true).open(self.path("from"))?;
        Ok(file.write_all(text.concat().as_bytes())?)
    }

    fn read_output(&self) -> Vec<u32> {
        let text = std::fs::read_to_string(self.path("to")).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }

    fn wait_for_exact_output(&self, count: u32) -> Result<()> {
        let has_enough = || count as usize <= self.read_output().len();
        wait_until("the lines", TIMEOUT, has_enough)?;
        let arrived = self.read_output();
        ensure!(arrived == Vec::from_iter(0..count), "{arrived:?}");
        Ok(())
    }
}

/// MirrorMaker copies a topic's configs and records, and a group's offsets, to a cluster that requires SASL over TLS.
#[test]
fn mirror_maker_replicates_across_restarts() -> Result<()> {
    ensure_java!();
    let mut source_node = Node::start_target(NodeOptions::default())?;
    let mut target_node = Node::start_target(tls_and_sasl::options())?;
    let mirrored = check_mirroring_across_restarts(&mut source_node, &mut target_node);
    mirrored
        .with_context(|| format!("{}\n{}", source_node.output_tail(), target_node.output_tail()))?;
    check_documented("| MirrorMaker 2 | 4.3.1 |")
}

fn check_mirroring_across_restarts(source_node: &mut Node, target_node: &mut Node) -> Result<()> {
    let (mut source, mut target) =
        (Driver::start(source_node.bootstrap())?, Driver::start(target_node.bootstrap())?);
    let configs = json!({"retention.ms": "7200000"});
    source.call(&json!({"do": "createTopics", "topic": "orders", "partitions": 2, "factor": 1, "configs": configs}))?;
    produce(&mut source, 500)?;
    let offsets = [0, 1]
        .map(|partition| json!({"topic": "orders", "partition": partition, "offset": 250, "metadata": ""}));
    source.call(
        &json!({"do": "alterConsumerGroupOffsets", "group": "readers", "offsets": offsets}),
    )?;
    let dir = TempDir::new("mirror")?;
    let worker = start_mirror_maker(&dir, source_node, target_node)?;
    wait_until("the records", TIMEOUT, || {
        end_offsets(&mut target).is_ok_and(|ends| ends == [250, 250])
    })
    .with_context(|| worker.output_tail())?;
    let resource = json!({"do": "describeConfigs", "type": "TOPIC", "name": "near.orders"});
    let synced =
        || target.call(&resource).is_ok_and(|configs| configs.to_string().contains("7200000"));
    wait_until("the topic's configs", TIMEOUT, synced).with_context(|| worker.output_tail())?;
    let group = json!({"do": "listConsumerGroupOffsets", "group": "readers"});
    let translated = || {
        let offsets = target.call(&group).map(|offsets| offsets.to_string()).unwrap_or_default();
        offsets.matches("near.orders").count() == 2 && offsets.matches("250").count() == 2
    };
    wait_until("the group's offsets", TIMEOUT, translated)
        .with_context(|| format!("{:?}\n{}", target.call(&group), worker.output_tail()))?;
    target_node.kill9()?;
    produce(&mut source, 100)?;
    target_node.restart()?;
    wait_until_mirrored(&mut source, &mut target, 600).with_context(|| worker.output_tail())?;
    source_node.kill9()?;
    source_node.restart()?;
    produce(&mut source, 80)?;
    wait_until_mirrored(&mut source, &mut target, 680).with_context(|| worker.output_tail())
}

/// Waits until every record has arrived in order. At least once: records that were in flight may arrive twice.
fn wait_until_mirrored(source: &mut Driver, target: &mut Driver, count: u32) -> Result<()> {
    let sent = source.call(&json!({"do": "consume", "topic": "orders", "count": count}))?;
    let mut last = Ok(false);
    let is_mirrored = || {
        last = consume_mirrored(target).map(|received| {
            (0..2).all(|p| distinct_values(&sent, p) == distinct_values(&received, p))
        });
        matches!(last, Ok(true))
    };
    wait_until("every record", TIMEOUT, is_mirrored).with_context(|| format!("{last:?}"))
}

fn consume_mirrored(target: &mut Driver) -> Result<Value> {
    let count: i64 = end_offsets(target)?.iter().sum();
    target.call(&json!({"do": "consume", "topic": "near.orders", "count": count}))
}

/// Returns the distinct values of a partition in the order of their first appearance.
fn distinct_values(records: &Value, partition: i64) -> Vec<&Value> {
    let mut values = Vec::new();
    for record in records.as_array().into_iter().flatten() {
        if record["partition"] == json!(partition) && !values.contains(&&record["value"]) {
            values.push(&record["value"]);
        }
    }
    values
}

fn produce(source: &mut Driver, count: u32) -> Result<()> {
    let generate = json!({"count": count, "size": 100 + count, "partitions": 2});
    let config = json!({"compression.type": "zstd"});
    source.call(
        &json!({"do": "produce", "topic": "orders", "generate": generate, "config": config}),
    )?;
    Ok(())
}

fn end_offsets(target: &mut Driver) -> Result<[i64; 2]> {
    let mut ends = [0; 2];
    for (partition, end) in ends.iter_mut().enumerate() {
        let found = target.call(
            &json!({"do": "listOffsets", "topic": "near.orders", "partition": partition, "spec": "latest"}),
        )?;
        *end = found["offset"].as_i64().context("no offset")?;
    }
    Ok(ends)
}

fn start_mirror_maker(dir: &TempDir, source_node: &Node, target_node: &Node) -> Result<Process> {
    let mut text = format!(
        "clusters=near, far
near.bootstrap.servers={}
far.bootstrap.servers={}
near->far.enabled=true
near->far.topics=orders
near->far.groups=readers
far->near.enabled=false
replication.factor=1
sync.group.offsets.enabled=true
offset.lag.max=0
plugin.discovery=service_load\n",
        source_node.bootstrap(),
        target_node.listener("SECURE")?
    );
    text.push_str(&tls_and_sasl::bob_settings("far."));
    for topic in ["checkpoints.topic", "heartbeats.topic", "offset-syncs.topic"] {
        text.push_str(&format!("{topic}.replication.factor=1\n"));
    }
    for storage in ["offset", "status", "config"] {
        text.push_str(&format!("{storage}.storage.replication.factor=1\n"));
    }
    for prefix in [
        "refresh.topics",
        "refresh.groups",
        "sync.topic.configs",
        "emit.checkpoints",
        "sync.group.offsets",
    ] {
        text.push_str(&format!("{prefix}.interval.seconds=1\n"));
    }
    let file = dir.path().join("mirror.properties");
    std::fs::write(&file, text)?;
    let mut command = java()?.command(&[], "org.apache.kafka.connect.mirror.MirrorMaker");
    Process::start(command.arg(&file), &dir.path().join("log"))
}

/// Returns a JVM launcher with flags for fast startup and enough heap for Connect.
fn java() -> Result<Java> {
    Ok(Java::find()?.with_flags(&["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx768m"]))
}

fn stop(process: &mut Process) -> Result<()> {
    process.terminate()?;
    process.wait(TIMEOUT)?;
    Ok(())
}

/// Checks that the application table in `docs/reference/compatibility.md` lists the tested version.
fn check_documented(row: &str) -> Result<()> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/compatibility.md");
    let page = std::fs::read_to_string(page)?;
    let found = page.lines().find(|line| line.starts_with(row));
    found.with_context(|| format!("docs/reference/compatibility.md has no row {row}"))?;
    Ok(())
}
