//! Counts the allocations of appends and reads. Unlike timings, the counts are the same on every machine.

use std::sync::Arc;

use bytes::Bytes;
use ottla_log::{AppendOrigin, FsStorage, LogConfig, PartitionLog};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{CountingAllocator, TempDir};
use ottla_types::{LeaderEpoch, Offset, Timestamp, TopicPartition, WallTime};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const NOW: WallTime = WallTime::from_millis(1);
const RECORDS: u64 = 16;
/// Number of reads after which every segment has been read at least once.
const WARMUP_READS: usize = 100;

#[test]
fn append_allocates_at_most_twice_and_read_does_not_allocate() {
    let dir = TempDir::new("log-counts").unwrap();
    let config = Arc::new(LogConfig { segment_bytes: 8 << 20, ..LogConfig::default() });
    let mut log = PartitionLog::create(
        Arc::new(FsStorage::default()),
        dir.path(),
        TopicPartition::parse("t-0").unwrap(),
        None,
        Offset(0),
        Arc::clone(&config),
        NOW,
    )
    .unwrap();
    let batch = batch();
    for round in 0..2_000 {
        let segments = log.segment_count();
        let count = count_allocations(|| {
            let prepared = config.prepare(batch.clone(), AppendOrigin::Client, NOW).unwrap();
            log.append(&prepared, LeaderEpoch(0), NOW).unwrap();
        });
        // Exempt the first append, and appends that roll a segment: a roll allocates file names, but is rare.
        let rolled = log.segment_count() > segments || round == 0;
        assert!(rolled || count <= 2, "append {round}: {count} allocations");
    }
    assert!(log.segment_count() > 3);
    log.flush().unwrap();
    let end = log.end_offset().0;
    for (label, step) in [("onwards", 64 * RECORDS), ("anywhere", 7_919)] {
        for segment in ["closed", "growing"] {
            let base = log.active_segment_base().0;
            let (first, last) = if segment == "closed" { (0, base) } else { (base, end) };
            assert_reads_do_not_allocate(&mut log, label, segment, step, first..last);
        }
    }
}

fn assert_reads_do_not_allocate(
    log: &mut PartitionLog<FsStorage>,
    label: &str,
    segment: &str,
    step: u64,
    offsets: std::ops::Range<u64>,
) {
    let mut from = offsets.start;
    for round in 0..500 {
        let mut next = from;
        let count = count_allocations(|| {
            let slice = log.read(Offset(from), 1 << 20, log.end_offset(), true).expect("reads");
            assert!(slice.len > 0);
            next = slice.next_offset.0;
        });
        // The first reads open the files and map the indexes.
        assert!(
            round < WARMUP_READS || count == 0,
            "({label:?}, {segment:?}) {round}: {count} allocations"
        );
        from = if label == "onwards" { next } else { from + step };
        if !offsets.contains(&from) {
            from = offsets.start + from % RECORDS;
        }
    }
}

fn count_allocations(code: impl FnOnce()) -> u64 {
    CountingAllocator::measure(code).1.count
}

/// 16 records of 1,000 bytes.
fn batch() -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..RECORDS {
        builder.push_pair(Timestamp(1), None, Some(&[7; 1000]));
    }
    builder.build().expect("builds")
}
