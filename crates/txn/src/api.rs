//! A shard's requests and responses: Kafka's APIs, independent of their wire format.
//!
//! The caller handles authorization, checks that topics exist, and deals with API version differences that affect only
//! the encoding.

use std::collections::BTreeSet;
use std::time::Duration;

pub use ottla_coordinator::Record;
pub use ottla_types::AppendFailure;
use ottla_types::{ProducerEpoch, ProducerId, TopicPartition, WallTime};

use crate::types::{AppendId, Outcome, Status, Token, TransactionVersion, TransactionalId};

/// Why a request was rejected. Each variant is the Kafka error of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TxnError {
    /// The record could not be appended to the log. As in Kafka, the reason is not reported to the client.
    #[error("the coordinator failed")]
    UnknownServerError,
    /// The partition is being loaded.
    #[error("the coordinator is loading")]
    CoordinatorLoadInProgress,
    /// The record could not be committed in time.
    #[error("the coordinator is not available")]
    CoordinatorNotAvailable,
    /// Another broker leads the partition.
    #[error("not the coordinator of this transactional id")]
    NotCoordinator,
    /// The transactional id is empty.
    #[error("the transactional id is empty")]
    InvalidRequest,
    /// The timeout is zero, negative or too long.
    #[error("invalid transaction timeout")]
    InvalidTransactionTimeout,
    /// This broker does not allow two-phase commit (KIP-939).
    #[error("two-phase commit is not enabled")]
    TransactionalIdAuthorizationFailed,
    /// Keeping a prepared transaction is not supported yet, as in Kafka (KIP-939).
    #[error("keeping a prepared transaction is not supported")]
    UnsupportedVersion,
    /// The transactional id is mapped to a different producer id, or is unknown.
    #[error("the producer id does not match the transactional id")]
    InvalidProducerIdMapping,
    /// Another process has taken over the transactional id.
    #[error("fenced by a newer producer with the same transactional id")]
    ProducerFenced,
    /// Another update of this transactional id is in progress; the client must retry.
    #[error("another update of this transactional id is in progress")]
    ConcurrentTransactions,
    /// The transaction's current state does not allow the requested commit or abort.
    #[error("invalid transaction state for this operation")]
    InvalidTxnState,
    /// The transactional id does not exist.
    #[error("no such transactional id")]
    TransactionalIdNotFound,
}

impl From<AppendFailure> for TxnError {
    /// Kafka's mapping of append errors to errors that producers understand.
    fn from(failure: AppendFailure) -> Self {
        match failure {
            AppendFailure::Unavailable => Self::CoordinatorNotAvailable,
            AppendFailure::NotLeader => Self::NotCoordinator,
            AppendFailure::TooLarge | AppendFailure::Other => Self::UnknownServerError,
            // The coordinator's own records belong to no transaction, so these cannot occur.
            AppendFailure::ProducerFenced
            | AppendFailure::CoordinatorFenced
            | AppendFailure::NoTransaction => Self::UnknownServerError,
        }
    }
}

/// A producer id with its epoch.
pub type ProducerIdAndEpoch = (ProducerId, ProducerEpoch);

/// A request to a shard. The variants are named after Kafka's APIs.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Request {
    /// Initialize a transactional producer, or recover it after an error.
    InitProducerId(InitProducerId),
    /// Add partitions to the transaction; adding the first partitions begins it.
    AddPartitions(AddPartitionsToTxn),
    /// Verify that partitions are in the transaction; sent by a partition leader.
    VerifyPartitions(AddPartitionsToTxn),
    /// Commit or abort.
    EndTxn(EndTxn),
    /// Describe one transactional id.
    Describe(TransactionalId),
    /// List the transactional ids of this shard.
    List(ListFilter),
}

/// A response, of the same variant as its request.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Response {
    /// The response to [`Request::InitProducerId`].
    InitProducerId(Result<ProducerIdAndEpoch, TxnError>),
    /// The response to [`Request::AddPartitions`].
    AddPartitions(Result<(), TxnError>),
    /// The response to [`Request::VerifyPartitions`]: the requested partitions that are not in the transaction.
    VerifyPartitions(Result<BTreeSet<TopicPartition>, TxnError>),
    /// The response to [`Request::EndTxn`]: the producer id and epoch for the next transaction.
    EndTxn(Result<ProducerIdAndEpoch, TxnError>),
    /// The response to [`Request::Describe`].
    Describe(Result<Box<DescribedTransaction>, TxnError>),
    /// The response to [`Request::List`].
    List(Result<Vec<ListedTransaction>, TxnError>),
}

impl Response {
    /// Replaces the result with `error`, for a request whose record was not committed.
    pub(crate) fn with_error(self, error: TxnError) -> Self {
        match self {
            Self::InitProducerId(_) => Self::InitProducerId(Err(error)),
            Self::AddPartitions(_) => Self::AddPartitions(Err(error)),
            Self::VerifyPartitions(_) => Self::VerifyPartitions(Err(error)),
            Self::EndTxn(_) => Self::EndTxn(Err(error)),
            Self::Describe(_) => Self::Describe(Err(error)),
            Self::List(_) => Self::List(Err(error)),
        }
    }
}

