//! A partition replica on a simulated disk. It wraps the real [`ottla_replica::Replica`] and turns its changes into
//! events for the invariants. A list of waiting producers replaces the broker's delayed requests.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::storage::SimStorage;
use ottla_log::{Admission, AppendError, AppendOrigin, Expiry, FlushJob, PartitionLog};
use ottla_record::{Batch, Batches};
use ottla_replica::{
    Changes, CutError, Durability, EpochEnd, Fetched, FollowError, FromLeader, IsrAnswer,
    IsrRequest, Position, Replication, Settings, Standing, Turn, check_epoch,
};
use ottla_types::{ErrorCode, MonoTime, NodeId, Offset, WallTime};

use crate::event::{BatchId, BrokerEvent};

/// The maximum size of one fetch; small, so that followers lag.
const FETCH_BYTES: usize = 2_000;

/// A leader's response for one partition of a follower's fetch.
#[derive(Clone, Debug)]
pub(crate) enum FetchAnswer {
    Records { high_watermark: Offset, log_start: Offset, records: Bytes },
    Parted(EpochEnd),
    Outside { start: Offset, end: Offset },
    Refused,
}

/// The outcome of applying a fetch response on a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    Nothing,
    Grown,
    Moved,
    Failed,
    /// The log must be truncated first.
    Cut(Cut),
    /// The log must be truncated fully and restarted at this offset before the response can be applied.
    Begins(Offset),
}

/// How to truncate a follower's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    To(Offset),
    StartOver(Offset),
}

/// A produce request that waits for its records to be committed.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    pub(crate) end: Offset,
    pub(crate) batch: BatchId,
    /// The address that receives the response, and the request id.
    pub(crate) reply: Option<(usize, u64)>,
}

/// A batch for the leader to append.
pub(crate) struct NewBatch {
    pub(crate) records: Bytes,
    pub(crate) origin: AppendOrigin,
    pub(crate) admission: Admission,
}

type Core = ottla_replica::Replica<SimStorage>;

/// A simulated replica. Read-only access goes to the real replica through `Deref`.
pub(crate) struct Replica {
    core: Core,
    /// The sync in progress.
    pub(crate) sync: Option<FlushJob<SimStorage>>,
    pub(crate) waiting: Vec<Waiting>,
    /// The events since they were last collected.
    pub(crate) broker_events: Vec<BrokerEvent>,
}

impl Deref for Replica {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl DerefMut for Replica {
    fn deref_mut(&mut self) -> &mut Core {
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
        let core = Core::new(log, replication, settings, Some(checkpoint), now);
        let mut replica = Self { core, sync: None, waiting: Vec::new(), broker_events: Vec::new() };
        let (start, end) = (replica.log().log_start_offset(), replica.log().end_offset());
        let batches = replica.batches(start, end);
        let synced = replica.log().flushed_to().0;
        replica.broker_events.push(BrokerEvent::Opened { start: start.0, synced, batches });
        replica.note_role();
        replica
    }

    /// Returns the log, so that it can be deleted.
    pub(crate) fn into_log(self) -> PartitionLog<SimStorage> {
        self.core.into_log()
    }

    fn note_role(&mut self) {
        if let Some(leader) = self.core.leader() {
            self.broker_events.push(BrokerEvent::Leads { epoch: leader.epoch().0 });
        }
    }

    /// Records changes as events; returns true if an ISR change must be requested.
    fn note(&mut self, changes: &Changes) -> bool {
        if let Some(to) = changes.committed {
            let leads = self.core.leader().map(|leader| leader.epoch().0);
            let synced = self.settings().durability == Durability::Fsync;
            self.broker_events.push(BrokerEvent::Committed { to: to.0, leads, synced });
        }
        if let Some(start) = changes.log_start {
            self.broker_events.push(BrokerEvent::Deleted { start: start.0 });
        }
        changes.isr_wanted
    }

    /// Reads the ids of the batches between two offsets from the log.
    fn batches(&mut self, from: Offset, to: Offset) -> Vec<BatchId> {
        let mut found = Vec::new();
        let mut next = from;
        while next < to {
            let bytes = self.log_mut().read_bytes(next, 1 << 20, to).expect("the disk can be read");
            found.extend(identities(&bytes));
            let last = found.last().expect("a read makes progress");
            next = Offset(last.end);
        }
        found
    }

