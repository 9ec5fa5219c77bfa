//! Tiered storage as Kafka's clients see it: on a directory, on MinIO, and beside Kafka with Aiven's plugin.

mod corruption;
pub(crate) mod kafka;
mod minio;
mod restore;
mod single_node;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::Driver;
use ottla_testkit::{
    Node, NodeKind, NodeOptions, NodeSet, Role, ottla_binary, run_ottla_at, run_with_timeout,
    wait_for, wait_until,
};
use serde_json::{Value, json};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// Makes copies, local retention and deletions prompt.
pub(crate) fn prompt_options() -> NodeOptions {
    let settings = [
        ("log.initial.task.delay.ms", "0"),
        ("log.retention.check.interval.ms", "200"),
        ("log.segment.delete.delay.ms", "200"),
        ("remote.log.manager.task.interval.ms", "200"),
        ("remote.log.manager.task.retry.backoff.max.ms", "1000"),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "5"),
        ("transaction.state.log.num.partitions", "1"),
        ("ottla.tier.upload.timeout.ms", "3000"),
        ("ottla.tier.backup.interval.ms", "200"),
        ("ottla.tier.loopback.only", "true"),
    ];
    NodeOptions::default().with_properties(&settings)
}

/// Runs `ottla` with arguments that are separated by spaces.
fn ottla(bootstrap: &str, line: &str) -> Result<String> {
    run_ottla_at(bootstrap, &line.split(' ').collect::<Vec<_>>(), "")
}

/// Runs `ottla` with `--json`, and returns its exit code and output even if it fails.
fn ottla_json(bootstrap: &str, line: &str) -> Result<(Option<i32>, Value)> {
    let mut command = Command::new(ottla_binary()?);
    let output = run_with_timeout(
        command.args(["--json", "-b", bootstrap]).args(line.split(' ')),
        "",
        TIMEOUT,
    )?;
    Ok((output.code, serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))?))
}

/// The paths of all files below a directory, except backups.
fn files_below(dir: &Path) -> BTreeSet<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries
        .filter(|path| !path.to_string_lossy().ends_with("ottla-backups"))
        .flat_map(|path| if path.is_dir() { files_below(&path) } else { [path].into() })
        .collect()
}

/// Starts three combined nodes.
fn start_cluster(options: NodeOptions) -> Result<NodeSet> {
    let options = options
        .with_property("offsets.topic.replication.factor", "3")
        .with_property("transaction.state.log.replication.factor", "3");
    NodeSet::builder(3, Role::Combined, &options).start()
}

/// Runs `ottla tier COMMAND` with a node's config file and further arguments, and returns its exit code and output.
fn tier(node: &Node, command: &str, arguments: &str) -> Result<(Option<i32>, Value)> {
    let line = format!("tier {command} {} {arguments}", node.properties_file().display());
    ottla_json(node.bootstrap(), line.trim_end())
}

/// Uses every kind of request on a store: small and multipart uploads, ranges, listings and deletions.
pub(crate) fn exercise_store(
    settings: &[(&str, &str)],
    reader_setting: Option<(&str, &str)>,
) -> Result<()> {
    let options = prompt_options().with_properties(settings);
    let source = Node::start(NodeKind::Ottla, options.clone())?;
    let reader = Node::start(NodeKind::Ottla, options.with_properties(reader_setting.as_slice()))?;
    ottla(
        source.bootstrap(),
        "topic create t -p 1 -c remote.storage.enable=true -c local.retention.ms=1 -c segment.bytes=20MB",
    )?;
    let records: String = (0..3000).map(|index| format!("{index:x<10000}\n")).collect();
    run_ottla_at(source.bootstrap(), &["produce", "t"], &records)?;
    let wait_until_check = |what, holds: &dyn Fn(&Value) -> bool| {
        let check = || tier(&source, "check", "--checksums --write");
        wait_until(what, TIMEOUT, || {
            check().is_ok_and(|(code, report)| code == Some(0) && holds(&report))
        })
        .with_context(|| format!("{:?}\n{}", check(), source.output_tail()))
    };
    wait_until_check("the copies", &|it| {
        it["backup"]["topics"] == 1 && Some(30_000_000) < it["bytes"].as_u64()
    })?;
    let (code, report) = tier(&reader, "restore", "--read-only --yes")?;
    ensure!(code == Some(0), "{report}");
    ensure!(
        ottla(reader.bootstrap(), "consume t --from-beginning -n 3000")? == records,
        "the records differ"
    );
    ottla(source.bootstrap(), "topic delete t --yes")?;
    wait_until_check("the deletion", &|it| it["segments"] == 0)
}

