//! Power cuts on a real file system: after each cut, the log must be intact and contain all acknowledged records.
//!
//! `cargo xtask power-cuts` enables these tests; otherwise they mount nothing and report that they were skipped.
#![allow(clippy::disallowed_methods, reason = "the test spawns a thread and reads the clock")]
#![allow(clippy::print_stderr, reason = "reports progress and skipped file systems")]

mod many_partitions;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use ottla_log::{
    AppendOrigin, FsStorage, LogConfig, OpenInfo, PartitionLog, Problem, UnrecoveredLog, verify,
};
use ottla_record::{BatchBuilder, Batches, Compression, DecompressLimits};
use ottla_testkit::{PowerCutDisk, PowerCutFileSystem, Random};
use ottla_types::{LeaderEpoch, Offset, Timestamp, TopicPartition, WallTime};

type Log = PartitionLog<FsStorage>;

const NOW: WallTime = WallTime::from_millis(1);
/// Number of cuts after which a new log is created, long before the disk fills up.
const CUTS_PER_LOG: u64 = 20;

#[derive(Debug, Default)]
struct CutStats {
    acknowledged: u64,
    torn: u64,
    lost_unacknowledged: u64,
}

#[test]
fn acknowledged_records_survive_real_power_cuts() {
    on_each_file_system(run_power_cuts);
}

