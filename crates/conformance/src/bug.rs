//! Broker bugs that a [`Proxy`](crate::Proxy) simulates. The client still receives a successful Produce response.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Reader, RecordData, encode_to_bytes};
use ottla_protocol::{ApiKey, ProduceRequest, ProduceResponse, RequestHeader, ResponseHeader};
use ottla_record::BatchHeader;

use crate::RawClient;

/// How the simulated broker mishandles a batch. Assumes a non-idempotent producer that writes to a single partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The batch is acknowledged but not written.
    Drops,
    /// The batch is written twice.
    Doubles,
    /// The batch is written after the next batch.
    Swaps,
}

#[derive(Debug)]
pub(crate) struct BugInjector {
    bug: Bug,
    /// The number of Produce requests to forward unchanged before the bug triggers. Negative once it has triggered.
    countdown: i64,
    held: Option<ProduceRequest>,
    /// The response that a correct broker would send to the next request.
    expected: ProduceResponse,
}

impl BugInjector {
    pub(crate) fn new(bug: Bug, after: u32) -> Self {
        Self {
            bug,
            countdown: i64::from(after.max(1)),
            held: None,
            expected: ProduceResponse::default(),
        }
    }

    /// Forwards a Produce request and returns the response, injecting the bug when the countdown reaches zero. `frame`
    /// and the response both include the length prefix.
    pub(crate) fn forward_produce(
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
        let record_count = BatchHeader::parse(batch.context("no batch")?)?.record_count;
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
        self.expected.responses[0].partition_responses[0].base_offset += i64::from(record_count);
        Ok([&i32::try_from(header.len() + body.len())?.to_be_bytes(), &header[..], &body].concat())
    }
}
