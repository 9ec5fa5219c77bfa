//! Serves the partitions' remote reads, and runs their downloads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Poll, ready};

use bytes::Bytes;
use ottla_log::{RestartState, TimestampedOffset};
use ottla_metrics::{Definition, table};
use ottla_partitions::{REMOTE_NOT_READY, RemoteStorage};
use ottla_tier::{
    Download, Event, LogView, PartitionSegments, ReadError, ReadRequest, RemoteLog, RemoteRecords,
    RemoteSegment, SegmentState, TopicIdPartition,
};
use ottla_types::{ErrorCode, Offset, Timestamp};

use crate::context::Context;

/// A smaller slice of a block is copied into a response, because it would keep the whole block in memory.
const SHARED_BYTES_MIN: usize = 128 << 10;

#[derive(Debug)]
pub(crate) struct RemoteReads {
    context: Arc<Context>,
    /// The bytes of records in responses that have not been sent yet. They are not part of the cache, so they get a
    /// limit of the same size.
    unsent_bytes: Arc<AtomicUsize>,
}

/// Records that count as unsent for as long as they exist.
struct UnsentRecords(Bytes, Arc<AtomicUsize>);

impl AsRef<[u8]> for UnsentRecords {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for UnsentRecords {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len(), Relaxed);
    }
}

impl RemoteReads {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, unsent_bytes: Arc::default() }
    }

    /// Starts the downloads that a read has caused, and turns its error into a retriable error code.
    fn finish<T>(
        &self,
        partition: &TopicIdPartition,
        errors: &'static Definition,
        read: Poll<Result<T, ReadError>>,
    ) -> Poll<Result<T, ErrorCode>> {
        for download in self.context.reader.take_downloads() {
            self.context.runtime.spawn(run_download(self.context.clone(), download));
        }

        read.map_err(|error| {
            if matches!(error, ReadError::Missing(_))
                && !self.context.metadata.is_current(partition.id())
            {
                return REMOTE_NOT_READY;
            }

            self.context.mark(errors, partition, 1);
            // Each text has its own rate limit, so that one cause does not hide another.
            let problem = match error {
                ReadError::Missing(_) => "failed to read from remote storage: metadata is missing",
                ReadError::Corrupt { .. } => {
                    "failed to read from remote storage: an object is corrupt"
                }
                ReadError::KeyUnavailable { .. } => {
                    "failed to read from remote storage: a key pair is missing"
                }
                _ => "failed to read from remote storage",
            };
            self.context.warn(problem, partition, &error);
            ErrorCode::KafkaStorageError
        })
    }

    /// Reads the batch at `offset` of a segment that the catalog lacks.
    pub(crate) fn read_unknown(
        &self,
        log: &LogView,
        segment: &RemoteSegment,
        offset: Offset,
    ) -> Poll<Result<Bytes, ErrorCode>> {
        let mut segments = PartitionSegments::default();
        segments.apply(Event::CopyStarted(segment.clone()));
        segments.apply(Event::update(segment, SegmentState::CopyFinished));
        let mut log = log.clone();
        log.local_start = segment.offsets.end;

        let mut request = ReadRequest::default();
        request.offset = offset;
        request.until = offset.next();
        request.at_least_one = true;

        let now = self.context.node.clock.now();
        let read = self.context.reader.read(RemoteLog::new(&log, &segments), &request, now);
        self.finish(&log.partition, &table::REMOTE_FETCH_ERRORS, read).map_ok(|it| it.to_bytes())
    }

    fn require_current_catalog(&self, log: &LogView) -> Result<(), ErrorCode> {
        self.context.metadata.is_current(log.partition.id()).then_some(()).ok_or(REMOTE_NOT_READY)
    }
}

/// Runs a download, and wakes the reads that wait for it.
async fn run_download(context: Arc<Context>, download: Download) {
    let started = context.node.clock.now();
    let store = context.store.clone();
    let aborted = download.aborted();
    let transfer = context.transfers.spawn(async move { download.run(&store).await });
    let downloaded = match transfer.await {
        Ok(downloaded) => downloaded,
        // The panic hook has printed the cause.
        Err(error) if error.is_panic() => aborted,
        // The broker is stopping.
        Err(_) => return,
    };

    context
        .node
        .metrics
        .histogram(&table::REMOTE_READER_TIME, &[])
        .record_time(context.node.clock.now().since(started));

    let to_wake = context.reader.complete(downloaded, context.node.clock.now());
    let Some(partitions) = context.partitions.upgrade() else { return };
    for partition in to_wake.into_iter().filter_map(|id| partitions.by_id(id)) {
        partition.wake_readers();
    }
}

