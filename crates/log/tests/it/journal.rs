//! The journal shared by the partitions of a log directory: after a crash, its records must be restored to their own
//! segments and nowhere else. The tests in `crash` cut the power at every step.
#![allow(clippy::unwrap_used, reason = "test code may panic")]

mod loans;
mod moved_partitions;
mod prefix_sync;
mod replay;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{PARENT, client_batch, config, read_values, wall_time};
use ottla_log::storage::{CrashMode, Fault, Operation, SimStorage};
use ottla_log::{
    Checkpoint, Commit, DirectoryError, Journal, LogConfig, LogDirectory, MetaProperties, OpenInfo,
    PartitionLog, Storage, StorageFile, SyncPlan, UnrecoveredLog,
};
use ottla_types::{DirectoryId, LeaderEpoch, NodeId, Offset, TopicId, TopicPartition, Uuid};

type Log = PartitionLog<SimStorage>;

const TOPIC: TopicId = TopicId(Uuid([3; 16]));

/// A formatted directory on a simulated disk.
struct TestDisk {
    storage: Arc<SimStorage>,
    directory: LogDirectory<SimStorage>,
    journal: Arc<Journal<SimStorage>>,
}

impl TestDisk {
    fn new() -> Self {
        Self::with_id([7; 16])
    }

    fn with_id(id: [u8; 16]) -> Self {
        let storage = Arc::new(SimStorage::new());
        let mut directory = open(&storage).unwrap();
        let meta = MetaProperties {
            cluster_id: "4L6g3nShT-eMCtK--X86sw".to_owned(),
            node_id: NodeId(1),
            directory_id: Some(DirectoryId(Uuid(id))),
            other: Default::default(),
        };
        directory.write_meta(meta).unwrap();
        let journal = Arc::new(directory.journal(64 << 10));
        Self { storage, directory, journal }
    }

    /// Creates a partition whose directory is durable.
    fn create(&self, name: &str) -> Log {
        let (storage, parent) = (Arc::clone(&self.storage), Path::new(PARENT));
        let (partition, config) = (TopicPartition::parse(name).unwrap(), Arc::new(config()));
        let created = PartitionLog::create(
            storage,
            parent,
            partition,
            Some(TOPIC),
            Offset(0),
            config,
            wall_time(1),
        );
        let mut log = created.unwrap();
        append(&mut log, "first");
        log.flush().unwrap();
        log
    }

    /// Makes these logs durable through the journal alone.
    fn commit(&self, logs: &mut [&mut Log]) {
        let appends: Vec<_> = logs
            .iter_mut()
            .map(|log| match log.prepare_journal_append(&self.journal, 1 << 20) {
                SyncPlan::Share(pending) => pending,
                other => panic!("{other:?}"),
            })
            .collect();
        let committed = self.journal.commit(&appends).unwrap();
        assert!(matches!(committed, Commit::Done { .. }), "{committed:?}");
        for (log, pending) in logs.iter_mut().zip(&appends) {
            assert_eq!(log.complete_journal_append(pending).unwrap(), log.end_offset());
        }
    }

    /// The disk after a power cut that loses all unsynced data.
    fn crash(&self) -> Arc<SimStorage> {
        Arc::new(self.storage.crash(CrashMode::Nothing))
    }

    fn journal_files(storage: &SimStorage) -> Vec<PathBuf> {
        let entries = storage.list(&Path::new(PARENT).join("ottla-journal"));
        entries.unwrap_or_default().into_iter().map(|entry| entry.path).collect()
    }
}

fn open(storage: &Arc<SimStorage>) -> Result<LogDirectory<SimStorage>, DirectoryError> {
    LogDirectory::open(Arc::clone(storage), Path::new(PARENT))
}

fn append(log: &mut Log, value: &str) {
    log.append(&client_batch(log, &[value]), LeaderEpoch(0), wall_time(1)).unwrap();
}

fn flush(logs: &mut [Log]) {
    for log in logs {
        assert_eq!(log.flush().unwrap(), log.end_offset());
    }
}

/// The first frame of a journal, containing one batch of one partition.
pub(crate) fn first_frame() -> Vec<u8> {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    disk.commit(&mut [&mut log]);
    let path = TestDisk::journal_files(&disk.storage).remove(0);
    let mut bytes = disk.storage.read_small(&path).unwrap().unwrap();
    let len = bytes.get(12..16).and_then(|len| len.try_into().ok());
    let len = len.map(u32::from_be_bytes).unwrap();
    bytes.truncate(48 + usize::try_from(len).unwrap());
    bytes
}

