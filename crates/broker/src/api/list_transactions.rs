//! ListTransactions (66): the transactional ids that this broker coordinates and the client may describe.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, txn_error_code};
use ottla_group::compile_regex;
use ottla_protocol::ListTransactionsRequest;
use ottla_protocol::list_transactions_response::{ListTransactionsResponse, TransactionState};
use ottla_txn::{ListFilter, Request, Response, Status, TxnError};
use ottla_types::{ErrorCode, ProducerId};

use crate::coordinator_reply::reply_all;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: ListTransactionsRequest,
) -> Reply<ListTransactionsResponse> {
    let error_reply = |error: ErrorCode| {
        Reply::Now(ListTransactionsResponse { error_code: error.code(), ..Default::default() })
    };
    let pattern = request.transactional_id_pattern.as_deref().filter(|text| !text.is_empty());
    let Ok(pattern) = pattern.map(compile_regex).transpose() else {
        return error_reply(ErrorCode::InvalidRegularExpression);
    };

    let (filter, unknown_state_filters) = parse_filter(&request);

    let ctx = ctx.clone();
    reply_all(coordinators.transactions.submit_to_all(&Request::List(filter)), move |responses| {
        let mut transactions = Vec::new();
        for response in responses {
            let Response::List(listed) = response else { unreachable!("expected a List response") };
            match listed {
                Ok(listed) => transactions.extend(listed),
                // Another broker has become the coordinator of this partition since the request arrived.
                Err(TxnError::NotCoordinator) => {}
                Err(error) => {
                    let error_code = txn_error_code(error).code();
                    return ListTransactionsResponse { error_code, ..Default::default() };
                }
            }
        }

        transactions
            .retain(|listed| pattern.as_ref().is_none_or(|pattern| pattern.is_match(&listed.id)));
        transactions.retain(|listed| ctx.check_transactional_id(&listed.id).is_ok());

        let states = transactions.into_iter().map(|listed| TransactionState {
            transactional_id: Str::from(listed.id.as_str()),
            producer_id: listed.producer.to_wire(),
            transaction_state: Str::from_static(listed.status.name()),
        });
        let transaction_states = states.collect();
        ListTransactionsResponse { unknown_state_filters, transaction_states, ..Default::default() }
    })
}

/// Returns the filter for the coordinators, and the requested state names that are unknown.
fn parse_filter(request: &ListTransactionsRequest) -> (ListFilter, Vec<Str>) {
    let mut known_states = Vec::new();
    let mut unknown_states = Vec::new();
    for name in &request.state_filters {
        match Status::ALL.into_iter().find(|status| status.name() == &**name) {
            Some(status) => known_states.push(status),
            None => unknown_states.push(name.detached()),
        }
    }

    let producer_ids = request.producer_id_filters.iter();
    let filter = ListFilter {
        producers: producer_ids.filter_map(|id| ProducerId::from_wire(*id)).collect(),
        // If all requested states are unknown, the set is empty and no transaction matches.
        states: (!request.state_filters.is_empty()).then(|| known_states.into_iter().collect()),
        longer_than: u64::try_from(request.duration_filter).ok().map(Duration::from_millis),
    };
    (filter, unknown_states)
}
