//! A single fetch from one partition, decoded one record at a time. Unlike a [`Consumer`](crate::Consumer), it has no
//! position and does not prefetch, so it suits random access within a memory limit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_auth::Operation;
use ottla_codec::{RecordData, Str};
use ottla_protocol::FetchRequest;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_record::{Batch, BatchHeader, Batches, DecompressLimits};
use ottla_types::{Offset, PartitionIndex};

use super::records::to_consumed;
use super::tasks::MAX_FETCH_VERSION_WITH_TOPIC_NAMES;
use super::{ConsumedRecord, ConsumerOptions, PartitionKey};
use crate::aborted_transactions::AbortedTransactions;
use crate::admin::duration_to_wire_ms;
use crate::client::Client;
use crate::error::{BrokerError, ClientError};
use crate::permission::{Requires as _, Resource};
use crate::retry::MissingTopic;

/// The most headers in a record, which bounds its size in memory.
const HEADERS_MAX: usize = 10_000;

/// The record batches of one Fetch response, in offset order. The first may begin before the requested offset.
#[derive(Debug)]
pub struct FetchedBatches {
    key: PartitionKey,
    batches: Batches,
    aborted: AbortedTransactions,
    limits: DecompressLimits,
    size: usize,
    throttle_time: Duration,
    last_stable_offset: Option<Offset>,
}

/// One batch of [`FetchedBatches`].
#[derive(Debug)]
pub struct FetchedBatch {
    key: PartitionKey,
    batch: Batch,
    limits: DecompressLimits,
    is_aborted: bool,
}

impl Client {
    /// Fetches from a partition's leader, starting at the batch that contains `offset`. Of `options`, it uses
    /// `partition_max_bytes`, `max_wait`, `read_committed` and `decompress`. The fetch uses the shared connection, so
    /// other requests to that broker wait for up to `max_wait`.
    ///
    /// # Errors
    /// Fails if the offset is out of range, the client is not authorized, or no leader responds before the timeout.
    pub async fn fetch_batches(
        &self,
        (topic, partition): (&str, PartitionIndex),
        offset: Offset,
        options: &ConsumerOptions,
    ) -> Result<FetchedBatches, ClientError> {
        let request = build_request(topic, partition, offset, options);

        let what = || format!("records of {topic}-{partition}");
        let timeout = self.options().connection.request_timeout + options.max_wait;
        let fetch_once = || async {
            let connection = self.connect_to_leader(topic, partition).await?;
            let response = connection
                .send_capped(&request, MAX_FETCH_VERSION_WITH_TOPIC_NAMES, timeout)
                .await?;
            BrokerError::check(response.error_code, None, what)?;

            // A throttled response has no partitions.
            let found = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
            let found = found.unwrap_or_default();
            BrokerError::check(found.error_code, None, what)
                .requires(Operation::Read, Resource::Topic(topic))?;

            let bytes = match found.records {
                Some(RecordData::Bytes(bytes)) => bytes,
                _ => Bytes::new(),
            };
            Ok(FetchedBatches {
                key: (Arc::from(topic), partition),
                size: bytes.len(),
                batches: Batches::new(bytes),
                aborted: AbortedTransactions::new(found.aborted_transactions),
                limits: options.decompress,
                last_stable_offset: Offset::from_wire(found.last_stable_offset),
                throttle_time: Duration::from_millis(
                    response.throttle_time_ms.max(0).unsigned_abs().into(),
                ),
            })
        };

        // The leader may have changed, so make the next attempt fetch the metadata again.
        let attempt = || async {
            fetch_once().await.inspect_err(|error: &ClientError| {
                if error.is_retriable() {
                    self.forget_topic(topic);
                }
            })
        };
        self.retry(&format!("fetching {}", what()), MissingTopic::Fail, attempt).await
    }
}

