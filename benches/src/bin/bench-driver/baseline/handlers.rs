//! Request handlers of the baseline server. Produce and Fetch work; other APIs return just enough for the client.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use ottla_codec::{Message, Reader, RecordData, Writer};
use ottla_protocol::*;
use ottla_record::BatchHeader;
use ottla_types::Uuid;
use parking_lot::MutexGuard;

use super::store::{Store, StoredBatch, Topic};

/// Requests that were read together. The topic stays locked from the first Produce until the batches are written.
pub(super) struct RequestBatch<'a> {
    pub(super) store: &'a Store,
    /// Whether any request changes state, so that followers must receive the requests too.
    pub(super) must_replicate: bool,
    port: u16,
    locked_topic: Option<MutexGuard<'a, Topic>>,
    /// The batches to write, each split into its assigned base offset and the bytes that follow that field.
    batches: Vec<([u8; 8], Bytes)>,
}

const HOST: &str = "127.0.0.1";
const TOPIC_ID: Uuid = Uuid::from_parts(7, 7);
const SUPPORTED_APIS: [(ApiKey, i16); 17] = [
    (ApiKey::ApiVersions, 4),
    (ApiKey::Produce, 12),
    (ApiKey::Fetch, 12),
    (ApiKey::ListOffsets, 7),
    (ApiKey::Metadata, 12),
    (ApiKey::CreateTopics, 7),
    (ApiKey::DeleteTopics, 5),
    (ApiKey::InitProducerId, 4),
    (ApiKey::EndTxn, 5),
    (ApiKey::FindCoordinator, 3),
    (ApiKey::ConsumerGroupHeartbeat, 1),
    (ApiKey::JoinGroup, 5),
    (ApiKey::SyncGroup, 3),
    (ApiKey::Heartbeat, 3),
    (ApiKey::LeaveGroup, 2),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::OffsetCommit, 9),
];

impl<'a> RequestBatch<'a> {
    pub(super) fn new(store: &'a Store, port: u16) -> Self {
        Self { store, must_replicate: false, port, locked_topic: None, batches: Vec::new() }
    }

