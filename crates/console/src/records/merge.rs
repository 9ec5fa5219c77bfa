//! Merges the records of many partitions, one bounded page at a time.
//!
//! Pure: it decides which partition to read next, and the caller reads it. Each record appears on exactly one page, and
//! a partition's records stay in offset order. Across partitions the order is exact if each partition's timestamps are.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::PartitionIndex;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Each page reads from all partitions, and drops what belongs on a later page.
    ByTimestamp,
    /// One partition after the other, so that each is read once.
    ByPartition,
}

/// The offsets of one partition that remain to be scanned: `start..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Range {
    #[serde(rename = "p")]
    pub(crate) partition: u32,
    #[serde(rename = "s")]
    pub(crate) start: u64,
    #[serde(rename = "e")]
    pub(crate) end: u64,
    /// No remaining record sorts before this key.
    #[serde(rename = "b")]
    bound: i64,
    /// How much to read next; see [`Chunk::window`]. Zero before the first read.
    #[serde(rename = "w")]
    pub(super) window: u64,
}

impl Range {
    pub(crate) fn new(partition: PartitionIndex, start: u64, end: u64) -> Self {
        Self { partition: partition.0, start, end, bound: i64::MIN, window: 0 }
    }

    /// Whether the numbers fit the protocol's. A range in a cursor comes from the browser.
    pub(crate) fn is_valid(&self) -> bool {
        i32::try_from(self.partition).is_ok()
            && self.start <= self.end
            && i64::try_from(self.end).is_ok()
    }

    pub(crate) fn len(&self) -> u64 {
        self.end.saturating_sub(self.start)
    }
}

/// A record that passed the filter.
#[derive(Debug)]
pub(super) struct Match<T> {
    pub(super) offset: u64,
    pub(super) timestamp: i64,
    /// The size of `item` in bytes.
    pub(super) size: usize,
    pub(super) item: T,
}

/// The result of one read, at the start of a range or, going backward, at its end.
#[derive(Debug)]
pub(super) struct Chunk<T> {
    /// The range's new start or, going backward, its new end.
    pub(super) reached: u64,
    /// The matches, in the direction of the scan.
    pub(super) matches: Vec<Match<T>>,
    /// The timestamp of the record next to `reached`, whether it matched or not.
    pub(super) last_timestamp: Option<i64>,
    /// The number of offsets that the next read should cover.
    pub(super) window: u64,
}

pub(super) struct Merge<T> {
    direction: Direction,
    order: Order,
    ranges: Vec<Range>,
    /// The bound and index of each range that is not empty.
    queue: BTreeSet<(i64, usize)>,
    /// The best matches so far, by key and arrival, each with its range's index.
    page: BTreeMap<(i64, usize), (usize, Match<T>)>,
    arrivals: usize,
    size: usize,
    /// The limits on the page's records and bytes. One record may exceed the bytes.
    limits: (usize, usize),
    /// Once the page is full, the key from which records cannot get on it.
    cutoff: Option<i64>,
}

#[allow(clippy::indexing_slicing, reason = "indexes come from enumerating the ranges")]
impl<T> Merge<T> {
    pub(super) fn new(
        direction: Direction,
        order: Order,
        mut ranges: Vec<Range>,
        limits: (usize, usize),
    ) -> Self {
        if order == Order::ByPartition {
            ranges.iter_mut().for_each(|range| range.bound = range.partition.into());
        }

        let open = ranges.iter().enumerate().filter(|(_, range)| range.len() > 0);
        let queue = open.map(|(at, range)| (range.bound, at)).collect();
        Self {
            direction,
            order,
            ranges,
            queue,
            page: BTreeMap::new(),
            arrivals: 0,
            size: 0,
            limits,
            cutoff: None,
        }
    }

    /// The range to read next; `None` once the page is complete.
    pub(super) fn next_read(&self) -> Option<(usize, Range)> {
        let (bound, at) = *self.queue.first()?;
        self.cutoff.is_none_or(|cutoff| bound < cutoff).then(|| (at, self.ranges[at]))
    }

    pub(super) fn add(&mut self, at: usize, chunk: Chunk<T>) {
        let Range { mut bound, start, end, .. } = self.ranges[at];
        assert!((start..=end).contains(&chunk.reached), "a read left its range");

        for found in chunk.matches {
            bound = bound.max(self.key(found.timestamp));
            self.size += found.size;
            self.arrivals += 1;
            self.page.insert((bound, self.arrivals), (at, found));
        }

        bound = chunk.last_timestamp.map_or(bound, |it| bound.max(self.key(it)));
        self.ranges[at].window = chunk.window;
        self.reposition(at, chunk.reached, bound);

        let (records_max, size_max) = self.limits;
        while records_max < self.page.len() || (size_max < self.size && self.page.len() > 1) {
            self.put_back_last();
        }
        if self.page.len() == records_max
            && let Some(((key, _), _)) = self.page.last_key_value()
        {
            self.cutoff = Some(self.cutoff.map_or(*key, |cutoff| cutoff.min(*key)));
        }
    }

    /// Gives up the rest of a range. Its matches so far stay on the page or are dropped with it.
    pub(super) fn abandon(&mut self, at: usize) {
        let range = self.ranges[at];
        let reached = if self.direction == Direction::Forward { range.end } else { range.start };
        self.reposition(at, reached, range.bound);
    }

