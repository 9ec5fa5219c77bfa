//! Transaction coordinator configuration. Values only; the `config` crate parses the keys.

use std::time::Duration;

use crate::types::TransactionVersion;

/// Configuration of a broker's transaction coordinators. Each field's doc names its Kafka key, if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnConfig {
    /// `transaction.max.timeout.ms`: the maximum transaction timeout that a producer may request.
    pub timeout_max: Duration,
    /// `transactional.id.expiration.ms`: how long an unused transactional id is kept.
    pub id_expiration: Duration,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`: how often to check for timed-out transactions,
    /// while any transaction is open.
    pub timeout_check_interval: Duration,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`: how often to check for expired transactional ids.
    pub expiration_check_interval: Duration,
    /// `transaction.two.phase.commit.enable`: whether producers may use two-phase commit.
    pub two_phase_commit: bool,
    /// The cluster's finalized `transaction.version` level.
    pub version: TransactionVersion,
    /// How long a response waits for its record to be committed (the broker's `request.timeout.ms`).
    pub commit_timeout: Duration,
    /// How long a record may stay uncommitted, or markers unwritten, before this coordinator suspects that it is cut
    /// off. Blocked requests then fail with `CoordinatorNotAvailable` instead of `ConcurrentTransactions`, so that
    /// clients rediscover the coordinator in case another broker has taken over.
    pub commit_patience: Duration,
    /// `add.partitions.to.txn.retry.backoff.max.ms`: how long AddPartitionsToTxn from a partition leader waits for the
    /// producer's previous transaction to complete. After that it fails, and the leader must retry.
    pub end_patience: Duration,
    /// Backoff before retrying a failed append of a transaction's completion record.
    pub retry_backoff: Duration,
    /// Records are batched into one append until it reaches this many bytes.
    pub append_bytes_target: usize,
}

impl Default for TxnConfig {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            timeout_max: Duration::from_secs(15 * 60),
            id_expiration: Duration::from_secs(7 * 24 * 3600),
            timeout_check_interval: Duration::from_secs(10),
            expiration_check_interval: Duration::from_secs(3600),
            two_phase_commit: false,
            version: TransactionVersion::V2,
            commit_timeout: Duration::from_secs(30),
            commit_patience: Duration::from_secs(5),
            end_patience: Duration::from_millis(100),
            retry_backoff: Duration::from_millis(100),
            append_bytes_target: 16 << 10,
        }
    }
}
