//! A partition replica on a simulated disk. It wraps the real [`ottla_replica::Replica`] and turns its changes into
//! events for the invariants. A list of waiting producers replaces the broker's delayed requests.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::storage::SimStorage;
use ottla_log::{
    Admission, AppendError, AppendOrigin, FlushJob, PartitionLog, PendingSegmentDeletion,
};
use ottla_record::{Batch, Batches};
use ottla_replica::{
    Changes, Durability, EpochEnd, FollowError, FollowerFetch, IsrRequest, IsrResponse,
    LeaderFetchResponse, Position, PositionCheck, Replication, RoleChange, Settings, TruncateError,
    check_epoch,
};
use ottla_types::{ErrorCode, MonoTime, NodeId, Offset, WallTime};

use crate::event::{BatchId, BrokerEvent};

/// The maximum size of one fetch; small, so that followers lag.
const FETCH_BYTES: usize = 2_000;

/// A leader's response for one partition of a follower's fetch.
#[derive(Clone, Debug)]
pub(crate) enum PartitionResponse {
    Records { high_watermark: Offset, log_start: Offset, records: Bytes },
    Diverging(EpochEnd),
    OutOfRange { start: Offset, end: Offset },
    Rejected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchOutcome {
    Unchanged,
    Appended,
    Stale,
    Failed,
    Truncate(Truncation),
    /// The log must be truncated fully and restarted at this offset before the response can be applied.
    RestartAt(Offset),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Truncation {
    To(Offset),
    FullyAndStartAt(Offset),
}

/// A produce request that waits for its records to be committed.
#[derive(Clone, Debug)]
pub(crate) struct DelayedProduce {
    pub(crate) end: Offset,
    pub(crate) batch: BatchId,
    /// The address that receives the response, and the request id.
    pub(crate) reply_to: Option<(usize, u64)>,
}

pub(crate) struct NewBatch {
    pub(crate) records: Bytes,
    pub(crate) origin: AppendOrigin,
    pub(crate) admission: Admission,
}

type RealReplica = ottla_replica::Replica<SimStorage>;

/// A simulated replica. It dereferences to the real one, whose own methods record no events.
pub(crate) struct Replica {
    core: RealReplica,
    /// The sync in progress.
    pub(crate) sync: Option<FlushJob<SimStorage>>,
    pub(crate) delayed_produces: Vec<DelayedProduce>,
    /// The events since they were last collected.
    pub(crate) broker_events: Vec<BrokerEvent>,
}

impl Deref for Replica {
    type Target = RealReplica;

    fn deref(&self) -> &RealReplica {
        &self.core
    }
}

impl DerefMut for Replica {
    fn deref_mut(&mut self) -> &mut RealReplica {
        &mut self.core
    }
}

impl Replica {
    pub(crate) fn new(
        log: PartitionLog<SimStorage>,
        replication: &Replication,
        settings: Settings,
        checkpoint: Offset,
        now: MonoTime,
    ) -> Self {
        let core = RealReplica::new(log, replication, settings, Some(checkpoint), now);
        let mut replica =
            Self { core, sync: None, delayed_produces: Vec::new(), broker_events: Vec::new() };
        let (start, end) = (replica.log().log_start_offset(), replica.log().end_offset());
        let batches = replica.read_batch_ids(start, end);
        let synced = replica.log().flushed_to().0;
        replica.broker_events.push(BrokerEvent::Opened {
            start: start.0,
            synced_to: synced,
            batches,
        });
        replica.record_role();
        replica
    }

    /// Returns the log, so that it can be deleted.
    pub(crate) fn into_log(self) -> PartitionLog<SimStorage> {
        self.core.into_log()
    }

    fn record_role(&mut self) {
        if let Some(leader) = self.core.leader() {
            self.broker_events.push(BrokerEvent::BecameLeader { epoch: leader.epoch().0 });
        }
    }

    /// Emits events for a new high watermark or log start offset; returns true if an ISR change must be requested.
    fn record_changes(&mut self, changes: &Changes) -> bool {
        if let Some(to) = changes.committed {
            let leader_epoch = self.core.leader().map(|leader| leader.epoch().0);
            let synced = self.settings().durability == Durability::Fsync;
            self.broker_events.push(BrokerEvent::Committed {
                to: to.0,
                leader_epoch,
                requires_sync: synced,
            });
        }
        if let Some(start) = changes.log_start {
            self.broker_events.push(BrokerEvent::LogStartAdvanced { start: start.0 });
        }
        changes.isr_wanted
    }

    /// Reads the ids of the batches between two offsets from the log.
    fn read_batch_ids(&mut self, from: Offset, to: Offset) -> Vec<BatchId> {
        let mut found = Vec::new();
        let mut next = from;
        while next < to {
            let bytes = self.log_mut().read_bytes(next, 1 << 20, to).expect("the disk can be read");
            found.extend(batch_ids(&bytes));
            let last = found.last().expect("a read makes progress");
            next = Offset(last.end);
        }
        found
    }

    /// Applies new metadata; returns true if an ISR change must be requested.
    pub(crate) fn apply_metadata(&mut self, new: &Replication, now: MonoTime) -> bool {
        let (transition, changes) = self.core.apply_metadata(new, now);
        match transition {
            RoleChange::LeadsOn => {}
            RoleChange::Leads => self.record_role(),
            // A real broker responds to the delayed produce requests with NOT_LEADER_OR_FOLLOWER.
            RoleChange::Follows { .. } => self.delayed_produces.clear(),
        }
        self.record_changes(&changes)
    }

    /// Appends a batch and returns its id in the log. For a duplicate, returns the id of the original batch.
    pub(crate) fn append(
        &mut self,
        batch: NewBatch,
        acks_all: bool,
        now: WallTime,
    ) -> Result<BatchId, ErrorCode> {
        let NewBatch { records, origin, admission } = batch;
        if acks_all {
            self.core.check_min_isr().map_err(|_| ErrorCode::NotEnoughReplicas)?;
        }
        let config = Arc::clone(self.log().config());
        let prepared = config.prepare(records, origin, now).expect("the batch is valid");
        let appended = self.core.append(&[prepared.with_admission(admission)], now);
        let (mut results, changes) = appended.ok_or(ErrorCode::NotLeaderOrFollower)?;
        let info = results
            .pop()
            .expect("there is one result per batch")
            .map_err(|error| append_error_code(&error))?;
        let appended = self.read_batch_ids(info.base_offset, info.last_offset.next());
        let batch = *appended.last().expect("the appended batch is in the log");
        if changes.grown {
            self.broker_events.push(BrokerEvent::Appended(appended));
        }
        self.record_changes(&changes);
        Ok(batch)
    }

    /// Removes and returns the produce requests whose records are committed.
    pub(crate) fn take_committed_produces(&mut self) -> Vec<DelayedProduce> {
        let committed = self.high_watermark();
        let is_committed = |waiting: &DelayedProduce| waiting.end <= committed;
        let (done, waiting) =
            std::mem::take(&mut self.delayed_produces).into_iter().partition(is_committed);
        self.delayed_produces = waiting;
        done
    }

    /// Serves a follower's fetch; the flag is true if an ISR change must be requested. `follower_state` is `None` when
    /// a delayed fetch is read again, because the follower's position was recorded when the fetch arrived.
    pub(crate) fn serve_follower_fetch(
        &mut self,
        position: &Position,
        follower_state: Option<&FollowerFetch>,
        now: MonoTime,
    ) -> (PartitionResponse, bool) {
        let rejected = (PartitionResponse::Rejected, false);
        let Some(leader) = self.core.leader() else { return rejected };
        if check_epoch(leader.epoch(), Some(position.leader_epoch)).is_err() {
            return rejected;
        }
        let (start, end) = (self.log().log_start_offset(), self.log().end_offset());
        match self.core.check_fetch_position(position.offset, position.last_epoch) {
            PositionCheck::Within => {}
            PositionCheck::Diverging(epoch_end) => {
                return (PartitionResponse::Diverging(epoch_end), false);
            }
            PositionCheck::Outside => return (PartitionResponse::OutOfRange { start, end }, false),
        }
        let mut needs_isr_change = false;
        if let Some(follower_state) = follower_state {
            let Ok(changes) = self.core.on_read_ahead_fetch(follower_state, position.offset, now)
            else {
                return rejected;
            };
            needs_isr_change = self.record_changes(&changes);
        }
        let read = |log: &mut PartitionLog<_>| log.read_bytes(position.offset, FETCH_BYTES, end);
        let records = match position.offset < end {
            true => read(self.log_mut()).expect("the disk can be read"),
            false => Bytes::new(),
        };
        let high_watermark = self.high_watermark();
        (PartitionResponse::Records { high_watermark, log_start: start, records }, needs_isr_change)
    }

    pub(crate) fn apply_fetch_response(
        &mut self,
        sent: &Position,
        response: PartitionResponse,
        now: WallTime,
    ) -> FetchOutcome {
        match response {
            PartitionResponse::Records { high_watermark, log_start, records } => {
                let (high_watermark, log_start) = (Some(high_watermark), Some(log_start));
                self.append_fetched_records(
                    sent,
                    LeaderFetchResponse { high_watermark, log_start, records },
                    now,
                )
            }
            PartitionResponse::Diverging(epoch_end) => {
                FetchOutcome::Truncate(Truncation::To(self.core.truncation_point(epoch_end)))
            }
            PartitionResponse::OutOfRange { end, .. } if end < sent.offset => {
                FetchOutcome::Truncate(Truncation::To(end))
            }
            PartitionResponse::OutOfRange { start, .. } if sent.offset < start => {
                FetchOutcome::Truncate(Truncation::FullyAndStartAt(start))
            }
            PartitionResponse::OutOfRange { .. } | PartitionResponse::Rejected => {
                FetchOutcome::Failed
            }
        }
    }

    fn append_fetched_records(
        &mut self,
        sent: &Position,
        fetched: LeaderFetchResponse,
        now: WallTime,
    ) -> FetchOutcome {
        let before = self.log().end_offset();
        match self.core.append_from_leader(sent, fetched, now) {
            Ok(changes) => {
                if changes.grown {
                    // The leader may have deleted part of the first batch.
                    let from = before.max(self.log().log_start_offset());
                    let appended = self.read_batch_ids(from, self.log().end_offset());
                    self.broker_events.push(BrokerEvent::Appended(appended));
                }
                self.record_changes(&changes);
                if changes.grown { FetchOutcome::Appended } else { FetchOutcome::Unchanged }
            }
            Err(FollowError::Moved) => FetchOutcome::Stale,
            Err(FollowError::Begins(first)) => FetchOutcome::RestartAt(first),
            Err(FollowError::Refused(AppendError::Disk { .. }) | FollowError::Failed) => {
                panic!("the simulated disk does not fail")
            }
            Err(FollowError::Refused(_)) => FetchOutcome::Failed,
        }
    }

    /// Deletes records before an offset, at most up to the high watermark.
    pub(crate) fn delete_records_before(&mut self, before: Offset) {
        if self.log().log_start_offset() < before {
            let start = self.core.delete_records(before);
            let start = start.expect("committed records can be deleted");
            self.broker_events.push(BrokerEvent::LogStartAdvanced { start: start.0 });
        }
    }

    /// Finds the segments that contain only deleted records.
    pub(crate) fn find_expired(&mut self, now: WallTime) -> Option<PendingSegmentDeletion> {
        let committed = self.high_watermark();
        self.log_mut().expire(now, committed).expect("the simulated disk does not fail")
    }

    pub(crate) fn delete_expired(&mut self, expiry: PendingSegmentDeletion) {
        let expired = self.log_mut().delete_expired(expiry);
        if let Some(files) = expired.expect("the simulated disk does not fail") {
            files.remove().expect("the simulated disk does not fail");
        }
    }

    pub(crate) fn truncate(&mut self, sent: &Position, truncation: Truncation, now: WallTime) {
        let truncation = match truncation {
            Truncation::To(to) => self.core.truncate(sent, to, now),
            Truncation::FullyAndStartAt(start) => {
                self.core.truncate_fully_and_start_at(sent, start, now)
            }
        };
        match truncation {
            Ok(truncation) => self
                .broker_events
                .push(BrokerEvent::Truncated { start: truncation.start.0, end: truncation.end.0 }),
            Err(TruncateError::Moved) => {}
            Err(TruncateError::Log(error)) => panic!("the simulated disk does not fail: {error}"),
        }
    }

    pub(crate) fn complete_sync(&mut self) {
        let Some(job) = self.sync.take() else { return };
        let outcome = job.run();
        let changes = self.core.complete_flush(job, outcome);
        let changes = changes.expect("the simulated disk does not fail");
        self.broker_events.push(BrokerEvent::Synced { to: self.log().flushed_to().0 });
        self.record_changes(&changes);
    }

    /// Syncs and closes the log for a clean shutdown.
    pub(crate) fn close(&mut self) {
        // First complete the sync in progress, as the broker's flusher does: closing the log does not write data that a
        // flush job has already taken over.
        self.complete_sync();
        let changes = self.core.close().expect("the simulated disk does not fail");
        self.record_changes(&changes);
    }

    /// Checks for lagging followers; returns true if an ISR shrink must be requested.
    pub(crate) fn check_followers(&mut self, now: MonoTime) -> bool {
        let changes = self.core.check_followers(now);
        self.record_changes(&changes)
    }

    /// Handles a broker that was fenced or removed.
    pub(crate) fn handle_broker_gone(&mut self, node: NodeId) {
        let changes = self.core.on_broker_inactive(node);
        self.record_changes(&changes);
    }

    /// Applies the controller's AlterPartition response; returns true if another request is needed.
    pub(crate) fn handle_isr_response(
        &mut self,
        request: &IsrRequest,
        response: IsrResponse,
    ) -> bool {
        let changes = self.core.on_isr_response(request, response);
        self.record_changes(&changes)
    }
}

/// The error code to return to a producer or coordinator.
fn append_error_code(error: &AppendError) -> ErrorCode {
    match error {
        AppendError::ProducerFenced { .. } => ErrorCode::InvalidProducerEpoch,
        AppendError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        AppendError::NoTransaction(_) => ErrorCode::InvalidTxnState,
        AppendError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
        error => panic!("unexpected error when appending a valid batch: {error}"),
    }
}

pub(super) fn batch_ids(records: &Bytes) -> Vec<BatchId> {
    let unwrap_batch = |batch: Result<Batch, _>| batch.expect("the log holds valid batches");
    Batches::new(records.clone()).map(|batch| BatchId::of(unwrap_batch(batch).bytes())).collect()
}
