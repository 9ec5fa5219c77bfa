//! EndTxn (26): commits or aborts a transaction. The response is sent once the decision is committed; the markers are
//! written to the partitions afterwards.

use std::sync::Arc;

use ottla_coordinator_service::{CoordinatorResponse, Coordinators, txn_error_code};
use ottla_protocol::{ApiKey, EndTxnRequest, EndTxnResponse};
use ottla_txn::{EndTxn, Outcome, Request, Response, TransactionVersion, TxnError};
use ottla_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::coordinator_reply::IntoReply;
use crate::error_code::downgrade_error;
use crate::request::{Reply, RequestContext};

/// First version that bumps the producer epoch for each transaction (KIP-890).
const EPOCH_BUMP_VERSION: i16 = 5;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: EndTxnRequest,
) -> Reply<EndTxnResponse> {
    let version = ctx.version;
    if let Err(code) = ctx.check_transactional_id(&request.transactional_id) {
        return Reply::Now(error_response(code));
    }
    let producer = ProducerId::from_wire(request.producer_id);
    let pending = match producer.zip(ProducerEpoch::from_wire(request.producer_epoch)) {
        Some(producer) => coordinators.transactions.submit(Request::EndTxn(EndTxn {
            id: (&*request.transactional_id).into(),
            producer,
            outcome: if request.committed { Outcome::Commit } else { Outcome::Abort },
            version: match version < EPOCH_BUMP_VERSION {
                true => TransactionVersion::V0,
                false => TransactionVersion::V2,
            },
        })),
        None => {
            CoordinatorResponse::Ready(Response::EndTxn(Err(TxnError::InvalidProducerIdMapping)))
        }
    };
    pending.reply(move |response| {
        let Response::EndTxn(result) = response else {
            unreachable!("expected an EndTxn response")
        };
        match result {
            Ok((id, epoch)) => {
                let bumps_epoch = EPOCH_BUMP_VERSION <= version;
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
    })
}

fn error_response(code: ErrorCode) -> EndTxnResponse {
    EndTxnResponse {
        error_code: code.code(),
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    }
}
