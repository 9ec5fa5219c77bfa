//! AddPartitionsToTxn: partitions are added by the client, or added or verified by a partition leader.

use super::{RequestOutcome, TxnShard, check_producer};
use crate::api::{Partitions, Response, TxnError};
use crate::transaction::Stage;
use crate::types::Now;

impl TxnShard {
    pub(super) fn add_partitions(
        &self,
        now: Now,
        request: &Partitions,
    ) -> Result<RequestOutcome, TxnError> {
        let stage = self.find_entry(&request.id)?.stable_stage()?;
        check_producer(stage, request.producer)?;
        let (partitions, version) = (request.partitions.clone(), request.version);
        let next = match stage {
            Stage::Open(open) if partitions.is_subset(&open.state.partitions) => {
                return Ok(RequestOutcome::Respond(Response::AddPartitions(Ok(()))));
            }
            Stage::Open(open) => open.add(partitions, version, now.wall),
            Stage::Idle(idle) => idle.begin(partitions, version, now.wall),
            Stage::Ending(_) => return Err(TxnError::ConcurrentTransactions),
        };
        Ok(RequestOutcome::Change(Stage::Open(next), Response::AddPartitions(Ok(()))))
    }

    /// Checks the partitions against the committed state; a pending change is ignored.
    pub(super) fn verify_partitions(
        &self,
        request: &Partitions,
    ) -> Result<RequestOutcome, TxnError> {
        let stage = self.find_entry(&request.id)?.stage.as_ref();
        let stage = stage.ok_or(TxnError::InvalidProducerIdMapping)?;
        check_producer(stage, request.producer)?;
        let missing = match stage {
            Stage::Ending(_) => return Err(TxnError::ConcurrentTransactions),
            Stage::Open(open) => &request.partitions - &open.state.partitions,
            Stage::Idle(_) => request.partitions.clone(),
        };
        Ok(RequestOutcome::Respond(Response::VerifyPartitions(Ok(missing))))
    }
}
