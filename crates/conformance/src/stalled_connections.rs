//! Connections that make no progress, for testing how a broker serves other clients in the meantime.

use std::io::Write;
use std::net::{Shutdown, TcpStream};

use anyhow::Result;
use ottla_codec::encode_to_bytes;
use ottla_protocol::{ApiKey, FetchRequest, fetch_request};

use crate::encode_frame;

/// A Fetch version that identifies topics by name. Every broker since Kafka 2.7 supports it.
const FETCH_VERSION: i16 = 12;

/// Opens `count` connections that each send ten Fetch requests for up to 50 MiB of partition 0 and read no response.
///
/// # Errors
/// Fails if the broker rejects a connection.
pub fn connect_stalled(bootstrap: &str, topic: &str, count: u32) -> Result<Vec<TcpStream>> {
    let partition = fetch_request::FetchPartition {
        partition: 0,
        current_leader_epoch: -1,
        partition_max_bytes: 50 << 20,
        ..Default::default()
    };
    let topic = fetch_request::FetchTopic {
        topic: topic.into(),
        partitions: [partition].into(),
        ..Default::default()
    };
    let request = FetchRequest {
        max_wait_ms: 500,
        max_bytes: 50 << 20,
        session_epoch: -1,
        topics: [topic].into(),
        ..Default::default()
    };
    let body = encode_to_bytes(&request, FETCH_VERSION)?;
    let bytes = encode_frame(ApiKey::Fetch, FETCH_VERSION, 1, &body)?.repeat(10);
    let connect = |_| {
        let mut stream = TcpStream::connect(bootstrap)?;
        stream.write_all(&bytes)?;
        Ok(stream)
    };
    (0..count).map(connect).collect()
}

/// Opens `count` connections that never complete a request. They are split evenly among four behaviors: sending
/// nothing, sending half a length prefix, sending part of a large request, and only shutting down the write half.
///
/// # Errors
/// Fails if the broker rejects a connection.
pub fn connect_half_open(bootstrap: &str, count: u32) -> Result<Vec<TcpStream>> {
    let request = encode_frame(ApiKey::Produce, 9, 1, &[0; 1 << 20])?;
    let connect = |index| {
        let mut stream = TcpStream::connect(bootstrap)?;
        match index % 4 {
            0 => {}
            1 => stream.write_all(request.get(..2).unwrap_or_default())?,
            2 => stream.write_all(request.get(..70_000).unwrap_or_default())?,
            _ => stream.shutdown(Shutdown::Write)?,
        }
        Ok(stream)
    };
    (0..count).map(connect).collect()
}
