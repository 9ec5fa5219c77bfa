//! InitProducerId: initializes a transactional producer, and fences its predecessor.

use std::time::Duration;

use super::{RequestOutcome, TxnShard};
use crate::api::{InitProducerId, ProducerIdAndEpoch, Response, TxnError};
use crate::transaction::{NEVER, Transaction, TransactionMetadata};
use crate::types::Now;

impl TxnShard {
    pub(super) fn init_producer_id(
        &mut self,
        now: Now,
        request: &InitProducerId,
    ) -> Result<RequestOutcome, TxnError> {
        let timeout = self.validate_request(request)?;

        let Self { ids, spare, config, .. } = self;
        let Some(entry) = ids.get(&request.id) else {
            let Some(id) = spare.take() else { return Ok(RequestOutcome::WantProducerId) };
            return Ok(init_outcome(TransactionMetadata::Idle(Transaction::first(
                id, timeout, now.wall,
            ))));
        };

        let stage = entry.stable_stage()?;
        let producer = stage.producer();
        if request
            .expected
            .is_some_and(|(id, epoch)| !producer.matches_current_or_previous(id, epoch))
        {
            return Err(TxnError::ProducerFenced);
        }

        match stage {
            TransactionMetadata::Idle(idle) => {
                let expected = request.expected.map(|(_, epoch)| epoch);
                let new_id = if idle.needs_id(expected) {
                    let Some(id) = spare.take() else { return Ok(RequestOutcome::WantProducerId) };
                    Some(id)
                } else {
                    None
                };

                let next = idle.initialise(expected, new_id, timeout, now.wall);
                next.map(|next| init_outcome(TransactionMetadata::Idle(next)))
                    .ok_or(TxnError::ProducerFenced)
            }
            TransactionMetadata::Open(open) => {
                let new_id = if producer.is_exhausted() {
                    let Some(id) = spare.take() else { return Ok(RequestOutcome::WantProducerId) };
                    Some(id)
                } else {
                    None
                };

                let next =
                    TransactionMetadata::Ending(open.fence(config.version, new_id, now.wall));
                // Abort the open transaction first. The client retries InitProducerId until the abort is complete.
                let retry_response =
                    Response::InitProducerId(Err(TxnError::ConcurrentTransactions));
                Ok(RequestOutcome::Change(next, retry_response))
            }
            TransactionMetadata::Ending(_) => Err(TxnError::ConcurrentTransactions),
        }
    }

    /// Performs the stateless validation, in the same order as Kafka; returns the transaction timeout.
    fn validate_request(&self, request: &InitProducerId) -> Result<Duration, TxnError> {
        if request.id.is_empty() {
            return Err(TxnError::InvalidRequest);
        }
        if request.two_phase_commit && !self.config.two_phase_commit {
            return Err(TxnError::TransactionalIdAuthorizationFailed);
        }
        if request.keep_prepared {
            return Err(TxnError::UnsupportedVersion);
        }
        if request.two_phase_commit {
            return Ok(NEVER);
        }
        let timeout = u64::try_from(request.timeout_ms).ok().map(Duration::from_millis);
        timeout
            .filter(|timeout| !timeout.is_zero() && *timeout <= self.config.timeout_max)
            .ok_or(TxnError::InvalidTransactionTimeout)
    }
}

fn init_outcome(stage: TransactionMetadata) -> RequestOutcome {
    let producer = producer_id_and_epoch(&stage);
    RequestOutcome::Change(stage, Response::InitProducerId(Ok(producer)))
}

/// The producer id and epoch to return to a client.
pub(super) fn producer_id_and_epoch(stage: &TransactionMetadata) -> ProducerIdAndEpoch {
    let producer = stage.producer();
    (producer.id, producer.epoch)
}
