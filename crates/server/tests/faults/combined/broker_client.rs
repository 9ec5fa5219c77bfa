//! Sends single requests to one broker, without retries.
//!
//! Produce and Fetch use topic ids, so the checker can tell a recreated topic from its predecessor. The client trusts
//! the broker's own metadata, so it keeps sending to a deposed leader that still believes it leads.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ottla_client::{Connection, ConnectionOptions, Request};
use ottla_codec::RecordData;
use ottla_protocol::list_offsets_response::ListOffsetsPartitionResponse;
use ottla_protocol::{
    FetchRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse, ProduceRequest,
    fetch_request, fetch_response, list_offsets_request, produce_request,
};
use ottla_types::{ErrorCode, HostPort, NodeId, Offset, PartitionIndex, TopicId};

use super::checker::{Isolation, PartitionId};
use super::context::Context;
use super::plan::TOPICS;
use super::workload::writer::Acks;

const METADATA_MAX_AGE: Duration = Duration::from_millis(1000);

/// The `timeout_ms` in requests. It is below the client's timeout, so that the broker's timeout error is received.
pub(super) const BROKER_TIMEOUT_MS: i32 = 3000;

/// The ListOffsets timestamp that selects the log start offset.
const EARLIEST: i64 = -2;

/// A partition in a Metadata response.
#[derive(Clone, Debug)]
pub(super) struct Assignment {
    pub(super) partition: PartitionId,
    pub(super) leader: Option<NodeId>,
    pub(super) replicas: Vec<NodeId>,
}

#[derive(Debug)]
pub(super) struct BrokerClient {
    pub(super) node: NodeId,
    address: HostPort,
    options: ConnectionOptions,
    connection: Option<Connection>,
    cached_led_partitions: Option<(Instant, Vec<PartitionId>)>,
}

impl BrokerClient {
    pub(super) fn new(context: &Context, node: NodeId) -> Self {
        Self {
            node,
            address: context.brokers[&node].clone(),
            options: context.connection.clone(),
            connection: None,
            cached_led_partitions: None,
        }
    }

