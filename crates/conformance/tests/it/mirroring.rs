//! `ottla mirror` with Apache Kafka as the source. The node tests of `ottla-server` have the faults.

mod applications;
mod way_back;
mod zookeeper;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, TempDir, run_ottla_at, tls_store_path, wait_until,
};
use serde_json::Value;

use self::zookeeper::ZooKeeperKafka;
use crate::tiered_storage::TieredTopic;
use crate::tiered_storage::kafka::plugin_options;
use crate::tls_and_sasl::{self, SCRAM};

const TIMEOUT: Duration = Duration::from_secs(90);
const PROMOTE: &str = "mirror promote old --quiet-period 1s --max-wait 20s --yes";

/// An Ottla node that may read the files in `secrets`.
struct Target {
    node: Node,
    secrets: TempDir,
}

impl Target {
    fn start() -> Result<Self> {
        let secrets = TempDir::new("secrets")?;
        let options = NodeOptions::default()
            .for_other_cluster()
            .with_property("ottla.mirror.secrets.dir", &secrets.path().display().to_string());

        Ok(Self { node: Node::start(NodeKind::Ottla, options)?, secrets })
    }

    /// Writes a client config for `ada` with SCRAM over TLS, and returns its path.
    fn write_credentials(&self) -> Result<String> {
        let trust = self.secrets.path().join("trust.jks");
        std::fs::copy(tls_store_path("trust.jks"), &trust)?;

        let jaas = format!("{SCRAM} username=\"ada\" password=\"hush\";");
        let settings = tls_and_sasl::client_settings("", "SCRAM-SHA-256", &jaas)
            .replace(&tls_store_path("trust.jks"), &trust.display().to_string());
        let path = self.secrets.path().join("old.properties");
        std::fs::write(&path, settings)?;
        Ok(path.display().to_string())
    }

    /// Checks the source, copies it over TLS and SCRAM, and compares the two.
    fn mirror_securely(&self, address: &str, flags: &str) -> Result<()> {
        let config = self.write_credentials()?;
        let source = format!("--source {address} --source-config {config} {flags}");

        self.run(&format!("mirror check {source}"))?;
        self.run(&format!("mirror create old {source} --secrets-file {config}"))?;
        self.verify()
    }

    fn verify(&self) -> Result<()> {
        let config = self.write_credentials()?;
        self.run("mirror status old --wait --max-wait 25s")?;
        self.run(&format!("mirror verify old --source-config {config}")).map(drop)
    }

    fn run(&self, line: &str) -> Result<String> {
        self.node.ottla(line, "").with_context(|| self.node.output_tail())
    }

    fn wait_for_stop(&self, topic: &str) -> Result<()> {
        let mut command = std::process::Command::new(ottla_testkit::ottla_binary()?);
        command.args(["-b", self.node.bootstrap(), "mirror", "status", "old", "--json"]);

        wait_until("the partition to stop", TIMEOUT, || {
            let output = ottla_testkit::run_with_timeout(&mut command, "", TIMEOUT);
            let status = output.ok().and_then(|it| serde_json::from_str::<Value>(&it.stdout).ok());
            let topics = status.and_then(|it| it["topics"].as_array().cloned()).unwrap_or_default();

            topics
                .iter()
                .any(|it| it["topic"] == topic && it["partitions"][0]["state"] == "stopped")
        })
    }
}

fn run_at(brokers: &str, line: &str, stdin: &str) -> Result<String> {
    run_ottla_at(brokers, &Vec::from_iter(line.split(' ')), stdin)
}

/// Each record's partition, offset, timestamp, key and value.
fn read_all(brokers: &str, topic: &str) -> Result<Vec<String>> {
    let line = format!(
        "consume {topic} --from-beginning --exit-at-end --read-committed --format %p/%o/%T/%k/%v\\n"
    );
    let mut records = Vec::from_iter(run_at(brokers, &line, "")?.lines().map(str::to_owned));

    records.sort();
    Ok(records)
}