/// Recovers a partition and returns its record values. The log directory must have been opened first.
fn recovered_values(storage: &Arc<SimStorage>, name: &str) -> Vec<String> {
    read_values(&mut recover(storage, name, Offset(0)))
}

fn recover(storage: &Arc<SimStorage>, name: &str, recovery_point: Offset) -> Log {
    let info = OpenInfo {
        partition: TopicPartition::parse(name).unwrap(),
        topic_id: Some(TOPIC),
        clean: false,
        recovery_point,
        log_start: Offset(0),
        config: Arc::new(config()),
        accept_damage: false,
        now: wall_time(2),
    };
    let opened = UnrecoveredLog::open(Arc::clone(storage), Path::new(PARENT).join(name), info);
    opened.unwrap().recover().unwrap().0
}

#[test]
fn recovery_removes_a_snapshot_that_was_not_written_completely() {
    for (name, content) in
        [("00000000000000000001.snapshot", ""), ("00000000000000000000.snapshot", "x")]
    {
        let disk = TestDisk::new();
        let path = disk.create("t-0").dir().join(name);
        disk.storage.create(&path).unwrap().write_at(&[content.as_bytes()], 0).unwrap();
        assert_eq!(recovered_values(&disk.storage, "t-0"), ["first"]);
        assert_eq!(disk.storage.read_small(&path).unwrap(), None, "{name}");
    }
}

#[test]
fn recovery_removes_an_incomplete_snapshot_that_it_does_not_need() {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    append(&mut log, "second");

    let path = log.dir().join("00000000000000000001.snapshot");
    disk.storage.create(&path).unwrap().write_at(&[&[0; 10]], 0).unwrap();
    drop(log);

    recover(&disk.storage, "t-0", Offset::ZERO);
    assert_eq!(disk.storage.read_small(&path).unwrap(), None);
}

/// A log whose record at offset 2 starts leader epoch 5, and is durable through the journal alone.
fn log_with_a_new_epoch(disk: &TestDisk) -> Log {
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    disk.commit(&mut [&mut log]);
    log.append(&client_batch(&log, &["third"]), LeaderEpoch(5), wall_time(1)).unwrap();
    let before = disk.storage.crash_point_count();
    disk.commit(&mut [&mut log]);
    assert_eq!(disk.storage.crash_point_count() - before, 2, "one write and one sync");
    log
}

#[test]
fn new_leader_epoch_needs_no_sync_of_its_own_and_survives_a_crash() {
    let disk = TestDisk::new();
    let log = log_with_a_new_epoch(&disk);
    let after = disk.crash();
    open(&after).unwrap();
    let (dir, point) = (log.dir(), Some(log.recovery_point()));
    let report =
        ottla_log::verify_unflushed(&*after, dir, point, &mut |_| ControlFlow::Continue(()))
            .unwrap();
    assert_eq!(report.findings, []);
    let recovered = recover(&after, "t-0", log.recovery_point());
    let epochs = [1, 2].map(|offset| recovered.epoch_at(Offset(offset)));
    assert_eq!(epochs, [Some(LeaderEpoch(0)), Some(LeaderEpoch(5))]);
}

#[test]
fn unflushed_leader_epoch_is_checkpointed_before_its_records_expire() {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    log.set_config(Arc::new(LogConfig { retention: Some(std::time::Duration::ZERO), ..config() }));
    log.append(&client_batch(&log, &["second"]), LeaderEpoch(5), wall_time(1)).unwrap();
    drop(log.expire(wall_time(1 << 50), log.end_offset()).unwrap().unwrap());
    let stored = disk.crash().read_small(&log.dir().join("leader-epoch-checkpoint"));
    assert_eq!(stored.unwrap().unwrap(), b"0\n2\n0 0\n5 1\n");
}