    fn lock_topic(&mut self) -> &mut MutexGuard<'a, Topic> {
        self.locked_topic.get_or_insert_with(|| self.store.topic.lock())
    }

    pub(super) fn handle(
        &mut self,
        api: ApiKey,
        version: i16,
        from: &mut Reader,
        to: &mut Writer,
    ) -> Result<()> {
        self.must_replicate |= matches!(
            api,
            ApiKey::Produce | ApiKey::EndTxn | ApiKey::CreateTopics | ApiKey::DeleteTopics
        );
        match api {
            ApiKey::Produce => self.produce(Message::decode(from, version)?)?.encode(version, to),
            ApiKey::Fetch => self.fetch(&Message::decode(from, version)?).encode(version, to),
            ApiKey::ListOffsets => {
                self.list_offsets(Message::decode(from, version)?).encode(version, to)
            }
            ApiKey::Metadata => self.metadata(Message::decode(from, version)?).encode(version, to),
            ApiKey::ApiVersions => list_api_versions().encode(version, to),
            ApiKey::CreateTopics => {
                let topic =
                    CreateTopicsRequest::decode(from, version)?.topics.pop().context("no topic")?;
                self.store.replace_topic(topic.num_partitions.unsigned_abs() as usize)?;
                let topics = vec![create_topics_response::CreatableTopicResult {
                    name: topic.name,
                    ..Default::default()
                }];
                CreateTopicsResponse { topics, ..Default::default() }.encode(version, to)
            }
            ApiKey::DeleteTopics => {
                self.store.replace_topic(0)?;
                let name = DeleteTopicsRequest::decode(from, version)?.topic_names.pop();
                let responses = vec![delete_topics_response::DeletableTopicResult {
                    name,
                    ..Default::default()
                }];
                DeleteTopicsResponse { responses, ..Default::default() }.encode(version, to)
            }
            ApiKey::EndTxn => {
                let decision = from.rest();
                self.lock_topic().written += 8 + decision.len() as u64;
                self.batches.push(([0; 8], decision));
                EndTxnResponse::default().encode(version, to)
            }
            ApiKey::ConsumerGroupHeartbeat => {
                let partitions = (0..).take(self.lock_topic().partitions.len()).collect();
                let topic_partitions = vec![consumer_group_heartbeat_response::TopicPartitions {
                    topic_id: TOPIC_ID,
                    partitions,
                }];
                let assignment =
                    Some(consumer_group_heartbeat_response::Assignment { topic_partitions });
                ConsumerGroupHeartbeatResponse {
                    member_epoch: 1,
                    heartbeat_interval_ms: 5000,
                    assignment,
                    ..Default::default()
                }
                .encode(version, to)
            }
            ApiKey::InitProducerId => {
                InitProducerIdResponse { producer_id: 1, ..Default::default() }.encode(version, to)
            }
            ApiKey::FindCoordinator => {
                let (host, port) = (HOST.into(), self.port.into());
                FindCoordinatorResponse { host, port, ..Default::default() }.encode(version, to)
            }
            ApiKey::JoinGroup => join_group(Message::decode(from, version)?)?.encode(version, to),
            ApiKey::SyncGroup => sync_group(Message::decode(from, version)?)?.encode(version, to),
            ApiKey::Heartbeat => HeartbeatResponse::default().encode(version, to),
            ApiKey::LeaveGroup => LeaveGroupResponse::default().encode(version, to),
            ApiKey::OffsetFetch => OffsetFetchResponse::default().encode(version, to),
            ApiKey::OffsetCommit => OffsetCommitResponse::default().encode(version, to),
            _ => bail!("{} is not supported", api.name()),
        }?;
        Ok(())
    }

    /// Writes the pending batches; returns their end position in the file, or 0 if there are none.
    pub(super) fn write(&mut self) -> Result<u64> {
        let Some(topic) = self.locked_topic.take().filter(|_| !self.batches.is_empty()) else {
            return Ok(0);
        };
        let parts: Vec<&[u8]> =
            self.batches.iter().flat_map(|(offset, rest)| [&offset[..], rest]).collect();
        ottla_sys::write_all_at(
            &topic.file,
            &parts,
            topic.written - parts.iter().map(|it| it.len() as u64).sum::<u64>(),
        )?;
        Ok(topic.written)
    }

    fn produce(&mut self, mut request: ProduceRequest) -> Result<ProduceResponse> {
        let data = request.topic_data.pop().context("no topic")?;
        let mut response =
            produce_response::TopicProduceResponse { name: data.name, ..Default::default() };
        for produce_request::PartitionProduceData { index, records } in data.partition_data {
            let batch = records.as_ref().and_then(RecordData::as_bytes).context("no batch")?;
            let topic = &mut **self.lock_topic();
            let stored =
                topic.partitions.get_mut(usize::try_from(index)?).context("no such partition")?;
            let base_offset = stored.last().map_or(0, |last| last.next_offset);
            let next_offset = base_offset + i64::from(BatchHeader::parse(batch)?.record_count);
            stored.push(StoredBatch { next_offset, position: topic.written, len: batch.len() });
            topic.written += batch.len() as u64;
            self.batches.push((base_offset.to_be_bytes(), batch.slice(8..)));
            response.partition_responses.push(produce_response::PartitionProduceResponse {
                index,
                base_offset,
                ..Default::default()
            });
        }
        Ok(ProduceResponse { responses: [response].into(), ..Default::default() })
    }

    fn fetch(&mut self, request: &FetchRequest) -> FetchResponse {
        let (appended, topic) = (&self.store.appended, self.lock_topic());
        let is_idle = |topic: &mut Topic| {
            request
                .topics
                .iter()
                .flat_map(|it| &it.partitions)
                .all(|it| topic.end_offset(it.partition) <= it.fetch_offset)
        };
        appended.wait_while_until(
            topic,
            is_idle,
            Instant::now() + Duration::from_millis(request.max_wait_ms.unsigned_abs().into()),
        );
        let partition = |it: &fetch_request::FetchPartition| fetch_response::PartitionData {
            partition_index: it.partition,
            high_watermark: topic.end_offset(it.partition),
            records: Some(RecordData::Parts(
                topic
                    .read(
                        it.partition,
                        it.fetch_offset,
                        it.partition_max_bytes.unsigned_abs() as usize,
                    )
                    .into(),
            )),
            ..Default::default()
        };
        let responses = request.topics.iter().map(|it| fetch_response::FetchableTopicResponse {
            topic: it.topic.clone(),
            partitions: it.partitions.iter().map(partition).collect(),
            ..Default::default()
        });
        FetchResponse { responses: responses.collect(), ..Default::default() }
    }

    fn list_offsets(&mut self, request: ListOffsetsRequest) -> ListOffsetsResponse {
        let topic = self.lock_topic();
        let partition = |it: &list_offsets_request::ListOffsetsPartition| {
            list_offsets_response::ListOffsetsPartitionResponse {
                partition_index: it.partition_index,
                offset: if it.timestamp == -1 { topic.end_offset(it.partition_index) } else { 0 },
                ..Default::default()
            }
        };
        let topics = request.topics.into_iter();
        let topics = topics.map(|it| list_offsets_response::ListOffsetsTopicResponse {
            partitions: it.partitions.iter().map(partition).collect(),
            name: it.name,
        });
        ListOffsetsResponse { topics: topics.collect(), ..Default::default() }
    }

    fn metadata(&mut self, request: MetadataRequest) -> MetadataResponse {
        let broker = metadata_response::MetadataResponseBroker {
            host: HOST.into(),
            port: self.port.into(),
            ..Default::default()
        };
        let count = self.lock_topic().partitions.len();
        let topics = request.topics.into_iter().flatten().map(|it| {
            metadata_response::MetadataResponseTopic {
                name: it.name,
                topic_id: TOPIC_ID,
                error_code: if count == 0 {
                    ottla_types::ErrorCode::UnknownTopicOrPartition.code()
                } else {
                    0
                },
                partitions: (0..)
                    .take(count)
                    .map(|partition_index| metadata_response::MetadataResponsePartition {
                        partition_index,
                        ..Default::default()
                    })
                    .collect(),
                ..Default::default()
            }
        });
        MetadataResponse {
            brokers: vec![broker],
            controller_id: 0,
            topics: topics.collect(),
            ..Default::default()
        }
    }
}

