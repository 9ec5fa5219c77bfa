//! Results of `verify` for intact logs, and for logs with one corrupt byte.
#![allow(clippy::disallowed_methods, reason = "the test inspects files directly")]

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{
    DIR, Log, apply_retention, client_batch, config, create, timestamped_batch, wall_time,
};
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{
    FsStorage, LogConfig, Problem, Remedy, Storage, StorageFile, VerificationReport, verify,
};
use ottla_types::{LeaderEpoch, Offset};
use proptest::prelude::*;

fn verify_log(storage: &SimStorage) -> VerificationReport {
    let mut throttle = |_| ControlFlow::Continue(());
    verify(storage, Path::new(DIR), &mut throttle).expect("reads")
}

/// A closed log with several segments, epochs and timestamps.
fn closed_log() -> (Arc<SimStorage>, Log) {
    let (storage, mut log) =
        create(LogConfig { segment_bytes: 400, index_interval_bytes: 100, ..config() });
    for round in 0..24 {
        let epoch = LeaderEpoch(u32::try_from(round / 9).expect("small"));
        log.append(&timestamped_batch(&log, 10 + 3 * (round % 7)), epoch, wall_time(50))
            .expect("appends");
    }
    log.close().expect("closes");
    assert!(log.segment_count() > 3);
    (storage, log)
}

fn files(storage: &SimStorage, suffix: &str) -> Vec<PathBuf> {
    let entries = storage.list(Path::new(DIR)).expect("lists");
    let mut paths: Vec<_> = entries.into_iter().map(|entry| entry.path).collect();
    paths.retain(|path| path.to_string_lossy().ends_with(suffix));
    paths.sort();
    paths
}

#[test]
fn missing_epochs_are_corruption_only_below_the_recovery_point() {
    let (storage, log) = closed_log();
    let checkpoint =
        storage.create(&Path::new(DIR).join("leader-epoch-checkpoint")).expect("creates");
    checkpoint.write_at(&[b"0\n1\n0 0\n"], 0).expect("writes");
    let is_wrong = |point| {
        let mut pace = |_| ControlFlow::Continue(());
        let verified = ottla_log::verify_unflushed(&*storage, Path::new(DIR), point, &mut pace);
        verified.expect("reads").has_wrong_epochs()
    };
    assert_eq!([Some(Offset(1)), Some(log.end_offset()), None].map(is_wrong), [false, true, true]);
}

#[test]
fn records_lost_below_the_recovery_point_are_not_a_torn_tail() {
    // The last batch is cut off at its start, or in its middle.
    for kept_bytes in [0, 20] {
        let (storage, mut log) = create(config());
        log.append(&client_batch(&log, &["a"]), LeaderEpoch(0), wall_time(50)).expect("appends");
        let first_batch = log.size_bytes();
        log.append(&client_batch(&log, &["b"]), LeaderEpoch(0), wall_time(50)).expect("appends");
        let file = storage.open(&files(&storage, ".log")[0]).expect("opens");
        file.set_len(first_batch as u64 + kept_bytes).expect("truncates");
        let has_lost_records = |point| {
            let mut pace = |_| ControlFlow::Continue(());
            let verified = ottla_log::verify_unflushed(&*storage, Path::new(DIR), point, &mut pace);
            verified.expect("reads").lost_from().is_some()
        };
        assert_eq!([Some(Offset(1)), Some(Offset(2))].map(has_lost_records), [false, true]);
    }
}

#[test]
fn recovery_points_are_read_with_and_without_a_journal() {
    let (storage, _log) = closed_log();
    for version in [0, 1] {
        let path = Path::new(DIR).join("recovery-point-offset-checkpoint");
        storage.replace_small(&path, format!("{version}\n1\nt 0 7\n").as_bytes()).expect("writes");
        let points = ottla_log::unclean_recovery_points(&*storage, Path::new(DIR)).expect("reads");
        assert_eq!(Vec::from_iter(points.expect("unclean").into_values()), [Offset(7)]);
    }
}

#[test]
fn quarantining_from_any_offset_keeps_every_byte() {
    let total = |storage: &SimStorage| -> u64 {
        let paths = [files(storage, ".log"), files(storage, ".quarantine")].concat();
        paths.iter().map(|path| storage.open(path).expect("opens").len().expect("has a size")).sum()
    };
    let end = closed_log().1.end_offset();
    for offset in (0..=end.0).map(Offset) {
        let (storage, mut log) = closed_log();
        let before = total(&storage);
        assert!(log.quarantine_from(offset, wall_time(60)).expect("truncates") <= offset);
        let storage = storage.crash(CrashMode::Nothing);
        assert_eq!(total(&storage), before, "from {offset}");
        assert_eq!(verify_log(&storage).lost_from(), None);
    }
}

