//! Tests of consumers without a group: leaderless partitions, and topics that gain partitions.

use std::time::Duration;

use bytes::Bytes;
use ottla_client::{Client, Consumer, ConsumerOptions, OffsetSpec};
use ottla_codec::{RecordData, Str};
use ottla_protocol::*;
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{Offset, PartitionIndex, Timestamp, Uuid};

use super::{decode, default_response, encode, mock_broker_with_port, with_timeout};

/// A Fetch response in which each partition has one record, whose value is the partition index.
fn respond_to_fetch(version: i16, body: Bytes) -> Option<Bytes> {
    let request: FetchRequest = decode(version, body);
    let partition = |requested: &fetch_request::FetchPartition| {
        let mut data = BatchBuilder::new(Compression::None);
        data.push_pair(Timestamp(1), None, Some(requested.partition.to_string().as_bytes()));
        let records =
            (requested.fetch_offset == 0).then(|| RecordData::Bytes(data.build().unwrap()));
        fetch_response::PartitionData {
            partition_index: requested.partition,
            high_watermark: 1,
            records,
            ..Default::default()
        }
    };
    let topic = fetch_response::FetchableTopicResponse {
        topic: Str::from_static("t"),
        partitions: request.topics[0].partitions.iter().map(partition).collect(),
        ..Default::default()
    };
    encode(&FetchResponse { responses: [topic].into(), ..Default::default() }, version)
}

#[tokio::test]
async fn leaderless_partition_blocks_no_other_and_new_partitions_are_consumed() {
    let mut metadata_requests = 0;
    let mock = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Fetch => respond_to_fetch(version, body),
            ApiKey::Metadata => {
                metadata_requests += 1;
                // At first partition 0 has no leader; partition 2 is added later.
                let partition = |partition_index| metadata_response::MetadataResponsePartition {
                    partition_index,
                    leader_id: if partition_index == 0 && metadata_requests < 4 { -1 } else { 1 },
                    ..Default::default()
                };
                let topic = metadata_response::MetadataResponseTopic {
                    name: Some(Str::from_static("t")),
                    partitions: (0..if metadata_requests < 6 { 2 } else { 3 })
                        .map(partition)
                        .collect(),
                    ..Default::default()
                };
                let broker = metadata_response::MetadataResponseBroker {
                    node_id: 1,
                    host: Str::from_static("127.0.0.1"),
                    port: i32::from(port),
                    ..Default::default()
                };
                let (brokers, topics) = (vec![broker], vec![topic]);
                encode(&MetadataResponse { brokers, topics, ..Default::default() }, version)
            }
            _ => default_response(port, 1, api, version, body),
        }
    });
    let mut options = mock.options();
    options.metadata_max_age = Duration::from_millis(100);
    let client = Client::new(options);
    let mut options = ConsumerOptions::default();
    options.reset = Some(OffsetSpec::Latest);
    let mut consumer = Consumer::new(client.clone(), options);
    consumer.auto_assign_new_partitions(&client.topic("t", false).await.unwrap());
    for index in 0..2 {
        consumer.assign("t", PartitionIndex(index), Offset(0));
    }
    let mut seen = Vec::new();
    let mut blocked = None;
    with_timeout(async {
        while seen.len() < 3 {
            let records = consumer.poll(Duration::from_millis(20)).await.unwrap();
            seen.extend(records.iter().map(|record| record.partition.0));
            blocked = blocked.take().or_else(|| consumer.fetch_stall());
        }
    })
    .await;
    assert_eq!(seen, [1, 0, 2]);
    assert!(blocked.unwrap().to_string().contains("LEADER_NOT_AVAILABLE"));
    assert_eq!(consumer.fetch_stall(), None);
}

/// Applies `change` to the first topic of an encoded Metadata response.
fn modify_metadata(
    body: Option<Bytes>,
    version: i16,
    change: impl FnOnce(&mut metadata_response::MetadataResponseTopic),
) -> Option<Bytes> {
    let mut response: MetadataResponse = decode(version, body?);
    change(&mut response.topics[0]);
    encode(&response, version)
}

#[tokio::test]
async fn recreated_topic_is_consumed_from_the_earliest_offset() {
    let mut metadata_requests = 0;
    let mock = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Fetch => respond_to_fetch(version, body),
            ApiKey::Metadata => {
                metadata_requests += 1;
                let id = Uuid([if metadata_requests < 4 { 1 } else { 2 }; 16]);
                modify_metadata(default_response(port, 1, api, version, body), version, |topic| {
                    topic.topic_id = id
                })
            }
            _ => default_response(port, 1, api, version, body),
        }
    });
    let mut options = mock.options();
    options.metadata_max_age = Duration::from_millis(100);
    let mut consumer = Consumer::new(Client::new(options), ConsumerOptions::default());
    consumer.assign("t", PartitionIndex(0), Offset(0));
    let mut seen = 0;
    with_timeout(async {
        while seen < 2 {
            seen += consumer.poll(Duration::from_millis(20)).await.unwrap().len();
        }
    })
    .await;
}

#[tokio::test]
async fn failing_offset_lookup_blocks_no_other_partition() {
    let mock = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Fetch => respond_to_fetch(version, body),
            ApiKey::Metadata => {
                modify_metadata(default_response(port, 2, api, version, body), version, |topic| {
                    topic.partitions[0].leader_id = -1;
                })
            }
            _ => default_response(port, 2, api, version, body),
        }
    });
    let mut consumer = Consumer::new(mock.client(), ConsumerOptions::default());
    for index in 0..2 {
        consumer.assign_from("t", PartitionIndex(index), OffsetSpec::Earliest);
    }
    let mut seen = Vec::new();
    with_timeout(async {
        while seen.is_empty() || consumer.fetch_stall().is_none() {
            seen.extend(consumer.poll(Duration::from_millis(20)).await.unwrap());
        }
    })
    .await;
    assert_eq!(seen[0].partition, PartitionIndex(1));
    assert_eq!(consumer.positions().collect::<Vec<_>>(), [("t", PartitionIndex(1), Offset(1))]);
}
