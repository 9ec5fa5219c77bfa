//! Syncs on a connection's dedicated thread, with segment rolls, journal reuse, replication and faults.

use std::io::{self, ErrorKind::UnexpectedEof};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_sim_os::{Control, DiskState};
use ottla_testkit::{Node, NodeKind, NodeOptions, wait_until};

use super::load_faults::{Fault, inject};
use super::{TIMEOUT, options, start_cluster, start_on_own_host, wait_for_state};
use crate::raw_producer::RawProducer;
use crate::support::create_assigned_topic;

const WINDOW: i64 = 5;
const VALUE_BYTES: usize = 9_000;
/// The journal gets an eighth, so its files are reused.
const DISK_BYTES: u64 = 64 << 20;
const REQUESTS: i64 = 2_000;
const REQUESTS_BEFORE_FAULT: i64 = 1_000;
const MOVED: &str = "connection moved to a dedicated thread";

fn logging_options() -> NodeOptions {
    let filter = "info,ottla_net::connection::dedicated_thread=debug";
    let environment = vec![("OTTLA_LOG".to_owned(), filter.to_owned())];

    NodeOptions { environment, ..options("log.segment.bytes=1048576") }
}

fn start_node(partitions: i32, options: NodeOptions) -> Result<Node> {
    let mut node = Node::prepare(options)?;
    std::fs::create_dir_all(node.data_dir())?;
    Control::Mount(1, node.data_dir(), DISK_BYTES).apply()?;

    node.delay_syncs(Duration::from_micros(500));
    node.format(NodeKind::Ottla)?;
    start_on_own_host(&mut node)?;
    node.ottla(&format!("topic create t -p {partitions}"), "")?;
    Ok(node)
}

/// Keeps a window full until the first error, and reports the number of acknowledged requests after each one.
fn produce(broker: &str, partitions: i32, mut report: impl FnMut(i64)) -> Result<()> {
    let mut producer = RawProducer::connect(broker, partitions, VALUE_BYTES)?;
    (0..WINDOW).try_for_each(|_| producer.send())?;

    for offset in 0..REQUESTS {
        for result in producer.receive()? {
            ensure!(result.error_code == 0, "{result:?}");
            assert_eq!(result.base_offset, offset);
        }
        report(offset + 1);

        if offset + WINDOW < REQUESTS {
            producer.send()?;
        }
    }
    Ok(())
}

/// Calls `fault` once a producer's connection is on its thread. Returns the number of acknowledged requests, and the
/// producer's error.
fn interrupt_producer(
    node: &mut Node,
    partitions: i32,
    fault: impl FnOnce(&mut Node, &AtomicBool) -> Result<()>,
) -> Result<(i64, anyhow::Error)> {
    let broker = node.bootstrap().to_owned();
    let has_ended = AtomicBool::new(false);
    let (sender, counts) = mpsc::channel();

    let produced = std::thread::scope(|scope| {
        let producer = scope.spawn(|| {
            let sender = sender;
            let result = produce(&broker, partitions, |count| _ = sender.send(count));
            has_ended.store(true, Ordering::Relaxed);
            result
        });

        ensure!(counts.iter().any(|count| count == REQUESTS_BEFORE_FAULT), "the producer failed");
        node.wait_for_log(MOVED, 1)?;
        fault(node, &has_ended)?;
        Ok(producer.join().expect("no panic"))
    })?;

    let error = produced.err().context("the fault has not stopped the producer")?;
    Ok((counts.iter().last().unwrap_or(REQUESTS_BEFORE_FAULT), error))
}

fn ensure_partitions_have(node: &Node, partitions: i32, acknowledged: i64) -> Result<()> {
    for partition in 0..partitions {
        let output =
            node.ottla(&format!("consume t -p {partition} --from-beginning --exit-at-end"), "")?;
        let records = output.lines().filter(|line| line.len() == VALUE_BYTES).count();

        ensure!(
            i64::try_from(records)? >= acknowledged,
            "partition {partition} has {records} of {acknowledged} acknowledged records"
        );
    }
    Ok(())
}

/// Returns the producer's error.
fn check_nothing_is_lost(fault: Fault, partitions: i32) -> Result<anyhow::Error> {
    let mut node = start_node(partitions, logging_options())?;
    let (acknowledged, error) = interrupt_producer(&mut node, partitions, |node, has_ended| {
        inject(node, fault, has_ended)
    })?;

    start_on_own_host(&mut node)?;
    ensure_partitions_have(&node, partitions, acknowledged)?;
    Ok(error)
}

#[test]
fn power_cut_loses_no_acknowledged_window() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::PowerCut, 1).map(drop)
}

#[test]
fn power_cut_loses_no_window_of_several_partitions() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::PowerCut, 3).map(drop)
}

#[test]
fn failed_sync_is_not_acknowledged() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::Disk(DiskState::FailingSyncs), 1).map(drop)
}

/// A request that waited for the flusher would get an error response instead, so this shows who syncs.
#[test]
fn hung_sync_on_the_thread_closes_the_connection() -> Result<()> {
    simulated!(only);

    // The flusher still syncs an occasional window.
    for _ in 0..3 {
        let error = check_nothing_is_lost(Fault::Disk(DiskState::HungSyncs), 1)?;
        if error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == UnexpectedEof) {
            return Ok(());
        }
    }
    bail!("the connection was never closed")
}

#[test]
fn shutdown_closes_a_connection_whose_sync_is_blocked() -> Result<()> {
    simulated!(only);

    let options = logging_options()
        .with_property("controlled.shutdown.enable", "false")
        .with_property("ottla.log.dir.hang.timeout.ms", "3600000");

    // The flusher still syncs an occasional window.
    for _ in 0..3 {
        let mut node = start_node(1, options.clone())?;
        let (acknowledged, _) = interrupt_producer(&mut node, 1, |node, has_ended| {
            Control::SetDisk(node.data_dir(), DiskState::HungSyncs).apply()?;
            let probe = node.ottla("--timeout 1 produce t", "x");
            ensure!(probe.is_err(), "the disk does not block");

            node.process()?.terminate()?;
            wait_until("the end of the load", TIMEOUT, || has_ended.load(Ordering::Relaxed))
        })?;

        Control::SetDisk(node.data_dir(), DiskState::Healthy).apply()?;
        let process = node.process()?;
        ensure!(process.wait(TIMEOUT)?.success(), "{}", process.output_tail());
        let was_closed = process.output().contains("connection closed: its request is blocked");

        // The process has exited, so this only releases its handle.
        node.kill9()?;
        start_on_own_host(&mut node)?;
        ensure_partitions_have(&node, 1, acknowledged)?;
        if was_closed {
            return Ok(());
        }
    }
    bail!("the hang monitor never closed the connection")
}

#[test]
fn full_disk_loses_no_acknowledged_window() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::FullDisk, 1).map(drop)
}

#[test]
fn shutdown_loses_no_acknowledged_window() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::Shutdown, 1).map(drop)
}

#[test]
fn follower_has_every_acknowledged_window() -> Result<()> {
    simulated!(only);

    let (_controller, mut brokers) = start_cluster(2, &logging_options())?;
    create_assigned_topic(brokers[0].bootstrap(), "t", "11:12", "")?;

    let (acknowledged, _) = interrupt_producer(&mut brokers[0], 1, |leader, _| leader.kill9())?;
    wait_for_state(&brokers[1], "Leader: 12")?;
    ensure_partitions_have(&brokers[1], 1, acknowledged)
}