    /// Applies new metadata; returns true if an ISR change must be requested.
    pub(crate) fn follow_metadata(&mut self, new: &Replication, now: MonoTime) -> bool {
        let (turn, changes) = self.core.follow(new, now);
        match turn {
            Turn::LeadsOn => {}
            Turn::Leads => self.note_role(),
            // A real broker responds to them with NOT_LEADER_OR_FOLLOWER.
            Turn::Follows { .. } => self.waiting.clear(),
        }
        self.note(&changes)
    }

    /// Appends a batch and returns its id in the log. For a duplicate, returns the id of the original batch.
    pub(crate) fn append(
        &mut self,
        batch: NewBatch,
        all: bool,
        now: WallTime,
    ) -> Result<BatchId, ErrorCode> {
        let NewBatch { records, origin, admission } = batch;
        if all {
            self.core.check_min_isr().map_err(|_| ErrorCode::NotEnoughReplicas)?;
        }
        let config = Arc::clone(self.log().config());
        let prepared = config.prepare(records, origin, now).expect("the batch is valid");
        let appended = self.core.append(&[prepared.admitted(admission)], now);
        let (mut results, changes) = appended.ok_or(ErrorCode::NotLeaderOrFollower)?;
        let info = results
            .pop()
            .expect("there is one result per batch")
            .map_err(|error| refusal(&error))?;
        let appended = self.batches(info.base_offset, info.last_offset.next());
        let batch = *appended.last().expect("the appended batch is in the log");
        if changes.grown {
            self.broker_events.push(BrokerEvent::Appended(appended));
        }
        self.note(&changes);
        Ok(batch)
    }

    /// Removes and returns the produce requests whose records are committed.
    pub(crate) fn answered(&mut self) -> Vec<Waiting> {
        let committed = self.high_watermark();
        let covered = |waiting: &Waiting| waiting.end <= committed;
        let (done, waiting) = std::mem::take(&mut self.waiting).into_iter().partition(covered);
        self.waiting = waiting;
        done
    }

    /// Serves a follower's fetch. `follower_state` is the state that the fetch reports, or `None` if a delayed fetch is
    /// served again. Also returns true if an ISR change must be requested.
    pub(crate) fn serve(
        &mut self,
        at: &Position,
        says: Option<&Fetched>,
        now: MonoTime,
    ) -> (FetchAnswer, bool) {
        let refused = (FetchAnswer::Refused, false);
        let Some(leader) = self.core.leader() else { return refused };
        if check_epoch(leader.epoch(), Some(at.leader_epoch)).is_err() {
            return refused;
        }
        let (start, end) = (self.log().log_start_offset(), self.log().end_offset());
        match self.core.standing(at.offset, at.last_epoch) {
            Standing::Within => {}
            Standing::Diverging(known) => return (FetchAnswer::Parted(known), false),
            Standing::Outside => return (FetchAnswer::Outside { start, end }, false),
        }
        let mut asks = false;
        if let Some(says) = says {
            let Ok(changes) = self.core.fetched(says, now) else { return refused };
            asks = self.note(&changes);
        }
        let read = |log: &mut PartitionLog<_>| log.read_bytes(at.offset, FETCH_BYTES, end);
        let records = match at.offset < end {
            true => read(self.log_mut()).expect("the disk can be read"),
            false => Bytes::new(),
        };
        let high_watermark = self.high_watermark();
        (FetchAnswer::Records { high_watermark, log_start: start, records }, asks)
    }

    /// Applies a leader's fetch response.
    pub(crate) fn take(&mut self, sent: &Position, answer: FetchAnswer, now: WallTime) -> Taken {
        match answer {
            FetchAnswer::Records { high_watermark, log_start, records } => {
                let (high_watermark, log_start) = (Some(high_watermark), Some(log_start));
                self.take_records(sent, FromLeader { high_watermark, log_start, records }, now)
            }
            FetchAnswer::Parted(leaders) => {
                Taken::Cut(Cut::To(self.core.truncation_point(leaders)))
            }
            FetchAnswer::Outside { end, .. } if end < sent.offset => Taken::Cut(Cut::To(end)),
            FetchAnswer::Outside { start, .. } if sent.offset < start => {
                Taken::Cut(Cut::StartOver(start))
            }
            FetchAnswer::Outside { .. } | FetchAnswer::Refused => Taken::Failed,
        }
    }

