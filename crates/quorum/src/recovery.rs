//! Forced recovery of a quorum that has lost its majority.
//!
//! A recovered quorum starts from a snapshot whose epoch and offset are far beyond any that the lost quorum can have
//! reached. Observers therefore replace their log instead of appending to it, and ignore the old voters from then on.
//! The size of the gap also identifies the old voters, without a new field in any file or message.

use ottla_types::{LeaderEpoch, Offset};

use crate::snapshot::SnapshotId;

/// With pre-votes, only an election that a majority takes part in uses up an epoch. The gap allows 214 recoveries.
const EPOCH_GAP: u32 = 10_000_000;
/// Broker epochs are offsets, so this gap keeps them increasing too.
const OFFSET_GAP: u64 = 10_000_000_000;

/// How many offset ranges a recovery can choose from. Offsets stay below 2^53, so JSON and metrics keep them exact.
const BRANCHES: u64 = 4096;

/// Whether a forced recovery lies between the epochs `older` and `newer`.
pub fn is_recovery_between(older: LeaderEpoch, newer: LeaderEpoch) -> bool {
    newer.0.saturating_sub(older.0) >= EPOCH_GAP / 2
}

impl SnapshotId {
    /// The first snapshot of a quorum that is recovered from a log that ends here; `None` if too few epochs or offsets
    /// are left.
    pub fn after_recovery(self) -> Option<Self> {
        let epoch = i32::try_from(self.epoch.0.checked_add(EPOCH_GAP)?).ok()?;
        let end = i64::try_from(self.end.0.checked_add(OFFSET_GAP)?).ok()?;
        Some(Self { end: Offset::from_wire(end)?, epoch: LeaderEpoch::from_wire(epoch)? })
    }

    /// Like [`Self::after_recovery`], but `branch` selects one of 4,096 offset ranges, so that nodes can distinguish two
    /// recoveries of the same quorum. All ranges are below those of a later recovery of either.
    pub fn after_recovery_on_branch(self, branch: u64) -> Option<Self> {
        let generation = self.end.0 / OFFSET_GAP / BRANCHES + 1;
        let start = (generation * BRANCHES + branch % BRANCHES).checked_mul(OFFSET_GAP)?;
        let end = i64::try_from(start.checked_add(self.without_gaps().end.0)?).ok()?;

        Some(Self { end: Offset::from_wire(end)?, ..self.after_recovery()? })
    }

    /// This position without the offsets that recoveries have skipped.
    #[must_use]
    pub fn without_gaps(self) -> Self {
        Self { end: Offset(self.end.0 % OFFSET_GAP), ..self }
    }

    /// Whether two log positions come from different recoveries of the same quorum.
    pub fn is_on_other_branch(self, other: Self) -> bool {
        let generation = self.epoch.0 / EPOCH_GAP;
        generation > 0
            && generation == other.epoch.0 / EPOCH_GAP
            && self.end.0 / OFFSET_GAP != other.end.0 / OFFSET_GAP
    }

    /// The inverse of [`Self::after_recovery`]; `None` if no recovery gives this id.
    pub fn before_recovery(self) -> Option<Self> {
        let epoch = LeaderEpoch(self.epoch.0.checked_sub(EPOCH_GAP)?);
        Some(Self { end: Offset(self.end.0.checked_sub(OFFSET_GAP)?), epoch })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_recoveries_of_one_copy_differ_and_a_further_one_supersedes_both() {
        let lost = SnapshotId { end: Offset(70), epoch: LeaderEpoch(3) };
        let first = lost.after_recovery_on_branch(BRANCHES - 1).unwrap();
        let second = lost.after_recovery_on_branch(0).unwrap();

        assert!(first.is_on_other_branch(second) && second.is_on_other_branch(first));
        assert!(!lost.is_on_other_branch(first));
        assert!(!first.is_on_other_branch(SnapshotId { end: first.end.plus(1 << 30), ..first }));
        assert_eq!(first.before_recovery().unwrap().without_gaps(), lost);

        let third = second.after_recovery_on_branch(0).unwrap();
        assert!(first.end < third.end && is_recovery_between(first.epoch, third.epoch));
        assert!(!first.is_on_other_branch(third));
    }
}
