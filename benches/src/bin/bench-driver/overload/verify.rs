//! Verifies that every acknowledged record is in the log exactly once, in the order that its producer sent it.

use std::collections::HashMap;

use anyhow::{Context, Result, ensure};
use ottla_conformance::RawClient;
use serde_json::{Value, json};

use super::producers::{PhaseResult, ProducerStats, WORKLOADS};
use crate::client::{OffsetBound, fetch, for_each_value, look_up_offset};

/// Reads all partitions and checks for lost, duplicated and reordered records.
pub(crate) fn verify_records(
    bootstrap: &str,
    results: &[&PhaseResult],
    probe_records: u64,
) -> Result<Value> {
    let mut client = RawClient::connect(bootstrap)?;
    let producers = || results.iter().flat_map(|result| &result.producers);
    let (mut records_read, mut expired) = (0, 0);
    for (workload, (topic, partitions, _)) in WORKLOADS.into_iter().enumerate() {
        let mut next_sequence: HashMap<u64, Option<u64>> = HashMap::new();
        for partition in 0..partitions {
            let partition = i32::try_from(partition)?;
            let scan = scan_partition(&mut client, (topic, partition), &mut next_sequence)?;
            records_read += scan.records;
            expired += scan.start;
            ensure!(
                scan.start == 0 || topic == "large",
                "{topic}-{partition} has a non-zero log start offset, but only topic large has size retention"
            );
        }
        for producer in producers().filter(|producer| producer.workload == workload) {
            check_producer(producer, next_sequence.get(&producer.id).copied().flatten())
                .with_context(|| format!("producer {:x} on topic {topic}", producer.id))?;
        }
    }
    let probe_end_offset = look_up_offset(&mut client, ("probe", 0), OffsetBound::End)?;
    ensure!(
        u64::try_from(probe_end_offset)? == probe_records,
        "found {probe_end_offset} probe records, expected {probe_records}"
    );
    let acknowledged: u64 = producers().map(|producer| producer.acknowledged).sum();
    Ok(json!({
        "acknowledged": acknowledged + probe_records,
        "read_back": records_read + u64::try_from(probe_end_offset)?,
        "expired_by_retention": expired,
        "lost": 0,
        "duplicated": 0,
        "reordered": 0,
    }))
}

/// Checks one producer's record counts. `next_sequence` is one more than the last sequence number read, or `None` if
/// none of its records were found, for example because retention deleted them.
fn check_producer(producer: &ProducerStats, next_sequence: Option<u64>) -> Result<()> {
    let Some(next_sequence) = next_sequence else {
        let expires = WORKLOADS.get(producer.workload).is_some_and(|(topic, ..)| *topic == "large");
        ensure!(expires || producer.acknowledged == 0, "all acknowledged records are missing");
        return Ok(());
    };
    ensure!(
        (producer.acknowledged..=producer.sent).contains(&next_sequence),
        "{} of {} sent records were acknowledged, but {next_sequence} were written",
        producer.acknowledged,
        producer.sent
    );
    Ok(())
}

struct PartitionScan {
    start: u64,
    records: u64,
}

/// Reads a partition and checks that each producer's sequence numbers are consecutive.
fn scan_partition(
    client: &mut RawClient,
    topic_partition: (&str, i32),
    next_sequence: &mut HashMap<u64, Option<u64>>,
) -> Result<PartitionScan> {
    let (start, end) = (
        look_up_offset(client, topic_partition, OffsetBound::Start)?,
        look_up_offset(client, topic_partition, OffsetBound::End)?,
    );
    let mut position = start;
    while position < end {
        let fetch_offset = position;
        position = for_each_value(
            fetch(client, topic_partition, position, 8 << 20)?,
            position,
            |value| {
                let (id, rest) =
                    value.split_first_chunk().context("the record value is too short")?;
                let sequence = u64::from_be_bytes(
                    *rest.first_chunk().context("the record value is too short")?,
                );
                let id = u64::from_be_bytes(*id);
                let tracked = next_sequence.entry(id).or_default();
                // If retention has deleted records, a producer's first remaining record may have any sequence number.
                let expected = tracked.unwrap_or(if start == 0 { 0 } else { sequence });
                ensure!(
                    sequence == expected,
                    "producer {id:x}: found sequence {sequence}, expected {expected}"
                );
                *tracked = Some(sequence + 1);
                Ok(())
            },
        )?;
        ensure!(
            fetch_offset < position,
            "the fetch at offset {position} returned no records; the end offset is {end}"
        );
    }
    Ok(PartitionScan { start: u64::try_from(start)?, records: u64::try_from(end - start)? })
}
