//! Records that no member manages to process: dead letters, and how an administrator inspects and resolves them.

use std::process::Command;

use anyhow::{Result, ensure};
use ottla_client::Acknowledgement::{Accept, Reject, Release};
use ottla_testkit::{Cluster, Folder, ottla_at, ottla_binary, run_bounded, wait_until};

use super::members::{member, queue, takes};
use super::{LIMIT, SETTINGS};

struct Queue {
    cluster: Cluster,
    runtime: tokio::runtime::Runtime,
}

impl Queue {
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
        tool(&cluster, "features", "upgrade --feature share.version=2")?;
        tool(
            &cluster,
            "topics",
            "--create --topic dlq.jobs --replica-assignment 3 --config errors.deadletterqueue.group.enable=true --config min.insync.replicas=1 --config max.message.bytes=1000",
        )?;
        queue(cluster.bootstrap(), "jobs", lines)?;
        let it = Self { cluster, runtime: tokio::runtime::Runtime::new()? };
        it.ottla("config alter group jobs --set share.delivery.count.limit=2 --set errors.deadletterqueue.topic.name=dlq.jobs --set errors.deadletterqueue.copy.record.enable=true")?;
        Ok(it)
    }

    fn ottla(&self, line: &str) -> Result<String> {
        let text = ottla_at(self.cluster.bootstrap(), &Vec::from_iter(line.split(' ')), "")?;
        Ok(Vec::from_iter(text.split_whitespace()).join(" "))
    }

    fn shows(&self, part: &str) -> Result<()> {
        let described =
            || self.ottla("group describe jobs").unwrap_or_else(|error| error.to_string());
        wait_until(part, LIMIT, || described().contains(part))
            .map_err(|error| error.context(described()))
    }
}

fn tool(cluster: &Cluster, name: &str, line: &str) -> Result<()> {
    let links = Folder::new("links")?;
    run_bounded(Command::new(ottla_binary()?).arg("link-tools").arg(links.path()), "", LIMIT)?;
    let mut command = Command::new(links.path().join(format!("kafka-{name}.sh")));
    command.args(["--bootstrap-server", cluster.bootstrap()]).args(line.split(' '));
    let ran = run_bounded(&mut command, "", LIMIT)?;
    ensure!(ran.code == Some(0), "{ran:?}");
    Ok(())
}

