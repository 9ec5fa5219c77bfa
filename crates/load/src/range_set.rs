//! A set of integers that stays small while they are mostly consecutive.

use std::collections::BTreeMap;
use std::ops::Range;

/// Maps the start of each range to its end. The ranges neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeSet(BTreeMap<u64, u64>);

impl RangeSet {
    pub(crate) fn insert(&mut self, Range { mut start, mut end }: Range<u64>) {
        while let Some((&from, &to)) = self.0.range(..=end).next_back().filter(|it| start <= *it.1)
        {
            self.0.remove(&from);
            start = start.min(from);
            end = end.max(to);
        }
        self.0.insert(start, end);
    }

    /// The first integer at or after `from` that is not in the set.
    pub(crate) fn next_missing(&self, from: u64) -> u64 {
        self.0.range(..=from).next_back().map_or(from, |(_, end)| from.max(*end))
    }

    /// One past the highest integer in the set, or 0.
    pub(crate) fn end(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(_, end)| *end)
    }

    pub(crate) fn contains(&self, value: u64) -> bool {
        value < self.next_missing(value)
    }

    /// The parts of `range` that are not in the set.
    pub(crate) fn gaps(&self, mut range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        std::iter::from_fn(move || {
            let start = self.next_missing(range.start);
            let end = self.0.range(start..).next().map_or(range.end, |it| range.end.min(*it.0));
            range.start = end;
            (start < end).then_some(start..end)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge_in_any_order() {
        let mut set = RangeSet::default();
        [8..9, 2..3, 4..6, 3..4, 5..7, 12..20].into_iter().for_each(|range| set.insert(range));
        assert_eq!(Vec::from_iter(set.gaps(0..14)), [0..2, 7..8, 9..12]);
        assert_eq!(Vec::from_iter(set.gaps(3..10)), [7..8, 9..10]);
        assert_eq!((set.0.len(), set.contains(6), set.contains(7)), (3, true, false));
    }
}
