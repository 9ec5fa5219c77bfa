//! Holds group offsets back until the records that precede them have been mirrored.
//!
//! An application reads one topic and writes another. If its offset arrived before its output, a failover would lose that
//! output for good. So a snapshot of the offsets is committed only once every mirrored partition has all the records that
//! its source had afterwards, with their transactions decided.

use std::collections::BTreeMap;

use ottla_types::{Offset, PartitionIndex, WallTime};

/// A topic's name and a partition's index.
pub type PartitionName = (String, PartitionIndex);

/// A group's offsets, each with its metadata string.
pub type GroupOffsets = BTreeMap<PartitionName, (Offset, String)>;

/// The offsets of the source's groups at one time.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct OffsetSnapshot {
    /// When reading began.
    pub taken_at: WallTime,
    /// The sync request that it serves, if any.
    pub request: Option<String>,
    /// The consumer groups.
    pub groups: BTreeMap<String, GroupOffsets>,
    /// The share groups' start offsets.
    pub share_groups: BTreeMap<String, GroupOffsets>,
    /// The groups that could not be read, each with the error.
    pub failures: BTreeMap<String, String>,
    /// The source's high watermarks. They must be read after the offsets.
    pub ends: BTreeMap<PartitionName, Offset>,
}

/// The state of a mirrored partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirroredRange {
    /// The log start offset.
    pub start: Offset,
    /// The last stable offset.
    pub last_stable: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
    /// Whether it makes no progress until the operator acts, so that offsets do not wait for it.
    pub is_halted: bool,
    /// Whether the source's offsets may name other records, so that none is copied.
    pub is_detached: bool,
}

impl OffsetSnapshot {
    /// A partition that does not have its records yet. One that is missing from `ranges` is unknown, and is waited for.
    pub fn awaited_partition(
        &self,
        ranges: &BTreeMap<PartitionName, MirroredRange>,
    ) -> Option<&PartitionName> {
        let is_awaited = |name, end: &Offset| {
            ranges.get(name).is_none_or(|it| !it.is_halted && it.last_stable < *end)
        };
        self.ends.iter().find(|(name, end)| is_awaited(*name, end)).map(|(name, _)| name)
    }

    /// Moves each offset into its log, and drops those of other partitions. Returns how many were moved.
    pub fn clamp(&mut self, ranges: &BTreeMap<PartitionName, MirroredRange>) -> u64 {
        let mut moved = 0;

        for offsets in self.groups.values_mut().chain(self.share_groups.values_mut()) {
            offsets.retain(|name, (offset, _)| {
                let Some(range) = ranges.get(name).filter(|it| !it.is_detached) else {
                    return false;
                };
                let clamped = (*offset).max(range.start).min(range.high_watermark);

                moved += u64::from(std::mem::replace(offset, clamped) != clamped);
                self.ends.contains_key(name)
            });
        }
        moved
    }
}

/// The snapshots that wait for their records: the oldest, so that a lagging mirror makes progress, and the newest.
#[derive(Clone, Debug, Default)]
pub struct OffsetSnapshots {
    oldest: Option<OffsetSnapshot>,
    newest: Option<OffsetSnapshot>,
}

impl OffsetSnapshots {
    /// Adds the latest snapshot.
    pub fn push(&mut self, snapshot: OffsetSnapshot) {
        let slot = if self.oldest.is_none() { &mut self.oldest } else { &mut self.newest };
        *slot = Some(snapshot);
    }

    /// The snapshot that has waited longest.
    pub fn oldest(&self) -> Option<&OffsetSnapshot> {
        self.oldest.as_ref()
    }

    /// Removes and returns the latest snapshot whose records have all arrived. Older ones are dropped.
    pub fn take_ready(
        &mut self,
        ranges: &BTreeMap<PartitionName, MirroredRange>,
    ) -> Option<OffsetSnapshot> {
        let is_ready = |it: &mut OffsetSnapshot| it.awaited_partition(ranges).is_none();

        if let Some(newest) = self.newest.take_if(is_ready) {
            self.oldest = None;
            return Some(newest);
        }

        let oldest = self.oldest.take_if(is_ready)?;
        self.oldest = self.newest.take();
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(topic: &str) -> PartitionName {
        (topic.to_owned(), PartitionIndex(0))
    }

    /// The group has consumed `input` records, and written `output`.
    fn snapshot(input: u64, output: u64) -> OffsetSnapshot {
        OffsetSnapshot {
            groups: [("g".to_owned(), [(name("in"), (Offset(input), String::new()))].into())]
                .into(),
            ends: [(name("in"), Offset(input)), (name("out"), Offset(output))].into(),
            ..OffsetSnapshot::default()
        }
    }

    fn range(last_stable: u64, high_watermark: u64) -> MirroredRange {
        MirroredRange {
            last_stable: Offset(last_stable),
            high_watermark: Offset(high_watermark),
            ..Default::default()
        }
    }

    #[test]
    fn offsets_wait_for_the_decided_records_of_every_partition() {
        let mut snapshots = OffsetSnapshots::default();
        [10, 20, 30].into_iter().for_each(|count| snapshots.push(snapshot(count, count)));

        let mut take = |output: Option<MirroredRange>| {
            let ranges =
                [(name("in"), range(99, 99))].into_iter().chain(output.map(|it| (name("out"), it)));
            snapshots.take_ready(&ranges.collect()).map(|it| it.ends[&name("in")].0)
        };
        assert_eq!(take(None), None, "the output's leader has not reported");
        assert_eq!(take(Some(range(9, 99))), None, "a transaction is open");
        assert_eq!(take(Some(range(25, 25))), Some(10), "the middle one was dropped");
        assert_eq!(take(Some(range(25, 25))), None);
        assert_eq!(take(Some(MirroredRange { is_halted: true, ..range(25, 25) })), Some(30));
    }

    #[test]
    fn offsets_are_moved_into_the_log_and_dropped_for_a_changed_history() {
        let clamp = |input: MirroredRange| {
            let mut snapshot = snapshot(10, 0);
            let moved = snapshot.clamp(&[(name("in"), input)].into());
            (snapshot.groups["g"].get(&name("in")).map(|(offset, _)| offset.0), moved)
        };

        assert_eq!(clamp(range(10, 10)), (Some(10), 0));
        assert_eq!(clamp(range(3, 7)), (Some(7), 1));
        assert_eq!(clamp(MirroredRange { start: Offset(15), ..range(20, 20) }), (Some(15), 1));
        assert_eq!(clamp(MirroredRange { is_detached: true, ..range(20, 20) }), (None, 0));
    }
}
