//! A shard: the transactional ids of one `__transaction_state` partition.
//!
//! This file checks the shard's phase and dispatches each request to the module that handles it. The state transitions
//! are methods of the types in [`crate::transaction`]; [`commit`] writes them to the log.

mod commit;
mod describe;
mod end;
mod init;
mod machine;
mod partitions;
mod timers;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use ottla_coordinator::{Phase, SkippedRecords};
use ottla_types::{MonoTime, Offset, ProducerId};

use crate::api::{Markers, Output, ProducerIdAndEpoch, Request, Response, TxnError};
use crate::config::TxnConfig;
use crate::journal::Journal;
use crate::records;
use crate::stats::Stats;
use crate::transaction::TransactionMetadata;
use crate::types::{Now, Token, TransactionalId};
use waiting::WaitingRequests;

#[derive(Debug, Default)]
struct TxnEntry {
    /// The committed state; `None` until the first record is committed.
    stage: Option<TransactionMetadata>,
    has_pending_change: bool,
}

impl TxnEntry {
    /// The committed state. Fails with `ConcurrentTransactions` while a change is pending or markers are being written.
    fn stable_stage(&self) -> Result<&TransactionMetadata, TxnError> {
        match &self.stage {
            Some(stage @ (TransactionMetadata::Idle(_) | TransactionMetadata::Open(_)))
                if !self.has_pending_change =>
            {
                Ok(stage)
            }
            _ => Err(TxnError::ConcurrentTransactions),
        }
    }
}

enum RequestOutcome {
    /// A response that is sent immediately.
    Respond(Response),
    /// A change, and the response to send when it is committed.
    Change(TransactionMetadata, Response),
    /// The request must wait for a new producer id.
    WantProducerId,
}

/// A preallocated producer id.
#[derive(Debug, Default)]
struct SpareProducerId {
    id: Option<ProducerId>,
    /// Whether a request needed a producer id and none was available.
    is_needed: bool,
    /// Whether [`Output::WantProducerId`] has already been returned.
    is_requested: bool,
}

impl SpareProducerId {
    fn take(&mut self) -> Option<ProducerId> {
        self.is_needed |= self.id.is_none();
        self.id.take()
    }
}

/// When the periodic checks are due; `None` if there is nothing to check.
#[derive(Debug, Default)]
struct Timers {
    /// The next check for timed-out transactions.
    timeout_check: Option<MonoTime>,
    /// The next check for expired transactional ids.
    expiration_check: Option<MonoTime>,
    /// When to retry the CompleteCommit and CompleteAbort records whose append failed.
    retry: Option<MonoTime>,
}

/// Coordinator of the transactional ids of one partition.
///
/// See the crate's documentation for how to drive it.
#[derive(Debug)]
pub struct TxnShard {
    phase: Phase,
    config: TxnConfig,
    ids: BTreeMap<TransactionalId, TxnEntry>,
    /// Ids with an open transaction.
    open: BTreeSet<TransactionalId>,
    journal: Journal,
    high_watermark: Offset,
    replies: VecDeque<(Token, Response)>,
    markers: VecDeque<Markers>,
    spare: SpareProducerId,
    /// Requests waiting for a producer id.
    awaiting_producer_id: VecDeque<(Token, Request)>,
    /// Requests waiting for the producer's previous transaction to complete.
    waiting: WaitingRequests,
    /// Ids whose markers are written, but whose completion record failed to append.
    completion_retries: BTreeSet<TransactionalId>,
    timers: Timers,
    skipped_records: SkippedRecords,
    failed_appends: u64,
}

impl TxnShard {
    /// Creates a shard in the loading phase: [`Self::replay`] every record in the partition, then call
    /// [`Self::on_loaded`].
    pub fn new(config: TxnConfig) -> Self {
        Self {
            phase: Phase::Loading,
            config,
            ids: BTreeMap::new(),
            open: BTreeSet::new(),
            journal: Journal::default(),
            high_watermark: Offset::ZERO,
            replies: VecDeque::new(),
            markers: VecDeque::new(),
            spare: SpareProducerId::default(),
            awaiting_producer_id: VecDeque::new(),
            waiting: WaitingRequests::default(),
            completion_retries: BTreeSet::new(),
            timers: Timers::default(),
            skipped_records: SkippedRecords::default(),
            failed_appends: 0,
        }
    }

