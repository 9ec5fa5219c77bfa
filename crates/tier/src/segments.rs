//! The remote segments of one partition.
//!
//! Replicas roll their segments at different offsets, so segments that different leaders have copied overlap. After an
//! unclean election, several segments may also hold different records at the same offset.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use ottla_types::{LeaderEpoch, Offset, Uuid};

use crate::event::Event;
use crate::import::DISCARDED_EPOCH;
use crate::lineage::{Lineage, epoch_at};
use crate::segment::{RemoteSegment, SegmentState};

/// The segments of one partition whose objects may exist.
#[derive(Clone, Debug, Default)]
pub struct PartitionSegments {
    /// Ordered by start offset.
    segments: VecDeque<RemoteSegment>,
    /// The largest number of offsets that a segment has had. Bounds the search for overlapping segments.
    offsets_max: u64,
    deleted_to: Offset,
    /// Deleted copies that overlap a remaining segment, by start offset and id. They may show that an unclean election
    /// has discarded its records.
    overlapping_deleted: BTreeMap<(Offset, Uuid), RemoteSegment>,
    is_partition_deleted: bool,
    version: u64,
}

/// A range of a log's offsets, and a finished segment that holds their records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Extent<'a> {
    /// The segment.
    pub segment: &'a RemoteSegment,
    /// The offsets.
    pub offsets: Range<Offset>,
}

impl Extent<'_> {
    /// Whether the log shares the segment's last record. Kafka uses only such segments.
    pub(crate) fn is_complete(&self) -> bool {
        self.offsets.end == self.segment.offsets.end
    }
}

impl PartitionSegments {
    /// Applies an event, and returns whether it changed anything. As in Kafka, a repeated or outdated event is dropped.
    pub fn apply(&mut self, event: Event) -> bool {
        let has_changed = match event {
            Event::PartitionDeleted => !std::mem::replace(&mut self.is_partition_deleted, true),
            Event::CopyStarted(segment) => self.add_segment(segment),
            Event::Update { id, state, custom_metadata } => {
                self.update_segment(id, state, custom_metadata)
            }
        };

        if has_changed {
            self.version += 1;
        }
        has_changed
    }

    /// Returns false if the segment is already known.
    fn add_segment(&mut self, segment: RemoteSegment) -> bool {
        let start = segment.offsets.start;
        let at = self.segments.partition_point(|it| it.offsets.start <= start);
        let mut same_start =
            self.segments.range(..at).rev().take_while(|it| it.offsets.start == start);
        if same_start.any(|it| it.id == segment.id) {
            return false;
        }

        self.offsets_max = self.offsets_max.max(segment.offsets.end.since(start));
        if self.segments.len() == self.segments.capacity() {
            // Doubling would waste up to half of the memory.
            self.segments.reserve_exact(1 + self.segments.len() / 4);
        }
        self.segments.insert(at, segment);
        true
    }

    /// Returns false if the segment is unknown, or cannot enter this state.
    fn update_segment(
        &mut self,
        id: Uuid,
        state: SegmentState,
        custom_metadata: Option<Box<[u8]>>,
    ) -> bool {
        let Some(at) = self.position(id) else { return false };
        let is_deletion = SegmentState::CopyFinished < state;
        let is_expiring = is_deletion && !self.segments.range(..at).any(RemoteSegment::is_finished);
        let found = self.segments.get_mut(at).filter(|it| it.state.may_become(state));
        let Some(segment) = found else { return false };

        let deleted = (state == SegmentState::DeleteStarted).then(|| segment.clone());
        if segment.is_finished() && is_expiring {
            self.deleted_to = self.deleted_to.max(segment.offsets.end);
        }
        segment.state = state;
        if custom_metadata.is_some() {
            segment.custom_metadata = custom_metadata;
        }

        if state == SegmentState::DeleteFinished {
            self.segments.remove(at);
        }
        if let Some(segment) = deleted {
            self.remember_deleted(segment);
        }
        true
    }

    /// Takes a segment whose deletion has started, in its previous state.
    fn remember_deleted(&mut self, segment: RemoteSegment) {
        let is_orphaned = |deleted: &&RemoteSegment| {
            self.overlapping(deleted.offsets.clone())
                .all(|it| SegmentState::DeleteStarted <= it.state)
        };
        let key = |it: &RemoteSegment| (it.offsets.start, it.id);
        let orphaned: Vec<_> =
            self.deleted_near(&segment.offsets).filter(is_orphaned).map(key).collect();
        if segment.is_finished() && !is_orphaned(&&segment) {
            self.overlapping_deleted.insert(key(&segment), segment);
        }
        orphaned.iter().for_each(|key| drop(self.overlapping_deleted.remove(key)));
    }

    /// The remembered deleted segments that may overlap `offsets`.
    fn deleted_near(&self, offsets: &Range<Offset>) -> impl Iterator<Item = &RemoteSegment> {
        let first = Offset(offsets.start.0.saturating_sub(self.offsets_max));
        let keys = (first, Uuid::ZERO)..(offsets.end, Uuid::ZERO);
        self.overlapping_deleted.range(keys).map(|(_, segment)| segment)
    }

    /// Searches from both ends, because copies finish at the end and deletions happen at the start.
    fn position(&self, id: Uuid) -> Option<usize> {
        let len = self.segments.len();
        let from_both_ends = (0..len.div_ceil(2)).flat_map(|at| [len - 1 - at, at]);
        from_both_ends.into_iter().find(|at| self.segments.get(*at).is_some_and(|it| it.id == id))
    }

    /// The segment with this id.
    pub fn get(&self, id: Uuid) -> Option<&RemoteSegment> {
        self.segments.get(self.position(id)?)
    }

