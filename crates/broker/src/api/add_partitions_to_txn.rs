//! AddPartitionsToTxn (24): adds partitions to a transaction.
//!
//! Versions up to 3 are sent by clients, for one transaction. Versions 4 and later are sent by partition leaders, to
//! add or verify the partitions of several transactions on behalf of newer clients (KIP-890).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{CoordinatorResponse, Coordinators, partition_errors};
use ottla_metadata::ClusterImage;
use ottla_node_context::NodeContext;
use ottla_protocol::ApiKey;
use ottla_protocol::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ottla_protocol::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
};
use ottla_txn::{AddPartitionsToTxn, Request, Response, TransactionVersion};
use ottla_types::{
    ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, TopicName, TopicPartition,
};

use crate::coordinator_reply::reply_all;
use crate::error_code::downgrade_error;
use crate::request::{Reply, RequestContext};

/// First version that is sent by partition leaders instead of clients.
const FIRST_BROKER_VERSION: i16 = 4;

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> Reply<AddPartitionsToTxnResponse> {
    let version = ctx.version;
    let transactions = into_transactions(request, version);
    if let Err(code) = authorize(ctx, &transactions) {
        return Reply::Now(error_response(version, &transactions, code));
    }

    let mut pending = Vec::with_capacity(transactions.len());
    let mut resolved = Vec::with_capacity(transactions.len());
    for transaction in transactions {
        let partitions = resolve_partitions(&node.image.load(), ctx, &transaction.topics);
        pending.push(match &partitions {
            Ok(partitions) => {
                send_to_coordinator(coordinators, version, &transaction, partitions.clone())
            }
            // Skip the coordinator if any partition of the transaction is unknown or unauthorized. The placeholder
            // keeps `pending` aligned with `resolved`, and is ignored.
            Err(_) => CoordinatorResponse::Ready(Response::AddPartitions(Ok(()))),
        });
        resolved.push((transaction, partitions));
    }

    reply_all(pending, move |responses| {
        let results = resolved.into_iter().zip(responses);
        let mut results = results.map(|((transaction, partitions), response)| match partitions {
            Ok(partitions) => {
                let errors = partition_errors(&partitions, response);
                transaction_result(version, &transaction, |name| errors.get(&name?).copied())
            }
            Err(failed) => transaction_result(version, &transaction, |name| {
                Some(unattempted_error(name, &failed))
            }),
        });

        if version < FIRST_BROKER_VERSION {
            return client_response(results.next());
        }
        AddPartitionsToTxnResponse {
            results_by_transaction: results.collect(),
            ..Default::default()
        }
    })
}

/// Extracts the transactions from a request of any version.
fn into_transactions(
    request: AddPartitionsToTxnRequest,
    version: i16,
) -> Vec<AddPartitionsToTxnTransaction> {
    if version >= FIRST_BROKER_VERSION {
        return request.transactions;
    }
    vec![AddPartitionsToTxnTransaction {
        transactional_id: request.v3_and_below_transactional_id,
        producer_id: request.v3_and_below_producer_id,
        producer_epoch: request.v3_and_below_producer_epoch,
        verify_only: false,
        topics: request.v3_and_below_topics,
    }]
}

/// The error for a partition of a transaction that was not sent to its coordinator. `name` is `None` if it is invalid.
fn unattempted_error(
    name: Option<TopicPartition>,
    failed: &BTreeMap<TopicPartition, ErrorCode>,
) -> ErrorCode {
    match name {
        Some(name) => failed.get(&name).copied().unwrap_or(ErrorCode::OperationNotAttempted),
        None => ErrorCode::UnknownTopicOrPartition,
    }
}

/// Authorizes the sender: a client needs Write on its transactional id, and a broker ClusterAction on the cluster.
fn authorize(
    ctx: &RequestContext,
    transactions: &[AddPartitionsToTxnTransaction],
) -> Result<(), ErrorCode> {
    if ctx.version >= FIRST_BROKER_VERSION {
        return ctx.check_cluster();
    }
    let mut ids = transactions.iter().map(|transaction| &transaction.transactional_id);
    ids.try_for_each(|id| ctx.check_transactional_id(id))
}

fn error_response(
    version: i16,
    transactions: &[AddPartitionsToTxnTransaction],
    code: ErrorCode,
) -> AddPartitionsToTxnResponse {
    if version >= FIRST_BROKER_VERSION {
        return AddPartitionsToTxnResponse { error_code: code.code(), ..Default::default() };
    }
    client_response(
        transactions
            .first()
            .map(|transaction| transaction_result(version, transaction, |_| Some(code))),
    )
}

/// Builds the response to a client, whose request has a single transaction.
fn client_response(result: Option<AddPartitionsToTxnResult>) -> AddPartitionsToTxnResponse {
    AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below: result.map(|it| it.topic_results).unwrap_or_default(),
        ..Default::default()
    }
}

