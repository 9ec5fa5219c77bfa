//! Reads from the page cache: locating batches and reading their bytes.

use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::FsStorage;
use ottla_record::format::HEADER_LEN;
use ottla_types::Offset;

use crate::fixtures::{Log, batch, config, create_log, fill, open_log};
use crate::harness::{Harness, Rng, TempDir, timed};

const TOTAL_BYTES: usize = 256 << 20;
const SEGMENT_BYTES: u64 = 64 << 20;
const BATCH_BYTES: usize = 16 << 10;
const CHUNK_BYTES: usize = 1 << 20;
const CALLS: usize = 200_000;

pub(crate) fn run(harness: &mut Harness) {
    let harness = &*harness;
    let batch = &batch(BATCH_BYTES);
    let total = harness.scale.apply(TOTAL_BYTES);
    let count = total / batch.len();
    harness.run_interleaved(vec![
        Box::new(move |dir: &TempDir| measure_raw_reads(harness, dir.path(), batch, count)),
        Box::new(move |dir: &TempDir| {
            let mut log = reopened_log(dir.path(), batch, total);
            measure_read_plans(harness, &mut log);
            measure_log_reads(harness, &mut log, count);
        }),
    ]);
}

/// Builds a log, then closes and reopens it, so that all its indexes are memory-mapped.
fn reopened_log(parent: &Path, batch: &Bytes, total: usize) -> Log {
    let config = config(SEGMENT_BYTES);
    let mut log = create_log(parent, 0, &config);
    fill(&mut log, batch, total);
    log.close().unwrap();
    let (end, dir) = (log.end_offset(), log.dir().to_path_buf());
    drop(log);
    let storage = Arc::new(FsStorage::default());
    open_log(&storage, &dir, 0, &config, Some(end)).recover().unwrap().0
}

fn measure_read_plans(harness: &Harness, log: &mut Log) {
    let end = log.end_offset();
    let mut rng = Rng::new();
    let lookup = |_| {
        black_box(log.indexed_position(Offset(rng.next_below(end.0))).unwrap());
    };
    harness.report_mean_time(
        "index lookup, anywhere",
        "ottla",
        CALLS,
        timed(|| (0..CALLS).for_each(lookup)).0,
    );
    // The last 1% of the log, where caught-up consumers read.
    let hot_start = end.0 - end.0 / 100;
    let lookup = |_| {
        black_box(
            log.indexed_position(Offset(hot_start + rng.next_below(end.0 - hot_start))).unwrap(),
        );
    };
    harness.report_mean_time(
        "index lookup",
        "ottla",
        CALLS,
        timed(|| (0..CALLS).for_each(lookup)).0,
    );
    let mut from = Offset(0);
    let read_sequential = |_| {
        let slice = log.read(from, CHUNK_BYTES, end, true).unwrap();
        from = if slice.next_offset < end { slice.next_offset } else { Offset(0) };
    };
    harness.report_mean_time(
        "read plan, reading on",
        "ottla",
        CALLS,
        timed(|| (0..CALLS).for_each(read_sequential)).0,
    );
    let read_random = |_| {
        black_box(log.read(Offset(rng.next_below(end.0)), CHUNK_BYTES, end, true).unwrap());
    };
    harness.report_mean_time(
        "read plan, anywhere",
        "ottla",
        CALLS,
        timed(|| (0..CALLS).for_each(read_random)).0,
    );
}

fn measure_log_reads(harness: &Harness, log: &mut Log, count: usize) {
    let end = log.end_offset();
    let records_per_batch = end.0 / count as u64;
    measure_point_reads(harness, "ottla", count, |number| {
        log.read_bytes(Offset(number * records_per_batch), 1, end).unwrap().len()
    });
    measure_scan(harness, "ottla", || {
        let (mut from, mut sum) = (Offset(0), 0);
        while from < end {
            let slice = log.read(from, CHUNK_BYTES, end, true).unwrap();
            sum += log.read_bytes(from, CHUNK_BYTES, end).unwrap().len();
            from = slice.next_offset;
        }
        sum
    });
}

fn measure_raw_reads(harness: &Harness, dir: &Path, batch: &Bytes, count: usize) {
    let path = dir.join("raw");
    let file = File::create(&path).unwrap();
    let len = batch.len();
    (0..count).for_each(|at| file.write_all_at(batch, (at * len) as u64).unwrap());
    let file = File::open(&path).unwrap();
    let mut rng = Rng::new();
    let read_header = |_| {
        let at = rng.next_below(count as u64) * len as u64;
        file.read_exact_at(&mut [0; HEADER_LEN], at).unwrap();
    };
    // A read plan reads at least one batch header, so one such read is the lower bound.
    let workload = "read plan, reading on";
    harness.report_mean_time(
        workload,
        "pread of a header",
        CALLS,
        timed(|| (0..CALLS).for_each(read_header)).0,
    );
    measure_point_reads(harness, "pread", count, |number| {
        let mut buffer = vec![0; len];
        file.read_exact_at(&mut buffer, number * len as u64).unwrap();
        buffer.len()
    });
    measure_scan(harness, "pread", || {
        let mut sum = 0;
        loop {
            let mut buffer = vec![0; CHUNK_BYTES];
            match file.read_at(&mut buffer, sum as u64).unwrap() {
                0 => return sum,
                bytes_read => sum += bytes_read,
            }
        }
    });
}

/// Reads single batches in random order.
fn measure_point_reads(
    harness: &Harness,
    contestant: &str,
    count: usize,
    mut get: impl FnMut(u64) -> usize,
) {
    let calls = CALLS / 10;
    let mut rng = Rng::new();
    let (time, bytes_read) =
        timed(|| (0..calls).map(|_| get(rng.next_below(count as u64))).sum::<usize>());
    assert!(bytes_read >= calls * BATCH_BYTES / 2, "{contestant} read {bytes_read} bytes");
    harness.report_mean_time("read of one batch of 16 KiB", contestant, calls, time);
}

/// Reads all batches in order.
fn measure_scan(harness: &Harness, contestant: &str, read: impl FnOnce() -> usize) {
    let (time, bytes_read) = timed(read);
    harness.report_rate("read of everything", contestant, bytes_read, time);
}
