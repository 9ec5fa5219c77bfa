//! Broker bugs that a [`Proxy`](crate::Proxy) simulates.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Reader, RecordData, encode_to_bytes};
use ottla_protocol::{ApiKey, ProduceRequest, ProduceResponse, RequestHeader, ResponseHeader};
use ottla_record::{Batch, BatchBuilder, BatchHeader, Compression, DecompressLimits, NewRecord};
use ottla_types::{ErrorCode, Timestamp};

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
    /// The batch is written with other keys.
    AltersKey,
    /// The batch is written with other values.
    AltersValue,
    /// The batch is written with other timestamps.
    AltersTimestamp,
    /// The batch is rejected with an error that is not retriable.
    Rejects,
    /// Neither this batch nor any later one is written or gets a response.
    Stalls,
    /// This and every later Produce request closes its connection instead of being written.
    Disconnects,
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
    /// and the response both include the length prefix. An empty response means none, and an error closes the
    /// connection.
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
        let mut request = ProduceRequest::decode(&mut reader, version)?;
        ensure!(request.topic_data[0].partition_data.len() == 1, "more than one partition");
        let batch =
            request.topic_data[0].partition_data[0].records.as_ref().and_then(RecordData::as_bytes);
        let batch = Bytes::copy_from_slice(batch.context("no batch")?);
        let record_count = BatchHeader::parse(&batch)?.record_count;
        let mut client = RawClient::connect(broker)?;
        let mut write = |request: &ProduceRequest| {
            client.call::<_, ProduceResponse>(ApiKey::Produce, version, request)
        };
        match (self.countdown, self.bug) {
            (0, Bug::Drops) => {}
            (0, Bug::Doubles) => drop([write(&request)?, write(&request)?]),
            (0, Bug::Swaps) => self.held = Some(request),
            (0, Bug::AltersKey | Bug::AltersValue | Bug::AltersTimestamp) => {
                request.topic_data[0].partition_data[0].records =
                    Some(alter(batch, self.bug)?.into());
                self.expected = write(&request)?;
            }
            (0, Bug::Rejects) => {
                self.expected.responses[0].partition_responses[0].error_code =
                    ErrorCode::InvalidRecord.code()
            }
            (0, Bug::Stalls) => return Ok(Vec::new()),
            (0, Bug::Disconnects) => bail!("the simulated broker closed the connection"),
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

/// Rebuilds a batch with one field of every record changed, and with a valid checksum.
fn alter(batch: Bytes, bug: Bug) -> Result<Bytes> {
    let mut builder = BatchBuilder::new(Compression::None);
    for record in Batch::parse(batch)?.records(&DecompressLimits::default())? {
        let record = record?;
        let headers: Vec<_> =
            record.headers.iter().map(|it| (&it.key[..], it.value.as_deref())).collect();
        builder.push(&NewRecord {
            timestamp: Timestamp(record.timestamp.0 + i64::from(bug == Bug::AltersTimestamp)),
            key: if bug == Bug::AltersKey { Some(b"altered") } else { record.key.as_deref() },
            value: if bug == Bug::AltersValue { Some(b"altered") } else { record.value.as_deref() },
            headers: &headers,
        });
    }
    Ok(builder.build()?)
}