    /// Replaces the configuration; running timers keep their deadlines.
    pub fn set_config(&mut self, config: TxnConfig) {
        self.config = config;
    }

    /// Applies a record from the log. A record that cannot be applied is added to [`Self::skipped_records`] with offset
    /// 0; [`ottla_coordinator::replay`] reports the real offset.
    ///
    /// # Panics
    /// If the shard is not loading.
    pub fn replay(&mut self, key: Option<&Bytes>, value: Option<&Bytes>) {
        self.replay_at(Offset::ZERO, key, value);
    }

    /// The records that were not applied during the load.
    pub fn skipped_records(&self) -> &SkippedRecords {
        &self.skipped_records
    }

    fn replay_at(&mut self, offset: Offset, key: Option<&Bytes>, value: Option<&Bytes>) {
        assert!(
            self.phase == Phase::Loading,
            "records can be replayed only while the shard is loading"
        );
        match records::decode(key, value) {
            Err(reason) => self.skipped_records.push(offset, reason),
            Ok((id, None)) => {
                self.ids.remove(&id);
            }
            Ok((id, stage)) => {
                self.ids.insert(id, TxnEntry { stage, has_pending_change: false });
            }
        }
    }

    /// Starts serving requests. All records before `end` must be replayed and committed. Transactions in PrepareCommit
    /// or PrepareAbort are resumed: their markers are written again.
    ///
    /// # Panics
    /// If the shard is not loading.
    pub fn on_loaded(&mut self, now: Now, end: Offset) {
        assert!(self.phase == Phase::Loading, "the shard is not loading");
        self.phase = Phase::Active;
        self.high_watermark = end;
        let ids: Vec<_> = self.ids.keys().cloned().collect();
        for id in ids {
            self.on_state_committed(now, &id);
        }
    }

    /// Handles a request. [`Self::poll_output`] returns the response, possibly after later calls.
    pub fn handle(&mut self, now: Now, request: Request, token: Token) {
        let deadline = now.mono.after(self.config.end_patience);
        self.handle_with_deadline(now, request, token, deadline);
    }

    fn handle_with_deadline(
        &mut self,
        now: Now,
        request: Request,
        token: Token,
        deadline: MonoTime,
    ) {
        let outcome = match self.phase {
            Phase::Loading => Err(TxnError::CoordinatorLoadInProgress),
            Phase::Closed => Err(TxnError::NotCoordinator),
            Phase::Active => self.dispatch(now, &request),
        };
        match outcome {
            Ok(RequestOutcome::Respond(response)) => self.replies.push_back((token, response)),
            Ok(RequestOutcome::Change(next, response)) => {
                let id =
                    request.id().expect("only a request with a transactional id changes state");
                self.write_change(id, Some(next), Some((token, response)));
            }
            Ok(RequestOutcome::WantProducerId) => {
                self.awaiting_producer_id.push_back((token, request))
            }
            Err(TxnError::ConcurrentTransactions)
                if waiting::should_wait(&request, now, deadline) =>
            {
                self.waiting.push(deadline, token, request);
            }
            Err(TxnError::ConcurrentTransactions) => {
                self.replies.push_back((token, request.refuse(self.busy_error(now, request.id()))));
            }
            Err(error) => self.replies.push_back((token, request.refuse(error))),
        }
    }

    /// Whether a record or the markers of `id` have been pending for longer than `commit_patience`.
    pub fn is_stalled(&self, now: Now, id: &TransactionalId) -> bool {
        self.busy_error(now, Some(id)) == TxnError::CoordinatorNotAvailable
    }

    /// The error for a request that is blocked by a pending change or by markers: `ConcurrentTransactions`, or after
    /// `commit_patience`, `CoordinatorNotAvailable`, which makes the client rediscover the coordinator.
    fn busy_error(&self, now: Now, id: Option<&TransactionalId>) -> TxnError {
        let timeout = self.config.commit_patience;
        let stage = id.and_then(|id| self.ids.get(id)).and_then(|entry| entry.stage.as_ref());
        let markers_overdue = stage.is_some_and(|stage| {
            matches!(stage, TransactionMetadata::Ending(ending) if ending.updated.plus(timeout) <= now.wall)
        });
        match markers_overdue || self.journal.is_commit_overdue(now.mono, timeout) {
            true => TxnError::CoordinatorNotAvailable,
            false => TxnError::ConcurrentTransactions,
        }
    }