    /// Removes the offsets outside `start..end` from a range, because the log no longer has them.
    pub(super) fn restrict(&mut self, at: usize, start: u64, end: u64) {
        let range = &mut self.ranges[at];
        range.start = start.clamp(range.start, range.end);
        range.end = end.clamp(range.start, range.end);
        if range.len() == 0 {
            self.queue.remove(&(range.bound, at));
        }
    }

    /// Returns the records that no unread record can precede, and the ranges that remain.
    pub(super) fn finish(mut self) -> (Vec<T>, Vec<Range>) {
        let lowest = self.queue.first().map_or(i64::MAX, |(bound, _)| *bound);
        while self.page.last_key_value().is_some_and(|((key, _), _)| lowest < *key) {
            self.put_back_last();
        }
        self.finish_unordered()
    }

    /// Like [`Self::finish`], but also returns the records that an unread record may precede.
    pub(super) fn finish_unordered(mut self) -> (Vec<T>, Vec<Range>) {
        self.ranges.retain(|range| range.len() > 0);
        (self.page.into_values().map(|(_, found)| found.item).collect(), self.ranges)
    }

    /// Removes the page's last record, and rewinds its range so that a later page reads it again.
    fn put_back_last(&mut self) {
        let Some(((key, _), (at, found))) = self.page.pop_last() else { return };
        self.size -= found.size;
        self.cutoff = Some(self.cutoff.map_or(key, |cutoff| cutoff.min(key)));
        self.reposition(at, found.offset + u64::from(self.direction == Direction::Backward), key);
    }

    fn reposition(&mut self, at: usize, reached: u64, bound: i64) {
        let range = &mut self.ranges[at];
        self.queue.remove(&(range.bound, at));
        range.bound = bound;
        match self.direction {
            Direction::Forward => range.start = reached,
            Direction::Backward => range.end = reached,
        }
        if range.len() > 0 {
            self.queue.insert((bound, at));
        }
    }

    fn key(&self, timestamp: i64) -> i64 {
        match (self.order, self.direction) {
            // This never raises a range's bound.
            (Order::ByPartition, _) => i64::MIN,
            (Order::ByTimestamp, Direction::Forward) => timestamp,
            (Order::ByTimestamp, Direction::Backward) => !timestamp,
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_testkit::{Random, case_count};

    use super::*;

    /// A record's partition, offset and timestamp.
    type Id = (u32, u64, i64);

    /// Reads a few offsets of a log in which `None` is a gap or a record that does not match.
    fn read(
        log: &[Option<i64>],
        range: Range,
        direction: Direction,
        random: &mut Random,
    ) -> Chunk<Id> {
        let count = range.len().min(1 + random.below(6));
        let (offsets, reached) = match direction {
            Direction::Forward => {
                (Vec::from_iter(range.start..range.start + count), range.start + count)
            }
            Direction::Backward => {
                (Vec::from_iter((range.end - count..range.end).rev()), range.end - count)
            }
        };
        let matches = offsets.into_iter().filter_map(|offset| {
            let timestamp = log[usize::try_from(offset).unwrap()]?;
            let size = if offset % 7 == 0 { 100 } else { 1 };
            Some(Match { offset, timestamp, size, item: (range.partition, offset, timestamp) })
        });
        Chunk { reached, matches: matches.collect(), last_timestamp: None, window: 1 }
    }

    #[test]
    fn pages_contain_every_match_once_and_in_order() {
        let mut random = Random::new(ottla_testkit::seed(1));
        for case in 0..case_count(2_000) {
            let (direction, is_monotonic) = (
                if case % 2 == 0 { Direction::Forward } else { Direction::Backward },
                case % 4 < 2,
            );
            let (mut logs, mut ranges, mut expected) = (Vec::new(), Vec::new(), Vec::new());
            for partition in 0..=u32::try_from(random.below(5)).unwrap() {
                let (mut log, mut time) = (Vec::new(), 0);
                for offset in 0..random.below(40) {
                    let step = i64::try_from(random.below(5)).unwrap();
                    time = if is_monotonic { time + step } else { step - 1 };
                    log.push((random.below(4) != 0).then_some(time));
                    expected.extend(log.last().unwrap().map(|time| (partition, offset, time)));
                }
                ranges.push(Range::new(PartitionIndex(partition), 0, log.len() as u64));
                logs.push(log);
            }
            let order = if case % 8 < 6 { Order::ByTimestamp } else { Order::ByPartition };
            let (limit, mut found) = (1 + random.index(9), Vec::new());
            for _ in 0..10_000 {
                let mut merge = Merge::new(direction, order, ranges, (limit, 50));
                // A page may run out of time after any read.
                for _ in 0..=random.below(12) {
                    let Some((at, range)) = merge.next_read() else { break };
                    merge.add(
                        at,
                        read(&logs[range.partition as usize], range, direction, &mut random),
                    );
                }
                let (page, remaining) = merge.finish();
                let has_large = page.iter().any(|(_, offset, _)| offset % 7 == 0);
                assert!(page.len() <= if has_large { 1 } else { limit });
                found.extend(page);
                ranges = remaining;
                if ranges.is_empty() {
                    break;
                }
            }
            assert!(
                order == Order::ByTimestamp || found.is_sorted_by_key(|(partition, ..)| *partition)
            );
            if direction == Direction::Backward {
                found.reverse();
            }
            assert!(
                !is_monotonic || found.is_sorted_by_key(|(.., time)| *time),
                "case {case}: {found:?}"
            );
            // The sort is stable, so this also checks the order within each partition.
            found.sort_by_key(|(partition, ..)| *partition);
            assert_eq!(found, expected, "case {case}");
        }
    }
}
