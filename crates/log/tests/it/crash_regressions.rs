//! Minimal regression tests for bugs that appeared after power cuts and killed processes.

use std::path::Path;
use std::sync::Arc;

use crate::common::{
    DIR, Log, PARENT, apply_retention, client_batch, config, create, file_names, partition,
    read_values, reopen, try_open, wall_time,
};
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{Checkpoint, LogConfig, LogDirectory, OpenInfo, Storage, UnrecoveredLog};
use ottla_record::{BatchBuilder, Compression, ControlType, NewRecord};
use ottla_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

fn small_segment_config() -> LogConfig {
    LogConfig { segment_bytes: 100, ..config() }
}

fn append_each(log: &mut Log, values: &[&str]) {
    for value in values {
        log.append(&client_batch(log, &[value]), LeaderEpoch(1), wall_time(5)).expect("appends");
    }
}

fn append_replicated(log: &mut Log, builder: BatchBuilder) {
    let bytes = builder.base_offset(log.end_offset()).leader_epoch(LeaderEpoch(1)).build();
    log.append_with_offsets(bytes.expect("builds"), wall_time(5)).expect("appends");
}

/// Appends a transaction with one record, and its abort marker.
fn append_aborted_transaction(log: &mut Log) {
    let (id, epoch) = (ProducerId(7), ProducerEpoch(0));
    let mut data =
        BatchBuilder::new(Compression::None).producer(id, epoch, Sequence(0)).transactional();
    data.push_pair(Timestamp(5), None, Some(b"aborted"));
    append_replicated(log, data);
    let marker = BatchBuilder::new(Compression::None).marker_producer(id, epoch);
    let mut marker = marker.transactional().control();
    marker.push(&NewRecord {
        timestamp: Timestamp(6),
        key: Some(&ControlType::Abort.key()),
        value: Some(&[0; 6]),
        headers: &[],
    });
    append_replicated(log, marker);
}

fn aborted_count(log: &mut Log) -> usize {
    log.aborted_between(log.log_start_offset(), log.end_offset()).expect("reads").len()
}

/// Interrupts an operation at each of its steps, and checks the disk state that a killed process would leave.
fn kill_at_every_step(
    setup: impl Fn() -> (Arc<SimStorage>, Log),
    operation: impl Fn(&mut Log),
    check: impl Fn(&SimStorage, usize),
) {
    let (storage, mut log) = setup();
    let before = storage.crash_point_count();
    operation(&mut log);
    let steps = storage.crash_point_count() - before;
    assert!(steps > 1);
    for step in 1..=steps {
        let (storage, mut log) = setup();
        storage.lose_power_at_step(storage.crash_point_count() + step);
        operation(&mut log);
        check(&storage.crash(CrashMode::Everything), step);
    }
}

#[test]
fn new_log_directory_survives_a_crash() {
    let storage = Arc::new(SimStorage::new());
    LogDirectory::open(Arc::clone(&storage), Path::new("disk/kafka")).unwrap();
    storage.crash(CrashMode::Nothing).list(Path::new("disk/kafka")).unwrap();
}

#[test]
fn startup_syncs_directory_entries_left_by_a_killed_process() {
    let storage = Arc::new(SimStorage::new());
    let (path, renamed) = (Path::new("kafka"), Path::new("kafka/t-0.1-delete"));
    drop(LogDirectory::open(Arc::clone(&storage), path).unwrap());
    storage.create_dir(renamed).unwrap();
    let storage = Arc::new(storage.kill());
    assert!(storage.crash(CrashMode::Nothing).list(renamed).is_err());
    LogDirectory::open(Arc::clone(&storage), path).unwrap();
    storage.crash(CrashMode::Nothing).list(renamed).unwrap();
}

#[test]
fn flushed_offset_is_durable_after_kill_during_full_truncation() {
    let (log_config, mut restarted) = (Arc::new(config()), 0);
    for step in 1.. {
        let (storage, mut log) = create(config());
        storage.lose_power_at_step(storage.crash_point_count() + step);
        if log.truncate_fully(Offset(9), wall_time(5)).is_ok() {
            break;
        }
        let killed = Arc::new(storage.kill());
        LogDirectory::open(Arc::clone(&killed), Path::new(PARENT)).unwrap();
        let (log, _) = try_open(&killed, &log_config, false, 0, false).unwrap();
        let (found, _) = reopen(&killed.crash(CrashMode::Nothing), &log_config, false, 0);
        assert_eq!(found.end_offset(), log.flushed_to(), "step {step}");
        restarted += usize::from(log.flushed_to() == Offset(9));
    }
    assert!(1 < restarted);
}

