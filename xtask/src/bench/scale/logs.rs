//! The dimensions of one partition's log: its segments and its producer ids.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::JsonClient;
use serde_json::json;

use super::harness::{Costs, Harness, len, list, poll, retry};
use super::requests::{
    TIMEOUT_MS, create_and_write, end_offset, now_millis, produce, record_batch, set_config,
};
use super::topics::DELETE_AT_ONCE;

const TOPIC: &str = "t0";

/// Runs the retention check, which also expires producer ids, every second.
pub(super) const FREQUENT_CHECKS: [(&str, &str); 2] =
    [("log.retention.check.interval.ms", "1000"), ("log.initial.task.delay.ms", "0")];

/// The config resource of the cluster-wide broker defaults.
pub(super) const ALL_BROKERS: (i8, &str) = (4, "");

pub(super) fn segments(count: u32) -> Result<Costs> {
    let mut harness = Harness::start(1, &[DELETE_AT_ONCE])?;
    let mut client = harness.connect()?;
    create_and_write(&mut client, &(TOPIC.to_owned(), 1), &[("segment.ms", "1")])?;
    let directory = harness.log_dirs[0].join(format!("{TOPIC}-0"));
    let segments = || Ok::<_, anyhow::Error>(u32::try_from(list(&directory, ".log")?.len())?);
    // Each record is more than `segment.ms` newer than the previous one, so it starts a segment.
    let start = now_millis();
    let timestamp = |offset: u32| start + 2 * i64::from(offset);
    harness.measure("roll", |_| {
        (1..=count).try_for_each(|offset| {
            produce(&mut client, TOPIC, 0..1, &record_batch(timestamp(offset), -1))
        })
    })?;
    ensure!(count < segments()?, "the log has only {} segments", segments()?);
    harness.measure("look up a timestamp in each", |_| {
        (1..=count).try_for_each(|offset| {
            let topic = json!({"name": TOPIC, "partitions": [{"timestamp": timestamp(offset)}]});
            let response =
                client.call(("ListOffsets", 1), &json!({"replicaId": -1, "topics": [topic]}))?;
            ensure!(
                response["topics"][0]["partitions"][0]["offset"] == offset,
                "wrong offset: {response}"
            );
            Ok(())
        })
    })?;
    harness.measure_restart_and_shutdown(|client| {
        Ok(u64::from(count) < end_offset(client, TOPIC, 0)?)
    })?;
    let mut client = harness.restart_with(&FREQUENT_CHECKS)?;
    retry(|| end_offset(&mut client, TOPIC, 0))?;
    harness.measure("delete each with DeleteRecords", |_| {
        for offset in 1..=count {
            let topic = json!({"name": TOPIC, "partitions": [{"offset": offset}]});
            client
                .call(("DeleteRecords", 1), &json!({"topics": [topic], "timeoutMs": TIMEOUT_MS}))?;
        }
        poll("the segments to be removed", || {
            Ok(segments()? == 1 && list(&directory, ".deleted")?.is_empty())
        })
    })?;
    Ok(harness.costs)
}

pub(super) fn producer_ids(count: u32) -> Result<Costs> {
    let mut harness = Harness::start(1, &[])?;
    let mut client = harness.connect()?;
    create_and_write(&mut client, &(TOPIC.to_owned(), 1), &[])?;
    harness.measure("get an id and write with each", |_| {
        (0..count).try_for_each(|_| {
            let response =
                retry(|| client.call(("InitProducerId", 1), &json!({"transactionalId": null})))?;
            let id = response["producerId"].as_i64().context("no producer id")?;
            produce(&mut client, TOPIC, 0..1, &record_batch(now_millis(), id))
        })
    })?;
    let found = harness.measure("DescribeProducers", |_| count_producers(&mut client))?;
    ensure!(found == count, "the partition has {found} producers");
    harness.measure_restart_and_shutdown(|client| Ok(count_producers(client)? == count))?;
    let mut client = harness.restart_with(&FREQUENT_CHECKS)?;
    ensure!(retry(|| count_producers(&mut client))? == count, "the restart lost producers");
    harness.measure("expire", |_| {
        set_config(&mut client, ALL_BROKERS, "producer.id.expiration.ms", "1")?;
        // Wait for one check, because a poll before it would cost more than the expiry.
        std::thread::sleep(Duration::from_millis(1_200));
        poll("the producers to expire", || Ok(count_producers(&mut client)? == 0))
    })?;
    Ok(harness.costs)
}

fn count_producers(client: &mut JsonClient) -> Result<u32> {
    let request = json!({"topics": [{"name": TOPIC, "partitionIndexes": [0]}]});
    Ok(len(
        &client.call(("DescribeProducers", 0), &request)?["topics"][0]["partitions"][0]["activeProducers"],
    ))
}
