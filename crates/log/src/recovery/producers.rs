//! Rebuilds the producer state from a snapshot and the batches after it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use ottla_record::DecompressLimits;
use ottla_types::{LeaderEpoch, Offset};

use super::OpenInfo;
use super::plan::RecoveryStep;
use crate::batch_scanner::{HeaderScanner, read_batch, read_corrected_header};
use crate::error::ReadError;
use crate::format::{SNAPSHOT_SUFFIX, file_name};
use crate::partition::read_marker;
use crate::producer::{ProducerStateManager, decode};
use crate::read_window::ReadWindow;
use crate::segment::{LogLocation, Segment};
use crate::storage::{Storage, StorageFile, if_exists};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProducerRebuildArgs<'a> {
    /// The first segment whose transaction index must be rebuilt; so must those of all later segments.
    pub(crate) rebuild_txn_index_from: Option<Offset>,
    /// Segments that have no batches with a producer id, in order.
    pub(crate) without_producers: &'a [Offset],
    /// The log end offset.
    pub(crate) end: Offset,
    pub(crate) limits: &'a DecompressLimits,
    pub(crate) first_own_epoch: LeaderEpoch,
    /// The state to start from if no snapshot is usable; see [`replace_lost_start_snapshot`].
    pub(crate) initial: Option<&'a ProducerStateManager>,
}

/// For a log whose earlier records are in remote storage: if the snapshot at its first segment is missing or corrupt,
/// returns the transactions that are open there, as far as the next snapshot and the transaction indexes show. Without
/// them, a rebuilt transaction index would expose their remote records. Only the aborted ones matter, because open ones
/// are not copied.
pub(crate) fn replace_lost_start_snapshot<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    log_start: Offset,
) -> std::io::Result<Option<ProducerStateManager>> {
    let Some(first) = segments.first().map(Segment::base).filter(|first| log_start < *first) else {
        return Ok(None);
    };
    if read_snapshot(location, first)?.is_some() {
        return Ok(None);
    }

    let mut open = Vec::new();
    if let Some((next, _)) = load_oldest_snapshot(location, segments)? {
        open.extend(next.open_transactions().filter(|(_, start)| *start < first));
    }

    for segment in segments {
        let earlier =
            segment.aborted_transactions(location)?.iter().filter(|it| it.first_offset < first);
        open.extend(earlier.map(|it| (it.producer_id, it.first_offset)));
    }
    Ok(Some(ProducerStateManager::with_ownerless_transactions(open)))
}

/// The first readable snapshot that is at the base offset of a segment.
pub(super) fn load_oldest_snapshot<S: Storage>(
    location: &LogLocation<S>,
    segments: &[Segment<S::File>],
) -> std::io::Result<Option<(ProducerStateManager, Offset)>> {
    for base in segments.iter().map(Segment::base) {
        if let Some(producers) = read_snapshot(location, base)? {
            return Ok(Some((producers, base)));
        }
    }
    Ok(None)
}

/// Rebuilds the producer state at the log end offset from the newest usable snapshot and the batches after it. An
/// unreadable snapshot is skipped in favor of the next older one. Modifies no file: the caller writes the rebuilt
/// transaction indexes.
pub(crate) fn rebuild_producers<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    snapshots: &mut Vec<Offset>,
    rebuild: ProducerRebuildArgs<'_>,
) -> Result<ProducerStateManager, ReadError> {
    forget_snapshots_before_start(segments, snapshots);

    if let Some((snapshot, from)) =
        load_newest_snapshot(location, snapshots, rebuild.rebuild_txn_index_from)?
    {
        let producers = replay_from(location, segments, snapshots, snapshot, from, rebuild)?;
        if !has_compacted_open_transaction(location, segments, &producers)? {
            return Ok(producers);
        }
    }

    let initial = rebuild.initial.cloned().unwrap_or_default();
    replay_from(location, segments, &[], initial, Offset::ZERO, rebuild)
}

