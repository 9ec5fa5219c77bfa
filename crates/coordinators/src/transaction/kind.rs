//! The transaction coordinator's [`Kind`] implementation.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use arc_swap::ArcSwap;
use ottla_txn::{Effect, Request, Response, TxnConfig, TxnError, TxnShard};
use tokio::sync::mpsc;

use super::TRANSACTION_TOPIC;
use super::markers::{self, Delivery, Due};
use crate::coordinator::{Kind, Shard};
use crate::producer_ids::ProducerIds;

/// State shared by all transaction shards.
pub(crate) struct Transactions {
    pub(super) settings: ArcSwap<Settings>,
    producer_ids: ProducerIds,
    /// Markers to be written.
    markers: mpsc::UnboundedSender<Due>,
    /// Number of markers waiting for their partitions to get a leader.
    pub(super) without_leader: Arc<AtomicUsize>,
}

impl Transactions {
    /// Must be called inside a tokio runtime.
    pub(super) fn new(
        settings: Settings,
        delivery: &Arc<Delivery>,
        producer_ids: ProducerIds,
    ) -> Self {
        // Unbounded, but limited by the number of completing transactions, which are in memory anyway.
        let (markers, due) = mpsc::unbounded_channel();
        let without_leader = Arc::new(AtomicUsize::new(0));
        tokio::spawn(markers::run(Arc::downgrade(delivery), due, without_leader.clone()));
        Self { settings: ArcSwap::from_pointee(settings), producer_ids, markers, without_leader }
    }
}

/// The transaction-related part of the broker configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) core: TxnConfig,
    pub(super) load_bytes: usize,
}

impl Kind for Transactions {
    const TOPIC: &'static str = TRANSACTION_TOPIC;
    const SUBJECT: &'static str = "transactions";

    type Machine = TxnShard;

    fn machine(&self) -> TxnShard {
        TxnShard::new(self.settings.load().core.clone())
    }

    fn load_bytes(&self) -> usize {
        self.settings.load().load_bytes
    }

    fn not_here(request: Request) -> Response {
        request.refuse(TxnError::NotCoordinator)
    }

    fn carry_out(shard: &Arc<Shard<Self>>, effect: Effect) {
        match effect {
            Effect::Mark(markers) => {
                // Fails only if the node has stopped; the next coordinator then writes the markers.
                let due = Due { shard: Arc::downgrade(shard), markers };
                let _ = shard.context().markers.send(due);
            }
            Effect::WantProducerId => {
                let asking = shard.clone();
                shard.spawn(async move {
                    let id = asking.context().producer_ids.wait().await.ok();
                    asking.tell(|transactions, now| match id {
                        Some(id) => transactions.producer_id(now, id),
                        None => transactions.no_producer_id(),
                    });
                });
            }
        }
    }
}
