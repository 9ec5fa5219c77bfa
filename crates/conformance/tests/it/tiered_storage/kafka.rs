//! Kafka with Aiven's plugin as the oracle. Both brokers run with the same `server.properties`.

use anyhow::{Context, Result, ensure};
use openssl::{pkey::PKey, rsa::Rsa};
use ottla_conformance::{Driver, ensure_java, tool_class};
use ottla_testkit::{
    Java, Node, NodeKind, NodeOptions, TempDir, peer_path, report_skip, wait_until,
};

use super::{TIMEOUT, TieredTopic, files_below, ottla, prompt_options, tier};

/// Returns `None` if the test must be skipped.
pub(crate) fn plugin_options(bucket: &TempDir, test: &str) -> Option<NodeOptions> {
    let jars = peer_path("aiven/libs");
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

/// Enables encryption with a new key pair in `dir`.
fn with_encryption(options: NodeOptions, dir: &TempDir) -> Result<NodeOptions> {
    let key = PKey::from_rsa(Rsa::generate(2048)?)?;
    let mut options = options
        .with_property("rsm.config.encryption.enabled", "true")
        .with_property("rsm.config.encryption.key.pair.id", "first")
        .with_property("rsm.config.encryption.key.pairs", "first");
    for (kind, pem) in
        [("public", key.public_key_to_pem()?), ("private", key.private_key_to_pem_pkcs8()?)]
    {
        let path = dir.path().join(kind);
        std::fs::write(&path, pem)?;
        options = options.with_property(
            &format!("rsm.config.encryption.key.pairs.first.{kind}.key.file"),
            &path.display().to_string(),
        );
    }
    Ok(options)
}

/// Compares `kafka-dump-log --remote-log-metadata-decoder` with Kafka's tool.
fn compare_metadata_dumps(node: &Node) -> Result<()> {
    let is_metadata = |path: &&std::path::PathBuf| {
        path.to_string_lossy().contains("__remote_log_metadata")
            && path.extension() == Some("log".as_ref())
    };
    let files: Vec<_> = files_below(&node.data_dir())
        .iter()
        .filter(is_metadata)
        .map(|it| it.display().to_string())
        .collect();
    let arguments = ["--remote-log-metadata-decoder", "--files", &files.join(",")];
    let expected =
        Java::find()?.run(tool_class("kafka-dump-log")?, &arguments, "", TIMEOUT)?.stdout;
    let mut command = std::process::Command::new(ottla_testkit::ottla_binary()?);
    std::os::unix::process::CommandExt::arg0(&mut command, "kafka-dump-log");
    ensure!(expected.contains("COPY_SEGMENT_FINISHED"), "{expected}");
    assert_eq!(
        ottla_testkit::run_with_timeout(command.args(arguments), "", TIMEOUT)?.stdout,
        expected
    );
    Ok(())
}

#[test]
fn brokers_take_turns_on_the_same_directories_and_bucket() -> Result<()> {
    ensure_java!();
    let bucket = TempDir::new("bucket")?;
    let Some(options) = plugin_options(&bucket, "brokers_take_turns") else { return Ok(()) };
    let keys = TempDir::new("keys")?;
    let options =
        with_encryption(options, &keys)?.with_property("rsm.config.compression.enabled", "true");
    let mut node = Node::prepare(options.clone())?;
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
        if topic.rounds == 1 {
            // Only Kafka has used the bucket, so it has no backup.
            let reader = Node::start(
                NodeKind::Ottla,
                options.clone().with_property("ottla.tier.backup.interval.ms", "0"),
            )?;
            let (code, report) = tier(&reader, "restore", "--read-only --yes")?;
            ensure!(code == Some(0), "{report}");
            let records = ottla(
                reader.bootstrap(),
                "consume orders --from-beginning --read-committed -n 12",
            )?;
            ensure!(records.lines().eq(&topic.committed[..12]), "{records}");
        }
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
    compare_metadata_dumps(&node)
}

/// Each broker starts as an empty follower of the other, from the other's objects, and then serves them as the leader.
#[test]
fn partition_moves_between_kafka_and_ottla_brokers() -> Result<()> {
    ensure_java!();
    let bucket = TempDir::new("bucket")?;
    let Some(options) = plugin_options(&bucket, "partition_moves_between_brokers") else {
        return Ok(());
    };
    let keys = TempDir::new("keys")?;
    let options = with_encryption(options, &keys)?.with_property(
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
    let is_plain = |path| {
        std::fs::read(path).is_ok_and(|bytes| bytes.windows(11).any(|it| it == b"transaction"))
    };
    let mut objects =
        files_below(bucket.path()).into_iter().filter(|it| it.extension() == Some("log".as_ref()));
    ensure!(!objects.any(is_plain), "a segment is not encrypted");
    ottla(kafka.bootstrap(), "tier status orders")?;
    ottla(own.bootstrap(), "topic alter orders -c retention.ms=1")?;
    wait_until("Ottla to delete the objects of both", TIMEOUT, || {
        files_below(bucket.path()).is_empty()
    })
}

#[test]
fn kafka_reads_plain_segments_and_ottla_reads_kafkas() -> Result<()> {
    ensure_java!();
    let bucket = TempDir::new("bucket")?;
    let Some(options) = plugin_options(&bucket, "plain_segments") else { return Ok(()) };
    let mut node = Node::start(NodeKind::Ottla, options)?;
    let driver = &mut Driver::start(node.bootstrap())?;
    let mut topic = TieredTopic::create(driver, "orders", &[1])?;
    for next in [NodeKind::Kafka, NodeKind::Ottla] {
        topic.write(driver)?;
        topic.wait_until_tiered(driver)?;
        node.stop()?;
        node.start_as(next)?;
        topic.check(driver).with_context(|| node.output_tail())?;
    }
    Ok(())
}
