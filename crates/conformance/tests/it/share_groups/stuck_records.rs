//! Records that no member manages to process: dead letters, and how an administrator inspects and resolves them.

use std::process::Command;

use anyhow::{Result, ensure};
use ottla_client::Acknowledgement::{Accept, Reject, Release};
use ottla_conformance::link_tools;
use ottla_testkit::{Cluster, TempDir, run_ottla_at, run_with_timeout, wait_until};

use super::members::{create_share_group, expect_poll, share_consumer};
use super::{SETTINGS, TIMEOUT};

struct Fixture {
    cluster: Cluster,
    runtime: tokio::runtime::Runtime,
}

impl Fixture {
    /// Starts a cluster with the share group `jobs` and a delivery limit of two. Its dead-letter topic is only on
    /// broker 3.
    fn start(lines: &str) -> Result<Self> {
        let mut settings = Vec::from(SETTINGS.map(|(key, value)| format!("{key}={value}")));
        settings.extend(
            [
                "offsets.topic.num.partitions=1",
                "broker.session.timeout.ms=2000",
                "broker.heartbeat.interval.ms=300",
            ]
            .map(String::from),
        );
        let cluster = Cluster::start(3, &Vec::from_iter(settings.iter().map(String::as_str)))?;
        // As in Kafka, an upgrade is rejected until every controller has registered, which may be after it is ready.
        let upgrade =
            || run_kafka_script(&cluster, "features", "upgrade --feature share.version=2");
        wait_until("the upgrade", TIMEOUT, || upgrade().is_ok()).or_else(|_| upgrade())?;
        run_kafka_script(
            &cluster,
            "topics",
            "--create --topic dlq.jobs --replica-assignment 3 --config errors.deadletterqueue.group.enable=true --config min.insync.replicas=1 --config max.message.bytes=1000",
        )?;
        create_share_group(cluster.bootstrap(), "jobs", lines)?;
        let fixture = Self { cluster, runtime: tokio::runtime::Runtime::new()? };
        fixture.ottla("config alter group jobs --set share.delivery.count.limit=2 --set errors.deadletterqueue.topic.name=dlq.jobs --set errors.deadletterqueue.copy.record.enable=true")?;
        Ok(fixture)
    }

    fn ottla(&self, line: &str) -> Result<String> {
        let text = run_ottla_at(self.cluster.bootstrap(), &Vec::from_iter(line.split(' ')), "")?;
        Ok(Vec::from_iter(text.split_whitespace()).join(" "))
    }

    fn wait_for_description(&self, part: &str) -> Result<()> {
        let described =
            || self.ottla("group describe jobs").unwrap_or_else(|error| error.to_string());
        wait_until(part, TIMEOUT, || described().contains(part))
            .map_err(|error| error.context(described()))
    }
}

fn run_kafka_script(cluster: &Cluster, name: &str, line: &str) -> Result<()> {
    let links = TempDir::new("links")?;
    link_tools(links.path())?;
    let mut command = Command::new(links.path().join(format!("kafka-{name}.sh")));
    command.args(["--bootstrap-server", cluster.bootstrap()]).args(line.split(' '));
    let output = run_with_timeout(&mut command, "", TIMEOUT)?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(())
}

/// Formats an expected dead letter, with the headers that Kafka 4.4.0 writes.
fn dead_letter(value: &str, offset: u64, deliveries: u16, cause: &str) -> String {
    let fields = [
        "topic=jobs,",
        "partition=0,",
        &format!("offset={offset},"),
        "group=jobs,",
        &format!("delivery.count={deliveries},"),
        &format!("message=Offset {cause}."),
    ];
    format!("[{value}]{}", fields.map(|field| format!("__dlq.errors.{field}")).concat())
}

#[test]
fn dead_letters_wait_for_their_topic_and_survive_leader_failover() -> Result<()> {
    let fixture = Fixture::start(&format!("a\nb\n{}\nd\n", "large".repeat(400)))?;
    fixture.cluster.kill9(3)?;
    fixture.runtime.block_on(async {
        let mut consumer = share_consumer(fixture.cluster.bootstrap(), "jobs", 10)?;
        let records = expect_poll(&mut consumer, "0x1 1x1 2x1 3x1").await?;
        records
            .iter()
            .zip([Reject, Release, Reject, Accept])
            .for_each(|(record, ack)| consumer.acknowledge(record, ack));
        consumer.commit().await?;
        let redelivered = expect_poll(&mut consumer, "1x2").await?;
        consumer.acknowledge(&redelivered[0], Release);
        anyhow::Ok(consumer.close().await?)
    })?;
    fixture.wait_for_description("jobs 0 0 4 3")?;
    // Kill every broker that holds the pending dead letters in memory. Describing the group makes the next leader load
    // the state.
    for node in [1, 2] {
        fixture.cluster.kill9(node)?;
    }
    (1..=3).try_for_each(|node| fixture.cluster.start_node(node))?;
    fixture.cluster.wait_ready()?;
    fixture.wait_for_description("jobs 0 4 4 0")?;
    let (rejected, exceeded) = ("rejected by client", "delivery count exceeded the threshold");
    let expected = [
        dead_letter("a", 0, 1, rejected),
        dead_letter("b", 1, 2, exceeded),
        dead_letter("", 2, 1, rejected),
    ];
    assert_eq!(
        fixture.ottla("consume dlq.jobs --from-beginning --exit-at-end --format [%s]%h\\n")?,
        expected.join(" ")
    );
    Ok(())
}

