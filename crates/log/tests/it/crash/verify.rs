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

use super::model::{Aborted, Batch, Model, replay};
use super::workload::open_as_left;
use crate::common::{Log, PARENT, at};

/// Counts the outcomes, to show what a run has covered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    /// Disk images that were opened.
    pub(crate) images: u64,
    /// Images with a torn last write that was truncated.
    pub(crate) torn: u64,
    /// Images that were rejected until the corruption was accepted.
    pub(crate) refused: u64,
    /// Images without the partition, which had no durable records yet.
    pub(crate) empty: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, other: Self) {
        self.images += other.images;
        self.torn += other.torn;
        self.refused += other.refused;
        self.empty += other.empty;
    }

    /// Whether every outcome occurred.
    pub(crate) fn has_everything(&self) -> bool {
        self.torn > 0 && self.refused > 0 && self.empty > 0
    }
}

/// The state of the log after one recovery.
#[derive(Debug, PartialEq, Eq)]
struct Found {
    start: u64,
    end: u64,
    batches: Vec<Batch>,
    producers: BTreeMap<u64, (Option<u32>, Option<u64>)>,
    aborted: Vec<Aborted>,
}

/// Checks one disk image, and images of crashes during its recovery. `seed` selects the crash point.
pub(crate) fn check(image: &SimStorage, model: &Model, mode: CrashMode, seed: u64) -> Tally {
    let mut tally = Tally { images: 1, ..Tally::default() };
    let disk = Arc::new(image.crash(CrashMode::Everything));
    let Some((mut log, report, accepted)) = start(&disk, model, mode) else {
        assert_eq!(model.durable, 0, "a partition with durable records is missing");
        tally.empty = 1;
        return tally;
    };
    tally.torn = u64::from(report.truncated_bytes > 0);
    tally.refused = u64::from(accepted);
    let found = look(&mut log, model);
    compare(&found, &mut log, model);
    let kept: u64 = report.quarantined.iter().map(|path| file_len(&disk, path)).sum();
    assert_eq!(kept, report.truncated_bytes, "truncated bytes are quarantined");
    drop(log);
    // The power fails again before any write of the recovery was synced, ...
    again(&disk.crash(CrashMode::Nothing), model, mode, &found);
    // ... or during the recovery.
    let steps = disk.steps();
    if steps > 0 {
        let disk = Arc::new(image.crash(CrashMode::Everything));
        disk.lose_power_at_step(1 + usize::try_from(seed).expect("usize has 64 bits") % steps);
        start_quietly(&disk);
        again(&disk.crash(CrashMode::Prefix(seed)), model, mode, &found);
        tally.images += 1;
    }
    tally.images += 1;
    goes_on(&disk, model, mode, &found);
    tally
}

/// Opens the partition, accepting corruption if this crash mode can cause it.
fn start(
    disk: &Arc<SimStorage>,
    model: &Model,
    mode: CrashMode,
) -> Option<(Log, RecoveryReport, bool)> {
    if disk.list(Path::new(PARENT)).is_err() {
        return None;
    }
    let directory =
        LogDirectory::open(Arc::clone(disk), Path::new(PARENT)).expect("the log directory opens");
    let clean = directory.take_clean_mark().expect("readable").is_some();
    match open_as_left(disk, &directory, clean, false)? {
        Ok((log, report)) => Some((log, report, false)),
        Err(error) => {
            assert!(may_be_refused(&error, mode), "{error}: {model:?}");
            let opened = open_as_left(disk, &directory, clean, true)?;
            let (log, report) = opened.expect("accepted");
            Some((log, report, true))
        }
    }
}

/// Whether this crash mode can cause corruption that the operator must accept. Writes to several files, or to several
/// parts of one file, may survive in any order. A gap followed by batches looks like corruption, and is not truncated
/// without the operator's consent. Durable records are never corrupt.
fn may_be_refused(error: &OpenError, mode: CrashMode) -> bool {
    let OpenError::Corrupt { detail, .. } = error else { return false };
    match mode {
        CrashMode::Nothing | CrashMode::Everything => false,
        CrashMode::Prefix(_) => *detail == CorruptDetail::SegmentsFollow,
        _ => *detail != CorruptDetail::BeforeRecoveryPoint,
    }
}

fn start_quietly(disk: &Arc<SimStorage>) -> Option<()> {
    let directory = LogDirectory::open(Arc::clone(disk), Path::new(PARENT)).ok()?;
    let clean = directory.take_clean_mark().ok()?.is_some();
    if open_as_left(disk, &directory, clean, false)?.is_err() {
        open_as_left(disk, &directory, clean, true)?.ok()?;
    }
    Some(())
}

fn again(image: &SimStorage, model: &Model, mode: CrashMode, found: &Found) {
    let disk = Arc::new(image.clone());
    let mode = match mode {
        // A crash during recovery may have left another torn write.
        CrashMode::Nothing | CrashMode::Everything => CrashMode::Prefix(0),
        other => other,
    };
    let Some((mut log, ..)) = start(&disk, model, mode) else {
        panic!("the partition existed after the first recovery: {model:?}");
    };
    let second = look(&mut log, model);
    assert_eq!(&second, found, "a second recovery gives the same result: {model:?}");
}

