//! What only a saturated disk gets, such as prefix syncs, with segment rolls, journal reuse and faults.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_sim_os::{Control, DiskState};
use ottla_testkit::{Node, NodeKind, files_below, free_address, http_get, wait_until};

use super::load_faults::{Fault, inject};
use super::{TIMEOUT, options, start_on_own_host};
use crate::raw_producer::RawProducer;

const PARTITIONS: i32 = 10;
const VALUE_BYTES: usize = 30_000;
/// The journal gets an eighth, so its files are reused.
const DISK_BYTES: u64 = 64 << 20;
const REQUESTS_MAX: usize = 70;

/// The magic and version of a journal frame.
const FRAME_WITHOUT_TAILS: &[u8] = b"OTLJ\0\x02";
const FRAME_WITH_TAILS: &[u8] = b"OTLJ\0\x03";

fn start_node(http: &str, is_write_through: bool, io_threads: &str) -> Result<Node> {
    let properties =
        format!("ottla.http.listener={http} num.io.threads={io_threads} log.segment.bytes=1048576");
    let mut node = Node::prepare(options(&properties))?;

    std::fs::create_dir_all(node.data_dir())?;
    Control::Mount(1, node.data_dir(), DISK_BYTES).apply()?;

    if is_write_through {
        // The simulation has an empty `/sys` of its own, and its device numbers are small.
        Control::Mount(0, "/sys".into(), 1 << 20).apply()?;
        let device = node.data_dir().metadata()?.dev();
        let queue = format!("/sys/dev/block/{}:{}/queue", device >> 8, device & 0xff);

        std::fs::create_dir_all(&queue)?;
        std::fs::write(format!("{queue}/write_cache"), "write through\n")?;
    }

    node.delay_syncs(Duration::from_millis(30));
    node.format(NodeKind::Ottla)?;
    start_on_own_host(&mut node)?;
    node.ottla(&format!("topic create t -p {PARTITIONS}"), "")?;
    Ok(node)
}

fn count_frames(node: &Node, start: &[u8]) -> usize {
    let files = files_below(&node.data_dir().join("ottla-journal")).collect::<Vec<_>>();
    let count =
        |bytes: Vec<u8>| bytes.chunks(4096).filter(|block| block.starts_with(start)).count();

    files.iter().filter_map(|path| std::fs::read(path).ok()).map(count).sum()
}

fn is_saturated(http: &str) -> Result<bool> {
    let (_, metrics) = http_get(http, "/metrics")?;
    let is_set =
        |line: &str| line.starts_with("ottla_log_directory_saturated") && line.ends_with(" 1");

    Ok(metrics.lines().any(is_set))
}

/// Returns the number of acknowledged records in each partition.
fn produce_until_failure(bootstrap: &str, has_ended: &AtomicBool) -> Result<Vec<i64>> {
    let mut producer = RawProducer::connect(bootstrap, PARTITIONS, VALUE_BYTES)?;
    let mut ends = Vec::from_iter((0..PARTITIONS).map(|_| 0));

    for _ in 0..REQUESTS_MAX {
        let Ok(results) = producer.send().and_then(|()| producer.receive()) else { break };

        for (end, result) in ends.iter_mut().zip(&results) {
            if result.error_code == 0 {
                *end = result.base_offset + 1;
            }
        }
    }

    has_ended.store(true, Ordering::Relaxed);
    Ok(ends)
}

fn check_nothing_is_lost(fault: Fault, is_write_through: bool, io_threads: &str) -> Result<()> {
    let http = free_address()?;
    let mut node = start_node(&http, is_write_through, io_threads)?;
    let bootstrap = node.bootstrap().to_owned();
    let has_ended = AtomicBool::new(false);

    let acknowledged = std::thread::scope(|scope| {
        let producers =
            [(); 2].map(|()| scope.spawn(|| produce_until_failure(&bootstrap, &has_ended)));
        wait_until("prefix syncs", TIMEOUT, || count_frames(&node, FRAME_WITH_TAILS) >= 12)?;

        ensure!(is_saturated(&http)?, "the metric shows no saturation");
        ensure!(!has_ended.load(Ordering::Relaxed), "the load ended before the fault");

        inject(&mut node, fault, &has_ended)?;
        producers
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .collect::<Result<Vec<_>>>()
    })?;

    start_on_own_host(&mut node)?;
    let records = node.consume("t")?.lines().filter(|line| line.len() == VALUE_BYTES).count();

    let mut producer = RawProducer::connect(&bootstrap, PARTITIONS, 1)?;
    producer.send()?;
    let ends = Vec::from_iter(producer.receive()?.iter().map(|result| result.base_offset));

    ensure!(
        ends.iter().sum::<i64>() == i64::try_from(records)?,
        "read {records} records of {ends:?}"
    );
    for expected in acknowledged {
        ensure!(
            expected.iter().zip(&ends).all(|(expected, end)| expected <= end),
            "acknowledged {expected:?}, but found {ends:?}"
        );
    }
    Ok(())
}

