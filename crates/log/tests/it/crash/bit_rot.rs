//! Corrupts bytes in every file of a log. The log may be opened or rejected, but every batch that it returns must
//! either be one that was appended or fail its checksum, so that a reader notices.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_log::storage::{CorruptionKind, CrashMode, SimStorage};
use ottla_log::{LogDirectory, Storage as _};
use ottla_record::Batches;
use ottla_types::Offset;

use super::workload::{Step, WorkloadRunner, open_from_checkpoints, scripted_workload};
use crate::common::{DIR, Log, PARENT};

/// Number of positions to corrupt per file and kind of corruption.
const POSITIONS: u64 = 12;

#[derive(Debug, Default)]
struct Outcomes {
    opened: u64,
    rejected: u64,
    bad_checksums: u64,
    failed_reads: u64,
}

#[test]
fn corruption_never_yields_a_wrong_batch_with_a_valid_crc() {
    // Stop before the script step that deletes all records.
    let prefix =
        scripted_workload().into_iter().take_while(|step| !matches!(step, Step::TruncateFully));
    let steps: Vec<Step> = prefix.chain([Step::Reopen]).collect();
    let disk = SimStorage::new();
    let mut run = WorkloadRunner::new(disk.clone());
    run.run(&steps).expect("the workload completes");
    let appended: BTreeSet<u32> = run.model.batches.iter().map(|batch| batch.crc).collect();
    let files = files(&disk);
    assert!(files.len() > 8, "{files:?}");
    let mut outcomes = Outcomes::default();
    for file in &files {
        for (rot, seed) in
            CorruptionKind::ALL.iter().flat_map(|rot| (0..POSITIONS).map(move |seed| (rot, seed)))
        {
            for clean in [true, false] {
                let disk = disk.crash(CrashMode::Everything);
                if disk.corrupt_file(file, *rot, seed).expect("file exists") {
                    eprintln!("{} {rot:?} {seed} clean {clean}", file.display());
                    open_and_check_log(Arc::new(disk), clean, &appended, &mut outcomes);
                }
            }
        }
    }
    let Outcomes { opened, rejected, bad_checksums, failed_reads } = outcomes;
    let all_occurred = opened > 0 && rejected > 0 && bad_checksums > 0 && failed_reads > 0;
    assert!(all_occurred, "{outcomes:?}");
}

/// The files of the partition and of its log directory.
fn files(disk: &SimStorage) -> Vec<PathBuf> {
    let list = |dir: &str| disk.list(Path::new(dir)).expect("lists");
    let entries = [list(PARENT), list(DIR)].concat();
    let files = entries.into_iter().filter(|entry| !entry.is_dir && entry.len > 0);
    files.map(|entry| entry.path).collect()
}

fn open_and_check_log(
    disk: Arc<SimStorage>,
    clean: bool,
    appended: &BTreeSet<u32>,
    outcomes: &mut Outcomes,
) {
    let Ok(directory) = LogDirectory::open(Arc::clone(&disk), Path::new(PARENT)) else {
        outcomes.rejected += 1;
        return;
    };
    match open_from_checkpoints(&disk, &directory, clean, false) {
        Some(Ok((mut log, _))) => {
            outcomes.opened += 1;
            check_readable_batches(&mut log, appended, outcomes);
            // Other operations on a corrupt log must not panic either.
            log.describe_producers();
            let _ = log.aborted_between(log.log_start_offset(), log.end_offset());
            let _ = log.close();
        }
        // `None`: a checkpoint is unreadable, or the partition directory is missing.
        Some(Err(_)) | None => outcomes.rejected += 1,
    }
}

fn check_readable_batches(log: &mut Log, appended: &BTreeSet<u32>, outcomes: &mut Outcomes) {
    let end = log.end_offset();
    let mut from = log.log_start_offset();
    while from < end {
        let Ok(bytes) = log.read_bytes(from, 1 << 16, end) else {
            outcomes.failed_reads += 1;
            return;
        };
        let mut next = from;
        for batch in Batches::new(bytes) {
            let Ok(batch) = batch else { break };
            let header = *batch.header();
            if ottla_record::check_crc(batch.bytes()).is_err() {
                outcomes.bad_checksums += 1;
            } else {
                assert!(appended.contains(&header.crc), "batch was never appended: {header:?}");
            }
            next = next.max(header.next_offset());
        }
        if next <= from {
            outcomes.failed_reads += 1;
            return;
        }
        from = next.min(Offset(end.0));
    }
}
