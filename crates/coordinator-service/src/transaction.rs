//! The transaction coordinator: one shard for each `__transaction_state` partition that this broker leads.
//!
//! The `txn` crate makes the decisions and [`super::coordinator`] executes them. [`markers`] writes the markers that
//! complete transactions in their partitions. [`verification`] is the partition leader's side: it checks with the
//! transaction coordinator before a transaction first writes to a partition.

mod kind;
mod markers;
mod verification;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_config::BrokerConfig;
use ottla_metadata::{ClusterImage, ImageDelta};
use ottla_node_context::NodeContext;
use ottla_partitions::ReplicaManager;
use ottla_txn::{Request, Response, TransactionVersion, TransactionalId, TxnConfig};
use ottla_types::PartitionIndex;

use crate::coordinator::{self, Coordinator, CoordinatorResponse};
use crate::group::GroupHandle;
use crate::producer_ids::ProducerIds;
use kind::{TransactionContext, TransactionSettings};
use markers::MarkerSender;
pub use verification::{
    PartitionVerification, ProducerQueueTicket, ProducerQueues, TransactionVerifier,
    partition_errors,
};

/// The internal topic that stores transaction state.
pub const TRANSACTION_TOPIC: &str = "__transaction_state";

/// The transaction coordinator of this broker. Cheap to clone.
#[derive(Clone)]
pub struct TransactionHandle {
    replicas: Arc<ReplicaManager>,
    shards: Coordinator<TransactionContext>,
    /// The marker task has only a weak reference to this, so that it cannot keep the log directories locked.
    _marker_sender: Arc<MarkerSender>,
}

impl TransactionSettings {
    fn from_config(config: &BrokerConfig, image: &ClusterImage) -> Self {
        let transactions = &config.transactions;
        let mut core = TxnConfig::default();
        core.timeout_max = transactions.timeout_max;
        core.id_expiration = transactions.id_expiration;
        core.timeout_check_interval = transactions.timeout_check_interval;
        core.expiration_check_interval = transactions.expiration_check_interval;
        core.end_patience = transactions.add_retry_limit;
        core.two_phase_commit = transactions.two_phase_commit;
        core.commit_timeout = config.network.request_timeout;
        let level = image.features().get("transaction.version").copied();
        core.version = TransactionVersion::from_level(level.unwrap_or_default());
        let load_bytes = usize::try_from(transactions.load_buffer_bytes).unwrap_or(usize::MAX);
        Self { core, load_buffer_size: load_bytes }
    }
}

impl TransactionHandle {
    /// Creates a coordinator with no shards. Must be called inside a tokio runtime.
    pub fn start(
        replicas: &Arc<ReplicaManager>,
        groups: &GroupHandle,

        producer_ids: &ProducerIds,
    ) -> Self {
        let node = &replicas.node;
        let settings = TransactionSettings::from_config(&node.config.load(), &node.image.load());
        let marker_sender = MarkerSender::new(replicas.clone(), groups.clone());
        let marker_sender = Arc::new(marker_sender);
        let context = TransactionContext::new(settings, &marker_sender, producer_ids.clone());
        let shards = Coordinator::start(node, context);
        Self { replicas: replicas.clone(), shards, _marker_sender: marker_sender }
    }

    /// Applies a published metadata delta.
    pub(crate) fn apply(&self, delta: &ImageDelta, image: &ClusterImage) {
        let settings = TransactionSettings::from_config(&self.replicas.node.config.load(), image);
        let current = &self.shards.context().settings;
        if **current.load() != settings {
            current.store(Arc::new(settings.clone()));
            self.shards
                .broadcast(move |transactions| transactions.set_config(settings.core.clone()));
        }
        self.shards.apply_delta(&self.replicas, delta);
    }

    /// Closes all shards on shutdown: pending requests are rejected and nothing more is appended.
    pub(crate) fn close(&self) {
        self.shards.close();
    }

    /// Submits a request to every shard on this broker.
    pub fn submit_to_all(&self, request: &Request) -> Vec<CoordinatorResponse<Response>> {
        self.shards.submit_to_all(|| request.clone())
    }

    /// Number of transactions whose markers are all written but whose final record is not yet in the coordinator's log.
    pub fn pending_completions(&self) -> usize {
        let shards = self.shards.responsive_shards();
        shards.iter().map(|shard| shard.read_machine(|it| it.stats().unfinished)).sum()
    }

    /// Number of markers waiting for their partitions to get a leader.
    pub fn markers_without_leader(&self) -> usize {
        self.shards.context().without_leader.load(Ordering::Relaxed)
    }

    /// Average and maximum recent partition load time, in milliseconds.
    pub fn load_times(&self) -> Option<(f64, f64)> {
        self.shards.load_times()
    }

    pub(crate) fn load_problems(&self) -> crate::LoadProblems {
        self.shards.load_problems()
    }

    /// Submits a request to the shard of its transactional id.
    pub fn submit(&self, request: Request) -> CoordinatorResponse<Response> {
        let id = request.id().map(TransactionalId::as_str).unwrap_or_default();
        self.shards.submit(self.partition_for(id), request)
    }

    /// Whether this broker is the coordinator of a transactional id, but cannot commit its writes.
    pub fn is_stalled(&self, id: &str) -> bool {
        let shard = self.shards.shard(self.partition_for(id)).filter(|shard| !shard.is_blocked());
        let now = self.replicas.node.clock.mono_and_wall();

        shard.is_some_and(|shard| shard.read_machine(|it| it.is_stalled(now, &id.into())))
    }

    /// The `__transaction_state` partition for a transactional id.
    pub fn partition_for(&self, id: &str) -> PartitionIndex {
        partition_for(&self.replicas.node, id)
    }
}

fn partition_for(node: &NodeContext, id: &str) -> PartitionIndex {
    let partitions = node.config.load().topics.transaction_log.partitions;
    coordinator::partition_for(node, TRANSACTION_TOPIC, partitions, id)
}
