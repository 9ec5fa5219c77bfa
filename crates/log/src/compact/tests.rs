//! Tests of the shortcuts that the bitmap of superseded offsets allows.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ottla_record::format::{ATTRIBUTES_AT, CRC_AT, HEADER_LEN};
use ottla_record::{BatchBuilder, Batches, Compression, ControlType, DecompressLimits, crc32c};
use ottla_types::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicPartition, WallTime,
};

use crate::storage::SimStorage;
use crate::{
    AppendOrigin, CompactionError, CompactionStats, LogConfig, MapSettings, PartitionLog,
    Storage as _, StorageFile as _,
};

const NOW: WallTime = WallTime::from_millis(1);
/// With this buffer size, every batch is a span.
const SMALL_BUFFER: usize = 256;
/// With this buffer size, no segment is long enough for a span.
const LARGE_BUFFER: usize = 1 << 20;

#[test]
fn superseded_batches_are_read_only_once() {
    let mut log = TestLog::new();
    (0..1000).for_each(|_| log.append(batch(&["a", "b"])));
    let pass = log.compact(None, SMALL_BUFFER, 1000, || ()).unwrap();
    assert_eq!(log.keys(), ["a", "b"]);
    assert_eq!(pass.stats.read_records, 2000);
    let last_batch = batch(&["a", "b"]).len();
    let first_read = usize::try_from(pass.stats.read_bytes).unwrap();
    assert_eq!(pass.io_bytes, first_read + 2 * last_batch, "one batch is read again and written");
}

#[test]
fn skipping_spans_does_not_change_the_result() {
    let mut saved_bytes = 0;
    for seed in 1..=40 {
        let [small, large] = [SMALL_BUFFER, LARGE_BUFFER].map(|buffer| {
            let mut log = random_log(seed);
            // Some passes start within the log, and some end early with a full map.
            let cleaned_to = (seed % 3 == 0).then_some(Offset(seed));
            let pass =
                log.compact(cleaned_to, buffer, if seed % 4 == 0 { 14 } else { 1000 }, || ());
            (log.files(""), pass.unwrap())
        });
        assert_eq!((&small.0, small.1.stats), (&large.0, large.1.stats), "seed {seed}");
        saved_bytes += large.1.io_bytes - small.1.io_bytes;
    }
    assert!(saved_bytes > 100_000, "{saved_bytes}");
}

#[test]
fn retained_batch_is_verified_again_when_it_is_copied() {
    let mut log = TestLog::new();
    ["a", "a", "b"].iter().for_each(|key| log.append(batch(&[key])));
    let file = log.storage.open(&log.log.dir().join("00000000000000000000.log")).unwrap();
    let second_value = 2 * batch(&["a"]).len() as u64 - 2;
    let pass =
        log.compact(None, SMALL_BUFFER, 1000, || file.write_at(&[b"?"], second_value).unwrap());
    assert!(matches!(pass, Err(CompactionError::Read(_))), "{pass:?}");
}

/// By default, the leader does not validate offset deltas while a topic is not compacted.
#[test]
fn wrong_offset_delta_does_not_remove_the_record_of_another_key() {
    let check = |batches: &[(&[&str], u8)], cleaned_to: Option<u64>, expected: &str| {
        let mut log = TestLog::new();
        for (keys, delta) in batches {
            if cleaned_to == Some(log.log.end_offset().0) {
                log.log.roll(NOW).unwrap();
            }
            log.append(with_first_offset_delta(&batch(keys), *delta));
        }
        // The map of a shorter log has no bitmap.
        log.append(batch(&["z"; 8]));
        log.compact(cleaned_to.map(Offset), SMALL_BUFFER, 1000, || ()).unwrap();
        assert!(log.keys().iter().any(|key| key == expected), "{batches:?}: {:?}", log.keys());
    };
    // A superseded record claims the offset of the only record of key `b`: in another batch, and in its own.
    check(&[(&["a"], 1), (&["b"], 0), (&["a"], 0)], None, "b");
    check(&[(&["a", "b"], 1), (&["a"], 0)], None, "b");
    // A record in the clean section claims the offset of a superseded one.
    check(&[(&["b"], 2), (&["c"], 0), (&["a"], 0), (&["a"], 0)], Some(2), "b");
}

#[test]
fn wrong_offset_delta_is_found_after_the_map_is_full() {
    let keys: Vec<&str> = "a a b c d e f g h i j k l m n o x".split(' ').collect();
    let batch = batch(&keys);
    // The last record ends with its offset delta, then 2 bytes for the key, 6 for the value and 1 for the headers.
    let position = batch.len() - 10;
    assert_eq!(batch[position], 2 * 16);
    let mut log = TestLog::new();
    log.append(with_offset_delta(&batch, position, 0));
    log.compact(None, SMALL_BUFFER, 2, || ()).unwrap();
    assert!(log.keys().iter().any(|key| key == "x"), "{:?}", log.keys());
}

struct TestLog {
    storage: Arc<SimStorage>,
    log: PartitionLog<SimStorage>,
}

#[derive(Debug)]
struct Pass {
    stats: CompactionStats,
    /// Bytes reported to the throttle.
    io_bytes: usize,
}

