//! Admin calls for transactions: list, describe, and abort hanging transactions (KIP-664).

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_auth::Operation;
use ottla_codec::Str;
use ottla_protocol::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use ottla_protocol::{
    DescribeProducersRequest, DescribeTransactionsRequest, InitProducerIdRequest,
    ListTransactionsRequest, WriteTxnMarkersRequest, describe_producers_request,
};
use ottla_types::{NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp};

use super::topics::missing_from_response;
use super::{Admin, TopicPartition};
use crate::client::CoordinatorType;
use crate::connect::ConnectionMode;
use crate::error::{BrokerError, ClientError};
use crate::permission::{Requires as _, Resource};
use crate::retry::MissingTopic;

/// An entry in the list of transactional ids.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionListing {
    /// The transactional id.
    pub id: String,
    /// The producer id.
    pub producer: ProducerId,
    /// The transaction state as Kafka names it, such as `Ongoing`.
    pub state: String,
    /// The transaction coordinator.
    pub coordinator: NodeId,
}

/// The result of describing a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The transactional id.
    pub id: String,
    /// The transaction state as Kafka names it, such as `Ongoing`.
    pub state: String,
    /// The producer id.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: ProducerEpoch,
    /// Transaction timeout.
    pub timeout: Duration,
    /// Start time of the transaction; `None` if none has started.
    pub started: Option<Timestamp>,
    /// Partitions of the transaction that have no marker yet.
    pub partitions: Vec<TopicPartition>,
    /// The transaction coordinator.
    pub coordinator: NodeId,
}

/// The state that a partition replica keeps for one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionProducer {
    /// The producer id.
    pub producer: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// Coordinator epoch of the producer's last transaction marker in the partition; -1 if there is none.
    pub coordinator_epoch: i32,
    /// Timestamp of the producer's last write.
    pub last: Timestamp,
    /// First offset of the producer's open transaction.
    pub transaction_start: Option<Offset>,
    /// Sequence number of the producer's last record; -1 if there is none.
    pub last_sequence: i32,
}

impl PartitionProducer {
    /// Creates a producer state with only the fields that [`Admin::abort_in_partition`] needs.
    pub fn new(producer: ProducerId, epoch: ProducerEpoch, coordinator_epoch: i32) -> Self {
        Self {
            producer,
            epoch,
            coordinator_epoch,
            last: Timestamp::NONE,
            transaction_start: None,
            last_sequence: -1,
        }
    }
}

impl Admin {
    /// Lists the transactional ids of all brokers.
    ///
    /// # Errors
    /// Fails if a broker does not respond or rejects the request.
    pub async fn list_transactions(&self) -> Result<Vec<TransactionListing>, ClientError> {
        self.find_transactions(None, None).await
    }

    /// Like [`Self::list_transactions`], but lists only transactions that are older than `age` and whose ids match
    /// `pattern`.
    ///
    /// # Errors
    /// Fails if a broker does not respond or rejects the request.
    pub async fn find_transactions(
        &self,
        age: Option<Duration>,
        pattern: Option<&str>,
    ) -> Result<Vec<TransactionListing>, ClientError> {
        let request = ListTransactionsRequest {
            duration_filter: age
                .map_or(-1, |age| i64::try_from(age.as_millis()).unwrap_or(i64::MAX)),
            transactional_id_pattern: pattern.map(Str::from),
            ..Default::default()
        };

        let brokers = self.client.metadata(Some(&[]), false).await?.brokers;
        let mut listings = BTreeMap::new();
        for broker in brokers {
            let attempt =
                || async { self.client.connect_to_broker(broker.id).await?.send(&request).await };
            let (response, _) = self
                .retry_idempotent("listing transactions", attempt, |response| response.error_code)
                .await?;
            let what = || format!("transactions on broker {}", broker.id);
            BrokerError::check(response.error_code, None, what)?;

            for found in response.transaction_states {
                let Some(producer) = ProducerId::from_wire(found.producer_id) else { continue };
                let id = found.transactional_id.as_str().to_owned();
                let state = found.transaction_state.as_str().to_owned();
                let coordinator = broker.id;
                // If the coordinator changes during the listing, two brokers list the id; the later result wins.
                listings
                    .insert(id.clone(), TransactionListing { id, producer, state, coordinator });
            }
        }

        Ok(listings.into_values().collect())
    }

    /// Describes a transactional id.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request, or the id does not exist.
    pub async fn describe_transaction(
        &self,
        id: &str,
    ) -> Result<TransactionDescription, ClientError> {
        let what = || format!("transactional id {id}");
        let attempt = || async {
            let (coordinator, connection) = self
                .client
                .find_and_connect_to_coordinator(
                    CoordinatorType::Transaction,
                    id,
                    ConnectionMode::Shared,
                )
                .await?;

            let request = DescribeTransactionsRequest { transactional_ids: vec![Str::from(id)] };
            let response = connection.send(&request).await?;
            let found = response.transaction_states.into_iter().next();
            let found = found.ok_or_else(|| missing_from_response(what()))?;
            BrokerError::check(found.error_code, None, what)
                .requires(Operation::Describe, Resource::TransactionalId(id))?;

            let partitions = found.topics.iter().flat_map(|topic| {
                let indexes =
                    topic.partitions.iter().copied().filter_map(PartitionIndex::from_wire);
                indexes.map(|index| TopicPartition::new(topic.topic.as_str(), index))
            });
            let started = found.transaction_start_time_ms;
            Ok(TransactionDescription {
                id: id.to_owned(),
                state: found.transaction_state.as_str().to_owned(),
                producer: ProducerId::from_wire(found.producer_id).unwrap_or_default(),
                epoch: ProducerEpoch::from_wire(found.producer_epoch).unwrap_or_default(),
                timeout: Duration::from_millis(
                    u64::try_from(found.transaction_timeout_ms).unwrap_or_default(),
                ),
                started: (started >= 0).then_some(Timestamp(started)),
                partitions: partitions.collect(),
                coordinator,
            })
        };

        self.client.retry(&format!("describing {}", what()), MissingTopic::Retry, attempt).await
    }

