//! Checks that each offset keeps its leader epoch, by which followers decide where to truncate.

use std::collections::BTreeMap;

use ottla_types::{LeaderEpoch, Offset};

use super::{CheckResult, Checker, PartitionRead};
use crate::combined::violation::ViolationKind;

impl Checker {
    pub(super) fn check_batch_epochs(&mut self, read: &PartitionRead) -> CheckResult {
        if self.policy(read.partition).may_lose_records {
            return Ok(());
        }

        let known = &mut self.partitions.entry(read.partition).or_default().epochs;
        read.epochs.iter().try_for_each(|&(offset, epoch)| {
            compare(read, offset, *known.entry(offset).or_insert(epoch), Some(epoch))
        })
    }

    /// Checks the epochs of a replica's checkpoint, which are keyed by their start offsets. A follower cannot know the
    /// epochs of batches that were compacted before it fetched them.
    pub(crate) fn check_epoch_checkpoint(
        &self,
        read: &PartitionRead,
        checkpoint: &BTreeMap<Offset, LeaderEpoch>,
        was_always_leader: bool,
    ) -> CheckResult {
        let mut batches = BTreeMap::from_iter(read.epochs.iter().copied());
        if was_always_leader {
            // If deleted records return after a crash, only their remaining batches give their epochs.
            let deleted = self.deletable_before(read.partition);
            batches.extend(self.partitions[&read.partition].epochs.range(deleted..));
        }

        batches.range(read.log_start..).try_for_each(|(&offset, &epoch)| {
            compare(
                read,
                offset,
                epoch,
                checkpoint.range(..=offset).next_back().map(|(_, epoch)| *epoch),
            )
        })
    }
}

fn compare(
    read: &PartitionRead,
    offset: Offset,
    expected: LeaderEpoch,
    found: Option<LeaderEpoch>,
) -> CheckResult {
    if found == Some(expected) {
        return Ok(());
    }

    Err(ViolationKind::ChangedEpoch.with_detail(format!(
        "offset {offset} of {} was written in leader epoch {expected}, but {} has {found:?}",
        read.partition, read.source
    )))
}
