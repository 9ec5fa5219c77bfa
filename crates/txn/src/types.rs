//! Identifiers, versions and states used by transactions.

use ottla_types::text_names;
pub use ottla_types::{AppendId, Now, Token};

text_names! {
    /// `transactional.id`: identifies a producer across restarts. Kafka does not validate it.
    TransactionalId
}

/// A level of the `transaction.version` feature, for the cluster or for one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TransactionVersion {
    /// The original transaction protocol, the only one up to Kafka 3.9.
    #[default]
    V0,
    /// `__transaction_state` records can have tagged fields (KIP-915).
    V1,
    /// Every transaction has a new producer epoch (KIP-890).
    V2,
}

impl TransactionVersion {
    /// Converts a numeric level, from the cluster feature or a log record. Levels above 2 map to `V2`.
    pub const fn from_level(level: i16) -> Self {
        match level {
            i16::MIN..=0 => Self::V0,
            1 => Self::V1,
            _ => Self::V2,
        }
    }

    /// The level as a number.
    pub const fn level(self) -> i16 {
        match self {
            Self::V0 => 0,
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }

    /// Whether the producer gets a new epoch at the end of each transaction.
    pub const fn bumps_epochs(self) -> bool {
        matches!(self, Self::V2)
    }
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// The transaction's records become visible.
    Commit,
    /// The transaction's records are skipped by `read_committed` consumers.
    Abort,
}

/// State of a transactional id, with Kafka's names and numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// No transaction since the producer was initialised.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// A transaction is being committed: markers are being written.
    PrepareCommit,
    /// A transaction is being aborted: markers are being written.
    PrepareAbort,
    /// The last transaction was committed.
    CompleteCommit,
    /// The last transaction was aborted.
    CompleteAbort,
}

impl Status {
    /// All states.
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Kafka's name for the state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// The state's numeric id in records.
    pub const fn id(self) -> i8 {
        match self {
            Self::Empty => 0,
            Self::Ongoing => 1,
            Self::PrepareCommit => 2,
            Self::PrepareAbort => 3,
            Self::CompleteCommit => 4,
            Self::CompleteAbort => 5,
        }
    }
}
