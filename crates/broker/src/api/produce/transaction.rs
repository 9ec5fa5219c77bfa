//! Transactional batches. Before a transaction's first write to a partition, the leader verifies with the transaction
//! coordinator that the partition is part of the transaction (KIP-890).

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_codec::InlineVec;
use ottla_coordinator_service::{Coordinators, PartitionVerification, ProducerQueueTicket};
use ottla_log::{Admission, TransactionalWrite};
use ottla_node_context::NodeContext;
use ottla_partitions::{Rejection, SyncStart};
use ottla_protocol::produce_request::TopicProduceData;
use ottla_record::BatchHeader;
use ottla_record::format::{ATTRIBUTES_AT, TRANSACTIONAL_BIT};
use ottla_txn::{ProducerIdAndEpoch, TransactionalId};
use ottla_types::ErrorCode;

use super::{PendingAppend, ProduceState, append_to_partition};
use crate::parts::NodeParts;

/// First version whose clients support `TRANSACTION_ABORTABLE`.
const ABORTABLE_VERSION: i16 = 11;
/// First version in which the partition leader adds partitions to the transaction for the client.
const IMPLICIT_ADD_VERSION: i16 = 12;

/// Whether any of these batches is transactional.
pub(super) fn has_transactional_batch(topics: &[TopicProduceData]) -> bool {
    let mut partitions = topics.iter().flat_map(|topic| &topic.partition_data);
    partitions.any(|partition| {
        let records = partition.records.as_ref().and_then(|records| records.as_bytes());
        let attributes = records.and_then(|records| records.get(ATTRIBUTES_AT..)?.first_chunk());
        attributes.is_some_and(|raw| u16::from_be_bytes(*raw) & TRANSACTIONAL_BIT != 0)
    })
}

/// A request that waits for the same producer's earlier requests, and then for the coordinator.
pub(super) struct PendingVerification {
    turn: ProducerQueueTicket,
    id: TransactionalId,
    version: i16,
    appends: InlineVec<PendingAppend>,
}

/// Whether a request's batches must be verified before they are appended.
pub(super) enum Verification {
    NotNeeded(InlineVec<PendingAppend>),
    Pending(Box<PendingVerification>),
}

/// Returns the appends if they can be written now. Otherwise queues the request for verification, after the producer's
/// earlier requests.
pub(super) fn begin_verification(
    node: &NodeContext,
    coordinators: &Coordinators,
    version: i16,
    id: &str,
    mut appends: InlineVec<PendingAppend>,
) -> Verification {
    let adds_partitions = version >= IMPLICIT_ADD_VERSION;
    let is_verification_disabled =
        !adds_partitions && !node.config.load().transactions.verification;
    // Only a verified write aborts a hanging transaction, and the producer's later requests must not overtake it.
    if is_verification_disabled
        && !appends.iter().any(|append| may_follow_hanging_transaction(coordinators, append))
    {
        appends.iter_mut().for_each(|append| append.batch.admission = Admission::Free);
        return Verification::NotNeeded(appends);
    }

    let Some(first) = appends.iter().find_map(transactional_write) else {
        return Verification::NotNeeded(appends);
    };
    let is_in_open_transaction = |append: &PendingAppend| {
        let Some(write) = transactional_write(append) else { return true };
        let guard = append.partition.start_transaction_verification(
            write,
            adds_partitions,
            node.clock.wall(),
        );
        // An error is reported by the verification, which repeats this check.
        write.producer == first.producer && matches!(guard, Ok(None))
    };
    let has_earlier_requests = coordinators.verifier.queues.is_busy(first.producer);
    if !has_earlier_requests && appends.iter().all(is_in_open_transaction) {
        return Verification::NotNeeded(appends);
    }

    // From here on, the request is handled alone, so its index is 0.
    appends.iter_mut().for_each(|append| append.request = 0);
    let turn = coordinators.verifier.queues.enqueue(first.producer);
    Verification::Pending(Box::new(PendingVerification { turn, id: id.into(), version, appends }))
}

/// Whether the batch's producer has a hanging transaction in the partition, or a queued request that may abort one.
fn may_follow_hanging_transaction(coordinators: &Coordinators, append: &PendingAppend) -> bool {
    let Some(write) = transactional_write(append) else { return false };
    coordinators.verifier.queues.is_busy(write.producer)
        || append.partition.with_log_unless_hung(|log| log.has_transaction_before(write))
            == Some(true)
}

