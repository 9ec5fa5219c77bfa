//! Tests of the client against a scripted in-process broker. Other tests use real brokers.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod admin;
mod basic_requests;
mod consumer;
mod groups;
#[cfg(feature = "msk-iam")]
mod msk_iam;
mod outages;
mod producer;

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ottla_client::{Client, ClientOptions, HostPort};
use ottla_codec::{Message, Part, Reader, RecordData, Str, Writer};
use ottla_net::{
    BoundListener, ConnectionContext, Handled, ListenerOptions, Server, ServerOptions, Service,
    ServiceResponse,
};
use ottla_protocol::*;

/// Maps a request's API, version and body to the response body; `None` closes the connection without a response.
type Handler = Box<dyn FnMut(ApiKey, i16, Bytes) -> Option<Bytes> + Send>;

struct MockService {
    handler: Mutex<Handler>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Service for MockService {
    type Session = ();

    fn open(&self, _: &Arc<ConnectionContext>) {}

    fn call(&self, (): &mut (), _: &Arc<ConnectionContext>, frame: Bytes) -> Handled {
        let api = ApiKey::from_key(i16::from_be_bytes([frame[0], frame[1]])).unwrap();
        let version = i16::from_be_bytes([frame[2], frame[3]]);
        self.requests.lock().unwrap().push(format!("{} v{version}", api.name()));
        let mut reader = Reader::new(frame);
        let header =
            RequestHeader::decode(&mut reader, api.request_header_version(version)).unwrap();
        let Some(body) = (self.handler.lock().unwrap())(api, version, reader.rest()) else {
            return ServiceResponse::Close("closed by the test script".into()).into();
        };
        let mut writer = Writer::default();
        let header = ResponseHeader { correlation_id: header.correlation_id };
        header.encode(api.response_header_version(version), &mut writer).unwrap();
        ServiceResponse::Send(vec![Part::Bytes(writer.into_bytes()), Part::Bytes(body)].into())
            .into()
    }
}

struct MockBroker {
    server: Server,
    port: u16,
    requests: Arc<Mutex<Vec<String>>>,
}

fn mock_broker(
    handler: impl FnMut(ApiKey, i16, Bytes) -> Option<Bytes> + Send + 'static,
) -> MockBroker {
    mock_broker_with_port(|_| handler)
}

/// Like [`mock_broker`], but `script` builds the handler from the broker's port, which responses can then advertise.
fn mock_broker_with_port<R>(script: impl FnOnce(u16) -> R) -> MockBroker
where
    R: FnMut(ApiKey, i16, Bytes) -> Option<Bytes> + Send + 'static,
{
    mock_broker_on_port(0, script)
}

/// Like [`mock_broker_with_port`], on a given free port.
fn mock_broker_on_port<R>(port: u16, script: impl FnOnce(u16) -> R) -> MockBroker
where
    R: FnMut(ApiKey, i16, Bytes) -> Option<Bytes> + Send + 'static,
{
    let listener = BoundListener::bind(ListenerOptions::new("FAKE", "127.0.0.1", port)).unwrap();
    let port = listener.address().port();
    let handler = script(port);
    let requests = Arc::new(Mutex::new(Vec::new()));
    let service =
        MockService { handler: Mutex::new(Box::new(handler)), requests: Arc::clone(&requests) };
    let server = Server::start(vec![listener], Arc::new(service), ServerOptions::default());
    MockBroker { server, port, requests }
}

impl MockBroker {
    fn client(&self) -> Client {
        Client::new(self.options())
    }

    fn options(&self) -> ClientOptions {
        let mut options = ClientOptions::new(vec![HostPort::new("127.0.0.1", self.port)]);
        options.connection.outbound.connect_timeout = Duration::from_secs(2);
        options.api_timeout = Duration::from_secs(10);
        options
    }