/// Runs the test on each file system, with the requested number of cuts and seed.
fn on_each_file_system(test: impl Fn(&PowerCutDisk, PowerCutFileSystem, u64, u64)) {
    let requested = std::env::var("OTTLA_POWER_CUTS").unwrap_or_default();
    let Ok(cuts) = requested.parse::<u64>() else {
        eprintln!("skipped: power cuts run only with `cargo xtask power-cuts`");
        return;
    };
    let seed = std::env::var("OTTLA_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    let mut tried = 0;
    for file_system in PowerCutFileSystem::ALL {
        match PowerCutDisk::create(file_system) {
            Ok(disk) => {
                test(&disk, file_system, cuts, seed);
                tried += 1;
            }
            Err(error) => eprintln!("SKIPPED {file_system:?}: {error:#}"),
        }
    }
    assert!(tried > 0, "this test needs root, loop devices, and mkfs.ext4 or mkfs.xfs");
}

fn run_power_cuts(disk: &PowerCutDisk, file_system: PowerCutFileSystem, cuts: u64, seed: u64) {
    let mut random = Random::new(seed);
    let mut stats = CutStats::default();
    for cut in 0..cuts {
        let dir = disk.path().join(format!("log-{}", cut / CUTS_PER_LOG));
        if cut % CUTS_PER_LOG == 0 && cut > 0 {
            let old = disk.path().join(format!("log-{}", cut / CUTS_PER_LOG - 1));
            std::fs::remove_dir_all(old).expect("removes");
        }
        let ends = run_until_cut(disk, &dir, &mut random);
        disk.restore_power().expect("mounts");
        check_after_power_cut(&dir, ends, &mut stats);
        if (cut + 1) % 100 == 0 {
            eprintln!("{file_system:?}: {} of {cuts} cuts, seed {seed}: {stats:?}", cut + 1);
        }
    }
    let is_meaningful = stats.acknowledged > cuts && stats.lost_unacknowledged > 0;
    assert!(cuts < 100 || is_meaningful, "{file_system:?}: {stats:?}");
}

/// Appends and periodically flushes until the power is cut. Returns the end offsets of the acknowledged records and of
/// all appended records.
fn run_until_cut(disk: &PowerCutDisk, dir: &Path, random: &mut Random) -> [Offset; 2] {
    let ends = [AtomicU64::new(0), AtomicU64::new(0)];
    let writer_seed = random.below(1 << 30);
    let write = |started| append_until_it_fails(dir, writer_seed, &ends, started);
    // Records acknowledged during the cut are ignored, because no client would have received the response.
    let acked = cut_power_during_write(disk, random, write, || ends[0].load(Ordering::Acquire));
    [acked, ends[1].load(Ordering::Acquire)].map(Offset)
}

/// Runs `write` on a thread, and cuts the power shortly after it signals that it has started. Returns the result of
/// `read_acked`, which is called just before the cut.
fn cut_power_during_write<T>(
    disk: &PowerCutDisk,
    random: &mut Random,
    write: impl FnOnce(mpsc::Sender<()>) + Send,
    read_acked: impl FnOnce() -> T,
) -> T {
    let cut_delay = Duration::from_micros(200 + random.below(12_000));
    std::thread::scope(|scope| {
        let (started, opened) = mpsc::channel();
        let (exit_sender, exited) = mpsc::channel::<()>();
        let writer = scope.spawn(move || {
            write(started);
            drop(exit_sender);
        });
        opened.recv().expect("the writer opened the log");
        // The power is cut at a random point during the writes.
        let early = exited.recv_timeout(cut_delay);
        assert!(
            matches!(early, Err(mpsc::RecvTimeoutError::Timeout)),
            "the writer exited before the power cut"
        );
        let acked = read_acked();
        disk.cut_power().expect("cuts");
        writer.join().expect("the writer did not panic");
        acked
    })
}

fn append_until_it_fails(
    dir: &Path,
    writer_seed: u64,
    [acknowledged, appended]: &[AtomicU64; 2],
    started: mpsc::Sender<()>,
) {
    let mut random = Random::new(writer_seed);
    let mut log = open(dir);
    acknowledged.store(log.flush().expect("the power is still on").0, Ordering::Release);
    started.send(()).expect("the test is waiting");
    loop {
        for _ in 0..=random.below(4) {
            let mut batch = BatchBuilder::new(Compression::None);
            let number = log.end_offset().0;
            let value = format!(
                "record {number} {}",
                "x".repeat(usize::try_from(random.below(3000)).expect("small"))
            );
            batch.push_pair(Timestamp(1), None, Some(value.as_bytes()));
            let batch = batch.build().expect("builds");
            let prepared = log.config().prepare(batch, AppendOrigin::Client, NOW).expect("valid");
            if log.append(&prepared, LeaderEpoch(1), NOW).is_err() {
                return;
            }
            appended.store(log.end_offset().0, Ordering::Release);
        }
        match log.flush() {
            Ok(durable) => acknowledged.store(durable.0, Ordering::Release),
            Err(_) => return,
        }
    }
}

fn open(dir: &Path) -> Log {
    let config = Arc::new(LogConfig { segment_bytes: 60_000, ..LogConfig::default() });
    let storage = Arc::new(FsStorage::default());
    let partition = TopicPartition::parse("t-0").expect("valid partition name");
    if !dir.join("t-0").exists() {
        return PartitionLog::create(storage, dir, partition, None, Offset(0), config, NOW)
            .expect("creates");
    }
    let info = OpenInfo {
        partition,
        topic_id: None,
        clean: false,
        recovery_point: Offset(0),
        log_start: Offset(0),
        config,
        accept_damage: false,
        now: NOW,
    };
    UnrecoveredLog::open(storage, dir.join("t-0"), info)
        .expect("opens")
        .recover()
        .expect("recovers")
        .0
}

fn check_after_power_cut(dir: &Path, [acknowledged, appended]: [Offset; 2], stats: &mut CutStats) {
    let partition = dir.join("t-0");
    if partition.exists() {
        let mut throttle = |_| ControlFlow::Continue(());
        let verified = verify(&FsStorage::default(), &partition, &mut throttle).expect("reads");
        let is_torn = |problem: &Problem| matches!(problem, Problem::TornTail { .. });
        stats.torn += u64::from(verified.findings.iter().any(|f| is_torn(&f.problem)));
    } else {
        assert_eq!(acknowledged, Offset(0), "a partition with acknowledged records is missing");
    }
    let mut log = open(dir);
    assert!(
        acknowledged <= log.end_offset(),
        "acknowledged up to {acknowledged}, but the log ends at {}",
        log.end_offset()
    );
    check_records(&mut log);
    log.close().expect("closes");
    stats.acknowledged += acknowledged.0;
    stats.lost_unacknowledged += appended.0.saturating_sub(log.end_offset().0);
}

/// Checks that every record is intact and contains its own offset.
fn check_records(log: &mut Log) {
    let mut next = log.log_start_offset();
    while next < log.end_offset() {
        let bytes = log.read_bytes(next, 1 << 20, log.end_offset()).expect("reads");
        for batch in Batches::new(bytes) {
            let batch = batch.expect("valid batch");
            ottla_record::check_crc(batch.bytes()).expect("valid CRC");
            for record in batch.records(&DecompressLimits::default()).expect("records") {
                let record = record.expect("valid record");
                let value = record.value.unwrap_or_default();
                assert_eq!(record.offset, next);
                assert!(value.starts_with(format!("record {next} ").as_bytes()), "{next}");
                next = next.next();
            }
        }
    }
}
