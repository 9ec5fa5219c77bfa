//! A node and raw requests, for the tests that count what a request costs.

use std::net::SocketAddr;
use std::time::Duration;

use ottla_broker::{Node, StartOptions};
use ottla_client::{Admin, Client, ClientOptions, HostPort, NewTopic};
use ottla_codec::{Message, RecordData, encode_to_bytes};
use ottla_config::{Input, NoLookup, load};
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{ApiKey, FetchRequest, ProduceRequest, RequestHeader};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::TempDir;
use ottla_types::{Timestamp, Uuid};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn start_node(dir: &TempDir, settings: &[(&str, &str)]) -> Node {
    let overrides = [
        ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0".to_owned()),
        ("log.dirs", dir.path().display().to_string()),
        ("ottla.http.listener", "127.0.0.1:0".to_owned()),
    ];
    let settings = settings.iter().map(|(name, value)| (*name, (*value).to_owned()));
    let overrides = overrides.into_iter().chain(settings);
    let overrides = overrides.map(|(name, value)| (name.to_owned(), value)).collect();
    let loaded = load(&Input { overrides, ..Input::default() }, &NoLookup).unwrap();
    let mut options = StartOptions::new(loaded);
    options.format = true;
    let node = Node::start(options).await.unwrap();
    tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap();
    node
}

pub(crate) async fn create_topic(address: SocketAddr, topic: &str, partitions: u32) -> Uuid {
    let server = HostPort::new(address.ip().to_string(), address.port());
    let admin = Admin::new(Client::new(ClientOptions::new(vec![server])));
    let new =
        NewTopic { name: topic.to_owned(), partitions: Some(partitions), ..NewTopic::default() };
    let id = admin.create_topics(&[new], false).await.unwrap().pop().unwrap().unwrap().id;
    // The controller responds first; the broker learns of the topic a moment later.
    let visible = async { while admin.client().refreshed_topic(topic, false).await.is_err() {} };
    tokio::time::timeout(TIMEOUT, visible).await.unwrap();
    id
}

/// A Produce request with one 16 KiB batch.
pub(crate) fn produce_request(topic: &str, topic_id: Uuid, acks: i16) -> ProduceRequest {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..16 {
        builder.push_pair(Timestamp(i64::try_from(now).unwrap()), None, Some(&[7; 1000]));
    }
    let records = RecordData::from(builder.build().unwrap());
    let partition = PartitionProduceData { index: 0, records: Some(records) };
    let topic =
        TopicProduceData { name: topic.into(), topic_id, partition_data: [partition].into() };
    ProduceRequest { acks, timeout_ms: 30_000, topic_data: [topic].into(), ..Default::default() }
}

/// A Fetch request for the first batch.
pub(crate) fn fetch_request(topic: &str, topic_id: Uuid) -> FetchRequest {
    let partition = FetchPartition { partition_max_bytes: 16 << 10, ..Default::default() };
    let topic = FetchTopic { topic: topic.into(), topic_id, partitions: [partition].into() };
    FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: 16 << 10,
        session_epoch: -1,
        topics: [topic].into(),
        ..Default::default()
    }
}

pub(crate) fn encode_frame(api: ApiKey, version: i16, request: &impl Message) -> Vec<u8> {
    let header = RequestHeader {
        request_api_key: api.key(),
        request_api_version: version,
        correlation_id: 1,
        client_id: Some("counts".into()),
    };
    let header = encode_to_bytes(&header, api.request_header_version(version)).unwrap();
    let body = encode_to_bytes(request, version).unwrap();
    let length = u32::try_from(header.len() + body.len()).unwrap();
    [&length.to_be_bytes()[..], &header, &body].concat()
}
