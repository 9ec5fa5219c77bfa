//! The records that a state machine could not apply while it replayed its partition.

use std::fmt;

use ottla_types::Offset;

/// Why a record was not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SkipReason {
    /// The record type belongs to another release. Kafka skips these too.
    UnknownType(i16),
    /// The record was decoded, but all or part of it describes nothing that can exist.
    Inapplicable(&'static str),
    /// The record is corrupt or has an unknown version, so committed state may be missing.
    Undecodable(String),
}

impl SkipReason {
    /// Creates [`Self::Undecodable`] from a decoding error.
    pub fn undecodable(error: impl fmt::Display) -> Self {
        Self::Undecodable(error.to_string())
    }

    /// The reason for a record without a key.
    pub fn null_key() -> Self {
        Self::undecodable("the key is null")
    }
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownType(id) => write!(f, "unknown record type {id}"),
            Self::Inapplicable(text) => f.write_str(text),
            Self::Undecodable(text) => write!(f, "failed to decode the record: {text}"),
        }
    }
}

/// The skipped records of one partition. The caller must report them, and should not activate the state machine if one
/// was [undecodable](Self::first_undecodable).
#[derive(Clone, Debug, Default)]
pub struct SkippedRecords {
    count: u64,
    samples: Vec<(Offset, SkipReason)>,
}

impl SkippedRecords {
    /// Adds a record.
    pub fn push(&mut self, offset: Offset, reason: SkipReason) {
        self.count += 1;
        let kind = std::mem::discriminant(&reason);
        let same_kind = self.samples.iter().filter(|it| std::mem::discriminant(&it.1) == kind);
        if same_kind.count() < SAMPLES_PER_REASON {
            self.samples.push((offset, reason));
        }
    }

    /// The number of skipped records.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The first ten records for each kind of reason, in log order.
    pub fn samples(&self) -> &[(Offset, SkipReason)] {
        &self.samples
    }

    /// The offset of the first record that may have held committed state.
    pub fn first_undecodable(&self) -> Option<Offset> {
        self.samples.iter().find(|it| matches!(it.1, SkipReason::Undecodable(_))).map(|it| it.0)
    }
}

const SAMPLES_PER_REASON: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_types_do_not_hide_a_later_undecodable_record() {
        let mut skipped = SkippedRecords::default();
        (0..100).for_each(|at| skipped.push(Offset(at), SkipReason::UnknownType(99)));
        assert_eq!(skipped.first_undecodable(), None);
        skipped.push(Offset(100), SkipReason::null_key());
        assert_eq!(skipped.first_undecodable(), Some(Offset(100)));
        assert_eq!((skipped.count(), skipped.samples().len()), (101, 11));
    }
}
