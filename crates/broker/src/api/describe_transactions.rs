//! DescribeTransactions (65): describes the state of transactional ids.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, txn_error_code};
use ottla_protocol::DescribeTransactionsRequest;
use ottla_protocol::describe_transactions_response::{
    DescribeTransactionsResponse, TopicData, TransactionState,
};
use ottla_txn::{DescribedTransaction, Request, Response, TxnError};
use ottla_types::{TopicName, WallTime};

use crate::coordinator_reply::reply_all;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: DescribeTransactionsRequest,
) -> Reply<DescribeTransactionsResponse> {
    let ids = request.transactional_ids.iter();
    let ids: Vec<_> = ids.map(|id| (id.detached(), ctx.check_transactional_id(id))).collect();
    let allowed = ids.iter().filter(|(_, authorized)| authorized.is_ok());
    let pending =
        allowed.map(|(id, _)| coordinators.transactions.submit(Request::Describe((&**id).into())));

    let ctx = ctx.clone();
    reply_all(pending.collect(), move |responses| {
        let mut responses = responses.into_iter();
        let states = ids.into_iter().map(|(transactional_id, authorized)| {
            let response = authorized.map(|()| responses.next());
            let mut state = match response {
                Ok(Some(Response::Describe(result))) => transaction_state(result),
                Ok(_) => unreachable!("expected a Describe response"),
                Err(code) => TransactionState { error_code: code.code(), ..Default::default() },
            };
            state.topics.retain(|topic| ctx.may_describe_topic(&topic.topic));
            TransactionState { transactional_id, ..state }
        });
        DescribeTransactionsResponse { transaction_states: states.collect(), ..Default::default() }
    })
}

fn transaction_state(result: Result<Box<DescribedTransaction>, TxnError>) -> TransactionState {
    let described = match result {
        Ok(described) => described,
        Err(error) => {
            return TransactionState {
                error_code: txn_error_code(error).code(),
                ..Default::default()
            };
        }
    };

    let mut topics: BTreeMap<&TopicName, Vec<i32>> = BTreeMap::new();
    for partition in &described.partitions {
        topics.entry(&partition.topic).or_default().push(partition.partition.to_wire());
    }
    let topics = topics
        .into_iter()
        .map(|(topic, partitions)| TopicData { topic: Str::from(topic.as_str()), partitions });

    TransactionState {
        transaction_state: Str::from_static(described.status.name()),
        transaction_timeout_ms: i32::try_from(described.timeout.as_millis()).unwrap_or(i32::MAX),
        transaction_start_time_ms: described.started.map_or(-1, WallTime::as_millis),
        producer_id: described.producer.0.to_wire(),
        producer_epoch: described.producer.1.to_wire(),
        topics: topics.collect(),
        ..Default::default()
    }
}
