//! The in-flight records, stored as runs of consecutive offsets with the same state, so that the cost of a request does
//! not depend on its record count. [`crate::partition`] defines the state transitions.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_types::{MonoTime, Offset};

use crate::api::Member;
use crate::state::DeliveryState;

/// The version of a share-partition's in-memory state. It increases with every change that must be persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision(pub(crate) u64);

/// Consecutive records with the same state.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) end: Offset,
    pub(crate) state: DeliveryState,
    /// The member that has acquired these records, and the lock's expiry. `state` remains `Available` meanwhile.
    pub(crate) lock: Option<(Member, MonoTime)>,
    pub(crate) deliveries: u16,
    /// The size of the offset range in which these records were first delivered. After repeated redeliveries, only a
    /// fraction of this size is delivered at a time.
    pub(crate) first_delivery_size: u64,
    /// Whether a member rejected the records. Not persisted.
    pub(crate) is_rejected: bool,
    /// The revision of the last state change or release.
    pub(crate) revision: Revision,
}

impl Span {
    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.state, DeliveryState::Acknowledged | DeliveryState::Archived)
    }

    pub(crate) fn is_acquirable(&self) -> bool {
        self.state == DeliveryState::Available && self.lock.is_none()
    }

    pub(crate) fn is_held_by(&self, member: &Member) -> bool {
        self.lock.as_ref().is_some_and(|(holder, _)| holder == member)
    }
}

/// Spans that cover `start..end` without a gap.
#[derive(Debug)]
pub(crate) struct Spans {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) by_start: BTreeMap<Offset, Span>,
}

impl Spans {
    pub(crate) fn new(start: Offset) -> Self {
        Self { start, end: start, by_start: BTreeMap::new() }
    }

    pub(crate) fn len(&self) -> u64 {
        self.end.since(self.start)
    }

    /// Extends the range to `end` with records that were never delivered.
    pub(crate) fn grow(&mut self, end: Offset) {
        if self.end < end {
            let state = DeliveryState::Available;
            let first_delivery_size = end.since(self.end);
            let span = Span {
                end,
                state,
                lock: None,
                deliveries: 0,
                first_delivery_size,
                is_rejected: false,
                revision: Revision(0),
            };
            self.by_start.insert(std::mem::replace(&mut self.end, end), span);
        }
    }

    /// Splits the span that contains `at`, if any, so that a span starts there.
    fn split(&mut self, at: Offset) {
        if let Some((_, span)) =
            self.by_start.range_mut(..at).next_back().filter(|it| at < it.1.end)
        {
            let rest = span.clone();
            span.end = at;
            self.by_start.insert(at, rest);
        }
    }

    /// Splits spans at the bounds of `offsets` and returns the spans within that range.
    pub(crate) fn split_range(
        &mut self,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = &mut Span> {
        self.split(offsets.start);
        self.split(offsets.end);
        self.by_start.range_mut(offsets).map(|(_, span)| span)
    }

    /// The spans that overlap `offsets`.
    pub(crate) fn overlapping(&self, offsets: Range<Offset>) -> impl Iterator<Item = &Span> {
        let before = self.by_start.range(..offsets.end).rev().map(|(_, span)| span);
        before.take_while(move |span| offsets.start < span.end)
    }

    /// Moves the start offset to `start`, then past any acknowledged or archived records.
    pub(crate) fn advance_start(&mut self, start: Offset) {
        self.grow(start);
        self.split(start);

        while let Some(first) = self.by_start.first_entry()
            && (*first.key() < start || first.get().is_complete())
        {
            debug_assert_eq!(*first.key(), self.start, "the spans must not have a gap");
            self.start = first.remove().end;
        }

        debug_assert!(start <= self.start, "the start offset must reach the requested offset");
        assert!(
            self.by_start.is_empty() == (self.start == self.end),
            "the spans must cover the in-flight range"
        );
    }
}
