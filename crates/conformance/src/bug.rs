//! Bugs that a [`Proxy`](crate::Proxy) puts into a broker on purpose. The client is told that all is well.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Reader, RecordData, encode_to_bytes};
use ottla_protocol::{ApiKey, ProduceRequest, ProduceResponse, RequestHeader, ResponseHeader};
use ottla_record::BatchHeader;

use crate::RawClient;

/// What goes wrong with a batch, of a producer without idempotence that writes to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// It is acknowledged and not written.
    Drops,
    /// It is written twice.
    Doubles,
    /// It is written after the next one.
    Swaps,
}

#[derive(Debug)]
pub(crate) struct Bugged {
    bug: Bug,
    /// Requests until it shows.
    countdown: i64,
    held: Option<ProduceRequest>,
    /// What a correct broker would answer to the next request.
    expected: ProduceResponse,
}

impl Bugged {
    pub(crate) fn new(bug: Bug, after: u32) -> Self {
        Self {
            bug,
            countdown: i64::from(after.max(1)),
            held: None,
            expected: ProduceResponse::default(),
        }
    }

    /// Takes a request and returns its answer, each with its length in front.
    pub(crate) fn produce(
        &mut self,
        broker: &str,
        frame: Vec<u8>,
        version: i16,
    ) -> Result<Vec<u8>> {
        let mut reader = Reader::new(Bytes::from(frame).slice(4..));
        let correlation_id =
            RequestHeader::decode(&mut reader, ApiKey::Produce.request_header_version(version))?
                .correlation_id;
        let request = ProduceRequest::decode(&mut reader, version)?;
        ensure!(request.topic_data[0].partition_data.len() == 1, "more than one partition");
        let batch =
            request.topic_data[0].partition_data[0].records.as_ref().and_then(RecordData::as_bytes);
        let records = BatchHeader::parse(batch.context("no batch")?)?.record_count;
        let mut client = RawClient::connect(broker)?;
        let mut write = |request: &ProduceRequest| {
            client.call::<_, ProduceResponse>(ApiKey::Produce, version, request)
        };
        match (self.countdown, self.bug) {
            (0, Bug::Drops) => {}
            (0, Bug::Doubles) => drop([write(&request)?, write(&request)?]),
            (0, Bug::Swaps) => self.held = Some(request),
            _ => {
                self.expected = write(&request)?;
                self.held.take().map(|held| write(&held)).transpose()?;
            }
        }
        self.countdown -= 1;
        let header = encode_to_bytes(
            &ResponseHeader { correlation_id },
            ApiKey::Produce.response_header_version(version),
        )?;
        let body = encode_to_bytes(&self.expected, version)?;
        self.expected.responses[0].partition_responses[0].base_offset += i64::from(records);
        Ok([&i32::try_from(header.len() + body.len())?.to_be_bytes(), &header[..], &body].concat())
    }
}