#[test]
fn power_cut_loses_no_acknowledged_tail() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::PowerCut, false, "8")
}

#[test]
fn power_cut_without_a_write_cache_loses_nothing() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::PowerCut, true, "1")
}

#[test]
fn failed_prefix_sync_is_not_acknowledged() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::Disk(DiskState::FailingSyncs), false, "8")
}

#[test]
fn failed_writeback_is_not_acknowledged() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::Disk(DiskState::FailingSyncs), true, "8")
}

#[test]
fn hung_writeback_is_not_acknowledged() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::Disk(DiskState::HungSyncs), true, "8")
}

#[test]
fn unreadable_tail_is_durable_if_acknowledged() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::Disk(DiskState::FailingReads), false, "8")
}

#[test]
fn full_disk_loses_no_acknowledged_tail() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::FullDisk, false, "8")
}

#[test]
fn shutdown_completes_a_running_group() -> Result<()> {
    simulated!(only);
    check_nothing_is_lost(Fault::Shutdown, true, "2")
}

/// Counts how many of 20 appends to a single partition use the journal of a saturated disk. All must survive a power cut.
fn count_journaled_appends_of_one_partition(is_write_through: bool) -> Result<usize> {
    const LARGE_VALUE_BYTES: usize = 60_000;

    let http = free_address()?;
    let mut node = start_node(&http, is_write_through, "8")?;

    // On so slow a disk, only several partitions create the journal.
    let mut wide = RawProducer::connect(node.bootstrap(), PARTITIONS, 1)?;
    for _ in 0..3 {
        wide.send()?;
        wide.receive()?;
    }

    let mut producer = RawProducer::connect(node.bootstrap(), 1, LARGE_VALUE_BYTES)?;
    let mut acknowledged = 0;
    let mut produce = || -> Result<()> {
        producer.send()?;
        ensure!(producer.receive()?[0].error_code == 0, "the append failed");

        acknowledged += 1;
        ensure!(acknowledged <= REQUESTS_MAX, "the condition was not met in time");
        Ok(())
    };

    while !is_saturated(&http)? {
        produce()?;
    }

    let frames_before = count_frames(&node, FRAME_WITHOUT_TAILS);
    (0..20).try_for_each(|_| produce())?;
    let journaled = count_frames(&node, FRAME_WITHOUT_TAILS) - frames_before;

    // Only a last append in the journal needs a replay, because a segment's sync covers all earlier ones.
    let frames = frames_before + journaled;
    while journaled > 0 && count_frames(&node, FRAME_WITHOUT_TAILS) == frames {
        produce()?;
    }

    inject(&mut node, Fault::PowerCut, &AtomicBool::new(true))?;
    start_on_own_host(&mut node)?;

    let records = node.consume("t")?.lines().filter(|line| line.len() == LARGE_VALUE_BYTES).count();
    ensure!(records == acknowledged, "read {records} of {acknowledged} records");
    Ok(journaled)
}

#[test]
fn single_partition_alternates_between_journal_and_segment_without_a_write_cache() -> Result<()> {
    simulated!(only);

    let journaled = count_journaled_appends_of_one_partition(true)?;
    ensure!((5..=10).contains(&journaled), "{journaled} appends used the journal");
    Ok(())
}

#[test]
fn single_partition_writes_once_with_a_write_cache() -> Result<()> {
    simulated!(only);

    let journaled = count_journaled_appends_of_one_partition(false)?;
    ensure!(journaled == 0, "{journaled} appends used the journal");
    Ok(())
}
