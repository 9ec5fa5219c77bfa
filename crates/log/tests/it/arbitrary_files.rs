//! A directory of arbitrary files is either opened or rejected, without panicking or using much memory.
#![allow(clippy::indexing_slicing, reason = "test code may panic")]

use std::path::Path;
use std::sync::Arc;

use crate::common::{DIR, batch, client_batch, config, partition, wall_time};
use ottla_log::storage::SimStorage;
use ottla_log::{LogConfig, OpenInfo, PartitionLog, Storage, StorageFile as _, UnrecoveredLog};
use ottla_testkit::case_count;
use ottla_types::{LeaderEpoch, Offset};
use proptest::prelude::*;

const SUFFIXES: [&str; 14] = [
    ".log",
    ".index",
    ".timeindex",
    ".txnindex",
    ".snapshot",
    ".log.swap",
    ".index.swap",
    ".log.cleaned",
    ".timeindex.cleaned",
    ".log.deleted",
    ".snapshot.deleted",
    ".log.tmp",
    "-7.quarantine",
    ".log.swap.swap",
];

/// The name of a segment file or another known file, or an arbitrary name.
fn file_name() -> impl Strategy<Value = String> {
    let segment = (0..40_u64, 0..SUFFIXES.len())
        .prop_map(|(offset, suffix)| format!("{offset:020}{}", SUFFIXES[suffix]));
    let known = prop_oneof![Just("leader-epoch-checkpoint"), Just("partition.metadata")];
    prop_oneof![8 => segment, 1 => known.prop_map(str::to_owned), 1 => "[a-z0-9][a-z0-9.-]{0,30}"]
}

/// A mix of batches, a header whose length exceeds the file, checkpoint text and arbitrary bytes, with a few bytes
/// overwritten.
fn file_content() -> impl Strategy<Value = Vec<u8>> {
    let piece = prop_oneof![
        4 => (0..40_u8, 1..4_usize).prop_map(|(offset, records)| {
            let mut bytes = batch(&["x", "yy", "zzz"][..records]).to_vec();
            bytes[7] = offset;
            bytes
        }),
        1 => prop::collection::vec(any::<u8>(), 0..100),
        1 => Just(vec![0, 0, 0, 0, 0, 0, 0, 9, 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0, 2]),
        1 => Just(b"0\n2\n0 0\n3 7\n".to_vec()),
        1 => Just(vec![0, 1, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff]),
    ];
    let pieces = prop::collection::vec(piece, 0..6).prop_map(|pieces| pieces.concat());
    (pieces, prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3)).prop_map(
        |(mut bytes, changes)| {
            for (at, byte) in changes.iter().filter(|_| !bytes.is_empty()).collect::<Vec<_>>() {
                let at = at.index(bytes.len());
                bytes[at] = *byte;
            }
            bytes
        },
    )
}

/// Opens the directory, then reads and appends as a broker would.
fn open_and_exercise(
    storage: Arc<SimStorage>,
    clean: bool,
    accept_corruption: bool,
    [recovery_point, log_start]: [u64; 2],
) {
    let info = OpenInfo {
        partition: partition(),
        topic_id: None,
        clean,
        recovery_point: Offset(recovery_point),
        log_start: Offset(log_start),
        config: Arc::new(LogConfig { segment_bytes: 1000, ..config() }),
        accept_damage: accept_corruption,
        now: wall_time(1),
    };
    let opened = UnrecoveredLog::open(storage, Path::new(DIR).to_path_buf(), info);
    let Ok((mut log, _)) = opened.and_then(UnrecoveredLog::recover) else { return };
    let (first, end) = (log.log_start_offset(), log.end_offset());
    assert!(first <= end, "{first} <= {end}");
    let mut from = first;
    while from < end {
        match log.read(from, 1 << 16, end, true) {
            Ok(slice) if from < slice.next_offset => from = slice.next_offset,
            _ => break,
        }
    }
    let _ = log.aborted_between(first, end);
    check_append(&mut log, end);
}

fn check_append(log: &mut PartitionLog<SimStorage>, end: Offset) {
    let prepared = client_batch(log, &["after"]);
    // After a clean shutdown the recorded log end offset is trusted; only the first append checks it.
    if let Ok(info) = log.append(&prepared, LeaderEpoch(1000), wall_time(2)) {
        assert_eq!(info.base_offset, end);
        log.flush().expect("no disk fault is injected");
    }
}

/// Found by `cargo xtask nightly fuzz`.
#[test]
fn last_batch_below_segment_base_offset_is_rejected() {
    let storage = Arc::new(SimStorage::new());
    storage.create_dir(Path::new(crate::common::PARENT)).expect("creates");
    storage.create_dir(Path::new(DIR)).expect("creates");
    let file = storage.create(&Path::new(DIR).join(format!("{:020}.log", 9))).expect("creates");
    file.write_at(&[&batch(&["x"])], 0).expect("writes");
    open_and_exercise(storage, true, true, [0, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: u32::try_from(case_count(2000)).unwrap_or(u32::MAX),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn arbitrary_directory_is_opened_or_rejected(
        files in prop::collection::btree_map(file_name(), file_content(), 0..8),
        clean: bool,
        accept_corruption: bool,
        offsets in prop::array::uniform2(0..40_u64),
    ) {
        let storage = Arc::new(SimStorage::new());
        storage.create_dir(Path::new(crate::common::PARENT)).expect("creates");
        storage.create_dir(Path::new(DIR)).expect("creates");
        for (name, content) in &files {
            let file = storage.create(&Path::new(DIR).join(name)).expect("creates");
            file.write_at(&[content], 0).expect("writes");
        }
        open_and_exercise(storage, clean, accept_corruption, offsets);
    }
}
