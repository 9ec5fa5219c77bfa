//! A recovery that finds corruption that it must not repair leaves the directory unchanged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_log::storage::{DirEntry, SimStorage};
use ottla_log::{LogConfig, OpenError, OpenInfo, Storage, StorageFile, UnrecoveredLog};
use ottla_types::{LeaderEpoch, Offset, TopicId, Uuid};

use crate::common::{DIR, client_batch, config, create, partition, wall_time};

/// Number of single-record batches; each segment holds several.
const BATCHES: u64 = 40;

fn path(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

fn copy(storage: &SimStorage, from: &str, to: &str) {
    let content = storage.read_small(&path(from)).expect("reads").expect("file exists");
    storage.create(&path(to)).expect("creates").write_at(&[&content], 0).expect("writes");
}

/// A log whose directory needs every kind of recovery work. Also returns the base offsets of its segments.
fn log_needing_recovery() -> (SimStorage, Vec<u64>) {
    let (storage, mut log) = create(LogConfig { segment_bytes: 500, ..config() });
    for number in 0..BATCHES {
        let epoch = LeaderEpoch(u32::try_from(number / 10).expect("small"));
        log.append(&client_batch(&log, &["value"]), epoch, wall_time(5)).expect("appends");
    }
    log.close().expect("closes");
    let bases: Vec<u64> = storage
        .list(Path::new(DIR))
        .expect("lists")
        .iter()
        .filter_map(|entry| entry.name.strip_suffix(".log")?.parse().ok())
        .collect();
    assert!(bases.len() > 5, "{bases:?}");
    let name =
        |at: usize, suffix: &str| format!("{:020}{suffix}", bases.get(at).expect("segment exists"));
    // A missing index, an index with an invalid length, and an orphaned index.
    storage.remove_file(&path(&name(1, ".index"))).expect("removes");
    storage.open(&path(&name(2, ".timeindex"))).expect("opens").set_len(5).expect("cuts");
    copy(&storage, &name(0, ".index"), "00000000000000009999.index");
    // A file of a deleted segment, an unfinished compaction swap, and a snapshot beyond the log end offset.
    copy(&storage, &name(0, ".log"), &name(0, ".log.deleted"));
    for suffix in [".log", ".index", ".timeindex"] {
        copy(&storage, &name(3, suffix), &name(3, &format!("{suffix}.swap")));
    }
    copy(&storage, &name(0, ".log"), "00000000000000009999.snapshot");
    storage.remove_file(&path("leader-epoch-checkpoint")).expect("removes");
    ((*storage).clone(), bases)
}

fn open(storage: &SimStorage, clean: bool, recovery_point: u64) -> Result<Offset, OpenError> {
    let info = OpenInfo {
        partition: partition(),
        topic_id: Some(TopicId(Uuid::from_parts(1, 2))),
        clean,
        recovery_point: Offset(recovery_point),
        log_start: Offset(0),
        config: Arc::new(config()),
        accept_damage: false,
        now: wall_time(9),
    };
    let log = UnrecoveredLog::open(Arc::new(storage.clone()), PathBuf::from(DIR), info)?;
    Ok(log.recover()?.0.end_offset())
}

fn dir_contents(storage: &SimStorage) -> Vec<(DirEntry, Option<Vec<u8>>)> {
    let mut entries = storage.list(Path::new(DIR)).expect("lists");
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    let read = |entry: DirEntry| (entry.clone(), storage.read_small(&entry.path).expect("reads"));
    entries.into_iter().map(read).collect()
}

#[test]
fn unrepairable_corruption_leaves_the_directory_unchanged() {
    let corrupt = |segment: usize, position: u64| {
        let (storage, bases) = log_needing_recovery();
        let file = storage.open(&path(&format!("{:020}.log", bases[segment]))).expect("opens");
        file.write_at(&[&[0xAA; 8]], position).expect("writes");
        storage
    };
    let last = log_needing_recovery().1.len() - 1;
    let cases = [
        ("corrupt record before the recovery point", corrupt(4, 70), false, BATCHES),
        ("corrupt record followed by segments", corrupt(last - 1, 70), false, 0),
        ("corrupt record followed by batches", corrupt(last, 70), false, 0),
        ("corrupt header found while rebuilding epochs", corrupt(4, 8), true, BATCHES),
        ("missing records", log_needing_recovery().0, true, BATCHES + 1),
    ];
    for (label, storage, clean, recovery_point) in cases {
        let before = dir_contents(&storage);
        let opened = open(&storage, clean, recovery_point);
        assert!(matches!(opened, Err(OpenError::Corrupt { .. })), "{label}: {opened:?}");
        assert_eq!(dir_contents(&storage), before, "{label}");
    }
}

#[test]
fn same_directory_without_corruption_is_repaired() {
    for clean in [false, true] {
        let (storage, bases) = log_needing_recovery();
        assert_eq!(open(&storage, clean, 0).expect("opens"), Offset(BATCHES));
        let names: Vec<_> =
            dir_contents(&storage).into_iter().map(|(entry, _)| entry.name).collect();
        let is_leftover = |name: &&String| name.contains("9999") || name.ends_with(".swap");
        assert_eq!(names.iter().find(is_leftover), None, "{names:?}");
        for suffix in [".log", ".index", ".timeindex"] {
            let found = names.iter().filter(|name| name.ends_with(suffix));
            assert_eq!(found.count(), bases.len(), "{suffix}: {names:?}");
        }
        assert!(names.iter().any(|name| name == "partition.metadata"), "{names:?}");
    }
}
