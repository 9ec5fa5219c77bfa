//! Reports the positions that a consumer has had to give up, so that skipped or repeated offsets do not go unnoticed.

use std::fmt;

use ottla_types::{Offset, PartitionIndex};

use super::{Consumer, PartitionKey};

/// Why a position was no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResetCause {
    /// The log does not contain the offset, usually because of retention or DeleteRecords.
    OutOfRange,
    /// An unclean leader election has removed records that the consumer had already read.
    Truncated,
    /// The topic was deleted and created again.
    TopicRecreated,
}

/// A position that the consumer has moved on its own; see [`Consumer::take_resets`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PositionReset {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The position that was invalid.
    pub from: Offset,
    /// The position at which the consumer continues.
    pub to: Offset,
    /// Why it was invalid.
    pub cause: ResetCause,
}

impl fmt::Display for PositionReset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, partition, from, to, cause } = self;
        let cause = match cause {
            ResetCause::OutOfRange => "the offset is out of range",
            ResetCause::Truncated => "the log was truncated",
            ResetCause::TopicRecreated => "the topic was recreated",
        };
        write!(f, "the position in {topic}-{partition} was reset from {from} to {to}: {cause}")
    }
}

impl Consumer {
    /// Returns the position resets since the last call. Only the latest reset of each partition is kept.
    pub fn take_resets(&mut self) -> Vec<PositionReset> {
        std::mem::take(&mut self.resets).into_values().collect()
    }

    pub(super) fn record_reset(
        &mut self,
        key: &PartitionKey,
        cause: ResetCause,
        from: Offset,
        to: Offset,
    ) {
        let reset = PositionReset { topic: key.0.to_string(), partition: key.1, from, to, cause };
        self.resets.insert(key.clone(), reset);
    }
}
