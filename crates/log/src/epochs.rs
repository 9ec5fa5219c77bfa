//! The leader epoch cache: the start offset of each leader epoch (KIP-101), and its checkpoint file.

use std::fmt::Write as _;

use ottla_types::{LeaderEpoch, Offset};

/// A leader epoch and its end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// Largest epoch in the log that is not above the requested one.
    pub epoch: LeaderEpoch,
    /// The offset after the epoch's last record.
    pub end_offset: Offset,
}

/// The start offsets of all epochs in a log, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaderEpochs {
    entries: Vec<(LeaderEpoch, Offset)>,
    changed: CheckpointState,
}

/// How the checkpoint file differs from the entries in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CheckpointState {
    #[default]
    Current,
    /// The file lacks some entries, all of which begin at or after this offset.
    MissingFrom(Offset),
    Stale,
}

impl LeaderEpochs {
    /// Parses a `leader-epoch-checkpoint`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let lines = crate::checkpoint::parse_entry_lines(text)?;
        let mut epochs = Self::default();
        for line in lines {
            let entry = line.split_once(' ').and_then(|(epoch, offset)| {
                let epoch = LeaderEpoch::from_wire(epoch.parse().ok()?)?;
                Some((epoch, Offset::from_wire(offset.trim().parse().ok()?)?))
            });
            let (epoch, start) = entry.ok_or_else(|| format!("malformed line {line:?}"))?;
            epochs.assign(epoch, start);
        }
        epochs.changed = CheckpointState::Current;
        Ok(epochs)
    }

    /// Renders a `leader-epoch-checkpoint`.
    pub(crate) fn render(&self) -> String {
        let mut text = format!("0\n{}\n", self.entries.len());
        for (epoch, start) in &self.entries {
            let _ = writeln!(text, "{epoch} {start}");
        }
        text
    }

    /// Records that `epoch` starts at offset `start`. As in Kafka, first removes every entry with an epoch of at least
    /// `epoch` or a start offset of at least `start`. Does nothing if the latest entry already has this epoch and
    /// starts at or before `start`.
    pub(crate) fn assign(&mut self, epoch: LeaderEpoch, start: Offset) {
        if self.entries.last().is_some_and(|latest| latest.0 == epoch && latest.1 <= start) {
            return;
        }

        let keep = self.entries.partition_point(|entry| entry.0 < epoch && entry.1 < start);
        self.truncate_entries(keep);
        // Most partitions have only one epoch, so more capacity would waste memory.
        self.entries.reserve_exact(1);
        self.entries.push((epoch, start));
        if self.changed == CheckpointState::Current {
            self.changed = CheckpointState::MissingFrom(start);
        }

        assert!(self.is_strictly_increasing(), "epochs and start offsets are strictly increasing");
    }

    fn is_strictly_increasing(&self) -> bool {
        self.entries.windows(2).all(|pair| matches!(pair, [a, b] if a.0 < b.0 && a.1 < b.1))
    }

    pub(crate) fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.entries
    }

    /// Adds the entries of `earlier` that precede the first one. If they end with the first epoch, it starts earlier.
    pub(crate) fn prepend(&mut self, earlier: &[(LeaderEpoch, Offset)]) {
        let first = self.entries.first().copied();
        let precedes = |it: &&(_, _)| first.is_none_or(|first| it.0 <= first.0 && it.1 < first.1);
        let mut merged = Self::default();
        for (epoch, start) in earlier.iter().filter(precedes).chain(&self.entries) {
            merged.assign(*epoch, *start);
        }
        if merged.entries != self.entries {
            *self = Self { changed: CheckpointState::Stale, ..merged };
        }
    }

    /// Adds entries, and moves the start of a known epoch back. Returns false, and changes nothing, if the two contradict
    /// each other.
    pub(crate) fn merge(&mut self, other: impl Iterator<Item = (LeaderEpoch, Offset)>) -> bool {
        let mut entries = Vec::from_iter(self.entries.iter().copied().chain(other));
        entries.sort_unstable();
        entries.dedup_by_key(|(epoch, _)| *epoch);

        // An epoch without records gives way to the next.
        entries.reverse();
        entries.dedup_by_key(|(_, start)| *start);
        entries.reverse();

        let is_consistent = entries.is_sorted_by(|a, b| a.1 < b.1);
        if is_consistent && entries != self.entries {
            *self = Self { entries, changed: CheckpointState::Stale };
        }

        debug_assert!(self.is_strictly_increasing(), "a merge must keep the epochs in order");
        is_consistent
    }

    pub(crate) fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|entry| entry.0)
    }

    /// Epoch of the record at `offset`.
    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|entry| entry.1 <= offset);
        self.entries.get(after.checked_sub(1)?).map(|entry| entry.0)
    }

    /// The end offset of the largest epoch that is at most `requested`, as in an OffsetForLeaderEpoch response.
    pub(crate) fn end_offset_for(
        &self,
        requested: LeaderEpoch,
        log_end: Offset,
    ) -> Option<EpochEnd> {
        if self.latest()? == requested {
            return Some(EpochEnd { epoch: requested, end_offset: log_end });
        }
        let higher = self.entries.partition_point(|entry| entry.0 <= requested);
        let end_offset = self.entries.get(higher)?.1;
        let floor = higher.checked_sub(1).and_then(|at| self.entries.get(at));
        // As in Kafka, if the requested epoch is older than all entries, the result carries the requested epoch.
        Some(EpochEnd { epoch: floor.map_or(requested, |entry| entry.0), end_offset })
    }

    /// Removes epochs that begin at or after `end`.
    pub(crate) fn truncate_from_end(&mut self, end: Offset) {
        self.truncate_entries(self.entries.partition_point(|entry| entry.1 < end));
    }

    fn truncate_entries(&mut self, keep: usize) {
        if let Some(&(_, first)) = self.entries.get(keep) {
            // Removing entries that were never written to the file does not make it stale.
            if !matches!(self.changed, CheckpointState::MissingFrom(start) if start <= first) {
                self.changed = CheckpointState::Stale;
            }
        }
        self.entries.truncate(keep);
    }

    /// Removes epochs that end before `start`, and moves the start of the epoch that contains `start` up to it.
    pub(crate) fn truncate_from_start(&mut self, start: Offset) {
        let after = self.entries.partition_point(|entry| entry.1 <= start);
        let Some(at) = after.checked_sub(1) else { return };

        if at > 0 {
            self.changed = CheckpointState::Stale;
        }
        self.entries.drain(..at);
        if let Some(first) = self.entries.first_mut()
            && first.1 != start
        {
            first.1 = start;
            self.changed = CheckpointState::Stale;
        }

        debug_assert!(
            self.is_strictly_increasing(),
            "the first epoch must start before the second"
        );
    }

    pub(crate) fn clear(&mut self) {
        if !self.entries.is_empty() {
            self.changed = CheckpointState::Stale;
        }
        self.entries.clear();
    }

    /// Whether the checkpoint file differs from the entries in memory.
    pub(crate) fn is_checkpoint_stale(&self) -> bool {
        self.changed != CheckpointState::Current
    }

    /// Whether the checkpoint file is out of date for records before `end`.
    pub(crate) fn is_checkpoint_stale_before(&self, end: Offset) -> bool {
        match self.changed {
            CheckpointState::Current => false,
            CheckpointState::MissingFrom(start) => start < end,
            CheckpointState::Stale => true,
        }
    }

    /// The start offset of the first epoch after `epoch`.
    pub(crate) fn first_start_after(&self, epoch: Option<LeaderEpoch>) -> Option<Offset> {
        let next = self.entries.partition_point(|entry| Some(entry.0) <= epoch);
        self.entries.get(next).map(|entry| entry.1)
    }

    /// Makes the next flush write the checkpoint file if it differs at all from the entries in memory.
    pub(crate) fn require_complete_checkpoint(&mut self) {
        self.set_checkpoint_stale(self.is_checkpoint_stale());
    }

    /// Marks the checkpoint file as current if the entries equal `stored`, those that were read from it.
    pub(crate) fn mark_current_if_equal(&mut self, stored: &Self) {
        if self.entries == stored.entries {
            self.changed = CheckpointState::Current;
        }
    }

    /// Sets whether the file must be written.
    pub(crate) fn set_checkpoint_stale(&mut self, changed: bool) {
        self.changed = if changed { CheckpointState::Stale } else { CheckpointState::Current };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epochs(pairs: &[(u32, u64)]) -> LeaderEpochs {
        let mut epochs = LeaderEpochs::default();
        for (epoch, start) in pairs {
            epochs.assign(LeaderEpoch(*epoch), Offset(*start));
        }
        epochs
    }

    #[test]
    fn epoch_end_offsets_match_kafka() {
        let epochs = epochs(&[(2, 10), (4, 20), (5, 30)]);
        let end = |epoch| {
            epochs
                .end_offset_for(LeaderEpoch(epoch), Offset(35))
                .map(|e| (e.epoch.0, e.end_offset.0))
        };
        let got: Vec<_> = (0..8).map(end).collect();
        let expected = [
            Some((0, 10)),
            Some((1, 10)),
            Some((2, 20)),
            Some((2, 20)),
            Some((4, 30)),
            Some((5, 35)),
            None,
            None,
        ];
        assert_eq!(got, expected);
        assert_eq!(LeaderEpochs::default().end_offset_for(LeaderEpoch(0), Offset(3)), None);
    }

    #[test]
    fn assign_removes_conflicting_entries_and_ignores_repeats() {
        let mut log = epochs(&[(1, 0), (2, 10), (3, 20)]);
        log.assign(LeaderEpoch(3), Offset(25));
        assert_eq!(log.entries, epochs(&[(1, 0), (2, 10), (3, 20)]).entries);
        log.assign(LeaderEpoch(4), Offset(10));
        assert_eq!(log.render(), "0\n2\n1 0\n4 10\n");
        assert_eq!(log.epoch_at(Offset(9)), Some(LeaderEpoch(1)));
        assert_eq!(log.epoch_at(Offset(10)), Some(LeaderEpoch(4)));
        // A record with an older epoch than the latest entry, as in Kafka's
        // `shouldEnforceMonotonicallyIncreasingEpochs`.
        let mut log = epochs(&[(1, 5), (2, 6)]);
        log.set_checkpoint_stale(false);
        log.assign(LeaderEpoch(1), Offset(7));
        assert_eq!(log.render(), "0\n1\n1 7\n");
        assert!(log.is_checkpoint_stale_before(Offset(0)), "the file contains removed epochs");
        log.assign(LeaderEpoch(1), Offset(4));
        assert_eq!(log.render(), "0\n1\n1 4\n");
    }

    #[test]
    fn truncation_keeps_the_epoch_that_spans_the_start() {
        let mut log = epochs(&[(1, 0), (2, 10), (3, 20)]);
        log.truncate_from_start(Offset(15));
        assert_eq!(log.render(), "0\n2\n2 15\n3 20\n");
        log.truncate_from_end(Offset(20));
        assert_eq!(log.render(), "0\n1\n2 15\n");
    }

    #[test]
    fn epoch_without_records_needs_no_checkpoint() {
        let mut log = epochs(&[(1, 0), (2, 10)]);
        log.set_checkpoint_stale(false);
        assert!(!log.is_checkpoint_stale());
        log.assign(LeaderEpoch(3), Offset(20));
        log.assign(LeaderEpoch(4), Offset(20));
        assert!(log.is_checkpoint_stale() && !log.is_checkpoint_stale_before(Offset(20)));
        assert!(log.is_checkpoint_stale_before(Offset(21)));
        log.truncate_from_end(Offset(10));
        assert!(log.is_checkpoint_stale_before(Offset(0)), "the file contains a removed epoch");
    }

    #[test]
    fn epoch_checkpoint_round_trips() {
        let log = epochs(&[(1, 0), (7, 100)]);
        let read = LeaderEpochs::parse(&log.render()).unwrap();
        assert_eq!(read.entries, log.entries);
        for bad in ["1\n0\n", "0\n2\n1 0\n", "0\n1\nx 0\n", "0\n1\n1 -1\n"] {
            assert!(LeaderEpochs::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn merge_replaces_an_epoch_without_records_and_rejects_a_contradiction() {
        let mut epochs = LeaderEpochs::parse("0\n2\n0 0\n3 100\n").unwrap();
        let found = [(LeaderEpoch(1), Offset(0)), (LeaderEpoch(3), Offset(60))];

        assert!(epochs.merge(found.into_iter()));
        assert!(!epochs.merge([(LeaderEpoch(2), Offset(70))].into_iter()));
        assert_eq!(epochs.entries(), found);
    }
}
