//! A partition that is moved to another log directory by hand, between a power loss and the journal's replay.

use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::{CrashMode, Fault, Operation, SimStorage};
use ottla_log::{DirectoryError, JournalId, LockedDirectory, LogDirectory, Storage};

use super::{TestDisk, append, open};
use crate::common::PARENT;

const OTHER: &str = "other";
const MOVED_SEGMENT: &str = "other/t-0/00000000000000000000.log";

/// A disk on which `t-0` was moved while its last record was only in the journal. Also returns the complete segment.
fn move_after_power_loss(disk: &TestDisk) -> (Arc<SimStorage>, Vec<u8>) {
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    disk.commit(&mut [&mut log]);
    let segment = log.dir().join("00000000000000000000.log");
    let complete = disk.storage.read_small(&segment).unwrap().unwrap();

    let storage = disk.crash();
    storage.create_dir(Path::new(OTHER)).unwrap();
    copy_dir(&storage, log.dir(), &Path::new(OTHER).join("t-0"));
    storage.remove_dir_all(log.dir()).unwrap();
    for dir in [".", PARENT, OTHER] {
        storage.sync_dir(Path::new(dir)).unwrap();
    }

    assert!(moved_segment(&storage).len() < complete.len());
    (storage, complete)
}

fn copy_dir(storage: &SimStorage, from: &Path, to: &Path) {
    storage.create_dir(to).unwrap();
    for entry in storage.list(from).unwrap() {
        let content = storage.read_small(&entry.path).unwrap().unwrap();
        storage.replace_small(&to.join(entry.name), &content).unwrap();
    }
}

fn replay(storage: &Arc<SimStorage>) -> Result<LogDirectory<SimStorage>, DirectoryError> {
    LockedDirectory::lock(Arc::clone(storage), Path::new(PARENT))?.replay(&[PARENT, "empty", OTHER])
}

fn moved_segment(storage: &SimStorage) -> Vec<u8> {
    storage.read_small(Path::new(MOVED_SEGMENT)).unwrap().unwrap()
}

#[test]
fn replay_follows_the_partition_despite_a_power_loss_at_any_step() {
    for step in 1..100 {
        let (storage, complete) = move_after_power_loss(&TestDisk::new());
        storage.lose_power_at_step(storage.crash_point_count() + step);
        let summary = replay(&storage).map(|directory| directory.replay_summary().unwrap());

        for mode in [CrashMode::Nothing, CrashMode::Everything] {
            let after = Arc::new(storage.crash(mode));
            replay(&after).unwrap();
            assert_eq!(moved_segment(&after), complete, "step {step}, {mode:?}");
        }

        if let Ok(summary) = summary {
            assert!(step > 1 && summary.moved_partitions == 1, "step {step}: {summary:?}");
            return;
        }
    }
    panic!("the replay never completed");
}

/// The broker's own move leaves entries in the old journal, and the new log can have been truncated since.
#[test]
fn replay_ignores_a_log_with_the_marker_of_another_journal() {
    let (storage, _) = move_after_power_loss(&TestDisk::new());
    let entries = storage.list(&Path::new(OTHER).join("t-0")).unwrap();
    let marker = entries.iter().find(|entry| entry.name.ends_with(".journal")).unwrap();
    let renamed = marker.path.with_file_name(format!("{:020}-{}.journal", 0, 8_u64 << 32));
    storage.rename(&marker.path, &renamed).unwrap();
    let before = moved_segment(&storage);

    let summary = replay(&storage).unwrap().replay_summary().unwrap();

    assert_eq!((summary.moved_partitions, moved_segment(&storage)), (0, before));
}

/// Earlier releases count from 0 in every log directory, as does a directory with this id.
#[test]
fn replay_follows_no_marker_without_a_journal_id() {
    let (storage, _) = move_after_power_loss(&TestDisk::with_id(1000_u128.to_be_bytes()));
    let before = moved_segment(&storage);

    replay(&storage).unwrap();

    assert_eq!(moved_segment(&storage), before);
}

#[test]
fn replay_follows_the_partition_despite_the_rest_of_an_interrupted_move() {
    for removed in [".log", ".journal"] {
        let (storage, complete) = move_after_power_loss(&TestDisk::new());
        let remnant = Path::new(PARENT).join("t-0");
        copy_dir(&storage, &Path::new(OTHER).join("t-0"), &remnant);
        let entries = storage.list(&remnant).unwrap();
        let entry = entries.iter().find(|entry| entry.name.ends_with(removed)).unwrap();
        storage.remove_file(&entry.path).unwrap();

        replay(&storage).unwrap();

        assert_eq!(moved_segment(&storage), complete, "{removed}");
    }
}

/// Incarnation numbers restart with the node, so the copy could be a backup from an earlier run.
#[test]
fn copy_takes_no_entries_from_a_log_that_has_the_segment_and_its_marker() {
    let (storage, complete) = move_after_power_loss(&TestDisk::new());
    let original = Path::new(PARENT).join("t-0");
    copy_dir(&storage, &Path::new(OTHER).join("t-0"), &original);
    storage.remove_file(&original.join("partition.metadata")).unwrap();

    replay(&storage).unwrap();

    let segment = storage.read_small(&original.join("00000000000000000000.log")).unwrap();
    assert_eq!(segment, Some(complete));
}

#[test]
fn failure_of_a_directory_without_the_partition_does_not_fail_the_replay() {
    let (storage, complete) = move_after_power_loss(&TestDisk::new());
    storage.inject(Fault::on(Operation::List).path_ending("empty/t-0"));

    replay(&storage).unwrap();

    assert_eq!(moved_segment(&storage), complete);
}

#[test]
fn replay_can_be_repeated_after_an_error_in_the_moved_log() {
    let faults = [
        Fault::on(Operation::List).path_ending("other/t-0").out_of_descriptors().persistent(),
        Fault::on(Operation::Write).path_ending(MOVED_SEGMENT),
        Fault::on(Operation::Sync).path_ending(MOVED_SEGMENT),
    ];

    for fault in faults {
        let (storage, complete) = move_after_power_loss(&TestDisk::new());
        storage.inject(fault.clone());
        assert!(replay(&storage).is_err(), "{fault:?}");

        let after = Arc::new(storage.crash(CrashMode::Nothing));
        replay(&after).unwrap();
        assert_eq!(moved_segment(&after), complete, "{fault:?}");
    }
}

#[test]
fn log_keeps_its_marker_if_the_replay_cannot_find_it() {
    let (storage, _) = move_after_power_loss(&TestDisk::new());

    let directory = open(&storage).unwrap();

    let entries = storage.list(&Path::new(OTHER).join("t-0")).unwrap();
    let found = entries.iter().find_map(|entry| JournalId::of_marker(&entry.name));
    assert!(found.is_some() && found == directory.journal_id(), "{found:?}");
}
