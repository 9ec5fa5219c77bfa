//! Produce requests for tests and for the load generator in `benches`.

use anyhow::Result;
use bytes::Bytes;
use ottla_codec::RecordData;
use ottla_protocol::{ProduceRequest, produce_request};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::Timestamp;

/// A Produce version that identifies topics by name. Every broker since Kafka 2.7 supports it.
pub const PRODUCE_VERSION: i16 = 9;

/// Builds a request with one batch of identical records. `acks` is 0, 1, or -1 for all.
pub fn build_produce_request(
    topic_partition: (&str, i32),
    acks: i16,
    value: &[u8],
    records: usize,
) -> Result<ProduceRequest> {
    Ok(build_produce_request_with_batch(topic_partition, acks, batch(value, records)?))
}

/// Builds a request that contains `batch`.
pub fn build_produce_request_with_batch(
    (topic, partition): (&str, i32),
    acks: i16,
    batch: Bytes,
) -> ProduceRequest {
    let data = produce_request::PartitionProduceData {
        index: partition,
        records: Some(RecordData::Bytes(batch)),
    };
    let topic = produce_request::TopicProduceData {
        name: topic.into(),
        partition_data: [data].into(),
        ..Default::default()
    };
    ProduceRequest { acks, timeout_ms: 30_000, topic_data: [topic].into(), ..Default::default() }
}

/// Builds an uncompressed batch of identical records without keys.
pub fn batch(value: &[u8], records: usize) -> Result<Bytes> {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..records {
        builder.push_pair(Timestamp(1), None, Some(value));
    }
    Ok(builder.build()?)
}