#[test]
fn deleted_records_are_synced_before_a_recovery_point_covers_them() {
    let (storage, mut log) = create(config());
    log.flush().unwrap();
    append_each(&mut log, &["a", "b", "c"]);
    let killed = storage.kill();
    let info = OpenInfo {
        partition: partition(),
        topic_id: None,
        clean: false,
        recovery_point: Offset(0),
        log_start: Offset(3),
        config: Arc::clone(log.config()),
        accept_damage: false,
        now: wall_time(0),
    };
    let opened = UnrecoveredLog::open(Arc::new(killed.clone()), DIR.into(), info).unwrap();
    assert_eq!(opened.recover().unwrap().0.recovery_point(), Offset(3));
    let (found, _) = reopen(&killed.crash(CrashMode::Nothing), log.config(), false, 3);
    assert_eq!(found.end_offset(), Offset(3));
}

#[test]
fn interrupted_truncation_leaves_no_gap() {
    let setup = || {
        let (storage, mut log) = create(small_segment_config());
        append_each(&mut log, &["a", "b", "c", "d", "e"]);
        log.flush().unwrap();
        (storage, log)
    };
    let log_config = Arc::new(small_segment_config());
    let truncate = |log: &mut Log| drop(log.truncate_to(Offset(1)));
    kill_at_every_step(setup, truncate, |found, step| {
        let (log, _) = try_open(found, &log_config, false, 0, false).unwrap();
        assert!(Offset(1) <= log.end_offset(), "step {step}");
    });
    let truncate_fully = |log: &mut Log| drop(log.truncate_fully(Offset(9), wall_time(5)));
    kill_at_every_step(setup, truncate_fully, |found, step| {
        let opened = try_open(found, &log_config, false, 0, false);
        assert!(opened.is_ok(), "step {step}: {opened:?}");
    });
}

#[test]
fn truncated_records_do_not_reappear_after_newer_ones() {
    let (storage, mut log) = create(config());
    append_each(&mut log, &["a", "b", "c", "d"]);
    log.flush().unwrap();
    log.truncate_to(Offset(1)).unwrap();
    log.append(&client_batch(&log, &["x"]), LeaderEpoch(2), wall_time(5)).unwrap();
    // In some of these crashes the new batch reaches the disk, but the file's new length does not.
    for seed in 0..200 {
        let found = storage.crash(CrashMode::Blocks { seed, size: 64 });
        let (mut log, _) = reopen(&found, log.config(), false, 0);
        let got = read_values(&mut log);
        assert!(got == ["a"] || got == ["a", "x"], "{got:?}");
    }
}

#[test]
fn clean_shutdown_syncs_the_active_segment_indexes() {
    let (storage, mut log) = create(config());
    append_aborted_transaction(&mut log);
    log.flush().unwrap();
    log.close().unwrap();
    let found = storage.crash(CrashMode::Nothing);
    let (mut log, _) = reopen(&found, log.config(), true, 2);
    assert_eq!(aborted_count(&mut log), 1);
    let found = log.offset_for_timestamp(Timestamp(6)).unwrap();
    assert_eq!(found.map(|found| found.offset), Some(Offset(1)));
}

#[test]
fn indexes_of_a_segment_ending_at_the_recovery_point_are_rebuilt() {
    let (storage, mut log) = create(config());
    append_aborted_transaction(&mut log);
    assert_eq!(log.flush().unwrap(), Offset(2));
    // The recovery point is already at the end of the segment when the roll writes the segment's indexes.
    log.roll(wall_time(5)).unwrap();
    append_each(&mut log, &["a"]);
    let (mut log, _) = reopen(&storage.crash(CrashMode::Names), log.config(), false, 2);
    assert_eq!(aborted_count(&mut log), 1);
}

#[test]
fn segment_surviving_interrupted_deletion_keeps_aborted_transactions() {
    let setup = || {
        let (storage, mut log) = create(small_segment_config());
        append_aborted_transaction(&mut log);
        append_each(&mut log, &["a", "b"]);
        log.flush().unwrap();
        log.delete_records(Offset(2), Offset(4)).unwrap();
        (storage, log)
    };
    let log_config = Arc::new(small_segment_config());
    let run_retention = |log: &mut Log| {
        let expiry = log.expire(wall_time(5), Offset(4));
        drop(expiry.map(|expiry| expiry.map(|expiry| log.delete_expired(expiry))));
    };
    kill_at_every_step(setup, run_retention, |found, step| {
        let (mut log, _) = try_open(found, &log_config, false, 4, false).unwrap();
        let first = log.log_start_offset();
        let expected = usize::from(first < Offset(2));
        assert_eq!(aborted_count(&mut log), expected, "step {step}, from {first}");
    });
}

