//! Journal replay restores only the bytes that a segment is missing, whatever the journal contains.

use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::{CrashMode, Fault, Operation, SimStorage};
use ottla_log::{Commit, Storage, StorageFile, SyncPlan};
use ottla_record::crc32c;
use ottla_testkit::{Random, case_count, seed};
use ottla_types::Offset;

use super::{TOPIC, TestDisk, append, open, overwrite, recovered_values};
use crate::common::{PARENT, wall_time};

const SEGMENT: &str = "data/t-0/00000000000000000000.log";

fn read_segment(storage: &SimStorage) -> Vec<u8> {
    storage.read_small(Path::new(SEGMENT)).unwrap().unwrap()
}

/// The segment of a log that contains the record "first" followed by `values`.
fn segment_bytes_with_values(values: &[&str]) -> Vec<u8> {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    values.iter().for_each(|value| append(&mut log, value));
    read_segment(&disk.storage)
}

/// A version-1 entry, which has no incarnation, for the first segment of `t-0`.
fn entry_v1(position: usize, bytes: &[u8]) -> Vec<u8> {
    let len = u32::try_from(bytes.len()).unwrap().to_be_bytes();
    let location = [0_u64.to_be_bytes(), (position as u64).to_be_bytes()].concat();
    [b"\x01\x00\x03t-0", &TOPIC.0.bytes()[..], &location, &len, bytes].concat()
}

const VOID_V1: &[u8] = b"\x02\x00\x03t-0";

/// A disk whose partition has this segment content and whose version-1 journal has these entries.
fn crashed_disk_with_v1_journal(content: &[u8], entries: &[Vec<u8>]) -> Arc<SimStorage> {
    let disk = TestDisk::new();
    drop(disk.create("t-0"));
    let storage = disk.storage;
    storage.create(Path::new(SEGMENT)).unwrap().write_at(&[content], 0).unwrap();
    let entries = entries.concat();
    let len = u32::try_from(entries.len()).unwrap().to_be_bytes();
    let body = [&len[..], &[7; 16], &1_u64.to_be_bytes(), &0_u64.to_be_bytes(), &entries].concat();
    let frame = [&b"OTLJ\x00\x01\x00\x00"[..], &crc32c(&body).to_be_bytes(), &body].concat();
    let dir = Path::new(PARENT).join("ottla-journal");
    storage.create_dir(&dir).unwrap();
    storage.replace_small(&dir.join("00000000000000000001"), &frame).unwrap();
    storage
}

#[test]
fn version_1_journal_is_replayed_except_for_voided_entries() {
    let (first, old) = (segment_bytes_with_values(&[]), segment_bytes_with_values(&["truncated"]));
    let new = segment_bytes_with_values(&["second", "third"]);
    let at = first.len();
    let entries = [entry_v1(at, &old[at..]), VOID_V1.to_vec(), entry_v1(at, &new[at..])];
    let storage = crashed_disk_with_v1_journal(&first, &entries);
    assert!(open(&storage).unwrap().quarantined().is_empty());
    assert_eq!(recovered_values(&storage, "t-0"), ["first", "second", "third"]);
}

#[test]
fn a_stale_entry_is_quarantined_and_changes_no_batch() {
    let (at, stale) = (segment_bytes_with_values(&[]).len(), segment_bytes_with_values(&["stale"]));
    let current = segment_bytes_with_values(&["newer", "newest"]);
    let storage = crashed_disk_with_v1_journal(&current, &[entry_v1(at, &stale[at..])]);
    let directory = open(&storage).unwrap();
    assert_eq!(read_segment(&storage), current);
    let [quarantined] = directory.quarantined() else { panic!("{:?}", directory.quarantined()) };
    assert_eq!(storage.read_small(quarantined).unwrap().unwrap(), stale[at..]);
}

#[test]
fn entry_overlapping_the_next_segment_is_quarantined() {
    let (first, complete) =
        (segment_bytes_with_values(&[]), segment_bytes_with_values(&["second"]));
    let storage =
        crashed_disk_with_v1_journal(&first, &[entry_v1(first.len(), &complete[first.len()..])]);
    storage.create(Path::new("data/t-0/00000000000000000001.log")).unwrap();
    assert_eq!(open(&storage).unwrap().quarantined().len(), 1);
    assert_eq!(read_segment(&storage), first);
}