    pub(super) async fn send<Q: Request>(&mut self, request: &Q) -> Result<Q::Response> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(self.address.clone(), &self.options).await?,
        };
        let response = connection.send(request).await?;
        self.connection = Some(connection);
        Ok(response)
    }

    pub(super) async fn metadata(&mut self) -> Result<MetadataResponse> {
        self.send(&MetadataRequest { topics: None, ..MetadataRequest::default() }).await
    }

    /// The partitions of the workload's topics.
    pub(super) async fn assignments(&mut self) -> Result<Vec<Assignment>> {
        Ok(assignments(&self.metadata().await?, &TOPICS))
    }

    /// The partitions of the workload's topics that the broker recently claimed to lead.
    pub(super) async fn led_partitions(&mut self) -> Result<Vec<PartitionId>> {
        if let Some((_, led)) =
            self.cached_led_partitions.as_ref().filter(|it| it.0.elapsed() < METADATA_MAX_AGE)
        {
            return Ok(led.clone());
        }
        let all = self.assignments().await?.into_iter();
        let led =
            Vec::from_iter(all.filter(|it| it.leader == Some(self.node)).map(|it| it.partition));
        self.cached_led_partitions = Some((Instant::now(), led.clone()));
        Ok(led)
    }

    /// Sends one batch per partition in one request. Returns each base offset or error, in the same order.
    pub(super) async fn produce(
        &mut self,
        acks: Acks,
        batches: &[(PartitionId, Bytes)],
    ) -> Result<Vec<Result<Offset, ErrorCode>>> {
        let topic = |batches: &[(PartitionId, Bytes)]| produce_request::TopicProduceData {
            name: batches[0].0.topic.into(),
            topic_id: batches[0].0.topic_id.0,
            partition_data: FromIterator::from_iter(batches.iter().map(|(partition, batch)| {
                let records = Some(RecordData::Bytes(batch.clone()));
                produce_request::PartitionProduceData { index: partition.index.to_wire(), records }
            })),
        };
        let topic_data = batches.chunk_by(|a, b| a.0.topic_id == b.0.topic_id).map(topic).collect();
        let request = ProduceRequest {
            transactional_id: None,
            acks: if acks == Acks::All { -1 } else { 1 },
            timeout_ms: BROKER_TIMEOUT_MS,
            topic_data,
        };
        let response = self.send(&request).await?;
        let result = |(partition, _): &(PartitionId, Bytes)| {
            let topics = response.responses.iter().filter(|it| it.topic_id == partition.topic_id.0);
            let mut all = topics.flat_map(|topic| &topic.partition_responses);
            let found = all.find(|it| it.index == partition.index.to_wire());
            let found =
                found.with_context(|| format!("{partition} is missing from the response"))?;
            let offset = Offset::from_wire(found.base_offset).filter(|_| found.error_code == 0);
            Ok(offset.ok_or_else(|| error_code(found.error_code)))
        };
        batches.iter().map(result).collect()
    }

    /// Fetches each partition from an offset. Returns the partitions' responses in the same order.
    pub(super) async fn fetch(
        &mut self,
        positions: &[(PartitionId, Offset)],
        isolation: Isolation,
        partition_max_bytes: i32,
    ) -> Result<Vec<fetch_response::PartitionData>> {
        let topic = |positions: &[(PartitionId, Offset)]| fetch_request::FetchTopic {
            topic: positions[0].0.topic.into(),
            topic_id: positions[0].0.topic_id.0,
            partitions: FromIterator::from_iter(positions.iter().map(|(partition, offset)| {
                fetch_request::FetchPartition {
                    partition: partition.index.to_wire(),
                    fetch_offset: offset.to_wire(),
                    partition_max_bytes,
                    ..Default::default()
                }
            })),
        };
        let request = FetchRequest {
            isolation_level: i8::from(isolation == Isolation::ReadCommitted),
            topics: positions.chunk_by(|a, b| a.0.topic_id == b.0.topic_id).map(topic).collect(),
            // A remote read returns nothing until its download has finished.
            min_bytes: 1,
            max_wait_ms: if positions.len() == 1 { 20 } else { 0 },
            ..FetchRequest::default()
        };
        let response = self.send(&request).await?;
        ensure!(response.error_code == 0, "Fetch: {}", error_code(response.error_code).name());
        let result = |(partition, _): &(PartitionId, Offset)| {
            let topics = response.responses.iter().filter(|it| it.topic_id == partition.topic_id.0);
            let mut all = topics.flat_map(|topic| &topic.partitions);
            let found = all.find(|it| it.partition_index == partition.index.to_wire());
            found.cloned().with_context(|| format!("{partition} is missing from the response"))
        };
        positions.iter().map(result).collect()
    }

    /// The log start offset. ListOffsets uses topic names, so the result may belong to a recreated topic.
    pub(super) async fn log_start(&mut self, partition: PartitionId) -> Result<Offset> {
        let found = self.list_offset(partition, EARLIEST).await?;
        Offset::from_wire(found.offset)
            .with_context(|| format!("{partition} has no log start offset"))
    }

    pub(super) async fn list_offset(
        &mut self,
        partition: PartitionId,
        timestamp: i64,
    ) -> Result<ListOffsetsPartitionResponse> {
        let partitions = vec![list_offsets_request::ListOffsetsPartition {
            partition_index: partition.index.to_wire(),
            timestamp,
            ..Default::default()
        }];
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![list_offsets_request::ListOffsetsTopic {
                name: partition.topic.into(),
                partitions,
            }],
            timeout_ms: BROKER_TIMEOUT_MS,
            ..ListOffsetsRequest::default()
        };
        let response = self.send(&request).await?;
        let found = response.topics.iter().flat_map(|topic| &topic.partitions).next();
        let found = found.context("empty ListOffsets response")?;

        let code = error_code(found.error_code);
        ensure!(code.is_none(), "ListOffsets of {partition}: {}", code.name());
        Ok(found.clone())
    }
}

/// The partitions of these topics, sorted.
pub(super) fn assignments(metadata: &MetadataResponse, topics: &[&'static str]) -> Vec<Assignment> {
    let mut found = Vec::new();
    for topic in &metadata.topics {
        let Some(name) = topics.iter().find(|it| Some(**it) == topic.name.as_deref()) else {
            continue;
        };
        found.extend(topic.partitions.iter().filter_map(|partition| {
            let index = PartitionIndex::from_wire(partition.partition_index)?;
            let replicas = partition.replica_nodes.iter().copied().filter_map(NodeId::from_wire);
            Some(Assignment {
                partition: PartitionId { topic: name, topic_id: TopicId(topic.topic_id), index },
                leader: NodeId::from_wire(partition.leader_id),
                replicas: replicas.collect(),
            })
        }));
    }
    found.sort_by_key(|assignment| assignment.partition);
    found
}

pub(super) fn error_code(raw: i16) -> ErrorCode {
    ErrorCode::from_code(raw).unwrap_or(ErrorCode::UnknownServerError)
}
