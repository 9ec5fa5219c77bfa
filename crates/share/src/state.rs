//! A share-partition's persisted state, and how updates are merged into it.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_types::{LeaderEpoch, Offset};

use crate::api::StateEpoch;

/// A record's persisted delivery state. In a merge at equal delivery counts, the variant declared later wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeliveryState {
    /// The record may be delivered.
    Available,
    /// A member has processed the record.
    Acknowledged,
    /// The record was rejected or reached the delivery count limit, and its dead letter may not be written yet
    /// (KIP-1191).
    Archiving,
    /// The record is never delivered again.
    Archived,
}

/// Consecutive records with the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateBatch {
    /// The records' offsets.
    pub offsets: Range<Offset>,
    /// The delivery state.
    pub state: DeliveryState,
    /// The delivery count.
    pub deliveries: u16,
}

impl StateBatch {
    /// Converts from first offset, last offset, state and delivery count; `None` if they are invalid. Locks do not
    /// survive a leader change, so acquired records become available.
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

    /// Converts to first offset, last offset, state and delivery count.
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

/// Changes to a share-partition's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// The start offset, before which all records are complete; `None` if it is unchanged or not chosen yet.
    pub start: Option<Offset>,
    /// The number of acknowledged or archived records at or after the start offset, if known.
    pub complete: Option<u32>,
    /// Records with a new state.
    pub batches: Vec<StateBatch>,
}

impl Update {
    /// Converts from start offset, delivery-complete count and batches. Invalid batches are skipped.
    pub fn from_wire(
        start: i64,
        complete: i32,
        batches: impl Iterator<Item = (i64, i64, i8, i16)>,
    ) -> Self {
        let batches = batches.filter_map(StateBatch::from_wire).collect();
        Self { start: Offset::from_wire(start), complete: u32::try_from(complete).ok(), batches }
    }

    /// The start offset and delivery-complete count as wire values.
    pub fn to_wire(&self) -> (i64, i32) {
        let complete = self.complete.and_then(|count| i32::try_from(count).ok());
        (Offset::option_to_wire(self.start), complete.unwrap_or(-1))
    }

    /// Merges a later update into this one.
    pub(crate) fn merge(&mut self, later: &Self) {
        self.start = later.start.or(self.start);
        self.complete = later.complete;
        let all = self.batches.iter().chain(&later.batches);
        self.batches = combine(all, self.start.unwrap_or_default());
    }
}

/// The persisted state of a share-partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistedState {
    /// The epoch of the last initialization.
    pub state_epoch: StateEpoch,
    /// The epoch of the last leader that read the state.
    pub leader_epoch: LeaderEpoch,
    /// All updates, merged.
    pub records: Update,
}

/// Merges batches into sorted, non-overlapping batches at or after `start`. Where they overlap, the higher delivery
/// count wins, then the greater [`DeliveryState`], so the input order does not matter.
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

    let mut open = BTreeMap::new();
    let mut from = start;
    let mut all = Vec::new();
    for (at, delta, rank) in edges {
        if let Some(&(deliveries, state)) = open.keys().next_back()
            && from < at
        {
            push_merged(&mut all, StateBatch { offsets: from..at, state, deliveries });
        }

        from = at;
        let count: &mut i32 = open.entry(rank).or_default();
        *count += delta;
        if *count == 0 {
            open.remove(&rank);
        }
    }

    all
}

/// Appends a batch, or extends the last batch if the two are adjacent and have the same state and delivery count.
pub(crate) fn push_merged(all: &mut Vec<StateBatch>, next: StateBatch) {
    debug_assert!(!next.offsets.is_empty(), "a state batch must not be empty");
    debug_assert!(
        all.last().is_none_or(|last| last.offsets.end <= next.offsets.start),
        "state batches must be sorted and must not overlap"
    );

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
    fn combine_prefers_higher_delivery_count_then_later_state() {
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
        for invalid in
            [(-1, 0, 0, 0), (1, 0, 0, 0), (0, i64::MAX, 0, 0), (0, 0, 5, 0), (0, 0, 0, -1)]
        {
            assert_eq!(StateBatch::from_wire(invalid), None);
        }
    }
}
