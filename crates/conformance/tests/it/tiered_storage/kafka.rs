//! Kafka with Aiven's plugin as the oracle. Both brokers run with the same `server.properties`.

use anyhow::{Context, Result};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, peers_dir, report_skip, wait_until};

use super::{TIMEOUT, TieredTopic, files_below, ottla, prompt_options};

/// Returns `None` if the test must be skipped.
fn plugin_options(bucket: &TempDir, test: &str) -> Option<NodeOptions> {
    let jars = peers_dir().join("aiven/libs");
    if !jars.exists() {
        report_skip(test, "aiven", "the plugin is not installed");
        return None;
    }
    let settings = [
        ("remote.log.storage.system.enable", "true"),
        (
            "remote.log.storage.manager.class.name",
            "io.aiven.kafka.tieredstorage.RemoteStorageManager",
        ),
        ("remote.log.storage.manager.class.path", &format!("{}/*", jars.display())),
        ("remote.log.metadata.manager.listener.name", "PLAINTEXT"),
        ("rlmm.config.remote.log.metadata.topic.replication.factor", "1"),
        ("rlmm.config.remote.log.metadata.topic.min.isr", "1"),
        ("rsm.config.chunk.size", "700"),
        ("rsm.config.key.prefix", "cluster-"),
        (
            "rsm.config.storage.backend.class",
            "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
        ),
        ("rsm.config.storage.root", &bucket.path().display().to_string()),
    ];
    Some(
        settings
            .iter()
            .fold(prompt_options(), |options, (key, value)| options.with_property(key, value)),
    )
}

#[test]
fn brokers_take_turns_on_the_same_directories_and_bucket() -> Result<()> {
    ensure_java!();
    let bucket = TempDir::new("bucket")?;
    let Some(options) = plugin_options(&bucket, "brokers_take_turns") else { return Ok(()) };
    let mut node = Node::prepare(options.with_property("rsm.config.compression.enabled", "true"))?;
    node.format(NodeKind::Ottla)?;
    let mut topic = None;
    for kind in [NodeKind::Kafka, NodeKind::Ottla, NodeKind::Kafka] {
        node.start_as(kind)?;
        let driver = &mut Driver::start(node.bootstrap())?;
        let topic = match &mut topic {
            Some(topic) => topic,
            none => none.insert(TieredTopic::create(driver, "orders", &[1])?),
        };
        let turn = topic
            .write(driver)
            .and_then(|()| topic.wait_until_tiered(driver))
            .and_then(|()| topic.check(driver));
        turn.with_context(|| format!("{kind:?}\n{}", node.output_tail()))?;
        if topic.rounds == 3 {
            ottla(
                node.bootstrap(),
                &format!("tier check --checksums {}", node.properties_file().display()),
            )?;
            ottla(node.bootstrap(), "topic delete orders --yes")?;
            wait_until("Kafka to delete the objects of both", TIMEOUT, || {
                files_below(bucket.path()).is_empty()
            })?;
        }
        node.stop()?;
    }
    Ok(())
}

/// Each broker starts as an empty follower of the other, from the other's objects, and then serves them as the leader.
#[test]
fn partition_moves_between_kafka_and_ottla_brokers() -> Result<()> {
    ensure_java!();
    let bucket = TempDir::new("bucket")?;
    let Some(options) = plugin_options(&bucket, "partition_moves_between_brokers") else {
        return Ok(());
    };
    let options = options.with_property(
        "rsm.config.custom.metadata.fields.include",
        "REMOTE_SIZE,OBJECT_PREFIX,OBJECT_KEY",
    );
    let own = Node::start(NodeKind::Ottla, options.clone())?;
    let driver = &mut Driver::start(own.bootstrap())?;
    let mut topic = TieredTopic::create(driver, "orders", &[1])?;
    topic.write(driver)?;
    topic.wait_until_tiered(driver)?;
    let options = options.with_property("node.id", "2");
    let kafka = Node::start_broker(NodeKind::Kafka, &own, options)?;
    for (broker, node) in [(2, &kafka), (1, &own)] {
        let turn = ottla(own.bootstrap(), &format!("partition move orders --to {broker}"))
            .and_then(|_| topic.write(driver))
            .and_then(|()| topic.wait_until_tiered(driver))
            .and_then(|()| topic.check(driver));
        turn.with_context(|| format!("on broker {broker}\n{}", node.output_tail()))?;
    }
    Ok(())
}
