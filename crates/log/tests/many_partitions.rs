//! Many partitions in one process: idle partitions have no open files and need little memory.
//!
//! `OTTLA_CASES=100000 cargo test -p ottla-log --test many_partitions -- --nocapture` runs it with 100,000 partitions.

#![allow(clippy::print_stderr, reason = "the long run prints its measurements")]
#![allow(
    clippy::disallowed_methods,
    reason = "counts this process's open files and reads the clock"
)]
#![allow(clippy::disallowed_types, reason = "counts this process's open files and reads the clock")]

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ottla_log::{AppendOrigin, FsStorage, LogConfig, OpenInfo, PartitionLog, UnrecoveredLog};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{CountingAllocator, TempDir, case_count};
use ottla_types::{LeaderEpoch, Offset, Timestamp, TopicPartition, WallTime};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

type Log = PartitionLog<FsStorage>;

const NOW: WallTime = WallTime::from_millis(1);
/// Allowance for the process's other open files: standard streams, and files cached for reads.
const MAX_OPEN_FILES: usize = 100;
/// Maximum memory of an idle partition, in bytes.
const MAX_BYTES_PER_PARTITION: usize = 850;

/// Number of partitions: `OTTLA_CASES`, or by default more than the usual open-file limit.
fn partition_count() -> u32 {
    u32::try_from(case_count(1_100)).expect("partition count fits in u32")
}

fn open_file_count() -> usize {
    std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count)
}

/// Creates or opens the logs one by one, prints the elapsed time, and checks open files and memory.
fn open_and_measure(label: &str, mut open_log: impl FnMut(TopicPartition) -> Log) -> Vec<Log> {
    let (count, started, mut max_open) = (partition_count(), Instant::now(), 0);
    let (logs, memory) = CountingAllocator::measure(|| {
        let mut logs = Vec::with_capacity(count as usize);
        for index in 0..count {
            logs.push(open_log(
                TopicPartition::parse(&format!("t-{index}")).expect("valid partition name"),
            ));
            if index % 256 == 0 {
                max_open = max_open.max(open_file_count());
            }
        }
        logs
    });
    let (elapsed, bytes_each) = (started.elapsed(), memory.peak / count as usize);
    eprintln!(
        "{label}: {count} in {elapsed:.1?}, {bytes_each} bytes each, {max_open} open files at most"
    );
    assert!(max_open <= MAX_OPEN_FILES, "{label}: {max_open} open files");
    assert!(bytes_each <= MAX_BYTES_PER_PARTITION, "{label}: {bytes_each} bytes each");
    logs
}

fn batch() -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push_pair(Timestamp(1), None, Some(b"value"));
    builder.build().expect("builds")
}

fn read_all(logs: &mut [Log]) {
    for log in logs {
        let end = log.end_offset();
        assert_eq!(end, Offset(1));
        assert!(log.read(Offset(0), 1000, end, true).expect("reads").len > 0);
        log.release_files().expect("releases");
    }
    assert!(
        open_file_count() <= MAX_OPEN_FILES,
        "{} open files after reading all logs",
        open_file_count()
    );
}

#[test]
fn idle_partitions_hold_no_file_and_little_memory() {
    let temp_dir = TempDir::new("many").unwrap();
    let storage = Arc::new(FsStorage::default());
    let config = Arc::new(LogConfig { retention: None, ..LogConfig::default() });
    let prepared = config.prepare(batch(), AppendOrigin::Client, NOW).unwrap();
    let mut logs = open_and_measure("created and written to", |partition| {
        let (storage, config) = (storage.clone(), config.clone());
        let start = Offset(0);
        let log = Log::create(storage, temp_dir.path(), partition, None, start, config, NOW);
        let mut log = log.expect("creates");
        log.append(&prepared, LeaderEpoch(0), NOW).expect("appends");
        log.release_files().expect("releases");
        log
    });
    read_all(&mut logs);
    drop(logs);
    let mut logs = open_and_measure("recovered", |partition| {
        let dir = temp_dir.path().join(partition.to_string());
        let info = OpenInfo {
            partition,
            topic_id: None,
            clean: false,
            recovery_point: Offset(0),
            log_start: Offset(0),
            config: config.clone(),
            accept_damage: false,
            now: NOW,
        };
        let log = UnrecoveredLog::open(storage.clone(), dir, info).expect("opens");
        log.recover().expect("recovers").0
    });
    read_all(&mut logs);
}
