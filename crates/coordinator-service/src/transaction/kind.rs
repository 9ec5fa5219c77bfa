//! The transaction coordinator's [`CoordinatorKind`] implementation.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use arc_swap::ArcSwap;
use ottla_sys::essential;
use ottla_txn::{Effect, Request, Response, TxnConfig, TxnError, TxnShard};
use tokio::sync::mpsc;

use super::TRANSACTION_TOPIC;
use super::markers::{self, MarkerSender, PendingMarkers};
use crate::coordinator::{CoordinatorKind, Shard};
use crate::producer_ids::ProducerIds;

/// State shared by all transaction shards.
pub(crate) struct TransactionContext {
    pub(super) settings: ArcSwap<TransactionSettings>,
    producer_ids: ProducerIds,
    markers: mpsc::UnboundedSender<PendingMarkers>,
    /// Number of markers waiting for their partitions to get a leader.
    pub(super) without_leader: Arc<AtomicUsize>,
}

impl TransactionContext {
    /// Spawns the task that sends markers. Must be called inside a tokio runtime.
    pub(super) fn new(
        settings: TransactionSettings,
        marker_sender: &Arc<MarkerSender>,
        producer_ids: ProducerIds,
    ) -> Self {
        // The channel needs no bound: its length is limited by the number of completing transactions, which are in
        // memory anyway.
        let (markers, receiver) = mpsc::unbounded_channel();
        let without_leader = Arc::new(AtomicUsize::new(0));
        tokio::spawn(essential::task(
            "transaction markers",
            markers::run(Arc::downgrade(marker_sender), receiver, without_leader.clone()),
        ));
        Self { settings: ArcSwap::from_pointee(settings), producer_ids, markers, without_leader }
    }
}

/// The transaction-related part of the broker configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TransactionSettings {
    pub(super) core: TxnConfig,
    pub(super) load_buffer_size: usize,
}

impl CoordinatorKind for TransactionContext {
    const TOPIC: &'static str = TRANSACTION_TOPIC;
    const SUBJECT: &'static str = "transactions";

    type Machine = TxnShard;

    fn new_machine(&self) -> TxnShard {
        TxnShard::new(self.settings.load().core.clone())
    }

    fn load_buffer_size(&self) -> usize {
        self.settings.load().load_buffer_size
    }

    fn skipped_records(machine: &TxnShard) -> &ottla_coordinator::SkippedRecords {
        machine.skipped_records()
    }

    fn not_coordinator_response(request: Request) -> Response {
        request.refuse(TxnError::NotCoordinator)
    }

    fn execute_effect(shard: &Arc<Shard<Self>>, effect: Effect) {
        match effect {
            Effect::Mark(markers) => {
                // The send below fails only if the node has stopped; the next coordinator then writes the markers.
                let pending = PendingMarkers { shard: Arc::downgrade(shard), markers };
                let _ = shard.context().markers.send(pending);
            }
            Effect::WantProducerId => {
                let task_shard = shard.clone();
                shard.spawn(async move {
                    let id = task_shard.context().producer_ids.take_or_fetch().await.ok();
                    task_shard.deliver_event(|transactions, now| match id {
                        Some(id) => transactions.provide_producer_id(now, id),
                        None => transactions.on_producer_id_unavailable(),
                    });
                });
            }
        }
    }
}
