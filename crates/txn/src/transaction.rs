//! The states of a transactional id as types. Each type has only the transitions that Kafka allows.
//!
//! A transition does not modify the state: it returns the next state, which takes effect when its record is committed.
//!
//! ```text
//!   Idle --begin--> Open --end--> Ending --complete--> Idle
//!   Idle --initialise--> Idle
//!   Idle --abort_without_transaction--> Ending (version 2: the client does not know whether one is open)
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_types::{ProducerEpoch, ProducerId, TopicPartition, WallTime};

use crate::producer::Producer;
use crate::types::{Outcome, Status, TransactionVersion};

/// A transactional id in the state `S`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction<S> {
    /// The current producer.
    pub producer: Producer,
    /// Transaction timeout; see [`NEVER`].
    pub timeout: Duration,
    /// The `transaction.version` level of the client that made the last change.
    pub version: TransactionVersion,
    /// Time of the last change.
    pub updated: WallTime,
    /// State-specific data.
    pub state: S,
}

/// The timeout that means "never", for a two-phase commit transaction, which only its client may end (KIP-939). It is
/// `i32::MAX` milliseconds, the largest timeout that a record can hold.
pub const NEVER: Duration = Duration::from_millis(2_147_483_647);

/// No transaction is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Idle {
    /// Outcome and start time of the last transaction; `None` if there was none since the producer was initialised.
    pub last: Option<(Outcome, WallTime)>,
}

/// A transaction is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// The partitions in the transaction.
    pub partitions: BTreeSet<TopicPartition>,
    /// Start time of the transaction.
    pub started: WallTime,
}

/// The outcome is decided, and the markers are being written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Commit or abort.
    pub outcome: Outcome,
    /// Partitions whose marker is not known to be written yet.
    pub partitions: BTreeSet<TopicPartition>,
    /// Start time of the transaction.
    pub started: WallTime,
}

impl Transaction<()> {
    /// Attaches the state-specific data that was decoded from a record.
    pub(crate) fn with_state<S>(&self, state: S) -> Transaction<S> {
        self.transition(self.producer, self.updated, state)
    }
}

impl<S> Transaction<S> {
    fn transition<T>(&self, producer: Producer, updated: WallTime, state: T) -> Transaction<T> {
        // A lower epoch would let a fenced process write again.
        let is_monotonic = producer.id != self.producer.id || self.producer.epoch <= producer.epoch;
        assert!(is_monotonic, "the epoch of a producer id must not decrease");
        Transaction { producer, timeout: self.timeout, version: self.version, updated, state }
    }
}

impl Transaction<Idle> {
    /// A new transactional id.
    pub fn first(id: ProducerId, timeout: Duration, now: WallTime) -> Self {
        let producer = Producer::first(id);
        let version = TransactionVersion::V0;
        Self { producer, timeout, version, updated: now, state: Idle { last: None } }
    }

    /// Whether InitProducerId from a client with the epoch `expected` requires a new producer id.
    pub fn needs_id(&self, expected: Option<ProducerEpoch>) -> bool {
        self.producer.is_exhausted() && expected.is_none_or(|epoch| epoch == self.producer.epoch)
    }

    /// Initialises the producer for a new process, or for a client that is recovering from an error and sends its
    /// current epoch (KIP-360). Returns `None` if a newer process has taken over.
    ///
    /// `new_id` is the new producer id, required if [`Self::needs_id`].
    pub fn initialise(
        &self,
        expected: Option<ProducerEpoch>,
        new_id: Option<ProducerId>,
        timeout: Duration,
        now: WallTime,
    ) -> Option<Self> {
        assert!(
            new_id.is_some() || !self.needs_id(expected),
            "a new producer id is required, but none was given"
        );

        let producer = match (expected, new_id) {
            (_, Some(id)) if self.needs_id(expected) => {
                self.producer.with_new_id(id, expected.is_some())
            }
            (None, _) => self.producer.with_bumped_epoch(false),
            (Some(epoch), _) if epoch == self.producer.epoch => {
                self.producer.with_bumped_epoch(true)
            }
            // The client missed the last response.
            (Some(_), _) if expected == self.producer.last_epoch => self.producer.with_same_epoch(),
            _ => return None,
        };
        debug_assert!(
            producer.epoch != self.producer.epoch
                || expected.is_some_and(|epoch| Some(epoch) == self.producer.last_epoch),
            "only a retried InitProducerId may keep the epoch"
        );

        Some(Self { timeout, ..self.transition(producer, now, Idle { last: None }) })
    }

    /// Begins a transaction with its first partitions.
    pub fn begin(
        &self,
        partitions: BTreeSet<TopicPartition>,
        version: TransactionVersion,
        now: WallTime,
    ) -> Transaction<Open> {
        let open = self.transition(
            self.producer.with_same_epoch(),
            now,
            Open { partitions, started: now },
        );
        Transaction { version, ..open }
    }

    /// Aborts without an open transaction and bumps the epoch, for a client that does not know whether its transaction
    /// had begun (KIP-890).
    pub fn abort_without_transaction(
        &self,
        next_id: Option<ProducerId>,
        now: WallTime,
    ) -> Transaction<Ending> {
        let state = Ending { outcome: Outcome::Abort, partitions: BTreeSet::new(), started: now };
        let producer = Producer { next_id, ..self.producer.with_bumped_epoch(true) };
        Transaction { version: TransactionVersion::V2, ..self.transition(producer, now, state) }
    }
}

