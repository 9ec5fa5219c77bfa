//! Transaction verification: before a transaction first writes to a partition, the leader checks with the transaction
//! coordinator. For newer clients the coordinator adds the partition to the transaction (KIP-890); for older clients it
//! verifies that they have added it.
//!
//! Each transaction gets its own request, whereas Kafka batches several into one. Ottla's coordinator responds only
//! after the producer's previous transaction has completed, so batching would make producers wait for each other.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ottla_codec::Str;
use ottla_metrics::table;
use ottla_node_context::{BrokerLinks, NodeContext};
use ottla_protocol::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ottla_protocol::add_partitions_to_txn_response::AddPartitionsToTxnResponse;
use ottla_txn::{
    AddPartitionsToTxn, ProducerIdAndEpoch, Request, Response, TransactionVersion, TransactionalId,
};
use ottla_types::{ErrorCode, NodeId, PartitionIndex, ProducerId, TopicName, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{TRANSACTION_TOPIC, partition_for};
use crate::error_code::txn_error_code;
use crate::transaction::TransactionHandle;

/// Partitions that a transaction is about to write to for the first time.
pub struct PartitionVerification {
    /// The transactional id.
    pub id: TransactionalId,
    /// The producer id and epoch.
    pub producer: ProducerIdAndEpoch,
    /// The partitions to verify; never empty.
    pub partitions: BTreeSet<TopicPartition>,
    /// Whether the coordinator adds the partitions or only verifies that the client did.
    pub adds_partitions: bool,
    /// Whether the client supports `TRANSACTION_ABORTABLE`.
    pub supports_abortable: bool,
}

/// The coordinator's error code for each partition.
pub(crate) type PartitionErrors = BTreeMap<TopicPartition, ErrorCode>;

impl PartitionVerification {
    /// Sends the request to the coordinator once; returns error codes that the client understands.
    pub async fn verify(&self, verifier: &TransactionVerifier) -> PartitionErrors {
        let node = verifier.node();
        let registry = &node.metrics;
        let started = node.clock.now();
        let mut outcomes = self.call_coordinator(verifier).await;

        if node.may_be_fenced() {
            // This broker cannot reach the controller, so its metadata may be stale and the real leader may accept the
            // write. NOT_LEADER_OR_FOLLOWER makes clients refresh their metadata; the errors that Kafka returns here
            // would make them keep retrying on this broker.
            let rejected = outcomes.values_mut().filter(|code| **code != ErrorCode::None);
            rejected.for_each(|code| *code = ErrorCode::NotLeaderOrFollower);
        }

        let elapsed = node.clock.now().since(started).as_micros();
        let time = registry.histogram(&table::VERIFICATION_TIME, &[]);
        time.record(u64::try_from(elapsed).unwrap_or(u64::MAX));
        let failed = outcomes.values().filter(|code| **code != ErrorCode::None).count();
        let failures = registry.meter(&table::VERIFICATION_FAILURES, &[]);
        failures.mark(u64::try_from(failed).unwrap_or_default());

        for code in outcomes.values_mut() {
            *code = match *code {
                ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
                ErrorCode::TransactionAbortable if !self.supports_abortable => {
                    ErrorCode::InvalidTxnState
                }
                code => code,
            };
        }
        outcomes
    }

    async fn call_coordinator(&self, verifier: &TransactionVerifier) -> PartitionErrors {
        let node = verifier.node();
        let Some(coordinator) = find_coordinator(node, &self.id) else {
            return self.error_for_all_partitions(ErrorCode::CoordinatorNotAvailable);
        };
        if coordinator == node.id() {
            let local_response = verifier.transactions.submit(self.local_request()).wait().await;
            return match local_response {
                Some(local_response) => partition_errors(&self.partitions, local_response),
                None => self.error_for_all_partitions(ErrorCode::NotCoordinator),
            };
        }
        match verifier.links.send(coordinator, &self.wire_request()).await {
            Ok(response) => self.parse_response(response),
            Err(error) => {
                tracing::debug!(%coordinator, %error, "verification request to the transaction coordinator failed");
                self.error_for_all_partitions(ErrorCode::NetworkException)
            }
        }
    }

    /// Like [`Self::verify`], but retries for a limited time on `CONCURRENT_TRANSACTIONS`.
    pub async fn verify_with_retry(&self, verifier: &TransactionVerifier) -> PartitionErrors {
        let node = verifier.node();
        let config = node.config.load_full();
        let backoff = config.transactions.add_retry_backoff;
        let retry_limit = config.transactions.add_retry_limit;
        let started = node.clock.now();
        loop {
            let outcomes = self.verify(verifier).await;
            let busy = outcomes.values().any(|code| *code == ErrorCode::ConcurrentTransactions);
            if !busy || retry_limit <= node.clock.now().since(started) {
                return outcomes;
            }
            tokio::time::sleep(backoff).await;
        }
    }

    fn error_for_all_partitions(&self, code: ErrorCode) -> PartitionErrors {
        self.partitions.iter().map(|partition| (partition.clone(), code)).collect()
    }

    fn local_request(&self) -> Request {
        let partitions = AddPartitionsToTxn {
            id: self.id.clone(),
            producer: self.producer,
            partitions: self.partitions.clone(),
            version: TransactionVersion::V2,
        };
        match self.adds_partitions {
            true => Request::AddPartitions(partitions),
            false => Request::VerifyPartitions(partitions),
        }
    }

    fn wire_request(&self) -> AddPartitionsToTxnRequest {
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
            verify_only: !self.adds_partitions,
            topics: topics.collect(),
        };
        AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() }
    }

    /// Extracts the coordinator's error codes. A partition without a result gets `UnknownServerError`.
    fn parse_response(&self, response: AddPartitionsToTxnResponse) -> PartitionErrors {
        let code = |code| ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
        match code(response.error_code) {
            ErrorCode::None => {}
            // Do not pass this error on to the client: it is this broker that lacks the permission.
            ErrorCode::ClusterAuthorizationFailed => {
                return self.error_for_all_partitions(ErrorCode::InvalidTxnState);
            }
            error => return self.error_for_all_partitions(error),
        }

        let mut outcomes = self.error_for_all_partitions(ErrorCode::UnknownServerError);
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
pub fn partition_errors(
    partitions: &BTreeSet<TopicPartition>,
    response: Response,
) -> PartitionErrors {
    let all = |code| partitions.iter().map(|partition| (partition.clone(), code)).collect();
    match response {
        Response::AddPartitions(Ok(())) => all(ErrorCode::None),
        Response::VerifyPartitions(Ok(missing)) => {
            let mut outcomes: PartitionErrors = all(ErrorCode::None);
            let missing =
                missing.into_iter().map(|absent| (absent, ErrorCode::TransactionAbortable));
            outcomes.extend(missing);
            outcomes
        }
        Response::AddPartitions(Err(error)) | Response::VerifyPartitions(Err(error)) => {
            all(txn_error_code(error))
        }
        _ => unreachable!("unexpected response to an add or verify partitions request"),
    }
}

fn find_coordinator(node: &NodeContext, id: &TransactionalId) -> Option<NodeId> {
    let image = node.image.load();
    let topic = image.topic(TRANSACTION_TOPIC)?;
    let state = topic.partitions.get(&partition_for(node, id))?;
    state.leader.filter(|leader| image.is_active(*leader))
}

/// Sends verification requests to transaction coordinators, preserving each producer's request order.
pub struct TransactionVerifier {
    transactions: TransactionHandle,
    links: Arc<BrokerLinks>,
    /// Keeps each producer's requests in order while one of them waits for verification.
    pub queues: Arc<ProducerQueues>,
}

impl TransactionVerifier {
    pub(crate) fn new(transactions: TransactionHandle, links: Arc<BrokerLinks>) -> Self {
        Self { transactions, links, queues: Arc::default() }
    }

    fn node(&self) -> &NodeContext {
        &self.transactions.replicas.node
    }
}

/// Keeps each producer's requests in order while verification is in progress.
#[derive(Debug, Default)]
pub struct ProducerQueues(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    last_number: u64,
    /// Each producer's most recent [`ProducerQueueTicket`]: its sequence number, and a receiver that completes when it
    /// is dropped.
    last: HashMap<ProducerId, (u64, oneshot::Receiver<()>)>,
}

/// A request's position in its producer's queue. Dropping it lets the next request proceed.
pub struct ProducerQueueTicket {
    queues: Arc<ProducerQueues>,
    producer: ProducerId,
    number: u64,
    previous: Option<oneshot::Receiver<()>>,
    _done: oneshot::Sender<()>,
}

impl ProducerQueues {
    /// Whether this producer has a running or queued request.
    pub fn is_busy(&self, producer: ProducerId) -> bool {
        self.0.lock().last.contains_key(&producer)
    }

    /// Queues a request after the producer's earlier requests.
    pub fn enqueue(self: &Arc<Self>, producer: ProducerId) -> ProducerQueueTicket {
        let (done, finished) = oneshot::channel();
        let mut queues = self.0.lock();
        queues.last_number += 1;
        let number = queues.last_number;
        let previous =
            queues.last.insert(producer, (number, finished)).map(|(_, previous)| previous);
        drop(queues);
        ProducerQueueTicket { queues: self.clone(), producer, number, previous, _done: done }
    }
}

impl ProducerQueueTicket {
    /// Waits until all earlier requests have finished.
    pub async fn wait(&mut self) {
        if let Some(previous) = self.previous.take() {
            // No value is ever sent: the receiver completes when the previous ticket is dropped.
            let _ = previous.await;
        }
    }
}

impl Drop for ProducerQueueTicket {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        if queues.last.get(&self.producer).is_some_and(|(number, _)| *number == self.number) {
            queues.last.remove(&self.producer);
        }
    }
}
