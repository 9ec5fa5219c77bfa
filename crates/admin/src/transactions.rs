//! Transactions, as their coordinators and the partitions' leaders see them.

mod describe;
mod open;

use std::time::{SystemTime, UNIX_EPOCH};

use ottla_types::Timestamp;

pub use self::describe::{TransactionReport, describe_transaction};
pub use self::open::{
    OpenTransaction, OpenTransactions, find_open_transactions, find_transaction_producer,
};

fn seconds_since(then: Timestamp) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let elapsed_ms = i128::try_from(now).unwrap_or(i128::MAX) - i128::from(then.0);
    u64::try_from(elapsed_ms / 1000).unwrap_or_default()
}
