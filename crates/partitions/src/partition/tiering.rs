//! A partition's part in tiered storage. Crate `tiering` makes the decisions and accesses the store.
//!
//! A remote read never waits, and runs without the partition's lock. If its data is not cached it is pending, and the
//! partition's readers are woken once the download has finished.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use ottla_log::{ExportJob, LocalRetention, RestartState, Storage, TimestampedOffset};
use ottla_replica::Replica;
use ottla_tier::{
    LogView, Plan, Policy, ReadRequest, RemoteRecords, RemoteSegment, ReplicaView, TopicIdPartition,
};
use ottla_types::{ErrorCode, Offset, Timestamp};

use super::{FetchIsolation, Partition, PartitionInner, usable_replica};

/// The error while the remote segments are not known yet. It is retriable, and Kafka uses it too.
pub const REMOTE_NOT_READY: ErrorCode = ErrorCode::ReplicaNotAvailable;

/// A broker's access to remote segments.
pub trait RemoteStorage: Debug + Send + Sync {
    /// Reads batches from before the local log start offset.
    fn read(&self, log: &LogView, request: &ReadRequest) -> Poll<Result<RemoteRecords, ErrorCode>>;

    /// The first record before the local log start offset with a timestamp of `target` or later.
    fn find_timestamp(
        &self,
        log: &LogView,
        target: Timestamp,
    ) -> Poll<Result<Option<TimestampedOffset>, ErrorCode>>;

    /// See [`RemoteReader::find_max_timestamp`](ottla_tier::RemoteReader::find_max_timestamp).
    fn find_max_timestamp(
        &self,
        log: &LogView,
        floor: Timestamp,
    ) -> Poll<Result<Option<TimestampedOffset>, ErrorCode>>;

    /// The offset after the last one that has been copied; `None` if the log has no remote segment.
    fn copied_to(&self, log: &LogView) -> Result<Option<Offset>, ErrorCode>;

    /// See [`RemoteReader::restart_candidates`](ottla_tier::RemoteReader::restart_candidates).
    fn restart_candidates(
        &self,
        log: &LogView,
        leader_local_start: Offset,
    ) -> Result<Vec<RemoteSegment>, ErrorCode>;

    /// The leader epochs and the producer state at the end of a segment.
    fn restart_state(
        &self,
        partition: &TopicIdPartition,
        segment: &RemoteSegment,
    ) -> Poll<Result<RestartState, ErrorCode>>;
}

/// Boxed, so that it takes only one word in a partition that is not tiered.
#[derive(Debug)]
pub(super) struct AttachedStorage(Arc<dyn RemoteStorage>);

/// The configs of a tiered partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TieringSettings {
    pub(crate) local: LocalRetention,
    pub(crate) policy: Policy,
}

/// A remote read that was prepared under the partition's lock.
pub(super) struct RemoteRead {
    storage: Arc<dyn RemoteStorage>,
    log: LogView,
    request: ReadRequest,
}

impl RemoteRead {
    /// Returns `None` while the read is pending.
    pub(super) fn run(&self) -> Result<Option<RemoteRecords>, ErrorCode> {
        match self.storage.read(&self.log, &self.request) {
            Poll::Ready(read) => read.map(Some),
            Poll::Pending => Ok(None),
        }
    }
}

impl<S: Storage> PartitionInner<S> {
    /// The remote storage and a snapshot of the log, for use without the lock.
    pub(super) fn remote(&self) -> Result<(Arc<dyn RemoteStorage>, LogView), ErrorCode> {
        self.remote_storage
            .as_ref()
            .map(|it| it.0.clone())
            .zip(self.log().map(LogView::of))
            .ok_or(REMOTE_NOT_READY)
    }
}

impl<S: Storage> Partition<S> {
    /// Prepares a read of `offsets`, which start before the local log start offset.
    pub(super) fn prepare_remote_read(
        &self,
        state: &mut PartitionInner<S>,
        offsets: Range<Offset>,
        max_bytes: usize,
        at_least_one: bool,
        isolation: FetchIsolation,
    ) -> Result<RemoteRead, ErrorCode> {
        let (storage, log) = state.remote()?;

        let mut request = ReadRequest::default();
        request.offset = offsets.start;
        request.until = offsets.end;
        request.max_bytes = max_bytes;
        request.at_least_one = at_least_one;

        if isolation == FetchIsolation::LastStable {
            let aborted = usable_replica(&mut state.replica)?
                .log_mut()
                .aborted_between(offsets.start, log.local_start);
            request.aborted_locally =
                Some(aborted.map_err(|error| self.handle_read_error(&error))?);
        }

        Ok(RemoteRead { storage, log, request })
    }

