//! Tracks which records of an `e2e` scenario each subscription has received, so that the others are not left out of
//! the results.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use crate::range_set::RangeSet;

#[derive(Debug)]
pub(crate) struct Deliveries {
    subscriptions: usize,
    writers: BTreeMap<u32, WriterDeliveries>,
}

#[derive(Debug, Default)]
struct WriterDeliveries {
    sent: u64,
    /// Record numbers with the scheduled send time of the records from there on, at most one per [`DUE_RESOLUTION`].
    due_times: VecDeque<(u64, Duration)>,
    /// By subscription.
    received: Vec<RangeSet>,
    rejected: RangeSet,
    /// Rejected records, and those without a response.
    unacknowledged: RangeSet,
}

impl Deliveries {
    pub(crate) fn new(subscriptions: usize) -> Self {
        Self { subscriptions, writers: BTreeMap::new() }
    }

    pub(crate) fn record_sent(&mut self, writer: u32, numbers: Range<u64>, due: Duration) {
        let writer = self.writers.entry(writer).or_default();
        writer.received.resize(self.subscriptions, RangeSet::default());
        // The number in a record's stamp saturates, so later records cannot be told apart.
        writer.sent = numbers.end.min(u32::MAX.into());
        if writer.due_times.back().is_none_or(|(_, last)| *last + DUE_RESOLUTION <= due) {
            let received = writer.received.iter().map(|it| it.next_missing(0)).min();
            while writer.due_times.get(1).is_some_and(|(first, _)| Some(*first) <= received) {
                writer.due_times.pop_front();
            }
            writer.due_times.push_back((numbers.start, due));
        }
    }

    pub(crate) fn record_failed(&mut self, writer: u32, numbers: Range<u64>, is_rejected: bool) {
        let Some(writer) = self.writers.get_mut(&writer) else { return };
        if is_rejected {
            writer.rejected.insert(numbers.clone());
        }
        writer.unacknowledged.insert(numbers);
    }

    /// Ignores the records of other scenarios' writers.
    pub(crate) fn record_received(
        &mut self,
        subscription: usize,
        writer: u32,
        numbers: Range<u64>,
    ) {
        let writer = self.writers.get_mut(&writer);
        if let Some(received) = writer.and_then(|it| it.received.get_mut(subscription)) {
            received.insert(numbers);
        }
    }

    /// The number of acknowledged records that a subscription has not received.
    pub(crate) fn undelivered(&self, subscription: usize) -> u64 {
        let missing = self.writers.values().flat_map(|writer| {
            let received = writer.received.get(subscription).into_iter();
            let gaps = received.flat_map(|it| it.gaps(0..writer.sent));
            gaps.flat_map(|gap| writer.unacknowledged.gaps(gap))
        });
        missing.map(|gap| gap.end - gap.start).sum()
    }

    pub(crate) fn total_undelivered(&self) -> u64 {
        (0..self.subscriptions).map(|subscription| self.undelivered(subscription)).sum()
    }

    /// Reports the scheduled send time and number of the records that were neither rejected nor received, for every
    /// subscription.
    pub(crate) fn for_each_missing(&self, mut report: impl FnMut(Duration, u64)) {
        for writer in self.writers.values() {
            let ends = writer.due_times.iter().skip(1).map(|it| it.0).chain([writer.sent]);
            for (&(start, due), end) in writer.due_times.iter().zip(ends) {
                let gaps =
                    writer.received.iter().flat_map(|it| it.gaps(start..end.min(writer.sent)));
                let gaps = gaps.flat_map(|gap| writer.rejected.gaps(gap));
                match gaps.map(|gap| gap.end - gap.start).sum() {
                    0 => {}
                    count => report(due, count),
                }
            }
        }
    }
}

const DUE_RESOLUTION: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_and_other_subscriptions_do_not_hide_a_missing_record() {
        let mut deliveries = Deliveries::new(2);
        for second in 0..4 {
            deliveries.record_sent(7, second * 2..second * 2 + 2, Duration::from_secs(second));
        }
        deliveries.record_failed(7, 6..7, true);
        deliveries.record_failed(7, 7..8, false);
        for (subscription, numbers) in [(0, 0..6), (1, 0..3), (1, 0..3), (1, 4..6)] {
            deliveries.record_received(subscription, 7, numbers);
        }
        assert_eq!([0, 1].map(|it| deliveries.undelivered(it)), [0, 1]);
        let mut missing = Vec::new();
        deliveries.for_each_missing(|due, count| missing.push((due.as_secs(), count)));
        assert_eq!(missing, [(1, 1), (3, 2)]);
    }
}