    /// All segments, ordered by start offset.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &RemoteSegment> {
        self.segments.iter()
    }

    /// Whether a broker has recorded the deletion of the topic.
    pub fn is_partition_deleted(&self) -> bool {
        self.is_partition_deleted
    }

    /// Whether there is no segment.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// The number of events that have changed anything.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The largest end offset of a segment that was deleted while it was the first finished one, as retention does it.
    pub(crate) fn deleted_to(&self) -> Offset {
        self.deleted_to
    }

    /// The finished segments that have this offset, in any lineage.
    pub(crate) fn containing(&self, offset: Offset) -> impl Iterator<Item = &RemoteSegment> {
        self.overlapping(offset..offset.plus(1)).filter(|it| it.is_finished())
    }

    fn overlapping(&self, offsets: Range<Offset>) -> impl Iterator<Item = &RemoteSegment> {
        let after = self.segments.partition_point(|it| it.offsets.start < offsets.end);
        let earlier = self.segments.range(..after).rev();
        earlier
            .take_while(move |it| offsets.start < it.offsets.start.plus(self.offsets_max))
            .filter(move |it| offsets.start < it.offsets.end)
    }

    /// The leader epoch before `offset` in a log that has `epoch` at `offset`, if a deleted segment proves it.
    fn deleted_epoch_before(&self, offset: Offset, epoch: LeaderEpoch) -> Option<LeaderEpoch> {
        self.deleted_near(&(offset..offset)).find_map(|segment| {
            let epoch_of = |offset: Offset| {
                let (epoch, _) = epoch_at(segment.epochs(), offset)?;
                (offset < segment.offsets.end).then_some(epoch)
            };
            epoch_of(Offset(offset.0.checked_sub(1)?))
                .filter(|before| *before == epoch || epoch_of(offset) == Some(epoch))
        })
    }

    /// The segment from which to read `offset`, with the offsets that it holds from there on. Prefers a segment that
    /// belongs to the log entirely, and then the one that reaches furthest.
    pub fn locate(&self, offset: Offset, lineage: &Lineage) -> Option<Extent<'_>> {
        let extents = self.containing(offset).filter_map(|segment| {
            let common = lineage.common_offsets(segment);
            common.contains(&offset).then_some(Extent { segment, offsets: offset..common.end })
        });
        extents.max_by_key(|extent| (extent.is_complete(), extent.offsets.end))
    }

    /// Covers the offsets from `from` on, as far as there are segments. Skips offsets that have no copy.
    pub(crate) fn extents<'a>(
        &'a self,
        from: Offset,
        lineage: &'a Lineage,
    ) -> impl Iterator<Item = Extent<'a>> {
        let next = move |offset: Offset| {
            self.locate(offset, lineage).or_else(|| {
                let after = self
                    .segments
                    .partition_point(|it| it.offsets.start.plus(self.offsets_max) <= offset);
                let common = self
                    .segments
                    .range(after..)
                    .filter(|it| it.is_finished())
                    .map(|it| lineage.common_offsets(it));
                let start =
                    common.into_iter().find(|it| offset < it.start && !it.is_empty())?.start;
                self.locate(start, lineage)
            })
        };
        std::iter::successors(next(from), move |previous| next(previous.offsets.end))
    }

    /// The end of the offsets from `from` on that are covered, without a gap, by segments that belong to the log
    /// entirely.
    pub(crate) fn covered_to(&self, from: Offset, lineage: &Lineage, enough: Offset) -> Offset {
        let mut end = from;
        while end < enough
            && let Some(extent) = self.locate(end, lineage).filter(Extent::is_complete)
        {
            end = extent.offsets.end;
        }
        end
    }

    /// Derives the leader epochs from `from` up to the first one that the lineage has. Where segments disagree, the
    /// highest epoch wins, because the others have lost an unclean election.
    pub(crate) fn epochs_before(
        &self,
        lineage: &Lineage,
        from: Offset,
    ) -> Vec<(LeaderEpoch, Offset)> {
        let mut epochs = Vec::new();
        let mut start = lineage.start();
        let mut next_epoch = lineage.first().map(|(epoch, _)| epoch);
        while from < start {
            let Some(segment) = self.best_predecessor(start, next_epoch) else { break };

            let end = start;
            for &(epoch, first) in segment.epochs().iter().rev().filter(|(_, first)| *first < end) {
                epochs.pop_if(|later: &mut (LeaderEpoch, Offset)| later.0 == epoch);
                epochs.push((epoch, first));
                next_epoch = Some(epoch);
                start = first;
            }
        }

        epochs.reverse();
        epochs
    }

    /// The segment that most likely has the offset before `start`, in a log that has `next_epoch` at `start`. One that
    /// also has that epoch at `start` is preferred, then the one with the highest epoch.
    fn best_predecessor(
        &self,
        start: Offset,
        next_epoch: Option<LeaderEpoch>,
    ) -> Option<&RemoteSegment> {
        let last = Offset(start.0 - 1);
        let proven = next_epoch.and_then(|next| self.deleted_epoch_before(start, next));

        let candidates = self.containing(last).filter_map(|segment| {
            let (epoch, _) = epoch_at(segment.epochs(), last)?;
            let is_discarded = epoch == DISCARDED_EPOCH && segment.is_imported();
            let fits = next_epoch.is_none_or(|next| epoch <= next)
                && proven.is_none_or(|proven| epoch == proven);
            if is_discarded || !fits {
                return None;
            }

            let agrees = start < segment.offsets.end
                && epoch_at(segment.epochs(), start)
                    .is_some_and(|(other, _)| Some(other) == next_epoch);
            Some((agrees, epoch, segment))
        });

        let (.., segment) = candidates.max_by_key(|&(agrees, epoch, _)| (agrees, epoch))?;
        Some(segment)
    }
}