#[test]
fn snapshot_below_the_log_start_is_ignored() {
    let (storage, mut log) = create(small_segment_config());
    let begin = BatchBuilder::new(Compression::None);
    let mut begin = begin.producer(ProducerId(9), ProducerEpoch(0), Sequence(0)).transactional();
    begin.push_pair(Timestamp(5), None, Some(b"open"));
    append_replicated(&mut log, begin);
    log.roll(wall_time(5)).unwrap();
    append_each(&mut log, &["a", "b"]);
    log.flush().unwrap();
    assert!(file_names(&storage).contains(&"00000000000000000001.snapshot".to_owned()));
    log.delete_records(Offset(2), Offset(3)).unwrap();
    drop(apply_retention(&mut log, 5, Offset(3)));
    // The segment after the snapshot at offset 1 has been deleted. Simulate a crash that loses the newer snapshots.
    let found = storage.crash(CrashMode::Everything);
    let name = |offset| Path::new(DIR).join(format!("{offset:020}.snapshot"));
    for offset in [2, 3] {
        let _ = found.remove_file(&name(offset));
    }
    let restored = name(1);
    let deleted = restored.with_extension("snapshot.deleted");
    if found.open(&deleted).is_ok() {
        found.rename(&deleted, &restored).unwrap();
    }
    let (mut log, _) = reopen(&found, log.config(), false, 3);
    assert_eq!(log.first_unstable_offset(Offset(3)), None);
}

#[test]
fn deleted_segments_restored_by_a_crash_cause_no_gap() {
    let (storage, mut log) = create(small_segment_config());
    append_each(&mut log, &["a", "b", "c", "d", "e", "f"]);
    log.flush().unwrap();
    let checkpoint = Checkpoint::LogStarts;
    let directory = LogDirectory::open(Arc::clone(&storage), Path::new(PARENT)).unwrap();
    log.delete_records(Offset(5), Offset(6)).unwrap();
    let expiry = log.expire(wall_time(5), Offset(6)).unwrap().unwrap();
    directory
        .write_checkpoint(checkpoint, &[(partition(), log.log_start_offset())].into())
        .unwrap();
    drop(log.delete_expired(expiry).unwrap());
    for seed in 0..50 {
        let found = Arc::new(storage.crash(CrashMode::Blocks { seed, size: 512 }));
        let directory = LogDirectory::open(Arc::clone(&found), Path::new(PARENT)).unwrap();
        let info = OpenInfo {
            partition: partition(),
            topic_id: None,
            clean: false,
            recovery_point: Offset(0),
            log_start: directory.read_checkpoint(checkpoint).unwrap()[&partition()],
            config: Arc::new(small_segment_config()),
            accept_damage: false,
            now: wall_time(0),
        };
        let opened = UnrecoveredLog::open(found, DIR.into(), info).unwrap();
        let (mut log, _) = opened.recover().unwrap();
        assert_eq!(read_values(&mut log), ["f"], "seed {seed}");
    }
}

#[test]
fn log_unused_before_shutdown_keeps_its_start_offset_after_a_crash() {
    let (storage, mut log) = create(small_segment_config());
    log.close().unwrap();
    drop(log);
    let (mut log, _) = reopen(&storage, &Arc::new(small_segment_config()), true, 0);
    append_each(&mut log, &["a", "b"]);
    let found = (0..50).map(|seed| storage.crash(CrashMode::Blocks { seed, size: 512 }));
    // The directory may be missing entirely.
    let with_dir: Vec<_> = found.filter(|found| found.list(Path::new(DIR)).is_ok()).collect();
    assert!(with_dir.len() > 10);
    for found in with_dir {
        let (log, _) = try_open(&found, log.config(), false, 0, true).unwrap();
        assert_eq!(log.log_start_offset(), Offset(0));
    }
}

#[test]
fn a_deleted_segment_never_reappears_without_its_transaction_index() {
    let log_config = Arc::new(LogConfig { retention_bytes: Some(0), ..config() });
    let setup = || {
        let (storage, mut log) = create(*log_config);
        append_aborted_transaction(&mut log);
        log.roll(wall_time(5)).unwrap();
        append_each(&mut log, &["a"]);
        log.flush().unwrap();
        (storage, log)
    };
    let cut_power = |storage: &SimStorage, context: &str| {
        for seed in 0..20 {
            let found = storage.crash(CrashMode::Blocks { seed, size: 512 });
            let (mut log, _) = reopen(&found, &log_config, false, 3);
            let expected = usize::from(log.log_start_offset() == Offset(0));
            assert_eq!(aborted_count(&mut log), expected, "{context}, seed {seed}");
        }
    };
    type Deletion = fn(&mut Log) -> bool;
    let deletions: [(&str, Deletion); 2] = [
        ("purge", |log| {
            log.purge_expired(wall_time(9), Offset(3), 1).is_ok_and(|it| it.len() == 1)
        }),
        ("truncation", |log| log.truncate_fully(Offset(3), wall_time(9)).is_ok()),
    ];
    for (name, delete) in deletions {
        let completed = (1..100).any(|step| {
            let (storage, mut log) = setup();
            storage.lose_power_at_step(storage.crash_point_count() + step);
            let completed = delete(&mut log);
            cut_power(&storage, &format!("{name}, step {step}"));
            // Only the process dies; the power fails during or after the next recovery.
            for recovery_step in 1..8 {
                let killed = storage.kill();
                killed.lose_power_at_step(killed.crash_point_count() + recovery_step);
                drop(try_open(&killed, &log_config, false, 3, false));
                cut_power(&killed, &format!("{name}, step {step}, recovery step {recovery_step}"));
            }
            completed
        });
        assert!(completed, "{name}");
    }
}
