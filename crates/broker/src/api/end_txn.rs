//! EndTxn (26): commits or aborts a transaction. The response is sent once the decision is committed; the markers are
//! written to the partitions afterwards.

use std::sync::Arc;

use ottla_coordinator_service::{CoordinatorResponse, TRANSACTION_TOPIC, txn_error_code};
use ottla_protocol::{ApiKey, EndTxnRequest, EndTxnResponse};
use ottla_txn::{EndTxn, Outcome, Request, Response, TransactionVersion, TxnError};
use ottla_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::coordinator_check;
use crate::coordinator_reply::IntoReply;
use crate::error_code::downgrade_error;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// First version that bumps the producer epoch for each transaction (KIP-890).
const EPOCH_BUMP_VERSION: i16 = 5;

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: EndTxnRequest,
) -> Reply<EndTxnResponse> {
    let version = ctx.version;
    let received = ctx.received;
    if let Err(code) = ctx.check_transactional_id(&request.transactional_id) {
        return Reply::Now(error_response(code));
    }

    let producer = ProducerId::from_wire(request.producer_id);
    let Some(producer) = producer.zip(ProducerEpoch::from_wire(request.producer_epoch)) else {
        return Reply::Now(error_response(ErrorCode::InvalidProducerIdMapping));
    };

    let transactions = &parts.coordinators.transactions;
    let id = &*request.transactional_id;
    let request = Request::EndTxn(EndTxn {
        id: id.into(),
        producer,
        outcome: if request.committed { Outcome::Commit } else { Outcome::Abort },
        version: match version < EPOCH_BUMP_VERSION {
            true => TransactionVersion::V0,
            false => TransactionVersion::V2,
        },
    });

    let has_lease = parts.node.registration.has_lease(received);
    let pending = transactions.submit(request.clone());
    if has_lease || !is_final_without_commit(&pending) {
        return pending.reply(move |response| to_wire(response, version));
    }

    // Without a lease, that response may come from stale state. Discard it, confirm that this broker is still the
    // coordinator, and submit the request again.
    let partition = transactions.partition_for(id);
    let parts = parts.clone();
    Reply::later(async move {
        let is_confirmed =
            coordinator_check::confirm(&parts, TRANSACTION_TOPIC, &[partition], received).await;
        let response = if is_confirmed {
            parts.coordinators.transactions.submit(request).wait().await
        } else {
            None
        };
        to_wire(response.unwrap_or(Response::EndTxn(Err(TxnError::NotCoordinator))), version)
    })
}

/// Whether the client would act on this response, although no commit has shown that this broker is still the
/// coordinator. A fenced one could acknowledge a commit that never happened, or reject a valid one with a fatal error.
fn is_final_without_commit(response: &CoordinatorResponse<Response>) -> bool {
    use TxnError::{InvalidProducerIdMapping, InvalidTxnState, ProducerFenced};
    matches!(
        response,
        CoordinatorResponse::Ready(Response::EndTxn(
            Ok(_) | Err(InvalidProducerIdMapping | InvalidTxnState | ProducerFenced)
        ))
    )
}

fn to_wire(response: Response, version: i16) -> EndTxnResponse {
    let Response::EndTxn(result) = response else { unreachable!("expected an EndTxn response") };
    match result {
        Ok((id, epoch)) => {
            let bumps_epoch = version >= EPOCH_BUMP_VERSION;
            EndTxnResponse {
                producer_id: if bumps_epoch { id.to_wire() } else { -1 },
                producer_epoch: if bumps_epoch { epoch.to_wire() } else { -1 },
                ..Default::default()
            }
        }
        Err(error) => {
            error_response(downgrade_error(ApiKey::EndTxn, version, txn_error_code(error)))
        }
    }
}

fn error_response(code: ErrorCode) -> EndTxnResponse {
    EndTxnResponse {
        error_code: code.code(),
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    }
}
