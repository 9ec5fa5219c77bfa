//! The history of a replica's log, as its leader epochs describe it.
//!
//! Two logs that both have a leader epoch have the same records until it ends in one of them. So epochs show which part of
//! a remote segment belongs to a log, and which part an unclean election has discarded.
//!
//! The start offsets of the epochs may differ all the same. A replica that Kafka has copied from a compacted log
//! knows each epoch only from its first remaining record.

use std::ops::Range;

use ottla_types::{LeaderEpoch, Offset};

use crate::segment::RemoteSegment;

/// The leader epochs of a log, and its end offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    epochs: Vec<(LeaderEpoch, Offset)>,
    end: Offset,
}

impl Lineage {
    /// Takes the epochs with their start offsets, in strictly ascending order, and the log end offset.
    pub fn new(epochs: &[(LeaderEpoch, Offset)], end: Offset) -> Self {
        Self { epochs: epochs.to_vec(), end }
    }

    /// The first epoch and its start offset.
    pub(crate) fn first(&self) -> Option<(LeaderEpoch, Offset)> {
        self.epochs.first().copied()
    }

    /// The first offset whose epoch is known, or the log end offset.
    pub(crate) fn start(&self) -> Offset {
        self.first().map_or(self.end, |(_, start)| start)
    }

    /// The log end offset.
    pub(crate) fn end(&self) -> Offset {
        self.end
    }

    /// The leader epoch of the record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        epoch_at(&self.epochs, offset).map(|(epoch, _)| epoch)
    }

    /// The offsets for which the segment is known to hold this log's records; may be empty.
    pub fn common_offsets(&self, segment: &RemoteSegment) -> Range<Offset> {
        let first = segment.epochs().first().map_or(segment.offsets.end, |(_, first)| *first);
        let start = first.max(self.start());
        let limit = segment.offsets.end.min(self.end);

        let last_common_end = segment.epochs().iter().rev().find_map(|(epoch, _)| {
            let own = end_of(&self.epochs, *epoch, limit)?;
            Some(own.min(end_of(segment.epochs(), *epoch, limit)?))
        });
        start..last_common_end.map_or(start, |end| end.max(start))
    }

    /// Whether the log has a different leader epoch than the segment at some offset.
    pub(crate) fn contradicts(&self, segment: &RemoteSegment) -> bool {
        let first_unconfirmed = self.common_offsets(segment).end;
        first_unconfirmed < segment.offsets.end
            && self.epoch_at(first_unconfirmed).is_some_and(|own| {
                epoch_at(segment.epochs(), first_unconfirmed).is_some_and(|other| other.0 != own)
            })
    }
}

/// The end offset of `epoch`, but at most `limit`; `None` if it is not among `epochs`.
fn end_of(epochs: &[(LeaderEpoch, Offset)], epoch: LeaderEpoch, limit: Offset) -> Option<Offset> {
    let index = epochs.binary_search_by_key(&epoch, |(epoch, _)| *epoch).ok()?;
    Some(epochs.get(index + 1).map_or(limit, |(_, next)| limit.min(*next)))
}

/// The epoch at an offset, and the start offset of the next one.
pub(crate) fn epoch_at(
    epochs: &[(LeaderEpoch, Offset)],
    offset: Offset,
) -> Option<(LeaderEpoch, Option<Offset>)> {
    let next = epochs.partition_point(|(_, start)| *start <= offset);
    let (epoch, _) = epochs.get(next.checked_sub(1)?)?;
    Some((*epoch, epochs.get(next).map(|(_, start)| *start)))
}
