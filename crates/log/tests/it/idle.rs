//! An idle log has no open files, and a shutdown writes nothing for it.

use std::path::Path;
use std::sync::Arc;

use crate::common::{
    DIR, client_batch, config, create, read_offsets, read_values, reopen, try_create, wall_time,
};
use ottla_log::Storage as _;
use ottla_log::storage::CrashMode;
use ottla_types::{LeaderEpoch, Offset};

#[test]
fn files_stay_open_from_append_until_release() {
    let (storage, mut log) = create(config());
    assert!(!log.is_open());
    log.append(&client_batch(&log, &["a"]), LeaderEpoch(0), wall_time(5)).unwrap();
    assert!(log.is_open());
    // Unsynced records stay unsynced until the next flush.
    log.release_files().unwrap();
    assert!(!log.is_open() && log.flushed_to() == Offset(0));
    assert_eq!(read_values(&mut log), ["a"]);
    assert!(!log.is_open(), "a read leaves no file open");
    assert_eq!(log.flush().unwrap(), Offset(1));
    log.append(&client_batch(&log, &["b"]), LeaderEpoch(0), wall_time(6)).unwrap();
    log.flush().unwrap();
    log.release_files().unwrap();
    let (mut log, _) = reopen(&storage.crash(CrashMode::Nothing), log.config(), false, 0);
    assert!(!log.is_open());
    assert_eq!(read_offsets(&mut log), [0, 1]);
}

#[test]
fn close_syncs_only_if_the_log_changed() {
    let (storage, mut log) = create(config());
    let before = storage.syncs();
    log.start_epoch(LeaderEpoch(0));
    log.close().unwrap();
    assert_eq!(storage.syncs(), before, "closing an empty log syncs nothing");
    let crashed = Arc::new(storage.crash(CrashMode::Nothing));
    drop(log);

    // If the power fails after the shutdown, the unsynced directory may be lost; the next startup recreates it.
    let log_config = Arc::new(config());
    assert!(crashed.list(Path::new(DIR)).is_err());
    let mut log = try_create(&crashed, &log_config).unwrap();
    log.append(&client_batch(&log, &["a"]), LeaderEpoch(1), wall_time(5)).unwrap();
    log.close().unwrap();
    let (mut log, _) = reopen(&crashed, &log_config, true, 1);
    let before = crashed.syncs();
    // Every startup begins a new epoch; without records this causes no write.
    log.start_epoch(LeaderEpoch(2));
    assert_eq!(read_values(&mut log), ["a"]);
    log.close().unwrap();
    assert_eq!(crashed.syncs(), before, "nothing was appended since the clean start");
    log.append(&client_batch(&log, &["b"]), LeaderEpoch(2), wall_time(6)).unwrap();
    log.close().unwrap();
    assert!(crashed.syncs() > before);
    let (mut log, _) = reopen(&crashed.crash(CrashMode::Nothing), &log_config, true, 2);
    assert_eq!(read_values(&mut log), ["a", "b"]);
    assert_eq!(log.epoch_at(Offset(1)), Some(LeaderEpoch(2)));
}