impl RemoteStorage for RemoteReads {
    fn read(&self, log: &LogView, request: &ReadRequest) -> Poll<Result<RemoteRecords, ErrorCode>> {
        let context = &*self.context;
        let partition = &log.partition;
        // As in Kafka, a throttled fetch gets no records and no error. It reads again when its wait is over.
        if context.fetch_throttle.delay().is_some() {
            return Poll::Pending;
        }

        // Consumers that do not read their responses must not stop the others, so each fetch still gets one batch.
        let mut request = request.clone();
        if context.config().cache_bytes < self.unsent_bytes.load(Relaxed) as u64 {
            request.max_bytes = 0;
        }

        let segments = context.metadata.segments(partition.id());
        let read =
            context.reader.read(RemoteLog::new(log, &segments), &request, context.node.clock.now());
        let read = ready!(self.finish(partition, &table::REMOTE_FETCH_ERRORS, read));
        context.mark(&table::REMOTE_FETCH_REQUESTS, partition, 1);

        let mut found = read?;
        let len = found.size_bytes();
        context.mark(&table::REMOTE_FETCH_BYTES, partition, len as u64);
        context.fetch_throttle.record(len);

        // The records count as unsent until they are dropped.
        self.unsent_bytes.fetch_add(len, Relaxed);
        for part in &mut found.parts {
            let records = if part.len() < SHARED_BYTES_MIN {
                Bytes::copy_from_slice(part)
            } else {
                part.clone()
            };
            *part = Bytes::from_owner(UnsentRecords(records, self.unsent_bytes.clone()));
        }
        Poll::Ready(Ok(found))
    }

    fn find_timestamp(
        &self,
        log: &LogView,
        target: Timestamp,
    ) -> Poll<Result<Option<TimestampedOffset>, ErrorCode>> {
        let context = &*self.context;
        let segments = self.context.metadata.segments(log.partition.id());
        let found = context.reader.find_timestamp(
            RemoteLog::new(log, &segments),
            target,
            context.node.clock.now(),
        );
        self.finish(&log.partition, &table::REMOTE_FETCH_ERRORS, found)
    }

    fn find_max_timestamp(
        &self,
        log: &LogView,
        floor: Timestamp,
    ) -> Poll<Result<Option<TimestampedOffset>, ErrorCode>> {
        let context = &*self.context;
        let segments = context.metadata.segments(log.partition.id());
        let found = context.reader.find_max_timestamp(
            RemoteLog::new(log, &segments),
            floor,
            context.node.clock.now(),
        );

        self.finish(&log.partition, &table::REMOTE_FETCH_ERRORS, found)
    }

    fn copied_to(&self, log: &LogView) -> Result<Option<Offset>, ErrorCode> {
        self.require_current_catalog(log)?;
        Ok(RemoteLog::new(log, &self.context.metadata.segments(log.partition.id())).copied_to())
    }

    fn restart_candidates(
        &self,
        log: &LogView,
        leader_local_start: Offset,
    ) -> Result<Vec<RemoteSegment>, ErrorCode> {
        self.require_current_catalog(log)?;
        let segments = self.context.metadata.segments(log.partition.id());
        let prefers_latest = self.context.config().followers_skip_copied;
        Ok(self.context.reader.restart_candidates(&segments, leader_local_start, prefers_latest))
    }

    fn restart_state(
        &self,
        partition: &TopicIdPartition,
        segment: &RemoteSegment,
    ) -> Poll<Result<RestartState, ErrorCode>> {
        let state =
            self.context.reader.restart_state(partition, segment, self.context.node.clock.now());
        let state = ready!(self.finish(partition, &table::REMOTE_RESTART_ERRORS, state));
        self.context.mark(&table::REMOTE_RESTARTS, partition, 1);
        Poll::Ready(state)
    }
}
