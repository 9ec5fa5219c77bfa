//! Transactional batches. If the transaction is not yet open in a partition, it is verified with the coordinator first
//! (KIP-890).

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_codec::Few;
use ottla_coordinators::{Coordinators, Entry, Turn};
use ottla_links::NodeContext;
use ottla_log::{Admission, TransactionalWrite};
use ottla_partitions::Refusal;
use ottla_protocol::produce_request::TopicProduceData;
use ottla_record::BatchHeader;
use ottla_record::format::{ATTRIBUTES_AT, TRANSACTIONAL_BIT};
use ottla_txn::{Credentials, TransactionalId};
use ottla_types::ErrorCode;

use super::{Append, Work, append_run};
use crate::parts::Parts;

/// First version whose clients support `TRANSACTION_ABORTABLE`.
const KNOWS_ABORTABLE: i16 = 11;
/// First version in which the partition leader adds partitions to the transaction for the client.
const ADDS: i16 = 12;

/// Whether any of these batches is transactional.
pub(super) fn is_any_of_one(topics: &[TopicProduceData]) -> bool {
    let mut partitions = topics.iter().flat_map(|topic| &topic.partition_data);
    partitions.any(|partition| {
        let records = partition.records.as_ref().and_then(|records| records.as_bytes());
        let attributes = records.and_then(|records| records.get(ATTRIBUTES_AT..)?.first_chunk());
        attributes.is_some_and(|raw| u16::from_be_bytes(*raw) & TRANSACTIONAL_BIT != 0)
    })
}

/// A request that waits for the same producer's earlier requests, and then for the coordinator.
pub(super) struct Entering {
    turn: Turn,
    id: TransactionalId,
    version: i16,
    appends: Few<Append>,
}

/// Returns the appends if none of them needs verification; otherwise queues the request for it.
pub(super) fn enter(
    node: &NodeContext,
    coordinators: &Coordinators,
    version: i16,
    id: &str,
    mut appends: Few<Append>,
) -> Result<Few<Append>, Box<Entering>> {
    if version < ADDS && !node.config.load().transactions.verification {
        appends.iter_mut().for_each(|append| append.batch.admission = Admission::Free);
        return Ok(appends);
    }
    let Some(first) = appends.iter().find_map(write_of) else { return Ok(appends) };
    let is_open = |append: &Append| {
        let Some(write) = write_of(append) else { return true };
        let asked = append.partition.ask_transaction(write, ADDS <= version, node.clock.wall());
        // Errors are not reported here: the append itself fails with the same error.
        write.producer == first.producer && asked.is_ok_and(|guard| guard.is_none())
    };
    if !coordinators.verifier.queues.is_taken(first.producer) && appends.iter().all(is_open) {
        return Ok(appends);
    }
    appends.iter_mut().for_each(|append| append.request = 0);
    let turn = coordinators.verifier.queues.enter(first.producer);
    Err(Box::new(Entering { turn, id: id.into(), version, appends }))
}

fn write_of(append: &Append) -> Option<TransactionalWrite> {
    TransactionalWrite::of(&BatchHeader::parse(&append.batch.records).ok()?)
}

impl Entering {
    /// Appends the batches that the coordinator admits, and rejects the others.
    pub(super) async fn append(mut self, parts: &Arc<Parts>, work: &mut Work) {
        self.turn.comes().await;
        let producers: BTreeSet<Credentials> = self
            .appends
            .iter()
            .filter_map(write_of)
            .map(|write| (write.producer, write.epoch))
            .collect();
        let (ready, refused) = match producers.first() {
            Some(producer) if producers.len() == 1 => {
                self.admit(&parts.node, &parts.coordinators, *producer).await
            }
            _ => {
                let text = "Transactional records contained more than one producer ID";
                let refusal = || Refusal::with_text(ErrorCode::InvalidProducerIdMapping, text);
                let appends = std::mem::take(&mut self.appends);
                (Few::new(), appends.into_iter().map(|append| (append, refusal())).collect())
            }
        };
        for append in ready {
            let partition = append.partition.clone();
            let work = std::slice::from_mut(work);
            append_run(&parts.node, &parts.replicas, &partition, Few::from_buf([append]), work);
        }
        for (append, refusal) in refused {
            let size = append.batch.records.len();
            work.settle(&parts.replicas, &append.partition, append.at, size, Err(refusal));
        }
    }

    /// Verifies with the coordinator the partitions in which the transaction is not open yet. Returns the admitted and
    /// the rejected batches.
    async fn admit(
        &mut self,
        node: &NodeContext,
        coordinators: &Coordinators,
        producer: Credentials,
    ) -> (Few<Append>, Few<(Append, Refusal)>) {
        let (mut ready, mut refused, mut asked) = (Few::new(), Few::new(), Few::new());
        for mut append in std::mem::take(&mut self.appends) {
            let adds = ADDS <= self.version;
            let guard = write_of(&append).map_or(Ok(None), |write| {
                append.partition.ask_transaction(write, adds, node.clock.wall())
            });
            match guard {
                Ok(None) => ready.push(append),
                Ok(guard) => {
                    append.batch.admission = Admission::Guarded(guard);
                    asked.push(append);
                }
                Err(refusal) => refused.push((append, refusal)),
            }
        }
        if asked.is_empty() {
            return (ready, refused);
        }
        let partitions = asked.iter().map(|append| append.partition.topic_partition().clone());
        let entry = Entry {
            id: self.id.clone(),
            producer,
            partitions: partitions.collect(),
            adds: ADDS <= self.version,
            knows_abortable: KNOWS_ABORTABLE <= self.version,
        };
        let outcomes = match entry.adds {
            true => entry.ask_patiently(&coordinators.verifier).await,
            false => entry.ask(&coordinators.verifier).await,
        };
        for append in asked {
            let outcome = outcomes.get(append.partition.topic_partition());
            match outcome.copied().unwrap_or(ErrorCode::UnknownServerError) {
                ErrorCode::None => ready.push(append),
                code => refused.push((append, refusal(code, entry.adds))),
            }
        }
        (ready, refused)
    }
}

/// Maps a coordinator error for the producer. Older producers retry only some errors, so they get NOT_ENOUGH_REPLICAS,
/// which they retry without a metadata refresh.
fn refusal(code: ErrorCode, adds: bool) -> Refusal {
    match code {
        ErrorCode::InvalidTxnState => {
            Refusal::with_text(code, "Partition was not added to the transaction")
        }
        ErrorCode::ConcurrentTransactions if adds => code.into(),
        ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator
        | ErrorCode::ConcurrentTransactions => {
            let text = format!(
                "Unable to verify the partition has been added to the transaction. Underlying \
                 error: {code}"
            );
            Refusal::with_string(ErrorCode::NotEnoughReplicas, text)
        }
        code => code.into(),
    }
}