    fn take_records(&mut self, sent: &Position, fetched: FromLeader, now: WallTime) -> Taken {
        let before = self.log().end_offset();
        match self.core.append_from_leader(sent, fetched, now) {
            Ok(changes) => {
                if changes.grown {
                    // The leader may have deleted part of the first batch.
                    let from = before.max(self.log().log_start_offset());
                    let appended = self.batches(from, self.log().end_offset());
                    self.broker_events.push(BrokerEvent::Appended(appended));
                }
                self.note(&changes);
                if changes.grown { Taken::Grown } else { Taken::Nothing }
            }
            Err(FollowError::Moved) => Taken::Moved,
            Err(FollowError::Begins(first)) => Taken::Begins(first),
            Err(FollowError::Refused(AppendError::Disk { .. }) | FollowError::Failed) => {
                panic!("the simulated disk does not fail")
            }
            Err(FollowError::Refused(_)) => Taken::Failed,
        }
    }

    /// Deletes records before an offset, at most up to the high watermark.
    pub(crate) fn delete(&mut self, before: Offset) {
        if self.log().log_start_offset() < before {
            let start = self.core.delete_records(before);
            let start = start.expect("committed records can be deleted");
            self.broker_events.push(BrokerEvent::Deleted { start: start.0 });
        }
    }

    /// Finds the segments that contain only deleted records.
    pub(crate) fn expire(&mut self, now: WallTime) -> Option<Expiry> {
        let committed = self.high_watermark();
        self.log_mut().expire(now, committed).expect("the simulated disk does not fail")
    }

    /// Deletes the expired segments.
    pub(crate) fn delete_expired(&mut self, expiry: Expiry) {
        let expired = self.log_mut().delete_expired(expiry);
        if let Some(files) = expired.expect("the simulated disk does not fail") {
            files.remove().expect("the simulated disk does not fail");
        }
    }

    /// Truncates a follower's log.
    pub(crate) fn cut(&mut self, sent: &Position, cut: Cut, now: WallTime) {
        let cut = match cut {
            Cut::To(to) => self.core.truncate(sent, to, now),
            Cut::StartOver(start) => self.core.start_over(sent, start, now),
        };
        match cut {
            Ok(cut) => {
                self.broker_events.push(BrokerEvent::Cut { start: cut.start.0, end: cut.end.0 })
            }
            Err(CutError::Moved) => {}
            Err(CutError::Log(error)) => panic!("the simulated disk does not fail: {error}"),
        }
    }

    /// Completes the sync in progress.
    pub(crate) fn synced(&mut self) {
        let Some(job) = self.sync.take() else { return };
        let outcome = job.run();
        let changes = self.core.complete_flush(job, outcome);
        let changes = changes.expect("the simulated disk does not fail");
        self.broker_events.push(BrokerEvent::Synced { to: self.log().flushed_to().0 });
        self.note(&changes);
    }

    /// Syncs and closes the log for a clean shutdown.
    pub(crate) fn close(&mut self) {
        // First complete the sync in progress, as the broker's flusher does: closing the log does not write data that a
        // flush job has already taken over.
        self.synced();
        let changes = self.core.close().expect("the simulated disk does not fail");
        self.note(&changes);
    }

    /// Checks for lagging followers; returns true if an ISR shrink must be requested.
    pub(crate) fn check_followers(&mut self, now: MonoTime) -> bool {
        let changes = self.core.check_followers(now);
        self.note(&changes)
    }

    /// Handles a broker that was fenced or removed.
    pub(crate) fn broker_left(&mut self, node: NodeId) {
        let changes = self.core.broker_left(node);
        self.note(&changes);
    }

    /// Applies the controller's AlterPartition response; returns true if another request is needed.
    pub(crate) fn isr_answered(&mut self, request: &IsrRequest, answer: IsrAnswer) -> bool {
        let changes = self.core.isr_answered(request, answer);
        self.note(&changes)
    }
}

/// The error code to return to a producer or coordinator.
fn refusal(error: &AppendError) -> ErrorCode {
    match error {
        AppendError::ProducerFenced { .. } => ErrorCode::InvalidProducerEpoch,
        AppendError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        AppendError::NoTransaction(_) => ErrorCode::InvalidTxnState,
        AppendError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
        error => panic!("unexpected error when appending a valid batch: {error}"),
    }
}

/// The ids of the batches in `records`.
pub(super) fn identities(records: &Bytes) -> Vec<BatchId> {
    let whole = |batch: Result<Batch, _>| batch.expect("the log holds valid batches");
    Batches::new(records.clone()).map(|batch| BatchId::of(whole(batch).bytes())).collect()
}
