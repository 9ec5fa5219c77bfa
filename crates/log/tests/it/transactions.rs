//! A partition written by Kafka 4.3.1 with aborted, committed and open transactions
//! (`golden/kafka-4.3.1-transactions`). The tests read its transaction indexes, rebuild them from the batches, and
//! write the same bytes.
//!
//! Two transactional Java producers and a plain one wrote it, to a topic with `internal.segment.bytes=1000` and
//! `index.interval.bytes=100`. The broker was then shut down cleanly with a transaction open.
#![allow(clippy::disallowed_methods, reason = "the test inspects files directly")]

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use crate::common::{
    DIR, Log, PARENT, open_info, open_with_info, partition, reopen, try_open, wall_time,
};
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{
    AbortedTransaction, LogConfig, OpenError, OpenInfo, PartitionLog, Shortage, Storage,
    StorageFile,
};
use ottla_record::{Batch, Batches, ControlType, DecompressLimits};
use ottla_types::{Offset, ProducerId};

const GOLDEN_DIR: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/kafka-4.3.1-transactions/t-0");
const END_OFFSET: u64 = 35;

/// Corrupts the content of the file with the given name.
type Corruption = fn(&str, &mut Vec<u8>);

fn config() -> Arc<LogConfig> {
    let config = crate::common::config();
    Arc::new(LogConfig { segment_bytes: 1000, index_interval_bytes: 100, ..config })
}

fn golden_files() -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(GOLDEN_DIR).expect("golden files").map(|entry| {
        let entry = entry.expect("directory entry");
        let content = std::fs::read(entry.path()).expect("reads");
        (entry.file_name().to_string_lossy().into_owned(), content)
    });
    entries.collect()
}

fn disk_with_files(files: &BTreeMap<String, Vec<u8>>) -> SimStorage {
    let storage = SimStorage::new();
    storage.create_dir(Path::new(DIR)).expect("creates");
    for (name, content) in files {
        let file = storage.create(&Path::new(DIR).join(name)).expect("creates");
        file.write_at(&[content], 0).expect("writes");
    }
    storage
}

fn read_files(storage: &SimStorage) -> BTreeMap<String, Vec<u8>> {
    let entries = storage.list(Path::new(DIR)).expect("lists").into_iter();
    entries
        .map(|entry| {
            let content = storage.read_small(&entry.path).expect("reads").expect("file exists");
            (entry.name, content)
        })
        .collect()
}

fn batches(log: &mut Log) -> Vec<Batch> {
    let bytes =
        |log: &mut Log, from| log.read_bytes(from, 1 << 20, log.end_offset()).expect("reads");
    let mut all = Vec::new();
    let mut from = log.log_start_offset();
    while from < log.end_offset() {
        all.extend(Batches::new(bytes(log, from)).map(|batch| batch.expect("valid batch")));
        from = all.last().expect("progress").header().next_offset();
    }
    all
}

/// Derives the aborted transactions from the batches, without the index.
fn derive_aborted(batches: &[Batch]) -> Vec<AbortedTransaction> {
    let mut open: HashMap<ProducerId, Offset> = HashMap::new();
    let mut aborted = Vec::new();
    for batch in batches {
        let header = batch.header();
        let Some(producer_id) = header.producer_id.filter(|_| header.attributes.is_transactional())
        else {
            continue;
        };
        if !header.attributes.is_control() {
            open.entry(producer_id).or_insert(header.base_offset);
            continue;
        }
        let first_offset = open.remove(&producer_id).expect("a marker ends an open transaction");
        let limits = DecompressLimits::default();
        let record = batch.records(&limits).expect("records").next().expect("one").expect("whole");
        if ControlType::of(&record).expect("valid marker") == ControlType::Abort {
            let last_offset = header.last_offset();
            let last_stable_offset =
                open.values().copied().min().unwrap_or_else(|| last_offset.next());
            let txn =
                AbortedTransaction { producer_id, first_offset, last_offset, last_stable_offset };
            aborted.push(txn);
        }
    }
    aborted
}

