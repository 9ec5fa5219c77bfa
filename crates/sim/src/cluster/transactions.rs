//! The transaction coordinator in the simulation: its settings, its responses, and its outgoing requests (markers to
//! partition leaders, and producer id allocation).

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_metadata::controller::Request as ControllerRequest;
use ottla_txn::{Effect, Markers, Request, Response, TxnConfig, TxnShard};
use ottla_types::{ErrorCode, Now, ProducerId, TopicPartition};

use super::broker::Broker;
use super::coordinator::{Caller, SimCoordinator};
use super::{CallPurpose, ClusterSettings, ControllerCall, Message, Step, StepOutput};
use crate::event::BrokerEvent;

/// The single-partition topic that stores the coordinator's records.
pub(crate) const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";

pub(super) const TRANSACTION_TIMEOUT_MS: i32 = 10_000;
/// A request that gets no response within this time is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(400);

impl SimCoordinator for TxnShard {
    const TOPIC: &'static str = TRANSACTION_STATE_TOPIC;

    fn create(_: ClusterSettings) -> Self {
        let mut config = TxnConfig::default();
        config.timeout_check_interval = Duration::from_secs(2);
        config.commit_timeout = Duration::from_secs(5);
        // Transactional ids must not expire when wall clocks jump.
        config.id_expiration = Duration::from_secs(100 * 365 * 24 * 3600);
        Self::new(config)
    }

    fn to_message(caller: &Caller<Self>, response: Response) -> (Message, Vec<BrokerEvent>) {
        // These responses confirm the producer's epoch, which implies that all transactions of older epochs have ended.
        let current = match (&caller.request, &response) {
            (Request::InitProducerId(_), Response::InitProducerId(Ok(current))) => Some(*current),
            (Request::AddPartitions(add), Response::AddPartitions(Ok(()))) => Some(add.producer),
            _ => None,
        };
        let broker_event =
            current.map(|(id, epoch)| BrokerEvent::Fenced { producer: id.0, epoch: epoch.0 });
        let (request_id, response) = (caller.request_id, Box::new(response));
        (Message::TxnResponse { request_id, response }, broker_event.into_iter().collect())
    }
}

/// The transaction coordinator's requests in flight.
#[derive(Debug, Default)]
pub(crate) struct TxnRequests {
    /// The markers by request id, each for one partition.
    markers: BTreeMap<u64, Markers>,
    needs_producer_id: bool,
    is_retry_scheduled: bool,
}

impl Broker {
    /// Executes the transaction coordinator's effects by sending the corresponding requests.
    pub(super) fn execute_txn_effects(&mut self, effects: Vec<Effect>, out: &mut StepOutput) {
        for effect in effects {
            match effect {
                Effect::WantProducerId => {
                    let Some(process) = &mut self.process else { return };
                    process.txn_requests.needs_producer_id = true;
                    self.request_producer_id(out);
                }
                Effect::Mark(markers) => {
                    for partition in &markers.partitions {
                        let partitions = [partition.clone()].into();
                        let marker = Markers { partitions, ..markers.clone() };
                        self.last_request_id += 1;
                        self.send_marker(self.last_request_id, &marker, out);
                        let Some(process) = &mut self.process else { return };
                        process.txn_requests.markers.insert(self.last_request_id, marker);
                    }
                }
            }
        }
        self.schedule_retry(out);
    }

    fn schedule_retry(&mut self, out: &mut StepOutput) {
        let Some(process) = &mut self.process else { return };
        let TxnRequests { markers, needs_producer_id, is_retry_scheduled } =
            &mut process.txn_requests;
        if (*needs_producer_id || !markers.is_empty())
            && !std::mem::replace(is_retry_scheduled, true)
        {
            out.schedule(
                RETRY_INTERVAL,
                Step::RetryTxnRequests { node_index: self.node_index, generation: self.generation },
            );
        }
    }

    /// Retries the requests that have no response yet.
    pub(super) fn retry_txn_requests(&mut self, out: &mut StepOutput) {
        let Some(process) = &mut self.process else { return };
        process.txn_requests.is_retry_scheduled = false;
        if process.txn_requests.needs_producer_id {
            self.request_producer_id(out);
        }
        let Some(process) = &self.process else { return };
        for (request_id, marker) in &process.txn_requests.markers {
            self.send_marker(*request_id, marker, out);
        }
        self.schedule_retry(out);
    }

    fn request_producer_id(&self, out: &mut StepOutput) {
        let epoch = self.process.as_ref().and_then(|process| process.epoch);
        if let Some(epoch) = epoch {
            let request = ControllerRequest::AllocateProducerIds { broker: self.node, epoch };
            let purpose = CallPurpose::ProducerId;
            out.call_controller(ControllerCall {
                from: self.node_index,
                generation: self.generation,
                purpose,
                request,
            });
        }
    }

    /// Passes the first producer id of a newly allocated block to the coordinator; the rest of the block is unused.
    pub(super) fn handle_producer_id_block(
        &mut self,
        first: ProducerId,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        // Ignore a response that the network has duplicated: its producer id is already in use.
        if process.producer_id.is_some_and(|last| first <= last) {
            return;
        }
        process.producer_id = Some(first);
        if std::mem::take(&mut process.txn_requests.needs_producer_id)
            && let Some(transactions) = &mut process.transactions
        {
            transactions.driver.deliver_event(|shard| shard.provide_producer_id(now, first));
        }
        self.process_outputs(now, out);
    }

    fn send_marker(&self, request_id: u64, marker: &Markers, out: &mut StepOutput) {
        let Some(process) = &self.process else { return };
        let Some(epoch) = process.transactions.as_ref().map(|it| it.driver.epoch()) else { return };
        let leader = marker_partition(marker).and_then(|target| {
            let topic = process.image.topic(&target.topic)?;
            topic.partitions.get(&target.partition)?.leader
        });
        if let Some(leader) = leader {
            let (from, marker) = (self.node_index, Box::new(marker.clone()));
            let message = Message::WriteTxnMarker { from, request_id, marker, epoch };
            out.send(self.node_index, super::broker_index(leader), message);
        }
    }

    pub(super) fn handle_marker_response(
        &mut self,
        request_id: u64,
        result: Result<(), ErrorCode>,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        let markers = &mut process.txn_requests.markers;
        let completed = match result {
            // `InvalidProducerEpoch`: a newer epoch has written to the partition, so this transaction's marker is
            // already there.
            Ok(()) | Err(ErrorCode::InvalidProducerEpoch) => markers.remove(&request_id),
            Err(ErrorCode::TransactionCoordinatorFenced) => {
                markers.remove(&request_id);
                None
            }
            Err(_) => None,
        };
        if let (Some(completed), Some(transactions)) = (completed, &mut process.transactions) {
            let Markers { id, producer, partitions, .. } = &completed;
            transactions
                .driver
                .deliver_event(|shard| shard.on_markers_written(now, id, *producer, partitions));
        }
        self.process_outputs(now, out);
    }
}

/// The partition of a marker; every marker is sent for exactly one partition.
pub(super) fn marker_partition(marker: &Markers) -> Option<&TopicPartition> {
    marker.partitions.first()
}
