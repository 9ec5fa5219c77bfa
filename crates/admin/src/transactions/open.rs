//! Finds open transactions, and tells which of them are hanging.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_cli_support::leader_requests::have_open_transactions;
use ottla_cli_support::pluralize;
use ottla_client::{Admin, PartitionProducer, TopicPartition};
use ottla_protocol::DescribeTransactionsRequest;
use ottla_types::{ErrorCode, Offset, PartitionIndex, ProducerId};
use serde::Serialize;

use super::seconds_since;
use crate::topics::require_topic;
use crate::{Exit, Failure};

/// The result of [`find_open_transactions`].
#[derive(Debug)]
pub struct OpenTransactions {
    /// Those in the partitions that could be checked.
    pub transactions: Vec<OpenTransaction>,
    /// Why some partitions could not be checked.
    pub unchecked: Option<Failure>,
}

/// An open transaction in one partition.
#[derive(Debug, Serialize)]
pub struct OpenTransaction {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The transaction's first offset in the partition.
    pub from_offset: u64,
    /// The producer that wrote it.
    pub producer_id: u64,
    /// `None` if no coordinator lists the producer.
    pub transactional_id: Option<String>,
    /// Seconds since the producer's last write to the partition.
    pub silent_for_seconds: u64,
    /// Seconds since the transaction started, if its coordinator tracks it.
    pub open_for_seconds: Option<u64>,
    /// Whether no coordinator tracks the transaction for this partition, so that only an operator can end it.
    pub hangs: bool,
    /// Whether that cannot be told, because the transactional id may be one that the user may not describe.
    pub not_permitted: bool,
}

/// The partitions that may have an open transaction.
struct Candidates {
    partitions: Vec<TopicPartition>,
    /// Why other partitions could not be checked.
    unchecked: Option<Failure>,
}

/// Finds the open transactions in `topics`, or in all topics if that is empty.
pub async fn find_open_transactions(
    admin: &Admin,
    topics: &[String],
) -> Result<OpenTransactions, Failure> {
    let Candidates { partitions, unchecked } = find_candidates(admin, topics).await?;

    // Describe the producers before listing the transactions; otherwise, a transaction that starts between the two
    // requests would be reported as hanging.
    let mut transactions = describe_producers(admin, &partitions).await?;
    if !transactions.is_empty() {
        compare_with_coordinators(admin, &mut transactions).await?;
    }

    let is_unlisted = |txn: &OpenTransaction| txn.transactional_id.is_none();
    if transactions.iter().any(is_unlisted) && !may_describe_all_ids(admin).await? {
        for txn in transactions.iter_mut().filter(|txn| is_unlisted(txn)) {
            txn.hangs = false;
            txn.not_permitted = true;
        }
    }
    Ok(OpenTransactions { transactions, unchecked })
}

async fn find_candidates(admin: &Admin, names: &[String]) -> Result<Candidates, Failure> {
    let mut topics = Vec::new();
    if names.is_empty() {
        topics = admin.client().metadata(None, false).await?.topics;
    }
    for name in BTreeSet::from_iter(names) {
        topics.push(require_topic(admin, name).await?);
    }

    let mut candidates = Vec::new();
    let mut unchecked = Vec::new();
    let mut has_waited_in_vain = false;
    for (topic, results) in have_open_transactions(admin.client(), &topics).await {
        for (index, result) in results {
            let partition = TopicPartition::new(topic.as_str(), index);
            match result {
                Ok(true) => candidates.push(partition),
                Ok(false) => {}
                // The leader may have just changed. Wait for it, but only once per command.
                Err(error) if error.is_retriable() && !has_waited_in_vain => {
                    match admin.partition_producers(&partition).await {
                        Ok(_) => candidates.push(partition),
                        Err(error) => {
                            has_waited_in_vain = true;
                            unchecked.push((partition, Arc::new(error)));
                        }
                    }
                }
                Err(error) => unchecked.push((partition, error)),
            }
        }
    }

    let failure = unchecked.first().map(|(first, error)| {
        let failure = Failure::from(&**error);
        let count = pluralize(unchecked.len(), "partition");
        let message = format!("{count} could not be checked, such as {first}: {}", failure.message);
        Failure { message, ..failure }
    });
    Ok(Candidates { partitions: candidates, unchecked: failure })
}

/// The open transactions that the partitions' leaders report, all marked as hanging.
async fn describe_producers(
    admin: &Admin,
    partitions: &[TopicPartition],
) -> Result<Vec<OpenTransaction>, Failure> {
    let mut transactions = Vec::new();
    for partition in partitions {
        for producer in admin.partition_producers(partition).await? {
            let Some(start) = producer.transaction_start else { continue };
            transactions.push(OpenTransaction {
                topic: partition.topic.clone(),
                partition: partition.partition.0,
                from_offset: start.0,
                producer_id: producer.producer.0,
                transactional_id: None,
                silent_for_seconds: seconds_since(producer.last),
                open_for_seconds: None,
                hangs: true,
                not_permitted: false,
            });
        }
    }
    Ok(transactions)
}

/// Adds what the coordinators know. A transaction that one of them lists is not hanging if it is tracked for its
/// partition, or has completed meanwhile.
async fn compare_with_coordinators(
    admin: &Admin,
    transactions: &mut [OpenTransaction],
) -> Result<(), Failure> {
    let listed = admin.list_transactions().await?;
    let ids: BTreeMap<ProducerId, String> =
        listed.into_iter().map(|listing| (listing.producer, listing.id)).collect();

    for txn in transactions {
        let Some(id) = ids.get(&ProducerId(txn.producer_id)) else { continue };
        txn.transactional_id = Some(id.clone());

        let described = admin.describe_transaction(id).await?;
        let partition = TopicPartition::new(txn.topic.as_str(), PartitionIndex(txn.partition));
        if described.partitions.contains(&partition) {
            txn.open_for_seconds = described.started.map(seconds_since);
            txn.hangs = false;
        } else {
            txn.hangs = !has_completed(admin, &partition, Offset(txn.from_offset)).await?;
        }
    }
    Ok(())
}

/// ListTransactions silently omits the ids that the user may not describe, so this asks for one that no ACL names.
async fn may_describe_all_ids(admin: &Admin) -> Result<bool, Failure> {
    let request =
        DescribeTransactionsRequest { transactional_ids: vec!["~ottla-permission-check".into()] };
    let response = admin.client().connect_to_any_broker().await?.send(&request).await?;

    let denied = ErrorCode::TransactionalIdAuthorizationFailed.code();
    Ok(response.transaction_states.iter().all(|it| it.error_code != denied))
}

/// Whether the transaction whose first offset is `from` is no longer open in the partition.
async fn has_completed(
    admin: &Admin,
    partition: &TopicPartition,
    from: Offset,
) -> Result<bool, Failure> {
    let producers = admin.partition_producers(partition).await?;
    Ok(producers.iter().all(|producer| producer.transaction_start != Some(from)))
}

/// Finds the producer whose open transaction starts at offset `from`. Does not check that the transaction is hanging.
pub async fn find_transaction_producer(
    admin: &Admin,
    partition: &TopicPartition,
    from: Offset,
) -> Result<PartitionProducer, Failure> {
    let producers = admin.partition_producers(partition).await?;
    let found = producers.into_iter().find(|producer| producer.transaction_start == Some(from));
    found.ok_or_else(|| {
        let message = format!("no open transaction starts at offset {} in {partition}", from.0);
        Failure::new(Exit::NotFound, message).with_hint(format!(
            "Run `ottla txn open {}` to list the open transactions.",
            partition.topic
        ))
    })
}