#[test]
fn leader_epoch_is_checkpointed_once_recovery_cannot_read_it() {
    let roll = |log: &mut Log| log.roll(wall_time(2)).unwrap();
    let close = |log: &mut Log| log.close().unwrap();
    let expire = |log: &mut Log| drop(log.expire(wall_time(1 << 50), Offset(3)).unwrap().unwrap());
    let purge = |log: &mut Log| drop(log.purge_expired(wall_time(1 << 50), Offset(3), 9).unwrap());
    let changes = [roll, close, expire, purge];
    for (change, last_entry) in changes.into_iter().zip(["5 2", "5 2", "5 2", "5 3"]) {
        let disk = TestDisk::new();
        let mut log = log_with_a_new_epoch(&disk);
        let retention = Some(std::time::Duration::ZERO);
        log.set_config(Arc::new(LogConfig { retention, ..config() }));
        change(&mut log);
        let stored = disk.crash().read_small(&log.dir().join("leader-epoch-checkpoint"));
        let stored = String::from_utf8(stored.unwrap().unwrap()).unwrap();
        assert_eq!(stored.lines().last(), Some(last_entry));
    }
}

#[test]
fn one_sync_makes_many_partitions_durable() {
    let disk = TestDisk::new();
    let mut logs: Vec<_> = (0..5).map(|index| disk.create(&format!("t-{index}"))).collect();
    // The first commit creates the journal's first file.
    logs.iter_mut().for_each(|log| append(log, "second"));
    disk.commit(&mut logs.iter_mut().collect::<Vec<_>>());
    logs.iter_mut().for_each(|log| append(log, "third"));
    let before = disk.storage.crash_point_count();
    disk.commit(&mut logs.iter_mut().collect::<Vec<_>>());
    assert_eq!(disk.storage.crash_point_count() - before, 2, "one write and one sync");
    let after = disk.crash();
    let summary = open(&after).unwrap().replay_summary().unwrap();
    assert_eq!(summary.segments, 5);
    for index in 0..5 {
        assert_eq!(recovered_values(&after, &format!("t-{index}")), ["first", "second", "third"]);
    }
    assert!(TestDisk::journal_files(&after).is_empty());
}

#[test]
fn clean_shutdown_leaves_only_kafka_compatible_files() {
    let disk = TestDisk::new();
    let read_checkpoint = |storage: &SimStorage| {
        let path = Path::new(PARENT).join("recovery-point-offset-checkpoint");
        String::from_utf8(storage.read_small(&path).unwrap().unwrap()).unwrap()
    };
    let mut logs = [disk.create("t-0"), disk.create("t-1")];
    let points = [(TopicPartition::parse("t-0").unwrap(), Offset(1))].into();
    disk.directory.write_checkpoint(Checkpoint::RecoveryPoints, &points).unwrap();
    assert_eq!(read_checkpoint(&disk.storage), "0\n1\nt 0 1\n");
    logs.iter_mut().for_each(|log| append(log, "second"));
    disk.commit(&mut logs.iter_mut().collect::<Vec<_>>());
    // Using the journal raises the checkpoint to version 1, so that earlier Ottla releases reject it; Kafka rejects the
    // journal directory. Rewriting the checkpoint keeps version 1.
    assert_eq!(read_checkpoint(&disk.crash()), "1\n1\nt 0 1\n");
    disk.directory.write_checkpoint(Checkpoint::RecoveryPoints, &points).unwrap();
    assert_eq!(read_checkpoint(&disk.storage), "1\n1\nt 0 1\n");
    assert_eq!(disk.directory.read_checkpoint(Checkpoint::RecoveryPoints).unwrap(), points);
    logs.iter_mut().for_each(|log| log.close().unwrap());
    disk.journal.close().unwrap();
    let after = disk.crash();
    assert_eq!(read_checkpoint(&after), "0\n1\nt 0 1\n");
    assert!(TestDisk::journal_files(&after).is_empty());
    assert_eq!(recovered_values(&after, "t-1"), ["first", "second"]);
}

#[test]
fn deleted_records_are_not_replayed_into_a_recreated_partition() {
    let disk = TestDisk::new();
    let (mut log, mut other) = (disk.create("t-0"), disk.create("t-1"));
    for log in [&mut log, &mut other] {
        append(log, "second");
        append(log, "third");
    }
    disk.commit(&mut [&mut log, &mut other]);
    log.delete(Uuid::ONE).unwrap();
    let mut log = disk.create("t-0");
    append(&mut log, "another");
    log.flush().unwrap();
    let after = disk.crash();
    open(&after).unwrap();
    assert_eq!(recovered_values(&after, "t-0"), ["first", "another"]);
    assert_eq!(recovered_values(&after, "t-1"), ["first", "second", "third"]);
}

