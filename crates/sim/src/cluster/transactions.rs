//! The transaction coordinator in the simulation: its settings, its responses, and its outgoing requests (markers to
//! partition leaders, and producer id allocation).

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_metadata::controller::Request as ControllerRequest;
use ottla_txn::{Effect, Markers, Request, Response, TxnConfig, TxnShard};
use ottla_types::{ErrorCode, Now, ProducerId, TopicPartition};

use super::broker::Broker;
use super::coordinator::{Caller, Kind};
use super::{About, Ask, Message, Out, Step, Terms};
use crate::event::BrokerEvent;

/// The single-partition topic that stores the coordinator's records.
pub(crate) const TRANSACTIONS: &str = "__transaction_state";

/// The transaction timeout.
pub(super) const TIMEOUT_MS: i32 = 10_000;
/// A request that gets no response within this time is retried.
const RETRY: Duration = Duration::from_millis(400);

impl Kind for TxnShard {
    const TOPIC: &'static str = TRANSACTIONS;

    fn create(_: Terms) -> Self {
        let mut config = TxnConfig::default();
        config.timeout_check_interval = Duration::from_secs(2);
        config.commit_timeout = Duration::from_secs(5);
        // Transactional ids must not expire when wall clocks jump.
        config.id_expiration = Duration::from_secs(100 * 365 * 24 * 3600);
        Self::new(config)
    }

    fn answer(caller: &Caller<Self>, response: Response) -> (Message, Vec<BrokerEvent>) {
        // This producer now owns the id and epoch exclusively: all transactions of older epochs have ended.
        let current = match (&caller.request, &response) {
            (Request::InitProducerId(_), Response::InitProducerId(Ok(current))) => Some(*current),
            (Request::AddPartitions(add), Response::AddPartitions(Ok(()))) => Some(add.producer),
            _ => None,
        };
        let broker_event =
            current.map(|(id, epoch)| BrokerEvent::Fenced { producer: id.0, epoch: epoch.0 });
        let (number, response) = (caller.number, Box::new(response));
        (Message::Coordinated { number, response }, broker_event.into_iter().collect())
    }
}

/// The transaction coordinator's requests in flight.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// The markers by request id, each for one partition.
    markers: BTreeMap<u64, Markers>,
    wants_id: bool,
    armed: bool,
}

impl Broker {
    /// Executes the transaction coordinator's effects by sending the corresponding requests.
    pub(super) fn carry_out(&mut self, effects: Vec<Effect>, out: &mut Out) {
        for effect in effects {
            match effect {
                Effect::WantProducerId => {
                    let Some(process) = &mut self.process else { return };
                    process.outgoing.wants_id = true;
                    self.ask_for_producer_id(out);
                }
                Effect::Mark(markers) => {
                    for partition in &markers.partitions {
                        let partitions = [partition.clone()].into();
                        let marker = Markers { partitions, ..markers.clone() };
                        self.numbers += 1;
                        self.send_marker(self.numbers, &marker, out);
                        let Some(process) = &mut self.process else { return };
                        process.outgoing.markers.insert(self.numbers, marker);
                    }
                }
            }
        }
        self.arm(out);
    }

    fn arm(&mut self, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        let Outgoing { markers, wants_id, armed } = &mut process.outgoing;
        if (*wants_id || !markers.is_empty()) && !std::mem::replace(armed, true) {
            out.step(RETRY, Step::Outgoing { at: self.at, life: self.life });
        }
    }

    /// Retries the requests that have no response yet.
    pub(super) fn repeat_outgoing(&mut self, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        process.outgoing.armed = false;
        if process.outgoing.wants_id {
            self.ask_for_producer_id(out);
        }
        let Some(process) = &self.process else { return };
        for (number, marker) in &process.outgoing.markers {
            self.send_marker(*number, marker, out);
        }
        self.arm(out);
    }

    fn ask_for_producer_id(&self, out: &mut Out) {
        let epoch = self.process.as_ref().and_then(|process| process.epoch);
        if let Some(epoch) = epoch {
            let request = ControllerRequest::AllocateProducerIds { broker: self.node, epoch };
            let about = About::ProducerId;
            out.ask(Ask { from: self.at, life: self.life, about, request });
        }
    }

    /// Passes the first producer id of a newly allocated block to the coordinator; the rest of the block is unused.
    pub(super) fn take_producer_id(&mut self, first: ProducerId, now: Now, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        // The network may duplicate a response, in which case the id is already in use.
        if process.producer_id.is_some_and(|last| first <= last) {
            return;
        }
        process.producer_id = Some(first);
        if std::mem::take(&mut process.outgoing.wants_id)
            && let Some(transactions) = &mut process.transactions
        {
            transactions.driver.tell(|shard| shard.producer_id(now, first));
        }
        self.after(now, out);
    }

    fn send_marker(&self, number: u64, marker: &Markers, out: &mut Out) {
        let Some(process) = &self.process else { return };
        let Some(epoch) = process.transactions.as_ref().map(|it| it.driver.epoch()) else { return };
        let leader = only(marker).and_then(|of| {
            let topic = process.image.topic(&of.topic)?;
            topic.partitions.get(&of.partition)?.leader
        });
        if let Some(leader) = leader {
            let (from, marker) = (self.at, Box::new(marker.clone()));
            let message = Message::Mark { from, number, marker, epoch };
            out.send(self.at, super::place(leader), message);
        }
    }

    /// Handles a partition leader's response to a marker.
    pub(super) fn marked(
        &mut self,
        number: u64,
        result: Result<(), ErrorCode>,
        now: Now,
        out: &mut Out,
    ) {
        let Some(process) = &mut self.process else { return };
        let markers = &mut process.outgoing.markers;
        let done = match result {
            // `InvalidProducerEpoch`: a newer epoch has written to the partition, so this transaction's marker is
            // already there.
            Ok(()) | Err(ErrorCode::InvalidProducerEpoch) => markers.remove(&number),
            Err(ErrorCode::TransactionCoordinatorFenced) => {
                markers.remove(&number);
                None
            }
            Err(_) => None,
        };
        if let (Some(done), Some(transactions)) = (done, &mut process.transactions) {
            let Markers { id, producer, partitions, .. } = &done;
            transactions.driver.tell(|shard| shard.marked(now, id, *producer, partitions));
        }
        self.after(now, out);
    }
}

/// The partition of a marker; every marker is sent for exactly one partition.
pub(super) fn only(marker: &Markers) -> Option<&TopicPartition> {
    marker.partitions.first()
}
