//! What is stored of a share-partition, and how an update changes it.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_types::{LeaderEpoch, Offset};

use crate::api::StateEpoch;

/// The stored state of a record. Of two with the same delivery count the later in this list counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeliveryState {
    /// It may be delivered.
    Available,
    /// A member has processed it.
    Acknowledged,
    /// It was rejected or delivered too often, and its dead letter may not be written yet (KIP-1191).
    Archiving,
    /// It is never delivered again.
    Archived,
}

/// Consecutive records in one state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateBatch {
    /// The records.
    pub offsets: Range<Offset>,
    /// Their state.
    pub state: DeliveryState,
    /// How often they were delivered.
    pub deliveries: u16,
}

impl StateBatch {
    /// Reads first and last offset, state and delivery count; `None` if they make no sense. Locks do not outlast a
    /// leader, so acquired records are available.
    pub fn from_wire((first, last, state, count): (i64, i64, i8, i16)) -> Option<Self> {
        let offsets = Offset::from_wire(first)?..Offset::from_wire(last.checked_add(1)?)?;
        let state = match state {
            0 | 1 => DeliveryState::Available,
            2 => DeliveryState::Acknowledged,
            3 => DeliveryState::Archiving,
            4 => DeliveryState::Archived,
            _ => return None,
        };
        let deliveries = u16::try_from(count).ok()?;
        (offsets.start < offsets.end).then_some(Self { offsets, state, deliveries })
    }

    /// First and last offset, state and delivery count.
    pub fn to_wire(&self) -> (i64, i64, i8, i16) {
        let state = match self.state {
            DeliveryState::Available => 0,
            DeliveryState::Acknowledged => 2,
            DeliveryState::Archiving => 3,
            DeliveryState::Archived => 4,
        };
        let count = i16::try_from(self.deliveries).unwrap_or(i16::MAX);
        (self.offsets.start.to_wire(), self.offsets.end.to_wire() - 1, state, count)
    }
}

/// Changes of a share-partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// All records before it are delivered; `None` if it is not chosen yet, or unchanged.
    pub start: Option<Offset>,
    /// Acknowledged or archived records from the start on, if known.
    pub complete: Option<u32>,
    /// Records with a new state.
    pub batches: Vec<StateBatch>,
}

impl Update {
    /// Reads start, count and batches; batches that make no sense are left out.
    pub fn from_wire(
        start: i64,
        complete: i32,
        batches: impl Iterator<Item = (i64, i64, i8, i16)>,
    ) -> Self {
        let batches = batches.filter_map(StateBatch::from_wire).collect();
        Self { start: Offset::from_wire(start), complete: u32::try_from(complete).ok(), batches }
    }

    /// Start and count.
    pub fn to_wire(&self) -> (i64, i32) {
        let complete = self.complete.and_then(|count| i32::try_from(count).ok());
        (Offset::option_to_wire(self.start), complete.unwrap_or(-1))
    }

    /// Adds later changes.
    pub(crate) fn add(&mut self, later: &Self) {
        (self.start, self.complete) = (later.start.or(self.start), later.complete);
        let all = self.batches.iter().chain(&later.batches);
        self.batches = combine(all, self.start.unwrap_or_default());
    }
}

/// The state of a share-partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Epoch of its last initialization.
    pub state_epoch: StateEpoch,
    /// Epoch of the last leader that has read it.
    pub leader_epoch: LeaderEpoch,
    /// The sum of all changes.
    pub records: Update,
}

/// Sorted batches from `start` on that do not overlap. The higher delivery count wins, and then the later state, so the
/// order of the batches does not matter.
pub(crate) fn combine<'a>(
    batches: impl Iterator<Item = &'a StateBatch>,
    start: Offset,
) -> Vec<StateBatch> {
    let mut edges = Vec::new();
    for batch in batches.filter(|batch| start < batch.offsets.end) {
        let rank = (batch.deliveries, batch.state);
        edges.extend([(batch.offsets.start.max(start), 1, rank), (batch.offsets.end, -1, rank)]);
    }
    edges.sort_unstable();
    let (mut open, mut from, mut all) = (BTreeMap::new(), start, Vec::new());
    for (at, step, rank) in edges {
        if let Some(&(deliveries, state)) = open.keys().next_back().filter(|_| from < at) {
            push(&mut all, StateBatch { offsets: from..at, state, deliveries });
        }
        from = at;
        let count: &mut i32 = open.entry(rank).or_default();
        *count += step;
        if *count == 0 {
            open.remove(&rank);
        }
    }
    all
}

/// Appends a batch, or lets the last one grow by it.
pub(crate) fn push(all: &mut Vec<StateBatch>, next: StateBatch) {
    match all.last_mut() {
        Some(last)
            if (last.offsets.end, last.state, last.deliveries)
                == (next.offsets.start, next.state, next.deliveries) =>
        {
            last.offsets.end = next.offsets.end;
        }
        _ => all.push(next),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_higher_count_wins_and_then_the_later_state() {
        let wire = [(0, 9, 0, 1), (3, 4, 2, 1), (4, 6, 0, 2), (10, 11, 0, 1), (20, 20, 4, 0)];
        let mut batches = wire.map(|batch| StateBatch::from_wire(batch).unwrap());
        for _ in 0..2 {
            let all = combine(batches.iter(), Offset(2));
            assert_eq!(
                Vec::from_iter(all.iter().map(StateBatch::to_wire)),
                [(2, 2, 0, 1), (3, 3, 2, 1), (4, 6, 0, 2), (7, 11, 0, 1), (20, 20, 4, 0)]
            );
            batches.reverse();
        }
        for wrong in [(-1, 0, 0, 0), (1, 0, 0, 0), (0, i64::MAX, 0, 0), (0, 0, 5, 0), (0, 0, 0, -1)]
        {
            assert_eq!(StateBatch::from_wire(wrong), None);
        }
    }
}
