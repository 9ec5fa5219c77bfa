//! A log moves back and forth between two log directories during appends, truncations and record deletions. The power
//! fails at every disk access: a current log or a complete future log must remain, with all durable records.

#![allow(clippy::print_stderr, reason = "prints the crash point on failure")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{
    Log, client_batch, config, create, partition, read_offsets, read_records, wall_time,
};
use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{
    LogConfig, OpenInfo, PartitionLog, Relocation, Storage, StorageFile, UnrecoveredLog,
    future_dir_name,
};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_types::{LeaderEpoch, Offset, Timestamp, Uuid};

const LOG_DIRS: [&str; 2] = ["a", "b"];
const STEPS: usize = 40;

fn log_config() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 400, index_interval_bytes: 100, ..config() })
}

/// The expected content of the log: the number in each record, by offset.
#[derive(Clone, Debug, Default)]
struct Model {
    numbers: Vec<u64>,
    /// The numbers as they were before a truncation that is still in progress.
    before_truncation: Option<Vec<u64>>,
    durable: u64,
    last_number: u64,
}

impl Model {
    fn end(&self) -> u64 {
        self.numbers.len() as u64
    }
}

struct MoveRunner {
    storage: Arc<SimStorage>,
    log: Log,
    relocation: Option<Relocation<SimStorage>>,
    model: Model,
    epoch: LeaderEpoch,
    moves: u8,
}

impl MoveRunner {
    fn new(storage: Arc<SimStorage>) -> Option<Self> {
        let (parent, start) = (Path::new("a"), Offset(0));
        let args = (storage.clone(), partition(), log_config());
        let log =
            PartitionLog::create(args.0, parent, args.1, None, start, args.2, wall_time(0)).ok()?;
        let (relocation, model, epoch, moves) = (None, Model::default(), LeaderEpoch(1), 0);
        Some(Self { storage, log, relocation, model, epoch, moves })
    }

    /// Executes a step; returns `None` if the power failed.
    fn step(&mut self, random: &mut Random) -> Option<()> {
        let fraction = random.below(256);
        match random.below(16) {
            0..=4 => self.append(1 + fraction % 3),
            5 | 6 => self.flush(),
            7 => self.truncate(fraction),
            8 => {
                let (start, end) = (self.log.log_start_offset(), self.log.end_offset());
                let to =
                    Offset(start.0 + (self.model.durable.max(start.0) - start.0) * fraction / 255);
                self.log.delete_records(to, end).ok().map(drop)
            }
            9..=12 => self.copy(usize::try_from(1 + fraction * 2).expect("small")),
            13 => self.relocation.as_mut().map_or(Some(()), |relocation| relocation.flush().ok()),
            _ => self.complete_move(),
        }
    }

    fn append(&mut self, count: u64) -> Option<()> {
        let values: Vec<_> =
            (1..=count).map(|one| (self.model.last_number + one).to_string()).collect();
        let values: Vec<_> = values.iter().map(String::as_str).collect();
        self.model.numbers.extend(self.model.last_number + 1..=self.model.last_number + count);
        self.model.last_number += count;
        let prepared = client_batch(&self.log, &values);
        self.log.append(&prepared, self.epoch, wall_time(5)).ok().map(drop)
    }

    fn flush(&mut self) -> Option<()> {
        self.model.durable = self.log.flush().ok()?.0;
        Some(())
    }

    /// Truncates, as a follower does after an election.
    fn truncate(&mut self, fraction: u64) -> Option<()> {
        let start = self.log.log_start_offset().0;
        let to = start + (self.model.end() - start) * fraction / 255;
        self.model.before_truncation = Some(self.model.numbers.clone());
        // No record has to survive: truncation removes whole batches, and one may begin below the log start offset.
        self.model.durable = 0;
        let end = self.log.truncate_to(Offset(to)).ok()?.0;
        self.model.before_truncation = None;
        self.model.numbers.truncate(usize::try_from(end).expect("small"));
        self.epoch = LeaderEpoch(self.epoch.0 + 1);
        self.log.start_epoch(self.epoch);
        self.flush()
    }

    fn copy(&mut self, bytes: usize) -> Option<()> {
        if self.relocation.is_none() {
            self.moves += 1;
            let target_index = self.log.dir().starts_with("a").into();
            let parent: &str = LOG_DIRS.get::<usize>(target_index).expect("two");
            let (storage, unique) = (self.storage.clone(), Uuid([self.moves; 16]));
            let started =
                Relocation::begin(&mut self.log, storage, Path::new(parent), unique, wall_time(5));
            self.relocation = Some(started.ok()?);
        }
        let relocation = self.relocation.as_mut()?;
        let job = relocation.prepare_copy(&mut self.log, bytes, wall_time(5)).ok()?;
        let records = job.read().ok()?;
        relocation.append(&job, records, wall_time(5)).ok()
    }

    fn complete_move(&mut self) -> Option<()> {
        let Some(relocation) = self.relocation.take() else { return Some(()) };
        let unique = Uuid([self.moves; 16]);
        let old = relocation.replace_current_log(&mut self.log, unique, wall_time(5)).ok()?;
        self.model.durable = self.log.flushed_to().0;
        self.storage.remove_dir_all(&old).ok()
    }
}