#[test]
fn full_journal_files_are_reused() {
    let disk = TestDisk::new();
    let mut logs = [disk.create("t-0"), disk.create("t-1")];
    let (mut releases, mut full) = (0, 0);
    for round in 0..400 {
        logs.iter_mut().for_each(|log| append(log, &format!("{round} {}", "x".repeat(3000))));
        let appends: Vec<_> = logs
            .iter_mut()
            .filter_map(|log| match log.prepare_journal_append(&disk.journal, 1 << 20) {
                SyncPlan::Share(pending) => Some(pending),
                _ => None,
            })
            .collect();
        match disk.journal.commit(&appends).unwrap() {
            Commit::Full => {
                full += 1;
                flush(&mut logs);
            }
            Commit::Done { .. } => {
                for (log, pending) in logs.iter_mut().zip(&appends) {
                    let _ = log.complete_journal_append(pending).unwrap();
                }
            }
        }
        if round % 40 == 39 {
            while let Some(file) = disk.journal.oldest_full() {
                flush(&mut logs);
                disk.journal.release(file).unwrap();
                releases += 1;
            }
        }
        assert!(TestDisk::journal_files(&disk.storage).len() <= 2);
    }
    assert!(releases > 4 && full > 0, "{releases} releases, full {full} times");
    let after = disk.crash();
    open(&after).unwrap();
    assert_eq!(recovered_values(&after, "t-0").len(), 401);
}

#[test]
fn file_of_many_segments_grows_beyond_64_mib() {
    // Five commits have 67 MiB, and the limit is 70 MiB.
    assert_file_is_full_at_commit(Some(2 << 30), 6);
}

#[test]
fn file_does_not_grow_beyond_64_mib_without_known_free_space() {
    assert_file_is_full_at_commit(None, 5);
}

fn assert_file_is_full_at_commit(capacity: Option<usize>, last: usize) {
    let mut disk = TestDisk::new();
    disk.storage.set_capacity(capacity);
    disk.journal = Arc::new(disk.directory.journal(512 << 20));
    let mut logs: Vec<_> = (0..35).map(|index| disk.create(&format!("t-{index}"))).collect();
    let value = "x".repeat(400_000);

    for commit in 1..=last {
        logs.iter_mut().for_each(|log| append(log, &value));
        disk.commit(&mut logs.iter_mut().collect::<Vec<_>>());
        assert_eq!(disk.journal.oldest_full().is_some(), commit == last, "commit {commit}");
    }

    let after = disk.crash();
    assert_eq!(open(&after).unwrap().replay_summary().unwrap().segments, 35);
    assert_eq!(recovered_values(&after, "t-34").len(), last + 1);
}

#[test]
fn file_of_one_segment_exceeds_16_mib_only_while_the_other_is_not_free() {
    let mut disk = TestDisk::new();
    disk.journal = Arc::new(disk.directory.journal(512 << 20));
    let mut log = disk.create("t-0");
    let value = "x".repeat(1_000_000);

    let mut commit = || {
        append(&mut log, &value);
        disk.commit(&mut [&mut log]);
        disk.journal.oldest_full()
    };

    assert_eq!((1..=20).find(|_| commit().is_some()), Some(17));
    let first = disk.journal.oldest_full();

    // `commit` fails if the journal is full.
    assert!((0..20).all(|_| commit() == first));
    assert!(!disk.journal.is_running_out_of_space());

    log.flush().unwrap();
    disk.journal.release(first.unwrap()).unwrap();
    append(&mut log, "last");
    disk.commit(&mut [&mut log]);
    assert!(disk.journal.oldest_full() > first);

    let after = disk.crash();
    open(&after).unwrap();
    assert_eq!(recovered_values(&after, "t-0").len(), 1 + 17 + 20 + 1);
}

#[test]
fn rolled_segments_do_not_enlarge_a_file() {
    let mut disk = TestDisk::new();
    disk.journal = Arc::new(disk.directory.journal(512 << 20));
    let mut log = disk.create("t-0");
    let value = "x".repeat(1_000_000);

    let first_full = (1..=20).find(|_| {
        log.roll(wall_time(1)).unwrap();
        append(&mut log, "first");
        log.flush().unwrap();

        append(&mut log, &value);
        disk.commit(&mut [&mut log]);
        disk.journal.oldest_full().is_some()
    });
    assert_eq!(first_full, Some(17));
}

