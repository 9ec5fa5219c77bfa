//! Preallocated zeros are not part of the log, and are trimmed when a segment is rolled or closed.

use std::path::Path;
use std::sync::Arc;

use crate::common::{
    DIR, Log, client_batch, config, create, file_names, read_values, reopen, wall_time,
};
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{LogConfig, OpenError, Storage, StorageFile, verify};
use ottla_types::{LeaderEpoch, Offset};

const FIRST_SEGMENT: &str = "00000000000000000000.log";

fn preallocated_log() -> (Arc<SimStorage>, Log) {
    create(LogConfig { segment_bytes: 1000, preallocate: true, ..config() })
}

fn append_each(log: &mut Log, record_values: &[&str]) {
    for text in record_values {
        log.append(&client_batch(log, &[text]), LeaderEpoch(1), wall_time(5)).expect("appends");
    }
}

fn file_len(storage: &SimStorage) -> usize {
    let file = storage.open(&Path::new(DIR).join(FIRST_SEGMENT)).expect("file exists");
    usize::try_from(file.len().expect("file length")).expect("fits in usize")
}

fn has_quarantine_file(storage: &SimStorage) -> bool {
    file_names(storage).iter().any(|name| name.ends_with(".quarantine"))
}

#[test]
fn file_stays_at_segment_bytes_until_roll_or_close() {
    let (storage, mut log) = preallocated_log();
    append_each(&mut log, &["a", "b"]);
    let size = log.size_bytes();
    assert_eq!(file_len(&storage), 1000);
    log.roll(wall_time(6)).unwrap();
    assert_eq!(file_len(&storage), size);

    let (storage, mut log) = preallocated_log();
    append_each(&mut log, &["a", "b"]);
    log.truncate_to(Offset(1)).unwrap();
    assert_eq!(file_len(&storage), size / 2);
    append_each(&mut log, &["c"]);
    assert_eq!(file_len(&storage), 1000);
    log.close().unwrap();
    assert_eq!(file_len(&storage), size);
    let (mut log, _) = reopen(&storage, log.config(), true, 2);
    assert_eq!(read_values(&mut log), ["a", "c"]);
}

#[test]
fn appends_do_not_change_the_file_length() {
    let (storage, mut log) = preallocated_log();
    append_each(&mut log, &["a"]);
    log.flush().unwrap();
    let before = file_len(&storage);
    append_each(&mut log, &["b", "c", "d"]);
    assert_eq!(file_len(&storage), before);
}

#[test]
fn preallocated_zeros_after_a_crash_are_not_corruption() {
    let (storage, mut log) = preallocated_log();
    append_each(&mut log, &["a", "b"]);
    log.flush().unwrap();
    let found = storage.crash(CrashMode::Everything);
    let verified = verify(&found, Path::new(DIR), &mut |_| std::ops::ControlFlow::Continue(()));
    let verified = verified.unwrap();
    assert_eq!((verified.findings.len(), verified.reserved), (0, 1000 - log.size_bytes() as u64));
    let (mut reopened, report) = reopen(&found, log.config(), false, 2);
    assert_eq!(read_values(&mut reopened), ["a", "b"]);
    assert_eq!((report.truncated_bytes, has_quarantine_file(&found)), (0, false));
    assert_eq!(file_len(&found), log.size_bytes());
}

#[test]
fn untrimmed_rolled_segment_is_not_corruption() {
    let (storage, mut log) = preallocated_log();
    append_each(&mut log, &["a"]);
    log.flush().unwrap();
    let preallocated_len = file_len(&storage) - log.size_bytes();
    log.roll(wall_time(6)).unwrap();
    append_each(&mut log, &["b"]);
    let found = storage.crash(CrashMode::Everything);
    let file = found.open(&Path::new(DIR).join(FIRST_SEGMENT)).unwrap();
    file.set_len(file.len().unwrap() + preallocated_len as u64).unwrap();
    let (mut log, _) = reopen(&found, log.config(), false, 1);
    assert_eq!(
        (read_values(&mut log), has_quarantine_file(&found)),
        (vec!["a".into(), "b".into()], false)
    );
}

#[test]
fn zeros_in_place_of_synced_records_are_corruption() {
    let (storage, mut log) = preallocated_log();
    append_each(&mut log, &["a", "b"]);
    log.flush().unwrap();
    let found = storage.crash(CrashMode::Everything);
    let file = found.open(&Path::new(DIR).join(FIRST_SEGMENT)).unwrap();
    let half = log.size_bytes() / 2;
    file.write_at(&[&vec![0; half]], half as u64).unwrap();
    let opened = crate::common::try_open(&found, log.config(), false, 2, false);
    assert!(matches!(opened, Err(OpenError::Corrupt { .. })), "{opened:?}");
}

#[test]
fn append_succeeds_without_space_to_preallocate() {
    let (_, log) = preallocated_log();
    let batch = client_batch(&log, &["a"]).size();
    let (storage, mut log) = preallocated_log();
    storage.set_capacity(Some(batch * 3 / 2));
    append_each(&mut log, &["a"]);
    assert_eq!((file_len(&storage), log.size_bytes()), (batch, batch));
    let result = log.append(&client_batch(&log, &["b"]), LeaderEpoch(1), wall_time(5));
    assert!(result.is_err());
    storage.set_capacity(None);
    append_each(&mut log, &["b"]);
    assert_eq!((read_values(&mut log), file_len(&storage)), (vec!["a".into(), "b".into()], 1000));
}
