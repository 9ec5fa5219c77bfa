//! Tests of single calls, the producer and the consumer: version negotiation, wrong advertised listeners, retries,
//! producer ids.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ottla_client::{
    Admin, Client, ClientError, ClientOptions, Consumer, ConsumerOptions, HostPort, OffsetSpec,
    OutgoingRecord, Producer, ProducerOptions,
};
use ottla_codec::{Message, Reader, RecordData, Str};
use ottla_net::{BoundListener, ListenerOptions};
use ottla_protocol::*;
use ottla_record::{BatchBuilder, Batches, Compression};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, Timestamp};

use super::{
    api_versions_body, encode, fetch_body, list_offsets_body, metadata_body,
    metadata_body_with_leader, mock_broker,
};

#[tokio::test]
async fn api_versions_falls_back_to_the_version_of_an_older_broker() {
    let broker = mock_broker(|api, version, _| match (api, version) {
        (ApiKey::ApiVersions, 3..) => {
            let supported =
                api_versions_response::ApiVersion { api_key: 18, min_version: 0, max_version: 2 };
            let error_code = ErrorCode::UnsupportedVersion.code();
            let rejection =
                ApiVersionsResponse { error_code, api_keys: vec![supported], ..Default::default() };
            // A broker always encodes UNSUPPORTED_VERSION for ApiVersions in version 0 (KIP-511).
            encode(&rejection, 0)
        }
        (ApiKey::ApiVersions, _) => {
            api_versions_body(version, &[(ApiKey::Metadata, 0, 5), (ApiKey::ApiVersions, 0, 2)])
        }
        _ => metadata_body(version, "127.0.0.1", 1, None),
    });
    broker.client().metadata(None, false).await.unwrap();
    assert_eq!(broker.requests(), ["ApiVersions v4", "ApiVersions v2", "Metadata v5"]);
}

#[tokio::test]
async fn unsupported_api_fails_without_sending_a_request() {
    let broker =
        mock_broker(|_, version, _| api_versions_body(version, &[(ApiKey::Metadata, 0, 1)]));
    let admin = Admin::new(broker.client());
    let error = admin.describe_cluster().await.unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "127.0.0.1:{} does not support DescribeCluster; this client supports versions 0 to 2",
            broker.port
        )
    );
    assert_eq!(broker.requests(), ["ApiVersions v4"]);
}

#[tokio::test]
async fn admin_describes_controllers_and_unregisters_brokers() {
    let broker = mock_broker(|api, version, body| match api {
        ApiKey::ApiVersions => api_versions_body(
            version,
            &[(ApiKey::DescribeCluster, 0, 2), (ApiKey::UnregisterBroker, 0, 0)],
        ),
        ApiKey::DescribeCluster => {
            let request = DescribeClusterRequest::decode(&mut Reader::new(body), version).unwrap();
            let node = describe_cluster_response::DescribeClusterBroker {
                broker_id: 3000,
                host: Str::from_static("c"),
                port: 9093,
                ..Default::default()
            };
            let brokers = if request.endpoint_type == 2 { vec![node] } else { Vec::new() };
            encode(&DescribeClusterResponse { brokers, ..Default::default() }, version)
        }
        _ => {
            let request = UnregisterBrokerRequest::decode(&mut Reader::new(body), version).unwrap();
            let error_code = match request.broker_id {
                7 => 0,
                _ => ErrorCode::BrokerIdNotRegistered.code(),
            };
            encode(&UnregisterBrokerResponse { error_code, ..Default::default() }, version)
        }
    });
    let admin = Admin::new(broker.client());
    assert!(admin.describe_cluster().await.unwrap().brokers.is_empty());
    let controllers = admin.describe_controllers().await.unwrap().brokers;
    assert_eq!(controllers[0].id, NodeId(3000));
    admin.unregister_broker(NodeId(7)).await.unwrap();
    let error = admin.unregister_broker(NodeId(8)).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::BrokerIdNotRegistered));
}

#[tokio::test]
async fn wrong_advertised_address_is_distinguished_from_a_stopped_broker() {
    // A port without a listener.
    let free = BoundListener::bind(ListenerOptions::new("X", "127.0.0.1", 0)).unwrap();
    let dead = free.address().port();
    drop(free);
    let broker = mock_broker(move |api, version, _| match api {
        ApiKey::ApiVersions => api_versions_body(version, &[(ApiKey::Metadata, 0, 13)]),
        _ => metadata_body(version, "127.0.0.1", dead, None),
    });
    let error = broker.client().connect_to_broker(NodeId(1)).await.unwrap_err();
    let ClientError::Advertised { advertised, bootstrap, .. } = &error else {
        panic!("{error}");
    };
    assert_eq!((advertised.port, bootstrap.port), (dead, broker.port));
    assert!(error.hint().unwrap().contains("advertised.listeners"));

    let unreachable = Client::new(ClientOptions::new(vec![HostPort::new("127.0.0.1", dead)]));
    let error = unreachable.metadata(None, false).await.unwrap_err();
    assert!(matches!(error, ClientError::NoBroker { .. }), "{error}");
}

