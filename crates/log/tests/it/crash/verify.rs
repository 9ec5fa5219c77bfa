//! Opens the disk after a crash and compares it with the model.
//!
//! Records that were reported as durable must exist, and only appended records may exist. Order, offsets, epochs,
//! producers and transactions must match the batches. A second recovery must give the same result as the first, even if
//! the first was interrupted.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::{CrashMode, SimStorage};
use ottla_log::{AppendOrigin, CorruptDetail, LogDirectory, OpenError, RecoveryReport, Storage};
use ottla_record::{BatchBuilder, Batches, Compression};
use ottla_types::{LeaderEpoch, Timestamp};

use super::model::{AbortedTxn, Batch, Model, replay};
use super::workload::open_from_checkpoints;
use crate::common::{Log, PARENT, wall_time};

/// Counts the outcomes, to show what a run has covered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CrashStats {
    /// Disk images that were opened.
    pub(crate) images: u64,
    /// Images with a torn last write that was truncated.
    pub(crate) torn: u64,
    /// Images that could only be opened with `accept_damage`.
    pub(crate) rejected: u64,
    /// Images without the partition, which had no durable records yet.
    pub(crate) empty: u64,
}

impl CrashStats {
    pub(crate) fn add(&mut self, other: Self) {
        self.images += other.images;
        self.torn += other.torn;
        self.rejected += other.rejected;
        self.empty += other.empty;
    }

    pub(crate) fn covers_all_outcomes(&self) -> bool {
        self.torn > 0 && self.rejected > 0 && self.empty > 0
    }
}

/// The state of the log after one recovery.
#[derive(Debug, PartialEq, Eq)]
struct RecoveredState {
    start: u64,
    end: u64,
    batches: Vec<Batch>,
    producers: BTreeMap<u64, (Option<u32>, Option<u64>)>,
    aborted: Vec<AbortedTxn>,
}

/// Checks one disk image, then crashes again during its recovery and checks that. `seed` selects the crash point.
pub(crate) fn check_crash_image(
    image: &SimStorage,
    model: &Model,
    mode: CrashMode,
    seed: u64,
) -> CrashStats {
    let mut stats = CrashStats { images: 1, ..CrashStats::default() };
    let disk = Arc::new(image.crash(CrashMode::Everything));
    let Some((mut log, report, accepted)) = open_partition(&disk, model, mode) else {
        assert_eq!(model.durable, 0, "a partition with durable records is missing");
        stats.empty = 1;
        return stats;
    };
    stats.torn = u64::from(report.truncated_bytes > 0);
    stats.rejected = u64::from(accepted);
    let recovered = read_state(&mut log, model);
    assert_matches_model(&recovered, &mut log, model);
    let quarantined_bytes: u64 = report.quarantined.iter().map(|path| file_len(&disk, path)).sum();
    assert_eq!(quarantined_bytes, report.truncated_bytes, "truncated bytes are quarantined");
    drop(log);
    // The power fails again before any write of the recovery was synced, ...
    check_second_recovery(&disk.crash(CrashMode::Nothing), model, mode, &recovered);
    // ... or during the recovery.
    let steps = disk.crash_point_count();
    if steps > 0 {
        let disk = Arc::new(image.crash(CrashMode::Everything));
        disk.lose_power_at_step(1 + usize::try_from(seed).expect("usize has 64 bits") % steps);
        try_open_partition(&disk);
        check_second_recovery(&disk.crash(CrashMode::Prefix(seed)), model, mode, &recovered);
        stats.images += 1;
    }
    stats.images += 1;
    check_still_writable(&disk, model, mode, &recovered);
    stats
}

/// Opens the partition, accepting corruption if this crash mode can cause it.
fn open_partition(
    disk: &Arc<SimStorage>,
    model: &Model,
    mode: CrashMode,
) -> Option<(Log, RecoveryReport, bool)> {
    if disk.list(Path::new(PARENT)).is_err() {
        return None;
    }
    let directory =
        LogDirectory::open(Arc::clone(disk), Path::new(PARENT)).expect("the log directory opens");
    let clean = directory.take_clean_shutdown_marker().expect("readable").is_some();
    match open_from_checkpoints(disk, &directory, clean, false)? {
        Ok((log, report)) => Some((log, report, false)),
        Err(error) => {
            assert!(may_be_rejected(&error, mode), "{error}: {model:?}");
            let opened = open_from_checkpoints(disk, &directory, clean, true)?;
            let (log, report) = opened.expect("accepted");
            Some((log, report, true))
        }
    }
}

