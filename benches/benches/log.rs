//! Benchmarks of the log in isolation, in the temporary directory: validating and appending, planning a read, and crash
//! recovery. Nothing is fsynced, so the results measure the code rather than the disk.

#![allow(clippy::unwrap_used, reason = "a benchmark should panic if its setup fails")]
#![allow(missing_docs, reason = "criterion's macros generate public items")]

use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use ottla_benches::{batch, batch_of_size};
use ottla_log::{AppendOrigin, FsStorage, LogConfig, OpenInfo, PartitionLog, UnrecoveredLog};
use ottla_types::{LeaderEpoch, Offset, TopicPartition, WallTime};

const NOW: WallTime = WallTime::from_millis(1);
const RECOVERED_BYTES: usize = 16 << 20;

/// A temporary directory, removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("ottla-bench-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // If this fails, the OS cleans up the temporary directory eventually.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 64 << 20, ..LogConfig::default() })
}

fn partition() -> TopicPartition {
    TopicPartition::parse("bench-0").unwrap()
}

fn create_log(parent: &Path) -> PartitionLog<FsStorage> {
    let storage = Arc::new(FsStorage::default());
    PartitionLog::create(storage, parent, partition(), None, Offset(0), config(), NOW).unwrap()
}

fn fill(log: &mut PartitionLog<FsStorage>, batch: &Bytes, bytes: usize) {
    let prepared = config().prepare(batch.clone(), AppendOrigin::Client, NOW).unwrap();
    for _ in 0..bytes / batch.len() {
        log.append(&prepared, LeaderEpoch(0), NOW).unwrap();
    }
}

fn bench_append(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("log append");
    for (name, records, value_len) in [("16 x 1 KiB", 16, 1024), ("160 x 100 B", 160, 100)] {
        let batch = batch(records, value_len);
        group.throughput(Throughput::Bytes(batch.len() as u64));
        let config = config();
        group.bench_function(format!("check {name}"), |bencher| {
            bencher.iter(|| config.prepare(batch.clone(), AppendOrigin::Client, NOW).unwrap());
        });
        let prepared = config.prepare(batch.clone(), AppendOrigin::Client, NOW).unwrap();
        group.bench_function(format!("write {name}"), |bencher| {
            let temp_dir = TempDir::new("append");
            let mut log = create_log(&temp_dir.0);
            bencher.iter(|| {
                let appended = log.append(&prepared, LeaderEpoch(0), NOW).unwrap();
                // Keeps the disk from filling up.
                if appended.base_offset.0 > LOG_RECORDS_MAX {
                    log.truncate_to(Offset(0)).unwrap();
                }
            });
        });
    }
    group.finish();
}

const LOG_RECORDS_MAX: u64 = 500_000;

fn bench_read(criterion: &mut Criterion) {
    let temp_dir = TempDir::new("read");
    let mut log = create_log(&temp_dir.0);
    fill(&mut log, &batch(16, 1024), 48 << 20);
    let end = log.end_offset();
    let mut group = criterion.benchmark_group("log read");
    group.bench_function("the next 1 MiB", |bencher| {
        let mut from = Offset(0);
        bencher.iter(|| {
            let slice = log.read(from, 1 << 20, end, true).unwrap();
            from = if slice.next_offset < end { slice.next_offset } else { Offset(0) };
        });
    });
    group.bench_function("1 MiB anywhere", |bencher| {
        let mut from = 1;
        bencher.iter(|| {
            // This stride covers the whole log, in an order that defeats the read cursor.
            from = (from + 7_919) % end.0;
            black_box(log.read(Offset(from), 1 << 20, end, true).unwrap());
        });
    });
    group.finish();
}

fn bench_recovery(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("log recovery");
    group.sample_size(10);
    group.throughput(Throughput::Bytes(RECOVERED_BYTES as u64));
    for (name, value_len) in [("1 KiB records", 1024), ("100 B records", 100)] {
        let temp_dir = TempDir::new("recovery");
        let mut log = create_log(&temp_dir.0);
        fill(&mut log, &batch_of_size(16 << 10, value_len), RECOVERED_BYTES);
        let (dir, end) = (log.dir().to_path_buf(), log.end_offset());
        drop(log);
        group.bench_function(name, |bencher| {
            bencher.iter_batched(
                || open_unrecovered_log(&dir),
                |unrecovered| {
                    let (log, _) = unrecovered.recover().unwrap();
                    assert_eq!(log.end_offset(), end);
                },
                BatchSize::PerIteration,
            );
        });
    }
    group.finish();
}

/// Opens a log as after an unclean shutdown, with recovery point 0, so that recovery validates all of it.
fn open_unrecovered_log(dir: &Path) -> UnrecoveredLog<FsStorage> {
    let info = OpenInfo {
        partition: partition(),
        topic_id: None,
        clean: false,
        recovery_point: Offset(0),
        log_start: Offset(0),
        config: config(),
        accept_damage: false,
        now: NOW,
    };
    UnrecoveredLog::open(Arc::new(FsStorage::default()), dir.to_path_buf(), info).unwrap()
}

criterion_group!(benches, bench_append, bench_read, bench_recovery);
criterion_main!(benches);