/// A copy of the disk in which one byte of a file is XORed with `mask`.
fn with_corrupt_byte(storage: &SimStorage, path: &Path, position: u64, mask: u8) -> SimStorage {
    let storage = storage.crash(CrashMode::Everything);
    let file = storage.open(path).expect("opens");
    let mut byte = [0];
    file.read_at(&mut byte, position).expect("reads");
    file.write_at(&[&[byte[0] ^ mask]], position).expect("writes");
    storage
}

#[test]
fn closed_log_has_no_findings() {
    let (storage, log) = closed_log();
    let verified = verify_log(&storage);
    assert_eq!(verified.findings, []);
    assert_eq!((verified.batches, verified.bytes), (24, log.size_bytes() as u64));
    assert_eq!(verified.segments, log.segment_count() as u64);
}

#[test]
fn directories_written_by_kafka_have_no_findings() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut partitions = 0;
    for release in ["kafka-4.3.1", "kafka-4.3.1-transactions"] {
        for entry in std::fs::read_dir(golden.join(release)).expect("golden files") {
            let dir = entry.expect("directory entry").path();
            if dir.is_dir() {
                let mut throttle = |_| ControlFlow::Continue(());
                let verified = verify(&FsStorage::default(), &dir, &mut throttle).expect("reads");
                assert_eq!(verified.findings, [], "{}", dir.display());
                assert!(verified.batches > 0);
                partitions += 1;
            }
        }
    }
    assert!(partitions >= 2);
}

#[test]
fn any_corrupt_batch_byte_is_detected() {
    /// Base offset and leader epoch are not covered by the checksum, so wrong values may be undetectable.
    const UNCHECKED: [std::ops::Range<u64>; 2] = [0..8, 12..16];
    let (storage, log) = closed_log();
    // All batches have the same size.
    let batch_len = log.size_bytes() as u64 / log.end_offset().0;
    for path in files(&storage, ".log") {
        let len = storage.open(&path).expect("opens").len().expect("file length");
        for position in 0..len {
            let corrupted = with_corrupt_byte(&storage, &path, position, 0x41);
            let found = !verify_log(&corrupted).findings.is_empty();
            let unchecked = UNCHECKED.iter().any(|range| range.contains(&(position % batch_len)));
            assert!(found || unchecked, "{} byte {position}", path.display());
        }
    }
}

#[test]
fn torn_tail_is_distinguished_from_corruption() {
    let (storage, log) = closed_log();
    let last = files(&storage, ".log").pop().expect("segment exists");
    let len = storage.open(&last).expect("opens").len().expect("file length");
    let torn = storage.crash(CrashMode::Everything);
    torn.open(&last).expect("opens").set_len(len - 1).expect("cuts");
    let problems = |disk: &SimStorage| -> Vec<Problem> {
        verify_log(disk).findings.into_iter().map(|finding| finding.problem).collect()
    };
    let found = problems(&torn);
    let Some(Problem::TornTail { bytes, end }) = found.first() else { panic!("{found:?}") };
    assert_eq!((*end, *bytes > 0), (Offset(log.end_offset().0 - 1), true));
    assert_eq!(found[0].remedy(), Remedy::CutOff);

    let corrupt = with_corrupt_byte(&storage, &files(&storage, ".log")[0], 30, 1);
    let found = problems(&corrupt);
    assert!(matches!(found.first(), Some(Problem::Batch(_))), "{found:?}");
    assert_eq!(found[0].remedy(), Remedy::Replica);
}

#[test]
fn wrong_base_offset_is_reported_at_its_own_batch() {
    let (storage, log) = closed_log();
    let batch_len = log.size_bytes() as u64 / log.end_offset().0;
    // Add 65,536 to the base offset of the second batch in the first segment. The batches after it are intact.
    let first = files(&storage, ".log").swap_remove(0);
    let verified = verify_log(&with_corrupt_byte(&storage, &first, batch_len + 5, 1));
    assert_eq!(
        (verified.lost_from(), verified.findings.len()),
        (Some(Offset(0)), 1),
        "{verified:?}"
    );
    assert_eq!(verified.findings[0].position, batch_len);
}

