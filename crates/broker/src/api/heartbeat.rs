//! Heartbeat (12): keeps a member of a classic group alive.

use std::sync::Arc;

use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{GroupId, Heartbeat, Request, Response};
use ottla_protocol::heartbeat_request::HeartbeatRequest;
use ottla_protocol::heartbeat_response::HeartbeatResponse;
use ottla_types::Generation;

use crate::coordinator_reply::IntoReply;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: HeartbeatRequest,
) -> Reply<HeartbeatResponse> {
    if let Err(code) = ctx.check_group(&request.group_id) {
        return Reply::Now(HeartbeatResponse { error_code: code.code(), ..Default::default() });
    }
    let group = GroupId::from(&*request.group_id);
    let request = Heartbeat {
        group: group.clone(),
        generation: Generation::from_wire(request.generation_id),
        member: request.member_id.as_str().into(),
        instance: request.group_instance_id.map(|id| id.as_str().into()),
    };
    coordinators.groups.submit(&group, Request::Heartbeat(request)).reply(to_response)
}

fn to_response(response: Response) -> HeartbeatResponse {
    let Response::Heartbeat(result) = response else {
        unreachable!("expected a Heartbeat response")
    };
    HeartbeatResponse { error_code: group_wire_code(result.err()), ..Default::default() }
}
