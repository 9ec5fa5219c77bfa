//! InitProducerId (22): assigns a producer id and epoch.
//!
//! Without a transactional id, every request gets a new producer id. Otherwise the transaction coordinator assigns it.

use std::sync::Arc;

use ottla_auth::{Operation, ResourceType};
use ottla_coordinators::{Coordinators, txn_error};
use ottla_protocol::ApiKey;
use ottla_protocol::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::init_producer_id_response::InitProducerIdResponse;
use ottla_txn::{Credentials, InitProducerId, Request, Response};
use ottla_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::coordinated::IntoReply;
use crate::error_code::known_to;
use crate::request::{Reply, RequestContext};

/// Handles one request.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: InitProducerIdRequest,
) -> Reply<InitProducerIdResponse> {
    if let Err(code) = check(ctx, &request) {
        return Reply::Now(answer(Err(code)));
    }
    let expected = match expected(&request) {
        Ok(expected) => expected,
        Err(code) => return Reply::Now(answer(Err(code))),
    };
    if let Some(id) = &request.transactional_id {
        let version = ctx.version;
        let request = Request::InitProducerId(InitProducerId {
            id: (&**id).into(),
            timeout_ms: request.transaction_timeout_ms,
            expected,
            two_phase_commit: request.enable2_pc,
            keep_prepared: request.keep_prepared_txn,
        });
        return coordinators.transactions.ask(request).reply(move |response| {
            let Response::InitProducerId(result) = response else {
                unreachable!("expected an InitProducerId response")
            };
            let told = |error| known_to(ApiKey::InitProducerId, version, txn_error(error));
            answer(result.map_err(told))
        });
    }
    let fresh = |id| (id, ProducerEpoch(0));
    if let Some(id) = coordinators.producer_ids.take() {
        return Reply::Now(answer(Ok(fresh(id))));
    }
    let coordinators = coordinators.clone();
    Reply::later(async move { answer(coordinators.producer_ids.wait().await.map(fresh)) })
}

/// Checks that the client may write with its transactional id or, without one, to any topic.
fn check(ctx: &RequestContext, request: &InitProducerIdRequest) -> Result<(), ErrorCode> {
    let Some(id) = &request.transactional_id else {
        let may_write = || ctx.rights.allow_some(Operation::Write, ResourceType::Topic);
        // The last check repeats the first so that the denial is written to the audit log.
        let is_allowed = || may_write() || ctx.rights.allow_cluster(Operation::IdempotentWrite);
        return ctx.check_cluster().or_else(|code| if is_allowed() { Ok(()) } else { Err(code) });
    };
    ctx.check_transactional_id(id)?;
    let (two_phases, kind) = (Operation::TwoPhaseCommit, ResourceType::TransactionalId);
    match !request.enable2_pc || ctx.rights.allow(two_phases, kind, id) {
        true => Ok(()),
        false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
    }
}

/// The client's current producer id and epoch, if it sent them.
fn expected(request: &InitProducerIdRequest) -> Result<Option<Credentials>, ErrorCode> {
    match (request.producer_id, request.producer_epoch) {
        (-1, -1) => Ok(None),
        (id, epoch) => ProducerId::from_wire(id)
            .zip(ProducerEpoch::from_wire(epoch))
            .map(Some)
            .ok_or(ErrorCode::InvalidRequest),
    }
}

fn answer(outcome: Result<Credentials, ErrorCode>) -> InitProducerIdResponse {
    match outcome {
        Ok((id, epoch)) => InitProducerIdResponse {
            producer_id: id.to_wire(),
            producer_epoch: epoch.to_wire(),
            ..Default::default()
        },
        Err(code) => InitProducerIdResponse {
            error_code: code.code(),
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use ottla_auth::CLUSTER_NAME;
    use ottla_codec::Str;

    use super::*;
    use crate::authorization::testing::{May, request_of};

    #[test]
    fn a_client_that_may_write_anywhere_may_be_idempotent() {
        let code = |may: Option<May<'_>>, id: Option<&str>, enable2_pc| {
            let transactional_id = id.map(Str::from);
            let request =
                InitProducerIdRequest { transactional_id, enable2_pc, ..Default::default() };
            check(&request_of(ApiKey::InitProducerId, 5, may), &request).err()
        };
        let idempotent = (Operation::IdempotentWrite, ResourceType::Cluster, CLUSTER_NAME);
        let topic = (Operation::Write, ResourceType::Topic, "t");
        assert_eq!(code(None, None, false), None);
        assert_eq!(code(Some(&[]), None, false), Some(ErrorCode::ClusterAuthorizationFailed));
        assert_eq!(code(Some(&[idempotent]), None, false), None);
        assert_eq!(code(Some(&[topic]), None, false), None);
        let refused = Some(ErrorCode::TransactionalIdAuthorizationFailed);
        let may = |operation| [(operation, ResourceType::TransactionalId, "x")];
        assert_eq!(code(Some(&[idempotent, topic]), Some("x"), false), refused);
        assert_eq!(code(Some(&may(Operation::Write)), Some("x"), false), None);
        assert_eq!(code(Some(&may(Operation::Write)), Some("x"), true), refused);
        assert_eq!(code(Some(&may(Operation::All)), Some("x"), true), None);
    }

    #[test]
    fn an_id_comes_with_an_epoch() {
        let expected = |producer_id, producer_epoch| {
            expected(&InitProducerIdRequest { producer_id, producer_epoch, ..Default::default() })
        };
        assert_eq!(expected(-1, -1), Ok(None));
        assert_eq!(expected(5, 0), Ok(Some((ProducerId(5), ProducerEpoch(0)))));
        assert_eq!(expected(5, -1), Err(ErrorCode::InvalidRequest));
        assert_eq!(expected(-1, 0), Err(ErrorCode::InvalidRequest));
    }
}
