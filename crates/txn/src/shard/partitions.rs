//! AddPartitionsToTxn: partitions are added by the client, or added or verified by a partition leader.

use super::{RequestOutcome, TxnShard, check_producer};
use crate::api::{AddPartitionsToTxn, Response, TxnError};
use crate::transaction::TransactionMetadata;
use crate::types::Now;

impl TxnShard {
    pub(super) fn add_partitions(
        &self,
        now: Now,
        request: &AddPartitionsToTxn,
    ) -> Result<RequestOutcome, TxnError> {
        let stage = self.find_entry(&request.id)?.stable_stage()?;
        check_producer(stage, request.producer)?;
        let partitions = request.partitions.clone();
        let version = request.version;
        let next = match stage {
            TransactionMetadata::Open(open) if partitions.is_subset(&open.state.partitions) => {
                return Ok(RequestOutcome::Respond(Response::AddPartitions(Ok(()))));
            }
            TransactionMetadata::Open(open) => open.add(partitions, version, now.wall),
            TransactionMetadata::Idle(idle) => idle.begin(partitions, version, now.wall),
            TransactionMetadata::Ending(_) => return Err(TxnError::ConcurrentTransactions),
        };
        Ok(RequestOutcome::Change(TransactionMetadata::Open(next), Response::AddPartitions(Ok(()))))
    }

    /// Checks the partitions against the committed state; a pending change is ignored.
    pub(super) fn verify_partitions(
        &self,
        request: &AddPartitionsToTxn,
    ) -> Result<RequestOutcome, TxnError> {
        let stage = self.find_entry(&request.id)?.stage.as_ref();
        let stage = stage.ok_or(TxnError::InvalidProducerIdMapping)?;
        check_producer(stage, request.producer)?;
        let missing = match stage {
            TransactionMetadata::Ending(_) => return Err(TxnError::ConcurrentTransactions),
            TransactionMetadata::Open(open) => &request.partitions - &open.state.partitions,
            TransactionMetadata::Idle(_) => request.partitions.clone(),
        };
        Ok(RequestOutcome::Respond(Response::VerifyPartitions(Ok(missing))))
    }
}
