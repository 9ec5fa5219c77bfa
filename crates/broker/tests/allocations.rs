//! Counts the allocations per request across the whole node, in steady state.
//!
//! The client is a thread that does not allocate, and the node's background work only adds allocations, so the
//! lowest of several rounds counts.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "test code fails by panicking")]

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ottla_broker::{Node, StartOptions};
use ottla_client::{Admin, Client, ClientOptions, HostPort, NewTopic};
use ottla_codec::{Message, RecordData, encode_to_bytes};
use ottla_config::{Input, NoLookup, load};
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{ApiKey, FetchRequest, ProduceRequest, RequestHeader};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{CountingAllocator, TempDir, http_get};
use ottla_types::{Timestamp, Uuid};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const TIMEOUT: Duration = Duration::from_secs(60);
const TOPIC: &str = "counted";
const WARMUP_REQUESTS: u64 = 500;
const ROUNDS: usize = 10;
const MEASURED_REQUESTS: u64 = 200;
const IDLE_PARTITIONS: u32 = 2000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produce_and_fetch_stay_within_allocation_budget() {
    let dir = TempDir::new("counts").unwrap();
    let node = start(&dir).await;
    let address = node.bootstrap_addresses()[0];
    let topic_id = create_topic(address, TOPIC, 1).await;
    for (case, request, max_allocations) in [
        // One allocation for the response.
        ("produce", produce_request(13, topic_id), 1.0),
        // One more for the topic name in the response.
        ("produce by name", produce_request(12, topic_id), 2.0),
        // One allocation for the response, and one for the owner of the shared record buffer.
        ("fetch", fetch_request(17, topic_id), 2.0),
        ("fetch by name", fetch_request(12, topic_id), 2.0),
    ] {
        let counting = tokio::task::spawn_blocking(move || count_allocations(address, &request));
        let (allocations, bytes) = counting.await.unwrap();
        // The margin covers a few allocations by background work.
        assert!(
            allocations <= max_allocations + 0.1,
            "{case}: {allocations:.2} allocations per request, expected at most {max_allocations}"
        );
        // The records are never copied.
        assert!(bytes < 2048.0, "{case}: {bytes:.0} bytes allocated per request");
    }
    assert_scrapes_retain_no_memory(&node).await;
    node.shutdown(TIMEOUT).await;
}

/// An idle partition's series exist only while `/metrics` is being read, so they use no memory between scrapes.
async fn assert_scrapes_retain_no_memory(node: &Node) {
    let http = node.http_address().unwrap();
    let get = move || http_get(&http.to_string(), "/metrics").unwrap().1;
    let scrape = || async move { tokio::task::spawn_blocking(get).await.unwrap() };
    // The first scrape allocates the state that all scrapes share.
    scrape().await;
    let mut retained = Vec::new();
    // Pass if the scrapes retain no memory for at least one topic. A leak would affect every topic, whereas a single
    // topic can fail by chance if its creation still allocates after the baseline is taken.
    for topic in ["idle-1", "idle-2", "idle-3"] {
        create_topic(node.bootstrap_addresses()[0], topic, IDLE_PARTITIONS).await;
        let before = CountingAllocator::live_bytes();
        let mut per_partition = u64::MAX;
        // A leak shows after every scrape, and background work only after some, so take the minimum.
        for _ in 0..10 {
            let text = scrape().await;
            let series = text.matches(&format!("topic=\"{topic}\"")).count();
            assert!(
                IDLE_PARTITIONS as usize * 10 < series,
                "only {series} series for the idle partitions"
            );
            drop(text);
            per_partition = per_partition.min(
                CountingAllocator::live_bytes().saturating_sub(before) / u64::from(IDLE_PARTITIONS),
            );
        }
        if per_partition < 20 {
            return;
        }
        retained.push(per_partition);
    }
    panic!("scrapes retained {retained:?} bytes per idle partition");
}

/// Allocation count and bytes per request, when the request is repeated on one connection.
fn count_allocations(address: SocketAddr, request: &[u8]) -> (f64, f64) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut response = vec![0; 1 << 20];
    let mut round_trip = || {
        stream.write_all(request).unwrap();
        let mut length = [0; 4];
        stream.read_exact(&mut length).unwrap();
        let length = usize::try_from(u32::from_be_bytes(length)).unwrap();
        stream.read_exact(&mut response[..length]).unwrap();
    };
    (0..WARMUP_REQUESTS).for_each(|_| round_trip());
    let measure = |_| {
        let before = CountingAllocator::allocations();
        (0..MEASURED_REQUESTS).for_each(|_| round_trip());
        let after = CountingAllocator::allocations();
        (after.0 - before.0, after.1 - before.1)
    };
    let (allocations, bytes) = (0..ROUNDS).map(measure).min().unwrap();
    let per_request = |total| total as f64 / MEASURED_REQUESTS as f64;
    (per_request(allocations), per_request(bytes))
}

async fn start(dir: &TempDir) -> Node {
    let overrides = [
        ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0".to_owned()),
        ("log.dirs", dir.path().display().to_string()),
        ("ottla.http.listener", "127.0.0.1:0".to_owned()),
        ("ottla.durability", "os".to_owned()),
    ];
    let overrides = overrides.map(|(name, value)| (name.to_owned(), value)).into();
    let loaded = load(&Input { overrides, ..Input::default() }, &NoLookup).unwrap();
    let mut options = StartOptions::new(loaded);
    options.format = true;
    let node = Node::start(options).await.unwrap();
    tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap();
    node
}

async fn create_topic(address: SocketAddr, topic: &str, partitions: u32) -> Uuid {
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

/// A Produce request with one 16 KiB batch and acks=1.
fn produce_request(version: i16, topic_id: Uuid) -> Vec<u8> {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..16 {
        builder.push_pair(Timestamp(i64::try_from(now).unwrap()), None, Some(&[7; 1000]));
    }
    let records = RecordData::from(builder.build().unwrap());
    let partition = PartitionProduceData { index: 0, records: Some(records) };
    let topic =
        TopicProduceData { name: TOPIC.into(), topic_id, partition_data: [partition].into() };
    let request = ProduceRequest {
        acks: 1,
        timeout_ms: 30_000,
        topic_data: [topic].into(),
        ..Default::default()
    };
    encode_frame(ApiKey::Produce, version, &request)
}

/// A Fetch request for the first batch.
fn fetch_request(version: i16, topic_id: Uuid) -> Vec<u8> {
    let partition = FetchPartition { partition_max_bytes: 16 << 10, ..Default::default() };
    let topic = FetchTopic { topic: TOPIC.into(), topic_id, partitions: [partition].into() };
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: 16 << 10,
        session_epoch: -1,
        topics: [topic].into(),
        ..Default::default()
    };
    encode_frame(ApiKey::Fetch, version, &request)
}

fn encode_frame(api: ApiKey, version: i16, request: &impl Message) -> Vec<u8> {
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
