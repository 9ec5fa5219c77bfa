//! The metadata of one remote segment.

use std::fmt;
use std::ops::Range;

use ottla_types::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, Uuid};
use smallvec::SmallVec;

/// Identifies a partition, even if its topic is deleted and recreated.
pub type PartitionId = (TopicId, PartitionIndex);

/// A partition with its topic's name and id.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicIdPartition {
    /// The topic id.
    pub topic_id: TopicId,
    /// The topic name and partition index.
    pub name: TopicPartition,
}

impl TopicIdPartition {
    /// Combines an id and a name.
    pub fn new(topic_id: TopicId, name: TopicPartition) -> Self {
        Self { topic_id, name }
    }

    /// The topic id and partition index.
    pub fn id(&self) -> PartitionId {
        (self.topic_id, self.name.partition)
    }
}

impl fmt::Display for TopicIdPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

/// The state of a remote segment. It only advances, and a copy that did not finish goes straight to `DeleteStarted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum SegmentState {
    /// Some of the objects may exist.
    CopyStarted = 0,
    /// All objects exist, and the segment may be read.
    CopyFinished = 1,
    /// Some of the objects may be gone.
    DeleteStarted = 2,
    /// All objects are gone.
    DeleteFinished = 3,
}

impl SegmentState {
    pub(crate) fn from_wire(raw: i8) -> Option<Self> {
        let all =
            [Self::CopyStarted, Self::CopyFinished, Self::DeleteStarted, Self::DeleteFinished];
        all.into_iter().find(|state| *state as i8 == raw)
    }

    pub(crate) fn may_become(self, next: Self) -> bool {
        match next {
            Self::CopyStarted => false,
            Self::CopyFinished => self == Self::CopyStarted,
            Self::DeleteStarted => self < Self::DeleteStarted,
            Self::DeleteFinished => self == Self::DeleteStarted,
        }
    }
}

/// One copy of a segment. A broker keeps one for every segment in the cluster, so it is small.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteSegment {
    /// The id of this copy; each attempt gets a new one.
    pub id: Uuid,
    /// From the segment's base offset to that of the next segment. Not empty.
    pub offsets: Range<Offset>,
    /// The largest timestamp.
    pub max_timestamp: Timestamp,
    /// The size before compression.
    pub bytes: u32,
    /// The state.
    pub state: SegmentState,
    /// Whether the segment is known to have no abort marker.
    pub has_no_aborts: bool,
    /// The plugin's custom metadata, which may hold the object key.
    pub custom_metadata: Option<Box<[u8]>>,
    /// Strictly ascending, within `offsets`, and without epochs that have no offset. Most segments have one, and a small
    /// allocation for each would fragment the heap.
    epochs: SmallVec<[(LeaderEpoch, Offset); 1]>,
}

impl RemoteSegment {
    /// Creates an empty segment in state `CopyStarted`. `epochs` are its leader epochs with their first offsets, in any
    /// order. Those without an offset in the segment are dropped, because replicas differ in which of them they know.
    pub fn new(id: Uuid, offsets: Range<Offset>, epochs: &[(LeaderEpoch, Offset)]) -> Self {
        let mut sorted = epochs.to_vec();
        sorted.sort_unstable();
        let mut epochs = SmallVec::<[(LeaderEpoch, Offset); 1]>::new();
        for (epoch, start) in sorted.into_iter().filter(|(_, start)| *start < offsets.end) {
            let start = start.max(offsets.start);
            epochs.truncate(epochs.partition_point(|earlier| earlier.1 < start));
            if epochs.last().is_none_or(|earlier| earlier.0 < epoch) {
                epochs.push((epoch, start));
            }
        }
        epochs.shrink_to_fit();
        Self {
            id,
            offsets,
            max_timestamp: Timestamp::NONE,
            bytes: 0,
            state: SegmentState::CopyStarted,
            has_no_aborts: false,
            custom_metadata: None,
            epochs,
        }
    }

    /// The leader epochs, each with its first offset in the segment.
    pub fn epochs(&self) -> &[(LeaderEpoch, Offset)] {
        &self.epochs
    }

    /// The leader epoch of the last offset.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.last().map(|(epoch, _)| *epoch)
    }

    /// Whether a log contains the entire segment, given where its largest epoch at or below [`Self::last_epoch`] ends,
    /// as in an OffsetForLeaderEpoch response.
    pub fn is_within(&self, epoch: LeaderEpoch, end: Offset) -> bool {
        self.last_epoch() == Some(epoch) && self.offsets.end <= end
    }

    /// Whether Kafka would lose the end of `longer` if this segment finished after it. Its catalog has one segment for
    /// each leader epoch and first offset in that epoch. Repeating the COPY_SEGMENT_FINISHED of `longer` repairs that.
    pub fn displaces(&self, longer: &Self) -> bool {
        self.offsets.end < longer.offsets.end
            && self.epochs().last().is_some_and(|last| longer.epochs().contains(last))
    }

    /// Whether the objects belong to another topic, from which the segment was [imported](crate::Import).
    pub fn is_imported(&self) -> bool {
        crate::layout::import_generation(self).is_some()
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.state == SegmentState::CopyFinished
    }
}

const _: () = assert!(size_of::<RemoteSegment>() <= 96, "the memory per segment is documented");