/// Whether this crash mode can cause corruption that the operator must accept. Writes to several files, or to several
/// parts of one file, may survive in any order. A gap followed by batches looks like corruption, and is not truncated
/// without the operator's consent. Durable records are never corrupt.
fn may_be_rejected(error: &OpenError, mode: CrashMode) -> bool {
    let OpenError::Corrupt { detail, .. } = error else { return false };
    match mode {
        CrashMode::Nothing | CrashMode::Everything => false,
        CrashMode::Prefix(_) => *detail == CorruptDetail::SegmentsFollow,
        _ => *detail != CorruptDetail::BeforeRecoveryPoint,
    }
}

fn try_open_partition(disk: &Arc<SimStorage>) -> Option<()> {
    let directory = LogDirectory::open(Arc::clone(disk), Path::new(PARENT)).ok()?;
    let clean = directory.take_clean_shutdown_marker().ok()?.is_some();
    if open_from_checkpoints(disk, &directory, clean, false)?.is_err() {
        open_from_checkpoints(disk, &directory, clean, true)?.ok()?;
    }
    Some(())
}

fn check_second_recovery(
    image: &SimStorage,
    model: &Model,
    mode: CrashMode,
    recovered: &RecoveredState,
) {
    let disk = Arc::new(image.clone());
    let mode = match mode {
        // A crash during recovery may have left another torn write.
        CrashMode::Nothing | CrashMode::Everything => CrashMode::Prefix(0),
        other => other,
    };
    let Some((mut log, ..)) = open_partition(&disk, model, mode) else {
        panic!("the partition existed after the first recovery: {model:?}");
    };
    let second = read_state(&mut log, model);
    assert_eq!(&second, recovered, "a second recovery gives the same result: {model:?}");
}

/// Checks that the log accepts records again and makes them durable.
fn check_still_writable(
    disk: &Arc<SimStorage>,
    model: &Model,
    mode: CrashMode,
    recovered: &RecoveredState,
) {
    let Some((mut log, ..)) = open_partition(disk, model, mode) else {
        panic!("the partition existed after the first recovery")
    };
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push_pair(Timestamp(1), None, Some(b"after"));
    let bytes = builder.build().expect("builds");
    let prepared = log.config().prepare(bytes, AppendOrigin::Client, wall_time(1)).expect("fine");
    log.append(&prepared, LeaderEpoch(model.epoch + 1), wall_time(1))
        .expect("appends after recovery");
    assert_eq!(log.flush().expect("flushes").0, recovered.end + 1);
    drop(log);
    let after = Arc::new(disk.crash(CrashMode::Nothing));
    let Some((mut log, ..)) = open_partition(&after, model, CrashMode::Nothing) else {
        panic!("a flushed partition is missing: {model:?}");
    };
    let last = read_state(&mut log, model);
    assert_eq!(last.end, recovered.end + 1);
    assert_eq!(last.batches.len(), recovered.batches.len() + 1, "{model:?}");
}

fn read_state(log: &mut Log, model: &Model) -> RecoveredState {
    let (start, end) = (log.log_start_offset(), log.end_offset());
    let mut batches = Vec::new();
    let mut from = start;
    while from < end {
        let bytes = log.read_bytes(from, 1 << 16, end).expect("reads");
        for batch in Batches::new(bytes) {
            let batch = batch.expect("valid batch");
            ottla_record::check_crc(batch.bytes()).expect("valid CRC");
            let header = *batch.header();
            assert!(from <= header.base_offset || batches.is_empty(), "offsets must increase");
            // If a crash has restored deleted records, their epochs may be unknown.
            let cached_epoch = log.epoch_at(header.base_offset.max(start));
            let deleted = header.base_offset.0 < model.log_start.max(model.deleted_to);
            assert!(
                cached_epoch == header.leader_epoch
                    || (cached_epoch < header.leader_epoch && deleted),
                "epoch {cached_epoch:?} of {header:?}, start {start}, end {end}: {model:?}"
            );
            from = header.next_offset();
            batches.push(Batch::from_header(&header));
        }
    }
    assert_eq!(from, end.max(start), "the last batch ends at the log end offset");
    let producers = log.describe_producers().into_iter().map(|view| {
        let start = view.transaction_start.map(|start| start.0);
        (view.producer_id.0, (view.last_sequence.map(|last| last.0), start))
    });
    let producers = producers.collect();
    let aborted = log.aborted_between(start, end).expect("reads").into_iter();
    let aborted =
        aborted.map(|txn| (txn.producer_id.0, txn.first_offset.0, txn.last_offset.0)).collect();
    RecoveredState { start: start.0, end: end.0, batches, producers, aborted }
}

