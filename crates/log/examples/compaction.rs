//! A log used as a key-value table: compaction keeps the latest value of each key and removes older values.
//!
//! `cargo run -p ottla-log --example compaction`

#![allow(clippy::print_stdout, reason = "an example prints its results")]
#![allow(clippy::disallowed_methods, reason = "the example removes its temporary directory")]

use std::error::Error;
use std::ops::ControlFlow;
use std::sync::Arc;

use ottla_log::{AppendOrigin, FsStorage, LogConfig, MapSettings, PartitionLog};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{LeaderEpoch, Offset, Timestamp, TopicPartition, WallTime};

const NOW: WallTime = WallTime::from_millis(0);

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let parent = std::env::temp_dir().join(format!("ottla-compaction-{}", std::process::id()));
    let partition = TopicPartition::parse("table-0").ok_or("invalid partition name")?;
    let config = LogConfig { compact: true, delete: false, ..LogConfig::default() };
    let storage = Arc::new(FsStorage::default());
    let start = Offset(0);
    let config = Arc::new(config);
    let mut log = PartitionLog::create(storage, &parent, partition, None, start, config, NOW)?;

    for round in 0..100 {
        let mut batch = BatchBuilder::new(Compression::None);
        for key in 0..10 {
            let key = format!("key {key}");
            let value = format!("value {round}");
            batch.push_pair(Timestamp(0), Some(key.as_bytes()), Some(value.as_bytes()));
        }
        let prepared = log.config().prepare(batch.build()?, AppendOrigin::Client, NOW)?;
        log.append(&prepared, LeaderEpoch(0), NOW)?;
    }

    // Only inactive segments that have been flushed are compacted.
    log.roll(NOW)?;
    log.flush()?;
    let size_before = log.size_bytes();

    let end = log.end_offset();
    let cleanable = log.cleanable(None, end, NOW)?;
    let mut job = log.prepare_compaction(cleanable, NOW)?.ok_or("nothing to compact")?;
    // A real program would sleep here to throttle its I/O.
    let mut throttle = |_bytes| ControlFlow::Continue(());
    let mut map = job.offset_map(MapSettings { memory: 1 << 20, load: 0.9, seed: 0 });
    job.build_offset_map(&mut map, &mut throttle)?;

    while let Some(cleaned) = job.clean_next(&map, &mut throttle)? {
        log.complete_compaction(cleaned)?.remove()?;
    }

    println!("{size_before} bytes before, {} after", log.size_bytes());
    assert_eq!(job.stats().written_records, 10);
    assert!(log.size_bytes() < size_before / 50 && log.end_offset() == end);

    std::fs::remove_dir_all(parent)?;
    Ok(())
}
