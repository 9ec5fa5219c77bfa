//! Ottla's Rust client, running the same steps against Ottla and against Apache Kafka.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_client::{
    Admin, Client, ClientError, ClientOptions, Consumer, Delivery, FeatureUpgrade, GroupConsumer,
    HostPort, NewTopic, OffsetSpec, OutgoingRecord, Producer, Settings,
};
use ottla_conformance::{Driver, Proxy, ensure_java};
use ottla_protocol::ApiKey;
use ottla_testkit::{Kind, Node, NodeOptions};
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(90);
const MOMENT: Duration = Duration::from_millis(10);

/// The bootstrap address of a cluster.
#[derive(Clone, Copy)]
struct At<'a>(&'a str);

fn step(name: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(LIMIT, work).await? }).context(name.to_owned())
}

impl At<'_> {
    fn with(self, keys: &str) -> Result<(Client, Settings)> {
        let all = format!(
            "auto.offset.reset=earliest isolation.level=read_committed heartbeat.interval.ms=100 fetch.max.wait.ms=50 {keys}"
        );
        let keys = all
            .split(' ')
            .filter_map(|it| it.split_once('='))
            .map(|(key, value)| (key.into(), value.into()));
        let settings =
            Settings::new(ClientOptions::new(HostPort::parse_list(self.0)?), &keys.collect())?;
        Ok((Client::new(settings.client.clone()), settings))
    }

    fn producer(self, keys: &str) -> Result<Producer> {
        self.with(keys).map(|(client, settings)| Producer::new(client, settings.producer))
    }

    fn member(self, topic: &str, keys: &str) -> Result<GroupConsumer> {
        self.with(keys).map(|(client, it)| {
            GroupConsumer::new(client, topic, vec![topic.into()], it.consumer, it.group)
        })
    }

    /// Creates a topic that accepts batches of at most 2,000 bytes.
    async fn topic(self, name: &str, partitions: u32) -> Result<()> {
        let configs = vec![("max.message.bytes".into(), "2000".into())];
        let topic = NewTopic {
            name: name.into(),
            partitions: Some(partitions),
            configs,
            ..NewTopic::default()
        };
        let client = self.with("")?.0;
        Admin::new(client.clone()).create_topics(&[topic], false).await?.remove(0)?;
        Ok(client.topic(name, true).await.map(drop)?)
    }

    /// Returns the committed values in partition 0.
    async fn values(self, topic: &str) -> Result<Vec<u32>> {
        let (client, settings) = self.with("")?;
        let (mut consumer, mut all) = (Consumer::new(client, settings.consumer), Vec::new());
        consumer.assign_from(topic, PartitionIndex(0), OffsetSpec::Earliest);
        while !consumer.is_at_end() {
            for record in consumer.poll(MOMENT).await? {
                all.push(std::str::from_utf8(&record.value.context("no value")?)?.parse()?);
            }
        }
        Ok(all)
    }
}

async fn send(
    producer: &mut Producer,
    topic: &str,
    values: std::ops::Range<u32>,
) -> Result<Vec<Delivery>> {
    let mut all = Vec::new();
    for value in values.map(|value| Some(bytes::Bytes::from(value.to_string()))) {
        all.push(
            producer
                .send(topic, OutgoingRecord { key: value.clone(), value, ..Default::default() })
                .await?,
        );
    }
    Ok(all)
}

async fn batches_are_split_and_repeated(at: At<'_>, codec: &str) -> Result<()> {
    at.topic(codec, 1).await?;
    let proxy = Proxy::start(at.0)?;
    proxy.lose_answers(ApiKey::Produce, 7);
    let mut producer =
        At(proxy.bootstrap()).producer(&format!("compression.type={codec} buffer.memory=20000"))?;
    let sent = send(&mut producer, codec, 0..2000).await?;
    ensure!(producer.stats().buffered_bytes < 20_100);
    for (delivery, offset) in sent.into_iter().zip(0..) {
        ensure!(delivery.await??.offset == Some(Offset(offset)));
    }
    let stats = producer.stats();
    ensure!(0 < stats.splits && stats.batches + stats.splits < stats.requests, "{stats:?}");
    ensure!(at.values(codec).await?.into_iter().eq(0..2000));
    Ok(())
}

async fn transactions(at: At<'_>, topic: &str) -> Result<()> {
    at.topic(topic, 1).await?;
    let keys = format!("transactional.id={topic}");
    let mut producer = at.producer(&keys)?;
    send(&mut producer, topic, 0..2).await?;
    producer.commit().await?;
    send(&mut producer, topic, 2..4).await?;
    producer.abort().await?;
    send(&mut producer, topic, 4..6).await?;
    producer
        .send(topic, OutgoingRecord { value: Some(vec![0; 3000].into()), ..Default::default() })
        .await?;
    let refused =
        producer.commit().await.err().context("the commit succeeded although a send failed")?;
    ensure!(
        matches!(refused, ClientError::MustAbort(_))
            && refused.code() == Some(ErrorCode::MessageTooLarge),
        "{refused}"
    );
    producer.abort().await?;

    let mut member = at.member(topic, "enable.auto.commit=false")?;
    for commits in [false, true] {
        member.rewind_to_committed();
        while member.poll(MOMENT).await?.is_empty() {}
        send(&mut producer, topic, 6..7).await?;
        producer.send_offsets(&member.position()).await?;
        if commits { producer.commit().await? } else { producer.abort().await? }
    }
    while Admin::new(at.with("")?.0).group_offsets(topic).await?.is_empty() {}

    send(&mut producer, topic, 7..8).await?;
    producer.flush().await;
    at.producer(&keys)?.prepare(topic).await?;
    ensure!(producer.commit().await.is_err(), "a fenced producer committed");
    assert_eq!(at.values(topic).await?, [0, 1, 6]);
    Ok(())
}