/// Checks that the log accepts records again and makes them durable.
fn goes_on(disk: &Arc<SimStorage>, model: &Model, mode: CrashMode, found: &Found) {
    let Some((mut log, ..)) = start(disk, model, mode) else {
        panic!("the partition existed after the first recovery")
    };
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push_pair(Timestamp(1), None, Some(b"after"));
    let bytes = builder.build().expect("builds");
    let prepared = log.config().prepare(bytes, AppendOrigin::Client, at(1)).expect("fine");
    log.append(&prepared, LeaderEpoch(model.epoch + 1), at(1)).expect("appends after recovery");
    assert_eq!(log.flush().expect("flushes").0, found.end + 1);
    drop(log);
    let after = Arc::new(disk.crash(CrashMode::Nothing));
    let Some((mut log, ..)) = start(&after, model, CrashMode::Nothing) else {
        panic!("a flushed partition is missing: {model:?}");
    };
    let last = look(&mut log, model);
    assert_eq!(last.end, found.end + 1);
    assert_eq!(last.batches.len(), found.batches.len() + 1, "{model:?}");
}

fn look(log: &mut Log, model: &Model) -> Found {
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
            let known = log.epoch_at(header.base_offset.max(start));
            let deleted = header.base_offset.0 < model.log_start.max(model.start);
            assert!(
                known == header.leader_epoch || (known < header.leader_epoch && deleted),
                "epoch {known:?} of {header:?}, start {start}, end {end}: {model:?}"
            );
            from = header.next_offset();
            batches.push(Batch::found(&header));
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
        aborted.map(|one| (one.producer_id.0, one.first_offset.0, one.last_offset.0)).collect();
    Found { start: start.0, end: end.0, batches, producers, aborted }
}

fn compare(found: &Found, log: &mut Log, model: &Model) {
    assert!(model.durable <= found.end, "durable records are missing: {found:?} {model:?}");
    // Only retention and record deletion may advance the log start offset.
    assert!(
        found.start <= model.start.max(model.log_start) || found.start == found.end,
        "records at the start of the log are missing: {found:?} {model:?}"
    );
    let history = model.histories().find(|batches| matches(found, batches, model));
    let Some(history) = history else {
        panic!("the log differs from the appended batches: {found:?} {model:?}");
    };
    compare_producers(found, history, model);
    let newest = log.latest_epoch().map(|epoch| epoch.0);
    let known = history.iter().filter(|batch| batch.base < found.end).map(|batch| batch.epoch);
    // A full truncation removes the leader epochs last.
    let empty = found.batches.is_empty();
    assert!(empty || newest <= known.max(), "leader epoch without records: {newest:?} {model:?}");
    let (flushed, most) = (log.flushed_to().0, model.durable.max(found.start));
    // Recovery syncs a log that starts after its recovery point.
    let is_synced = 0 < found.start && flushed == found.end;
    // A truncation in progress may remove durable records.
    assert!(
        flushed <= most || is_synced || model.before.is_some(),
        "flushed offset {flushed} is above the durable offset: {found:?} {model:?}"
    );
}

fn compare_producers(found: &Found, history: &[Batch], model: &Model) {
    let kept_from = found.batches.first().map_or(found.end, |first| first.base);
    let (producers, aborted) = replay(history, found.end);
    for (id, expected) in &producers {
        let got = found.producers.get(id).copied();
        // A producer whose records were deleted may be known from a snapshot.
        if expected.seen_at >= kept_from {
            let (last, start) = got.unwrap_or_default();
            assert_eq!(last, expected.last_sequence, "producer {id}: {found:?} {model:?}");
            if expected.transaction_start.is_none_or(|start| start >= kept_from) {
                assert_eq!(start, expected.transaction_start, "producer {id}: {model:?}");
            }
        }
    }
    // A full truncation may remove the producer snapshots last, if the crash loses directory changes in random order.
    let ever = model.before.as_ref().map(|before| replay(before, u64::MAX).0).unwrap_or_default();
    let ever = |id| found.batches.is_empty() && ever.contains_key(id);
    for id in found.producers.keys() {
        assert!(producers.contains_key(id) || ever(id), "producer {id}: {found:?} {model:?}");
    }
    // A transaction that began before the first remaining record may appear to begin at that record, or be missing.
    for one in aborted.iter().filter(|one| one.1 >= kept_from) {
        assert!(
            found.aborted.contains(one),
            "aborted transaction {one:?} is missing: {found:?} {model:?}"
        );
    }
    for got in found.aborted.iter().filter(|got| got.1 >= kept_from) {
        let same = |one: &&Aborted| (one.0, one.2) == (got.0, got.2);
        let one = aborted.iter().find(same);
        let right = one.is_some_and(|one| one.1 == got.1 || one.1 < kept_from);
        assert!(right, "{got:?} was not aborted: {found:?} {model:?}");
    }
}

/// Whether the recovered batches are a contiguous range of `batches` that includes every required batch.
fn matches(found: &Found, batches: &[Batch], model: &Model) -> bool {
    let needed_from = model.start.max(found.start);
    let mut expected = batches.iter().filter(|batch| batch.next > found.start);
    let mut last = None;
    for header in &found.batches {
        let Some(batch) = expected.by_ref().find(|batch| {
            // Only deleted batches may be missing, and only at the beginning.
            batch.is(header) || last.is_some() || batch.next > model.start
        }) else {
            return false;
        };
        if !batch.is(header) {
            return false;
        }
        last = Some(batch.next);
    }
    let begins = found.batches.first().map_or(found.end, |first| first.base);
    let first_needed = batches.iter().find(|batch| batch.next > needed_from);
    let whole = first_needed.is_none_or(|first| begins <= first.base || found.end <= first.base);
    // A log that ends below its log start offset is fully truncated and restarts at that offset.
    (whole || found.end == found.start) && last.is_none_or(|last| last == found.end)
}

fn file_len(disk: &SimStorage, path: &Path) -> u64 {
    disk.read_small(path).expect("reads").map_or(0, |content| content.len() as u64)
}