fn open(storage: &SimStorage, dir: PathBuf) -> Log {
    let info = OpenInfo {
        partition: partition(),
        topic_id: None,
        clean: false,
        recovery_point: Offset(0),
        log_start: Offset(0),
        config: log_config(),
        accept_damage: true,
        now: wall_time(0),
    };
    let log = UnrecoveredLog::open(Arc::new(storage.clone()), dir, info).expect("opens");
    log.recover().expect("recovers").0
}

/// Opens the logs as broker startup does, and completes the move.
fn restart(storage: &SimStorage) -> Option<Log> {
    let dirs =
        LOG_DIRS.iter().flat_map(|parent| storage.list(Path::new(parent)).unwrap_or_default());
    let is_non_empty = |dir: &PathBuf| storage.list(dir).is_ok_and(|files| !files.is_empty());
    let (mut current, mut future) = (Vec::new(), Vec::new());
    for dir in dirs.map(|entry| entry.path).filter(is_non_empty) {
        let name = dir.file_name().expect("path has a file name").to_string_lossy().into_owned();
        if name == partition().to_string() {
            current.push(dir);
        } else if name.ends_with("-future") {
            future.push(dir);
        }
    }
    assert!(current.len() <= 1 && future.len() <= 1, "{current:?} {future:?}");
    match (current.pop(), future.pop()) {
        (Some(current), None) => Some(open(storage, current)),
        (Some(current), Some(future)) => {
            let mut log = open(storage, current);
            let relocation = Relocation::resume(open(storage, future), &log).expect("resumes");
            relocation
                .replace_current_log(&mut log, Uuid([99; 16]), wall_time(5))
                .map_err(|e| e.1)
                .expect("moves");
            Some(log)
        }
        (None, Some(future)) => {
            let mut log = open(storage, future);
            log.promote().expect("promoted");
            Some(log)
        }
        (None, None) => None,
    }
}

fn check_after_crash(disk: &SimStorage, model: &Model) {
    let Some(mut log) = restart(disk) else {
        assert_eq!(model.durable, 0, "a log with durable records is missing");
        return;
    };
    let (start, end) = (log.log_start_offset().0, log.end_offset().0);
    assert!(model.durable <= end, "durable records are missing: the log ends at {end}");
    let got: Vec<u64> = read_records(&mut log)
        .iter()
        .map(|record| String::from_utf8_lossy(record.value.as_ref().expect("one")).parse())
        .collect::<Result<_, _>>()
        .expect("numbers");
    assert_eq!(got.len() as u64, end - start, "every offset has a record");
    let matches = |numbers: &Vec<u64>| {
        let from = usize::try_from(start).expect("small");
        numbers.get(from..from + got.len()).is_some_and(|expected| expected == got)
    };
    let matches_model =
        matches(&model.numbers) || model.before_truncation.as_ref().is_some_and(matches);
    assert!(matches_model, "unexpected records from offset {start}: {got:?}");
    let prepared = client_batch(&log, &["1"]);
    log.append(&prepared, LeaderEpoch(1000), wall_time(5)).expect("appends after recovery");
    log.flush().expect("flushes");
    let reopened = restart(&disk.crash(CrashMode::Nothing)).expect("the log exists");
    assert_eq!(reopened.end_offset().0, end + 1);
}

/// On a panic, prints which crash was being checked.
struct CrashContext<'a>(usize, CrashMode, &'a Model);

impl Drop for CrashContext<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("power lost at step {}, crash mode {:?}: {:?}", self.0, self.1, self.2);
        }
    }
}

fn run_workload(storage: &Arc<SimStorage>, seed: u64) -> (Model, u8) {
    let mut random = Random::new(seed);
    let Some(mut runner) = MoveRunner::new(storage.clone()) else { return (Model::default(), 0) };
    for _ in 0..STEPS {
        if runner.step(&mut random).is_none() {
            break;
        }
    }
    (runner.model, runner.moves)
}

#[test]
fn move_survives_power_loss_at_every_step() {
    let (mut images, mut moves, mut seed) = (0, 0, seed(1));
    while images < case_count(20_000) {
        let replay = format!(
            "OTTLA_CASES=1 OTTLA_SEED={seed} cargo test -p ottla-log --test it relocate_model"
        );
        let replay = ReplayHint::new(replay);
        let baseline = Arc::new(SimStorage::new());
        moves += u64::from(run_workload(&baseline, seed).1);
        for point in 1..=baseline.crash_point_count() {
            let storage = Arc::new(SimStorage::new());
            storage.lose_power_at_step(point);
            let (model, _) = run_workload(&storage, seed);
            let crash_seed = seed.wrapping_mul(0x9e37_79b9).wrapping_add(point as u64);
            for mode in [
                CrashMode::Nothing,
                CrashMode::Everything,
                CrashMode::Names,
                CrashMode::Content,
                CrashMode::Prefix(crash_seed),
                CrashMode::Subset(crash_seed),
            ] {
                let context = CrashContext(point, mode, &model);
                check_after_crash(&storage.crash(mode), &model);
                drop(context);
                images += 1;
            }
        }
        drop(replay);
        seed += 1;
    }
    assert!(case_count(20_000) < 20_000 || moves > 10, "{images} images, {moves} moves");
    assert!(future_dir_name(&partition(), Uuid([1; 16])).ends_with("-future"));
}