/// Formats an expected dead letter, with the headers that Kafka 4.4.0 writes.
fn letter(value: &str, offset: u64, deliveries: u16, cause: &str) -> String {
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
fn dead_letters_wait_for_their_topic_and_outlive_the_leader() -> Result<()> {
    let it = Queue::start(&format!("a\nb\n{}\nd\n", "large".repeat(400)))?;
    it.cluster.kill9(3)?;
    it.runtime.block_on(async {
        let mut one = member(it.cluster.bootstrap(), "jobs", 10)?;
        let records = takes(&mut one, "0x1 1x1 2x1 3x1").await?;
        records
            .iter()
            .zip([Reject, Release, Reject, Accept])
            .for_each(|(it, answer)| one.acknowledge(it, answer));
        one.commit().await?;
        let again = takes(&mut one, "1x2").await?;
        one.acknowledge(&again[0], Release);
        anyhow::Ok(one.close().await?)
    })?;
    it.shows("jobs 0 0 4 3")?;
    // Kill every broker that holds the pending dead letters in memory. Describing the group makes the next leader load
    // the state.
    for node in [1, 2] {
        it.cluster.kill9(node)?;
    }
    (1..=3).try_for_each(|node| it.cluster.start_node(node))?;
    it.cluster.wait_ready()?;
    it.shows("jobs 0 4 4 0")?;
    let (rejected, exceeded) = ("rejected by client", "delivery count exceeded the threshold");
    let expected =
        [letter("a", 0, 1, rejected), letter("b", 1, 2, exceeded), letter("", 2, 1, rejected)];
    assert_eq!(
        it.ottla("consume dlq.jobs --from-beginning --exit-at-end --format [%s]%h\\n")?,
        expected.join(" ")
    );
    Ok(())
}

#[test]
fn an_administrator_sees_frees_and_gives_up_a_record() -> Result<()> {
    let it = Queue::start("a\nb\nc\n")?;
    let _inside = it.runtime.enter();
    let mut hung = member(it.cluster.bootstrap(), "jobs", 10)?;
    let records = it.runtime.block_on(takes(&mut hung, "0x1 1x1 2x1"))?;
    hung.acknowledge(&records[1], Accept);
    it.runtime.block_on(hung.commit())?;
    it.shows("IN FLIGHT OLDEST DELIVERIES CLIENT MEMBER jobs 0 2 0 1 ottla")?;
    ensure!(
        it.ottla("group archive jobs jobs 0 1 --yes").is_err(),
        "an accepted record was archived"
    );
    it.ottla("group release jobs jobs 0 0 --yes")?;
    it.shows("MEMBER jobs 0 2 0 1 - -")?;
    it.runtime.block_on(takes(&mut hung, "0x2"))?;
    it.ottla("group archive jobs jobs 0 0 --yes")?;
    it.runtime.block_on(hung.close())?;
    it.shows("MEMBER jobs 0 1 2 1 - -")?;
    assert!(it.ottla("consume dlq.jobs --from-beginning --exit-at-end")? == "a");

    // As in Kafka, a topic that does not accept dead letters does not block the share-partition.
    it.ottla("config alter topic dlq.jobs --set errors.deadletterqueue.group.enable=false")?;
    let leader = it.cluster.partitions("jobs")?[0].leader.unwrap_or_default();
    let config = || {
        ottla_at(it.cluster.bootstrap_of(leader), &["config", "describe", "topic", "dlq.jobs"], "")
    };
    wait_until("the leader to apply the config", LIMIT, || {
        config().is_ok_and(|it| it.contains("false"))
    })?;
    it.ottla("group archive jobs jobs 0 2 --yes")?;
    it.shows("jobs 0 3 3 0")?;
    let metrics = it.cluster.get(leader, "/metrics")?;
    let written = "deadletterqueuerecordcount_total{group=\"jobs\"} 1";
    ensure!(
        metrics.contains("ottla_dead_letters_lost_total 1") && metrics.contains(written),
        metrics
    );

    tool(&it.cluster, "features", "downgrade --feature share.version=0")?;
    it.shows("jobs is a share group, and the cluster has turned those off")
}

#[test]
fn metrics_show_what_a_silent_member_holds_up() -> Result<()> {
    let it = Queue::start("a\nb\nc\n")?;
    it.ottla("config alter group jobs --set share.record.lock.duration.ms=1000")?;
    let leader = it.cluster.partitions("jobs")?[0].leader.unwrap_or_default();
    let line = ["config", "describe", "group", "jobs"];
    let config = || ottla_at(it.cluster.bootstrap_of(leader), &line, "");
    wait_until("the leader to apply the config", LIMIT, || {
        config().is_ok_and(|it| it.contains("lock.duration"))
    })?;
    let _inside = it.runtime.enter();
    let mut silent = member(it.cluster.bootstrap(), "jobs", 10)?;
    it.runtime.block_on(takes(&mut silent, "0x1 1x1 2x1"))?;
    for name in [
        "kafka_server_sharepartitionmetrics_acquisitionlocktimeout_total{",
        "kafka_server_sharepartitionmetrics_inflightmessagecount{",
        "ottla_share_group_lag{",
    ] {
        let has = |text: String| text.lines().any(|it| it.starts_with(name) && it.ends_with(" 3"));
        wait_until(name, LIMIT, || it.cluster.get(leader, "/metrics").is_ok_and(has))?;
    }
    Ok(())
}
