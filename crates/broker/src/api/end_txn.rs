//! EndTxn (26): commits or aborts a transaction. The response is sent once the decision is committed; the markers are
//! written to the partitions afterwards.

use std::sync::Arc;

use ottla_coordinators::{CoordinatorAnswer, Coordinators, txn_error};
use ottla_protocol::{ApiKey, EndTxnRequest, EndTxnResponse};
use ottla_txn::{EndTxn, Outcome, Request, Response, TransactionVersion, TxnError};
use ottla_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::coordinated::IntoReply;
use crate::error_code::known_to;
use crate::request::{Reply, RequestContext};

/// First version that bumps the producer epoch for each transaction (KIP-890).
const BUMPS_EPOCHS: i16 = 5;

/// Handles one request.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: EndTxnRequest,
) -> Reply<EndTxnResponse> {
    let version = ctx.version;
    if let Err(code) = ctx.check_transactional_id(&request.transactional_id) {
        return Reply::Now(refused(code));
    }
    let producer = ProducerId::from_wire(request.producer_id);
    let asked = match producer.zip(ProducerEpoch::from_wire(request.producer_epoch)) {
        Some(producer) => coordinators.transactions.ask(Request::EndTxn(EndTxn {
            id: (&*request.transactional_id).into(),
            producer,
            outcome: if request.committed { Outcome::Commit } else { Outcome::Abort },
            version: match version < BUMPS_EPOCHS {
                true => TransactionVersion::V0,
                false => TransactionVersion::V2,
            },
        })),
        None => CoordinatorAnswer::Now(Response::EndTxn(Err(TxnError::InvalidProducerIdMapping))),
    };
    asked.reply(move |answer| {
        let Response::EndTxn(result) = answer else { unreachable!("expected an EndTxn response") };
        match result {
            Ok((id, epoch)) => {
                let knows = BUMPS_EPOCHS <= version;
                EndTxnResponse {
                    producer_id: if knows { id.to_wire() } else { -1 },
                    producer_epoch: if knows { epoch.to_wire() } else { -1 },
                    ..Default::default()
                }
            }
            Err(error) => refused(known_to(ApiKey::EndTxn, version, txn_error(error))),
        }
    })
}

fn refused(code: ErrorCode) -> EndTxnResponse {
    EndTxnResponse {
        error_code: code.code(),
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    }
}
