//! Some clients set the max timestamp in the batch header to 0 or -1. The broker recomputes it from the records.

use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{NodeOptions, wait_for};
use serde_json::Value as Json;

use super::{Fixture, TIMEOUT, hex_bytes};

/// The position of the max timestamp in a batch.
const MAX_TIMESTAMP_AT: usize = 35;
const INVALID_TIMESTAMP: i64 = 32;
const HOUR: i64 = 3_600_000;

/// Returns the timestamp and offset of the first record at or after `time`. As in ListOffsets, -1 selects the latest
/// offset, -2 the earliest, and -3 the record with the max timestamp.
fn list_offset(fixture: &mut Fixture, topic: &str, time: i64) -> Result<(i64, i64)> {
    let response = fixture.send(&format!(
        r#"ListOffsets 7 {{"replicaId": -1, "topics": [{{"name": "{topic}", "partitions": [{{"partitionIndex": 0, "timestamp": {time}}}]}}]}}"#
    ))?;
    let found = &response["topics"][0]["partitions"][0];
    let number = |name: &str| found[name].as_i64().with_context(|| response.to_string());
    Ok((number("timestamp")?, number("offset")?))
}

fn produce(
    fixture: &mut Fixture,
    topic: &str,
    time: i64,
    max_timestamp: i64,
    extra_spec: &str,
) -> Result<Json> {
    fixture.produce(
        topic,
        &format!(
            "batch:count=2,time={time},set={MAX_TIMESTAMP_AT}:{max_timestamp:016x}{extra_spec}"
        ),
    )
}

#[test]
fn max_timestamp_is_computed_from_the_records() -> Result<()> {
    let options = NodeOptions::default()
        .with_property("log.retention.check.interval.ms", "100")
        .with_property("log.initial.task.delay.ms", "100")
        .with_property("producer.id.expiration.check.interval.ms", "100");
    let mut fixture = Fixture::start_with(options)?;
    fixture.create_topic("t", 1, r#"{"name": "retention.ms", "value": "86400000"}"#)?;
    fixture.create_topic("old", 1, r#"{"name": "retention.ms", "value": "1"}"#)?;
    fixture.create_topic(
        "dated",
        1,
        r#"{"name": "message.timestamp.before.max.ms", "value": "3600000"}"#,
    )?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
    let now = i64::try_from(now)?;
    let first = produce(&mut fixture, "t", now, -1, ",producer=7:0:0")?;
    ensure!(first["errorCode"] == 0 && first["baseOffset"] == 0, "{first}");
    let (mut time, mut next) = (now, 2);
    for codec in ["", ",codec=gzip", ",codec=snappy", ",codec=lz4", ",codec=zstd"] {
        for max_timestamp in [0, -1, now - HOUR, now + 400_000 * HOUR] {
            let label = format!("{max_timestamp}{codec}");
            time += 10;
            let response = produce(&mut fixture, "t", time, max_timestamp, codec)?;
            ensure!(response["errorCode"] == 0, "{label}: {response}");
            let batch = hex_bytes(&fixture.fetch("t", next, "")?["records"]);
            let stored = batch
                .get(MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8)
                .context("the batch is too short")?;
            ensure!(stored == (time + 1).to_be_bytes(), "{label}: {stored:?}");
            let found =
                [list_offset(&mut fixture, "t", -3)?, list_offset(&mut fixture, "t", time)?];
            ensure!(found == [(time + 1, next + 1), (time, next)], "{label}: {found:?}");
            next += 2;
        }
        for max_timestamp in [0, now] {
            let rejected = produce(&mut fixture, "dated", now - 2 * HOUR, max_timestamp, codec)?;
            ensure!(
                rejected["errorCode"] == INVALID_TIMESTAMP,
                "{max_timestamp}{codec}: {rejected}"
            );
        }
    }
    // Wait for two retention passes, detected by deletions from topic `old`. This guarantees that retention has checked
    // topic `t` at least once.
    for expected_start in [2, 4] {
        produce(&mut fixture, "old", now - HOUR, now - HOUR + 1, "")?;
        let start = || {
            list_offset(&mut fixture, "old", -2).ok().filter(|(_, start)| *start == expected_start)
        };
        wait_for("old records to be deleted", TIMEOUT, start)?;
    }
    ensure!(list_offset(&mut fixture, "t", -2)?.1 == 0, "retention deleted recent records");
    let duplicate = produce(&mut fixture, "t", now, -1, ",producer=7:0:0")?;
    ensure!(
        duplicate["errorCode"] == 0 && duplicate["baseOffset"] == 0,
        "the producer state has expired: {duplicate}"
    );
    ensure!(list_offset(&mut fixture, "t", -1)?.1 == next, "the duplicate batch was appended");
    Ok(())
}