#[test]
fn transaction_index_matches_the_batches() {
    let (mut log, _) = reopen(&disk_with_files(&golden_files()), &config(), true, 0);
    assert_eq!(log.end_offset(), Offset(END_OFFSET));
    let expected = derive_aborted(&batches(&mut log));
    assert_eq!(expected.len(), 6);
    let stable = log.first_unstable_offset(log.end_offset()).expect("one transaction is open");
    for (from, end) in
        (0..stable.0).flat_map(|from| (from + 1..=stable.0).map(move |end| (from, end)))
    {
        let got = log.aborted_between(Offset(from), Offset(end)).expect("reads");
        let overlaps =
            |txn: &&AbortedTransaction| from <= txn.last_offset.0 && txn.first_offset.0 < end;
        let expected: Vec<_> = expected.iter().filter(overlaps).copied().collect();
        assert_eq!(got, expected, "{from} to {end}");
    }
}

#[test]
fn recovery_rebuilds_the_transaction_index() {
    let golden = golden_files();
    let is_txn = |name: &&String| name.ends_with(".txnindex");
    assert_eq!(golden.keys().filter(is_txn).count(), 3);
    let corruptions: [(&str, bool, Corruption); 4] = [
        ("lost", false, |_, content| content.clear()),
        ("stale", false, |_, content| content.iter_mut().for_each(|byte| *byte ^= 1)),
        ("longer", false, |_, content| content.extend_from_within(34..68)),
        ("invalid length", true, |name, content| {
            if name.starts_with("00000000000000000015") {
                content.truncate(33);
            }
        }),
    ];
    for (label, clean, corrupt) in corruptions {
        let mut found = golden.clone();
        for (name, content) in found.iter_mut().filter(|(name, _)| is_txn(name)) {
            corrupt(name, content);
        }
        let storage = disk_with_files(&found);
        let (mut log, _) = reopen(&storage, &config(), clean, 0);
        log.close().expect("closes");
        let after = read_files(&storage);
        for (name, content) in golden.iter().filter(|(name, _)| is_txn(name)) {
            assert_eq!(after.get(name), Some(content), "{label}: {name}");
        }
    }
}

/// Kafka's files, with indexes of old segments lost or cut short in several ways.
fn files_with_invalid_indexes() -> Vec<(&'static str, BTreeMap<String, Vec<u8>>)> {
    let cut_short = |suffix: &str| {
        let mut files = golden_files();
        files.get_mut(&format!("00000000000000000004.{suffix}")).expect("exists").pop();
        files
    };
    let mut cases = Vec::from(["txnindex", "index", "timeindex"].map(|it| (it, cut_short(it))));

    let mut files = cut_short("txnindex");
    files.remove("00000000000000000015.txnindex").expect("exists");
    cases.push(("later txnindex", files));

    let mut files = golden_files();
    files.retain(|name, _| !name.ends_with("index"));
    cases.push(("rm *index", files.clone()));

    for (_, content) in files.iter_mut().filter(|(name, _)| name.ends_with(".snapshot")) {
        content.truncate(1);
    }
    cases.push(("rm *index, corrupt snapshots", files.clone()));

    files.retain(|name, _| !name.ends_with(".snapshot"));
    cases.push(("rm *index *.snapshot", files));
    cases
}

fn assert_recovers_kafkas_indexes(storage: &SimStorage, context: &str) {
    reopen(storage, &config(), false, END_OFFSET).0.close().expect("closes");
    assert_has_kafkas_indexes(storage, context);
}

fn assert_has_kafkas_indexes(storage: &SimStorage, context: &str) {
    let after = read_files(storage);
    for (name, content) in golden_files().iter().filter(|(name, _)| name.ends_with("index")) {
        assert_eq!(after.get(name), Some(content), "{context}: {name}");
    }
}

/// Cuts the power at each step of `rebuild`, and passes what is left on the disk to `check`.
fn check_power_loss_at_each_step(
    rebuild: impl Fn(&SimStorage) -> Result<(), OpenError>,
    check: impl Fn(&SimStorage, &str),
) {
    for (case, found) in files_with_invalid_indexes() {
        let undisturbed = disk_with_files(&found).crash(CrashMode::Everything);
        rebuild(&undisturbed).expect("recovers");

        for step in 1..=undisturbed.crash_point_count() + 1 {
            let storage = disk_with_files(&found).crash(CrashMode::Everything);
            storage.lose_power_at_step(step);
            drop(rebuild(&storage));

            for mode in (0..8).map(CrashMode::Subset).chain([CrashMode::Names]) {
                check(&storage.crash(mode), &format!("{case}, step {step}, {mode:?}"));
            }
        }
    }
}