#[test]
fn a_log_that_ends_in_a_compaction_gap_can_be_moved() {
    let (storage, mut log) = create(LogConfig { compact: true, ..config() });
    // The second batch is so far ahead that it starts a segment at its own offset.
    let gap_end = Offset(3 << 31);
    for base in [0, gap_end.0] {
        let mut batch = BatchBuilder::new(Compression::None)
            .base_offset(Offset(base))
            .leader_epoch(LeaderEpoch(1));
        batch.push_pair(Timestamp(1), Some(b"k"), Some(b"v"));
        log.append_as_follower(batch.build().unwrap(), LeaderEpoch(1), wall_time(5)).unwrap();
    }
    assert_eq!(log.truncate_to(gap_end).unwrap(), gap_end);
    storage.create_dir(Path::new("b")).unwrap();
    let relocation =
        Relocation::begin(&mut log, storage, Path::new("b"), Uuid([1; 16]), wall_time(5)).unwrap();
    relocation
        .replace_current_log(&mut log, Uuid([2; 16]), wall_time(5))
        .map_err(|failed| failed.1)
        .unwrap();
    assert_eq!((log.end_offset(), read_offsets(&mut log)), (gap_end, vec![0]));
}

/// The checksum does not cover a batch's base offset, so only its neighbors reveal that it is wrong.
#[test]
fn a_move_never_skips_records_because_of_a_corrupt_base_offset() {
    const BATCHES: u64 = 24;
    let mut failed = 0;
    for (corrupt, bit) in (0..BATCHES).flat_map(|batch| (0..8).map(move |bit| (batch, bit))) {
        for max_bytes in [1, 200, 1 << 20] {
            let (storage, mut log) = create(LogConfig { segment_bytes: 600, ..config() });
            for offset in 0..BATCHES {
                let before = log.size_bytes();
                log.append(&client_batch(&log, &["v"]), LeaderEpoch(1), wall_time(5)).unwrap();
                if offset == corrupt {
                    let base = log.active_segment_base().0;
                    let file = storage.open(&log.dir().join(format!("{base:020}.log"))).unwrap();
                    let position = (offset - base) * (log.size_bytes() - before) as u64;
                    file.write_at(&[&(offset ^ (1 << bit)).to_be_bytes()], position).unwrap();
                }
            }
            let size = log.size_bytes();
            storage.create_dir(Path::new("b")).unwrap();
            let copy = || {
                let (parent, id) = (Path::new("b"), Uuid([1; 16]));
                let mut moving =
                    Relocation::begin(&mut log, storage, parent, id, wall_time(5)).ok()?;
                for _ in 0..BATCHES {
                    let job = moving.prepare_copy(&mut log, max_bytes, wall_time(5)).ok()?;
                    moving.append(&job, job.read().ok()?, wall_time(5)).ok()?;
                }
                moving.replace_current_log(&mut log, Uuid([2; 16]), wall_time(5)).ok()
            };
            failed += u64::from(copy().is_none());
            assert_eq!(
                log.size_bytes(),
                size,
                "batch {corrupt}, bit {bit}, {max_bytes} bytes per job"
            );
        }
    }
    assert_eq!(failed, BATCHES * 8 * 3);
}

#[test]
fn a_move_starts_over_if_the_log_was_emptied_and_fetched_again() {
    let (storage, mut log) = create(LogConfig { compact: true, ..config() });
    let fetch = |log: &mut Log, base| {
        let mut batch = BatchBuilder::new(Compression::None)
            .base_offset(Offset(base))
            .leader_epoch(LeaderEpoch(1));
        batch.push_pair(Timestamp(1), Some(b"k"), Some(b"v"));
        log.append_as_follower(batch.build().unwrap(), LeaderEpoch(1), wall_time(5)).unwrap();
    };
    (0..3).for_each(|base| fetch(&mut log, base));
    storage.create_dir(Path::new("b")).unwrap();
    let mut moving =
        Relocation::begin(&mut log, storage, Path::new("b"), Uuid([1; 16]), wall_time(5)).unwrap();
    let job = moving.prepare_copy(&mut log, 1 << 20, wall_time(5)).unwrap();
    moving.append(&job, job.read().unwrap(), wall_time(5)).unwrap();
    log.quarantine_from(Offset::ZERO, wall_time(5)).unwrap();
    for base in [0, 3] {
        fetch(&mut log, base);
    }
    moving
        .replace_current_log(&mut log, Uuid([2; 16]), wall_time(5))
        .map_err(|failed| failed.1)
        .unwrap();
    assert_eq!(read_offsets(&mut log), [0, 3]);
}