#[test]
fn version_1_entry_does_not_extend_a_segment_that_was_synced_and_compacted() {
    let (first, complete) =
        (segment_bytes_with_values(&[]), segment_bytes_with_values(&["superseded"]));
    let storage =
        crashed_disk_with_v1_journal(&first, &[entry_v1(first.len(), &complete[first.len()..])]);
    storage.create(Path::new("data/t-0/00000000000000000005.log")).unwrap();
    let points = Path::new("data/recovery-point-offset-checkpoint");
    storage.replace_small(points, b"1\n1\nt 0 6\n").unwrap();
    assert_eq!(open(&storage).unwrap().quarantined().len(), 1);
    assert_eq!(read_segment(&storage), first);
}

#[test]
fn replay_on_full_disk_removes_deleted_partitions_and_partial_copies() {
    let (at, stale) = (segment_bytes_with_values(&[]).len(), segment_bytes_with_values(&["stale"]));
    let storage = crashed_disk_with_v1_journal(
        &segment_bytes_with_values(&["newer"]),
        &[entry_v1(at, &stale[at..])],
    );
    let files = || storage.list(Path::new("data/t-0")).unwrap().len();
    let (before, used) = (files(), storage.used());
    storage.set_capacity(Some(used));
    assert!(open(&storage).is_err());
    assert_eq!(files(), before);

    let deleted = Path::new("data/u-0.0123456789abcdef0123456789abcdef-delete");
    storage.set_capacity(Some(used + 1000));
    storage.create_dir(deleted).unwrap();
    storage.create(&deleted.join("segment")).unwrap().write_at(&[&[1; 1000]], 0).unwrap();
    assert_eq!(open(&storage).unwrap().quarantined().len(), 1);
    assert_eq!(files(), before + 1);
}

#[test]
fn replay_relies_on_the_journal_marker_if_the_topic_id_is_missing() {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    disk.commit(&mut [&mut log]);
    let after = disk.crash();
    after.remove_file(Path::new("data/t-0/partition.metadata")).unwrap();
    open(&after).unwrap();
    assert_eq!(read_segment(&after), segment_bytes_with_values(&["second"]));
}

/// Replays entries from a divergent log, at arbitrary batch boundaries, onto a segment with a gap of lost pages.
#[test]
fn replay_never_changes_an_intact_batch() {
    for case in 0..case_count(2000) {
        let mut random = Random::new(seed(1) + case);
        let mut random_segment = |letter: &str| {
            let values: Vec<_> =
                (0..5).map(|_| letter.repeat(usize::try_from(random.below(3)).unwrap())).collect();
            let values: Vec<&str> = values.iter().map(String::as_str).collect();
            let ends = (0..=5).map(|count| segment_bytes_with_values(&values[..count]).len());
            (segment_bytes_with_values(&values), ends.collect::<Vec<_>>())
        };
        let ((mut current, ends), (other, bounds)) = (random_segment("a"), random_segment("b"));
        let mut index = |below| usize::try_from(random.below(below)).unwrap();
        let lost = index(5);
        current[ends[lost]..ends[lost + 1]].fill(0);
        let entries = [(); 3].map(|()| {
            let from = index(5);
            entry_v1(bounds[from], &other[bounds[from]..bounds[(from + 1 + index(2)).min(5)]])
        });
        let storage = crashed_disk_with_v1_journal(&current, &entries);
        open(&storage).unwrap();
        let after = read_segment(&storage);
        assert_eq!(after[..ends[lost]], current[..ends[lost]], "case {case}");
        assert_eq!(after[ends[lost + 1]..ends[5]], current[ends[lost + 1]..], "case {case}");
    }
}

#[test]
fn replay_fills_a_gap_of_lost_pages() {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    for value in ["second", "third"] {
        append(&mut log, value);
        disk.commit(&mut [&mut log]);
    }
    let after = Arc::new(disk.storage.crash(CrashMode::Everything));
    overwrite(&after, Path::new(SEGMENT), segment_bytes_with_values(&[]).len() as u64, &[0; 30]);
    assert!(open(&after).unwrap().quarantined().is_empty());
    assert_eq!(recovered_values(&after, "t-0"), ["first", "second", "third"]);
}

#[test]
fn truncated_records_are_not_replayed_even_if_writes_fail() {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    for value in ["second", "third"] {
        append(&mut log, value);
        disk.commit(&mut [&mut log]);
    }
    disk.storage.inject(Fault::on(Operation::Write).persistent().disk_full());
    log.truncate_to(Offset(2)).unwrap();
    let after = disk.crash();
    open(&after).unwrap();
    assert_eq!(recovered_values(&after, "t-0"), ["first", "second"]);
}

