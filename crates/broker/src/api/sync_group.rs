//! SyncGroup (14): the leader of a classic group submits all assignments, and each member receives its own.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{GroupId, Request, Response, SyncGroup};
use ottla_protocol::sync_group_request::SyncGroupRequest;
use ottla_protocol::sync_group_response::SyncGroupResponse;
use ottla_types::{ErrorCode, Generation};

use crate::coordinator_reply::IntoReply;
use crate::request::{Reply, RequestContext};

/// First version that requires the protocol type and name (KIP-559).
const PROTOCOL_REQUIRED_VERSION: i16 = 5;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: SyncGroupRequest,
) -> Reply<SyncGroupResponse> {
    let has_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if ctx.version >= PROTOCOL_REQUIRED_VERSION && !has_protocol {
        let error_code = ErrorCode::InconsistentGroupProtocol.code();
        return Reply::Now(SyncGroupResponse { error_code, ..Default::default() });
    }
    if let Err(code) = ctx.check_group(&request.group_id) {
        return Reply::Now(SyncGroupResponse { error_code: code.code(), ..Default::default() });
    }

    let group = GroupId::from(&*request.group_id);
    let request = SyncGroup {
        group: group.clone(),
        generation: Generation::from_wire(request.generation_id),
        member: request.member_id.as_str().into(),
        instance: request.group_instance_id.map(|id| id.as_str().into()),
        protocol_type: request.protocol_type.map(|name| name.as_str().into()),
        protocol_name: request.protocol_name.map(|name| name.as_str().into()),
        assignments: request
            .assignments
            .into_iter()
            .map(|assignment| (assignment.member_id.as_str().into(), assignment.assignment))
            .collect(),
    };

    coordinators.groups.submit(&group, Request::SyncGroup(request)).reply(to_response)
}

fn to_response(response: Response) -> SyncGroupResponse {
    let Response::SyncGroup(synced) = response else {
        unreachable!("expected a SyncGroup response")
    };
    SyncGroupResponse {
        error_code: group_wire_code(synced.error),
        protocol_type: synced.protocol_type.as_deref().map(Str::from),
        protocol_name: synced.protocol_name.as_deref().map(Str::from),
        assignment: synced.assignment,
        ..Default::default()
    }
}
