//! Writes events to `__remote_log_metadata`. A retry may write them twice, which the catalog and Kafka tolerate.

use std::time::Duration;

use ottla_codec::{RecordData, Str};
use ottla_protocol::ProduceRequest;
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_record::{BatchBuilder, Compression};
use ottla_tier::{
    Event, METADATA_TOPIC, MetadataLog, SegmentState, StoreError, TopicIdPartition,
    metadata_partition,
};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, TopicId, Uuid, WallTime};

use super::MetadataTopic;

/// Long enough for a leader election, after which a finished upload would otherwise be repeated.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
const PRODUCE_TIMEOUT_MS: i32 = 10_000;
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// Where a batch was written: the metadata topic's id, the partition, and the offset after the batch.
type Written = (TopicId, PartitionIndex, Offset);

impl MetadataTopic {
    async fn produce(
        &self,
        partition: &TopicIdPartition,
        events: &[Event],
    ) -> Result<Written, String> {
        let topic = self
            .node
            .image
            .load()
            .topic(METADATA_TOPIC)
            .cloned()
            .ok_or("the topic does not exist")?;
        let index = metadata_partition(partition.id(), topic.partitions.len());
        let leader = topic.partitions.get(&index).and_then(|state| state.leader);
        let leader = leader.ok_or_else(|| format!("partition {index} has no leader"))?;

        let mut batch = BatchBuilder::new(Compression::None);
        let (broker, now) = self.author();
        for event in events {
            batch.push_pair(now.timestamp(), None, Some(&event.encode(partition, broker, now)));
        }
        let records = Some(RecordData::Bytes(batch.build().map_err(|error| error.to_string())?));

        let data = TopicProduceData {
            name: Str::from_static(METADATA_TOPIC),
            topic_id: topic.id.0,
            partition_data: [PartitionProduceData { index: index.to_wire(), records }]
                .into_iter()
                .collect(),
        };
        let topic_data = [data].into_iter().collect();
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: PRODUCE_TIMEOUT_MS,
            topic_data,
        };

        let response =
            self.links.send(leader, &request).await.map_err(|error| error.to_string())?;
        let result = response.responses.first().and_then(|topic| topic.partition_responses.first());
        let code = result.and_then(|it| ErrorCode::from_code(it.error_code));
        let base = result.and_then(|it| Offset::from_wire(it.base_offset));
        if code == Some(ErrorCode::None)
            && let Some(base) = base
        {
            return Ok((topic.id, index, base.plus(events.len() as u64)));
        }

        let code = code.unwrap_or(ErrorCode::UnknownServerError);
        Err(format!("broker {leader} responded with {code} for partition {index}"))
    }

    async fn wait_until_applied(&self, (topic, index, end): Written) {
        loop {
            let applied = self.applied.notified();
            let is_applied = {
                let consumed = self.consumed.read();
                consumed.topic == topic
                    && consumed.positions.get(&index).is_some_and(|it| end <= it.next)
            };
            if is_applied {
                return;
            }
            applied.await;
        }
    }
}

impl MetadataLog for MetadataTopic {
    async fn commit(
        &self,
        partition: &TopicIdPartition,
        events: &[Event],
    ) -> Result<(), StoreError> {
        let mut problem = "no response".to_owned();
        let commit = async {
            let written = loop {
                match self.produce(partition, events).await {
                    Ok(written) => break written,
                    Err(error) => problem = error,
                }
                tokio::time::sleep(RETRY_BACKOFF).await;
            };
            problem = "the records were written, but this broker has not read them back".to_owned();
            self.wait_until_applied(written).await;
        };
        let committed = tokio::time::timeout(COMMIT_TIMEOUT, commit).await;
        committed.map_err(|_| StoreError::Failed(format!("timed out: {problem}")))
    }

    fn state(&self, partition: &TopicIdPartition, id: Uuid) -> Option<SegmentState> {
        self.segments(partition.id()).get(id).map(|segment| segment.state)
    }

    fn author(&self) -> (NodeId, WallTime) {
        (self.node.id(), self.node.clock.wall())
    }
}
