//! Resets a group's offsets.

use ottla_cli_support::offset_reset::{self, PartitionOffsets, ResetTarget};
use ottla_client::Admin;
use ottla_types::{ErrorCode, Offset, PartitionIndex, Timestamp};
use serde::Serialize;

use super::offsets::PartitionKey;
use super::{GroupOffsets, add_group_hint};
use crate::{Exit, Failure};

/// A group, and the partitions in which to reset its offsets.
pub struct OffsetReset<'a> {
    admin: &'a Admin,
    group: &'a str,
    current: GroupOffsets,
    partitions: Vec<PartitionKey>,
}

/// The position to reset to. An offset outside the log is set to the earliest or latest offset.
#[derive(Debug)]
pub enum ResetPosition {
    /// The log start offset.
    Earliest,
    /// The latest offset.
    Latest,
    /// The same offset in all partitions.
    Offset(Offset),
    /// The first record at or after this time, or the latest offset if there is none.
    Timestamp(Timestamp),
    /// This many records after the committed offset, which every partition must have.
    Shift(i64),
    /// An offset for each partition.
    Explicit(PartitionOffsets),
}

/// The new offsets of a group, before they are applied.
pub struct ResetPlan<'a> {
    reset: OffsetReset<'a>,
    targets: PartitionOffsets,
}

/// The old and new offsets of a group.
#[derive(Debug, Serialize)]
pub struct ResetReport {
    /// The group ID.
    pub group: String,
    /// Whether the group has the new offsets.
    pub applied: bool,
    /// The changes, sorted by partition.
    pub moves: Vec<OffsetChange>,
}

/// The old and new offset in one partition.
#[derive(Debug, Serialize)]
pub struct OffsetChange {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: u32,
    /// The offset before the reset, if the group had one.
    pub from: Option<u64>,
    /// The offset after the reset.
    pub to: u64,
}

impl<'a> OffsetReset<'a> {
    /// Selects `partitions` or, with `None`, all that have an offset in `current`. Fails if that selects nothing.
    pub async fn new(
        admin: &'a Admin,
        group: &'a str,
        current: GroupOffsets,
        partitions: Option<Vec<(String, PartitionIndex)>>,
    ) -> Result<Self, Failure> {
        let partitions = partitions.unwrap_or_else(|| current.offsets.keys().cloned().collect());
        if partitions.is_empty() {
            let failure = Failure::new(Exit::NotFound, format!("group {group} has no offsets"))
                .with_hint("Use --topic to specify the topics to set offsets for.");
            return Err(add_group_hint(admin, group, failure).await);
        }

        Ok(Self { admin, group, current, partitions })
    }

    /// Whether the group has an offset in any partition. If not, it may not exist, and the reset would create it.
    pub fn group_has_offsets(&self) -> bool {
        !self.current.offsets.is_empty()
    }

    /// Looks up the offset of `position` in each partition.
    pub async fn plan(self, position: ResetPosition) -> Result<ResetPlan<'a>, Failure> {
        let target = match position {
            ResetPosition::Earliest => ResetTarget::Earliest,
            ResetPosition::Latest => ResetTarget::Latest,
            ResetPosition::Offset(offset) => ResetTarget::offset(&self.partitions, offset),
            ResetPosition::Timestamp(time) => ResetTarget::Timestamp(time),
            ResetPosition::Shift(by) => self.shifted(by)?,
            ResetPosition::Explicit(offsets) => ResetTarget::Explicit(offsets),
        };

        let (targets, _) = offset_reset::plan(self.admin, &self.partitions, target).await?;
        Ok(ResetPlan { reset: self, targets })
    }

    fn shifted(&self, by: i64) -> Result<ResetTarget, Failure> {
        ResetTarget::shift(&self.partitions, &self.current.offsets, by).map_err(|(topic, index)| {
            Failure::usage(format!("cannot shift {topic}-{index}: it has no committed offset"))
        })
    }
}

impl ResetPlan<'_> {
    /// The changes that [`Self::apply`] would make.
    pub fn preview(&self) -> ResetReport {
        let mut moves = Vec::new();
        for (key, target) in &self.targets {
            let (topic, index) = key;
            moves.push(OffsetChange {
                topic: topic.clone(),
                partition: index.0,
                from: self.reset.current.offsets.get(key).map(|offset| offset.0),
                to: target.0,
            });
        }

        ResetReport { group: self.reset.group.to_owned(), applied: false, moves }
    }

    /// Sets the new offsets. Fails if the group has members.
    pub async fn apply(self) -> Result<ResetReport, Failure> {
        let OffsetReset { admin, group, current, .. } = &self.reset;

        match current.alter(admin, group, &self.targets).await {
            Ok(()) => Ok(ResetReport { applied: true, ..self.preview() }),
            // The coordinator accepts a commit from a non-member only while the group is empty.
            Err(error) if error.code() == Some(ErrorCode::UnknownMemberId) => {
                Err(Failure::new(Exit::Failed, format!("group {group} has active members"))
                    .with_hint("Stop its consumers first; `ottla group describe` lists them."))
            }
            Err(error) => Err(error.into()),
        }
    }
}
