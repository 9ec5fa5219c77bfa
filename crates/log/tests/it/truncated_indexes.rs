//! Index files are truncated or overwritten while they are mapped: reads must still return the same records.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the test corrupts files directly"
)]

use std::path::PathBuf;
use std::sync::Arc;

use ottla_log::{AppendOrigin, FsStorage, LogConfig, OpenInfo, PartitionLog, UnrecoveredLog};
use ottla_record::{BatchBuilder, Batches, Compression};
use ottla_testkit::TempDir;
use ottla_types::{LeaderEpoch, Offset, Timestamp, TopicPartition, WallTime};

const NOW: WallTime = WallTime::from_millis(10_000);
const RECORDS: u64 = 3_000;

fn partition() -> TopicPartition {
    TopicPartition::parse("t-0").expect("valid partition name")
}

fn config() -> Arc<LogConfig> {
    let indexed =
        LogConfig { segment_bytes: 100_000, index_interval_bytes: 1, ..LogConfig::default() };
    Arc::new(LogConfig { retention: None, ..indexed })
}

/// Writes and closes a log with several segments, whose indexes are larger than a page.
fn write_log(temp_dir: &TempDir) {
    let storage = Arc::new(FsStorage::default());
    let created =
        PartitionLog::create(storage, temp_dir.path(), partition(), None, Offset(0), config(), NOW);
    let mut log = created.expect("created");
    for number in 0..RECORDS {
        let mut builder = BatchBuilder::new(Compression::None);
        let millis = i64::try_from(number).expect("small");
        builder.push_pair(Timestamp(millis), None, Some(&[7; 60]));
        let prepared =
            config().prepare(builder.build().expect("builds"), AppendOrigin::Client, NOW);
        log.append(&prepared.expect("fine"), LeaderEpoch(0), NOW).expect("appends");
    }
    log.close().expect("closes");
}

fn open(temp_dir: &TempDir) -> PartitionLog<FsStorage> {
    let info = OpenInfo {
        partition: partition(),
        topic_id: None,
        clean: true,
        recovery_point: Offset(RECORDS),
        log_start: Offset(0),
        config: config(),
        accept_damage: false,
        now: NOW,
    };
    let dir = temp_dir.path().join("t-0");
    let log = UnrecoveredLog::open(Arc::new(FsStorage::default()), dir, info).expect("opens");
    log.recover().expect("recovers").0
}

fn assert_lookups_succeed(log: &mut PartitionLog<FsStorage>) {
    for number in (0..RECORDS).step_by(97) {
        let bytes = log.read_bytes(Offset(number), 1, log.end_offset()).expect("reads");
        let batch = Batches::new(bytes).next().expect("one batch").expect("valid batch");
        assert_eq!(batch.header().base_offset, Offset(number));
        let millis = i64::try_from(number).expect("small");
        let found = log
            .offset_for_timestamp(Timestamp(millis))
            .expect("reads")
            .expect("timestamp is found");
        assert_eq!(found.offset, Offset(number));
    }
}

fn indexes(temp_dir: &TempDir) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(temp_dir.path().join("t-0")).expect("lists");
    let paths = entries.map(|entry| entry.expect("directory entry").path());
    paths.filter(|path| path.to_string_lossy().ends_with("index")).collect()
}

#[test]
fn lookups_stay_correct_with_a_corrupt_mapped_index() {
    type Corruption = fn(&std::fs::File, u64);
    let corruptions: [Corruption; 4] = [
        |file, _| file.set_len(0).expect("cuts"),
        |file, len| file.set_len(len / 3).expect("cuts"),
        |file, len| file.set_len(0).and_then(|()| file.set_len(len)).expect("zeroes the file"),
        |file, len| {
            let bytes: Vec<u8> =
                (0..=250).cycle().step_by(37).zip(0..len).map(|(byte, _)| byte).collect();
            std::os::unix::fs::FileExt::write_all_at(file, &bytes, 0).expect("writes");
        },
    ];
    for corrupt in corruptions {
        let temp_dir = TempDir::new("cut-indexes").expect("temporary directory");
        write_log(&temp_dir);
        let mut log = open(&temp_dir);
        assert!(log.segment_count() > 3);
        assert_lookups_succeed(&mut log);
        let indexes = indexes(&temp_dir);
        assert!(indexes.len() > 6);
        for path in indexes {
            let file = std::fs::File::options().write(true).open(&path).expect("opens");
            let len = file.metadata().expect("file metadata").len();
            corrupt(&file, len);
        }
        assert_lookups_succeed(&mut log);
    }
}
