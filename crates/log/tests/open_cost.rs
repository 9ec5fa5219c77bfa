//! Opening a cleanly closed log reads none of its batches, and an open log needs little memory.
#![allow(clippy::disallowed_methods, reason = "the caller of recovery may use threads")]

#[path = "it/common/mod.rs"]
mod common;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use common::{
    DIR, client_batch, config, create, partition, read_values, reopen, try_open, wall_time,
};
use ottla_log::storage::{CrashMode, Fault, Operation, SimStorage};
use ottla_log::{
    AppendError, CorruptDetail, FsStorage, LogConfig, OpenError, OpenInfo, PartitionLog,
    SegmentCheck, Storage, StorageFile, UnrecoveredLog,
};
use ottla_testkit::{CountingAllocator, TempDir};
use ottla_types::{LeaderEpoch, Offset, TopicPartition};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

fn small_segment_config() -> LogConfig {
    LogConfig { segment_bytes: 300, ..config() }
}

/// A closed log with several segments.
fn closed_log() -> (Arc<SimStorage>, Arc<LogConfig>, Offset) {
    let (storage, mut log) = create(small_segment_config());
    for text in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        log.append(&client_batch(&log, &[text, "x"]), LeaderEpoch(0), wall_time(5))
            .expect("appends");
    }
    assert!(log.segment_count() > 2);
    log.close().expect("closes");
    (storage, Arc::new(small_segment_config()), log.end_offset())
}

#[test]
fn open_after_clean_shutdown_reads_no_batch() {
    let (storage, config, end) = closed_log();
    for operation in [Operation::Open, Operation::Read] {
        let found = storage.crash(CrashMode::Everything);
        found.inject(Fault::on(operation).path_ending(".log").persistent());
        let opened = try_open(&found, &config, true, end.0, false);
        assert_eq!(opened.expect("opens").0.end_offset(), end, "{operation:?}");
        // Confirm that the fault works: if the recovery point does not match, the last batch is read.
        assert!(try_open(&found, &config, true, 0, false).is_err(), "{operation:?}");
    }
    let (mut log, _) = reopen(&storage, &config, true, end.0);
    log.append(&client_batch(&log, &["i"]), LeaderEpoch(0), wall_time(5))
        .expect("appends after opening");
    assert_eq!(read_values(&mut log).last().map(String::as_str), Some("i"));
}

#[test]
fn append_fails_if_the_segment_changed_after_shutdown() {
    let (storage, config, end) = closed_log();
    let logs = storage.list(Path::new(DIR)).expect("lists").into_iter();
    let last = logs.filter(|entry| entry.name.ends_with(".log")).max_by_key(|e| e.name.clone());
    let last = last.expect("segment exists");
    let file = storage.open(&last.path).expect("opens");
    let batch_len = u64::try_from(common::batch(&["a", "x"]).len()).expect("small");
    let truncations: [(&str, u64); 2] = [("cut", last.len - batch_len), ("torn", last.len - 1)];
    for (label, len) in truncations {
        file.set_len(len).expect("cuts");
        let (mut log, _) = reopen(&storage, &config, true, end.0);
        let result = log.append(&client_batch(&log, &["i"]), LeaderEpoch(0), wall_time(5));
        assert!(matches!(result, Err(AppendError::WrongEnd { .. })), "{label}: {result:?}");
        let retry = log.append(&client_batch(&log, &["i"]), LeaderEpoch(0), wall_time(5));
        assert!(matches!(retry, Err(AppendError::Failed)), "{label}: {retry:?}");
    }
    // With its last segment emptied, the log ends before the recovery point.
    file.set_len(0).expect("cuts");
    let result = try_open(&storage, &config, true, end.0, false);
    let detail = CorruptDetail::BeforeRecoveryPoint;
    let is_corrupt =
        |error: &OpenError| matches!(error, OpenError::Corrupt { detail: d, .. } if *d == detail);
    assert!(result.as_ref().err().is_some_and(is_corrupt), "{result:?}");
    let (log, _) = try_open(&storage, &config, true, end.0, true).expect("accepted");
    assert!(log.end_offset() < end);
}

#[test]
fn recovery_rewrites_only_the_indexes_that_differ() {
    let (sealed, config, _) = closed_log();
    let (unsealed, mut log) = create(small_segment_config());
    log.append(&client_batch(&log, &["a"]), LeaderEpoch(0), wall_time(5)).expect("appends");
    for storage in [&sealed, &unsealed] {
        let killed = storage.crash(CrashMode::Everything);
        killed.inject(Fault::on(Operation::Create).path_ending("index").persistent());
        assert!(try_open(&killed, &config, false, 0, false).is_ok());
    }
    // A small log's segment is opened once, and its empty indexes not at all.
    let killed = unsealed.crash(CrashMode::Everything);
    killed.inject(Fault::on(Operation::Open).path_ending("index").persistent());
    killed.inject(Fault::on(Operation::Open).path_ending(".log").nth(2));
    assert_eq!(reopen(&killed, &config, false, 0).0.end_offset(), Offset(1));
    let path = Path::new(DIR).join("00000000000000000000.timeindex");
    let intact = sealed.read_small(&path).expect("reads");
    sealed.open(&path).and_then(|file| file.write_at(&[&[9]], 7)).expect("writes");
    reopen(&sealed, &config, false, 0);
    assert_eq!(sealed.read_small(&path).expect("reads"), intact);
}