#[tokio::test]
async fn non_kafka_listener_produces_a_hint() {
    let broker = mock_broker(|_, _, _| None);
    let error = broker.client().connect_to_any_broker().await.unwrap_err();
    assert!(error.hint().unwrap().contains("Kafka listener"), "{error}");
}

#[tokio::test]
async fn batch_is_retried_with_the_same_sequence_after_a_lost_response() {
    let mut attempts = 0;
    let sequences = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&sequences);
    let port = Arc::new(Mutex::new(0));
    let script_port = Arc::clone(&port);
    let broker = mock_broker(move |api, version, body| match api {
        ApiKey::ApiVersions => api_versions_body(
            version,
            &[(ApiKey::Metadata, 0, 13), (ApiKey::InitProducerId, 0, 5), (ApiKey::Produce, 3, 13)],
        ),
        ApiKey::Metadata => {
            metadata_body(version, "127.0.0.1", *script_port.lock().unwrap(), Some(("t", 1)))
        }
        ApiKey::InitProducerId => {
            let response = InitProducerIdResponse { producer_id: 7, ..Default::default() };
            encode(&response, version)
        }
        _ => {
            let request = ProduceRequest::decode(&mut Reader::new(body), version).unwrap();
            let Some(RecordData::Bytes(records)) =
                request.topic_data[0].partition_data[0].records.clone()
            else {
                panic!("no records");
            };
            let header = *Batches::new(records).next().unwrap().unwrap().header();
            recorded.lock().unwrap().push((header.base_sequence.unwrap().0, header.record_count));
            attempts += 1;
            let error_code = match attempts {
                1 => return None,
                2 => ErrorCode::NotLeaderOrFollower.code(),
                _ => 0,
            };
            let partition = produce_response::PartitionProduceResponse {
                error_code,
                base_offset: 40 + i64::from(attempts),
                ..Default::default()
            };
            let topic = produce_response::TopicProduceResponse {
                name: Str::from_static("t"),
                partition_responses: [partition].into(),
                ..Default::default()
            };
            encode(&ProduceResponse { responses: [topic].into(), ..Default::default() }, version)
        }
    });
    *port.lock().unwrap() = broker.port;
    let mut producer = Producer::new(broker.client(), ProducerOptions::default());
    let record =
        |value| OutgoingRecord { value: Some(Bytes::from_static(value)), ..Default::default() };
    let first = producer.send("t", record(b"a")).await.unwrap().await.unwrap().unwrap();
    assert_eq!(first.offset, Some(Offset(43)));
    let second = producer.send("t", record(b"b")).await.unwrap().await.unwrap().unwrap();
    assert_eq!((second.partition, second.offset), (PartitionIndex(0), Some(Offset(44))));
    producer.close().await;
    assert_eq!(*sequences.lock().unwrap(), [(0, 1), (0, 1), (0, 1), (1, 1)]);
}

