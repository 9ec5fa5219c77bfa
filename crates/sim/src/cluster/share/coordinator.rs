//! The share coordinator in the simulation: its settings, its responses, and the pruning of its topic.

use std::time::Duration;

use ottla_share::{
    PersistedState, PruneOffset, ShardConfig, ShareError, ShareKey, ShareShard, StateRequest,
};
use ottla_types::MonoTime;

use super::{Context, ShareBroker, ShareMessage};
use crate::cluster::coordinator::{Caller, SimCoordinator};
use crate::cluster::{ClusterSettings, Message, StepOutput};
use crate::event::{BrokerEvent, Event};
use crate::group_event::ShareEvent;

/// The single-partition topic that stores the coordinator's records.
pub(crate) const SHARE_STATE_TOPIC: &str = "__share_group_state";

impl SimCoordinator for ShareShard {
    const TOPIC: &'static str = SHARE_STATE_TOPIC;

    fn create(_: ClusterSettings) -> Self {
        // Snapshot and prune often, so that the coordinator usually loads from a pruned log.
        let mut config = ShardConfig::default();
        config.updates_per_snapshot = 20;
        config.snapshot_age_max = Duration::from_secs(15);
        config.prune_interval = Duration::from_secs(10);
        Self::new(config)
    }

    fn to_message(caller: &Caller<Self>, result: Self::Response) -> (Message, Vec<BrokerEvent>) {
        (
            Message::Share(ShareMessage::StateResponse { request_id: caller.request_id, result }),
            Vec::new(),
        )
    }

    fn observe_response(
        caller: &Caller<Self>,
        result: &Result<PersistedState, ShareError>,
        (_, time): (usize, MonoTime),
        out: &mut StepOutput,
    ) {
        if let ((key, StateRequest::Initialize(Some(epoch), _)), Ok(_)) = (&caller.request, result)
        {
            let event = ShareEvent::Initialized(*epoch);
            out.events.push(Event::Share { key: key.clone(), time, event });
        }
    }
}

impl ShareBroker {
    pub(super) fn handle_state_request(
        &mut self,
        (from, request_id): (usize, u64),
        key: ShareKey,
        request: StateRequest,
        cx: &mut Context<'_>,
    ) {
        let topic = cx.image.topic_by_id(key.topic);
        let is_known = topic.is_some_and(|topic| topic.partitions.contains_key(&key.partition));
        match self.coordinator.as_mut().filter(|_| is_known) {
            Some(coordinator) => {
                coordinator.handle_request(from, request_id, (key, request), cx.now)
            }
            // NOT_COORDINATOR also stands in for a real broker's unknown-partition error; both are retried.
            None => {
                let result = Err(ShareError::NotCoordinator);
                cx.send(from, ShareMessage::StateResponse { request_id, result });
            }
        }
    }

    /// Executes the coordinator's outputs; returns its next deadline if that has changed.
    pub(super) fn drive_coordinator(&mut self, cx: &mut Context<'_>) -> Option<MonoTime> {
        let coordinator = self.coordinator.as_mut()?;
        let (effects, deadline) = coordinator.drive(cx.node_index, cx.replicas, cx.now, cx.out);
        let replica = cx.replicas.get_mut(&coordinator.partition)?;
        for PruneOffset(before) in effects {
            if replica.leader().is_some() && before <= replica.high_watermark() {
                replica.broker_events.push(BrokerEvent::DeletionRequested { before: before.0 });
                replica.delete_records_before(before);
            }
        }
        deadline
    }
}
