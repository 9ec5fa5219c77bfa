//! A log moves to another log directory during appends, and the power fails at every sync of the move: a current log or
//! a complete future log must remain, with all records that were reported as durable.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{Log, client_batch, config, partition, read_records, read_values, wall_time};
use crate::crash::stride;
use ottla_log::storage::{CrashMode, Fault, Operation, SimStorage};
use ottla_log::{
    LogConfig, OpenInfo, PartitionLog, Relocation, Storage, UnrecoveredLog, future_dir_name,
};
use ottla_testkit::scaled;
use ottla_types::{LeaderEpoch, Offset, Uuid};

const OLD_DIR: &str = "a/t-0";
const NEW_DIR: &str = "b/t-0";
const FUTURE_ID: Uuid = Uuid([7; 16]);
const IN_DOUBT: &str = "in doubt: ";

fn log_config() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 400, index_interval_bytes: 100, ..config() })
}

fn create(storage: &Arc<SimStorage>) -> Option<Log> {
    let (parent, start) = (Path::new("a"), Offset(0));
    PartitionLog::create(
        storage.clone(),
        parent,
        partition(),
        None,
        start,
        log_config(),
        wall_time(0),
    )
    .ok()
}

fn append(log: &mut Log, count: u64) -> Option<()> {
    for _ in 0..count {
        let next = log.end_offset().0.to_string();
        let prepared = client_batch(log, &[&next, "second"]);
        log.append(&prepared, LeaderEpoch(1), wall_time(5)).ok()?;
    }
    Some(())
}

fn start_relocation(log: &mut Log, storage: &Arc<SimStorage>) -> Option<Relocation<SimStorage>> {
    Relocation::begin(log, storage.clone(), Path::new("b"), FUTURE_ID, wall_time(5)).ok()
}

fn copy_step(relocation: &mut Relocation<SimStorage>, log: &mut Log, bytes: usize) -> Option<()> {
    let job = relocation.prepare_copy(log, bytes, wall_time(5)).ok()?;
    let records = job.read().ok()?;
    relocation.append(&job, records, wall_time(5)).ok()
}

