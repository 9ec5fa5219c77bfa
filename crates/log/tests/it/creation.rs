//! Creating or opening a log destroys no data, and a late flush of a deleted log never writes to a recreated directory.
#![allow(clippy::unwrap_used, reason = "test code may panic")]

use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::{Fault, SimStorage};
use ottla_log::{
    OpenError, OpenInfo, PartitionLog, Shortage, Storage, StorageFile, UnrecoveredLog,
};
use ottla_types::{LeaderEpoch, Offset, TopicId, Uuid};

use crate::common::{DIR, Log, PARENT, client_batch, config, partition, read_values, wall_time};

fn create(storage: &Arc<SimStorage>, id: u8) -> Result<Log, OpenError> {
    let (storage, id) = (Arc::clone(storage), Some(TopicId(Uuid([id; 16]))));
    let config = Arc::new(config());
    PartitionLog::create(
        storage,
        Path::new(PARENT),
        partition(),
        id,
        Offset(0),
        config,
        wall_time(0),
    )
}

fn append(log: &mut Log, value: &str) {
    log.append(&client_batch(log, &[value]), LeaderEpoch(7), wall_time(1)).unwrap();
}

fn open(storage: &Arc<SimStorage>, log_start: u64) -> UnrecoveredLog<SimStorage> {
    let info = OpenInfo {
        partition: partition(),
        topic_id: None,
        clean: false,
        recovery_point: Offset(0),
        log_start: Offset(log_start),
        config: Arc::new(config()),
        accept_damage: false,
        now: wall_time(0),
    };
    UnrecoveredLog::open(Arc::clone(storage), DIR.into(), info).unwrap()
}

#[test]
fn creation_rejects_a_directory_with_records_or_another_topic_id() {
    let storage = Arc::new(SimStorage::new());
    let mut log = create(&storage, 1).unwrap();
    assert!(open(&storage, 0).is_blank().unwrap());
    assert!(matches!(create(&storage, 2), Err(OpenError::WrongTopic { .. })));
    append(&mut log, "kept");
    assert!(matches!(create(&storage, 1), Err(OpenError::Exists { .. })));
    storage.remove_file(&Path::new(DIR).join("partition.metadata")).unwrap();
    assert!(matches!(create(&storage, 2), Err(OpenError::Exists { .. })));
    assert!(!open(&storage, 0).is_blank().unwrap());
    assert_eq!(read_values(&mut open(&storage, 0).recover().unwrap().0), ["kept"]);
}

#[test]
fn file_in_place_of_the_log_directory_is_a_disk_error_and_not_a_taken_name() {
    for (file, is_taken) in [(DIR, true), (PARENT, false)] {
        let storage = Arc::new(SimStorage::new());
        storage.create_dir(Path::new(file).parent().unwrap()).unwrap();
        storage.create(Path::new(file)).unwrap();

        match create(&storage, 1).err().unwrap() {
            OpenError::Exists { path } => assert!(is_taken && path == Path::new(file)),
            OpenError::Disk { path, .. } => assert!(!is_taken && path == Path::new(file)),
            other => panic!("{other}"),
        }
    }
}

#[test]
fn creation_can_be_retried_after_disk_full_at_any_call() {
    for call in 1..12 {
        let storage = Arc::new(SimStorage::new());
        storage.inject(Fault::any().nth(call).disk_full().after_bytes(15));
        let is_created = create(&storage, 1).is_ok();
        storage.clear_faults();
        assert_eq!(storage.list(Path::new(DIR)).is_ok(), is_created, "call {call}");
        append(&mut create(&storage, 1).unwrap(), "first");
    }
}

#[test]
fn records_are_quarantined_if_checkpointed_start_is_beyond_log_end() {
    let storage = Arc::new(SimStorage::new());
    append(&mut create(&storage, 1).unwrap(), "kept");
    let (log, report) = open(&storage, 1000).recover().unwrap();
    assert_eq!(log.end_offset(), Offset(1000));
    let [quarantined] = &report.quarantined[..] else { panic!("{report:?}") };
    assert!(storage.read_small(quarantined).unwrap().unwrap().ends_with(b"kept\0"));
}

#[test]
fn log_start_derived_from_first_segment_is_not_checkpointed() {
    let storage = Arc::new(SimStorage::new());
    let mut log = create(&storage, 1).unwrap();
    append(&mut log, "tiered");
    log.roll(wall_time(1)).unwrap();
    append(&mut log, "local");
    log.close().unwrap();
    storage.remove_file(&Path::new(DIR).join("00000000000000000000.log")).unwrap();
    let (mut log, _) = open(&storage, 0).recover().unwrap();
    assert_eq!((log.log_start_offset(), log.requested_log_start_offset()), (Offset(1), Offset(0)));
    log.delete_records(Offset(2), Offset(2)).unwrap();
    assert_eq!(log.requested_log_start_offset(), Offset(2));
}

#[test]
fn a_late_flush_does_not_write_into_a_recreated_directory() {
    let storage = Arc::new(SimStorage::new());
    let mut log = create(&storage, 1).unwrap();
    append(&mut log, "deleted");
    let job = log.prepare_flush().unwrap();
    log.delete(Uuid::ONE).unwrap();
    let log = create(&storage, 2).unwrap();
    job.run().unwrap();
    assert_eq!(storage.read_small(&log.dir().join("leader-epoch-checkpoint")).unwrap(), None);
}

#[test]
fn torn_tail_too_large_to_quarantine_is_discarded_only_on_request() {
    let storage = Arc::new(SimStorage::new());
    let mut log = create(&storage, 1).unwrap();
    append(&mut log, "whole");
    log.flush().unwrap();
    let segment = storage.open(&Path::new(DIR).join("00000000000000000000.log")).unwrap();
    segment.write_at(&[&[9; 5000]], segment.len().unwrap()).unwrap();
    storage.set_capacity(Some(storage.used()));
    let error = open(&storage, 0).recover().unwrap_err();
    assert_eq!(Shortage::of(&error), Some(Shortage::Space));
    let (mut log, report) = open(&storage, 0).discarding_torn_tail().recover().unwrap();
    assert_eq!((read_values(&mut log), report.quarantined.len()), (vec!["whole".to_owned()], 0));
}
