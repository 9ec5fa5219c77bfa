//! The anomalies found in a history: their counts and first examples.

use std::collections::BTreeMap;
use std::fmt;

use ottla_types::{Offset, PartitionIndex};

use crate::operation::{ClientId, Value};

/// Maximum number of examples kept per anomaly; all occurrences are counted.
const MAX_EXAMPLES: usize = 20;

/// Anomalies that a correct cluster does not exhibit, named as in Jepsen's checker where it has an equivalent.
///
/// The prefix `Int` (internal) means within a single operation, where a rebalance cannot explain the anomaly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Anomaly {
    /// An acknowledged record was never read, although a later one in its partition was.
    LostWrite,
    /// An acknowledged record was never read, and no later one in its partition is known to have been read.
    Unseen,
    /// The same value was observed at two offsets.
    Duplicate,
    /// Two different values were observed at the same offset.
    InconsistentOffsets,
    /// A value was read although its send definitely failed (Adya's anomaly G1a).
    AbortedRead,
    /// A value was read that was never sent.
    Phantom,
    /// A client's record got a lower offset than a record that the same client sent earlier.
    NonmonotonicSend,
    /// A nonmonotonic send within one operation.
    IntNonmonotonicSend,
    /// A client read the same or an earlier offset again.
    NonmonotonicPoll,
    /// A nonmonotonic poll within one operation.
    IntNonmonotonicPoll,
    /// A client skipped a record.
    PollSkip,
    /// A skipped record within one operation.
    IntPollSkip,
    /// A group's committed offset moved backwards without a commit of that offset.
    LostCommit,
}

impl Anomaly {
    /// The anomaly's name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::LostWrite => "lost-write",
            Self::Unseen => "unseen",
            Self::Duplicate => "duplicate",
            Self::InconsistentOffsets => "inconsistent-offsets",
            Self::AbortedRead => "aborted-read",
            Self::Phantom => "phantom",
            Self::NonmonotonicSend => "nonmonotonic-send",
            Self::IntNonmonotonicSend => "int-nonmonotonic-send",
            Self::NonmonotonicPoll => "nonmonotonic-poll",
            Self::IntNonmonotonicPoll => "int-nonmonotonic-poll",
            Self::PollSkip => "poll-skip",
            Self::IntPollSkip => "int-poll-skip",
            Self::LostCommit => "lost-commit",
        }
    }
}

/// One occurrence of an anomaly, with its location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The anomaly.
    pub anomaly: Anomaly,
    /// The client whose operation exhibits the anomaly.
    pub client: ClientId,
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset, if known.
    pub offset: Option<Offset>,
    /// The value, if the anomaly concerns one.
    pub value: Option<Value>,
}

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Number of acknowledged records.
    pub acked: u64,
    /// Number of records that were definitely rejected.
    pub failed: u64,
    /// Number of records with an unknown outcome.
    pub unknown: u64,
    /// Maps n to the number of values that were read n times. With exactly-once delivery, the only key is 1.
    pub read_times: BTreeMap<u32, u64>,
    counts: BTreeMap<Anomaly, u64>,
    examples: Vec<Finding>,
}

impl Report {
    /// How often an anomaly was found.
    pub fn count(&self, anomaly: Anomaly) -> u64 {
        self.counts.get(&anomaly).copied().unwrap_or_default()
    }

    /// The count of each anomaly that was found.
    pub fn counts(&self) -> &BTreeMap<Anomaly, u64> {
        &self.counts
    }

    /// The first examples of each anomaly.
    pub fn examples(&self) -> &[Finding] {
        &self.examples
    }

    /// Whether every anomaly found is in `allowed`.
    pub fn has_only_anomalies(&self, allowed: &[Anomaly]) -> bool {
        self.counts.keys().all(|anomaly| allowed.contains(anomaly))
    }

    pub(crate) fn add_finding(&mut self, finding: Finding) {
        let count = self.counts.entry(finding.anomaly).or_default();
        *count += 1;
        if *count <= MAX_EXAMPLES as u64 {
            self.examples.push(finding);
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let read: u64 = self.read_times.values().sum();
        let Self { acked, failed, unknown, .. } = self;
        write!(f, "{acked} acknowledged, {failed} failed, {unknown} unknown, {read} read")?;
        for (anomaly, count) in &self.counts {
            write!(f, "\n{}: {count}", anomaly.name())?;
            for found in self.examples.iter().filter(|found| found.anomaly == *anomaly) {
                write!(f, "\n  client {}, partition {}", found.client.0, found.partition)?;
                if let Some(offset) = found.offset {
                    write!(f, ", offset {offset}")?;
                }
                if let Some(value) = found.value {
                    write!(f, ", value {}", value.0)?;
                }
            }
        }
        Ok(())
    }
}