    pub(crate) fn is_tiered(&self) -> bool {
        self.config.load().tiering.is_some()
    }

    /// The topic's tiered storage settings. Without tiered storage, they delete any remaining remote segments.
    pub fn tier_policy(&self) -> Policy {
        let config = self.config.load();
        let mut policy = config.tiering.map(|it| it.policy).unwrap_or_default();
        policy.delete_delay = config.file_delete_delay;
        policy
    }

    /// `retention.bytes` and `local.retention.bytes` of a tiered topic; `None` for no limit.
    pub fn tier_size_limits(&self) -> [Option<u64>; 2] {
        self.config
            .load()
            .tiering
            .map_or([None; 2], |it| [it.policy.retention_bytes, it.local.bytes])
    }

    /// Lets the partition read its remote segments. Returns false if it has to be retried because the lock is stuck.
    pub fn attach_remote_storage(&self, storage: Arc<dyn RemoteStorage>) -> bool {
        self.lock_for_read()
            .map(|mut state| state.remote_storage = Some(Box::new(AttachedStorage(storage))))
            .is_ok()
    }

    /// The remote storage and a snapshot of the log, if the log is tiered.
    pub(crate) fn remote_storage(&self) -> Result<(Arc<dyn RemoteStorage>, LogView), ErrorCode> {
        let state = self.lock_for_read()?;
        state.log().filter(|log| log.is_tiered()).ok_or(REMOTE_NOT_READY)?;
        state.remote()
    }

    /// Returns `None` if the log has failed, the partition is deleted or the lock is stuck.
    fn with_usable_replica<T>(&self, f: impl FnOnce(&mut Replica<S>) -> T) -> Option<T> {
        usable_replica(&mut self.lock_for_read().ok()?.replica).ok().map(f)
    }

    /// See [`ReplicaView::fingerprint`]; `None` if the replica is unavailable.
    pub fn tier_fingerprint(&self) -> Option<u64> {
        self.with_usable_replica(ReplicaView::fingerprint)
    }

    /// A snapshot of the replica; `None` if it is unavailable.
    pub fn tier_view(&self) -> Option<ReplicaView> {
        self.with_usable_replica(ReplicaView::of)
    }

    /// Applies a plan, and returns whether the log start offset has advanced.
    pub fn apply_tier_plan(&self, plan: &Plan) -> bool {
        let Ok(mut state) = self.lock_for_read() else { return false };
        let Ok(replica) = usable_replica(&mut state.replica) else { return false };
        let has_advanced = plan.apply(replica).unwrap_or_else(|error| {
            self.handle_log_error(&mut state, &error);
            false
        });
        if has_advanced {
            state.waiting.wake_fetches();
            state.waiting.replicas.mark_changed();
        }
        has_advanced
    }

    /// Prepares the copy that a plan asks for; `None` if it is no longer possible.
    pub fn prepare_tier_copy(
        &self,
        plan: &Plan,
    ) -> Result<Option<ExportJob<S>>, ottla_log::LogError> {
        let prepared = self.with_usable_replica(|replica| plan.prepare_copy(replica));
        prepared.unwrap_or(Ok(None)).inspect_err(|error| self.report_failure(error))
    }

    /// Applies local retention to the oldest segment of a tiered log.
    pub(crate) fn delete_local_segment(
        &self,
        now: ottla_types::WallTime,
    ) -> Option<ottla_log::DeletedFiles<S>> {
        if !self.is_tiered() {
            return None;
        }
        let mut state = self.state.lock();
        // The checkpoints were lowered for the segment that the truncation ends in, so that segment must stay.
        if state.truncating_to.is_some() {
            return None;
        }
        let deleted = state.healthy_log()?.delete_local_segment(now, self.high_watermark());
        state.waiting.replicas.mark_changed();
        deleted.unwrap_or_else(|error| {
            self.handle_log_error(&mut state, &error);
            None
        })
    }
}
