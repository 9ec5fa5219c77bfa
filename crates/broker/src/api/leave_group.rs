//! LeaveGroup (13): members leave a classic group, or an administrator removes them.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{GroupId, LeaveGroup, LeavingMember, Request, Response};
use ottla_protocol::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::leave_group_response::{LeaveGroupResponse, MemberResponse};

use crate::coordinator_reply::IntoReply;
use crate::request::{Reply, RequestContext};

/// First version that supports multiple members (KIP-345).
const BATCHED_VERSION: i16 = 3;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: LeaveGroupRequest,
) -> Reply<LeaveGroupResponse> {
    if let Err(code) = ctx.check_group(&request.group_id) {
        return Reply::Now(LeaveGroupResponse { error_code: code.code(), ..Default::default() });
    }

    let group = GroupId::from(&*request.group_id);
    let version = ctx.version;
    let members = if version < BATCHED_VERSION {
        vec![MemberIdentity { member_id: request.member_id, ..Default::default() }]
    } else {
        request.members
    };
    let members = members.into_iter().map(|member| LeavingMember {
        member: member.member_id.as_str().into(),
        instance: member.group_instance_id.map(|id| id.as_str().into()),
        reason: member.reason.map(|reason| reason.as_str().to_owned()),
    });

    let request = LeaveGroup { group: group.clone(), members: members.collect() };
    coordinators
        .groups
        .submit(&group, Request::LeaveGroup(request))
        .reply(move |response| to_response(response, version))
}

fn to_response(response: Response, version: i16) -> LeaveGroupResponse {
    let Response::LeaveGroup(left) = response else {
        unreachable!("expected a LeaveGroup response")
    };
    if version < BATCHED_VERSION {
        // Older versions have a single member, whose error becomes the top-level error.
        let error = left.error.or_else(|| left.members.first().and_then(|member| member.error));
        return LeaveGroupResponse { error_code: group_wire_code(error), ..Default::default() };
    }
    let members = left.members.into_iter().map(|member| MemberResponse {
        member_id: Str::from(member.member.as_str()),
        group_instance_id: member.instance.as_deref().map(Str::from),
        error_code: group_wire_code(member.error),
    });
    LeaveGroupResponse {
        error_code: group_wire_code(left.error),
        members: members.collect(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use ottla_group::{GroupError, LeaveGroupResponse as Left, LeftMember};

    use super::*;

    #[test]
    fn old_versions_report_the_member_error_at_top_level() {
        let left = Response::LeaveGroup(Left {
            error: None,
            members: vec![LeftMember {
                member: "m".into(),
                instance: None,
                error: Some(GroupError::UnknownMemberId),
            }],
        });
        let old = to_response(left.clone(), 2);
        assert_eq!((old.error_code, old.members.len()), (25, 0));
        let new = to_response(left, 3);
        assert_eq!((new.error_code, new.members[0].error_code), (0, 25));
    }
}