#[test]
fn power_loss_during_a_rebuild_leaves_no_wrong_index_in_an_old_segment() {
    check_power_loss_at_each_step(
        |storage| try_open(storage, &config(), true, END_OFFSET, false).map(drop),
        assert_recovers_kafkas_indexes,
    );
}

#[test]
fn power_loss_during_a_recovery_below_the_checkpoint_leaves_no_wrong_index() {
    let rebuild = |storage: &SimStorage| {
        let log = open_with_info(storage, open_info(&config(), false, 0))?;
        log.checkpointed_at(Some(Offset(END_OFFSET))).recover().map(drop)
    };

    check_power_loss_at_each_step(rebuild, assert_recovers_kafkas_indexes);
}

#[test]
fn power_loss_during_an_offline_rebuild_leaves_no_wrong_index() {
    let rebuild = |storage: &SimStorage| {
        let log = open_with_info(storage, open_info(&config(), false, 0))?;
        log.marked_clean(true).recover().map(drop)
    };

    check_power_loss_at_each_step(rebuild, |storage, context| {
        reopen(storage, &config(), true, END_OFFSET).0.close().expect("closes");
        assert_has_kafkas_indexes(storage, context);
    });
}

#[test]
fn lost_indexes_are_rebuilt_without_reading_later_segments() {
    // The positions of an aborted batch's version, and of the last byte of its producer id.
    for position in [344 + 16, 344 + 50] {
        let mut found = golden_files();
        found.retain(|name, _| !(name.contains("04.") && name.ends_with("index")));
        found.get_mut("00000000000000000015.log").expect("exists")[position] ^= 0x40;
        let storage = disk_with_files(&found);

        assert_recovers_kafkas_indexes(&storage, &format!("corrupt byte {position}"));
    }
}

#[test]
fn lost_index_is_rebuilt_without_reading_earlier_segments_of_a_compacted_log() {
    // Snapshot 15 has an open transaction from offset 12 on, whose only batch is removed here.
    let mut found = golden_files();
    let earlier = found.get_mut("00000000000000000004.log").expect("exists");
    earlier.drain(664..743);
    found.get_mut("00000000000000000004.index").expect("exists").clear();

    // A corrupt version, and a lost index.
    found.get_mut("00000000000000000000.log").expect("exists")[16] ^= 0x40;
    found.remove("00000000000000000015.index").expect("exists");
    let storage = disk_with_files(&found);

    reopen(&storage, &config(), true, END_OFFSET);

    let name = "00000000000000000015.txnindex";
    assert_eq!(read_files(&storage)[name], found[name]);
}

#[test]
fn deleted_segment_that_reappears_without_its_index_reopens_no_transaction() {
    // The transaction at offset 13 ends in segment 15, which stays deleted. The log ends before that producer's next one.
    let mut found = golden_files();
    found.retain(|name, _| !name.contains("15.") && !name.ends_with("04.index"));
    found.get_mut("00000000000000000026.log").expect("exists").truncate(393);

    let info = OpenInfo { log_start: Offset(26), ..open_info(&config(), false, 31) };
    let log = open_with_info(&disk_with_files(&found), info).expect("opens");
    let (mut log, _) = log.recover().expect("recovers");

    assert_eq!(log.end_offset(), Offset(31));
    assert_eq!(log.first_unstable_offset(log.end_offset()), None);
}

