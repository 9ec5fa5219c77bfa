//! A single-threaded compaction pass over a log of keyed records, compared with its I/O alone.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use ottla_log::{AppendOrigin, LogConfig, MapSettings};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::Timestamp;

use crate::fixtures::{EPOCH, Log, NOW, VALUE_BYTES, create_log};
use crate::harness::{Harness, Rng, Scale, timed};

const TOTAL_BYTES: usize = 512 << 20;
const SEGMENT_BYTES: u64 = 64 << 20;
const RECORDS_PER_BATCH: usize = 16;
/// A fifth of the number of records, so that compaction removes most of the log.
const KEY_COUNT: u64 = 100_000;
/// The cleaner's default size of reads and writes.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) fn run(harness: &mut Harness) {
    let dir = harness.temp_dir();
    let mut log = build_keyed_log(dir.path(), harness.scale);
    let sources = open_closed_segments(log.dir());
    let cleanable = log.cleanable(None, log.end_offset(), NOW).unwrap();
    let mut job = log.prepare_compaction(cleanable, NOW).unwrap().unwrap();
    let mut throttle = |_| ControlFlow::Continue(());
    let mut old_segments = Vec::new();
    let (time, ()) = timed(|| {
        let mut map = job.offset_map(MapSettings { memory: 128 << 20, load: 0.9, seed: 0 });
        job.build_offset_map(&mut map, &mut throttle).unwrap();
        while let Some(cleaned) = job.clean_next(&map, &mut throttle).unwrap() {
            old_segments.push(log.complete_compaction(cleaned).unwrap());
        }
    });
    let outputs = open_closed_segments(log.dir());
    let (raw_time, ()) = timed(|| read_write_and_sync(dir.path(), &sources, &outputs));
    // Not timed: both brokers delete old segments asynchronously, and Kafka's reported rate excludes deletion too.
    old_segments.into_iter().for_each(|files| files.remove().unwrap());
    let stats = job.stats();
    assert!(stats.written_bytes < stats.read_bytes);
    let bytes = usize::try_from(stats.read_bytes).unwrap();
    harness.report_rate("compaction", "pread twice, pwrite", bytes, raw_time);
    harness.report_rate("compaction", "ottla", bytes, time);
}

fn open_closed_segments(dir: &Path) -> Vec<File> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> =
        paths.filter(|path| path.extension().is_some_and(|it| it == "log")).collect();
    paths.sort();
    paths.pop();
    paths.iter().map(|path| File::open(path).unwrap()).collect()
}

/// Reads the sources twice, and writes files as large as the outputs, with the cleaner's number of syncs for each.
fn read_write_and_sync(dir: &Path, sources: &[File], outputs: &[File]) {
    let mut buffer = vec![0; CHUNK_BYTES];
    for file in sources.iter().chain(sources) {
        let mut at = 0;
        while let read @ 1.. = file.read_at(&mut buffer, at).unwrap() {
            at += read as u64;
        }
    }
    let sync_dir = || File::open(dir).unwrap().sync_all().unwrap();
    for (number, output) in outputs.iter().enumerate() {
        let path = |suffix| dir.join(format!("{number}.{suffix}"));
        sync_dir();
        let len = usize::try_from(output.metadata().unwrap().len()).unwrap();
        for (suffix, len) in [("cleaned", len), ("index", 8), ("timeindex", 12)] {
            let file = File::create(path(suffix)).unwrap();
            for at in (0..len).step_by(CHUNK_BYTES) {
                file.write_all_at(buffer.get(..CHUNK_BYTES.min(len - at)).unwrap(), at as u64)
                    .unwrap();
            }
            file.sync_data().unwrap();
        }
        sync_dir();
        for (from, to) in [("cleaned", "swap"), ("index", "deleted"), ("swap", "log")] {
            std::fs::rename(path(from), path(to)).unwrap();
            sync_dir();
        }
    }
}

/// Writes the same log that `run` compacts to `parent`, as input for Kafka's log cleaner.
pub(crate) fn write_keyed_log(parent: &Path, scale: Scale) {
    build_keyed_log(parent, scale).close().unwrap();
}

fn build_keyed_log(parent: &Path, scale: Scale) -> Log {
    let config = Arc::new(LogConfig {
        segment_bytes: SEGMENT_BYTES,
        compact: true,
        delete: false,
        ..LogConfig::default()
    });
    let mut log = create_log(parent, 0, &config);
    let mut rng = Rng::new();
    let values = rng.bytes(VALUE_BYTES * RECORDS_PER_BATCH);
    let keys = scale.apply(usize::try_from(KEY_COUNT).unwrap()) as u64;
    while log.size_bytes() < scale.apply(TOTAL_BYTES) {
        let mut builder = BatchBuilder::new(Compression::None);
        for value in values.chunks_exact(VALUE_BYTES) {
            let key = format!("key-{:010}", rng.next_below(keys));
            builder.push_pair(Timestamp(1), Some(key.as_bytes()), Some(value));
        }
        let batch = builder.build().unwrap();
        let prepared = config.prepare(batch, AppendOrigin::Client, NOW).unwrap();
        log.append(&prepared, EPOCH, NOW).unwrap();
    }
    // Compaction skips the active segment and unflushed data.
    log.roll(NOW).unwrap();
    log.flush().unwrap();
    log
}