#[tokio::test]
async fn consumer_skips_control_batches_and_records_before_the_fetch_offset() {
    let mut data = BatchBuilder::new(Compression::Lz4).base_offset(Offset(10));
    for value in [b"a", b"b", b"c"] {
        data.push_pair(Timestamp(1), None, Some(value));
    }
    let mut control = BatchBuilder::new(Compression::None).base_offset(Offset(13)).control();
    control.push_pair(Timestamp(2), Some(b"\0\0\0\0"), Some(b""));
    let records = [data.build().unwrap(), control.build().unwrap()].concat();
    // The last batch is incomplete, as it may be in a real response.
    let fetch_bytes = Bytes::from([records.clone(), records[..30].to_vec()].concat());
    let port = Arc::new(Mutex::new(0));
    let script_port = Arc::clone(&port);
    let broker = mock_broker(move |api, version, body| match api {
        ApiKey::ApiVersions => api_versions_body(
            version,
            &[(ApiKey::Metadata, 0, 13), (ApiKey::Fetch, 4, 17), (ApiKey::ListOffsets, 1, 9)],
        ),
        ApiKey::Metadata => {
            metadata_body(version, "127.0.0.1", *script_port.lock().unwrap(), Some(("t", 1)))
        }
        ApiKey::ListOffsets => list_offsets_body(version, 11),
        _ => {
            let request = FetchRequest::decode(&mut Reader::new(body), version).unwrap();
            // The first fetch is out of range, to test the reset.
            let offset = request.topics[0].partitions[0].fetch_offset;
            let out_of_range = ErrorCode::OffsetOutOfRange.code();
            let code = if offset == 5 { out_of_range } else { 0 };
            fetch_body(
                version,
                code,
                14,
                (offset == 11).then(|| RecordData::Bytes(fetch_bytes.clone())),
            )
        }
    });
    *port.lock().unwrap() = broker.port;
    let options = ConsumerOptions::default();
    assert_eq!(options.reset, Some(OffsetSpec::Latest));
    let mut consumer = Consumer::new(broker.client(), options);
    consumer.assign("t", PartitionIndex(0), Offset(5));
    let mut seen = Vec::new();
    let bounded = async {
        while !consumer.is_at_end() {
            seen.extend(consumer.poll(Duration::from_secs(5)).await.unwrap());
        }
    };
    tokio::time::timeout(Duration::from_secs(20), bounded).await.unwrap();
    let seen: Vec<_> = seen.iter().map(|r| (r.offset.0, r.value.as_deref().unwrap())).collect();
    assert_eq!(seen, [(11, &b"b"[..]), (12, b"c")]);
    assert_eq!(consumer.positions().collect::<Vec<_>>(), [("t", PartitionIndex(0), Offset(14))]);
}

#[tokio::test]
async fn end_offsets_cover_acknowledged_records_that_are_not_visible_yet() {
    let mut data = BatchBuilder::new(Compression::None).base_offset(Offset(5));
    data.push_pair(Timestamp(1), None, Some(b"a"));
    let batch = data.build().unwrap();
    let port = Arc::new(Mutex::new(0));
    let script_port = Arc::clone(&port);
    let mut end_requested = false;
    let broker = mock_broker(move |api, version, body| match api {
        ApiKey::ApiVersions => api_versions_body(
            version,
            &[(ApiKey::Metadata, 0, 13), (ApiKey::Fetch, 4, 17), (ApiKey::ListOffsets, 1, 9)],
        ),
        ApiKey::Metadata => {
            metadata_body(version, "127.0.0.1", *script_port.lock().unwrap(), Some(("t", 1)))
        }
        ApiKey::ListOffsets => {
            end_requested = true;
            list_offsets_body(version, 6)
        }
        _ => {
            let request = FetchRequest::decode(&mut Reader::new(body), version).unwrap();
            let offset = request.topics[0].partitions[0].fetch_offset;
            let visible = (end_requested && offset == 5).then(|| RecordData::Bytes(batch.clone()));
            fetch_body(version, 0, if end_requested { 6 } else { 5 }, visible)
        }
    });
    *port.lock().unwrap() = broker.port;
    let mut consumer = Consumer::new(broker.client(), ConsumerOptions::default());
    consumer.assign("t", PartitionIndex(0), Offset(5));
    let bounded = async {
        while !consumer.is_at_end() {
            assert_eq!(consumer.poll(Duration::from_secs(5)).await.unwrap().len(), 0);
        }
        let ends = consumer.fetch_end_offsets().await.unwrap();
        assert!(!consumer.has_read_up_to(&ends));
        let mut seen = Vec::new();
        while !consumer.has_read_up_to(&ends) {
            seen.extend(consumer.poll(Duration::from_secs(5)).await.unwrap());
        }
        assert_eq!(seen.len(), 1);
    };
    tokio::time::timeout(Duration::from_secs(20), bounded).await.unwrap();
}

#[tokio::test]
async fn offset_lookup_finds_a_leader_elected_during_retries() {
    let port = Arc::new(Mutex::new(0));
    let script_port = Arc::clone(&port);
    let mut leader = -1;
    let broker = mock_broker(move |api, version, _| match api {
        ApiKey::ApiVersions => {
            api_versions_body(version, &[(ApiKey::Metadata, 0, 13), (ApiKey::ListOffsets, 1, 9)])
        }
        ApiKey::Metadata => {
            let before = std::mem::replace(&mut leader, 1);
            metadata_body_with_leader(
                before,
                version,
                "127.0.0.1",
                *script_port.lock().unwrap(),
                Some(("t", 1)),
            )
        }
        _ => list_offsets_body(version, 6),
    });
    *port.lock().unwrap() = broker.port;
    let mut consumer = Consumer::new(broker.client(), ConsumerOptions::default());
    let found = consumer.assign_at("t", PartitionIndex(0), OffsetSpec::Latest).await;
    assert_eq!(found.unwrap(), Offset(6));
}