/// Makes the member the leader of a group of one.
fn join_group(request: JoinGroupRequest) -> Result<JoinGroupResponse> {
    const MEMBER_ID: &str = "member";
    let protocol = request.protocols.into_iter().next().context("no protocol")?;
    let member = join_group_response::JoinGroupResponseMember {
        member_id: MEMBER_ID.into(),
        metadata: protocol.metadata,
        ..Default::default()
    };
    Ok(JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some(protocol.name),
        leader: MEMBER_ID.into(),
        member_id: MEMBER_ID.into(),
        members: vec![member],
        ..Default::default()
    })
}

fn sync_group(mut request: SyncGroupRequest) -> Result<SyncGroupResponse> {
    let assignment = request.assignments.pop().context("no assignment")?.assignment;
    Ok(SyncGroupResponse { assignment, ..Default::default() })
}

fn list_api_versions() -> ApiVersionsResponse {
    let api_keys = SUPPORTED_APIS.map(|(api, max_version)| api_versions_response::ApiVersion {
        api_key: api.key(),
        min_version: 0,
        max_version,
    });
    let transactions = api_versions_response::FinalizedFeatureKey {
        name: "transaction.version".into(),
        max_version_level: 2,
        min_version_level: 2,
    };
    ApiVersionsResponse {
        api_keys: api_keys.into(),
        finalized_features: vec![transactions],
        finalized_features_epoch: 0,
        ..Default::default()
    }
}