#[test]
fn unknown_transaction_starts_reject_only_a_log_with_remote_records() {
    let open = |epochs: &str, accept_damage| {
        let mut found = golden_files();
        found.retain(|name, _| !name.contains("00.") && !name.ends_with(".snapshot"));
        found.get_mut("00000000000000000004.txnindex").expect("exists").pop();
        found.insert("leader-epoch-checkpoint".to_owned(), epochs.into());

        let info = OpenInfo { accept_damage, ..open_info(&config(), true, END_OFFSET) };
        open_with_info(&disk_with_files(&found), info).expect("the directory is readable")
    };

    let from_remote_records = "0\n1\n0 0\n";
    let from_first_segment = "0\n1\n0 4\n";

    for rejected in [
        open(from_remote_records, false).possibly_tiered(),
        open(from_first_segment, false).tiered(true),
        open(from_remote_records, true).tiered(true).accepting_unknown_transactions(false),
    ] {
        assert!(matches!(rejected.recover(), Err(OpenError::Malformed { .. })));
    }

    let (_, report) = open(from_remote_records, true).tiered(true).recover().expect("accepted");
    assert!(report.has_unknown_transactions);

    let (_, report) = open(from_first_segment, false).possibly_tiered().recover().expect("local");
    assert!(!report.has_unknown_transactions);
}

#[test]
fn rebuild_that_runs_out_of_space_succeeds_once_space_is_freed() {
    for (case, found) in files_with_invalid_indexes() {
        for free in (0..600).step_by(20) {
            let storage = disk_with_files(&found);
            storage.set_capacity(Some(storage.used() + free));

            match try_open(&storage, &config(), true, END_OFFSET, false) {
                Ok(_) => assert_ne!(free, 0, "{case}"),
                Err(OpenError::Disk { source, .. }) => {
                    assert_eq!(Shortage::of(&source), Some(Shortage::Space), "{case}");
                }
                Err(error) => panic!("{case}: {error}"),
            }

            storage.set_capacity(None);
            assert_recovers_kafkas_indexes(&storage, &format!("{case}, {free} bytes free"));
        }
    }
}

#[test]
fn partial_entry_in_a_segment_without_aborts_is_removed() {
    let name = "00000000000000000000.txnindex";
    let mut found = golden_files();
    found.insert(name.to_owned(), vec![0; 20]);
    let storage = disk_with_files(&found);

    assert_recovers_kafkas_indexes(&storage, "partial entry");
    assert!(read_files(&storage)[name].is_empty());
}

#[test]
fn same_batches_produce_the_same_files_as_kafka() {
    let golden = golden_files();
    let (mut kafka_log, _) = reopen(&disk_with_files(&golden), &config(), true, 0);
    let storage = Arc::new(SimStorage::new());
    let mut our_log = PartitionLog::create(
        Arc::clone(&storage),
        Path::new(PARENT),
        partition(),
        kafka_log.topic_id(),
        Offset(0),
        config(),
        wall_time(0),
    )
    .expect("created");
    for batch in batches(&mut kafka_log) {
        our_log.append_with_offsets(batch.bytes().clone(), wall_time(0)).expect("fits");
    }
    our_log.close().expect("closes");
    let written = read_files(&storage);
    assert_eq!(written.keys().collect::<Vec<_>>(), golden.keys().collect::<Vec<_>>());
    for (name, content) in &golden {
        assert_eq!(written.get(name), Some(content), "{name}");
    }
}

#[test]
fn scrub_finds_and_rebuilds_any_transaction_index_that_changes_what_consumers_read() {
    const NAME: &str = "00000000000000000004.txnindex";
    let intact = golden_files();
    let mut variants = vec![None, Some(Vec::new())];
    for (at, bit) in (0..intact[NAME].len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut content = intact[NAME].clone();
        content[at] ^= 1 << bit;
        variants.push(Some(content));
    }
    let hidden = |log: &mut Log| -> Vec<bool> {
        let is_hidden = |batch: &Batch| {
            let header = batch.header();
            let all = log.aborted_between(Offset::ZERO, header.next_offset()).expect("reads");
            let is_own = |txn: &&AbortedTransaction| Some(txn.producer_id) == header.producer_id;
            !header.attributes.is_control()
                && all
                    .iter()
                    .filter(is_own)
                    .any(|txn| (txn.first_offset..txn.last_offset).contains(&header.base_offset))
        };
        batches(&mut reopen(&disk_with_files(&intact), &config(), true, 0).0)
            .iter()
            .map(is_hidden)
            .collect()
    };
    let scrub = |log: &Log| {
        let job = log.prepare_scrub().expect("has closed segments");
        let verified = job.run(&mut |_| std::ops::ControlFlow::Continue(())).expect("reads");
        log.complete_scrub(job, verified)
    };
    let (mut log, _) = reopen(&disk_with_files(&intact), &config(), true, 0);
    assert_eq!(scrub(&log).findings, []);
    let expected = hidden(&mut log);
    // A Kafka follower may store a last stable offset after the marker.
    let mut files = intact.clone();
    files.get_mut(NAME).expect("has an index")[33] += 1;
    assert_eq!(scrub(&reopen(&disk_with_files(&files), &config(), true, 0).0).findings, []);
    for variant in variants {
        let mut files = intact.clone();
        files.remove(NAME);
        files.extend(variant.clone().map(|content| (NAME.to_owned(), content)));
        let disk = disk_with_files(&files);
        let (mut log, _) = reopen(&disk, &config(), true, 0);
        log.flush().expect("flushes");
        let verified = scrub(&log);
        log.rebuild_indexes(&verified).expect("rebuilds");
        assert_eq!(scrub(&log).findings, [], "{variant:?}");
        assert_eq!(hidden(&mut log), expected, "{variant:?}");
    }
}