#[test]
fn frame_of_a_failed_commit_does_not_corrupt_the_log() {
    let disk = TestDisk::new();
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    let SyncPlan::Share(pending) = log.prepare_journal_append(&disk.journal, 1 << 20) else {
        panic!()
    };
    // The frame is written, and the zeros after it are not.
    disk.storage
        .inject(Fault::on(Operation::Write).path_ending("01").disk_full().after_bytes(5000));
    assert_eq!(disk.journal.commit([&pending]).unwrap(), Commit::Full);
    assert_eq!(log.complete_journal_append(&pending).unwrap(), Offset(1));
    log.truncate_fully(Offset(0), wall_time(1)).unwrap();
    append(&mut log, "a longer first record");
    log.flush().unwrap();
    let after = Arc::new(disk.storage.crash(CrashMode::Everything));
    open(&after).unwrap();
    assert_eq!(recovered_values(&after, "t-0"), ["a longer first record"]);
}

#[test]
fn records_that_cannot_be_read_back_are_not_durable() {
    let disk = TestDisk::new();
    let mut logs = [disk.create("t-0"), disk.create("t-1")];
    let appends = logs.each_mut().map(|log| {
        append(log, "second");
        let SyncPlan::Share(pending) = log.prepare_journal_append(&disk.journal, 1 << 20) else {
            panic!()
        };
        pending
    });
    disk.storage.inject(Fault::on(Operation::Read).path_ending(".log"));
    disk.journal.commit(&appends).unwrap();
    assert!(appends[0].read_error().is_some() && appends[1].read_error().is_none());
    assert_eq!(logs[0].complete_journal_append(&appends[0]).unwrap(), Offset(1));
    assert_eq!(logs[1].complete_journal_append(&appends[1]).unwrap(), Offset(2));
}

#[test]
fn records_that_read_as_zeros_are_not_durable() {
    let segment = Path::new(SEGMENT);

    for zeroed_len in [2, 70, 140] {
        let disk = TestDisk::new();
        let mut log = disk.create("t-0");
        append(&mut log, "second");
        append(&mut log, "third");
        let SyncPlan::Share(pending) = log.prepare_journal_append(&disk.journal, 1 << 20) else {
            panic!()
        };

        let len = disk.storage.open(segment).unwrap().len().unwrap();
        overwrite(&disk.storage, segment, len - zeroed_len as u64, &vec![0; zeroed_len]);

        disk.journal.commit([&pending]).unwrap();
        assert!(pending.read_error().is_some(), "{zeroed_len}");
        assert_eq!(log.complete_journal_append(&pending).unwrap(), Offset(1));
    }
}

#[test]
fn a_log_does_not_use_the_journal_of_another_directory() {
    let disk = TestDisk::new();
    let other = ottla_log::LogDirectory::open(Arc::clone(&disk.storage), Path::new("other"));
    let journal = Arc::new(other.unwrap().journal(64 << 10));
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    assert!(matches!(log.prepare_journal_append(&journal, 1 << 20), SyncPlan::Files));
}

#[test]
fn journal_recovers_from_descriptor_exhaustion_at_any_call() {
    for call in 1..12 {
        let disk = TestDisk::new();
        let mut log = disk.create("t-0");
        append(&mut log, "second");
        let SyncPlan::Share(pending) = log.prepare_journal_append(&disk.journal, 1 << 20) else {
            panic!()
        };
        disk.storage.inject(Fault::any().out_of_descriptors().nth(call));
        disk.journal.commit([&pending]).unwrap();
        disk.storage.clear_faults();
        disk.commit(&mut [&mut log]);
        assert_eq!(TestDisk::journal_files(&disk.storage).len(), 1, "call {call}");
        let after = disk.crash();
        open(&after).unwrap();
        assert_eq!(recovered_values(&after, "t-0"), ["first", "second"], "call {call}");
    }
}

#[test]
fn roll_and_close_remove_journal_markers() {
    let disk = TestDisk::new();
    let first = 0x0707_0707_u64 << 32;
    let markers = || {
        let entries = disk.storage.list(Path::new("data/t-0")).unwrap().into_iter();
        entries
            .map(|entry| entry.name)
            .filter(|name| name.ends_with(".journal"))
            .collect::<Vec<_>>()
    };
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    disk.commit(&mut [&mut log]);
    assert_eq!(markers(), [format!("00000000000000000000-{first}.journal")]);
    log.roll(wall_time(1)).unwrap();
    log.flush().unwrap();
    append(&mut log, "third");
    disk.commit(&mut [&mut log]);
    assert_eq!(markers(), [format!("00000000000000000002-{}.journal", first + 1)]);
    log.close().unwrap();
    assert!(markers().is_empty());
}
