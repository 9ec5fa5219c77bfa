//! A producer that lets a test decide when each request is sent, and when its response is read.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::Result;
use ottla_codec::{Message as _, Reader, RecordData, encode_to_bytes};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::produce_response::PartitionProduceResponse;
use ottla_protocol::{ApiKey, ProduceRequest, ProduceResponse, RequestHeader};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::Timestamp;

const SOCKET_TIMEOUT: Duration = Duration::from_secs(15);
const VERSION: i16 = 8;

fn batch_of(value_bytes: usize) -> Result<RecordData> {
    let mut batch = BatchBuilder::new(Compression::None);
    let now = Timestamp(i64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())?);
    batch.push_pair(now, None, Some(&vec![b'x'; value_bytes]));

    Ok(RecordData::from(batch.build()?))
}

/// A request with `acks=all` for the first partitions of topic `t`.
pub(crate) fn produce_frame(partitions: i32, records: Option<&RecordData>) -> Result<Vec<u8>> {
    let partition = |index| PartitionProduceData { index, records: records.cloned() };
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: (0..partitions).map(partition).collect(),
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

/// Sends one record to each partition of topic `t` with every request, and never retries.
pub(crate) struct RawProducer {
    stream: TcpStream,
    /// What each call of `send` writes.
    pub(crate) frame: Vec<u8>,
}

impl RawProducer {
    pub(crate) fn connect(broker: &str, partitions: i32, value_bytes: usize) -> Result<Self> {
        let stream = TcpStream::connect(broker)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SOCKET_TIMEOUT))?;
        stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;

        let frame = produce_frame(partitions, Some(&batch_of(value_bytes)?))?;
        Ok(Self { stream, frame })
    }

    pub(crate) fn send(&mut self) -> Result<()> {
        Ok(self.stream.write_all(&self.frame)?)
    }

    pub(crate) fn receive(&mut self) -> Result<Vec<PartitionProduceResponse>> {
        let mut len = [0; 4];
        self.stream.read_exact(&mut len)?;
        let mut frame = vec![0; usize::try_from(u32::from_be_bytes(len))?];
        self.stream.read_exact(&mut frame)?;

        let response =
            ProduceResponse::decode(&mut Reader::new(frame.split_off(4).into()), VERSION)?;
        Ok(response.responses[0].partition_responses.to_vec())
    }
}
