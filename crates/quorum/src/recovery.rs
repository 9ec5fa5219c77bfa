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

    /// The inverse of [`Self::after_recovery`]; `None` if no recovery gives this id.
    pub fn before_recovery(self) -> Option<Self> {
        let epoch = LeaderEpoch(self.epoch.0.checked_sub(EPOCH_GAP)?);
        Some(Self { end: Offset(self.end.0.checked_sub(OFFSET_GAP)?), epoch })
    }
}
