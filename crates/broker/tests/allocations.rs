//! Counts the allocations per request across the whole node, in steady state.
//!
//! The client is a thread that does not allocate, and the node's background work only adds allocations, so the
//! lowest of several rounds counts.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "test code fails by panicking")]

mod support;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use ottla_broker::Node;
use ottla_protocol::ApiKey;
use ottla_testkit::{CountingAllocator, TempDir, http_get};

use support::{TIMEOUT, create_topic, encode_frame, fetch_request, produce_request, start_node};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const TOPIC: &str = "counted";
const WARMUP_REQUESTS: u64 = 500;
const ROUNDS: usize = 50;
/// Few enough that some rounds fall between the periodic tasks, even on a loaded machine.
const MEASURED_REQUESTS: u64 = 40;
const IDLE_PARTITIONS: u32 = 2000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produce_and_fetch_stay_within_allocation_budget() {
    let dir = TempDir::new("counts").unwrap();
    let node = start_node(&dir, &[("ottla.durability", "os")]).await;
    let address = node.bootstrap_addresses()[0];
    let topic_id = create_topic(address, TOPIC, 1).await;
    let produce =
        |version| encode_frame(ApiKey::Produce, version, &produce_request(TOPIC, topic_id, 1));
    let fetch = |version| encode_frame(ApiKey::Fetch, version, &fetch_request(TOPIC, topic_id));
    for (case, request, max_allocations) in [
        // One allocation for the response.
        ("produce", produce(13), 1.0),
        // One more for the topic name in the response.
        ("produce by name", produce(12), 2.0),
        // One allocation for the response, and one for the owner of the shared record buffer.
        ("fetch", fetch(17), 2.0),
        ("fetch by name", fetch(12), 2.0),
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
            if per_partition < 20 {
                return;
            }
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
