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

use super::{LIMIT, encode, fetched, in_time, read, usual, world_at};

const SHORT: Duration = Duration::from_millis(20);

fn member(client: Client, options: GroupOptions) -> GroupConsumer {
    let mut reading = ConsumerOptions::default();
    reading.reset = Some(OffsetSpec::Earliest);
    GroupConsumer::new(client, "g", vec!["t".to_owned()], reading, options)
}

#[tokio::test]
async fn without_a_coordinator_polls_end_in_time_and_then_say_why() {
    let world = world_at(|port| {
        move |api, version, body| match api {
            ApiKey::FindCoordinator => {
                let error_code = ErrorCode::CoordinatorNotAvailable.code();
                encode(&FindCoordinatorResponse { error_code, ..Default::default() }, version)
            }
            _ => usual(port, 1, api, version, body),
        }
    });
    let mut options = world.options();
    options.api_timeout = Duration::from_millis(400);
    let client = Client::new(options);
    let mut waits = client.waits();
    let mut member = member(client, GroupOptions::default());
    assert_eq!(member.poll(SHORT).await.unwrap(), []);
    let told = in_time(waits.next(Duration::from_millis(100))).await.unwrap().to_string();
    assert!(told.contains("finding the coordinator of group g"), "{told}");
    assert!(told.contains("COORDINATOR_NOT_AVAILABLE"), "{told}");
    let error = in_time(async {
        loop {
            if let Err(error) = member.poll(SHORT).await {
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

/// The coordinator goes down between two responses, so the client looks for a new one.
#[tokio::test]
async fn a_coordinator_that_is_no_broker_any_more_is_looked_for_again() {
    let mut asked = 0;
    let world = world_at(|port| {
        move |api, version, body| match api {
            ApiKey::FindCoordinator if asked == 0 => {
                asked += 1;
                encode(&FindCoordinatorResponse { node_id: 9, ..Default::default() }, version)
            }
            _ => usual(port, 1, api, version, body),
        }
    });
    in_time(world.client().coordinator("g")).await.unwrap();
    assert_eq!(world.count(ApiKey::FindCoordinator), 2);
}

/// One record in partition 0 of `t`, at offset 0.
fn record() -> Bytes {
    let mut data = BatchBuilder::new(Compression::None);
    data.push_pair(Timestamp(1), None, Some(b"a"));
    data.build().unwrap()
}

#[tokio::test]
async fn the_last_commit_is_repeated_until_it_arrives() {
    let mut tries = 0;
    let world = world_at(|port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Fetch => {
                let request: FetchRequest = read(version, body);
                let first = request.topics[0].partitions[0].fetch_offset == 0;
                fetched(version, 0, 1, first.then(|| RecordData::Bytes(record())))
            }
            ApiKey::OffsetCommit => {
                tries += 1;
                let error_code = match tries {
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
            _ => usual(port, 1, api, version, body),
        }
    });
    let mut member = member(world.client(), GroupOptions::default());
    in_time(async { while member.poll(LIMIT).await.unwrap().is_empty() {} }).await;
    in_time(member.leave()).await.unwrap();
    assert_eq!(world.count(ApiKey::OffsetCommit), 4);
    assert_eq!(world.count(ApiKey::LeaveGroup), 1);
}

#[tokio::test]
async fn new_partitions_are_noticed_by_the_leader_of_a_group_and_by_producers() {
    let mut asked = 0;
    let world = world_at(|port| {
        move |api, version, body: Bytes| {
            asked += i32::from(api == ApiKey::Metadata);
            match api {
                ApiKey::Fetch => fetched(version, 0, 0, None),
                ApiKey::Produce => {
                    let request: ProduceRequest = read(version, body);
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
                _ => usual(port, if asked < 6 { 1 } else { 3 }, api, version, body),
            }
        }
    });
    let mut options = world.options();
    options.metadata_max_age = Duration::from_millis(30);
    let client = Client::new(options);
    let mut member = member(client.clone(), GroupOptions::default());
    in_time(async {
        while member.positions().count() < 3 {
            member.poll(SHORT).await.unwrap();
        }
    })
    .await;
    assert_eq!(world.count(ApiKey::JoinGroup), 2);

    let mut producer = Producer::new(client, ProducerOptions::default());
    let partition = Some(PartitionIndex(2));
    let record = OutgoingRecord { value: Some(record()), partition, ..Default::default() };
    let sent = producer.send("t", record).await.unwrap();
    assert_eq!(in_time(sent).await.unwrap().unwrap().partition, PartitionIndex(2));
}
