//! Reads a partition's batches as they are stored, including markers and aborted records.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use ottla_client::{Admin, BrokerError, ClientError, OffsetSpec};
use ottla_codec::Str;
use ottla_mirror::SourceBatches;
use ottla_protocol::FetchRequest;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_record::Batch;
use ottla_types::{ErrorCode, Offset, PartitionIndex};
use tokio::time::Instant;

use crate::{Exit, Failure};

const FETCH_BYTES: i32 = 4 << 20;
const LAST_VERSION_WITH_NAMES: i16 = 12;
const BACKOFF: Duration = Duration::from_millis(100);

/// A partition of one of the two clusters.
#[derive(Clone, Copy)]
pub(super) struct RemoteLog<'a> {
    pub(super) admin: &'a Admin,
    pub(super) topic: &'a str,
    pub(super) index: PartitionIndex,
    /// How errors name the cluster.
    cluster: &'static str,
}

impl<'a> RemoteLog<'a> {
    pub(super) fn on_this_cluster(admin: &'a Admin, topic: &'a str, index: PartitionIndex) -> Self {
        Self { admin, topic, index, cluster: "this cluster" }
    }

    pub(super) fn on_source(admin: &'a Admin, topic: &'a str, index: PartitionIndex) -> Self {
        Self { admin, topic, index, cluster: "the source" }
    }

    /// From the log start offset to the high watermark.
    pub(super) async fn offsets(self) -> Result<Range<Offset>, Failure> {
        Ok(self.offset(OffsetSpec::Earliest).await?..self.offset(OffsetSpec::Latest).await?)
    }

    async fn offset(self, spec: OffsetSpec) -> Result<Offset, Failure> {
        let listed = self.admin.list_offsets(self.topic, &[self.index], spec).await;
        let found = listed.map_err(|error| self.locate(error))?.remove(&self.index);

        let found = found.transpose().map_err(|error| self.locate(error))?;
        found.and_then(|it| it.offset).ok_or_else(|| self.failure("the leader has sent no offset"))
    }

    fn failure(self, reason: &str) -> Failure {
        self.locate(Failure::new(Exit::Failed, reason))
    }

    /// Adds the partition and the cluster to an error.
    fn locate(self, error: impl Into<Failure>) -> Failure {
        let Self { topic, index, cluster, .. } = self;
        let failure = error.into();

        let message = format!("cannot read {topic}-{index} on {cluster}: {}", failure.message);
        Failure { message, ..failure }
    }

    pub(super) fn read(self, offsets: Range<Offset>) -> BatchReader<'a> {
        BatchReader { log: self, offsets, fetched: VecDeque::new() }
    }

    /// Fails unless all batches in `offsets` can be read, and are intact.
    pub(super) async fn check_readable(self, offsets: Range<Offset>) -> Result<(), Failure> {
        let mut reader = self.read(offsets);
        while reader.next().await?.is_some() {}
        Ok(())
    }

    /// One attempt, which returns at least one batch if there is one.
    pub(super) async fn fetch(
        self,
        offset: Offset,
        max_bytes: i32,
    ) -> Result<SourceBatches, ClientError> {
        let partition = FetchPartition {
            partition: self.index.to_wire(),
            fetch_offset: offset.to_wire(),
            partition_max_bytes: max_bytes,
            ..FetchPartition::default()
        };
        let topic = FetchTopic {
            topic: Str::from(self.topic),
            partitions: [partition].into_iter().collect(),
            ..FetchTopic::default()
        };
        let request = FetchRequest {
            max_bytes,
            max_wait_ms: 500,
            topics: [topic].into_iter().collect(),
            ..FetchRequest::default()
        };

        let client = self.admin.client();
        let connection = client.connect_to_leader(self.topic, self.index).await?;
        let response = connection
            .send_capped(
                &request,
                LAST_VERSION_WITH_NAMES,
                client.options().connection.request_timeout,
            )
            .await?;

        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        BrokerError::check(data.map_or(response.error_code, |it| it.error_code), None, || {
            format!("records of {}-{}", self.topic, self.index)
        })?;
        Ok(SourceBatches::parse(
            data.and_then(|it| it.records.as_ref()?.as_bytes()).cloned().unwrap_or_default(),
        ))
    }
}

/// Reads the batches that overlap a range of offsets.
pub(super) struct BatchReader<'a> {
    log: RemoteLog<'a>,
    /// What has not been fetched.
    offsets: Range<Offset>,
    fetched: VecDeque<Batch>,
}

impl BatchReader<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Batch>, Failure> {
        let client = self.log.admin.client();
        let start = Instant::now();

        while self.fetched.is_empty() && !self.offsets.is_empty() {
            let problem = match self.log.fetch(self.offsets.start, FETCH_BYTES).await {
                Ok(fetched) if fetched.end() > Some(self.offsets.start) => {
                    let offsets = self.offsets.clone();
                    self.offsets.start = fetched.end().unwrap_or(offsets.end);

                    let overlaps = |it: &Batch| {
                        offsets.start < it.header().next_offset()
                            && it.header().base_offset < offsets.end
                    };
                    self.fetched.extend(fetched.batches.into_iter().filter(overlaps));
                    continue;
                }
                Ok(SourceBatches { corruption: Some(reason), .. }) => {
                    return Err(self.log.failure(&format!(
                        "the batch at offset {} is corrupt: {reason}",
                        self.offsets.start
                    )));
                }
                Ok(_) => self.log.failure(&format!(
                    "the leader sends no records at offset {}",
                    self.offsets.start
                )),
                Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                    let reason =
                        format!("offset {} was deleted during the command", self.offsets.start);
                    return Err(self.log.failure(&reason).with_hint("Repeat the command."));
                }
                Err(error) if error.is_retriable() => {
                    client.forget_topic(self.log.topic);
                    self.log.locate(error)
                }
                Err(error) => return Err(self.log.locate(error)),
            };

            if start.elapsed() > client.options().api_timeout {
                return Err(problem);
            }
            tokio::time::sleep(BACKOFF).await;
        }
        Ok(self.fetched.pop_front())
    }
}