    fn count(&self, api: ApiKey) -> usize {
        self.requests()
            .iter()
            .filter(|requests| requests.split(' ').next() == Some(api.name()))
            .count()
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn encode<M: Message>(message: &M, version: i16) -> Option<Bytes> {
    Some(ottla_codec::encode_to_bytes(message, version).unwrap())
}

fn api_versions_body(version: i16, apis: &[(ApiKey, i16, i16)]) -> Option<Bytes> {
    let api = |(api, min, max): &(ApiKey, i16, i16)| api_versions_response::ApiVersion {
        api_key: api.key(),
        min_version: *min,
        max_version: *max,
    };
    let api_keys = apis.iter().map(api).collect();
    encode(&ApiVersionsResponse { api_keys, ..Default::default() }, version)
}

fn metadata_body(version: i16, host: &str, port: u16, topic: Option<(&str, i32)>) -> Option<Bytes> {
    metadata_body_with_leader(1, version, host, port, topic)
}

fn metadata_body_with_leader(
    leader_id: i32,
    version: i16,
    host: &str,
    port: u16,
    topic: Option<(&str, i32)>,
) -> Option<Bytes> {
    let broker = metadata_response::MetadataResponseBroker {
        node_id: 1,
        host: Str::from(host),
        port: i32::from(port),
        ..Default::default()
    };
    let topics = topic.map(|(name, partitions)| metadata_response::MetadataResponseTopic {
        name: Some(Str::from(name)),
        partitions: (0..partitions)
            .map(|partition_index| metadata_response::MetadataResponsePartition {
                partition_index,
                leader_id,
                replica_nodes: vec![1],
                isr_nodes: vec![1],
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    let topics = topics.into_iter().collect();
    encode(&MetadataResponse { brokers: vec![broker], topics, ..Default::default() }, version)
}

fn list_offsets_body(version: i16, offset: i64) -> Option<Bytes> {
    let partition =
        list_offsets_response::ListOffsetsPartitionResponse { offset, ..Default::default() };
    let topic = list_offsets_response::ListOffsetsTopicResponse {
        name: Str::from_static("t"),
        partitions: [partition].into(),
    };
    encode(&ListOffsetsResponse { topics: [topic].into(), ..Default::default() }, version)
}

fn fetch_body(
    version: i16,
    error_code: i16,
    high_watermark: i64,
    records: Option<RecordData>,
) -> Option<Bytes> {
    let partition =
        fetch_response::PartitionData { error_code, high_watermark, records, ..Default::default() };
    let topic = fetch_response::FetchableTopicResponse {
        topic: Str::from_static("t"),
        partitions: [partition].into(),
        ..Default::default()
    };
    encode(&FetchResponse { responses: [topic].into(), ..Default::default() }, version)
}

fn decode<M: Message>(version: i16, body: Bytes) -> M {
    M::decode(&mut Reader::new(body), version).unwrap()
}

/// The default responses: the broker leads the empty topic `t`, and coordinates every group as a single-member group.
fn default_response(
    port: u16,
    partitions: i32,
    api: ApiKey,
    version: i16,
    body: Bytes,
) -> Option<Bytes> {
    match api {
        ApiKey::ApiVersions => api_versions_body(version, &SUPPORTED_APIS),
        ApiKey::Metadata => metadata_body(version, "127.0.0.1", port, Some(("t", partitions))),
        ApiKey::InitProducerId => {
            encode(&InitProducerIdResponse { producer_id: 7, ..Default::default() }, version)
        }
        ApiKey::ListOffsets => list_offsets_body(version, 0),
        ApiKey::FindCoordinator => {
            let (host, port) = (Str::from_static("127.0.0.1"), i32::from(port));
            let found = FindCoordinatorResponse { node_id: 1, host, port, ..Default::default() };
            encode(&found, version)
        }
        ApiKey::JoinGroup => {
            let request: JoinGroupRequest = decode(version, body);
            let member = join_group_response::JoinGroupResponseMember {
                member_id: Str::from_static("m"),
                metadata: request.protocols[0].metadata.clone(),
                ..Default::default()
            };
            let joined = JoinGroupResponse {
                generation_id: 1,
                protocol_name: Some(Str::from_static("range")),
                leader: Str::from_static("m"),
                member_id: Str::from_static("m"),
                members: vec![member],
                ..Default::default()
            };
            encode(&joined, version)
        }
        ApiKey::SyncGroup => {
            let request: SyncGroupRequest = decode(version, body);
            let assignment = request.assignments[0].assignment.clone();
            encode(&SyncGroupResponse { assignment, ..Default::default() }, version)
        }
        ApiKey::Heartbeat => encode(&HeartbeatResponse::default(), version),
        ApiKey::LeaveGroup => encode(&LeaveGroupResponse::default(), version),
        ApiKey::OffsetFetch => encode(&OffsetFetchResponse::default(), version),
        ApiKey::OffsetCommit => encode(&OffsetCommitResponse::default(), version),
        _ => panic!("{} is not scripted", api.name()),
    }
}

const SUPPORTED_APIS: [(ApiKey, i16, i16); 16] = [
    (ApiKey::Metadata, 0, 13),
    (ApiKey::Produce, 3, 12),
    (ApiKey::Fetch, 4, 17),
    (ApiKey::ListOffsets, 1, 9),
    (ApiKey::InitProducerId, 0, 5),
    (ApiKey::FindCoordinator, 0, 3),
    (ApiKey::JoinGroup, 0, 5),
    (ApiKey::SyncGroup, 0, 3),
    (ApiKey::Heartbeat, 0, 3),
    (ApiKey::LeaveGroup, 0, 2),
    (ApiKey::OffsetFetch, 1, 7),
    (ApiKey::OffsetCommit, 2, 8),
    (ApiKey::CreateTopics, 2, 7),
    (ApiKey::DeleteTopics, 1, 5),
    (ApiKey::CreatePartitions, 0, 3),
    (ApiKey::DescribeConfigs, 1, 4),
];

/// Timeout of every test.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work).await.unwrap()
}