#[test]
fn administrator_inspects_releases_and_archives_a_record() -> Result<()> {
    let fixture = Fixture::start("a\nb\nc\n")?;
    let _guard = fixture.runtime.enter();
    let mut hung = share_consumer(fixture.cluster.bootstrap(), "jobs", 10)?;
    let records = fixture.runtime.block_on(expect_poll(&mut hung, "0x1 1x1 2x1"))?;
    hung.acknowledge(&records[1], Accept);
    fixture.runtime.block_on(hung.commit())?;
    fixture.wait_for_description("IN FLIGHT OLDEST DELIVERIES CLIENT MEMBER jobs 0 2 0 1 ottla")?;
    ensure!(
        fixture.ottla("group archive jobs jobs 0 1 --yes").is_err(),
        "an accepted record was archived"
    );
    fixture.ottla("group release jobs jobs 0 0 --yes")?;
    fixture.wait_for_description("MEMBER jobs 0 2 0 1 - -")?;
    fixture.runtime.block_on(expect_poll(&mut hung, "0x2"))?;
    fixture.ottla("group archive jobs jobs 0 0 --yes")?;
    fixture.runtime.block_on(hung.close())?;
    fixture.wait_for_description("MEMBER jobs 0 1 2 1 - -")?;
    assert!(fixture.ottla("consume dlq.jobs --from-beginning --exit-at-end")? == "a");

    // As in Kafka, a topic that does not accept dead letters does not block the share-partition.
    fixture.ottla("config alter topic dlq.jobs --set errors.deadletterqueue.group.enable=false")?;
    let leader = fixture.cluster.partitions("jobs")?[0].leader.unwrap_or_default();
    let config = || {
        run_ottla_at(
            fixture.cluster.bootstrap_of(leader),
            &["config", "describe", "topic", "dlq.jobs"],
            "",
        )
    };
    wait_until("the leader to apply the config", TIMEOUT, || {
        config().is_ok_and(|it| it.contains("false"))
    })?;
    fixture.ottla("group archive jobs jobs 0 2 --yes")?;
    fixture.wait_for_description("jobs 0 3 3 0")?;
    let metrics = fixture.cluster.http_get(leader, "/metrics")?;
    let written = "deadletterqueuerecordcount_total{group=\"jobs\"} 1";
    ensure!(
        metrics.contains("ottla_dead_letters_lost_total 1") && metrics.contains(written),
        metrics
    );

    run_kafka_script(&fixture.cluster, "features", "downgrade --feature share.version=0")?;
    fixture.wait_for_description(
        "jobs is a share group, but that group type is disabled in this cluster",
    )
}

#[test]
fn metrics_show_records_held_by_an_unresponsive_member() -> Result<()> {
    let fixture = Fixture::start("a\nb\nc\n")?;
    fixture.ottla("config alter group jobs --set share.record.lock.duration.ms=1000")?;
    let leader = fixture.cluster.partitions("jobs")?[0].leader.unwrap_or_default();
    let line = ["config", "describe", "group", "jobs"];
    let config = || run_ottla_at(fixture.cluster.bootstrap_of(leader), &line, "");
    wait_until("the leader to apply the config", TIMEOUT, || {
        config().is_ok_and(|it| it.contains("lock.duration"))
    })?;
    let _guard = fixture.runtime.enter();
    let mut silent = share_consumer(fixture.cluster.bootstrap(), "jobs", 10)?;
    fixture.runtime.block_on(expect_poll(&mut silent, "0x1 1x1 2x1"))?;
    for name in [
        "kafka_server_sharepartitionmetrics_acquisitionlocktimeout_total{",
        "kafka_server_sharepartitionmetrics_inflightmessagecount{",
        "ottla_share_group_lag{",
    ] {
        let has_value =
            |text: String| text.lines().any(|it| it.starts_with(name) && it.ends_with(" 3"));
        wait_until(name, TIMEOUT, || {
            fixture.cluster.http_get(leader, "/metrics").is_ok_and(has_value)
        })?;
    }
    Ok(())
}
