//! Fetch from follower (KIP-392) with two brokers in two racks. The leader redirects a consumer to the follower in the
//! consumer's rack, and DeleteRecords also advances that follower's log start offset. Also runs against Apache Kafka.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::RawClient;
use ottla_conformance::produce_requests::build_produce_request_with_batch;
use ottla_protocol::{
    ApiKey, CreateTopicsRequest, CreateTopicsResponse, DeleteRecordsRequest, DeleteRecordsResponse,
    FetchRequest, FetchResponse, ProduceResponse, create_topics_request, delete_records_request,
    fetch_request, fetch_response,
};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{Node, NodeKind, NodeOptions, wait_for};
use ottla_types::Timestamp;

const TIMEOUT: Duration = Duration::from_secs(60);
const TOPIC: &str = "near";

fn create_topic(client: &mut RawClient) -> Result<bool> {
    let assignment = create_topics_request::CreatableReplicaAssignment {
        partition_index: 0,
        broker_ids: vec![1, 2],
    };
    let topic = create_topics_request::CreatableTopic {
        name: TOPIC.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![assignment],
        ..Default::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
    let response: CreateTopicsResponse = client.call(ApiKey::CreateTopics, 7, &request)?;
    Ok(response.topics.first().context("the response has no topic")?.error_code == 0)
}

fn produce(client: &mut RawClient) -> Result<()> {
    let mut batch = BatchBuilder::new(Compression::None);
    for value in [b"one", b"two", b"six"] {
        batch.push_pair(Timestamp(1), None, Some(value));
    }
    let request = build_produce_request_with_batch((TOPIC, 0), -1, batch.build()?);

    let response: ProduceResponse = client.call(ApiKey::Produce, 9, &request)?;
    let code = response.responses[0].partition_responses[0].error_code;
    ensure!(code == 0, "produce returned error {code}");
    Ok(())
}

/// Fetches as a consumer in rack `b`.
fn fetch(client: &mut RawClient, offset: i64) -> Result<fetch_response::PartitionData> {
    let partition = fetch_request::FetchPartition {
        fetch_offset: offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = fetch_request::FetchTopic {
        topic: TOPIC.into(),
        partitions: [partition].into_iter().collect(),
        ..Default::default()
    };
    let request = FetchRequest {
        max_wait_ms: 100,
        min_bytes: 1,
        topics: [topic].into_iter().collect(),
        rack_id: "b".into(),
        ..Default::default()
    };
    let response: FetchResponse = client.call(ApiKey::Fetch, 11, &request)?;
    let partition = response.responses.first().and_then(|topic| topic.partitions.first());
    partition.cloned().context("the response has no partition")
}

fn delete_first_record(client: &mut RawClient) -> Result<i64> {
    let partition =
        delete_records_request::DeleteRecordsPartition { partition_index: 0, offset: 1 };
    let topic = delete_records_request::DeleteRecordsTopic {
        name: TOPIC.into(),
        partitions: vec![partition],
    };
    let request = DeleteRecordsRequest { topics: vec![topic], timeout_ms: 30_000 };
    let response: DeleteRecordsResponse = client.call(ApiKey::DeleteRecords, 2, &request)?;
    let partition = &response.topics[0].partitions[0];
    ensure!(partition.error_code == 0, "{partition:?}");
    Ok(partition.low_watermark)
}

#[test]
fn consumer_fetches_from_the_replica_in_its_rack() -> Result<()> {
    if NodeKind::under_test() == NodeKind::Kafka {
        ottla_conformance::ensure_java!();
    }
    let selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
    let options = |rack: &str| {
        NodeOptions::default()
            .with_property("broker.rack", rack)
            .with_property("replica.selector.class", selector)
    };
    let mut first = Node::start(NodeKind::under_test(), options("a"))?;
    let second = options("b").with_property("node.id", "2");
    let mut second = Node::start_broker(NodeKind::under_test(), &first, second)?;
    let mut leader = RawClient::connect(first.bootstrap())?;
    let mut follower = RawClient::connect(second.bootstrap())?;
    wait_for("both brokers", TIMEOUT, || {
        create_topic(&mut leader).ok().filter(|created| *created)
    })?;
    produce(&mut leader)?;

    let redirect = wait_for("a preferred read replica", TIMEOUT, || {
        fetch(&mut leader, 0).ok().filter(|response| response.preferred_read_replica >= 0)
    })?;
    ensure!(redirect.preferred_read_replica == 2, "{redirect:?}");
    ensure!(
        redirect.records.is_none_or(|records| records.is_empty()),
        "a redirect should contain no records"
    );
    // The follower learns the new high watermark with its next fetch.
    wait_for("the records on the follower", TIMEOUT, || {
        let response = fetch(&mut follower, 0).ok()?;
        (response.high_watermark == 3 && !response.records?.is_empty()).then_some(())
    })?;

    crate::rust_client::check_fetch_from_follower(first.bootstrap(), TOPIC, "b", 3)?;

    ensure!(delete_first_record(&mut leader)? == 1);
    let response = fetch(&mut follower, 1)?;
    ensure!((response.error_code, response.log_start_offset) == (0, 1), "{response:?}");
    second.stop()?;
    first.stop()?;
    Ok(())
}
