//! The journal of a shard: uncommitted records, each with the change that takes effect when it is committed.
//!
//! A transactional id has at most one pending change, so changes are independent: a failed change is dropped, and later
//! changes remain. [`crate::shard`] applies the changes.

use crate::api::Response;
use crate::transaction::TransactionMetadata;
use crate::types::{Token, TransactionalId};

/// All pending changes, and the responses that are waiting for them.
pub(crate) type Journal = ottla_coordinator::Journal<Change, (Token, Response)>;

/// A state change of one transactional id.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) id: TransactionalId,
    /// The new state; `None` if the id is removed.
    pub(crate) next: Option<TransactionMetadata>,
}
