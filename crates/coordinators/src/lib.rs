//! Coordinators of groups and transactions on the partitions of a broker.

#![doc = include_str!("../README.md")]

mod coordinator;
mod error_code;
mod group;
mod producer_ids;
mod share;
mod transaction;
mod write_markers;

use std::sync::Arc;

use ottla_links::{BrokerLinks, Forwarder, SharedImage};
use ottla_metadata::ImageDelta;
use ottla_partitions::ReplicaManager;

pub use coordinator::CoordinatorAnswer;
pub use error_code::{group_code, group_error, txn_error};
pub use group::{GroupFigures, GroupHandle, OFFSETS_TOPIC};
pub use producer_ids::ProducerIds;
pub use share::{
    Delivery, Meters, Order, Place, Queue, QueueFigures, Queues, SHARE_TOPIC, Sessions,
    ShareHandle, ShareStore,
};
pub use transaction::{
    Entry, ProducerQueues, TRANSACTION_TOPIC, TransactionHandle, Turn, Verifier, outcomes,
};
pub use write_markers::write_markers;

/// The coordinators of a broker.
pub struct Coordinators {
    /// Coordinates groups.
    pub groups: GroupHandle,
    /// Coordinates transactions.
    pub transactions: TransactionHandle,
    /// Share coordinators, and the queues of the partitions that this broker leads.
    pub shares: ShareHandle,
    /// Ids for idempotent producers.
    pub producer_ids: ProducerIds,
    /// Asks coordinators of transactions, here and on other brokers.
    pub verifier: Verifier,
}

impl Coordinators {
    /// Coordinators without shards. Must be called inside a tokio runtime.
    pub fn start(replicas: &Arc<ReplicaManager>, forwarder: &Forwarder) -> Self {
        let links = Arc::new(BrokerLinks::new(replicas.node.clone(), "transactions"));
        let producer_ids = ProducerIds::new(replicas.node.clone(), forwarder.clone());
        let groups = GroupHandle::start(replicas);
        let transactions = TransactionHandle::start(replicas, &groups, &links, &producer_ids);
        let verifier = Verifier::new(transactions.clone(), links);
        let shares = ShareHandle::start(replicas, &groups, forwarder);
        Self { groups, shares, transactions, producer_ids, verifier }
    }

    /// Follows the published metadata.
    pub fn apply(&self, delta: &ImageDelta, image: &SharedImage) {
        self.groups.apply(delta, image);
        self.transactions.apply(delta, image);
        self.shares.apply(delta, image);
    }

    /// Refuses pending requests when the node stops; nothing is appended any more.
    pub fn close(&self) {
        self.groups.close();
        self.transactions.close();
        self.shares.close();
    }
}
