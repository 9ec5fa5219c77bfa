//! Rebuilds the producer state from a snapshot and the batches after it.

use std::path::Path;
use std::sync::Arc;

use ottla_record::DecompressLimits;
use ottla_types::Offset;

use super::plan::RecoveryStep;
use crate::batch_scanner::{HeaderScanner, read_batch, read_corrected_header};
use crate::error::ReadError;
use crate::format::{SNAPSHOT_SUFFIX, file_name};
use crate::partition::read_marker;
use crate::producer::{ProducerStateManager, decode};
use crate::read_window::ReadWindow;
use crate::segment::{LogLocation, Segment};
use crate::storage::{Storage, StorageFile};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProducerRebuildArgs<'a> {
    /// The first segment whose transaction index must be rebuilt; so must those of all later segments.
    pub(crate) rebuild_txn_index_from: Option<Offset>,
    /// Segments that have no batches with a producer id, in order.
    pub(crate) without_producers: &'a [Offset],
    /// The log end offset.
    pub(crate) end: Offset,
    pub(crate) limits: &'a DecompressLimits,
    /// The state to start from if no snapshot is usable; see [`replace_lost_start_snapshot`].
    pub(crate) initial: Option<&'a ProducerStateManager>,
}

/// For a log whose earlier records are in remote storage: if the snapshot at its first segment is missing or corrupt,
/// returns the transactions that are open there and were aborted later. Without them, a rebuilt transaction index would
/// expose their remote records. No other transaction matters, because only completed ones are copied.
pub(crate) fn replace_lost_start_snapshot<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    log_start: Offset,
) -> std::io::Result<Option<ProducerStateManager>> {
    let Some(first) = segments.first().map(Segment::base).filter(|first| log_start < *first) else {
        return Ok(None);
    };
    let file =
        location.storage.read_small(&location.dir.join(file_name(first, SNAPSHOT_SUFFIX)))?;
    if file.is_some_and(|file| decode(file.into()).is_ok()) {
        return Ok(None);
    }
    let mut open = Vec::new();
    for segment in segments {
        let earlier =
            segment.aborted_transactions(location)?.iter().filter(|it| it.first_offset < first);
        open.extend(earlier.map(|it| (it.producer_id, it.first_offset)));
    }
    Ok(Some(ProducerStateManager::with_ownerless_transactions(open)))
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
    // A snapshot from before the first segment would contain state for deleted records.
    let first = segments.first().map_or(Offset::ZERO, Segment::base);
    snapshots.retain(|at| first <= *at);
    let (mut producers, from) =
        load_newest_snapshot(location, snapshots, rebuild.rebuild_txn_index_from)?
            .unwrap_or_else(|| (rebuild.initial.cloned().unwrap_or_default(), Offset::ZERO));
    fix_missing_timestamps(location, segments, &mut producers)?;
    if rebuild.end <= from && rebuild.rebuild_txn_index_from.is_none() {
        return Ok(producers);
    }
    let first = segments.partition_point(|segment| segment.base() <= from).saturating_sub(1);
    for segment in segments.iter_mut().skip(first) {
        let rebuild_txn_index = rebuild
            .rebuild_txn_index_from
            .is_some_and(|rebuild_txn_index| rebuild_txn_index <= segment.base());
        if rebuild_txn_index {
            segment.clear_txn_index();
        }
        if segment.size() > 0 && rebuild.without_producers.binary_search(&segment.base()).is_err() {
            replay_segment(
                location,
                segment,
                from,
                (&mut producers, rebuild_txn_index),
                rebuild.limits,
            )?;
        }
        if rebuild_txn_index {
            segment.set_unsynced(true);
        }
    }
    Ok(producers)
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
        let file =
            location.storage.read_small(&location.dir.join(file_name(at, SNAPSHOT_SUFFIX)))?;
        if let Some(Ok(producers)) = file.map(|file| decode(file.into())) {
            return Ok(Some((producers, at)));
        }
        snapshots.remove(index);
    }
    Ok(None)
}

fn replay_segment<S: Storage>(
    location: &LogLocation<S>,
    segment: &mut Segment<S::File>,
    from: Offset,
    (producers, rebuild_txn_index): (&mut ProducerStateManager, bool),
    limits: &DecompressLimits,
) -> Result<(), ReadError> {
    let file = segment.file(location)?;
    let mut window = ReadWindow::default();
    let start = segment.locate(location, from.max(segment.base()), &mut window)?;
    let Some(start) = start else { return Ok(()) };
    let (base, size) = (segment.base(), segment.size());
    let mut walk = HeaderScanner::new(Arc::clone(&file), base, start.position, size, &mut window);
    while let Some(located) = walk.next()? {
        let header = located.header;
        if header.producer_id.is_none() || header.next_offset() <= from {
            continue;
        }
        if !header.attributes.is_control() {
            producers.apply_batch(&read_corrected_header(&*file, base, &located)?);
            continue;
        }
        let batch = read_batch(&*file, base, &located)?;
        let Ok(Some(marker)) = read_marker(&batch, limits) else { continue };
        let aborted = producers.apply_marker(&header, marker);
        if let Some(aborted) = aborted.filter(|_| rebuild_txn_index) {
            segment.append_aborted_txn(aborted);
        }
    }
    Ok(())
}
