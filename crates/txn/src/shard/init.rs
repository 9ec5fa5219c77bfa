//! InitProducerId: initializes a transactional producer, and fences its predecessor.

use std::time::Duration;

use super::{Step, TxnShard};
use crate::api::{Credentials, InitProducerId, Response, TxnError};
use crate::names::Now;
use crate::transaction::{NEVER, Stage, Transaction};

impl TxnShard {
    pub(super) fn init_producer_id(
        &mut self,
        now: Now,
        request: &InitProducerId,
    ) -> Result<Step, TxnError> {
        let timeout = self.check_request(request)?;
        let Self { ids, spare, config, .. } = self;
        let Some(entry) = ids.get(&request.id) else {
            let Some(id) = spare.take() else { return Ok(Step::WantProducerId) };
            return Ok(initialised(Stage::Idle(Transaction::first(id, timeout, now.wall))));
        };
        let stage = entry.settled()?;
        let producer = stage.producer();
        if request.expected.is_some_and(|(id, epoch)| !producer.was(id, epoch)) {
            return Err(TxnError::ProducerFenced);
        }
        match stage {
            Stage::Idle(idle) => {
                let expected = request.expected.map(|(_, epoch)| epoch);
                let fresh = if idle.needs_id(expected) {
                    let Some(id) = spare.take() else { return Ok(Step::WantProducerId) };
                    Some(id)
                } else {
                    None
                };
                let next = idle.initialise(expected, fresh, timeout, now.wall);
                next.map(|next| initialised(Stage::Idle(next))).ok_or(TxnError::ProducerFenced)
            }
            Stage::Open(open) => {
                let fresh = if producer.is_exhausted() {
                    let Some(id) = spare.take() else { return Ok(Step::WantProducerId) };
                    Some(id)
                } else {
                    None
                };
                let next = Stage::Ending(open.fence(config.version, fresh, now.wall));
                // The client retries until the transaction has ended.
                let wait = Response::InitProducerId(Err(TxnError::ConcurrentTransactions));
                Ok(Step::Change(next, wait))
            }
            Stage::Ending(_) => Err(TxnError::ConcurrentTransactions),
        }
    }

    /// Performs the stateless validation, in the same order as Kafka; returns the transaction timeout.
    fn check_request(&self, request: &InitProducerId) -> Result<Duration, TxnError> {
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

fn initialised(stage: Stage) -> Step {
    let credentials = credentials(&stage);
    Step::Change(stage, Response::InitProducerId(Ok(credentials)))
}

/// The producer id and epoch to return to a client.
pub(super) fn credentials(stage: &Stage) -> Credentials {
    let producer = stage.producer();
    (producer.id, producer.epoch)
}
