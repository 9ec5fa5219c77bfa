//! Rebuilds the producer state from a snapshot and the batches after it.

use std::sync::Arc;

use ottla_record::DecompressLimits;
use ottla_types::Offset;

use crate::error::ReadError;
use crate::format::{SNAPSHOT_SUFFIX, file_name};
use crate::partition::read_marker;
use crate::producer::{Producers, decode};
use crate::segment::{Home, Segment};
use crate::storage::Storage;
use crate::walk::{HeaderWalk, read_batch, with_true_time};
use crate::window::Window;

/// The input to a producer state rebuild.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replay<'a> {
    /// The first segment whose transaction index must be rebuilt; so must those of all later segments.
    pub(crate) untold: Option<Offset>,
    /// Segments that have no batches with a producer id, in order.
    pub(crate) plain: &'a [Offset],
    /// The log end offset.
    pub(crate) end: Offset,
    pub(crate) limits: &'a DecompressLimits,
}

/// Rebuilds the producer state at the log end offset from the newest usable snapshot and the batches after it. An
/// unreadable snapshot is skipped in favor of the next older one. Modifies no file: the caller writes the rebuilt
/// transaction indexes.
pub(crate) fn rebuild_producers<S: Storage>(
    home: &Home<S>,
    segments: &mut [Segment<S::File>],
    snapshots: &mut Vec<Offset>,
    replay: Replay<'_>,
) -> Result<Producers, ReadError> {
    // A snapshot from before the first segment would contain state for deleted records.
    let first = segments.first().map_or(Offset::ZERO, Segment::base);
    snapshots.retain(|at| first <= *at);
    let (mut producers, from) = newest_snapshot(home, snapshots, replay.untold)?;
    ask_the_records(home, segments, &mut producers)?;
    if replay.end <= from && replay.untold.is_none() {
        return Ok(producers);
    }
    let first = segments.partition_point(|segment| segment.base() <= from).saturating_sub(1);
    for segment in segments.iter_mut().skip(first) {
        let untold = replay.untold.is_some_and(|untold| untold <= segment.base());
        if untold {
            segment.reset_aborted();
        }
        if segment.size() > 0 && replay.plain.binary_search(&segment.base()).is_err() {
            replay_segment(home, segment, from, (&mut producers, untold), replay.limits)?;
        }
        if untold {
            segment.set_unsynced(true);
        }
    }
    Ok(producers)
}

/// Corrects a snapshot's last timestamps from the records. They are 0 or less if the batch header had no valid
/// timestamp.
fn ask_the_records<S: Storage>(
    home: &Home<S>,
    segments: &mut [Segment<S::File>],
    producers: &mut Producers,
) -> Result<(), ReadError> {
    for (producer, last) in producers.without_a_time() {
        let at = segments.partition_point(|segment| segment.base() <= last);
        let segment = at.checked_sub(1).and_then(|at| segments.get_mut(at));
        let Some(segment) = segment.filter(|segment| segment.size() > 0) else { continue };
        let placed = segment.locate(home, last, &mut Window::default())?;
        if let Some(placed) = placed.filter(|placed| placed.header.last_offset() == last) {
            let header = with_true_time(&*segment.file(home)?, segment.base(), &placed)?;
            producers.set_time(producer, header.max_timestamp);
        }
    }
    Ok(())
}

fn newest_snapshot<S: Storage>(
    home: &Home<S>,
    snapshots: &mut Vec<Offset>,
    at_most: Option<Offset>,
) -> Result<(Producers, Offset), ReadError> {
    let early = |at: &Offset| at_most.is_none_or(|most| *at <= most);
    while let Some(place) = snapshots.iter().rposition(early) {
        let at = snapshots[place];
        let file = home.storage.read_small(&home.dir.join(file_name(at, SNAPSHOT_SUFFIX)))?;
        if let Some(Ok(read)) = file.map(|file| decode(file.into())) {
            return Ok((read, at));
        }
        snapshots.remove(place);
    }
    Ok((Producers::default(), Offset::ZERO))
}

fn replay_segment<S: Storage>(
    home: &Home<S>,
    segment: &mut Segment<S::File>,
    from: Offset,
    (producers, untold): (&mut Producers, bool),
    limits: &DecompressLimits,
) -> Result<(), ReadError> {
    let file = segment.file(home)?;
    let mut window = Window::default();
    let start = segment.locate(home, from.max(segment.base()), &mut window)?;
    let Some(start) = start else { return Ok(()) };
    let (base, size) = (segment.base(), segment.size());
    let mut walk = HeaderWalk::new(Arc::clone(&file), base, start.position, size, &mut window);
    while let Some(placed) = walk.next()? {
        let header = placed.header;
        if header.producer_id.is_none() || header.next_offset() <= from {
            continue;
        }
        if !header.attributes.is_control() {
            producers.note(&with_true_time(&*file, base, &placed)?);
            continue;
        }
        let batch = read_batch(&*file, base, &placed)?;
        let Ok(Some(marker)) = read_marker(&batch, limits) else { continue };
        let aborted = producers.note_marker(&header, marker);
        if let Some(aborted) = aborted.filter(|_| untold) {
            segment.note_aborted(aborted);
        }
    }
    Ok(())
}