#[test]
fn journal_markers_need_no_sync_after_the_replay() {
    let (storage, config, end) = closed_log();
    let marker = Path::new(DIR).join("00000000000000000000-7.journal");
    let count_syncs = |is_replayed| {
        storage.create(&marker).expect("creates");
        let info = OpenInfo {
            partition: partition(),
            topic_id: None,
            clean: false,
            recovery_point: end,
            log_start: Offset(0),
            config: config.clone(),
            accept_damage: false,
            now: wall_time(0),
        };
        let log = UnrecoveredLog::open(storage.clone(), PathBuf::from(DIR), info).expect("opens");
        let before = storage.syncs();
        if is_replayed { log.after_journal_replay() } else { log }.recover().expect("recovers");
        assert!(storage.open(&marker).is_err());
        storage.syncs() - before
    };
    assert_eq!([false, true].map(count_syncs), [1, 0]);
}

/// A log with many segments and a torn last batch, as after a crash.
fn torn_log() -> SimStorage {
    let (storage, mut log) = create(small_segment_config());
    for number in 0..120_u32 {
        let text = number.to_string();
        let epoch = LeaderEpoch(number / 30);
        log.append(&client_batch(&log, &[&text, "x"]), epoch, wall_time(5)).expect("appends");
    }
    assert!(log.segment_count() > 32, "{}", log.segment_count());
    let active = format!("{:020}.log", log.active_segment_base().0);
    let file = storage.open(&Path::new(DIR).join(active)).expect("opens");
    let len = file.len().expect("file length");
    file.set_len(len - 1).expect("cuts");
    (*storage).clone()
}

#[test]
fn recovery_result_is_independent_of_check_order_and_threads() {
    type CheckRunner = fn(&mut [SegmentCheck<SimStorage>]);
    let runners: [CheckRunner; 4] = [
        |checks| checks.iter_mut().for_each(SegmentCheck::run),
        |checks| checks.iter_mut().rev().for_each(SegmentCheck::run),
        |checks| {
            std::thread::scope(|scope| {
                for check in checks.iter_mut() {
                    scope.spawn(|| check.run());
                }
            });
        },
        // Recovery runs any checks that the caller has not run.
        |checks| assert!(checks.len() <= 16),
    ];
    let outcomes = runners.map(|runner| {
        let storage = torn_log();
        let info = OpenInfo {
            partition: partition(),
            topic_id: None,
            clean: false,
            recovery_point: Offset(0),
            log_start: Offset(0),
            config: Arc::new(small_segment_config()),
            accept_damage: false,
            now: wall_time(0),
        };
        let log = UnrecoveredLog::open(Arc::new(storage.clone()), PathBuf::from(DIR), info);
        let (mut log, report) = log.expect("opens").recover_with(runner).expect("recovers");
        let values = read_values(&mut log);
        let epochs: Vec<_> = (0..5).map(|n| log.end_offset_for_epoch(LeaderEpoch(n))).collect();
        log.close().expect("closes");
        let files = common::file_names(&storage).into_iter().map(|name| {
            let content = storage.read_small(&Path::new(DIR).join(&name)).expect("reads");
            (name, content)
        });
        (values, epochs, report, files.collect::<Vec<_>>())
    });
    let [first, others @ ..] = outcomes;
    assert_eq!((first.0.len(), first.2.quarantined.len()), (238, 1));
    assert!(others.iter().all(|other| *other == first));
}

#[test]
fn idle_partition_uses_little_memory() {
    const PARTITIONS: usize = 100;
    let temp_dir = TempDir::new("idle").expect("temporary directory");
    let storage = Arc::new(FsStorage::default());
    let config = Arc::new(config());
    let name =
        |number| TopicPartition::parse(&format!("orders-{number}")).expect("valid partition name");
    for number in 0..PARTITIONS {
        let log = PartitionLog::create(
            storage.clone(),
            temp_dir.path(),
            name(number),
            None,
            Offset(0),
            config.clone(),
            wall_time(0),
        );
        let mut log = log.expect("created");
        log.append(&prepared_batch(&config), LeaderEpoch(0), wall_time(5)).expect("appends");
        log.close().expect("closes");
    }
    let open = |number| {
        let info = OpenInfo {
            partition: name(number),
            topic_id: None,
            clean: true,
            recovery_point: Offset(1),
            log_start: Offset(0),
            config: config.clone(),
            accept_damage: false,
            now: wall_time(0),
        };
        let dir: PathBuf = temp_dir.path().join(name(number).to_string());
        let log = UnrecoveredLog::open(storage.clone(), dir, info).expect("opens");
        let mut log = log.recover().expect("recovers").0;
        // Use each log once, and release it.
        log.append(&prepared_batch(&config), LeaderEpoch(0), wall_time(5)).expect("appends");
        log.read_bytes(Offset(0), 1 << 20, Offset(2)).expect("reads");
        log.flush().expect("flushes");
        log.release_files().expect("releases");
        log
    };
    let mut logs: Vec<PartitionLog<FsStorage>> = Vec::with_capacity(PARTITIONS);
    let (count, memory) = CountingAllocator::measure(|| {
        logs.extend((0..PARTITIONS).map(open));
        logs.len()
    });
    assert_eq!(count, PARTITIONS);
    let bytes_each = memory.peak / PARTITIONS + size_of::<PartitionLog<FsStorage>>();
    assert!((100..=850).contains(&bytes_each), "{bytes_each} bytes each");
    let _ = partition();
}

fn prepared_batch(config: &LogConfig) -> ottla_log::PreparedAppend {
    let origin = ottla_log::AppendOrigin::Client;
    config.prepare(common::batch(&["a"]), origin, wall_time(5)).expect("acceptable")
}