#[test]
fn derived_files_are_checked_against_the_batches() {
    let (storage, _) = closed_log();
    let first = |suffix: &str| files(&storage, suffix).swap_remove(0);
    // Corrupt an index position, a time index timestamp, a snapshot's checksum, and the last epoch's start offset.
    let epochs = PathBuf::from(DIR).join("leader-epoch-checkpoint");
    let text = storage.read_small(&epochs).expect("reads").expect("file exists");
    let corruptions = [
        (first(".index"), 7, 1),
        (first(".timeindex"), 7, 0x1f),
        (first(".snapshot"), 3, 1),
        (epochs, text.len() as u64 - 2, 1),
    ];
    for (path, position, mask) in corruptions {
        let found = verify_log(&with_corrupt_byte(&storage, &path, position, mask)).findings;
        let is_derived = |f: &ottla_log::Finding| matches!(f.problem, Problem::Derived(_));
        assert!(!found.is_empty() && found.iter().all(is_derived), "{}: {found:?}", path.display());
        assert!(found.iter().all(|f| f.problem.remedy() == Remedy::Rebuild));
    }
    storage.remove_file(&first(".index")).expect("removes");
    assert_eq!(
        verify_log(&storage).findings.len(),
        1,
        "the missing index of an inactive segment is reported"
    );
}

#[test]
fn indexes_and_leader_epochs_are_rebuilt() {
    let (storage, mut log) = closed_log();
    for (suffix, position, mask) in [(".index", 7, 1), (".timeindex", 7, 0x1f)] {
        let file = storage.open(&files(&storage, suffix)[0]).expect("opens");
        let mut byte = [0];
        file.read_at(&mut byte, position).expect("reads");
        file.write_at(&[&[byte[0] ^ mask]], position).expect("writes");
    }
    let verified = verify_log(&storage);
    assert!(!verified.findings.is_empty() && verified.lost_from().is_none(), "{verified:?}");
    assert_eq!(
        log.rebuild_indexes(&verified).expect("rebuilds"),
        1,
        "both indexes belong to one segment"
    );
    assert_eq!(verify_log(&storage).findings, []);

    let ends = |log: &Log| [0, 1, 2].map(|epoch| log.end_offset_for_epoch(LeaderEpoch(epoch)));
    let before = ends(&log);
    log.rebuild_leader_epochs().expect("reads");
    assert_eq!(ends(&log), before);
}

