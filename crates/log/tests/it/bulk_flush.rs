//! One sync of the file system replaces the syncs of each log, at a clean shutdown and after a crash.

use std::path::Path;
use std::sync::Arc;

use ottla_log::LogDirectory;
use ottla_log::storage::{CrashMode, Fault, Operation, SimStorage};
use ottla_types::{LeaderEpoch, Offset};

use crate::common::{
    DIR, Log, client_batch, config, create, file_names, read_values, reopen, wall_time,
};

fn open_directory(storage: &Arc<SimStorage>) -> LogDirectory<SimStorage> {
    LogDirectory::open(Arc::clone(storage), Path::new(DIR).parent().expect("has a parent"))
        .expect("opens")
}

/// A log with one durable record in epoch 0, and an unsynced one in epoch 3.
fn unsynced_log() -> (Arc<SimStorage>, LogDirectory<SimStorage>, Log) {
    let (storage, mut log) = create(config());
    let directory = open_directory(&storage);
    log.append(&client_batch(&log, &["a"]), LeaderEpoch(0), wall_time(5)).expect("the disk works");
    log.flush().expect("the disk works");
    log.append(&client_batch(&log, &["b"]), LeaderEpoch(3), wall_time(6)).expect("the disk works");
    (storage, directory, log)
}

/// Closes the log as a broker does; returns whether the clean-shutdown marker may be written.
fn close_in_bulk(directory: &LogDirectory<SimStorage>, log: &mut Log) -> bool {
    if let Ok(Some(flush)) = log.prepare_bulk_close(directory) {
        let is_synced = directory.run_bulk_flush(&[&flush]).unwrap_or(false);
        let _ = log.complete_bulk_flush(flush, is_synced);
    }
    log.close().is_ok()
}

fn assert_complete_after_clean_start(storage: &SimStorage, log: &Log) {
    let (mut log, report) = reopen(&storage.crash(CrashMode::Nothing), log.config(), true, 2);
    assert_eq!(read_values(&mut log), ["a", "b"]);
    assert_eq!((log.latest_epoch(), report.rebuilt_segments), (Some(LeaderEpoch(3)), 0));
}

#[test]
fn bulk_close_needs_no_sync_of_the_log_itself() {
    let (storage, directory, mut log) = unsynced_log();
    let before = storage.syncs();
    assert!(close_in_bulk(&directory, &mut log));
    assert_eq!(storage.syncs() - before, 2, "before and after renaming the epoch checkpoint");
    assert_complete_after_clean_start(&storage, &log);
}

#[test]
fn close_after_a_failed_call_is_complete_or_fails() {
    let mut completed = 0;
    for nth in 1..30 {
        let (storage, directory, mut log) = unsynced_log();
        storage.inject(Fault::any().nth(nth));
        if close_in_bulk(&directory, &mut log) {
            completed += 1;
            storage.clear_faults();
            assert_complete_after_clean_start(&storage, &log);
        }
    }
    assert!(10 < completed && completed < 29, "{completed}");
}

#[test]
fn power_loss_at_any_step_keeps_the_durable_record_and_its_epoch() {
    for step in 1..15 {
        let (storage, directory, mut log) = unsynced_log();
        storage.lose_power_at_step(storage.crash_point_count() + step);
        close_in_bulk(&directory, &mut log);
        let flushed = log.flushed_to().0;
        let (mut log, _) = reopen(&storage.crash(CrashMode::Nothing), log.config(), false, flushed);
        assert!(flushed <= read_values(&mut log).len() as u64, "step {step}");
        assert_eq!(log.epoch_at(Offset(0)), Some(LeaderEpoch(0)));
    }
}

#[test]
fn file_system_is_not_trusted_again_after_an_error() {
    let (storage, directory, mut log) = unsynced_log();
    storage.inject(Fault::on(Operation::Sync));
    let flush = log.prepare_bulk_flush(&directory).unwrap();
    assert!(directory.run_bulk_flush(&[&flush]).is_err());
    assert_eq!(log.complete_bulk_flush(flush, false).unwrap(), Offset(1));
    assert!(file_names(&storage).iter().all(|name| !name.contains(".tmp")));
    assert!(log.prepare_bulk_flush(&directory).is_none());
    assert_eq!(log.flush().unwrap(), Offset(2));
}

#[test]
fn write_error_of_an_earlier_process_fails_the_log() {
    let (storage, _, mut log) = unsynced_log();
    storage.inject(Fault::on(Operation::Sync).path_ending(".log"));
    assert!(log.flush().is_err());
    let (mut log, _) = reopen(&storage, log.config(), false, 1);
    let directory = open_directory(&storage);
    let flush = log.prepare_bulk_flush(&directory).unwrap();
    assert!(directory.run_bulk_flush(&[&flush]).is_err());
    assert!(log.complete_bulk_flush(flush, false).is_err() && log.is_failed());
}

#[test]
fn records_appended_during_a_bulk_close_are_synced_by_the_close() {
    let (storage, directory, mut log) = unsynced_log();
    let flush = log.prepare_bulk_close(&directory).unwrap().unwrap();
    assert!(directory.run_bulk_flush(&[&flush]).unwrap());
    log.append(&client_batch(&log, &["c"]), LeaderEpoch(3), wall_time(7)).unwrap();
    assert_eq!(log.complete_bulk_flush(flush, true).unwrap(), Offset(2));
    log.close().unwrap();
    let (mut log, _) = reopen(&storage.crash(CrashMode::Nothing), log.config(), true, 3);
    assert_eq!(read_values(&mut log), ["a", "b", "c"]);
}

#[test]
fn recovered_log_with_unchanged_epochs_needs_one_sync() {
    let (storage, _directory, mut log) = unsynced_log();
    log.flush().unwrap();
    let (mut log, _) = reopen(&storage, log.config(), false, 0);
    let directory = open_directory(&storage);
    let (flush, before) = (log.prepare_bulk_flush(&directory).unwrap(), storage.syncs());
    assert!(directory.run_bulk_flush(&[&flush]).unwrap());
    assert_eq!(log.complete_bulk_flush(flush, true).unwrap(), Offset(2));
    assert_eq!(storage.syncs() - before, 1);
    assert!(log.prepare_flush().is_none());
}