fn transactional_write(append: &PendingAppend) -> Option<TransactionalWrite> {
    TransactionalWrite::of(&BatchHeader::parse(&append.batch.records).ok()?)
}

impl PendingVerification {
    /// Appends the batches that the coordinator admits, and rejects the others.
    pub(super) async fn verify_and_append(
        mut self,
        parts: &Arc<NodeParts>,
        state: &mut ProduceState,
    ) {
        self.turn.wait().await;

        let producers: BTreeSet<ProducerIdAndEpoch> = self
            .appends
            .iter()
            .filter_map(transactional_write)
            .map(|write| (write.producer, write.epoch))
            .collect();
        let (ready, rejected) = match producers.first() {
            Some(producer) if producers.len() == 1 => {
                self.verify_with_coordinator(&parts.node, &parts.coordinators, *producer).await
            }
            _ => {
                let text = "Transactional records contained more than one producer ID";
                let code = ErrorCode::InvalidProducerIdMapping;
                let appends = std::mem::take(&mut self.appends).into_iter();
                let rejected =
                    appends.map(|append| (append, Rejection::with_static_message(code, text)));
                (InlineVec::new(), rejected.collect())
            }
        };

        for append in ready {
            append_to_partition(
                parts,
                &[append],
                SyncStart::Immediate,
                std::slice::from_mut(state),
            );
        }

        for (append, rejection) in rejected {
            state.reject_append(parts, &append, rejection);
        }
    }

    /// Asks the coordinator to verify each partition in which the transaction is not open yet. Returns the admitted and
    /// the rejected batches.
    async fn verify_with_coordinator(
        &mut self,
        node: &NodeContext,
        coordinators: &Coordinators,
        producer: ProducerIdAndEpoch,
    ) -> (InlineVec<PendingAppend>, InlineVec<(PendingAppend, Rejection)>) {
        let mut ready = InlineVec::new();
        let mut rejected = InlineVec::new();
        let mut unverified = InlineVec::new();
        let adds_partitions = self.version >= IMPLICIT_ADD_VERSION;
        for mut append in std::mem::take(&mut self.appends) {
            let Some(write) = transactional_write(&append) else {
                ready.push(append);
                continue;
            };
            match append.partition.start_transaction_verification(
                write,
                adds_partitions,
                node.clock.wall(),
            ) {
                // The transaction is already open in this partition.
                Ok(None) => ready.push(append),
                Ok(Some(guard)) => {
                    append.batch.admission = Admission::Guarded(Some(guard));
                    unverified.push(append);
                }
                Err(rejection) => rejected.push((append, rejection)),
            }
        }
        if unverified.is_empty() {
            return (ready, rejected);
        }

        let partitions = unverified.iter().map(|append| append.partition.topic_partition().clone());
        let entry = PartitionVerification {
            id: self.id.clone(),
            producer,
            partitions: partitions.collect(),
            adds_partitions,
            supports_abortable: self.version >= ABORTABLE_VERSION,
        };
        let outcomes = match entry.adds_partitions {
            true => entry.verify_with_retry(&coordinators.verifier).await,
            false => entry.verify(&coordinators.verifier).await,
        };

        for append in unverified {
            let outcome = outcomes.get(append.partition.topic_partition());
            match outcome.copied().unwrap_or(ErrorCode::UnknownServerError) {
                ErrorCode::None => ready.push(append),
                code => rejected.push((append, coordinator_rejection(code, entry.adds_partitions))),
            }
        }

        (ready, rejected)
    }
}

/// Converts a transaction coordinator error into a Produce error. Transient errors become NOT_ENOUGH_REPLICAS, which
/// even older producers retry and which does not trigger a metadata refresh.
fn coordinator_rejection(code: ErrorCode, adds_partitions: bool) -> Rejection {
    match code {
        ErrorCode::InvalidTxnState => {
            Rejection::with_static_message(code, "Partition was not added to the transaction")
        }
        ErrorCode::ConcurrentTransactions if adds_partitions => code.into(),
        ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator
        | ErrorCode::ConcurrentTransactions => {
            let text = format!(
                "Unable to verify the partition has been added to the transaction. Underlying \
                 error: {code}"
            );
            Rejection::with_message(ErrorCode::NotEnoughReplicas, text)
        }
        code => code.into(),
    }
}