    fn dispatch(&mut self, now: Now, request: &Request) -> Result<RequestOutcome, TxnError> {
        match request {
            Request::InitProducerId(request) => self.init_producer_id(now, request),
            Request::AddPartitions(request) => self.add_partitions(now, request),
            Request::VerifyPartitions(request) => self.verify_partitions(request),
            Request::EndTxn(request) => self.end_txn(now, request),
            Request::Describe(id) => self.describe(id),
            Request::List(filter) => Ok(self.list(now, filter)),
        }
    }

    /// Provides a new producer id, as requested by [`Output::WantProducerId`].
    pub fn provide_producer_id(&mut self, now: Now, id: ProducerId) {
        self.spare = SpareProducerId { id: Some(id), is_needed: false, is_requested: false };
        for (token, request) in std::mem::take(&mut self.awaiting_producer_id) {
            self.handle(now, request, token);
        }
    }

    /// Reports that no producer id is currently available; requests waiting for one fail with a retriable error.
    pub fn on_producer_id_unavailable(&mut self) {
        self.spare = SpareProducerId::default();
        for (token, request) in std::mem::take(&mut self.awaiting_producer_id) {
            let response = request.refuse(TxnError::CoordinatorLoadInProgress);
            self.replies.push_back((token, response));
        }
    }

    /// The next action for the caller, in this order: responses, appends, markers, a request for a producer id.
    pub fn poll_output(&mut self) -> Option<Output> {
        if let Some((token, response)) = self.replies.pop_front() {
            return Some(Output::Reply { token, response });
        }
        if let Some((id, _, records)) = self.journal.next_append() {
            return Some(Output::Append { id, records });
        }
        if let Some(markers) = self.markers.pop_front() {
            return Some(Output::Mark(markers));
        }
        let should_request = self.spare.is_needed && !self.spare.is_requested;
        self.spare.is_requested |= should_request;
        should_request.then_some(Output::WantProducerId)
    }

    /// The shard's current statistics.
    pub fn stats(&self) -> Stats {
        let ending =
            |entry: &&TxnEntry| matches!(entry.stage, Some(TransactionMetadata::Ending(_)));
        Stats {
            ids: self.ids.len(),
            open: self.open.len(),
            ending: self.ids.values().filter(ending).count(),
            unfinished: self.completion_retries.len(),
            uncommitted: self.journal.changes(),
            skipped_records: self.skipped_records.count(),
            failed_appends: self.failed_appends,
        }
    }

    /// Closes the shard, because another broker is taking over or this broker is shutting down. All waiting and later
    /// requests are rejected with `NotCoordinator`, and nothing more is appended. Marker completions are ignored; the
    /// next coordinator writes the markers again.
    pub fn close(&mut self) {
        self.phase = Phase::Closed;
        let reject = |response: Response| response.with_error(TxnError::NotCoordinator);
        let uncommitted = self.journal.close();
        self.replies.extend(uncommitted.map(|(token, response)| (token, reject(response))));
        let parked = std::mem::take(&mut self.awaiting_producer_id)
            .into_iter()
            .chain(self.waiting.take_all());
        self.replies.extend(
            parked.map(|(token, request)| (token, request.refuse(TxnError::NotCoordinator))),
        );
        // With no ids left, late marker completions and timers have no effect.
        self.ids.clear();
        self.open.clear();
        self.markers.clear();
        self.completion_retries.clear();
        self.spare = SpareProducerId::default();
        self.timers = Timers::default();
    }

    /// Whether the shard serves requests: it is loaded and not closed.
    pub fn is_active(&self) -> bool {
        self.phase == Phase::Active
    }

    fn find_entry(&self, id: &TransactionalId) -> Result<&TxnEntry, TxnError> {
        if id.is_empty() {
            return Err(TxnError::InvalidRequest);
        }
        self.ids.get(id).ok_or(TxnError::InvalidProducerIdMapping)
    }
}

/// Checks that the id and epoch match the current producer.
fn check_producer(
    stage: &TransactionMetadata,
    (id, epoch): ProducerIdAndEpoch,
) -> Result<(), TxnError> {
    let producer = stage.producer();
    if producer.id != id {
        Err(TxnError::InvalidProducerIdMapping)
    } else if producer.epoch != epoch {
        Err(TxnError::ProducerFenced)
    } else {
        Ok(())
    }
}