/// Rebuilds the transaction indexes of the `lost` segments that `rebuild` does not cover, and returns the segments whose
/// index it has rebuilt. Each replay starts at the nearest snapshot and stops after the last segment that needs it,
/// because the other segments are not verified, and deleted ones may have left gaps.
pub(super) fn rebuild_lost_txn_indexes<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    snapshots: &mut Vec<Offset>,
    lost: &[Offset],
    rebuild: ProducerRebuildArgs<'_>,
) -> Result<Vec<Offset>, ReadError> {
    let is_uncovered = |base: &Offset| rebuild.rebuild_txn_index_from.is_none_or(|it| *base < it);
    let lost = &lost[..lost.partition_point(is_uncovered)];
    forget_snapshots_before_start(segments, snapshots);

    // Segments that start from the same snapshot share a replay, so that no batch is read twice.
    let mut groups = BTreeMap::new();
    for &base in lost {
        let start = load_newest_snapshot(location, snapshots, Some(base))?.map(|(_, at)| at);
        groups.entry(start).or_insert((base, base)).1 = base;
    }

    let mut rebuilt = Vec::new();
    for (first, last) in groups.into_values() {
        let from = segments.partition_point(|segment| segment.base() < first);
        let until = segments.partition_point(|segment| segment.base() <= last);

        // If compaction has removed a transaction that is open in the snapshot, it only lowers last stable offsets.
        let (producers, start) = load_newest_snapshot(location, snapshots, Some(first))?
            .unwrap_or_else(|| (rebuild.initial.cloned().unwrap_or_default(), Offset::ZERO));
        let replay = ProducerRebuildArgs { rebuild_txn_index_from: Some(first), ..rebuild };
        replay_from(location, &mut segments[..until], &[], producers, start, replay)?;

        rebuilt.extend(segments[from..until].iter().map(Segment::base));
    }
    Ok(rebuilt)
}

/// A snapshot from before the first segment would contain state for deleted records.
fn forget_snapshots_before_start<F: StorageFile>(
    segments: &[Segment<F>],
    snapshots: &mut Vec<Offset>,
) {
    let first = segments.first().map_or(Offset::ZERO, Segment::base);
    snapshots.retain(|at| *at >= first);
}

/// Whether the first batch of the oldest open transaction is gone. Compaction stops at an open transaction, so this one
/// has ended, and only a snapshot remembers it. Its marker may be gone too, but not before all of its records.
fn has_compacted_open_transaction<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    producers: &ProducerStateManager,
) -> Result<bool, ReadError> {
    let Some(first) = producers.first_open_transaction_offset() else { return Ok(false) };
    let Some(segment) = segments.iter_mut().rfind(|it| it.base() <= first) else {
        return Ok(false);
    };

    let located = segment.locate(location, first, &mut ReadWindow::default())?;
    Ok(located.is_none_or(|it| first < it.header.base_offset))
}

/// Applies the batches from offset `from` on. Where they leave a transaction open, one of `snapshots` overrules them,
/// because compaction may have removed the marker.
fn replay_from<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    snapshots: &[Offset],
    mut producers: ProducerStateManager,
    from: Offset,
    rebuild: ProducerRebuildArgs<'_>,
) -> Result<ProducerStateManager, ReadError> {
    fix_missing_timestamps(location, segments, &mut producers)?;
    if rebuild.end <= from && rebuild.rebuild_txn_index_from.is_none() {
        return Ok(producers);
    }

    let first = segments.partition_point(|segment| segment.base() <= from).saturating_sub(1);
    for segment in segments.iter_mut().skip(first) {
        // A transaction from before `from` is still open. Prefer this segment's snapshot if it disagrees.
        if let Some(open) = producers.first_open_transaction_offset()
            && open < from
            && from < segment.base()
            && snapshots.binary_search(&segment.base()).is_ok()
            && let Some(newer) = read_snapshot(location, segment.base())?
            && newer.first_open_transaction_offset() != Some(open)
        {
            producers = newer;
        }

        let rebuild_txn_index = rebuild
            .rebuild_txn_index_from
            .is_some_and(|first_rebuilt| first_rebuilt <= segment.base());
        if rebuild_txn_index {
            segment.clear_txn_index();
        }
        let may_have_producers = rebuild.without_producers.binary_search(&segment.base()).is_err();
        if segment.size() > 0 && may_have_producers {
            replay_segment(
                location,
                segment,
                from..Offset(u64::MAX),
                &mut producers,
                rebuild_txn_index,
                rebuild.limits,
                rebuild.first_own_epoch,
            )?;
        }
        if rebuild_txn_index {
            segment.set_unsynced(true);
        }
    }

    Ok(producers)
}

/// The `listed` snapshots without those beyond the log end, and those that a crash has left incomplete. The rebuild reads
/// only one, but the next flush would make all of them durable.
pub(super) fn usable_snapshots<S: Storage>(
    location: &LogLocation<S>,
    listed: &[Offset],
    info: &OpenInfo,
    end: Offset,
) -> std::io::Result<Vec<Offset>> {
    let mut usable = Vec::new();

    for &at in listed.iter().filter(|at| **at <= end) {
        let is_synced = info.clean || at < info.recovery_point;
        if is_synced || is_intact_on_disk(location, at)? {
            usable.push(at);
        }
    }
    Ok(usable)
}

