//! Typed configs of transactions.

use std::time::Duration;

use crate::reader::Reader;

/// Configuration of transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    /// The maximum transaction timeout a producer may request.
    pub timeout_max: Duration,
    /// The idle time after which a transactional id expires.
    pub id_expiration: Duration,
    /// How often to check for timed-out transactions.
    pub timeout_check_interval: Duration,
    /// How often to check for expired transactional ids.
    pub expiration_check_interval: Duration,
    /// Whether producers may use two-phase commit (KIP-939), whose transactions never time out.
    pub two_phase_commit: bool,
    /// Whether a leader verifies with the coordinator that its partition was added to the transaction. The check runs
    /// before an older client's first transactional write to the partition is accepted.
    pub verification: bool,
    /// The backoff before retrying to add partitions while the producer's previous transaction is still completing.
    pub add_retry_backoff: Duration,
    /// The maximum total time spent retrying to add partitions.
    pub add_retry_limit: Duration,
    /// The read buffer size for loading transaction state, in bytes.
    pub load_buffer_bytes: u64,
}

impl TransactionConfig {
    pub(super) fn read(r: &Reader<'_>) -> Self {
        let interval = |task: &str| r.millis(&format!("transaction.{task}.cleanup.interval.ms"));
        Self {
            timeout_max: r.millis("transaction.max.timeout.ms"),
            id_expiration: r.millis("transactional.id.expiration.ms"),
            timeout_check_interval: interval("abort.timed.out.transaction"),
            expiration_check_interval: interval("remove.expired.transaction"),
            two_phase_commit: r.flag("transaction.two.phase.commit.enable"),
            verification: r.flag("transaction.partition.verification.enable"),
            add_retry_backoff: r.millis("add.partitions.to.txn.retry.backoff.ms"),
            add_retry_limit: r.millis("add.partitions.to.txn.retry.backoff.max.ms"),
            load_buffer_bytes: r.bytes("transaction.state.log.load.buffer.size"),
        }
    }
}
