//! Preallocated zeros are not part of the log, and are trimmed when a segment is rolled or closed.

use std::path::Path;
use std::sync::Arc;

use crate::common::{DIR, Log, at, client, config, create, names, reopen, values};
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{LogConfig, OpenError, Storage, StorageFile, verify};
use ottla_types::{LeaderEpoch, Offset};

const FIRST: &str = "00000000000000000000.log";

fn preallocated() -> (Arc<SimStorage>, Log) {
    create(LogConfig { segment_bytes: 1000, preallocate: true, ..config() })
}

fn fill(log: &mut Log, texts: &[&str]) {
    for text in texts {
        log.append(&client(log, &[text]), LeaderEpoch(1), at(5)).expect("appends");
    }
}

fn len(storage: &SimStorage) -> usize {
    let file = storage.open(&Path::new(DIR).join(FIRST)).expect("file exists");
    usize::try_from(file.len().expect("file length")).expect("fits in usize")
}

fn quarantined(storage: &SimStorage) -> bool {
    names(storage).iter().any(|name| name.ends_with(".quarantine"))
}

#[test]
fn the_file_is_as_long_as_a_segment_until_it_is_closed() {
    let (storage, mut log) = preallocated();
    fill(&mut log, &["a", "b"]);
    let size = log.size_bytes();
    assert_eq!(len(&storage), 1000);
    log.roll(at(6)).unwrap();
    assert_eq!(len(&storage), size);

    let (storage, mut log) = preallocated();
    fill(&mut log, &["a", "b"]);
    log.truncate_to(Offset(1)).unwrap();
    assert_eq!(len(&storage), size / 2);
    fill(&mut log, &["c"]);
    assert_eq!(len(&storage), 1000);
    log.close().unwrap();
    assert_eq!(len(&storage), size);
    let (mut log, _) = reopen(&storage, log.config(), true, 2);
    assert_eq!(values(&mut log), ["a", "c"]);
}

#[test]
fn a_sync_covers_no_new_length() {
    let (storage, mut log) = preallocated();
    fill(&mut log, &["a"]);
    log.flush().unwrap();
    let before = len(&storage);
    fill(&mut log, &["b", "c", "d"]);
    assert_eq!(len(&storage), before);
}

#[test]
fn what_a_crash_leaves_of_them_is_no_damage() {
    let (storage, mut log) = preallocated();
    fill(&mut log, &["a", "b"]);
    log.flush().unwrap();
    let found = storage.crash(CrashMode::Everything);
    let seen = verify(&found, Path::new(DIR), &mut |_| std::ops::ControlFlow::Continue(()));
    let seen = seen.unwrap();
    assert_eq!((seen.findings.len(), seen.reserved), (0, 1000 - log.size_bytes() as u64));
    let (mut again, report) = reopen(&found, log.config(), false, 2);
    assert_eq!(values(&mut again), ["a", "b"]);
    assert_eq!((report.truncated_bytes, quarantined(&found)), (0, false));
    assert_eq!(len(&found), log.size_bytes());
}

#[test]
fn a_roll_whose_cut_was_lost_is_no_damage() {
    let (storage, mut log) = preallocated();
    fill(&mut log, &["a"]);
    log.flush().unwrap();
    let room = len(&storage) - log.size_bytes();
    log.roll(at(6)).unwrap();
    fill(&mut log, &["b"]);
    let found = storage.crash(CrashMode::Everything);
    let file = found.open(&Path::new(DIR).join(FIRST)).unwrap();
    file.set_len(file.len().unwrap() + room as u64).unwrap();
    let (mut log, _) = reopen(&found, log.config(), false, 1);
    assert_eq!((values(&mut log), quarantined(&found)), (vec!["a".into(), "b".into()], false));
}

#[test]
fn zeros_where_records_were_synced_are_damage() {
    let (storage, mut log) = preallocated();
    fill(&mut log, &["a", "b"]);
    log.flush().unwrap();
    let found = storage.crash(CrashMode::Everything);
    let file = found.open(&Path::new(DIR).join(FIRST)).unwrap();
    let half = log.size_bytes() / 2;
    file.write_at(&[&vec![0; half]], half as u64).unwrap();
    let opened = crate::common::try_open(&found, log.config(), false, 2, false);
    assert!(matches!(opened, Err(OpenError::Corrupt { .. })), "{opened:?}");
}

#[test]
fn a_disk_without_room_for_them_takes_the_records() {
    let (_, log) = preallocated();
    let batch = client(&log, &["a"]).size();
    let (storage, mut log) = preallocated();
    storage.set_capacity(Some(batch * 3 / 2));
    fill(&mut log, &["a"]);
    assert_eq!((len(&storage), log.size_bytes()), (batch, batch));
    let refused = log.append(&client(&log, &["b"]), LeaderEpoch(1), at(5));
    assert!(refused.is_err());
    storage.set_capacity(None);
    fill(&mut log, &["b"]);
    assert_eq!((values(&mut log), len(&storage)), (vec!["a".into(), "b".into()], 1000));
}