impl TestLog {
    fn new() -> Self {
        let storage = Arc::new(SimStorage::new());
        let config = Arc::new(LogConfig { segment_bytes: 4000, ..LogConfig::default() });
        let parent = Path::new("/data");
        let partition = TopicPartition::parse("t-0").unwrap();
        storage.create_dir(parent).unwrap();
        let log = PartitionLog::create(
            Arc::clone(&storage),
            parent,
            partition,
            None,
            Offset(0),
            config,
            NOW,
        );
        Self { storage, log: log.unwrap() }
    }

    fn append(&mut self, batch: Bytes) {
        let prepared = self.log.config().prepare(batch, AppendOrigin::Client, NOW).unwrap();
        self.log.append(&prepared, LeaderEpoch(0), NOW).unwrap();
    }

    fn compact(
        &mut self,
        cleaned_to: Option<Offset>,
        buffer: usize,
        keys_max: u16,
        after_indexing: impl FnOnce(),
    ) -> Result<Pass, CompactionError> {
        self.log.roll(NOW).unwrap();
        self.log.flush()?;
        let cleanable = self.log.cleanable(cleaned_to, self.log.end_offset(), NOW)?;
        let mut job = self.log.prepare_compaction(cleanable, NOW)?.unwrap();
        job.set_buffer(buffer);
        let load = f64::from(keys_max) / 65_536.0;
        let mut map = job.offset_map(MapSettings { memory: 24 * 65_536, load, seed: 3 });
        let mut io_bytes = 0;
        let mut pace = |bytes| {
            io_bytes += bytes;
            ControlFlow::Continue(())
        };
        job.build_offset_map(&mut map, &mut pace)?;
        after_indexing();
        while let Some(cleaned) = job.clean_next(&map, &mut pace)? {
            self.log.complete_compaction(cleaned)?.remove().unwrap();
        }
        Ok(Pass { stats: job.stats(), io_bytes })
    }

    /// Names and contents of the files with this suffix, in offset order.
    fn files(&self, suffix: &str) -> Vec<(String, Vec<u8>)> {
        let entries = self.storage.list(self.log.dir()).unwrap().into_iter();
        let mut files: Vec<_> = entries
            .filter(|entry| entry.name.ends_with(suffix))
            .map(|entry| (entry.name, self.storage.read_small(&entry.path).unwrap().unwrap()))
            .collect();
        files.sort();
        files
    }

    fn keys(&self) -> Vec<String> {
        let batches = self.files(".log").into_iter().flat_map(|(_, log)| Batches::new(log.into()));
        let records =
            batches.flat_map(|batch| batch.unwrap().records(&DecompressLimits::default()).unwrap());
        records
            .map(|record| String::from_utf8(record.unwrap().key.unwrap().into()).unwrap())
            .collect()
    }
}

fn batch(keys: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for key in keys {
        builder.push_pair(Timestamp(1), Some(key.as_bytes()), Some(b"value"));
    }
    builder.build().unwrap()
}

fn with_first_offset_delta(batch: &[u8], delta: u8) -> Bytes {
    // After the size, the attributes and the timestamp delta.
    with_offset_delta(batch, HEADER_LEN + 3, delta)
}

fn with_offset_delta(batch: &[u8], position: usize, delta: u8) -> Bytes {
    let mut batch = batch.to_vec();
    // In zigzag encoding.
    batch[position] = 2 * delta;
    let crc = crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

/// A log with offset gaps, tombstones, compressed batches, an idempotent producer (0) and a transactional one (1).
fn random_log(seed: u64) -> TestLog {
    let mut state = seed;
    let mut below = |end: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % end
    };
    let mut log = TestLog::new();
    let mut sequences = [0; 2];
    let producer = |id: u8| ProducerId::from_wire(id.into()).unwrap();
    for number in 0..200 {
        let base = log.log.end_offset().plus(u64::from(below(20) == 0));
        let builder =
            |codec| BatchBuilder::new(codec).base_offset(base).leader_epoch(LeaderEpoch(0));
        let mut batch =
            builder(if below(8) == 0 { Compression::Snappy } else { Compression::None });
        let kind = below(12);
        let records = 1 + u32::try_from(below(3)).unwrap();
        if kind == 2 || number == 199 {
            let outcome = if below(2) == 0 { ControlType::Commit } else { ControlType::Abort };
            batch = builder(Compression::None).marker_producer(producer(1), ProducerEpoch(0));
            batch = batch.transactional().control();
            batch.push_pair(Timestamp(1), Some(&outcome.key()), Some(&[0; 6]));
        } else {
            // The idempotent producer stops early, so that its last batch is superseded.
            if kind == 1 || (kind == 0 && number < 100) {
                let id = u8::from(kind == 1);
                let sequence = &mut sequences[usize::from(id)];
                batch = batch.producer(producer(id), ProducerEpoch(0), Sequence(*sequence));
                *sequence += records;
                batch = if id == 1 { batch.transactional() } else { batch };
            }
            for _ in 0..records {
                let key = below(5 + number / 10).to_be_bytes();
                batch.push_pair(Timestamp(1), Some(&key), (below(10) != 0).then_some(b"value"));
            }
        }
        log.log.append_with_offsets(batch.build().unwrap(), NOW).unwrap();
    }
    log
}