#[test]
fn accepting_corruption_in_an_old_segment_truncates_its_transaction_index() {
    let mut files = golden_files();
    assert!(files.contains_key("00000000000000000004.txnindex"));
    files.remove("00000000000000000004.index").expect("has an index");
    files.get_mut("00000000000000000004.log").expect("has a segment")[150] ^= 1;
    let storage = disk_with_files(&files);
    let (mut log, _) = try_open(&storage, &config(), false, END_OFFSET, true).expect("recovers");
    assert_eq!(log.segment_count(), 2);
    let expected = derive_aborted(&batches(&mut log));
    assert_eq!(log.aborted_between(Offset(0), Offset(END_OFFSET)).expect("reads"), expected);
}

#[test]
fn truncation_also_truncates_the_transaction_index() {
    let (mut full_log, _) = reopen(&disk_with_files(&golden_files()), &config(), true, 0);
    let all = batches(&mut full_log);
    for truncate_at in 0..=END_OFFSET {
        let storage = disk_with_files(&golden_files());
        let (mut log, _) = reopen(&storage, &config(), true, 0);
        let end = log.truncate_to(Offset(truncate_at)).expect("cuts");
        let remaining: Vec<_> =
            all.iter().filter(|batch| batch.header().next_offset() <= end).cloned().collect();
        let expected = derive_aborted(&remaining);
        assert_eq!(
            log.aborted_between(Offset(0), end).expect("reads"),
            expected,
            "truncated at {truncate_at}"
        );
        // Appending the remaining batches restores the full index.
        for batch in all.iter().skip(remaining.len()) {
            log.append_with_offsets(batch.bytes().clone(), wall_time(0)).expect("fits");
        }
        log.close().expect("closes");
        let (mut reopened, _) = reopen(&storage, &config(), true, 0);
        let got = reopened.aborted_between(Offset(0), Offset(END_OFFSET)).expect("reads");
        assert_eq!(got, derive_aborted(&all), "truncated at {truncate_at}");
    }
}

#[test]
fn transaction_is_unstable_until_the_high_watermark_passes_its_marker() {
    let (mut full_log, _) = reopen(&disk_with_files(&golden_files()), &config(), true, 0);
    let all = batches(&mut full_log);
    let (_, mut log) = crate::common::create(*config());
    let transactional: Vec<_> = all
        .iter()
        .filter(|batch| batch.header().attributes.is_transactional())
        .take(3)
        .cloned()
        .collect();
    let [first, .., marker] = &transactional[..] else {
        panic!("expected a transaction with two records and a marker")
    };
    assert!(marker.header().attributes.is_control());
    for batch in &transactional {
        log.append_with_offsets(batch.bytes().clone(), wall_time(0)).expect("fits");
    }
    let open_at = Some(first.header().base_offset);
    let at_marker = marker.header().base_offset;
    assert_eq!(log.first_open_transaction(), None);
    assert_eq!(log.first_unstable_offset(at_marker), open_at);
    assert_eq!(log.first_unstable_offset(at_marker.next()), None);
    assert_eq!(log.first_unstable_offset(at_marker), None, "the high watermark never decreases");
}