    /// Describes the producers with state in a partition.
    ///
    /// # Errors
    /// Fails if the leader does not respond or rejects the request.
    pub async fn partition_producers(
        &self,
        partition: &TopicPartition,
    ) -> Result<Vec<PartitionProducer>, ClientError> {
        self.replica_producers(partition, None).await
    }

    /// Like [`Self::partition_producers`], but queries the replica on `broker`; `None` queries the leader.
    ///
    /// # Errors
    /// Fails if the broker does not respond or rejects the request.
    pub async fn replica_producers(
        &self,
        partition: &TopicPartition,
        broker: Option<NodeId>,
    ) -> Result<Vec<PartitionProducer>, ClientError> {
        let attempt = || async {
            let request = DescribeProducersRequest {
                topics: vec![describe_producers_request::TopicRequest {
                    name: Str::from(partition.topic.as_str()),
                    partition_indexes: vec![partition.partition.to_wire()],
                }],
            };

            let connection = match broker {
                Some(broker) => self.client.connect_to_broker(broker).await?,
                None => {
                    self.client.connect_to_leader(&partition.topic, partition.partition).await?
                }
            };
            let response = connection.send(&request).await?;

            let what = || format!("producers of {partition}");
            let found = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
            let found = found.ok_or_else(|| missing_from_response(what()))?;
            if found.error_code != 0 {
                self.client.forget_topic(&partition.topic);
            }
            BrokerError::check(found.error_code, found.error_message.as_deref(), what)
                .requires(Operation::Read, Resource::Topic(&partition.topic))?;

            let producers = found.active_producers.into_iter().filter_map(|it| {
                Some(PartitionProducer {
                    producer: ProducerId::from_wire(it.producer_id)?,
                    epoch: ProducerEpoch::from_wire(i16::try_from(it.producer_epoch).ok()?)?,
                    coordinator_epoch: it.coordinator_epoch,
                    last_sequence: it.last_sequence,
                    last: Timestamp(it.last_timestamp),
                    transaction_start: Offset::from_wire(it.current_txn_start_offset),
                })
            });
            Ok(producers.collect())
        };

        self.client
            .retry(
                &format!("describing the producers of {partition}"),
                MissingTopic::Retry,
                attempt,
            )
            .await
    }

    /// Aborts a producer's transaction in one partition, bypassing the coordinator. Use it only for hanging
    /// transactions.
    ///
    /// # Errors
    /// Fails if the leader does not respond or rejects the request.
    pub async fn abort_in_partition(
        &self,
        partition: &TopicPartition,
        producer: &PartitionProducer,
    ) -> Result<(), ClientError> {
        let marker = WritableTxnMarker {
            producer_id: producer.producer.to_wire(),
            producer_epoch: producer.epoch.to_wire(),
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: Str::from(partition.topic.as_str()),
                partition_indexes: vec![partition.partition.to_wire()],
            }],
            coordinator_epoch: producer.coordinator_epoch.max(0),
            ..WritableTxnMarker::default()
        };

        let connection =
            self.client.connect_to_leader(&partition.topic, partition.partition).await?;
        let response = connection.send(&WriteTxnMarkersRequest { markers: vec![marker] }).await?;

        let what = || format!("the transaction in {partition}");
        let results = response.markers.iter().flat_map(|marker| &marker.topics);
        let result = results.flat_map(|topic| &topic.partitions).next();
        let result = result.ok_or_else(|| missing_from_response(what()))?;
        Ok(BrokerError::check(result.error_code, None, what)
            .requires(Operation::Alter, Resource::Cluster)?)
    }

    /// Fences the producer of a transactional id, and aborts its open transaction.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond or rejects the request.
    pub async fn fence_producer(&self, id: &str) -> Result<(), ClientError> {
        let attempt = || async {
            let (_, connection) = self
                .client
                .find_and_connect_to_coordinator(
                    CoordinatorType::Transaction,
                    id,
                    ConnectionMode::Shared,
                )
                .await?;

            let request = InitProducerIdRequest {
                transactional_id: Some(Str::from(id)),
                // No transaction is started with the new epoch, so the timeout has no effect.
                transaction_timeout_ms: 1,
                ..InitProducerIdRequest::default()
            };
            let response = connection.send(&request).await?;
            Ok(BrokerError::check(response.error_code, None, || format!("transactional id {id}"))
                .requires(Operation::Write, Resource::TransactionalId(id))?)
        };

        self.client
            .retry(&format!("fencing the producer of {id}"), MissingTopic::Retry, attempt)
            .await
    }
}
