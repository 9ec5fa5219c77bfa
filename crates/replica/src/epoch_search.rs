//! Finds the leader epochs that start in the gaps of a fetched, compacted log.
//!
//! The batches show each epoch only from its first remaining record. A replica that relied on them would, as leader, let a
//! returning follower keep the uncommitted end of the previous epoch.

use ottla_record::Batches;
use ottla_types::{LeaderEpoch, Offset};

use crate::{EpochEnd, LeaderFetchResponse, Position};

/// Offsets without batches, between two leader epochs.
#[derive(Debug)]
struct Gap {
    start: Offset,
    epoch_before: Option<LeaderEpoch>,
    /// The epoch whose start is sought next, and the highest offset that this can be.
    epoch: LeaderEpoch,
    latest_start: Offset,
}

/// A sequence of OffsetForLeaderEpoch lookups, one for each epoch that starts in a gap.
#[derive(Debug)]
pub struct EpochSearch {
    gaps: Vec<Gap>,
    found: Vec<(LeaderEpoch, Offset)>,
}

impl EpochSearch {
    /// Returns `None` if the batches show where all their epochs start.
    pub fn begin(sent: &Position, fetched: &LeaderFetchResponse) -> Option<Self> {
        if sent.last_epoch == Some(sent.leader_epoch) {
            return None;
        }

        let mut gaps = Vec::new();
        let mut start = sent.offset;
        let mut epoch_before = sent.last_epoch;

        // The append reports an invalid batch.
        for batch in Batches::new(fetched.records.clone()).map_while(Result::ok) {
            let header = batch.header();
            if let Some(epoch) = header.leader_epoch
                && header.leader_epoch > epoch_before
                && header.base_offset > start
            {
                gaps.push(Gap { start, epoch_before, epoch, latest_start: header.base_offset });
            }

            start = header.next_offset();
            epoch_before = header.leader_epoch;
        }

        (!gaps.is_empty()).then_some(Self { gaps, found: Vec::new() })
    }

    /// The epoch whose end the leader must look up next; `None` once the search has ended.
    pub fn next_lookup(&mut self) -> Option<LeaderEpoch> {
        if let Some(gap) = self.gaps.pop_if(|gap| gap.epoch == LeaderEpoch::ZERO) {
            self.found.push((gap.epoch, gap.start));
        }

        self.gaps.last()?.epoch.0.checked_sub(1).map(LeaderEpoch)
    }

    /// Takes the result of that lookup: the end of the previous epoch is the start of the sought one.
    pub fn on_result(&mut self, previous: Option<EpochEnd>) {
        let Some(gap) = self.gaps.pop() else { return };
        debug_assert!(gap.start <= gap.latest_start, "a gap must not end before it starts");

        // For any epoch before its first one, the leader repeats the start of that.
        let Some(previous) = previous.filter(|it| it.end <= gap.latest_start) else { return };
        self.found.push((gap.epoch, previous.end.max(gap.start)));

        if previous.end > gap.start
            && Some(previous.epoch) > gap.epoch_before
            && previous.epoch < gap.epoch
        {
            self.gaps.push(Gap {
                epoch: previous.epoch,
                latest_start: Offset(previous.end.0 - 1),
                ..gap
            });
        }
    }

    /// The epochs that were found, with their start offsets.
    pub fn found(&self) -> &[(LeaderEpoch, Offset)] {
        &self.found
    }
}

#[cfg(test)]
mod tests {
    use ottla_record::{BatchBuilder, Compression};
    use ottla_types::Timestamp;

    use super::*;

    /// Copies the records at the offsets `kept` from a leader with these epochs, and returns the follower's.
    fn copy_epochs(leader: &[(u32, u64)], kept: impl Iterator<Item = u64>) -> Vec<(u32, u64)> {
        let mut epochs = Vec::new();
        let mut records = Vec::new();
        for offset in kept {
            let (epoch, _) = *leader.iter().rfind(|(_, start)| *start <= offset).unwrap();
            let mut batch = BatchBuilder::new(Compression::None)
                .base_offset(Offset(offset))
                .leader_epoch(LeaderEpoch(epoch));
            batch.push_pair(Timestamp(1), Some(b"key"), None);
            records.extend(batch.build().unwrap());
            epochs.push((epoch, offset));
        }

        let sent = Position {
            leader_epoch: LeaderEpoch(9),
            offset: Offset::ZERO,
            last_epoch: None,
            log_start: Offset::ZERO,
        };
        let fetched = LeaderFetchResponse {
            high_watermark: Some(Offset(99)),
            log_start: None,
            records: records.into(),
        };
        if let Some(mut search) = EpochSearch::begin(&sent, &fetched) {
            while let Some(LeaderEpoch(requested)) = search.next_lookup() {
                let next = leader.partition_point(|(epoch, _)| *epoch <= requested);
                let epoch = leader[..next].last().map_or(requested, |(epoch, _)| *epoch);
                search.on_result(Some(EpochEnd {
                    epoch: LeaderEpoch(epoch),
                    end: Offset(leader[next].1),
                }));
            }
            epochs.extend(search.found().iter().map(|(epoch, start)| (epoch.0, start.0)));
        }

        epochs.sort_unstable();
        epochs.dedup_by_key(|(epoch, _)| *epoch);
        epochs
    }

    #[test]
    fn follower_gets_the_epochs_of_its_leader_whichever_records_remain() {
        for leader in [
            [(0, 0), (1, 2), (4, 3), (7, 6)],
            [(2, 0), (3, 1), (5, 4), (6, 8)],
            [(5, 2), (6, 4), (7, 5), (9, 7)],
        ] {
            for mask in 256..512 {
                let kept = (leader[0].1..9).filter(|offset| mask >> offset & 1 == 1);
                assert_eq!(copy_epochs(&leader, kept), leader, "{mask:b}");
            }
        }
    }
}
