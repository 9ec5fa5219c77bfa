//! How many fsyncs a producer's requests take. On simulated time, the duration of slow fsyncs counts them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_codec::{Message as _, Reader, RecordData, encode_to_bytes};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{ApiKey, ProduceRequest, ProduceResponse, RequestHeader};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{Node, NodeKind, NodeOptions};
use ottla_types::Timestamp;

const REQUESTS: u32 = 200;
const SYNC_TIME: Duration = Duration::from_millis(100);
const FULL_BATCH_BYTES: usize = 15_000;
const VERSION: i16 = 8;

fn produce_frame(value_bytes: usize) -> Result<Vec<u8>> {
    let mut batch = BatchBuilder::new(Compression::None);
    let now = Timestamp(i64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())?);
    batch.push_pair(now, None, Some(&vec![7; value_bytes]));

    let partition =
        PartitionProduceData { index: 0, records: Some(RecordData::from(batch.build()?)) };
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: [partition].into(),
        ..Default::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: [topic].into(),
        ..Default::default()
    };
    let header = RequestHeader {
        request_api_key: ApiKey::Produce.key(),
        request_api_version: VERSION,
        ..Default::default()
    };

    let content = [encode_to_bytes(&header, 1)?, encode_to_bytes(&request, VERSION)?].concat();
    Ok([&u32::try_from(content.len())?.to_be_bytes(), content.as_slice()].concat())
}

fn read_offset(stream: &mut TcpStream) -> Result<i64> {
    let mut len = [0; 4];
    stream.read_exact(&mut len)?;
    let mut frame = vec![0; usize::try_from(u32::from_be_bytes(len))?];
    stream.read_exact(&mut frame)?;

    let response = ProduceResponse::decode(&mut Reader::new(frame.split_off(4).into()), VERSION)?;
    let partition = &response.responses[0].partition_responses[0];
    ensure!(partition.error_code == 0, "{partition:?}");
    Ok(partition.base_offset)
}

/// The mean number of requests per fsync, for a producer that always has `window` requests to send.
fn requests_per_sync(window: u32, value_bytes: usize, coalescing: &str) -> Result<f64> {
    let options = NodeOptions::default();
    let mut node =
        Node::prepare(options.with_property("ottla.produce.coalescing.enable", coalescing))?;
    node.delay_syncs(SYNC_TIME);
    node.format(NodeKind::Ottla)?;
    node.start_as(NodeKind::Ottla)?;
    node.ottla("topic create t -p 1", "")?;
    node.ottla("produce t", "first\n")?;

    let frame = produce_frame(value_bytes)?;
    let mut stream = TcpStream::connect(node.bootstrap())?;
    stream.set_nodelay(true)?;
    let start = Instant::now();

    for index in 0..REQUESTS + window {
        if index >= window {
            ensure!(read_offset(&mut stream)? == i64::from(index - window + 1));
        }
        if index < REQUESTS {
            stream.write_all(&frame)?;
        }
    }

    Ok(f64::from(REQUESTS) / start.elapsed().div_duration_f64(SYNC_TIME))
}

#[test]
fn one_fsync_covers_all_five_requests_of_a_producer() -> Result<()> {
    simulated!();

    let coalesced = requests_per_sync(5, FULL_BATCH_BYTES, "true")?;
    let separate = requests_per_sync(5, FULL_BATCH_BYTES, "false")?;
    ensure!(coalesced > 4.0 && separate < 2.6, "{coalesced} and {separate}");
    Ok(())
}

#[test]
fn small_requests_are_not_held() -> Result<()> {
    simulated!();

    let rate = requests_per_sync(5, 200, "true")?;
    ensure!(rate < 2.6, "{rate}");
    Ok(())
}

#[test]
fn synchronous_producer_waits_only_for_its_fsync() -> Result<()> {
    simulated!();

    let rate = requests_per_sync(1, FULL_BATCH_BYTES, "true")?;
    ensure!(rate > 0.9, "{rate}");
    Ok(())
}