impl FetchedBatches {
    /// The size of all batches as they were transferred, in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// For how long the broker throttles the client because of a quota.
    pub fn throttle_time(&self) -> Duration {
        self.throttle_time
    }

    /// The partition's last stable offset, unless the response was throttled.
    pub fn last_stable_offset(&self) -> Option<Offset> {
        self.last_stable_offset
    }
}

impl Iterator for FetchedBatches {
    type Item = Result<FetchedBatch, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        let batch = self.batches.next()?.map(|batch| {
            let is_aborted = self.aborted.should_skip(&batch);
            FetchedBatch { key: self.key.clone(), batch, limits: self.limits, is_aborted }
        });
        Some(batch.map_err(|error| invalid_records(&self.key, &error)))
    }
}

impl FetchedBatch {
    /// The offset of the batch's first record, which compaction may have removed.
    pub fn base_offset(&self) -> Offset {
        self.batch.header().base_offset
    }

    /// The offset after the batch.
    pub fn next_offset(&self) -> Offset {
        self.batch.header().next_offset()
    }

    /// The batch's header, with its producer and its attributes.
    pub fn header(&self) -> &BatchHeader {
        self.batch.header()
    }

    /// Whether the batch belongs to an aborted transaction. Only a fetch with `read_committed` can tell.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// Decompresses the batch and iterates over its records. Control batches and aborted transactions have none.
    ///
    /// # Errors
    /// Fails if the batch is corrupt or exceeds the decompression limits. A record with more than 10,000 headers is an
    /// error too.
    pub fn records(
        &self,
    ) -> Result<impl Iterator<Item = Result<ConsumedRecord, ClientError>>, ClientError> {
        self.records_unless(self.is_aborted)
    }

    /// Like [`Self::records`], but also for a batch of an aborted transaction.
    ///
    /// # Errors
    /// See [`Self::records`].
    pub fn records_including_aborted(
        &self,
    ) -> Result<impl Iterator<Item = Result<ConsumedRecord, ClientError>>, ClientError> {
        self.records_unless(false)
    }

    fn records_unless(
        &self,
        is_skipped: bool,
    ) -> Result<impl Iterator<Item = Result<ConsumedRecord, ClientError>>, ClientError> {
        let is_data = !is_skipped && !self.header().attributes.is_control();

        ottla_record::check_crc(self.batch.bytes())
            .map_err(|error| invalid_records(&self.key, &error))?;
        let records = is_data.then(|| self.batch.records(&self.limits)).transpose();
        let records = records.map_err(|error| invalid_records(&self.key, &error))?;
        Ok(records.into_iter().flat_map(|it| it.with_max_headers(HEADERS_MAX)).map(|record| {
            match record {
                Ok(record) => Ok(to_consumed(&self.key, self.batch.header(), record)),
                Err(error) => Err(invalid_records(&self.key, &error)),
            }
        }))
    }
}

fn invalid_records(
    (topic, partition): &PartitionKey,
    error: &dyn std::error::Error,
) -> ClientError {
    ClientError::Records {
        what: format!("records of {topic}-{partition}"),
        reason: error.to_string(),
    }
}

fn build_request(
    topic: &str,
    partition: PartitionIndex,
    offset: Offset,
    options: &ConsumerOptions,
) -> FetchRequest {
    let max_bytes = i32::try_from(options.partition_max_bytes).unwrap_or(i32::MAX);
    let partitions = vec![FetchPartition {
        partition: partition.to_wire(),
        fetch_offset: offset.to_wire(),
        partition_max_bytes: max_bytes,
        ..Default::default()
    }];

    FetchRequest {
        max_wait_ms: duration_to_wire_ms(options.max_wait),
        min_bytes: 1,
        max_bytes,
        isolation_level: i8::from(options.read_committed),
        topics: vec![FetchTopic {
            topic: Str::from(topic),
            partitions: partitions.into(),
            ..Default::default()
        }]
        .into(),
        ..FetchRequest::default()
    }
}