/// Returns all requested partitions, or fails with the ones that are unknown or unauthorized. An invalid topic name or
/// partition index also fails the call, but has no entry in the error.
fn resolve_partitions(
    image: &ClusterImage,
    ctx: &RequestContext,
    topics: &[AddPartitionsToTxnTopic],
) -> Result<BTreeSet<TopicPartition>, BTreeMap<TopicPartition, ErrorCode>> {
    let mut found = BTreeSet::new();
    let mut failed = BTreeMap::new();
    let mut has_invalid_name = false;
    for topic in topics {
        let authorized =
            if ctx.version < FIRST_BROKER_VERSION { check_topic(ctx, &topic.name) } else { Ok(()) };
        for index in &topic.partitions {
            let Some(partition) = parse_partition(&topic.name, *index) else {
                has_invalid_name = true;
                continue;
            };

            let exists = image
                .topic(&partition.topic)
                .is_some_and(|known| known.partitions.contains_key(&partition.partition));
            if let Err(code) = authorized {
                failed.insert(partition, code);
            } else if exists {
                found.insert(partition);
            } else {
                failed.insert(partition, ErrorCode::UnknownTopicOrPartition);
            }
        }
    }

    if failed.is_empty() && !has_invalid_name { Ok(found) } else { Err(failed) }
}

/// Checks that a client may write to this topic. Internal topics are denied regardless of ACLs, because coordinators
/// add those partitions themselves.
fn check_topic(ctx: &RequestContext, name: &str) -> Result<(), ErrorCode> {
    match ottla_partitions::is_internal(name) {
        true => Err(ErrorCode::TopicAuthorizationFailed),
        false => ctx.check_topic(name),
    }
}

fn parse_partition(topic: &str, index: i32) -> Option<TopicPartition> {
    let name = TopicName::parse(topic).ok()?;
    Some(TopicPartition::new(name, PartitionIndex::from_wire(index)?))
}

fn send_to_coordinator(
    coordinators: &Coordinators,
    version: i16,
    transaction: &AddPartitionsToTxnTransaction,
    partitions: BTreeSet<TopicPartition>,
) -> CoordinatorResponse<Response> {
    let producer = ProducerId::from_wire(transaction.producer_id);
    let Some(producer) = producer.zip(ProducerEpoch::from_wire(transaction.producer_epoch)) else {
        return CoordinatorResponse::Ready(Response::AddPartitions(Err(
            ottla_txn::TxnError::InvalidProducerIdMapping,
        )));
    };
    let version = if version < FIRST_BROKER_VERSION {
        TransactionVersion::V0
    } else {
        TransactionVersion::V2
    };
    let id = (&*transaction.transactional_id).into();
    let partitions = AddPartitionsToTxn { id, producer, partitions, version };
    coordinators.transactions.submit(match transaction.verify_only {
        true => Request::VerifyPartitions(partitions),
        false => Request::AddPartitions(partitions),
    })
}

fn transaction_result(
    version: i16,
    transaction: &AddPartitionsToTxnTransaction,
    outcome: impl Fn(Option<TopicPartition>) -> Option<ErrorCode>,
) -> AddPartitionsToTxnResult {
    let result = |topic: &AddPartitionsToTxnTopic, index: i32| {
        let code =
            outcome(parse_partition(&topic.name, index)).unwrap_or(ErrorCode::UnknownServerError);
        let code = downgrade_error(ApiKey::AddPartitionsToTxn, version, code);
        AddPartitionsToTxnPartitionResult {
            partition_index: index,
            partition_error_code: code.code(),
        }
    };
    let topics = transaction.topics.iter().map(|topic| AddPartitionsToTxnTopicResult {
        name: topic.name.detached(),
        results_by_partition: topic.partitions.iter().map(|index| result(topic, *index)).collect(),
    });
    AddPartitionsToTxnResult {
        transactional_id: Str::from(&*transaction.transactional_id),
        topic_results: topics.collect(),
    }
}

#[cfg(test)]
mod tests {
    use ottla_auth::{Operation, ResourceType};

    use super::*;
    use crate::authorization::testing::{GrantedAcls, request_context};

    #[test]
    fn clients_need_topic_acls_and_brokers_need_a_cluster_acl() {
        let codes = |version, acls: GrantedAcls<'_>| {
            let topic =
                |name| AddPartitionsToTxnTopic { name: Str::from(name), partitions: vec![0] };
            let ctx = request_context(ApiKey::AddPartitionsToTxn, version, Some(acls));
            let topics = [topic("a"), topic("b"), topic("__consumer_offsets")];
            let failed = resolve_partitions(&ClusterImage::new(), &ctx, &topics).unwrap_err();
            let failed =
                failed.into_iter().map(|(it, code)| format!("{}:{}", it.topic, code.code()));
            failed.collect::<Vec<_>>().join(" ")
        };
        let write = (Operation::Write, ResourceType::Topic, "a");
        let internal = (Operation::Write, ResourceType::Topic, "__consumer_offsets");
        assert_eq!(codes(3, &[write, internal]), "__consumer_offsets:29 a:3 b:29");
        assert_eq!(codes(4, &[]), "__consumer_offsets:3 a:3 b:3");
        let (client, broker) = (3, 4);
        let transactions = [AddPartitionsToTxnTransaction::default()];
        let code = |version| {
            authorize(
                &request_context(ApiKey::AddPartitionsToTxn, version, Some(&[])),
                &transactions,
            )
            .err()
        };
        assert_eq!(code(client), Some(ErrorCode::TransactionalIdAuthorizationFailed));
        assert_eq!(code(broker), Some(ErrorCode::ClusterAuthorizationFailed));
    }
}
