//! The group, transaction and share coordinators that run on a broker's partitions.

#![doc = include_str!("../README.md")]

mod coordinator;
mod error_code;
mod group;
mod producer_ids;
mod share;
mod transaction;
mod write_markers;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use ottla_config::BrokerConfig;
use ottla_metadata::{ConfigKind, ImageDelta};
use ottla_node_context::{BrokerLinks, Forwarder, NodeContext, SharedImage};
use ottla_partitions::ReplicaManager;

pub use coordinator::{CoordinatorResponse, LoadProblems};
pub use error_code::{group_error_code, group_wire_code, txn_error_code};
pub use group::{GroupHandle, GroupMetrics, OFFSETS_TOPIC};
pub use producer_ids::ProducerIds;
pub use share::{
    AcquireRequest, Delivery, Revalidation, SHARE_TOPIC, ShareGroupMeters, ShareHandle,
    ShareMeters, SharePartitionHandle, SharePartitionManager, SharePartitionMetrics, ShareSessions,
    ShareStore, TopicIdPartition,
};
pub use transaction::{
    PartitionVerification, ProducerQueueTicket, ProducerQueues, TRANSACTION_TOPIC,
    TransactionHandle, TransactionVerifier, partition_errors,
};
pub use write_markers::write_markers;

/// The coordinators of a broker.
pub struct Coordinators {
    /// The group coordinator.
    pub groups: GroupHandle,
    /// The transaction coordinator.
    pub transactions: TransactionHandle,
    /// The share coordinator and the share-partitions that this broker leads.
    pub shares: ShareHandle,
    /// Allocates ids for idempotent producers.
    pub producer_ids: ProducerIds,
    /// Sends verification requests to local and remote transaction coordinators.
    pub verifier: TransactionVerifier,
    node: Arc<NodeContext>,
    /// The broker config from which the groups' settings were last derived.
    applied_config: ArcSwapOption<BrokerConfig>,
}

impl Coordinators {
    /// Creates the coordinators with no shards. Must be called inside a tokio runtime.
    pub fn start(replicas: &Arc<ReplicaManager>, forwarder: &Forwarder) -> Self {
        let links = Arc::new(BrokerLinks::new(replicas.node.clone(), "transactions"));
        let producer_ids = ProducerIds::new(replicas.node.clone(), forwarder.clone());
        let groups = GroupHandle::start(replicas);
        let transactions = TransactionHandle::start(replicas, &groups, &producer_ids);
        let verifier = TransactionVerifier::new(transactions.clone(), links);
        let shares = ShareHandle::start(replicas, &groups, forwarder);
        let node = replicas.node.clone();
        let applied_config = ArcSwapOption::empty();
        Self { groups, shares, transactions, producer_ids, verifier, node, applied_config }
    }

    /// Applies a published metadata delta.
    pub fn apply(&self, delta: &ImageDelta, image: &SharedImage) {
        // This takes time for each group with a config of its own, so other changes skip it.
        if self.changes_group_settings(delta) {
            self.groups.reconfigure(image);
            self.shares.partitions.reconfigure(image);
        }
        self.groups.apply_delta(delta, image);
        self.transactions.apply(delta, image);
        self.shares.apply(delta, image);
    }

    fn changes_group_settings(&self, delta: &ImageDelta) -> bool {
        let config = self.node.config.load_full();
        let previous = self.applied_config.swap(Some(config.clone()));
        previous.is_none_or(|previous| !Arc::ptr_eq(&previous, &config))
            || !delta.features.is_empty()
            || delta.configs.iter().any(|resource| resource.kind == ConfigKind::Group)
    }

    /// The name and the load problems of each coordinator.
    pub fn load_problems(&self) -> [(&'static str, LoadProblems); 3] {
        [
            ("group", self.groups.load_problems()),
            ("share", self.shares.store.load_problems()),
            ("transaction", self.transactions.load_problems()),
        ]
    }

    /// Rejects pending requests on shutdown; nothing more is appended.
    pub fn close(&self) {
        self.groups.close();
        self.transactions.close();
        self.shares.close();
    }
}