#[test]
fn kafka_2_1_is_copied_with_its_old_message_formats() -> Result<()> {
    ensure_java!();
    let Some(source) = ZooKeeperKafka::start("2.1.1")? else { return Ok(()) };
    let brokers = &source.plaintext;

    let formats = [("format0", "0.9.0"), ("format1", "0.10.2"), ("format2", "2.1")];
    for (topic, version) in formats {
        source.create_topic(topic, &format!("message.format.version={version}"))?;
        for codec in ["none", "gzip", "snappy", "lz4"] {
            let produce =
                format!("produce {topic} -K : --compression {codec} -X enable.idempotence=false");
            run_at(brokers, &produce, "a:one\nb:two\nc:three\n")?;
        }
    }
    run_at(brokers, "topic trim format1 --before 4 --yes", "")?;
    run_at(brokers, "group reset-offsets readers -t format1 --to-offset 11 --yes", "")?;
    source.create_topic("recreated", "retention.ms=-1")?;
    run_at(brokers, "produce recreated", "first\n")?;

    let target = Target::start()?;
    target.mirror_securely(&source.secure, "-t format.|recreated")?;

    // Without topic ids, only the records show that it is another topic.
    target.run("mirror pause old")?;
    run_at(brokers, "topic delete recreated --yes", "")?;
    wait_until("the deletion", TIMEOUT, || {
        source.create_topic("recreated", "retention.ms=-1").is_ok()
    })?;
    run_at(brokers, "produce recreated", "second\nthird\n")?;
    target.run("mirror resume old")?;
    target.wait_for_stop("recreated")?;

    target.run(&format!("{PROMOTE} -t format."))?;
    ensure!(target.node.consume("recreated")? == "first\n");
    ensure!(target.run("consume format1 --group readers --exit-at-end")? == "three\n");

    let values = "one\ntwo\nthree\n".repeat(4);
    ensure!(target.node.consume("format0")? == values);
    ensure!(target.node.consume("format1")? == values["one\ntwo\nthree\none\n".len()..]);
    ensure!(read_all(target.node.bootstrap(), "format2")? == read_all(brokers, "format2")?);
    Ok(())
}

#[test]
fn kafka_3_9_with_zookeeper_is_copied_with_transactions_and_effective_configs() -> Result<()> {
    ensure_java!();
    let Some(source) = ZooKeeperKafka::start("3.9.2")? else { return Ok(()) };
    let brokers = &source.plaintext;
    source.create_topic("orders", "cleanup.policy=compact")?;

    let record = |value| serde_json::json!({"partition": 0, "key": value, "value": value});
    let transactions = serde_json::json!([
        ["commit", record("a")],
        ["abort", record("b")],
        ["commit", record("c")]
    ]);
    let transact = serde_json::json!({
        "do": "transact", "topic": "orders", "transactions": transactions, "config": {"transactional.id": "shop"},
    });
    Driver::start(brokers)?.call(&transact)?;

    let target = Target::start()?;
    target.mirror_securely(&source.secure, "-t .*")?;
    target.run(PROMOTE)?;
    ensure!(read_all(target.node.bootstrap(), "orders")? == read_all(brokers, "orders")?);

    // The source's brokers keep 30 days.
    let configs = target.run("config describe topic orders")?;
    ensure!(configs.contains("compact") && configs.contains("2592000000"), "{configs}");

    Driver::start(target.node.bootstrap())?.call(&transact)?;
    ensure!(read_all(target.node.bootstrap(), "orders")?.len() == 4);
    Ok(())
}

#[test]
fn current_kafka_is_copied_from_its_tiered_storage() -> Result<()> {
    ensure_java!();
    let bucket = TempDir::new("bucket")?;
    let Some(tiering) = plugin_options(&bucket, "a tiered source") else { return Ok(()) };
    let mut options = tls_and_sasl::options();
    options.properties.extend(tiering.properties);
    let source = Node::start(NodeKind::Kafka, options)?;

    let driver = &mut Driver::start(source.bootstrap())?;
    let mut topics = Vec::new();
    for name in ["orders", "payments"] {
        let mut topic = TieredTopic::create(driver, name, &[1])?;
        topic.write(driver)?;
        topics.push(topic);
    }
    topics.iter().try_for_each(|topic| topic.wait_until_tiered(driver))?;

    let target = Target::start()?;
    target.mirror_securely(source.listener("SECURE")?, "-t orders|payments")?;
    target.run(PROMOTE)?;

    let driver = &mut Driver::start(target.node.bootstrap())?;
    topics.iter().try_for_each(|topic| topic.check(driver).map(drop))
}