#[test]
fn a_suspended_journal_frees_its_files_once_their_segments_are_synced() {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    disk.commit(&mut [&mut log]);
    assert!(disk.journal.suspend().unwrap());
    assert_eq!(TestDisk::journal_files(&disk.storage).len(), 1);
    assert_eq!(disk.journal.commit([]).unwrap(), Commit::Full);
    log.flush().unwrap();
    disk.journal.release(disk.journal.oldest_full().unwrap()).unwrap();
    assert!(!disk.journal.suspend().unwrap());
    assert_eq!(TestDisk::journal_files(&disk.storage).len(), 0);

    disk.journal.resume();
    append(&mut log, "third");
    disk.commit(&mut [&mut log]);
    let after = disk.crash();
    open(&after).unwrap();
    assert_eq!(recovered_values(&after, "t-0"), ["first", "second", "third"]);
}

/// A disk with records that are only in the journal, in two frames.
fn crashed_disk_with_two_frames() -> (Arc<SimStorage>, PathBuf) {
    let disk = TestDisk::new();
    let mut logs = [disk.create("t-0"), disk.create("t-1")];
    for value in ["second", "third"] {
        logs.iter_mut().for_each(|log| append(log, value));
        disk.commit(&mut logs.iter_mut().collect::<Vec<_>>());
    }
    let after = disk.crash();
    let file = TestDisk::journal_files(&after).pop().unwrap();
    (after, file)
}

fn overwrite(storage: &SimStorage, path: &Path, at: u64, bytes: &[u8]) {
    let file = storage.open(path).unwrap();
    file.write_at(&[bytes], at).unwrap();
    file.sync().unwrap();
}

#[test]
fn corrupt_journal_is_rejected_but_torn_last_frame_is_accepted() {
    let (storage, file) = crashed_disk_with_two_frames();
    overwrite(&storage, &file, 70, &[0xff]);
    let error = open(&storage).unwrap_err().to_string();
    assert!(error.contains("corrupt at byte 0"), "{error}");
    // The operator removes the file, as the error message advises.
    storage.remove_file(&file).unwrap();
    open(&storage).unwrap();
    assert_eq!(recovered_values(&storage, "t-0"), ["first"]);

    let (storage, file) = crashed_disk_with_two_frames();
    overwrite(&storage, &file, 4096 + 70, &[0xff]);
    open(&storage).unwrap();
    assert_eq!(recovered_values(&storage, "t-0"), ["first", "second"]);
}

#[test]
fn journal_of_another_directory_or_newer_release_is_rejected() {
    let (storage, file) = crashed_disk_with_two_frames();
    let meta = Path::new(PARENT).join("meta.properties");
    let text = String::from_utf8(storage.read_small(&meta).unwrap().unwrap()).unwrap();
    let directory_id = Uuid([7; 16]).to_string();
    let with_other_id = text.replace(&directory_id, &Uuid([8; 16]).to_string());
    storage.replace_small(&meta, with_other_id.as_bytes()).unwrap();
    let error = open(&storage).unwrap_err().to_string();
    assert!(error.contains(&directory_id), "{error}");
    storage.replace_small(&meta, text.as_bytes()).unwrap();
    overwrite(&storage, &file, 4, &[0, 9]);
    let error = open(&storage).unwrap_err().to_string();
    assert!(error.contains("unsupported journal version 9") && error.contains("newer"), "{error}");
    overwrite(&storage, &file, 4, &[0, 2]);
    // `meta.properties` was removed in order to format the directory again: the records must remain.
    storage.remove_file(&meta).unwrap();
    let directory = open(&storage).unwrap();
    assert!(directory.read_checkpoint(Checkpoint::LogStarts).unwrap().is_empty());
    assert_eq!(recovered_values(&storage, "t-1"), ["first", "second", "third"]);
}

#[test]
fn restart_after_a_failed_sync_keeps_acknowledged_records_and_leaves_no_gap() {
    for is_acknowledged in [true, false] {
        let disk = TestDisk::new();
        let mut log = disk.create("t-0");
        append(&mut log, "second");
        if is_acknowledged {
            disk.commit(&mut [&mut log]);
        }

        disk.storage.inject(Fault::on(Operation::Sync));
        log.flush().unwrap_err();

        let restarted = Arc::new(disk.storage.kill());
        open(&restarted).unwrap();
        let mut log = recover(&restarted, "t-0", Offset(1));
        append(&mut log, "third");
        log.flush().unwrap();

        let expected: &[&str] =
            if is_acknowledged { &["first", "second", "third"] } else { &["first", "third"] };
        let rebooted = Arc::new(restarted.crash(CrashMode::Nothing));
        assert_eq!(recovered_values(&rebooted, "t-0"), expected);
    }
}