fn assert_matches_model(recovered: &RecoveredState, log: &mut Log, model: &Model) {
    assert!(model.durable <= recovered.end, "durable records are missing: {recovered:?} {model:?}");
    // Only retention and record deletion may advance the log start offset.
    assert!(
        recovered.start <= model.deleted_to.max(model.log_start)
            || recovered.start == recovered.end,
        "records at the start of the log are missing: {recovered:?} {model:?}"
    );
    let history =
        model.possible_contents().find(|batches| matches_history(recovered, batches, model));
    let Some(history) = history else {
        panic!("the log differs from the appended batches: {recovered:?} {model:?}");
    };
    compare_producers(recovered, history, model);
    let latest_epoch = log.latest_epoch().map(|epoch| epoch.0);
    let appended_epochs =
        history.iter().filter(|batch| batch.base < recovered.end).map(|batch| batch.epoch);
    // An empty log is exempt: an interrupted full truncation may leave old leader epochs behind.
    let empty = recovered.batches.is_empty();
    assert!(
        empty || latest_epoch <= appended_epochs.max(),
        "leader epoch without records: {latest_epoch:?} {model:?}"
    );
    let (flushed, max_flushed) = (log.flushed_to().0, model.durable.max(recovered.start));
    // Recovery syncs a log that starts after its recovery point.
    let is_synced = 0 < recovered.start && flushed == recovered.end;
    // A truncation in progress may remove durable records.
    assert!(
        flushed <= max_flushed || is_synced || model.before_truncation.is_some(),
        "flushed offset {flushed} is above the durable offset: {recovered:?} {model:?}"
    );
}

fn compare_producers(recovered: &RecoveredState, history: &[Batch], model: &Model) {
    let first_offset = recovered.batches.first().map_or(recovered.end, |first| first.base);
    let (producers, aborted) = replay(history, recovered.end);
    for (id, expected) in &producers {
        let got = recovered.producers.get(id).copied();
        // Skip producers whose batches were all deleted: they may or may not be known from a snapshot.
        if expected.last_batch_offset >= first_offset {
            let (last, start) = got.unwrap_or_default();
            assert_eq!(last, expected.last_sequence, "producer {id}: {recovered:?} {model:?}");
            if expected.transaction_start.is_none_or(|start| start >= first_offset) {
                assert_eq!(start, expected.transaction_start, "producer {id}: {model:?}");
            }
        }
    }
    // Allow for producers from before an interrupted full truncation: if the crash loses directory changes in random
    // order, the producer snapshots may survive although the segments are gone.
    let was_truncated = model
        .before_truncation
        .as_ref()
        .map(|before| replay(before, u64::MAX).0)
        .unwrap_or_default();
    let was_truncated = |id| recovered.batches.is_empty() && was_truncated.contains_key(id);
    for id in recovered.producers.keys() {
        assert!(
            producers.contains_key(id) || was_truncated(id),
            "producer {id}: {recovered:?} {model:?}"
        );
    }
    // A transaction that began before the first remaining record may appear to begin at that record, or be missing.
    for txn in aborted.iter().filter(|txn| txn.1 >= first_offset) {
        assert!(
            recovered.aborted.contains(txn),
            "aborted transaction {txn:?} is missing: {recovered:?} {model:?}"
        );
    }
    for got in recovered.aborted.iter().filter(|got| got.1 >= first_offset) {
        let same = |txn: &&AbortedTxn| (txn.0, txn.2) == (got.0, got.2);
        let txn = aborted.iter().find(same);
        let is_correct = txn.is_some_and(|txn| txn.1 == got.1 || txn.1 < first_offset);
        assert!(is_correct, "{got:?} was not aborted: {recovered:?} {model:?}");
    }
}

/// Whether the recovered batches are a contiguous range of `batches` that includes every required batch.
fn matches_history(recovered: &RecoveredState, batches: &[Batch], model: &Model) -> bool {
    let needed_from = model.deleted_to.max(recovered.start);
    let mut expected = batches.iter().filter(|batch| batch.next > recovered.start);
    let mut last = None;
    for header in &recovered.batches {
        let Some(batch) = expected.by_ref().find(|batch| {
            // Only deleted batches may be missing, and only at the beginning.
            batch.is_same_as(header) || last.is_some() || batch.next > model.deleted_to
        }) else {
            return false;
        };
        if !batch.is_same_as(header) {
            return false;
        }
        last = Some(batch.next);
    }
    let first_offset = recovered.batches.first().map_or(recovered.end, |first| first.base);
    let first_needed = batches.iter().find(|batch| batch.next > needed_from);
    let has_first_needed =
        first_needed.is_none_or(|first| first_offset <= first.base || recovered.end <= first.base);
    // A log that ends below its log start offset is fully truncated and restarts at that offset.
    (has_first_needed || recovered.end == recovered.start)
        && last.is_none_or(|last| last == recovered.end)
}

fn file_len(disk: &SimStorage, path: &Path) -> u64 {
    disk.read_small(path).expect("reads").map_or(0, |content| content.len() as u64)
}
