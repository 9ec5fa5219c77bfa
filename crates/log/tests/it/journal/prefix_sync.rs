//! Records that are durable partly in their segment, and partly in the journal.

use std::path::Path;

use ottla_log::storage::{Fault, Operation};
use ottla_log::{Commit, Storage, StorageFile};
use ottla_types::Offset;

use super::{Log, TestDisk, append, open, overwrite, recovered_values};

const SEGMENT: &str = "data/t-0/00000000000000000000.log";
/// The page size of the simulated disk.
const PAGE: usize = 64;

/// A log with the records "first" and "second", which has used the journal.
fn journaled_log(disk: &TestDisk) -> Log {
    let mut log = disk.create("t-0");
    append(&mut log, "second");
    disk.commit(&mut [&mut log]);
    log
}

/// Returns the number of bytes that went to the journal.
fn sync_prefix_and_commit(disk: &TestDisk, log: &mut Log) -> usize {
    let mut job = log.prepare_prefix_sync(&disk.journal).unwrap();
    let outcome = job.run();
    let tail = log.complete_prefix_sync(job, outcome).unwrap().unwrap();
    assert!(log.flushed_to() < log.end_offset());

    assert!(matches!(disk.journal.commit([&tail]).unwrap(), Commit::Done { .. }));
    assert_eq!(log.complete_journal_append(&tail).unwrap(), log.end_offset());
    tail.len()
}

#[test]
fn tail_of_any_length_is_replayed() {
    for len in 500..500 + PAGE {
        let disk = TestDisk::new();
        let mut log = journaled_log(&disk);
        let value = "x".repeat(len);

        append(&mut log, &value);
        let tail_len = sync_prefix_and_commit(&disk, &mut log);
        assert!((1..=PAGE).contains(&tail_len));

        let after = disk.crash();
        assert_eq!(open(&after).unwrap().replay_summary().unwrap().bytes, tail_len as u64);
        assert_eq!(recovered_values(&after, "t-0"), ["first", "second", &value]);
    }
}

#[test]
fn only_a_frame_with_a_tail_has_version_3() {
    let disk = TestDisk::new();
    let mut log = journaled_log(&disk);
    append(&mut log, "third");
    sync_prefix_and_commit(&disk, &mut log);
    append(&mut log, "fourth");
    disk.commit(&mut [&mut log]);

    let file = TestDisk::journal_files(&disk.storage).remove(0);
    let bytes = disk.storage.read_small(&file).unwrap().unwrap();
    let frames = Vec::from_iter(bytes.chunks(4096).take(3));
    assert_eq!(Vec::from_iter(frames.iter().map(|frame| *frame.get(5).unwrap())), [2, 3, 2]);

    // The type, name, topic id, segment, incarnation, position, synced length and length, as in docs/formats/log.md.
    let fields: [&[u8]; 7] = [
        b"\x04\0\x03t-0",
        &[3; 16],
        &[0; 8],
        &[7, 7, 7, 7, 0, 0, 0, 0],
        &192_u64.to_be_bytes(),
        &[0, 0, 0, 45],
        &[0, 0, 0, 28],
    ];
    assert!(frames.get(1).unwrap().get(48..).unwrap().starts_with(&fields.concat()));

    let after = disk.crash();
    open(&after).unwrap();
    assert_eq!(recovered_values(&after, "t-0"), ["first", "second", "third", "fourth"]);
}

#[test]
fn tail_is_quarantined_if_its_prefix_is_corrupt_or_missing() {
    for is_missing in [false, true] {
        let disk = TestDisk::new();
        let mut log = journaled_log(&disk);
        append(&mut log, &"x".repeat(500));
        sync_prefix_and_commit(&disk, &mut log);

        let after = disk.crash();
        let segment = Path::new(SEGMENT);
        if is_missing {
            after.open(segment).unwrap().set_len(400).unwrap();
        } else {
            overwrite(&after, segment, 400, b"y");
        }

        let before_replay = after.read_small(segment).unwrap();
        let saved = segment.with_file_name("00000000000000000000-journal-tails.quarantine");
        assert_eq!(open(&after).unwrap().quarantined(), [saved]);
        assert_eq!(after.read_small(segment).unwrap(), before_replay);
    }
}

#[test]
fn job_has_no_tail_unless_it_has_synced_the_current_segment() {
    for is_truncated in [false, true] {
        let disk = TestDisk::new();
        let mut log = journaled_log(&disk);
        append(&mut log, "third");

        let mut job = log.prepare_prefix_sync(&disk.journal).unwrap();
        job.write_back().unwrap();
        if is_truncated {
            job.run().unwrap();
            log.truncate_to(Offset(2)).unwrap();
        }
        assert!(log.complete_prefix_sync(job, Ok(())).unwrap().is_none());
    }
}

#[test]
fn failed_writeback_fails_the_log_even_if_the_sync_succeeds() {
    let disk = TestDisk::new();
    let mut log = journaled_log(&disk);
    append(&mut log, "third");
    let mut job = log.prepare_prefix_sync(&disk.journal).unwrap();

    disk.storage.inject(Fault::on(Operation::Sync).disk_full());
    assert!(job.write_back().is_err());

    job.run().unwrap();
    assert!(log.complete_prefix_sync(job, Ok(())).is_err());
    assert!(log.is_failed());
}

#[test]
fn log_depends_on_a_full_journal_file_until_a_sync_covers_its_entries() {
    let disk = TestDisk::new();
    let mut log = journaled_log(&disk);
    let mut other = disk.create("t-1");
    append(&mut log, "third");
    sync_prefix_and_commit(&disk, &mut log);

    while disk.journal.oldest_full().is_none() {
        append(&mut other, "filler");
        disk.commit(&mut [&mut other]);
    }
    let file = disk.journal.oldest_full().unwrap();
    assert!(log.depends_on_journal_file(file), "the file has the tail");

    append(&mut log, "fourth");
    disk.commit(&mut [&mut log]);
    assert!(log.depends_on_journal_file(file));

    append(&mut log, "fifth");
    sync_prefix_and_commit(&disk, &mut log);
    assert!(!log.depends_on_journal_file(file));

    let after = disk.crash();
    after.remove_file(TestDisk::journal_files(&after).iter().min().unwrap()).unwrap();
    open(&after).unwrap();
    assert_eq!(recovered_values(&after, "t-0"), ["first", "second", "third", "fourth", "fifth"]);
}
