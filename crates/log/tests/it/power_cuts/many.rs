//! Many partitions with group commit: the power is cut while journal files are written, released and reused.
#![allow(clippy::indexing_slicing, reason = "test code may panic")]

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, Mutex};

use ottla_log::{
    AppendOrigin, Commit, FsStorage, Journal, LogConfig, LogDirectory, OpenInfo, PartitionLog,
    Pending, UnrecoveredLog,
};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{CutDisk, CutFileSystem, Random};
use ottla_types::{LeaderEpoch, Offset, Timestamp, TopicPartition};

use super::{CUTS_OF_A_LOG, Log, NOW, check_records, cut_while, on_each_file_system};

const PARTITIONS: usize = 200;
/// Small, so that the journal files fill up after about fifty commits.
const JOURNAL_BYTES: usize = 2 << 20;

#[test]
fn what_many_partitions_acknowledged_survives_real_power_cuts() {
    on_each_file_system(cut_often);
}

fn cut_often(disk: &CutDisk, file_system: CutFileSystem, cuts: u64, seed: u64) {
    let mut random = Random::new(seed);
    let (mut acknowledged, mut put_back) = (0, 0);
    for cut in 0..cuts {
        let dir = disk.path().join(format!("many-{}", cut / CUTS_OF_A_LOG));
        if cut % CUTS_OF_A_LOG == 0 && cut > 0 {
            let old = disk.path().join(format!("many-{}", cut / CUTS_OF_A_LOG - 1));
            std::fs::remove_dir_all(old).expect("removes");
        }
        let ends: Vec<AtomicU64> = (0..PARTITIONS).map(|_| AtomicU64::new(0)).collect();
        let settings = random.below(1 << 30);
        // Locked once the acknowledged offsets have been read, so that nothing is truncated afterwards.
        let counted = Mutex::new(());
        let write = |begun| append_until_it_fails(&dir, settings, (&ends, &counted), begun);
        let hear = || {
            let held = counted.lock().expect("the writer did not panic");
            (ends.iter().map(|end| end.load(Ordering::Acquire)).collect::<Vec<_>>(), held)
        };
        let (heard, held) = cut_while(disk, &mut random, write, hear);
        drop(held);
        disk.restore().expect("mounts");
        let (directory, mut logs) = open(&dir);
        put_back += directory.folded().map_or(0, |folded| folded.bytes);
        for (index, (log, heard)) in logs.iter_mut().zip(&heard).enumerate() {
            assert!(
                *heard <= log.end_offset().0,
                "partition {index}: acknowledged up to {heard}, but found {log:?}"
            );
            check_records(log);
            log.close().expect("closes");
        }
        acknowledged += heard.iter().sum::<u64>();
        if (cut + 1) % 100 == 0 {
            eprintln!(
                "{file_system:?}: {} of {cuts} cuts, seed {seed}: {acknowledged} acknowledged, {put_back} bytes \
                 replayed",
                cut + 1
            );
        }
    }
    assert!(cuts < 100 || (cuts < acknowledged && 0 < put_back), "{acknowledged} {put_back}");
}

/// Opens the directory as after a crash; afterwards all its records are durable.
fn open(dir: &Path) -> (LogDirectory<FsStorage>, Vec<Log>) {
    let storage = Arc::new(FsStorage::default());
    let directory = LogDirectory::open(Arc::clone(&storage), dir).expect("opens");
    let config = Arc::new(LogConfig { segment_bytes: 60_000, ..LogConfig::default() });
    let one = |index| {
        let (storage, config) = (Arc::clone(&storage), Arc::clone(&config));
        let partition = TopicPartition::parse(&format!("t-{index}")).expect("valid partition name");
        let path = directory.partition_path(&partition);
        if !path.exists() {
            let created =
                PartitionLog::create(storage, dir, partition, None, Offset(0), config, NOW);
            return created.expect("creates");
        }
        let info = OpenInfo {
            partition,
            topic_id: None,
            clean: false,
            recovery_point: Offset(0),
            log_start: Offset(0),
            config,
            accept_damage: false,
            now: NOW,
        };
        UnrecoveredLog::open(storage, path, info).expect("opens").recover().expect("recovers").0
    };
    let logs = (0..PARTITIONS).map(one).collect();
    (directory, logs)
}

/// Appends to a few partitions at a time, and makes them durable with one group commit.
fn append_until_it_fails(
    dir: &Path,
    settings: u64,
    (acknowledged, counted): (&[AtomicU64], &Mutex<()>),
    begun: mpsc::Sender<()>,
) {
    let mut random = Random::new(settings);
    let (directory, mut logs) = open(dir);
    for (log, acknowledged) in logs.iter_mut().zip(acknowledged) {
        append(log, 1).expect("the power is still on");
        acknowledged.store(log.flush().expect("the power is still on").0, Ordering::Release);
    }
    let journal = Arc::new(directory.journal(JOURNAL_BYTES));
    begun.send(()).expect("the test is waiting");
    while share(&mut logs, &journal, acknowledged, &mut random).is_some() {
        let Some(_held) = random.once_in(10).then(|| counted.try_lock().ok()).flatten() else {
            continue;
        };
        // Truncate the last record as a follower would; it may be durable only in the journal.
        let index = usize::try_from(random.below(PARTITIONS as u64)).expect("small");
        let shorter = Offset(logs[index].end_offset().0 - 1);
        acknowledged[index].fetch_min(shorter.0, Ordering::AcqRel);
        if logs[index].truncate_to(shorter).is_err() {
            return;
        }
    }
}

fn append(log: &mut Log, len: usize) -> Option<()> {
    let mut batch = BatchBuilder::new(Compression::None);
    let value = format!("record {} {}", log.end_offset(), "x".repeat(len));
    batch.push_pair(Timestamp(1), None, Some(value.as_bytes()));
    let batch = batch.build().expect("builds");
    let prepared = log.config().prepare(batch, AppendOrigin::Client, NOW).expect("good");
    log.append(&prepared, LeaderEpoch(1), NOW).ok().map(drop)
}

/// Runs one round of appends and a group commit; returns `None` once the power is cut.
fn share(
    logs: &mut [Log],
    journal: &Arc<Journal<FsStorage>>,
    acknowledged: &[AtomicU64],
    random: &mut Random,
) -> Option<()> {
    let mut shares = Vec::new();
    for index in 0..logs.len() {
        if !random.once_in(4) {
            continue;
        }
        append(&mut logs[index], usize::try_from(random.below(900)).expect("small"))?;
        match logs[index].prepare_share(journal, 1 << 20) {
            Pending::Share(share) => shares.push((index, share)),
            _ => acknowledged[index].store(logs[index].flush().ok()?.0, Ordering::Release),
        }
    }
    match journal.commit(shares.iter().map(|(_, share)| share)).ok()? {
        Commit::Full => {}
        Commit::Done { .. } => {
            for (index, share) in &shares {
                let durable = logs[*index].complete_share(share).ok()?;
                acknowledged[*index].store(durable.0, Ordering::Release);
            }
        }
    }
    if let Some(file) = journal.oldest_full().filter(|_| random.once_in(3)) {
        logs.iter_mut().try_for_each(|log| log.flush().ok().map(drop))?;
        journal.release(file).ok()?;
    }
    Some(())
}
