//! `bench-driver remote-segments BOOTSTRAP COUNT` writes the two records of COUNT copied segments to partition 0 of
//! `__remote_log_metadata`, one per batch as brokers do. They belong to 1,000 partitions of a topic that does not exist.

use std::io::{BufReader, BufWriter, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, bail};
use ottla_codec::encode_to_bytes;
use ottla_conformance::encode_frame;
use ottla_conformance::produce_requests::{PRODUCE_VERSION, build_produce_request};
use ottla_protocol::ApiKey;
use ottla_tier::{Event, METADATA_TOPIC, RemoteSegment, SegmentState, TopicIdPartition};
use ottla_types::{LeaderEpoch, NodeId, Offset, TopicId, TopicPartition, Uuid, WallTime};

use crate::client::read_response;

const PARTITIONS: u64 = 1000;
const SEGMENT_RECORDS: u64 = 1_000_000;
const SEGMENTS_IN_FLIGHT: usize = 50;

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let [bootstrap, count] = arguments else {
        bail!("usage: bench-driver remote-segments BOOTSTRAP COUNT")
    };
    let stream = TcpStream::connect(bootstrap)?;
    stream.set_nodelay(true)?;
    let (mut requests, mut responses) = (BufWriter::new(&stream), BufReader::new(&stream));
    let indexes: Vec<u64> = (0..count.parse()?).collect();
    for indexes in indexes.chunks(SEGMENTS_IN_FLIGHT) {
        for index in indexes {
            for value in records(*index)? {
                let request = build_produce_request((METADATA_TOPIC, 0), 1, &value, 1)?;
                let body = encode_to_bytes(&request, PRODUCE_VERSION)?;
                requests.write_all(&encode_frame(ApiKey::Produce, PRODUCE_VERSION, 0, &body)?)?;
            }
        }
        requests.flush()?;
        (0..2 * indexes.len()).try_for_each(|_| read_response(&mut responses))?;
    }
    println!("{{}}");
    Ok(())
}

fn records(index: u64) -> Result<[bytes::Bytes; 2]> {
    let name = TopicPartition::parse(&format!("absent-{}", index % PARTITIONS)).context("name")?;
    let partition = TopicIdPartition::new(TopicId(Uuid::from_parts(7, 7)), name);
    let start = index / PARTITIONS * SEGMENT_RECORDS;
    // Real ids are random, so they are not inserted in order.
    let id = Uuid::from_parts(index.wrapping_mul(0x9e37_79b9_7f4a_7c15), index);
    let offsets = Offset(start)..Offset(start + SEGMENT_RECORDS);
    let segment = RemoteSegment::new(id, offsets, &[(LeaderEpoch(0), Offset(start))]);
    let finished = Event::update(&segment, SegmentState::CopyFinished);
    Ok([Event::CopyStarted(segment), finished]
        .map(|event| event.encode(&partition, NodeId(1), WallTime::default())))
}
