//! How many fsyncs a producer's requests take. On simulated time, the duration of slow fsyncs counts them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, files_below, free_address, http_get};

use crate::raw_producer::RawProducer;

const REQUESTS: u32 = 200;
const SYNC_TIME: Duration = Duration::from_millis(100);
const FULL_BATCH_BYTES: usize = 15_000;

/// The mean number of requests per fsync, for a producer that always has `window` requests to send.
fn requests_per_sync(window: u32, value_bytes: usize, coalescing: &str) -> Result<f64> {
    let options = NodeOptions::default();
    let mut node =
        Node::prepare(options.with_property("ottla.produce.coalescing.enable", coalescing))?;
    node.delay_syncs(SYNC_TIME);
    node.format(NodeKind::Ottla)?;
    node.start_as(NodeKind::Ottla)?;
    node.ottla("topic create t -p 1", "")?;
    node.ottla("produce t", "first\n")?;

    let mut producer = RawProducer::connect(node.bootstrap(), 1, value_bytes)?;
    let start = Instant::now();

    for index in 0..REQUESTS + window {
        if index >= window {
            let result = &producer.receive()?[0];
            ensure!(
                result.error_code == 0 && result.base_offset == i64::from(index - window + 1),
                "{result:?}"
            );
        }
        if index < REQUESTS {
            producer.send()?;
        }
    }

    Ok(f64::from(REQUESTS) / start.elapsed().div_duration_f64(SYNC_TIME))
}

#[test]
fn one_fsync_covers_all_five_requests_of_a_producer() -> Result<()> {
    simulated!();

    let coalesced = requests_per_sync(5, FULL_BATCH_BYTES, "true")?;
    let separate = requests_per_sync(5, FULL_BATCH_BYTES, "false")?;
    ensure!(coalesced > 4.0 && separate < 2.6, "{coalesced} and {separate}");
    Ok(())
}

#[test]
fn small_requests_are_not_held() -> Result<()> {
    simulated!();

    let rate = requests_per_sync(5, 200, "true")?;
    ensure!(rate < 2.6, "{rate}");
    Ok(())
}

#[test]
fn synchronous_producer_waits_only_for_its_fsync() -> Result<()> {
    simulated!();

    let rate = requests_per_sync(1, FULL_BATCH_BYTES, "true")?;
    ensure!(rate > 0.9, "{rate}");
    Ok(())
}

/// Each partition of topic `t` has used the journal, so its next sync needs no other file.
fn node_with_journal(partitions: i32, sync_time: Duration) -> Result<Node> {
    let mut node = Node::prepare(NodeOptions::default())?;
    node.delay_syncs(sync_time);
    node.format(NodeKind::Ottla)?;
    node.start_as(NodeKind::Ottla)?;
    node.ottla(&format!("topic create t -p {partitions}"), "")?;

    let mut producer = RawProducer::connect(node.bootstrap(), partitions, FULL_BATCH_BYTES)?;
    for _ in 0..100 {
        producer.send()?;
        producer.receive()?;

        if node.data_dir().join("ottla-journal").exists() {
            return Ok(node);
        }
    }
    bail!("the node has not created a journal")
}

fn journal_contains_batch(node: &Node, value_bytes: usize) -> Result<bool> {
    for path in files_below(&node.data_dir().join("ottla-journal")) {
        if std::fs::read(path)?.split(|byte| *byte != b'x').any(|run| run.len() == value_bytes) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[test]
fn single_partition_uses_the_journal_for_a_whole_window() -> Result<()> {
    simulated!();

    let node = node_with_journal(2, Duration::from_micros(100))?;
    for (value_bytes, is_journaled) in [(5 * FULL_BATCH_BYTES, true), (200_000, false)] {
        let mut producer = RawProducer::connect(node.bootstrap(), 1, value_bytes)?;
        producer.send()?;
        producer.receive()?;

        ensure!(journal_contains_batch(&node, value_bytes)? == is_journaled, "{value_bytes}");
    }
    Ok(())
}

#[test]
fn large_requests_are_not_read_back_for_the_journal() -> Result<()> {
    const PARTITIONS: i32 = 20;

    let node = node_with_journal(PARTITIONS, Duration::ZERO)?;
    let statistics = format!("/proc/{}/io", node.pid()?);
    let read_bytes = || -> Result<usize> {
        let text = std::fs::read_to_string(&statistics)?;
        Ok(text
            .lines()
            .find_map(|line| line.strip_prefix("rchar: "))
            .context("no rchar")?
            .parse()?)
    };

    let mut producer = RawProducer::connect(node.bootstrap(), PARTITIONS, FULL_BATCH_BYTES + 1)?;
    let before = read_bytes()?;
    for _ in 0..20 {
        producer.send()?;
        ensure!(producer.receive()?.iter().all(|result| result.error_code == 0));
    }

    // On a busy machine, the disk can count as saturated, and the last page of each append is then read.
    let read = read_bytes()? - before;
    ensure!(read < 20 * producer.frame.len() / 2, "read {read} bytes");
    ensure!(journal_contains_batch(&node, FULL_BATCH_BYTES + 1)?);
    Ok(())
}

/// `request_percentage` is charged with this time.
#[test]
fn requests_that_are_handled_together_share_their_processing_time() -> Result<()> {
    const GROUPS: u32 = 5;
    const GROUP_SIZE: u32 = 30;
    const SUM: &str = "kafka_network_requestmetrics_localtimems_sum{request=\"Produce\"} ";

    let http = free_address()?;
    let properties = [("ottla.http.listener", http.as_str()), ("ottla.durability", "os")];
    let node = crate::support::running_node(NodeOptions::default().with_properties(&properties))?;
    node.ottla("topic create t -p 5", "")?;

    let mut producer = RawProducer::connect(node.bootstrap(), 5, 1)?;
    producer.frame = producer.frame.repeat(GROUP_SIZE as usize);
    let start = Instant::now();

    for _ in 0..GROUPS {
        producer.send()?;
        (0..GROUP_SIZE).try_for_each(|_| producer.receive().map(drop))?;
    }
    let elapsed_ms = start.elapsed().as_secs_f64() * 1000.0;

    let metrics = http_get(&http, "/metrics")?.1;
    let sum = metrics.lines().find_map(|line| line.strip_prefix(SUM));
    let charged_ms: f64 = sum.context("no LocalTimeMs")?.parse()?;

    // One thread handles a connection, so no instant may be charged twice, however busy the machine is.
    ensure!(charged_ms > 0.0 && charged_ms <= elapsed_ms, "{charged_ms} of {elapsed_ms} ms");
    Ok(())
}
