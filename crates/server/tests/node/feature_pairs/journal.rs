//! The shared journal with truncation, compaction and disks that fail at the wrong moment.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use ottla_sim_os::{Control, DiskState};
use ottla_testkit::{DiskFiller, Node, NodeKind, Signal, wait_until};
use serde_json::json;

use super::{TIMEOUT, options, start_cluster, start_on_own_host, wait_for_state};
use crate::support::create_assigned_topic;

const PARTITIONS: usize = 8;

/// Sends one request with a record for each partition, so that they share a sync.
fn write_to_all(node: &Node, value: &str) -> Result<()> {
    let record =
        |partition| json!({"partition": partition, "key": "k", "value": value}).to_string();
    let lines = Vec::from_iter((0..PARTITIONS).map(record)).join("\n");

    let produce = "--timeout 20 produce t -i json --keep-partition -X enable.idempotence=false -X linger.ms=200";
    node.ottla(produce, &lines).map(drop)
}

/// The first partitions of a request may be synced before the others are appended, but the last one shares its sync.
fn write_to_last(node: &Node, key: &str, value: &str) -> Result<()> {
    let last = PARTITIONS - 1;
    node.ottla(&format!("produce t -p {last} -k {key} -X enable.idempotence=false"), value)
        .map(drop)
}

fn segment_of_last(node: &Node) -> PathBuf {
    node.data_dir().join(format!("t-{}/00000000000000000000.log", PARTITIONS - 1))
}

fn write_until_journaled(node: &Node) -> Result<()> {
    for _ in 0..50 {
        write_to_all(node, "early")?;

        if node.data_dir().join("ottla-journal").exists() {
            return Ok(());
        }
    }
    bail!("the node creates no journal: {}", node.output_tail())
}

/// Starts a node with topic `t`, whose log directory is a disk of host 1. The metadata log is elsewhere.
fn node_with_own_disk() -> Result<Node> {
    let mut node = Node::prepare(options("log.cleaner.min.cleanable.ratio=0"))?;
    node.set_property("metadata.log.dir", &node.dir().join("metadata").display().to_string())?;

    std::fs::create_dir_all(node.data_dir())?;
    Control::Mount(1, node.data_dir(), 256 << 20).apply()?;
    node.format(NodeKind::Ottla)?;
    start_on_own_host(&mut node)?;

    node.ottla(&format!("topic create t -p {PARTITIONS}"), "")?;
    Ok(node)
}

fn check_replay_keeps_the_segment(node: &mut Node) -> Result<()> {
    node.kill9()?;
    let before = std::fs::read(segment_of_last(node))?;

    node.restart()?;
    ensure!(std::fs::read(segment_of_last(node))? == before, "{}", node.output_tail());
    Ok(())
}

#[test]
fn replay_does_not_undo_a_truncation() -> Result<()> {
    simulated!();

    let options = options(
        "unclean.leader.election.enable=true broker.session.timeout.ms=3000 broker.heartbeat.interval.ms=500",
    );
    let (_controller, mut brokers) = start_cluster(2, &options)?;
    let [deposed, elected] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(deposed.bootstrap(), "t", &["11:12"; PARTITIONS].join(","), "")?;
    write_until_journaled(deposed)?;

    elected.stop()?;
    write_to_all(deposed, "discarded")?;
    deposed.process()?.signal(Signal::STOP)?;
    elected.restart()?;
    wait_for_state(elected, "Leader: 12")?;

    // Too large for the journal, so no later entry covers the discarded one.
    write_to_last(elected, "k", &"a".repeat(900_000))?;
    deposed.process()?.signal(Signal::CONT)?;
    wait_until("replication", TIMEOUT, || {
        segment_of_last(deposed).metadata().is_ok_and(|it| it.len() > 900_000)
    })?;

    elected.kill9()?;
    check_replay_keeps_the_segment(deposed)
}

#[test]
fn frame_from_a_nearly_full_disk_is_not_replayed_after_compaction() -> Result<()> {
    simulated!(only);

    let mut node = node_with_own_disk()?;
    for partition in 0..PARTITIONS {
        node.ottla(&format!("produce t -p {partition} -k k -X enable.idempotence=false"), "early")?;
    }

    // Enough for the first frame, but not for the zeros with which the journal grows.
    let ballast = DiskFiller::create(&node.data_dir())?;
    ballast.fill_until_free(200_000)?;
    // A segment's first shared sync only creates its marker.
    for _ in 0..2 {
        write_to_all(&node, "replaced")?;
    }
    drop(ballast);

    write_to_last(&node, "k", &"a".repeat(20_000))?;
    node.ottla("config alter topic t -s cleanup.policy=compact -s segment.ms=1", "")?;
    write_to_last(&node, "other", "b")?;
    wait_until("compaction", TIMEOUT, || {
        std::fs::read(segment_of_last(&node))
            .is_ok_and(|it| !String::from_utf8_lossy(&it).contains("replaced"))
    })?;

    check_replay_keeps_the_segment(&mut node)
}

#[test]
fn record_that_the_journal_cannot_read_is_durable_if_acknowledged() -> Result<()> {
    simulated!(only);

    let mut node = node_with_own_disk()?;
    write_until_journaled(&node)?;

    Control::SetDisk(node.data_dir(), DiskState::FailingReads).apply()?;
    let is_acknowledged = write_to_all(&node, "late").is_ok();
    Control::CutPower(1).apply()?;
    node.kill9()?;

    Control::SetDisk(node.data_dir(), DiskState::Healthy).apply()?;
    start_on_own_host(&mut node)?;

    let records = node.consume("t")?;
    ensure!(records.matches("early").count() >= PARTITIONS, "{records}");
    ensure!(!is_acknowledged || records.matches("late").count() >= PARTITIONS, "{records}");
    Ok(())
}

#[test]
fn journal_is_created_despite_a_lack_of_descriptors() -> Result<()> {
    simulated!(only);

    let mut node = node_with_own_disk()?;

    // The shortage hits the journal's creation in about one round of four. A clean shutdown removes the journal.
    for _ in 0..16 {
        Control::SetDisk(node.data_dir(), DiskState::ShortOfDescriptors).apply()?;
        for _ in 0..3 {
            drop(write_to_all(&node, "uncertain"));
        }

        Control::SetDisk(node.data_dir(), DiskState::Healthy).apply()?;
        write_until_journaled(&node)?;

        node.stop()?;
        start_on_own_host(&mut node)?;
    }
    Ok(())
}
