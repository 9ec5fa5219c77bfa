//! Counts the real binary's system calls per request in steady state.
//!
//! Allocations per request are counted in `crates/broker/tests/allocations.rs`.

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use ottla_codec::{RecordData, encode_to_bytes};
use ottla_conformance::WellBehavedClient;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{ApiKey, FetchRequest, ProduceRequest};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{Node, NodeKind, NodeOptions, count_system_calls};
use ottla_types::Timestamp;

const REQUESTS: u64 = 200;
/// Periodic tasks only add calls, and more of them on a loaded machine. So the lowest of several rounds counts.
const ROUNDS_MAX: u32 = 30;
/// The system call budget per request: poll the socket, receive the request, access the file and send the response.
const MAX_CALLS: f64 = 4.0;
/// The allowance for other calls, averaged per request: timers and occasional contention between two threads.
const BACKGROUND_CALLS: f64 = 0.25;

#[test]
fn request_takes_at_most_four_system_calls() -> Result<()> {
    let options = NodeOptions::default().with_property("ottla.durability", "os");
    let mut node = Node::start(NodeKind::Ottla, options)?;
    let pid = node.process()?.pid();
    let mut client = WellBehavedClient::start(&node)?.client;
    let (produce, fetch) = (encode_produce_request()?, encode_fetch_request()?);
    let mut check = |label: &str, api, version, body: &[u8]| -> Result<()> {
        for _ in 0..ROUNDS_MAX {
            let mut failed = None;
            let calls = count_system_calls(pid, REQUESTS, || {
                if let Err(error) = client.exchange(api, version, body) {
                    failed.get_or_insert(error);
                }
            });
            let calls = calls.with_context(|| node.output_tail())?;
            if let Some(error) = failed {
                return Err(error).context(label.to_owned());
            }
            let per_request = calls.values().sum::<u64>() as f64 / REQUESTS as f64;
            println!("{label}: {per_request:.2} calls per request: {calls:?}");
            if per_request <= MAX_CALLS + BACKGROUND_CALLS {
                return Ok(());
            }
        }
        bail!("{label}: too many calls per request in all {ROUNDS_MAX} rounds")
    };
    check("produce", ApiKey::Produce, 9, &produce)?;
    check("fetch", ApiKey::Fetch, 12, &fetch)
}

/// Encodes a Produce request with one 16 KiB batch and acks=1.
fn encode_produce_request() -> Result<Bytes> {
    let now = Timestamp(i64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())?);
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..16 {
        builder.push_pair(now, None, Some(&[7; 1000]));
    }
    let records = Some(RecordData::from(builder.build()?));
    let partition = PartitionProduceData { index: 0, records };
    let topic = TopicProduceData {
        name: "honest".into(),
        partition_data: [partition].into(),
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        acks: 1,
        timeout_ms: 30_000,
        topic_data: [topic].into(),
        ..ProduceRequest::default()
    };
    Ok(encode_to_bytes(&request, 9)?)
}

/// Encodes a Fetch request for the first 16 KiB batch. It is at offset 1, after the record that the client setup wrote.
fn encode_fetch_request() -> Result<Bytes> {
    let partition = FetchPartition {
        fetch_offset: 1,
        partition_max_bytes: 16 << 10,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: "honest".into(),
        partitions: [partition].into(),
        ..FetchTopic::default()
    };
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: 16 << 10,
        session_epoch: -1,
        topics: [topic].into(),
        ..FetchRequest::default()
    };
    Ok(encode_to_bytes(&request, 12)?)
}