/// Appends, moves the log in small steps between more appends, and appends again. Stores the durable offset in
/// `durable`.
fn run_workload(storage: &Arc<SimStorage>, durable: &mut u64) -> Option<()> {
    let mut log = create(storage)?;
    append(&mut log, 12)?;
    *durable = log.flush().ok()?.0;
    let mut relocation = start_relocation(&mut log, storage)?;
    for round in 0..6 {
        copy_step(&mut relocation, &mut log, 300)?;
        append(&mut log, 1)?;
        if round % 2 == 0 {
            *durable = log.flush().ok()?.0;
            relocation.flush().ok()?;
        }
    }
    relocation.replace_current_log(&mut log, Uuid([9; 16]), wall_time(5)).ok()?;
    *durable = log.flush().ok()?.0;
    append(&mut log, 3)?;
    *durable = log.flush().ok()?.0;
    Some(())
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

fn has_files(storage: &SimStorage, dir: &str) -> bool {
    storage.list(Path::new(dir)).is_ok_and(|entries| !entries.is_empty())
}

/// Opens the logs as broker startup does, and completes the move.
fn restart(storage: &SimStorage, context: &str) -> Option<Log> {
    let future = Path::new("b").join(future_dir_name(&partition(), FUTURE_ID));
    let (old, new) = (has_files(storage, OLD_DIR), has_files(storage, NEW_DIR));
    let has_future = has_files(storage, &future.to_string_lossy());
    let in_doubt = context.starts_with(IN_DOUBT);
    assert!(in_doubt || !(old && new), "two current logs: {context}");
    if old && new {
        // The move failed, so the metadata still names the old directory, and the new one is stray.
        storage.rename(Path::new(NEW_DIR), Path::new("b/t-0-stray")).expect("renames");
        return restart(storage, context);
    }
    assert!(!(new && has_future), "both the promoted log and the future log exist: {context}");
    if new {
        return Some(open(storage, NEW_DIR.into()));
    }
    if old {
        let mut log = open(storage, OLD_DIR.into());
        let mut relocation = match has_future {
            true => Relocation::resume(open(storage, future), &log).expect("resumes"),
            false => start_relocation(&mut log, &Arc::new(storage.clone())).expect("begins"),
        };
        copy_step(&mut relocation, &mut log, 300).expect("copies");
        relocation
            .replace_current_log(&mut log, Uuid([9; 16]), wall_time(5))
            .map_err(|e| e.1)
            .expect("moves");
        return Some(log);
    }
    if has_future {
        let mut log = open(storage, future);
        log.promote().expect("promoted");
        return Some(log);
    }
    None
}

#[test]
fn move_survives_power_loss_at_every_sync() {
    let storage = Arc::new(SimStorage::new());
    run_workload(&storage, &mut 0).expect("the workload completes without a power cut");
    let syncs = storage.syncs();
    assert!(syncs > 15, "too few syncs for a meaningful test: {syncs}");
    let mut states = 0;
    for sync in 1..=syncs {
        let storage = Arc::new(SimStorage::new());
        storage.lose_power_at_sync(sync);
        let mut durable = 0;
        run_workload(&storage, &mut durable);
        let mut modes = vec![CrashMode::Nothing, CrashMode::Everything];
        modes.extend((0..scaled(20)).map(|seed| CrashMode::Prefix(seed * 7919 + sync as u64)));
        for mode in modes {
            let context = format!("sync {sync}, {mode:?}, durable {durable}");
            states += check_after_crash(&storage.crash(mode), durable, &context);
        }
    }
    assert!(states > scaled(250), "only {states} states");
}

#[test]
fn move_survives_any_io_error() {
    let (mut states, mut failed_sites) = (0, BTreeSet::new());
    for full in [false, true] {
        for call in (1..).step_by(stride()) {
            let storage = Arc::new(SimStorage::new());
            storage.record_sites();
            let fault = Fault::any().nth(call);
            storage.inject(if full { fault.disk_full() } else { fault });
            let mut durable = 0;
            run_workload(&storage, &mut durable);
            let sites = storage.sites();
            let Some(failed_site) = sites.iter().find_map(|(site, hit)| hit.then_some(*site))
            else {
                break;
            };
            failed_sites.insert(failed_site);
            storage.clear_faults();
            for mode in [CrashMode::Everything, CrashMode::Nothing, CrashMode::Prefix(call as u64)]
            {
                // After a failed directory sync and a power cut, the state of the directory's entries is unknown.
                let doubt =
                    failed_site.operation == Operation::SyncDir && mode != CrashMode::Everything;
                let doubt = if doubt { IN_DOUBT } else { "" };
                let context =
                    format!("{doubt}call {call}, {failed_site:?}, {mode:?}, durable {durable}");
                states += check_after_crash(&storage.crash(mode), durable, &context);
            }
        }
    }
    assert!(
        states > scaled(500) && failed_sites.len() > scaled(15),
        "{states} states, {} fault sites",
        failed_sites.len()
    );
}

/// If `replace_current_log` fails for lack of file descriptors, `restore_dir_name` leaves the log durably in its old
/// directory.
#[test]
fn log_keeps_its_directory_if_the_switch_runs_out_of_descriptors() {
    for nth in 1.. {
        let storage = Arc::new(SimStorage::new());
        let mut log = create(&storage).unwrap();
        append(&mut log, 3).unwrap();
        let relocation = start_relocation(&mut log, &storage).unwrap();
        storage.inject(Fault::any().out_of_descriptors().nth(nth).persistent());
        if relocation.replace_current_log(&mut log, Uuid([9; 16]), wall_time(5)).is_ok() {
            assert!(5 < nth);
            break;
        }
        storage.clear_faults();
        log.restore_dir_name().unwrap();
        for seed in 0..20 {
            assert!(
                has_files(&storage.crash(CrashMode::Prefix(seed)), OLD_DIR),
                "call {nth}, seed {seed}"
            );
        }
    }
}

fn check_after_crash(disk: &SimStorage, durable: u64, context: &str) -> u64 {
    let Some(mut log) = restart(disk, context) else {
        assert_eq!(durable, 0, "{context}");
        return 0;
    };
    assert!(
        durable <= log.end_offset().0,
        "durable records are missing: {context}, end {}",
        log.end_offset()
    );
    for (number, record) in read_records(&mut log).iter().enumerate() {
        let text = if number % 2 == 0 { number.to_string() } else { "second".to_owned() };
        assert_eq!(record.value.as_deref(), Some(text.as_bytes()), "{context}");
    }
    append(&mut log, 1).expect("appends after recovery");
    log.flush().expect("flushes");
    let end = log.end_offset();
    let reopened = restart(&disk.crash(CrashMode::Nothing), context).expect("the log exists");
    assert_eq!(reopened.end_offset(), end, "{context}");
    1
}

#[test]
fn move_follows_record_deletion_and_keeps_the_leader_epoch() {
    let storage = Arc::new(SimStorage::new());
    let mut log = create(&storage).expect("created");
    append(&mut log, 10).expect("appends");
    let end = log.end_offset();
    // The log starts in the middle of a batch, so the entire batch is copied.
    log.delete_records(Offset(3), end).expect("deletes");
    let mut relocation = start_relocation(&mut log, &storage).expect("begins");
    copy_step(&mut relocation, &mut log, 1).expect("copies one batch");
    assert_eq!(relocation.future().end_offset(), Offset(4));
    assert_eq!(relocation.future().log_start_offset(), Offset(3));
    // Retention deletes records that were not copied yet.
    log.delete_records(Offset(12), end).expect("deletes");
    copy_step(&mut relocation, &mut log, 1).expect("copies the next batch");
    assert_eq!(relocation.future().log_start_offset(), Offset(12));
    log.start_epoch(LeaderEpoch(4));
    let old =
        relocation.replace_current_log(&mut log, Uuid([9; 16]), wall_time(5)).map_err(|e| e.1);
    assert_eq!(old.expect("moves").to_string_lossy(), format!("a/t-0.{}-delete", "09".repeat(16)));
    assert_eq!(log.dir(), Path::new(NEW_DIR));
    assert_eq!((log.log_start_offset(), log.end_offset()), (Offset(12), end));
    assert_eq!(log.latest_epoch(), Some(LeaderEpoch(4)));
    assert_eq!(log.flushed_to(), end);
    assert_eq!(read_values(&mut log).len(), 8);
}

#[test]
fn move_follows_truncation_of_the_current_log() {
    let storage = Arc::new(SimStorage::new());
    let mut log = create(&storage).expect("created");
    append(&mut log, 10).expect("appends");
    let mut relocation = start_relocation(&mut log, &storage).expect("begins");
    copy_step(&mut relocation, &mut log, 300).expect("copies");
    // A new leader replaces the last records after the copy is planned but before they are read.
    let job = relocation.prepare_copy(&mut log, 1 << 20, wall_time(5)).expect("plans");
    log.truncate_to(Offset(6)).expect("truncates");
    for value in ["new", "newer"] {
        let prepared = client_batch(&log, &[value]);
        log.append(&prepared, LeaderEpoch(2), wall_time(5)).expect("appends");
    }
    relocation
        .append(&job, job.read().expect("reads"), wall_time(5))
        .expect("appends the records that remain");
    let expected = read_values(&mut log);
    relocation
        .replace_current_log(&mut log, Uuid([9; 16]), wall_time(5))
        .map_err(|e| e.1)
        .expect("moves");
    assert_eq!(read_values(&mut log), expected);
    assert_eq!(log.epoch_at(Offset(6)), Some(LeaderEpoch(2)));
}