/// After a failed fsync, the page cache has bytes that the disk lacks.
fn is_intact_on_disk<S: Storage>(location: &LogLocation<S>, at: Offset) -> std::io::Result<bool> {
    let path = location.dir.join(file_name(at, SNAPSHOT_SUFFIX));
    if let Some(file) = if_exists(location.storage.open(&path))? {
        file.drop_cache(0)?;
    }

    Ok(read_snapshot(location, at)?.is_some())
}

/// The steps that remove the `listed` snapshots that were not `kept`: unreadable ones, and those beyond the log end.
pub(super) fn remove_unusable_snapshots<F: StorageFile>(
    dir: &Path,
    segments: &[Segment<F>],
    listed: &[Offset],
    kept: &[Offset],
) -> Vec<RecoveryStep> {
    let first = segments.first().map_or(Offset::ZERO, Segment::base);
    let unusable = listed.iter().filter(|at| first <= **at && kept.binary_search(at).is_err());
    unusable.map(|at| RecoveryStep::Remove(dir.join(file_name(*at, SNAPSHOT_SUFFIX)))).collect()
}

/// For each producer whose last timestamp in the snapshot is 0 or less, reads the actual one from the records of its
/// last batch. Such a value comes from a batch header without a valid timestamp.
fn fix_missing_timestamps<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    producers: &mut ProducerStateManager,
) -> Result<(), ReadError> {
    for (producer, last) in producers.producers_without_timestamp() {
        let at = segments.partition_point(|segment| segment.base() <= last);
        let segment = at.checked_sub(1).and_then(|at| segments.get_mut(at));
        let Some(segment) = segment.filter(|segment| segment.size() > 0) else { continue };
        let located = segment.locate(location, last, &mut ReadWindow::default())?;
        if let Some(located) = located.filter(|located| located.header.last_offset() == last) {
            let header =
                read_corrected_header(&*segment.file(location)?, segment.base(), &located)?;
            producers.set_last_timestamp(producer, header.max_timestamp);
        }
    }
    Ok(())
}

fn load_newest_snapshot<S: Storage>(
    location: &LogLocation<S>,
    snapshots: &mut Vec<Offset>,
    at_most: Option<Offset>,
) -> Result<Option<(ProducerStateManager, Offset)>, ReadError> {
    let is_eligible = |at: &Offset| at_most.is_none_or(|limit| *at <= limit);
    while let Some(index) = snapshots.iter().rposition(is_eligible) {
        let at = snapshots[index];
        if let Some(producers) = read_snapshot(location, at)? {
            return Ok(Some((producers, at)));
        }
        snapshots.remove(index);
    }
    Ok(None)
}

/// Returns `None` if the snapshot is missing or corrupt.
fn read_snapshot<S: Storage>(
    location: &LogLocation<S>,
    at: Offset,
) -> std::io::Result<Option<ProducerStateManager>> {
    let file = location.storage.read_small(&location.dir.join(file_name(at, SNAPSHOT_SUFFIX)))?;
    Ok(file.and_then(|file| decode(file.into()).ok()))
}

/// Applies the segment's batches that overlap `offsets`.
pub(crate) fn replay_segment<S: Storage>(
    location: &LogLocation<S>,
    segment: &mut Segment<S::File>,
    offsets: Range<Offset>,
    producers: &mut ProducerStateManager,
    rebuild_txn_index: bool,
    limits: &DecompressLimits,
    first_own_epoch: LeaderEpoch,
) -> Result<(), ReadError> {
    let file = segment.file(location)?;
    let mut window = ReadWindow::default();
    let start = segment.locate(location, offsets.start.max(segment.base()), &mut window)?;
    let Some(start) = start else { return Ok(()) };

    let base = segment.base();
    let size = segment.size();
    let mut walk = HeaderScanner::new(Arc::clone(&file), base, start.position, size, &mut window);
    while let Some(located) = walk.next()? {
        let header = located.header;
        if offsets.end <= header.base_offset {
            break;
        }
        if header.producer_id.is_none() || header.next_offset() <= offsets.start {
            continue;
        }

        if !header.attributes.is_control() {
            producers.apply(&read_corrected_header(&*file, base, &located)?, None, first_own_epoch);
            continue;
        }

        let batch = read_batch(&*file, base, &located)?;
        let Ok(Some(marker)) = read_marker(&batch, limits) else { continue };
        let aborted = producers.apply(&header, Some(marker), first_own_epoch);
        if rebuild_txn_index && let Some(aborted) = aborted {
            segment.append_aborted_txn(aborted);
        }
    }

    Ok(())
}
