//! Ottla's Rust client, running the same steps against Ottla and against Apache Kafka.

mod static_membership;
mod truncation;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_client::{
    Admin, Client, ClientError, ClientOptions, Consumer, Delivery, FeatureUpgrade, GroupConsumer,
    HostPort, NewTopic, OffsetSpec, OutgoingRecord, Producer, Settings,
};
use ottla_conformance::{Driver, Proxy, ensure_java};
use ottla_protocol::ApiKey;
use ottla_testkit::{Node, NodeKind, NodeOptions};
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use serde_json::json;

const STEP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_TIMEOUT: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
struct TargetCluster<'a>(&'a str);

fn run_step(name: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime
        .block_on(async { tokio::time::timeout(STEP_TIMEOUT, work).await? })
        .context(name.to_owned())
}

impl TargetCluster<'_> {
    fn client_with(self, configs: &str) -> Result<(Client, Settings)> {
        let all = format!(
            "auto.offset.reset=earliest isolation.level=read_committed heartbeat.interval.ms=100 fetch.max.wait.ms=50 {configs}"
        );
        let configs = all
            .split(' ')
            .filter_map(|it| it.split_once('='))
            .map(|(key, value)| (key.into(), value.into()));
        let settings =
            Settings::new(ClientOptions::new(HostPort::parse_list(self.0)?), &configs.collect())?;
        Ok((Client::new(settings.client.clone()), settings))
    }

    fn producer(self, configs: &str) -> Result<Producer> {
        self.client_with(configs).map(|(client, settings)| Producer::new(client, settings.producer))
    }

    fn group_consumer(self, topic: &str, configs: &str) -> Result<GroupConsumer> {
        self.client_with(configs).map(|(client, it)| {
            GroupConsumer::new(client, topic, vec![topic.into()], it.consumer, it.group)
        })
    }

    /// Creates a topic that accepts batches of at most 2,000 bytes.
    async fn create_topic(self, name: &str, partitions: u32) -> Result<()> {
        let configs = vec![("max.message.bytes".into(), "2000".into())];
        let topic = NewTopic {
            name: name.into(),
            partitions: Some(partitions),
            configs,
            ..NewTopic::default()
        };
        let client = self.client_with("")?.0;
        Admin::new(client.clone()).create_topics(&[topic], false).await?.remove(0)?;
        Ok(client.topic(name, true).await.map(drop)?)
    }

    /// Returns the committed values in partition 0.
    async fn committed_values(self, topic: &str) -> Result<Vec<u32>> {
        let (client, settings) = self.client_with("")?;
        let (mut consumer, mut all) = (Consumer::new(client, settings.consumer), Vec::new());
        consumer.assign_from(topic, PartitionIndex(0), OffsetSpec::Earliest);
        while !consumer.is_at_end() {
            for record in consumer.poll(POLL_TIMEOUT).await? {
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

async fn check_batch_splits_and_retries(cluster: TargetCluster<'_>, codec: &str) -> Result<()> {
    cluster.create_topic(codec, 1).await?;
    let proxy = Proxy::start(cluster.0)?;
    proxy.drop_responses(ApiKey::Produce, 7);
    let mut producer = TargetCluster(proxy.bootstrap())
        .producer(&format!("compression.type={codec} buffer.memory=20000"))?;
    let sent = send(&mut producer, codec, 0..2000).await?;
    ensure!(producer.stats().buffered_bytes < 20_100);
    for (delivery, offset) in sent.into_iter().zip(0..) {
        ensure!(delivery.await??.offset == Some(Offset(offset)));
    }
    let stats = producer.stats();
    ensure!(0 < stats.splits && stats.batches + stats.splits < stats.requests, "{stats:?}");
    ensure!(cluster.committed_values(codec).await?.into_iter().eq(0..2000));
    Ok(())
}

async fn check_transactions(cluster: TargetCluster<'_>, topic: &str) -> Result<()> {
    cluster.create_topic(topic, 1).await?;
    let configs = format!("transactional.id={topic}");
    let mut producer = cluster.producer(&configs)?;
    send(&mut producer, topic, 0..2).await?;
    producer.commit().await?;
    send(&mut producer, topic, 2..4).await?;
    producer.abort().await?;
    send(&mut producer, topic, 4..6).await?;
    producer
        .send(topic, OutgoingRecord { value: Some(vec![0; 3000].into()), ..Default::default() })
        .await?;
    let rejected =
        producer.commit().await.err().context("the commit succeeded although a send failed")?;
    ensure!(
        matches!(rejected, ClientError::MustAbort(_))
            && rejected.code() == Some(ErrorCode::MessageTooLarge),
        "{rejected}"
    );
    producer.abort().await?;

    let mut member = cluster.group_consumer(topic, "enable.auto.commit=false")?;
    for commits in [false, true] {
        member.rewind_to_committed();
        while member.poll(POLL_TIMEOUT).await?.is_empty() {}
        send(&mut producer, topic, 6..7).await?;
        producer.send_offsets(&member.position()).await?;
        if commits { producer.commit().await? } else { producer.abort().await? }
    }
    while Admin::new(cluster.client_with("")?.0).group_offsets(topic).await?.is_empty() {}

    send(&mut producer, topic, 7..8).await?;
    producer.flush().await;
    cluster.producer(&configs)?.prepare(topic).await?;
    ensure!(producer.commit().await.is_err(), "a fenced producer committed");
    assert_eq!(cluster.committed_values(topic).await?, [0, 1, 6]);
    Ok(())
}

/// A second member joins and leaves. No record is consumed twice.
async fn check_rebalances(cluster: TargetCluster<'_>, topic: &str, configs: &str) -> Result<()> {
    cluster.create_topic(topic, 4).await?;
    let (mut producer, mut seen, mut fewest) = (cluster.producer("")?, BTreeSet::new(), 4);
    let mut members = Vec::new();
    for (count, first) in [(1, 0), (2, 100), (1, 200)] {
        match members.pop_if(|_| count == 1) {
            Some(second) => GroupConsumer::leave(second).await?,
            None => members.push(cluster.group_consumer(topic, configs)?),
        }
        send(&mut producer, topic, first..first + 100).await?;
        while seen.len() < first as usize + 100
            || members.iter().any(|it| it.positions().count() != 4 / count)
        {
            for member in &mut members {
                ensure!(
                    member
                        .poll(POLL_TIMEOUT)
                        .await?
                        .into_iter()
                        .all(|record| seen.insert(record.value)),
                    "a record was consumed twice"
                );
            }
            fewest = if first == 0 { 4 } else { fewest.min(members[0].positions().count()) };
        }
    }
    ensure!(
        configs.is_empty() || fewest == 2,
        "the first member temporarily had {fewest} partitions"
    );
    Ok(())
}

async fn check_pattern_subscription(
    cluster: TargetCluster<'_>,
    name: &str,
    configs: &str,
) -> Result<()> {
    let (client, mut settings) =
        cluster.client_with(&format!("{configs} metadata.max.age.ms=200"))?;
    settings.group.pattern = Some(format!(r"{name}-[\d-.]"));
    let mut member = GroupConsumer::new(
        client,
        format!("{name}-pattern"),
        Vec::new(),
        settings.consumer,
        settings.group,
    );
    cluster.create_topic(&format!("{name}-11"), 1).await?;
    // With the consumer protocol, create only one topic: the coordinator matches patterns against new topics only every
    // ten seconds.
    for count in 1..=if name == "consumer" { 1 } else { 2 } {
        cluster.create_topic(&format!("{name}-{count}"), 1).await?;
        while member.positions().count() != count {
            member.poll(POLL_TIMEOUT).await?;
        }
        ensure!(member.positions().all(|(topic, ..)| !topic.ends_with("11")));
    }
    Ok(())
}

/// Checks a group with a Rust and a Java member, first with the Rust member as group leader, then with the Java member.
async fn check_group_with_java_member(
    cluster: TargetCluster<'_>,
    driver: &mut Driver,
    assignor: &str,
) -> Result<()> {
    let class = format!("org.apache.kafka.clients.consumer.{assignor}");
    // The assignor's name serves as the topic, the group and the Java member's name.
    cluster.create_topic(assignor, 4).await?;
    let config = json!({"partition.assignment.strategy": class, "heartbeat.interval.ms": "100"});
    for leads in [true, false] {
        let mut rust_member =
            cluster.group_consumer(assignor, &format!("partition.assignment.strategy={class}"))?;
        while leads && rust_member.positions().count() < 4 {
            rust_member.poll(POLL_TIMEOUT).await?;
        }
        if leads {
            driver.call(&json!({"do": "member.start", "member": assignor, "group": assignor, "topics": [assignor], "config": config}))?;
        }
        loop {
            rust_member.poll(POLL_TIMEOUT).await?;
            let java_assignment = driver
                .call(&json!({"do": "member.state", "member": assignor}))?["assigned"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            ensure!(rust_member.positions().all(|(topic, index, _)| {
                !java_assignment.contains(&json!(format!("{topic}-{index}")))
            }));
            if (rust_member.positions().count(), java_assignment.len()) == (2, 2) {
                break;
            }
        }
        let indexes = Vec::from_iter(rust_member.positions().map(|(_, index, _)| index.0));
        let alternates = indexes[0].abs_diff(indexes[1]) == 2;
        ensure!(assignor != "RoundRobinAssignor" || alternates, "{indexes:?}");
        rust_member.leave().await?;
    }
    Ok(())
}

pub(crate) fn check_fetch_from_follower(
    bootstrap: &str,
    topic: &str,
    rack: &str,
    records: u64,
) -> Result<()> {
    run_step("reading from a follower", async {
        let (client, settings) =
            TargetCluster(bootstrap).client_with(&format!("client.rack={rack}"))?;
        let mut consumer = Consumer::new(client, settings.consumer);
        consumer.assign(topic, PartitionIndex(0), Offset::ZERO);
        while consumer.poll(POLL_TIMEOUT).await?.is_empty() {}
        ensure!(consumer.stats().records_from_followers == records, "{:?}", consumer.stats());
        Ok(())
    })
}

#[test]
fn member_leaves_its_group_after_a_rejected_commit() -> Result<()> {
    let options = NodeOptions::default()
        .with_property("offsets.topic.num.partitions", "1")
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("allow.everyone.if.no.acl.found", "true");
    let node = Node::start(NodeKind::under_test(), options)?;
    let ottla = |line: &str, stdin| node.ottla(line, stdin);
    ottla("topic create t", "")?;
    ottla("produce t", "a\n")?;
    run_step("rejected commit", async {
        let mut member = TargetCluster(node.bootstrap())
            .group_consumer("t", "auto.commit.interval.ms=600000")?;
        while member.poll(POLL_TIMEOUT).await?.is_empty() {}
        // Once the topic has an ACL, everyone else is denied.
        ottla("acl grant other read --topic t", "")?;
        while member.poll(POLL_TIMEOUT).await.is_ok() {}
        let error = member.leave().await.err().context("the commit succeeded")?;
        ensure!(error.code() == Some(ErrorCode::TopicAuthorizationFailed), "{error}");
        // Only a group without members can be deleted.
        ottla("group delete t --yes", "").map(drop)
    })
}

fn start_node(kind: NodeKind) -> Result<Node> {
    let options = NodeOptions::default()
        .with_property("group.consumer.heartbeat.interval.ms", "100")
        .with_property("group.consumer.min.heartbeat.interval.ms", "100")
        .with_property("group.consumer.assignment.interval.ms", "0")
        .with_property("transaction.state.log.num.partitions", "2");
    Node::start(kind, options)
}

#[test]
fn idempotent_and_transactional_producers_write_each_record_once() -> Result<()> {
    let node = start_node(NodeKind::Ottla)?;
    let cluster = TargetCluster(node.bootstrap());

    run_step("idempotence", check_batch_splits_and_retries(cluster, "lz4"))?;
    run_step("transactions", check_transactions(cluster, "transactions"))
}

#[test]
fn classic_and_consumer_groups_rebalance() -> Result<()> {
    let node = start_node(NodeKind::Ottla)?;
    let cluster = TargetCluster(node.bootstrap());

    run_step("classic", check_rebalances(cluster, "classic", ""))?;
    run_step("consumer", check_rebalances(cluster, "consumer", "group.protocol=consumer"))
}

fn run_all_steps(kind: NodeKind) -> Result<()> {
    ensure_java!();
    let node = start_node(kind)?;
    let cluster = TargetCluster(node.bootstrap());
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        run_step(codec, check_batch_splits_and_retries(cluster, codec))?;
    }
    for (name, configs) in [
        ("eager", ""),
        ("sticky", "partition.assignment.strategy=cooperative-sticky"),
        ("consumer", "group.protocol=consumer"),
    ] {
        run_step(name, check_rebalances(cluster, name, configs))?;
        run_step(&format!("pattern, {name}"), check_pattern_subscription(cluster, name, configs))?;
        run_step(&format!("static, {name}"), static_membership::check(cluster, name, configs))?;
    }
    let mut driver = Driver::start(cluster.0)?;
    for assignor in ["RoundRobinAssignor", "StickyAssignor", "CooperativeStickyAssignor"] {
        run_step(assignor, check_group_with_java_member(cluster, &mut driver, assignor))?;
    }
    run_step("transactions", check_transactions(cluster, "implicit"))?;
    crate::load::check_every_action(cluster.0)?;
    run_step("transactions before KIP-890", async {
        Admin::new(cluster.client_with("")?.0)
            .update_features(&[("transaction.version", 1)], FeatureUpgrade::SafeDowngrade, false)
            .await?;
        let is_new = |it: &ottla_protocol::api_versions_response::FinalizedFeatureKey| {
            *it.name == *"transaction.version" && it.max_version_level == 2
        };
        while cluster
            .client_with("")?
            .0
            .connect_to_any_broker()
            .await?
            .api_versions()
            .finalized_features
            .iter()
            .any(is_new)
        {}
        check_transactions(cluster, "enlisting").await
    })
}

#[test]
fn rust_client_works_against_ottla() -> Result<()> {
    run_all_steps(NodeKind::Ottla)
}

#[test]
fn rust_client_works_against_kafka() -> Result<()> {
    run_all_steps(NodeKind::Kafka)
}
