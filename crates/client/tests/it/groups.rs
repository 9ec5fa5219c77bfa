//! Tests of group members with a missing or changing coordinator, and with topics that gain partitions.

use std::time::Duration;

use bytes::Bytes;
use ottla_client::{
    Client, ConsumerOptions, GroupConsumer, GroupOptions, OffsetSpec, OutgoingRecord, Producer,
    ProducerOptions,
};
use ottla_codec::{RecordData, Str};
use ottla_protocol::*;
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{ErrorCode, PartitionIndex, Timestamp};

use super::{
    TIMEOUT, decode, default_response, encode, fetch_body, mock_broker_with_port, with_timeout,
};

const SHORT_POLL: Duration = Duration::from_millis(20);

fn group_consumer(client: Client, options: GroupOptions) -> GroupConsumer {
    let mut consumer_options = ConsumerOptions::default();
    consumer_options.reset = Some(OffsetSpec::Earliest);
    GroupConsumer::new(client, "g", vec!["t".to_owned()], consumer_options, options)
}

#[tokio::test]
async fn poll_without_a_coordinator_returns_on_time_then_reports_the_error() {
    let broker = mock_broker_with_port(|port| {
        move |api, version, body| match api {
            ApiKey::FindCoordinator => {
                let error_code = ErrorCode::CoordinatorNotAvailable.code();
                encode(&FindCoordinatorResponse { error_code, ..Default::default() }, version)
            }
            _ => default_response(port, 1, api, version, body),
        }
    });

    // Pending operations are sampled, so this one must not time out before it is reported.
    let client = broker.client();
    let mut waits = client.waits();
    let mut member = group_consumer(client, GroupOptions::default());
    assert_eq!(member.poll(SHORT_POLL).await.unwrap(), []);

    let reported = with_timeout(async {
        loop {
            let operation = waits.next(Duration::from_millis(100)).await.unwrap();
            if operation.why.is_some() {
                break operation.to_string();
            }
        }
    });
    let reported = reported.await;
    assert!(reported.contains("finding the coordinator of group g"), "{reported}");
    assert!(reported.contains("COORDINATOR_NOT_AVAILABLE"), "{reported}");

    let mut options = broker.options();
    options.api_timeout = Duration::from_secs(1);
    let mut member = group_consumer(Client::new(options), GroupOptions::default());
    let error = with_timeout(async {
        loop {
            if let Err(error) = member.poll(SHORT_POLL).await {
                break error;
            }
        }
    });
    let error = error.await;
    assert_eq!(error.code(), Some(ErrorCode::CoordinatorNotAvailable), "{error}");
    assert!(error.hint().unwrap().contains("offsets.topic.replication.factor"));
    // The consumer never joined, so there is no coordinator to notify.
    member.leave().await.unwrap();
}

/// The first FindCoordinator response names a broker that is not in the metadata, so the client must ask again.
#[tokio::test]
async fn coordinator_is_rediscovered_if_its_broker_is_gone() {
    let mut requests = 0;
    let broker = mock_broker_with_port(|port| {
        move |api, version, body| match api {
            ApiKey::FindCoordinator if requests == 0 => {
                requests += 1;
                encode(&FindCoordinatorResponse { node_id: 9, ..Default::default() }, version)
            }
            _ => default_response(port, 1, api, version, body),
        }
    });
    with_timeout(broker.client().connect_to_coordinator("g")).await.unwrap();
    assert_eq!(broker.count(ApiKey::FindCoordinator), 2);
}

/// An encoded batch with one record, at offset 0.
fn record() -> Bytes {
    let mut data = BatchBuilder::new(Compression::None);
    data.push_pair(Timestamp(1), None, Some(b"a"));
    data.build().unwrap()
}

#[tokio::test]
async fn final_commit_is_retried_until_it_succeeds() {
    let mut attempts = 0;
    let broker = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Fetch => {
                let request: FetchRequest = decode(version, body);
                let first = request.topics[0].partitions[0].fetch_offset == 0;
                fetch_body(version, 0, 1, first.then(|| RecordData::Bytes(record())))
            }
            ApiKey::OffsetCommit => {
                attempts += 1;
                let error_code = match attempts {
                    1 => return None,
                    2 => ErrorCode::NotCoordinator.code(),
                    3 => ErrorCode::CoordinatorLoadInProgress.code(),
                    _ => 0,
                };
                let partition = offset_commit_response::OffsetCommitResponsePartition {
                    error_code,
                    ..Default::default()
                };
                let topic = offset_commit_response::OffsetCommitResponseTopic {
                    name: Str::from_static("t"),
                    partitions: vec![partition],
                    ..Default::default()
                };
                encode(&OffsetCommitResponse { topics: vec![topic], ..Default::default() }, version)
            }
            _ => default_response(port, 1, api, version, body),
        }
    });
    let mut member = group_consumer(broker.client(), GroupOptions::default());
    with_timeout(async { while member.poll(TIMEOUT).await.unwrap().is_empty() {} }).await;
    with_timeout(member.leave()).await.unwrap();
    assert_eq!(broker.count(ApiKey::OffsetCommit), 4);
    assert_eq!(broker.count(ApiKey::LeaveGroup), 1);
}

#[tokio::test]
async fn group_leader_and_producer_discover_new_partitions() {
    let mut requests = 0;
    let broker = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| {
            requests += i32::from(api == ApiKey::Metadata);
            match api {
                ApiKey::Fetch => fetch_body(version, 0, 0, None),
                ApiKey::Produce => {
                    let request: ProduceRequest = decode(version, body);
                    let index = request.topic_data[0].partition_data[0].index;
                    let partition =
                        produce_response::PartitionProduceResponse { index, ..Default::default() };
                    let topic = produce_response::TopicProduceResponse {
                        name: Str::from_static("t"),
                        partition_responses: [partition].into(),
                        ..Default::default()
                    };
                    let responses = [topic].into();
                    encode(&ProduceResponse { responses, ..Default::default() }, version)
                }
                _ => default_response(port, if requests < 6 { 1 } else { 3 }, api, version, body),
            }
        }
    });
    let mut options = broker.options();
    options.metadata_max_age = Duration::from_millis(30);
    let client = Client::new(options);
    let mut member = group_consumer(client.clone(), GroupOptions::default());
    with_timeout(async {
        while member.positions().count() < 3 {
            member.poll(SHORT_POLL).await.unwrap();
        }
    })
    .await;
    assert_eq!(broker.count(ApiKey::JoinGroup), 2);

    let mut producer = Producer::new(client, ProducerOptions::default());
    let partition = Some(PartitionIndex(2));
    let record = OutgoingRecord { value: Some(record()), partition, ..Default::default() };
    let sent = producer.send("t", record).await.unwrap();
    assert_eq!(with_timeout(sent).await.unwrap().unwrap().partition, PartitionIndex(2));
}