impl Request {
    /// The transactional id of the request; `None` if the request applies to all ids.
    pub fn id(&self) -> Option<&TransactionalId> {
        match self {
            Self::InitProducerId(request) => Some(&request.id),
            Self::AddPartitions(request) | Self::VerifyPartitions(request) => Some(&request.id),
            Self::EndTxn(request) => Some(&request.id),
            Self::Describe(id) => Some(id),
            Self::List(_) => None,
        }
    }

    /// Builds the response that rejects this request with `error`.
    pub fn refuse(&self, error: TxnError) -> Response {
        match self {
            Self::InitProducerId(_) => Response::InitProducerId(Err(error)),
            Self::AddPartitions(_) => Response::AddPartitions(Err(error)),
            Self::VerifyPartitions(_) => Response::VerifyPartitions(Err(error)),
            Self::EndTxn(_) => Response::EndTxn(Err(error)),
            Self::Describe(_) => Response::Describe(Err(error)),
            Self::List(_) => Response::List(Err(error)),
        }
    }
}

/// Initialize a transactional producer, or recover it after an error (API key 22).
#[derive(Clone, Debug, PartialEq)]
pub struct InitProducerId {
    /// The transactional id.
    pub id: TransactionalId,
    /// Transaction timeout in milliseconds.
    pub timeout_ms: i32,
    /// The client's current producer id and epoch, if it is recovering from an error (KIP-360).
    pub expected: Option<ProducerIdAndEpoch>,
    /// Whether to use two-phase commit, in which transactions never time out and only the client ends them (KIP-939).
    pub two_phase_commit: bool,
    /// Whether to keep a prepared transaction (KIP-939).
    pub keep_prepared: bool,
}

/// Partitions to add to a transaction, or to verify (API key 24).
#[derive(Clone, Debug, PartialEq)]
pub struct AddPartitionsToTxn {
    /// The transactional id.
    pub id: TransactionalId,
    /// The producer id and epoch.
    pub producer: ProducerIdAndEpoch,
    /// The partitions.
    pub partitions: BTreeSet<TopicPartition>,
    /// The `transaction.version` level that the client uses; ignored when verifying partitions.
    pub version: TransactionVersion,
}

/// Commit or abort (API key 26).
#[derive(Clone, Debug, PartialEq)]
pub struct EndTxn {
    /// The transactional id.
    pub id: TransactionalId,
    /// The producer id and epoch.
    pub producer: ProducerIdAndEpoch,
    /// Commit or abort.
    pub outcome: Outcome,
    /// The `transaction.version` level that the client uses.
    pub version: TransactionVersion,
}

/// Filters for ListTransactions (API key 66). The default value matches everything.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListFilter {
    /// Only these producer ids; empty for all.
    pub producers: BTreeSet<ProducerId>,
    /// Only these states; `None` for all.
    pub states: Option<BTreeSet<Status>>,
    /// Only transactions that have been open for longer than this.
    pub longer_than: Option<Duration>,
}

/// An entry in a ListTransactions response.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedTransaction {
    /// The transactional id.
    pub id: TransactionalId,
    /// The producer id.
    pub producer: ProducerId,
    /// State of the transaction.
    pub status: Status,
}

/// The description of a transactional id (API key 65).
#[derive(Clone, Debug, PartialEq)]
pub struct DescribedTransaction {
    /// The producer id and epoch.
    pub producer: ProducerIdAndEpoch,
    /// State of the transaction.
    pub status: Status,
    /// Transaction timeout.
    pub timeout: Duration,
    /// Start time of the current transaction, or else of the previous transaction.
    pub started: Option<WallTime>,
    /// Partitions of the transaction that have no marker yet.
    pub partitions: BTreeSet<TopicPartition>,
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a response. Every request gets exactly one.
    Reply {
        /// Identifies the request.
        token: Token,
        /// The response.
        response: Response,
    },
    /// Append these records, as one batch, to the partition; then call [`crate::TxnShard::on_appended`] or
    /// [`crate::TxnShard::on_append_failed`] before anything else.
    Append {
        /// Identifies the append.
        id: AppendId,
        /// The records; never empty.
        records: Vec<Record>,
    },
    /// Write transaction markers, retrying indefinitely, and report each partition with
    /// [`crate::TxnShard::on_markers_written`].
    Mark(Markers),
    /// Allocate a new producer id and pass it to [`crate::TxnShard::provide_producer_id`]; requests are waiting for it.
    WantProducerId,
}

/// An action, other than a response or an append, that a [`crate::TxnShard`] requests from its driver.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Write transaction markers; see [`Output::Mark`].
    Mark(Markers),
    /// Allocate a producer id; see [`Output::WantProducerId`].
    WantProducerId,
}

/// Markers to write at the end of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    /// The transactional id.
    pub id: TransactionalId,
    /// The producer id, and the epoch that the markers must carry.
    pub producer: ProducerIdAndEpoch,
    /// Commit or abort.
    pub outcome: Outcome,
    /// The `transaction.version` level that the client uses; leaders validate markers according to it (KIP-1228).
    pub version: TransactionVersion,
    /// The partitions that need a marker; never empty.
    pub partitions: BTreeSet<TopicPartition>,
}
