//! Lets a follower fetch more records while it syncs earlier ones.
//!
//! A fetch offset acknowledges all earlier records, so it must be durable. A follower that reads ahead therefore sends
//! two positions: the durable one, as usual, and the one from which it wants records. A leader that ignores the second
//! sends some records twice, but commits nothing too early.

use std::collections::{BTreeMap, VecDeque};

use ottla_types::Offset;

use crate::Position;

/// The most responses with unsynced records per partition. An append may have to wait for a running sync and then for
/// its own, so this keeps the network busy if a sync takes up to two round trips.
const MAX_UNSYNCED_RESPONSES: usize = 4;

/// The partitions of one fetcher whose latest records may not be durable yet.
#[derive(Clone, Debug)]
pub struct ReadAhead<K> {
    partitions: BTreeMap<K, UnsyncedTail>,
}

#[derive(Clone, Debug)]
struct UnsyncedTail {
    /// The position at which each unsynced response was appended, oldest first. The first one is durable.
    starts: VecDeque<Position>,
    /// The end of the log at the last [`ReadAhead::update`].
    end: Position,
}

impl<K> Default for ReadAhead<K> {
    fn default() -> Self {
        Self { partitions: BTreeMap::new() }
    }
}

impl<K: Copy + Ord> ReadAhead<K> {
    /// Records that a response was appended at `start`, and that the next fetch need not wait for its sync. `start`
    /// must be the position that the request read from.
    pub fn record_append(&mut self, partition: K, start: Position) {
        let new = || UnsyncedTail { starts: VecDeque::new(), end: start };
        self.partitions.entry(partition).or_insert_with(new).starts.push_back(start);
    }

    /// Must be called before each fetch, until it returns nothing. Returns the partitions that must first become
    /// durable up to an offset. `state` returns a partition's current position and its durable offset.
    pub fn update(
        &mut self,
        mut state: impl FnMut(K) -> Option<(Position, Offset)>,
    ) -> Vec<(K, Offset)> {
        let mut to_wait_for = Vec::new();
        self.partitions.retain(|partition, tail| {
            let unsynced = state(*partition).filter(|(end, durable)| *durable < end.offset);
            let Some((end, durable)) = unsynced else { return false };
            to_wait_for.extend(tail.advance(end, durable).map(|offset| (*partition, offset)));
            true
        });
        to_wait_for
    }

    /// The position to send as the fetch offset, if it is not the end of the partition's log.
    pub fn durable_position(&self, partition: K) -> Option<Position> {
        self.partitions.get(&partition)?.starts.front().copied()
    }

    /// The position from which to request records, if it is after the fetch offset.
    pub fn read_position(&self, partition: K) -> Option<Position> {
        self.partitions.get(&partition).map(|tail| tail.end)
    }

    /// All partitions that read ahead, each with its [`Self::read_position`].
    pub fn read_positions(&self) -> impl ExactSizeIterator<Item = (K, Position)> {
        self.partitions.iter().map(|(partition, tail)| (*partition, tail.end))
    }

    /// Whether no partition reads ahead. Otherwise the leader must not delay the next fetch, because that would delay
    /// the acknowledgement of the unsynced records.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Stops reading ahead. The returned partitions must be durable before the next fetch.
    pub fn stop(&mut self) -> impl Iterator<Item = K> + use<K> {
        std::mem::take(&mut self.partitions).into_keys()
    }
}

impl UnsyncedTail {
    /// Drops the responses that have become durable. Returns the offset to wait for if reading ahead must pause.
    fn advance(&mut self, end: Position, durable: Offset) -> Option<Offset> {
        self.end = end;
        // After a leader change or a truncation, the recorded positions may describe records that the log has lost.
        let is_valid =
            |start: &Position| start.leader_epoch == end.leader_epoch && start.offset < end.offset;
        while self.starts.get(1).is_some_and(|next| is_valid(next) && next.offset <= durable) {
            self.starts.pop_front();
        }

        let is_durable = self.starts.front().is_some_and(|first| first.offset <= durable);
        if !is_durable || !self.starts.iter().all(is_valid) {
            return Some(end.offset);
        }

        if self.starts.len() < MAX_UNSYNCED_RESPONSES {
            return None;
        }
        self.starts.get(1).map(|second| second.offset)
    }
}

#[cfg(test)]
mod tests {
    use ottla_types::LeaderEpoch;

    use super::*;

    fn at(epoch: u32, offset: u64) -> Position {
        let leader_epoch = LeaderEpoch(epoch);
        let (offset, log_start) = (Offset(offset), Offset::ZERO);
        Position { leader_epoch, offset, last_epoch: Some(leader_epoch), log_start }
    }

    fn with_appends(starts: &[u64]) -> ReadAhead<char> {
        let mut read_ahead = ReadAhead::default();
        starts.iter().for_each(|start| read_ahead.record_append('a', at(1, *start)));
        read_ahead
    }

    #[test]
    fn fetch_offset_follows_the_durable_offset() {
        let mut read_ahead = with_appends(&[0, 10, 20]);
        for (durable, expected) in [(0, 0), (9, 0), (10, 10), (29, 20)] {
            assert_eq!(read_ahead.update(|_| Some((at(1, 30), Offset(durable)))), []);
            assert_eq!(read_ahead.durable_position('a'), Some(at(1, expected)));
            assert_eq!(read_ahead.read_position('a'), Some(at(1, 30)));
        }
        assert_eq!(read_ahead.update(|_| Some((at(1, 30), Offset(30)))), []);
        assert!(read_ahead.is_empty());
    }

    #[test]
    fn full_window_waits_only_for_the_oldest_response() {
        let mut read_ahead = with_appends(&[0, 10, 20, 30]);
        assert_eq!(read_ahead.update(|_| Some((at(1, 40), Offset(0)))), [('a', Offset(10))]);
        assert_eq!(read_ahead.update(|_| Some((at(1, 40), Offset(10)))), []);
    }

    #[test]
    fn leader_change_or_truncation_waits_for_the_whole_log() {
        for (end, durable) in [(at(2, 30), 20), (at(1, 15), 10), (at(1, 30), 0)] {
            let mut read_ahead = with_appends(&[5, 10, 20]);
            assert_eq!(read_ahead.update(|_| Some((end, Offset(durable)))), [('a', end.offset)]);
        }
    }

    #[test]
    fn partition_that_is_no_longer_followed_is_dropped() {
        let mut read_ahead = with_appends(&[0]);
        assert_eq!(read_ahead.update(|_| None), []);
        assert!(read_ahead.is_empty());
    }
}