/// A tiered topic with one partition and tiny segments, and what a `read_committed` consumer must get from it.
pub(crate) struct TieredTopic {
    name: &'static str,
    committed: Vec<String>,
    rounds: usize,
}

impl TieredTopic {
    pub(crate) fn create(
        driver: &mut Driver,
        name: &'static str,
        replicas: &[u32],
    ) -> Result<Self> {
        let configs = json!({"remote.storage.enable": "true", "local.retention.bytes": "1", "internal.segment.bytes": "2048"});
        driver.call(&json!({"do": "createTopics", "topic": name, "assignment": {"0": replicas}, "configs": configs}))?;
        Ok(Self { name, committed: Vec::new(), rounds: 0 })
    }

    /// Writes committed and aborted transactions that span segments.
    pub(crate) fn write(&mut self, driver: &mut Driver) -> Result<()> {
        self.rounds += 1;
        let transaction = |(at, end): (usize, &str)| {
            let values = (0..6).map(|index| {
                format!("round {} transaction {at} record {index} {:x<200}", self.rounds, "")
            });
            std::iter::once(end.to_owned()).chain(values).collect()
        };
        let transactions: Vec<Vec<String>> = ["commit", "abort", "commit", "abort", "commit"]
            .into_iter()
            .enumerate()
            .map(transaction)
            .collect();
        let config = json!({"transactional.id": self.name});
        driver.call(&json!({"do": "transact", "topic": self.name, "transactions": transactions, "config": config}))?;
        self.committed.extend(
            transactions.iter().filter(|it| it[0] == "commit").flat_map(|it| it[1..].to_vec()),
        );
        Ok(())
    }

    fn offset(&self, driver: &mut Driver, spec: impl Into<Value>) -> Result<i64> {
        let found = driver.call(
            &json!({"do": "listOffsets", "topic": self.name, "partition": 0, "spec": spec.into()}),
        )?;
        Ok(found["offset"].as_i64().unwrap_or(i64::MIN))
    }

    /// Waits until the leader has all but its last records only in remote storage.
    pub(crate) fn wait_until_tiered(&self, driver: &mut Driver) -> Result<()> {
        // The timeout applies to each step, because a long outage leaves thousands of segments.
        let mut reached = -1;
        loop {
            let (start, end) = wait_for("local retention", TIMEOUT, || {
                let end = self.offset(driver, "latest").ok()?;
                let start = self.offset(driver, "earliest_local").ok()?;
                (reached < start).then_some((start, end))
            })?;
            if end - 10 <= start {
                return Ok(());
            }
            reached = start;
        }
    }

    /// Reads all committed records; fails instead of resetting the consumer's offset.
    pub(crate) fn check(&self, driver: &mut Driver) -> Result<Vec<Value>> {
        let config = json!({"isolation.level": "read_committed", "auto.offset.reset": "none"});
        let count = self.committed.len();
        let request = json!({"do": "consume", "topic": self.name, "from": 0, "count": count, "config": config, "timeout_ms": 60_000});
        let records = driver.call(&request)?.as_array().cloned().unwrap_or_default();
        let values: Vec<_> = records.iter().filter_map(|record| record["value"].as_str()).collect();
        let starts: Vec<_> = values.iter().map(|value| value.trim_end_matches('x')).collect();
        ensure!(values == self.committed, "expected {count} committed records, got {starts:?}");
        ensure!(self.offset(driver, "earliest")? == 0, "the log start offset has moved");
        Ok(records)
    }
}
