//! Decides whether the snapshot that a standby installs may lack metadata that it has committed as a Raft voter.

use ottla_quorum::SnapshotId;
use ottla_types::{LeaderEpoch, Offset};

/// The standby's log before the snapshot.
pub(super) struct ReplacedLog {
    pub(super) epoch: LeaderEpoch,
    /// The end of what Raft has committed.
    pub(super) committed: Offset,
    /// The end of what a Fetch has since found in the leader's log.
    pub(super) confirmed: Offset,
    pub(super) is_applied_by_broker: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SnapshotVerdict {
    Continues,
    LacksCommits,
    /// In a snapshot of a later epoch, a lost change looks like one that was undone.
    Doubtful,
    /// Doubtful, and a running broker would delete the partitions that leave the metadata. A starting one only renames them.
    NeedsRestart,
}

impl ReplacedLog {
    pub(super) fn compare_with(&self, snapshot: SnapshotId) -> SnapshotVerdict {
        if self.confirmed >= self.committed {
            return SnapshotVerdict::Continues;
        }

        if snapshot.end < self.committed {
            SnapshotVerdict::LacksCommits
        } else if snapshot.epoch == self.epoch {
            SnapshotVerdict::Continues
        } else if self.is_applied_by_broker {
            SnapshotVerdict::NeedsRestart
        } else {
            SnapshotVerdict::Doubtful
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SnapshotVerdict::{Continues, Doubtful, LacksCommits, NeedsRestart};
    use super::*;

    #[test]
    fn unconfirmed_commits_are_trusted_only_in_a_snapshot_of_their_epoch() {
        for (confirmed, is_applied_by_broker, end, epoch, expected) in [
            (100, true, 200, 6, Continues),
            (0, true, 200, 5, Continues),
            (0, false, 99, 6, LacksCommits),
            (99, false, 100, 6, Doubtful),
            (0, true, 200, 6, NeedsRestart),
        ] {
            let log = ReplacedLog {
                epoch: LeaderEpoch(5),
                committed: Offset(100),
                confirmed: Offset(confirmed),
                is_applied_by_broker,
            };
            let snapshot = SnapshotId { end: Offset(end), epoch: LeaderEpoch(epoch) };
            assert_eq!(log.compare_with(snapshot), expected);
        }
    }
}
