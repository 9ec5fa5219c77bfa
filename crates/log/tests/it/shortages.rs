//! The disk fills up or file descriptors run out at any call: the log loses nothing and works afterwards.
#![allow(clippy::unwrap_used, reason = "test code may panic")]

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::storage::{CrashMode, Fault, Operation, SimStorage};
use ottla_log::{LogConfig, Shortage, Storage};
use ottla_types::{LeaderEpoch, Offset};

use crate::common::{DIR, Log, client_batch, config, create, read_values, reopen, wall_time};

fn append(log: &mut Log, value: &str, epoch: u32) {
    log.append(&client_batch(log, &[value]), LeaderEpoch(epoch), wall_time(1)).unwrap();
}

/// Runs a step, and retries it once if it fails with a resource shortage. Returns whether it was retried.
fn retry_on_shortage<T, E: Error + 'static>(
    log: &mut Log,
    step: impl Fn(&mut Log) -> Result<T, E>,
) -> bool {
    let Err(error) = step(log) else { return false };
    assert!(Shortage::of(&error).is_some() && !log.is_failed(), "{error:?}");
    step(log).unwrap();
    true
}

#[test]
fn append_flush_and_close_can_be_retried_after_any_shortage() {
    let faults = [Operation::Write, Operation::Create, Operation::Rename]
        .map(|it| Fault::on(it).disk_full());
    for fault in faults.into_iter().chain([Fault::any().out_of_descriptors()]) {
        let mut retries = 0;
        for call in 1..80 {
            let (storage, mut log) = create(LogConfig { segment_bytes: 160, ..config() });
            storage.inject(fault.clone().nth(call).after_bytes(20));
            let all = ["a", "b", "c", "d", "e"];
            for (epoch, value) in (0..).zip(all) {
                let append = |log: &mut Log| {
                    log.append(&client_batch(log, &[value]), LeaderEpoch(epoch), wall_time(1))
                };
                retries += u32::from(retry_on_shortage(&mut log, append));
                retries += u32::from(retry_on_shortage(&mut log, Log::flush));
                retries += u32::from(retry_on_shortage(&mut log, Log::release_files));
            }
            retries += u32::from(retry_on_shortage(&mut log, Log::close));
            let (mut recovered, _) =
                reopen(&storage.crash(CrashMode::Nothing), log.config(), true, 5);
            assert_eq!(read_values(&mut recovered), all, "{fault:?}, call {call}");
            assert_eq!(
                recovered.epoch_at(Offset(4)),
                Some(LeaderEpoch(4)),
                "{fault:?}, call {call}"
            );
        }
        assert!(
            0 < retries || format!("{fault:?}").contains("Rename"),
            "{fault:?} was never triggered"
        );
    }
}

#[test]
fn records_become_durable_without_space_for_the_leader_epochs() {
    let (storage, mut log) = create(config());
    append(&mut log, "a", 1);
    log.flush().unwrap();
    append(&mut log, "b", 2);
    storage.inject(Fault::on(Operation::Write).persistent().disk_full());
    assert_eq!((log.flush().unwrap(), log.recovery_point()), (Offset(2), Offset(1)));
    let (recovered, _) = reopen(&storage.crash(CrashMode::Nothing), log.config(), false, 1);
    assert_eq!(recovered.epoch_at(Offset(1)), Some(LeaderEpoch(2)));
    storage.clear_faults();
    log.flush().unwrap();
    assert_eq!(log.recovery_point(), Offset(2));
}

#[test]
fn a_failed_sync_is_never_a_shortage() {
    let (storage, mut log) = create(config());
    append(&mut log, "a", 1);
    storage.inject(Fault::on(Operation::Sync).disk_full());
    assert_eq!(Shortage::of(&log.flush().unwrap_err()), None);
    assert!(log.is_failed());
}

fn log_with_expired_segments() -> (Arc<SimStorage>, Log) {
    let retention = Some(Duration::from_millis(10));
    let (storage, mut log) = create(LogConfig { segment_bytes: 100, retention, ..config() });
    ["a", "b", "c"].iter().for_each(|value| append(&mut log, value, 1));
    log.flush().unwrap();
    (storage, log)
}

#[test]
fn purging_expired_segments_needs_no_disk_space() {
    let (storage, mut log) = log_with_expired_segments();
    storage.set_block_size(4096);
    storage.set_capacity(Some(1));
    assert_eq!(log.purge_expired(wall_time(100), Offset(3), 10).unwrap().len(), 3);
    assert_eq!((log.log_start_offset(), log.size_bytes()), (Offset(3), 0));
    let logs =
        storage.list(Path::new(DIR)).unwrap().into_iter().filter(|it| it.name.ends_with(".log"));
    assert_eq!(logs.map(|entry| entry.name).collect::<Vec<_>>(), ["00000000000000000003.log"]);
}

#[test]
fn a_power_cut_during_a_purge_leaves_a_suffix_of_the_log() {
    for step in 1..40 {
        let (storage, mut log) = log_with_expired_segments();
        storage.lose_power_at_step(storage.crash_point_count() + step);
        drop(log.purge_expired(wall_time(100), Offset(3), 10));
        for seed in 0..20 {
            let after = storage.crash(CrashMode::Blocks { seed, size: 512 });
            let (mut recovered, _) = reopen(&after, log.config(), false, 3);
            let remaining = read_values(&mut recovered);
            assert_eq!(
                remaining,
                ["a", "b", "c"][3 - remaining.len()..],
                "step {step}, seed {seed}"
            );
            assert_eq!(recovered.end_offset(), Offset(3), "step {step}, seed {seed}");
        }
    }
}

#[test]
fn a_purge_frees_the_active_segment_once_all_its_records_are_deleted() {
    let (_, mut log) = create(config());
    ["a", "b"].iter().for_each(|value| append(&mut log, value, 1));
    log.delete_records(Offset(1), Offset(2)).unwrap();
    assert_eq!(log.purge_expired(wall_time(1), Offset(2), 10).unwrap(), []);
    log.delete_records(Offset(2), Offset(2)).unwrap();
    assert_eq!(log.purge_expired(wall_time(1), Offset(2), 10).unwrap().len(), 1);
    assert_eq!((log.end_offset(), log.size_bytes()), (Offset(2), 0));
    assert_eq!(log.purge_expired(wall_time(1), Offset(2), 10).unwrap(), []);
}