impl Transaction<Open> {
    /// Adds partitions.
    pub fn add(
        &self,
        mut partitions: BTreeSet<TopicPartition>,
        version: TransactionVersion,
        now: WallTime,
    ) -> Self {
        partitions.extend(self.state.partitions.iter().cloned());
        let open = Open { partitions, started: self.state.started };
        Self { version, ..self.transition(self.producer.with_same_epoch(), now, open) }
    }

    /// Whether the transaction has timed out.
    pub fn has_timed_out(&self, now: WallTime) -> bool {
        self.timeout < NEVER && self.state.started.plus(self.timeout) < now
    }

    /// Commits or aborts at the client's request. In version 2 the marker already carries the next epoch, so that late
    /// records of the transaction are rejected. `next_id` is the new id for a producer whose epochs are exhausted.
    pub fn end(
        &self,
        outcome: Outcome,
        version: TransactionVersion,
        next_id: Option<ProducerId>,
        now: WallTime,
    ) -> Transaction<Ending> {
        let producer = if version.bumps_epochs() {
            Producer { next_id, ..self.producer.with_bumped_epoch(true) }
        } else {
            Producer { next_id: None, ..self.producer.with_same_epoch() }
        };
        self.to_ending(outcome, version, producer, now)
    }

    /// Aborts the transaction and fences its client, because a new process has taken over or the timeout has passed.
    pub fn fence(
        &self,
        version: TransactionVersion,
        next_id: Option<ProducerId>,
        now: WallTime,
    ) -> Transaction<Ending> {
        let bumps = version.bumps_epochs();
        let next_id = if bumps { next_id } else { None };
        let producer = Producer { next_id, ..self.producer.with_bumped_epoch(bumps) };
        self.to_ending(Outcome::Abort, version, producer, now)
    }

    fn to_ending(
        &self,
        outcome: Outcome,
        version: TransactionVersion,
        producer: Producer,
        now: WallTime,
    ) -> Transaction<Ending> {
        let Open { partitions, started } = self.state.clone();
        let ending = self.transition(producer, now, Ending { outcome, partitions, started });
        // As in Kafka, version 1 is stored as 0: only version 2 behaves differently.
        let version = if version.bumps_epochs() { version } else { TransactionVersion::V0 };
        Transaction { version, ..ending }
    }
}

impl Transaction<Ending> {
    /// Completes the transaction, once all partitions have their marker.
    pub fn complete(&self, now: WallTime) -> Transaction<Idle> {
        let Ending { outcome, started, .. } = self.state;
        self.transition(
            self.producer.after_completion(),
            now,
            Idle { last: Some((outcome, started)) },
        )
    }
}

/// A transactional id in any state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionMetadata {
    /// No transaction is open.
    Idle(Transaction<Idle>),
    /// A transaction is open.
    Open(Transaction<Open>),
    /// A transaction is being committed or aborted (PrepareCommit or PrepareAbort).
    Ending(Transaction<Ending>),
}

macro_rules! common {
    ($self:ident, $field:ident) => {
        match $self {
            Self::Idle(transaction) => transaction.$field,
            Self::Open(transaction) => transaction.$field,
            Self::Ending(transaction) => transaction.$field,
        }
    };
}

impl TransactionMetadata {
    /// The current producer.
    pub fn producer(&self) -> Producer {
        common!(self, producer)
    }

    /// Transaction timeout.
    pub fn timeout(&self) -> Duration {
        common!(self, timeout)
    }

    /// The `transaction.version` level of the client that made the last change.
    pub fn version(&self) -> TransactionVersion {
        common!(self, version)
    }

    /// Time of the last change.
    pub fn updated(&self) -> WallTime {
        common!(self, updated)
    }

    /// Start time of the current transaction, or else of the previous transaction.
    pub fn started(&self) -> Option<WallTime> {
        match self {
            Self::Idle(idle) => idle.state.last.map(|(_, started)| started),
            Self::Open(open) => Some(open.state.started),
            Self::Ending(ending) => Some(ending.state.started),
        }
    }

    /// The partitions of an open transaction, or those of an ending one that still need a marker; `None` if idle.
    pub fn partitions(&self) -> Option<&BTreeSet<TopicPartition>> {
        match self {
            Self::Idle(_) => None,
            Self::Open(open) => Some(&open.state.partitions),
            Self::Ending(ending) => Some(&ending.state.partitions),
        }
    }

    /// The corresponding Kafka state.
    pub fn status(&self) -> Status {
        match self {
            Self::Idle(idle) => match idle.state.last {
                None => Status::Empty,
                Some((Outcome::Commit, _)) => Status::CompleteCommit,
                Some((Outcome::Abort, _)) => Status::CompleteAbort,
            },
            Self::Open(_) => Status::Ongoing,
            Self::Ending(ending) => match ending.state.outcome {
                Outcome::Commit => Status::PrepareCommit,
                Outcome::Abort => Status::PrepareAbort,
            },
        }
    }
}
