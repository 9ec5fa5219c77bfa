//! EndTxn: a client commits or aborts a transaction.
//!
//! A client that missed the response retries the request. In transaction version 2 the first request has bumped the
//! epoch, so a retry carries the previous epoch and cannot be confused with a request for the next transaction
//! (KIP-890).

use super::init::producer_id_and_epoch;
use super::{RequestOutcome, SpareProducerId, TxnShard, check_producer};
use crate::api::{EndTxn, Response, TxnError};
use crate::transaction::{Ending, Idle, Transaction, TransactionMetadata};
use crate::types::{Now, Outcome, Status};

impl TxnShard {
    pub(super) fn end_txn(
        &mut self,
        now: Now,
        request: &EndTxn,
    ) -> Result<RequestOutcome, TxnError> {
        if request.version.bumps_epochs() {
            self.end_with_new_epoch(now, request)
        } else {
            self.end_with_same_epoch(now, request)
        }
    }

    /// Handles transaction versions below 2: the epoch stays the same, so a retry looks like the original request.
    fn end_with_same_epoch(&self, now: Now, request: &EndTxn) -> Result<RequestOutcome, TxnError> {
        let entry = self.find_entry(&request.id)?;
        if let Some(stage) = &entry.stage {
            check_producer(stage, request.producer)?;
        }
        let stage = entry.stable_stage()?;
        match (stage, request.outcome) {
            (TransactionMetadata::Open(open), outcome) => {
                Ok(prepare_end(open.end(outcome, request.version, None, now.wall)))
            }
            (stage, outcome) if is_completed_with(stage, outcome) => Ok(retry_response(stage)),
            _ => Err(TxnError::InvalidTxnState),
        }
    }

    /// Handles transaction version 2.
    fn end_with_new_epoch(
        &mut self,
        now: Now,
        request: &EndTxn,
    ) -> Result<RequestOutcome, TxnError> {
        // `find_entry` validates the id, but borrows the whole shard. Look the entry up again, so that `spare` can
        // change.
        self.find_entry(&request.id)?;
        let Self { ids, spare, .. } = self;
        let entry = ids.get(&request.id).ok_or(TxnError::InvalidProducerIdMapping)?;
        let stage = entry.stable_stage()?;

        let (id, epoch) = request.producer;
        let producer = stage.producer();
        if producer.id != id && !producer.has_replaced(id, epoch) {
            return Err(TxnError::InvalidProducerIdMapping);
        }

        // Ending a transaction bumps the epoch, so a retry has the previous one and must not be fenced below.
        let is_completed = matches!(stage.status(), Status::CompleteCommit | Status::CompleteAbort);
        if is_completed && producer.is_successor_of(id, epoch) {
            let is_same_outcome = is_completed_with(stage, request.outcome);
            return if is_same_outcome {
                Ok(retry_response(stage))
            } else {
                Err(TxnError::InvalidTxnState)
            };
        }

        if (producer.id, producer.epoch) != request.producer {
            return Err(TxnError::ProducerFenced);
        }

        match (stage, request.outcome) {
            (TransactionMetadata::Open(open), outcome) => {
                end_with_new_id_if_exhausted(spare, producer.is_exhausted(), |next_id| {
                    open.end(outcome, request.version, next_id, now.wall)
                })
            }
            (TransactionMetadata::Idle(idle), Outcome::Abort) => {
                abort_without_transaction(spare, idle, now)
            }
            _ => Err(TxnError::InvalidTxnState),
        }
    }
}

fn abort_without_transaction(
    spare: &mut SpareProducerId,
    idle: &Transaction<Idle>,
    now: Now,
) -> Result<RequestOutcome, TxnError> {
    end_with_new_id_if_exhausted(spare, idle.producer.is_exhausted(), |next_id| {
        idle.abort_without_transaction(next_id, now.wall)
    })
}

/// Prepares a commit or abort, whose state the closure `end` builds. If the producer's epochs are `exhausted`, `end`
/// receives a new producer id; if none is available, the request must wait for one.
fn end_with_new_id_if_exhausted(
    spare: &mut SpareProducerId,
    exhausted: bool,
    end: impl FnOnce(Option<ottla_types::ProducerId>) -> Transaction<Ending>,
) -> Result<RequestOutcome, TxnError> {
    if !exhausted {
        return Ok(prepare_end(end(None)));
    }
    match spare.take() {
        Some(id) => Ok(prepare_end(end(Some(id)))),
        None => Ok(RequestOutcome::WantProducerId),
    }
}

/// Prepares the commit or abort. The response is sent once that record is committed, before the markers are written.
fn prepare_end(ending: Transaction<Ending>) -> RequestOutcome {
    let completed = TransactionMetadata::Idle(ending.complete(ending.updated));
    let producer = producer_id_and_epoch(&completed);
    RequestOutcome::Change(TransactionMetadata::Ending(ending), Response::EndTxn(Ok(producer)))
}

fn retry_response(stage: &TransactionMetadata) -> RequestOutcome {
    RequestOutcome::Respond(Response::EndTxn(Ok(producer_id_and_epoch(stage))))
}

fn is_completed_with(stage: &TransactionMetadata, outcome: Outcome) -> bool {
    match stage.status() {
        Status::CompleteCommit => outcome == Outcome::Commit,
        Status::CompleteAbort => outcome == Outcome::Abort,
        _ => false,
    }
}