#[test]
fn verification_stops_when_cancelled() {
    let (storage, _) = closed_log();
    let mut read = 0;
    let mut throttle = |bytes| {
        read += bytes;
        if read > 500 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let verified = verify(&*storage, Path::new(DIR), &mut throttle).expect("reads");
    assert!(verified.stopped && verified.batches < 24, "{verified:?}");
}

#[test]
fn scrub_reads_inactive_segments_and_ignores_deleted_ones() {
    let log_config = LogConfig { segment_bytes: 400, ..config() };
    let (storage, mut log) = create(log_config);
    let fill = |log: &mut Log, count: usize| {
        for _ in 0..count {
            log.append(&timestamped_batch(log, 10), LeaderEpoch(0), wall_time(50))
                .expect("appends");
        }
    };
    fill(&mut log, 3);
    log.flush().expect("flushes");
    assert!(log.prepare_scrub().is_none(), "the active segment is not scrubbed");
    fill(&mut log, 20);
    assert!(log.prepare_scrub().is_none(), "unflushed segments are not scrubbed");
    log.flush().expect("flushes");
    let inactive_count = log.segment_count() as u64 - 1;

    // Corrupt the second inactive segment.
    let path = files(&storage, ".log").swap_remove(1);
    let file = storage.open(&path).expect("opens");
    file.write_at(&[b"?"], 66).expect("writes");
    let mut throttle = |_| ControlFlow::Continue(());
    let job = log.prepare_scrub().expect("inactive segments exist");
    let verified = job.run(&mut throttle).expect("reads");
    let verified = log.complete_scrub(job, verified);
    assert_eq!((verified.findings.len(), verified.segments), (1, inactive_count));
    assert_eq!((&verified.findings[0].path, verified.findings[0].position), (&path, 0));

    // Deleted segments are not reported as corrupt, whether they are deleted before or after they are read.
    let (before, after) =
        (log.prepare_scrub().expect("scrub job"), log.prepare_scrub().expect("scrub job"));
    let read = before.run(&mut throttle).expect("reads");
    let end = log.end_offset();
    log.delete_records(Offset(15), end).expect("deletes");
    apply_retention(&mut log, 60, end).expect("segments").remove().expect("removes");
    assert_eq!(log.complete_scrub(before, read).findings, []);
    let read = after.run(&mut throttle).expect("reads");
    assert!(read.segments < inactive_count);
    assert_eq!(log.complete_scrub(after, read).findings, []);
}

/// A closed and synced segment has no torn tail and no preallocated space, even if it is the newest one.
#[test]
fn scrub_reports_a_zeroed_end_of_any_closed_segment_as_lost_records() {
    let closed = closed_log().1.segment_count() - 1;
    for (segment, kept) in (0..closed).flat_map(|it| (0..300).map(move |kept| (it, kept))) {
        let (storage, mut log) = closed_log();
        let (path, size) = (files(&storage, ".log").swap_remove(segment), log.size_bytes());
        let index = storage.open(&path.with_extension("index")).expect("opens");
        index.write_at(&[b"????????"], 0).expect("writes");
        let scrub = |log: &Log| {
            let job = log.prepare_scrub().expect("closed segments exist");
            let verified = job.run(&mut |_| ControlFlow::Continue(())).expect("reads");
            log.complete_scrub(job, verified)
        };
        let index_only = scrub(&log);
        let file = storage.open(&path).expect("opens");
        let zeros =
            vec![0; usize::try_from(file.len().expect("has a size") - kept).expect("small")];
        file.write_at(&[&zeros], kept).expect("writes");
        assert_eq!(log.rebuild_indexes(&index_only).expect("reads"), 0);
        assert_eq!(log.size_bytes(), size);
        let lost = scrub(&log).lost_from().map(|base| format!("{:020}.log", base.0));
        assert!(lost.is_some_and(|name| path.ends_with(name)), "{path:?}, {kept} bytes kept");
    }
}

/// The checksum does not cover the base offset, so a corrupt one makes the intact batches after it look out of order.
#[test]
fn a_corrupt_base_offset_is_blamed_on_its_own_batch() {
    for (corrupt, bit) in (0..7_u64).flat_map(|batch| (0..40).map(move |bit| (batch, bit))) {
        let (storage, mut log) = create(config());
        for _ in 0..8 {
            log.append(&client_batch(&log, &["v"]), LeaderEpoch(0), wall_time(50))
                .expect("appends");
        }
        let file = storage.open(&files(&storage, ".log")[0]).expect("opens");
        let position = corrupt * log.size_bytes() as u64 / 8;
        file.write_at(&[&(corrupt ^ (1 << bit)).to_be_bytes()], position).expect("writes");
        let verified = verify_log(&storage);
        assert_eq!(verified.first_corrupt_offset, Some(Offset(corrupt)), "bit {bit}");
        assert_eq!(verified.lost_from(), Some(Offset::ZERO), "batch {corrupt}, bit {bit}");
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append(i64),
    Truncate(u64),
    Roll,
    NextEpoch,
    Flush,
    Reopen(bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0_i64..200).prop_map(Step::Append),
        1 => (0_u64..12).prop_map(Step::Truncate),
        1 => Just(Step::Roll),
        1 => Just(Step::NextEpoch),
        1 => Just(Step::Flush),
        1 => any::<bool>().prop_map(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn log_has_no_findings_after_random_operations(steps in prop::collection::vec(step(), 1..60)) {
        let log_config = LogConfig { segment_bytes: 500, index_interval_bytes: 150, ..config() };
        let (storage, mut log) = create(log_config);
        let log_config = Arc::new(log_config);
        let mut epoch = 0;
        for step in steps {
            match step {
                Step::Append(millis) => {
                    log.append(&timestamped_batch(&log, millis), LeaderEpoch(epoch), wall_time(millis)).expect("appends");
                }
                Step::Truncate(back) => {
                    let end = Offset(log.end_offset().0.saturating_sub(back));
                    log.truncate_to(end).expect("truncates");
                }
                Step::Roll => log.roll(wall_time(300)).expect("rolls"),
                Step::NextEpoch => epoch += 1,
                Step::Flush => drop(log.flush().expect("flushes")),
                Step::Reopen(clean) => {
                    log.close().expect("closes");
                    let end = log.end_offset().0;
                    drop(log);
                    log = crate::common::reopen(&storage, &log_config, clean, end).0;
                }
            }
        }
        log.close().expect("closes");
        let verified = verify_log(&storage);
        prop_assert_eq!(&verified.findings, &[]);
        prop_assert_eq!(verified.bytes, log.size_bytes() as u64);
    }
}
