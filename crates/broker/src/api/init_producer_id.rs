//! InitProducerId (22): assigns a producer id and epoch.
//!
//! Without a transactional id, every request gets a new producer id. Otherwise the transaction coordinator assigns it.

use std::sync::Arc;

use ottla_auth::{Operation, ResourceType};
use ottla_coordinator_service::{Coordinators, txn_error_code};
use ottla_protocol::ApiKey;
use ottla_protocol::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::init_producer_id_response::InitProducerIdResponse;
use ottla_txn::{InitProducerId, ProducerIdAndEpoch, Request, Response};
use ottla_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::coordinator_reply::IntoReply;
use crate::error_code::downgrade_error;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: InitProducerIdRequest,
) -> Reply<InitProducerIdResponse> {
    if let Err(code) = authorize(ctx, &request) {
        return Reply::Now(to_response(Err(code)));
    }
    let expected = match expected_producer(&request) {
        Ok(expected) => expected,
        Err(code) => return Reply::Now(to_response(Err(code))),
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
        return coordinators.transactions.submit(request).reply(move |response| {
            let Response::InitProducerId(result) = response else {
                unreachable!("expected an InitProducerId response")
            };
            let to_code =
                |error| downgrade_error(ApiKey::InitProducerId, version, txn_error_code(error));
            to_response(result.map_err(to_code))
        });
    }

    let with_first_epoch = |id| (id, ProducerEpoch(0));
    if let Some(id) = coordinators.producer_ids.take() {
        return Reply::Now(to_response(Ok(with_first_epoch(id))));
    }

    let coordinators = coordinators.clone();
    Reply::later(async move {
        to_response(coordinators.producer_ids.take_or_fetch().await.map(with_first_epoch))
    })
}

/// Checks that the client may write with its transactional id. A client without one needs IdempotentWrite on the
/// cluster, or Write on at least one topic.
fn authorize(ctx: &RequestContext, request: &InitProducerIdRequest) -> Result<(), ErrorCode> {
    let Some(id) = &request.transactional_id else {
        let may_write = || ctx.permissions.allows_on_any(Operation::Write, ResourceType::Topic);
        // `check_cluster` does not log a denied IdempotentWrite, so check it again here to get an audit log entry.
        let is_allowed =
            || may_write() || ctx.permissions.allows_on_cluster(Operation::IdempotentWrite);
        return ctx.check_cluster().or_else(|code| if is_allowed() { Ok(()) } else { Err(code) });
    };
    ctx.check_transactional_id(id)?;
    let two_phase_commit = Operation::TwoPhaseCommit;
    let kind = ResourceType::TransactionalId;
    match !request.enable2_pc || ctx.permissions.allows(two_phase_commit, kind, id) {
        true => Ok(()),
        false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
    }
}

/// The client's current producer id and epoch, if it sent them.
fn expected_producer(
    request: &InitProducerIdRequest,
) -> Result<Option<ProducerIdAndEpoch>, ErrorCode> {
    match (request.producer_id, request.producer_epoch) {
        (-1, -1) => Ok(None),
        (id, epoch) => ProducerId::from_wire(id)
            .zip(ProducerEpoch::from_wire(epoch))
            .map(Some)
            .ok_or(ErrorCode::InvalidRequest),
    }
}

fn to_response(outcome: Result<ProducerIdAndEpoch, ErrorCode>) -> InitProducerIdResponse {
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
    use crate::authorization::testing::{GrantedAcls, request_context};

    #[test]
    fn write_access_to_any_topic_allows_idempotence() {
        let code = |acls: Option<GrantedAcls<'_>>, id: Option<&str>, enable2_pc| {
            let transactional_id = id.map(Str::from);
            let request =
                InitProducerIdRequest { transactional_id, enable2_pc, ..Default::default() };
            authorize(&request_context(ApiKey::InitProducerId, 5, acls), &request).err()
        };
        let idempotent = (Operation::IdempotentWrite, ResourceType::Cluster, CLUSTER_NAME);
        let topic = (Operation::Write, ResourceType::Topic, "t");
        assert_eq!(code(None, None, false), None);
        assert_eq!(code(Some(&[]), None, false), Some(ErrorCode::ClusterAuthorizationFailed));
        assert_eq!(code(Some(&[idempotent]), None, false), None);
        assert_eq!(code(Some(&[topic]), None, false), None);
        let denied = Some(ErrorCode::TransactionalIdAuthorizationFailed);
        let acls = |operation| [(operation, ResourceType::TransactionalId, "x")];
        assert_eq!(code(Some(&[idempotent, topic]), Some("x"), false), denied);
        assert_eq!(code(Some(&acls(Operation::Write)), Some("x"), false), None);
        assert_eq!(code(Some(&acls(Operation::Write)), Some("x"), true), denied);
        assert_eq!(code(Some(&acls(Operation::All)), Some("x"), true), None);
    }

    #[test]
    fn producer_id_and_epoch_must_be_set_together() {
        let expected = |producer_id, producer_epoch| {
            expected_producer(&InitProducerIdRequest {
                producer_id,
                producer_epoch,
                ..Default::default()
            })
        };
        assert_eq!(expected(-1, -1), Ok(None));
        assert_eq!(expected(5, 0), Ok(Some((ProducerId(5), ProducerEpoch(0)))));
        assert_eq!(expected(5, -1), Err(ErrorCode::InvalidRequest));
        assert_eq!(expected(-1, 0), Err(ErrorCode::InvalidRequest));
    }
}
