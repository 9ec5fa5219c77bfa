//! Tests of the tiered storage settings of brokers and topics.

use std::time::Duration;

use ottla_config::{
    BucketConfig, RawConfigs, TieringConfig, TopicTieringConfig, validate_tiering_change,
};

/// A broker's settings for Aiven's plugin with S3.
const PLUGIN: &str = "remote.log.storage.system.enable=true
remote.log.storage.manager.class.name=io.aiven.kafka.tieredstorage.RemoteStorageManager
rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.s3.S3Storage
rsm.config.storage.s3.bucket.name=archive
rsm.config.storage.s3.region=eu-west-1
rsm.config.key.prefix=production/";

fn texts(lines: &str) -> RawConfigs {
    let pairs = lines.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn read(lines: &str) -> TieringConfig {
    TieringConfig::read(&texts(lines)).expect("valid settings").expect("tiered storage is enabled")
}

#[test]
fn url_and_plugin_settings_describe_the_same_bucket() {
    let own =
        read("ottla.tier.url=s3://archive/production\nrsm.config.storage.s3.region=eu-west-1");
    assert_eq!(own, read(PLUGIN));
    assert_eq!(own.key_prefix, "production/");
    assert_eq!(
        read("ottla.tier.url=file:///mnt/tier").bucket,
        BucketConfig::Directory("/mnt/tier".into())
    );
    for disabled in
        ["", "ottla.tier.url= ", "ottla.tier.url=s3://a\nremote.log.storage.system.enable=false"]
    {
        assert_eq!(TieringConfig::read(&texts(disabled)).ok(), Some(None), "{disabled}");
    }
}

#[test]
fn url_and_plugin_settings_describe_the_same_gcs_bucket_and_azure_container() {
    let plugin = |class, key| {
        read(&format!("{PLUGIN}\nrsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.{class}\n{key}")).bucket
    };
    assert_eq!(
        plugin("gcs.GcsStorage", "rsm.config.storage.gcs.bucket.name=b"),
        read("ottla.tier.url=gs://b").bucket
    );
    let text = "rsm.config.storage.azure.container.name=c\nrsm.config.storage.azure.connection.string=AccountName=a;AccountKey=aw==;EndpointSuffix=test;";
    let keys = ["account.name=a", "account.key=aw==", "endpoint.url=https://a.blob.test"]
        .map(|it| format!("rsm.config.storage.azure.{it}"));
    assert_eq!(
        plugin("azure.AzureBlobStorage", text),
        read(&format!("ottla.tier.url=az://c\n{}", keys.join("\n"))).bucket
    );
}

#[test]
fn settings_that_would_store_data_differently_are_rejected() {
    for (line, expected) in [
        ("rsm.config.encryption.enabled=true", "rsm.config.encryption.key.pair.id"),
        (
            "rsm.config.encryption.enabled=true\nrsm.config.encryption.key.pair.id=a\nrsm.config.encryption.key.pairs=b",
            "it is not in",
        ),
        ("rsm.config.encryption.enable=true", "encryption.enabled must be set"),
        (
            "rsm.config.encryption.enabled=true\nrsm.config.encryption.key.pairs=a\nrsm.config.encryption.key.pairs.a.private.key.file=-----hunter2",
            "not its contents",
        ),
        ("rsm.config.storage.proxy.host=proxy", "SOCKS"),
        (
            "rsm.config.storage.backend.class=\nottla.tier.url=az://c\nrsm.config.storage.azure.connection.string=AccountKey=hunter2",
            "account.name must be set",
        ),
        (
            "rsm.config.storage.backend.class=\nottla.tier.url=gs://b\nrsm.config.storage.gcs.credentials.json=hunter2\nrsm.config.storage.gcs.credentials.path=f",
            "set only one",
        ),
        ("rsm.config.segment.format=iceberg", "only the format kafka"),
        ("rsm.config.storage.backend.class=com.acme.Storage", "supports only"),
        ("remote.log.storage.manager.class.name=com.acme.Store", "cannot load Java classes"),
        ("remote.log.metadata.manager.class.name=com.acme.Catalog", "cannot load Java classes"),
        ("rsm.config.storage.aws.certificate.check.enabled=false", "ottla.tier.ca.location"),
        ("rsm.config.key.prefix=a/../b/", "key prefix must not"),
        ("rsm.config.chunk.size=0", "expected a number from 1"),
        ("ottla.tier.url=s3://other", "both set"),
        ("rsm.config.storage.aws.secret.access.key=hunter2", "must be set together"),
        (
            "rsm.config.storage.s3.endpoint.url=https://me:hunter2@store",
            "must not contain credentials",
        ),
        (
            "rsm.config.storage.backend.class=\nottla.tier.url=s3://me:hunter2@archive",
            "must have the form",
        ),
    ] {
        let problems = TieringConfig::read(&texts(&format!("{PLUGIN}\n{line}"))).expect_err(line);
        let text: String = problems.iter().map(ToString::to_string).collect();
        assert!(text.contains(expected) && !text.contains("hunter2"), "{line}: {text}");
    }
}

#[test]
fn metadata_topic_in_another_cluster_is_rejected() {
    for (servers, is_accepted) in [
        ("main-kafka-brokers:9091", true),
        ("other:9091,main-0.main-kafka-brokers.prod.svc:9091", true),
        ("main-kafka-brokers.prod.svc.cluster.local:9091", true),
        ("localhost:9091", true),
        ("SSL://localhost:9091", true),
        ("localhost:19091", false),
        ("index-kafka-brokers:9091", false),
        ("main-kafka-brokers.staging.svc:9091", false),
    ] {
        let lines = format!(
            "{PLUGIN}\nadvertised.listeners=INTERNAL://main-0.main-kafka-brokers.prod.svc:9091\n\
             rlmm.config.remote.log.metadata.common.client.bootstrap.servers={servers}"
        );
        assert_eq!(TieringConfig::read(&texts(&lines)).is_ok(), is_accepted, "{servers}");
    }
}

#[test]
fn plugin_keys_without_effect_are_reported() {
    let config =
        read(&format!("{PLUGIN}\nrsm.config.fetch.chunk.cache.size=1\nrsm.config.chunk.sise=1"));
    let reasons: Vec<_> =
        config.ignored.iter().map(|(key, reason)| format!("{key}: {reason}")).collect();
    assert_eq!(reasons.len(), 2, "{reasons:?}");
    assert_eq!(reasons[0], "rsm.config.chunk.sise: did you mean rsm.config.chunk.size?");
    assert!(reasons[1].contains("ottla.tier.cache.bytes"), "{reasons:?}");
}

#[test]
fn local_retention_defaults_to_the_total_retention() {
    let resolve = |overrides: &str| {
        TopicTieringConfig::resolve(&texts("log.local.retention.bytes=500"), &texts(overrides))
    };
    assert_eq!(resolve("retention.ms=1000"), None);
    let config = resolve("remote.storage.enable=true\nretention.ms=1000").expect("a tiered topic");
    assert_eq!(
        (config.local_retention, config.local_retention_bytes),
        (Some(Duration::from_secs(1)), Some(500))
    );
}

#[test]
fn disabling_requires_consent_to_delete() {
    let tiered = texts("remote.storage.enable=true");
    assert!(validate_tiering_change(&tiered, &texts("")).is_err());
    assert!(validate_tiering_change(&tiered, &texts("remote.log.delete.on.disable=true")).is_ok());
}
