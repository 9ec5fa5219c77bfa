//! EndTxn: a client commits or aborts a transaction.
//!
//! A client that missed the response retries the request. In transaction version 2 the first request has bumped the
//! epoch, so a retry carries the previous epoch and cannot be confused with a request for the next transaction
//! (KIP-890).

use super::init::credentials;
use super::{Spare, Step, TxnShard, check};
use crate::api::{EndTxn, Response, TxnError};
use crate::names::{Now, Outcome, Status};
use crate::transaction::{Ending, Idle, Stage, Transaction};

impl TxnShard {
    pub(super) fn end_txn(&mut self, now: Now, request: &EndTxn) -> Result<Step, TxnError> {
        if request.version.bumps_epochs() {
            self.end_with_new_epoch(now, request)
        } else {
            self.end_in_epoch(now, request)
        }
    }

    /// Handles transaction versions below 2: the epoch stays the same, so a retry looks like the original request.
    fn end_in_epoch(&self, now: Now, request: &EndTxn) -> Result<Step, TxnError> {
        let entry = self.find(&request.id)?;
        if let Some(stage) = &entry.stage {
            check(stage, request.producer)?;
        }
        let stage = entry.settled()?;
        match (stage, request.outcome) {
            (Stage::Open(open), outcome) => {
                Ok(ended(open.end(outcome, request.version, None, now.wall)))
            }
            (stage, outcome) if has_ended(stage, outcome) => Ok(repeated(stage)),
            _ => Err(TxnError::InvalidTxnState),
        }
    }

    /// Handles transaction version 2.
    fn end_with_new_epoch(&mut self, now: Now, request: &EndTxn) -> Result<Step, TxnError> {
        self.find(&request.id)?;
        let Self { ids, spare, .. } = self;
        let entry = ids.get(&request.id).ok_or(TxnError::InvalidProducerIdMapping)?;
        let stage = entry.settled()?;
        let (id, epoch) = request.producer;
        let producer = stage.producer();
        if producer.id != id && !producer.has_replaced(id, epoch) {
            return Err(TxnError::InvalidProducerIdMapping);
        }
        let after_an_end = matches!(stage.status(), Status::CompleteCommit | Status::CompleteAbort);
        if after_an_end && producer.has_followed(id, epoch) {
            let same = has_ended(stage, request.outcome);
            return if same { Ok(repeated(stage)) } else { Err(TxnError::InvalidTxnState) };
        }
        if (producer.id, producer.epoch) != request.producer {
            return Err(TxnError::ProducerFenced);
        }
        match (stage, request.outcome) {
            (Stage::Open(open), outcome) => {
                with_next_id(spare, producer.is_exhausted(), |next_id| {
                    open.end(outcome, request.version, next_id, now.wall)
                })
            }
            (Stage::Idle(idle), Outcome::Abort) => end_nothing(spare, idle, now),
            _ => Err(TxnError::InvalidTxnState),
        }
    }
}

fn end_nothing(spare: &mut Spare, idle: &Transaction<Idle>, now: Now) -> Result<Step, TxnError> {
    with_next_id(spare, idle.producer.is_exhausted(), |next_id| idle.end_nothing(next_id, now.wall))
}

/// Ends a transaction. If the producer's epochs are exhausted, it also reserves the next producer id.
fn with_next_id(
    spare: &mut Spare,
    exhausted: bool,
    end: impl FnOnce(Option<ottla_types::ProducerId>) -> Transaction<Ending>,
) -> Result<Step, TxnError> {
    if !exhausted {
        return Ok(ended(end(None)));
    }
    match spare.take() {
        Some(id) => Ok(ended(end(Some(id)))),
        None => Ok(Step::WantProducerId),
    }
}

/// The client may continue as soon as the decision is committed, before the markers are written.
fn ended(ending: Transaction<Ending>) -> Step {
    let after = Stage::Idle(ending.complete(ending.updated));
    let credentials = credentials(&after);
    Step::Change(Stage::Ending(ending), Response::EndTxn(Ok(credentials)))
}

fn repeated(stage: &Stage) -> Step {
    Step::Answer(Response::EndTxn(Ok(credentials(stage))))
}

fn has_ended(stage: &Stage, outcome: Outcome) -> bool {
    match stage.status() {
        Status::CompleteCommit => outcome == Outcome::Commit,
        Status::CompleteAbort => outcome == Outcome::Abort,
        _ => false,
    }
}
