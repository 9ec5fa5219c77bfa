//! Computes the truncation offset for a follower whose log has diverged from the leader's.
//!
//! Source: KIP-279 and KIP-595; `getOffsetTruncationState` in Kafka's `AbstractFetcherThread`.

use ottla_types::{LeaderEpoch, Offset};

use crate::role::LogBounds;

/// An epoch and the offset after its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// Offset after its last record.
    pub end: Offset,
}

/// The offset to which a follower must truncate its log before it fetches again.
///
/// `diverging` is the leader's response: its largest epoch at or below the follower's last epoch, and that epoch's end
/// offset. `local_epoch_end` does the same lookup in the follower's log, which ends at `end`. If the follower does not
/// have that epoch, it truncates to the end of the preceding one; the next fetch shows whether that is enough.
pub fn truncation_offset(
    diverging: EpochEnd,
    end: Offset,
    local_epoch_end: impl FnOnce(LeaderEpoch) -> Option<EpochEnd>,
) -> Offset {
    let to = match local_epoch_end(diverging.epoch) {
        None => diverging.end,
        Some(local) if local.epoch == diverging.epoch => local.end.min(diverging.end),
        Some(local) => local.end,
    };
    to.min(end)
}

/// Whether the leader has deleted every offset in the follower's log: that log ends exactly at the leader's log start
/// offset, and its last epoch is older than `epoch`. The follower must then empty its log and restart it at that
/// offset.
///
/// The leader no longer has the epochs below that offset, so it cannot tell whether the follower's records were ever
/// committed. If the follower kept those records, a crash that loses its new log start offset would expose them again.
pub fn ends_at_leader_log_start(
    log: &LogBounds,
    epoch: LeaderEpoch,
    leader_log_start: Offset,
) -> bool {
    let has_older_epoch = log.last_epoch.is_some_and(|last| last < epoch);
    has_older_epoch && log.start < log.end && log.end == leader_log_start
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `log` holds (epoch, start offset) pairs, and `expected` is the new log end offset.
    #[track_caller]
    fn check(log: &[(u32, u64)], end: u64, diverging: EpochEnd, expected: u64) {
        let local_epoch_end = |requested: LeaderEpoch| {
            let at = log.iter().rposition(|(epoch, _)| *epoch <= requested.0)?;
            let next = log.get(at + 1).map_or(end, |(_, first)| *first);
            Some(EpochEnd { epoch: LeaderEpoch(log[at].0), end: Offset(next) })
        };
        assert_eq!(truncation_offset(diverging, Offset(end), local_epoch_end), Offset(expected));
    }

    fn epoch_end(epoch: u32, end: u64) -> EpochEnd {
        EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) }
    }

    #[test]
    fn follower_truncates_to_the_divergence_point() {
        // The leader's epoch 1 is shorter: the follower's remaining records were never committed.
        check(&[(1, 0)], 10, epoch_end(1, 7), 7);
        // The leader's epoch 1 is longer, so only records of later epochs are removed.
        check(&[(1, 0), (2, 5)], 10, epoch_end(1, 8), 5);
        // Two leader changes in quick succession: the leader has an epoch that the follower never saw.
        check(&[(1, 0), (3, 5)], 10, epoch_end(2, 6), 5);
        // The logs have no epoch in common.
        check(&[(4, 3)], 10, epoch_end(2, 1), 1);
        // An epoch without records.
        check(&[(1, 0), (2, 10)], 10, epoch_end(1, 10), 10);
        check(&[(1, 0)], 10, epoch_end(1, 50), 10);
    }

    #[test]
    fn detects_that_the_leader_deleted_all_of_the_followers_offsets() {
        let check = |start, epoch, leader_log_start| {
            let last_epoch = Some(LeaderEpoch(3));
            let log = LogBounds { start: Offset(start), end: Offset(9), last_epoch };
            ends_at_leader_log_start(&log, LeaderEpoch(epoch), Offset(leader_log_start))
        };
        assert!(check(2, 4, 9));
        assert!(!check(2, 4, 8), "the leader still has the last record");
        assert!(!check(2, 3, 9), "the records are from the current epoch");
        assert!(!check(9, 4, 9), "the log is empty");
    }
}
