//! Changes dynamic configs through the kafka-clients admin client, and checks their effect on produced records.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{NodeFixture, ensure_java};
use ottla_testkit::{NodeOptions, wait_until};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(30);

fn set_config(
    setup: &mut NodeFixture,
    kind: &str,
    name: &str,
    key: &str,
    value: &str,
) -> Result<()> {
    let ops = json!([["SET", key, value]]);
    setup.call(json!({"do": "incrementalAlterConfigs", "type": kind, "name": name, "ops": ops}))?;
    Ok(())
}

fn produce_command(topic: &str, size: u32) -> Value {
    json!({"do": "produce", "topic": topic, "generate": {"count": 1, "size": size}, "config": {"max.request.size": "5000000"}})
}

/// Sends one record of this size. Returns `accepted` on success, otherwise the name of the error.
fn try_produce(setup: &mut NodeFixture, topic: &str, size: u32) -> Option<String> {
    setup.driver.try_call(&produce_command(topic, size)).ok().map(|a| match a {
        Ok(_) => "accepted".to_owned(),
        Err(rejected) => rejected.error,
    })
}

#[test]
fn max_message_bytes_follows_broker_and_topic_configs() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("sized", 1)?;
    let rejected = Some("RecordTooLargeException".to_owned());
    let accepted = Some("accepted".to_owned());
    assert_eq!(try_produce(&mut setup, "sized", 5000), accepted);
    for (kind, name, key, value, size, expected) in [
        // A per-broker value overrides the cluster-wide default, and the topic's value overrides both.
        ("BROKER", "", "message.max.bytes", "2000", 5000, &rejected),
        ("BROKER", "1", "message.max.bytes", "8000", 5000, &accepted),
        ("BROKER", "1", "message.max.bytes", "8000", 9000, &rejected),
        ("TOPIC", "sized", "max.message.bytes", "20000", 9000, &accepted),
        ("TOPIC", "sized", "max.message.bytes", "1000", 1500, &rejected),
    ] {
        set_config(&mut setup, kind, name, key, value)?;
        let mut last = None;
        wait_until("the new size limit", TIMEOUT, || {
            last = try_produce(&mut setup, "sized", size);
            last == *expected
        })
        .with_context(|| format!("{kind} {name} {key}={value}: {last:?} for {size}"))?;
    }
    Ok(())
}

#[test]
fn lowering_retention_deletes_segments() -> Result<()> {
    ensure_java!();
    // By default, Kafka runs its first retention check 30 seconds after startup.
    let options = NodeOptions::default()
        .with_property("log.retention.check.interval.ms", "500")
        .with_property("log.initial.task.delay.ms", "500")
        .with_property("log.segment.delete.delay.ms", "100");
    let mut setup = NodeFixture::start_with(options)?;
    let configs = json!({"segment.bytes": "1048576"});
    setup.call(
        json!({"do": "createTopics", "topic": "short", "partitions": 1, "configs": configs}),
    )?;
    let generate = json!({"count": 300, "size": 10000});
    setup.call(json!({"do": "produce", "topic": "short", "generate": generate, "config": {"compression.type": "none"}}))?;
    let dir = setup.node.data_dir().join("short-0");
    let segments = || -> usize {
        let entries = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        entries.filter(|e| e.path().extension().is_some_and(|e| e == "log")).count()
    };
    ensure!(segments() >= 3, "{} segments", segments());
    let earliest =
        json!({"do": "listOffsets", "topic": "short", "partition": 0, "spec": "earliest"});
    assert_eq!(setup.call(earliest.clone())?["offset"], json!(0));
    set_config(&mut setup, "TOPIC", "short", "retention.ms", "1")?;
    wait_until("old segments to be deleted", TIMEOUT, || segments() == 1)
        .with_context(|| format!("{} segments", segments()))?;
    // All records are older than a millisecond: the active segment is rolled and deleted too.
    let mut offset = Value::Null;
    wait_until("the log start offset to advance", TIMEOUT, || {
        offset = setup.call(earliest.clone()).unwrap_or_default()["offset"].take();
        offset == json!(300)
    })
    .with_context(|| format!("the log start offset is {offset}"))?;
    // The next record gets the offset after the last deleted one.
    let sent = setup.call(produce_command("short", 10))?;
    assert_eq!(sent[0]["offset"], json!(300));
    Ok(())
}

#[test]
fn broker_default_applies_to_topics_without_an_override() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("stamped", 1)?;
    let produce_timestamp = |setup: &mut NodeFixture| -> Result<Value> {
        let records = json!([{"partition": 0, "value": "x", "timestamp": 1000}]);
        let sent = setup.call(json!({"do": "produce", "topic": "stamped", "records": records}))?;
        Ok(sent[0]["timestamp"].clone())
    };
    assert_eq!(produce_timestamp(&mut setup)?, json!(1000));
    set_config(&mut setup, "BROKER", "", "log.message.timestamp.type", "LogAppendTime")?;
    wait_until("a LogAppendTime timestamp", TIMEOUT, || {
        produce_timestamp(&mut setup).is_ok_and(|s| s.as_i64() > Some(1_700_000_000_000))
    })?;
    set_config(&mut setup, "TOPIC", "stamped", "message.timestamp.type", "CreateTime")?;
    wait_until("a CreateTime timestamp", TIMEOUT, || {
        produce_timestamp(&mut setup).is_ok_and(|s| s == json!(1000))
    })
}

#[test]
fn min_isr_is_capped_at_the_replica_count() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("alone", 1)?;
    set_config(&mut setup, "TOPIC", "alone", "min.insync.replicas", "2")?;
    wait_until("the new value", TIMEOUT, || {
        let describe = json!({"do": "describeConfigs", "type": "TOPIC", "name": "alone"});
        let configs = setup.call(describe).unwrap_or_default();
        configs["min.insync.replicas"]["value"] == json!("2")
    })?;
    // The partition has one replica, so acks=all waits for one in-sync replica only.
    assert_eq!(try_produce(&mut setup, "alone", 10), Some("accepted".to_owned()));
    Ok(())
}
