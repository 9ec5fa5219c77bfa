//! Some clients set the max timestamp in the batch header to 0 or -1. The broker recomputes it from the records.

use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{NodeOptions, wait_for};
use serde_json::Value as Json;

use super::{SETTLE, World, bytes};

/// The position of the max timestamp in a batch.
const NEWEST_AT: usize = 35;
const INVALID_TIMESTAMP: i64 = 32;
const HOUR: i64 = 3_600_000;

/// Returns the timestamp and offset of the first record at or after `time`. Negative values have their ListOffsets
/// meaning.
fn offset(world: &mut World, topic: &str, time: i64) -> Result<(i64, i64)> {
    let answer = world.ask(&format!(
        r#"ListOffsets 7 {{"replicaId": -1, "topics": [{{"name": "{topic}", "partitions": [{{"partitionIndex": 0, "timestamp": {time}}}]}}]}}"#
    ))?;
    let found = &answer["topics"][0]["partitions"][0];
    let number = |name: &str| found[name].as_i64().with_context(|| answer.to_string());
    Ok((number("timestamp")?, number("offset")?))
}

fn produce(world: &mut World, topic: &str, time: i64, newest: i64, more: &str) -> Result<Json> {
    world.produce(topic, &format!("batch:count=2,time={time},set={NEWEST_AT}:{newest:016x}{more}"))
}

#[test]
fn the_largest_timestamp_is_that_of_the_records() -> Result<()> {
    let quick = NodeOptions::default()
        .with("log.retention.check.interval.ms", "100")
        .with("log.initial.task.delay.ms", "100")
        .with("producer.id.expiration.check.interval.ms", "100");
    let mut world = World::with(quick)?;
    world.topic("t", 1, r#"{"name": "retention.ms", "value": "86400000"}"#)?;
    world.topic("old", 1, r#"{"name": "retention.ms", "value": "1"}"#)?;
    world.topic(
        "dated",
        1,
        r#"{"name": "message.timestamp.before.max.ms", "value": "3600000"}"#,
    )?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
    let now = i64::try_from(now)?;
    let first = produce(&mut world, "t", now, -1, ",producer=7:0:0")?;
    ensure!(first["errorCode"] == 0 && first["baseOffset"] == 0, "{first}");
    let (mut time, mut next) = (now, 2);
    for codec in ["", ",codec=gzip", ",codec=snappy", ",codec=lz4", ",codec=zstd"] {
        for newest in [0, -1, now - HOUR, now + 400_000 * HOUR] {
            let what = format!("{newest}{codec}");
            time += 10;
            let answer = produce(&mut world, "t", time, newest, codec)?;
            ensure!(answer["errorCode"] == 0, "{what}: {answer}");
            let batch = bytes(&world.fetch("t", next, "")?["records"]);
            let told = batch.get(NEWEST_AT..NEWEST_AT + 8).context("the batch is too short")?;
            ensure!(told == (time + 1).to_be_bytes(), "{what}: {told:?}");
            let found = [offset(&mut world, "t", -3)?, offset(&mut world, "t", time)?];
            ensure!(found == [(time + 1, next + 1), (time, next)], "{what}: {found:?}");
            next += 2;
        }
        for newest in [0, now] {
            let refused = produce(&mut world, "dated", now - 2 * HOUR, newest, codec)?;
            ensure!(refused["errorCode"] == INVALID_TIMESTAMP, "{newest}{codec}: {refused}");
        }
    }
    // Once old records have been deleted twice, retention has checked every log.
    for gone in [2, 4] {
        produce(&mut world, "old", now - HOUR, now - HOUR + 1, "")?;
        let start = || offset(&mut world, "old", -2).ok().filter(|(_, start)| *start == gone);
        wait_for("old records to be deleted", SETTLE, start)?;
    }
    ensure!(offset(&mut world, "t", -2)?.1 == 0, "retention deleted recent records");
    let again = produce(&mut world, "t", now, -1, ",producer=7:0:0")?;
    ensure!(
        again["errorCode"] == 0 && again["baseOffset"] == 0,
        "the producer state has expired: {again}"
    );
    ensure!(offset(&mut world, "t", -1)?.1 == next, "the duplicate batch was appended");
    Ok(())
}
