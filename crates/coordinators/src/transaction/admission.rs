//! Transaction verification: before a transaction first writes to a partition, the leader checks with the transaction
//! coordinator. For newer clients the coordinator adds the partition to the transaction (KIP-890); for older clients it
//! verifies that they have added it.
//!
//! Each transaction gets its own request, whereas Kafka batches several into one. Ottla's coordinator responds only
//! after the producer's previous transaction has completed, and no producer should wait for another's transaction.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ottla_codec::Str;
use ottla_links::{BrokerLinks, NodeContext};
use ottla_metrics::table as names;
use ottla_protocol::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ottla_protocol::add_partitions_to_txn_response::AddPartitionsToTxnResponse;
use ottla_txn::{Credentials, Partitions, Request, Response, TransactionVersion, TransactionalId};
use ottla_types::{ErrorCode, NodeId, PartitionIndex, ProducerId, TopicName, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{TRANSACTION_TOPIC, partition_of};
use crate::error_code::txn_error;
use crate::transaction::TransactionHandle;

/// Partitions that a transaction is about to write to for the first time.
pub struct Entry {
    /// The transactional id.
    pub id: TransactionalId,
    /// The producer id and epoch.
    pub producer: Credentials,
    /// Never empty.
    pub partitions: BTreeSet<TopicPartition>,
    /// Whether the coordinator adds the partitions or only verifies that the client did.
    pub adds: bool,
    /// Whether the client supports `TRANSACTION_ABORTABLE`.
    pub knows_abortable: bool,
}

/// The coordinator's error code for each partition.
pub(crate) type Outcomes = BTreeMap<TopicPartition, ErrorCode>;

impl Entry {
    /// Sends the request to the coordinator once; returns error codes that the client understands.
    pub async fn ask(&self, verifier: &Verifier) -> Outcomes {
        let node = verifier.node();
        let (registry, begun) = (&node.metrics, node.clock.now());
        let mut outcomes = self.exchange(verifier).await;
        if node.is_out_of_touch() {
            // This broker is isolated, so other brokers may have taken over as leader and coordinator and may accept
            // what is rejected here. This error makes clients refresh their metadata; Kafka's errors would keep them on
            // this broker.
            let refused = outcomes.values_mut().filter(|code| **code != ErrorCode::None);
            refused.for_each(|code| *code = ErrorCode::NotLeaderOrFollower);
        }
        let took = node.clock.now().since(begun).as_micros();
        let time = registry.histogram(&names::VERIFICATION_TIME, &[]);
        time.record(u64::try_from(took).unwrap_or(u64::MAX));
        let failed = outcomes.values().filter(|code| **code != ErrorCode::None).count();
        let failures = registry.meter(&names::VERIFICATION_FAILURES, &[]);
        failures.mark(u64::try_from(failed).unwrap_or_default());
        for code in outcomes.values_mut() {
            *code = match *code {
                ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
                ErrorCode::TransactionAbortable if !self.knows_abortable => {
                    ErrorCode::InvalidTxnState
                }
                code => code,
            };
        }
        outcomes
    }

    async fn exchange(&self, verifier: &Verifier) -> Outcomes {
        let node = verifier.node();
        let Some(coordinator) = coordinator(node, &self.id) else {
            return self.all(ErrorCode::CoordinatorNotAvailable);
        };
        if coordinator == node.id() {
            let answer = verifier.transactions.ask(self.request()).wait().await;
            return match answer {
                Some(answer) => outcomes(&self.partitions, answer),
                None => self.all(ErrorCode::NotCoordinator),
            };
        }
        match verifier.links.send(coordinator, &self.wire()).await {
            Ok(response) => self.read(response),
            Err(error) => {
                tracing::debug!(%coordinator, %error, "verification request to the transaction coordinator failed");
                self.all(ErrorCode::NetworkException)
            }
        }
    }

    /// Retries for a limited time while the producer's previous transaction is still completing.
    pub async fn ask_patiently(&self, verifier: &Verifier) -> Outcomes {
        let node = verifier.node();
        let config = node.config.load_full();
        let (pause, patience) =
            (config.transactions.add_retry_backoff, config.transactions.add_retry_limit);
        let begun = node.clock.now();
        loop {
            let outcomes = self.ask(verifier).await;
            let busy = outcomes.values().any(|code| *code == ErrorCode::ConcurrentTransactions);
            if !busy || patience <= node.clock.now().since(begun) {
                return outcomes;
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn all(&self, code: ErrorCode) -> Outcomes {
        self.partitions.iter().map(|partition| (partition.clone(), code)).collect()
    }

    fn request(&self) -> Request {
        let partitions = Partitions {
            id: self.id.clone(),
            producer: self.producer,
            partitions: self.partitions.clone(),
            version: TransactionVersion::V2,
        };
        match self.adds {
            true => Request::AddPartitions(partitions),
            false => Request::VerifyPartitions(partitions),
        }
    }

    fn wire(&self) -> AddPartitionsToTxnRequest {
        let mut topics: BTreeMap<&TopicName, Vec<i32>> = BTreeMap::new();
        for partition in &self.partitions {
            topics.entry(&partition.topic).or_default().push(partition.partition.to_wire());
        }
        let topics = topics.into_iter().map(|(name, partitions)| AddPartitionsToTxnTopic {
            name: Str::from(name.as_str()),
            partitions,
        });
        let transaction = AddPartitionsToTxnTransaction {
            transactional_id: Str::from(self.id.as_str()),
            producer_id: self.producer.0.to_wire(),
            producer_epoch: self.producer.1.to_wire(),
            verify_only: !self.adds,
            topics: topics.collect(),
        };
        AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() }
    }

    /// Extracts the coordinator's error codes. A partition without a result gets `UnknownServerError`.
    fn read(&self, response: AddPartitionsToTxnResponse) -> Outcomes {
        let code = |code| ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
        match code(response.error_code) {
            ErrorCode::None => {}
            // The coordinator denied this broker, not the client.
            ErrorCode::ClusterAuthorizationFailed => return self.all(ErrorCode::InvalidTxnState),
            error => return self.all(error),
        }
        let mut outcomes = self.all(ErrorCode::UnknownServerError);
        for topic in response.results_by_transaction.iter().flat_map(|result| &result.topic_results)
        {
            for partition in &topic.results_by_partition {
                let name = TopicName::parse(&topic.name).ok();
                let index = PartitionIndex::from_wire(partition.partition_index);
                let Some((name, index)) = name.zip(index) else { continue };
                if let Some(outcome) = outcomes.get_mut(&TopicPartition::new(name, index)) {
                    *outcome = code(partition.partition_error_code);
                }
            }
        }
        outcomes
    }
}

/// Converts a shard's response into an error code for each of `partitions`.
pub fn outcomes(partitions: &BTreeSet<TopicPartition>, answer: Response) -> Outcomes {
    let all = |code| partitions.iter().map(|partition| (partition.clone(), code)).collect();
    match answer {
        Response::AddPartitions(Ok(())) => all(ErrorCode::None),
        Response::VerifyPartitions(Ok(missing)) => {
            let mut outcomes: Outcomes = all(ErrorCode::None);
            let missing = missing.into_iter().map(|gone| (gone, ErrorCode::TransactionAbortable));
            outcomes.extend(missing);
            outcomes
        }
        Response::AddPartitions(Err(error)) | Response::VerifyPartitions(Err(error)) => {
            all(txn_error(error))
        }
        _ => unreachable!("unexpected response to an add or verify partitions request"),
    }
}

fn coordinator(node: &NodeContext, id: &TransactionalId) -> Option<NodeId> {
    let image = node.image.load();
    let topic = image.topic(TRANSACTION_TOPIC)?;
    let state = topic.partitions.get(&partition_of(node, id))?;
    state.leader.filter(|leader| image.is_active(*leader))
}

/// Sends verification requests to transaction coordinators, preserving each producer's request order.
pub struct Verifier {
    transactions: TransactionHandle,
    links: Arc<BrokerLinks>,
    /// Per-producer request ordering.
    pub queues: Arc<ProducerQueues>,
}

impl Verifier {
    pub(crate) fn new(transactions: TransactionHandle, links: Arc<BrokerLinks>) -> Self {
        Self { transactions, links, queues: Arc::default() }
    }

    fn node(&self) -> &NodeContext {
        &self.transactions.replicas.node
    }
}

/// Keeps each producer's requests in order while verification is in progress.
#[derive(Debug, Default)]
pub struct ProducerQueues(Mutex<Queues>);

#[derive(Debug, Default)]
struct Queues {
    entered: u64,
    /// Each producer's most recent turn: its number, and a receiver that completes when the turn ends.
    last: HashMap<ProducerId, (u64, oneshot::Receiver<()>)>,
}

/// A request's position in its producer's queue. Dropping it lets the next request proceed.
pub struct Turn {
    queues: Arc<ProducerQueues>,
    producer: ProducerId,
    number: u64,
    before: Option<oneshot::Receiver<()>>,
    _done: oneshot::Sender<()>,
}

impl ProducerQueues {
    /// Whether this producer has a running or queued request.
    pub fn is_taken(&self, producer: ProducerId) -> bool {
        self.0.lock().last.contains_key(&producer)
    }

    /// Queues a request after the producer's earlier requests.
    pub fn enter(self: &Arc<Self>, producer: ProducerId) -> Turn {
        let (done, after) = oneshot::channel();
        let mut queues = self.0.lock();
        queues.entered += 1;
        let number = queues.entered;
        let before = queues.last.insert(producer, (number, after)).map(|(_, before)| before);
        drop(queues);
        Turn { queues: self.clone(), producer, number, before, _done: done }
    }
}

impl Turn {
    /// Waits until all earlier requests have finished.
    pub async fn comes(&mut self) {
        if let Some(before) = self.before.take() {
            // Nothing is ever sent: the sender is dropped when the earlier turn ends.
            let _ = before.await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        if queues.last.get(&self.producer).is_some_and(|(number, _)| *number == self.number) {
            queues.last.remove(&self.producer);
        }
    }
}