/// A second member joins and leaves. No record is consumed twice.
async fn rebalances(at: At<'_>, topic: &str, keys: &str) -> Result<()> {
    at.topic(topic, 4).await?;
    let (mut producer, mut seen, mut fewest) = (at.producer("")?, BTreeSet::new(), 4);
    let mut members = Vec::new();
    for (count, first) in [(1, 0), (2, 100), (1, 200)] {
        match members.pop_if(|_| count == 1) {
            Some(second) => GroupConsumer::leave(second).await?,
            None => members.push(at.member(topic, keys)?),
        }
        send(&mut producer, topic, first..first + 100).await?;
        while seen.len() < first as usize + 100
            || members.iter().any(|it| it.positions().count() != 4 / count)
        {
            for member in &mut members {
                ensure!(
                    member.poll(MOMENT).await?.into_iter().all(|record| seen.insert(record.value)),
                    "a record was consumed twice"
                );
            }
            fewest = if first == 0 { 4 } else { fewest.min(members[0].positions().count()) };
        }
    }
    ensure!(keys.is_empty() || fewest == 2, "the first member temporarily had {fewest} partitions");
    Ok(())
}

async fn patterns(at: At<'_>, name: &str, keys: &str) -> Result<()> {
    let (client, mut settings) = at.with(&format!("{keys} metadata.max.age.ms=200"))?;
    settings.group.pattern = Some(format!("{name}-[0-9]"));
    let mut member = GroupConsumer::new(
        client,
        format!("{name}-pattern"),
        Vec::new(),
        settings.consumer,
        settings.group,
    );
    at.topic(&format!("{name}-11"), 1).await?;
    // The coordinator matches patterns against new topics only every ten seconds.
    for count in 1..=if name == "consumer" { 1 } else { 2 } {
        at.topic(&format!("{name}-{count}"), 1).await?;
        while member.positions().count() != count {
            member.poll(MOMENT).await?;
        }
        ensure!(member.positions().all(|(topic, ..)| !topic.ends_with("11")));
    }
    Ok(())
}

/// Our member leads the group first, then the Java member.
async fn cooperates_with_java(at: At<'_>, driver: &mut Driver) -> Result<()> {
    const STICKY: &str = "org.apache.kafka.clients.consumer.CooperativeStickyAssignor";
    at.topic("mixed", 4).await?;
    let config = json!({"partition.assignment.strategy": STICKY, "heartbeat.interval.ms": "100"});
    for leads in [true, false] {
        let mut ours = at.member("mixed", &format!("partition.assignment.strategy={STICKY}"))?;
        while leads && ours.positions().count() < 4 {
            ours.poll(MOMENT).await?;
        }
        if leads {
            driver.call(&json!({"do": "member.start", "member": "j", "group": "mixed", "topics": ["mixed"], "config": config}))?;
        }
        loop {
            ours.poll(MOMENT).await?;
            let theirs = driver.call(&json!({"do": "member.state", "member": "j"}))?["assigned"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            ensure!(
                ours.positions()
                    .all(|(topic, index, _)| !theirs.contains(&json!(format!("{topic}-{index}"))))
            );
            if (ours.positions().count(), theirs.len()) == (2, 2) {
                break;
            }
        }
        ours.leave().await?;
    }
    Ok(())
}

pub(crate) fn reads_from_a_follower(
    bootstrap: &str,
    topic: &str,
    rack: &str,
    records: u64,
) -> Result<()> {
    step("reading from a follower", async {
        let (client, settings) = At(bootstrap).with(&format!("client.rack={rack}"))?;
        let mut consumer = Consumer::new(client, settings.consumer);
        consumer.assign(topic, PartitionIndex(0), Offset::ZERO);
        while consumer.poll(MOMENT).await?.is_empty() {}
        ensure!(consumer.stats().records_from_followers == records, "{:?}", consumer.stats());
        Ok(())
    })
}

fn all_steps(kind: Kind) -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default()
        .with("group.consumer.heartbeat.interval.ms", "100")
        .with("group.consumer.min.heartbeat.interval.ms", "100")
        .with("group.consumer.assignment.interval.ms", "0")
        .with("transaction.state.log.num.partitions", "2");
    let node = Node::start(kind, options)?;
    let at = At(node.bootstrap());
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        step(codec, batches_are_split_and_repeated(at, codec))?;
    }
    for (name, keys) in [
        ("eager", ""),
        ("sticky", "partition.assignment.strategy=cooperative-sticky"),
        ("consumer", "group.protocol=consumer"),
    ] {
        step(name, rebalances(at, name, keys))?;
        step(&format!("pattern, {name}"), patterns(at, name, keys))?;
    }
    step("with Java", cooperates_with_java(at, &mut Driver::start(at.0)?))?;
    step("transactions", transactions(at, "implicit"))?;
    crate::load::every_action_runs_and_is_checked(at.0)?;
    step("transactions before KIP-890", async {
        Admin::new(at.with("")?.0)
            .update_features(&[("transaction.version", 1)], FeatureUpgrade::SafeDowngrade, false)
            .await?;
        let is_new = |it: &ottla_protocol::api_versions_response::FinalizedFeatureKey| {
            *it.name == *"transaction.version" && it.max_version_level == 2
        };
        while at.with("")?.0.bootstrap().await?.offered().finalized_features.iter().any(is_new) {}
        transactions(at, "enlisting").await
    })
}

#[test]
fn against_ottla() -> Result<()> {
    all_steps(Kind::Ottla)
}

#[test]
fn against_apache_kafka() -> Result<()> {
    all_steps(Kind::Kafka)
}
