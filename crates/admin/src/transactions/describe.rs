//! Describes a transactional ID.

use ottla_client::{Admin, TransactionDescription};
use serde::Serialize;

use super::seconds_since;
use crate::Failure;
use crate::suggest::with_suggestion;

/// A transactional ID, as its coordinator sees it.
#[derive(Debug, Serialize)]
pub struct TransactionReport {
    /// The transactional ID.
    pub id: String,
    /// Kafka's name of the state, such as `Ongoing`.
    pub state: String,
    /// The ID of the current producer.
    pub producer_id: u64,
    /// Its epoch.
    pub producer_epoch: u16,
    /// The coordinator's node ID.
    pub coordinator: u32,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: u128,
    /// When the transaction started, in milliseconds since the Unix epoch.
    pub started_ms: Option<i64>,
    /// Seconds since the transaction started, if it is still open.
    pub open_for_seconds: Option<u64>,
    /// The partitions in the open transaction.
    pub partitions: Vec<String>,
}

/// Describes a transactional ID. A failure suggests a similar ID.
pub async fn describe_transaction(admin: &Admin, id: &str) -> Result<TransactionReport, Failure> {
    match admin.describe_transaction(id).await {
        Ok(described) => Ok(to_report(described)),
        Err(error) => {
            let all = admin.list_transactions().await.unwrap_or_default();
            let names = all.iter().map(|txn| txn.id.as_str());
            Err(with_suggestion(id, names, error.into()))
        }
    }
}

fn to_report(txn: TransactionDescription) -> TransactionReport {
    let is_open = !txn.partitions.is_empty();
    TransactionReport {
        id: txn.id,
        state: txn.state,
        producer_id: txn.producer.0,
        producer_epoch: txn.epoch.0,
        coordinator: txn.coordinator.0,
        timeout_ms: txn.timeout.as_millis(),
        started_ms: txn.started.map(|at| at.0),
        open_for_seconds: if is_open { txn.started.map(seconds_since) } else { None },
        partitions: txn.partitions.iter().map(ToString::to_string).collect(),
    }
}
