//! JoinGroup (11): a member joins a classic group, or rejoins it in a rebalance.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{GroupId, JoinGroup, JoinGroupResponse as Joined, Request, Response};
use ottla_protocol::join_group_request::JoinGroupRequest;
use ottla_protocol::join_group_response::{JoinGroupResponse, JoinGroupResponseMember};
use ottla_types::{Generation, Uuid};

use crate::coordinator_reply::IntoReply;
use crate::request::{Reply, RequestContext};

/// First version in which a new member is assigned an id and must rejoin with it (KIP-394).
const MEMBER_ID_REQUIRED_VERSION: i16 = 4;
/// First version in which a missing protocol is null instead of empty.
const NULL_PROTOCOL_VERSION: i16 = 7;
/// First version that can tell the leader to skip the assignment (KIP-814).
const SKIP_ASSIGNMENT_VERSION: i16 = 9;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: JoinGroupRequest,
) -> Reply<JoinGroupResponse> {
    let group = GroupId::from(&*request.group_id);
    let version = ctx.version;
    if let Err(code) = ctx.check_group(&group) {
        let empty = to_response(Response::JoinGroup(Joined::default()), version);
        return Reply::Now(JoinGroupResponse { error_code: code.code(), ..empty });
    }
    let request = to_join_request(ctx, &group, request, random_uuid());
    coordinators
        .groups
        .submit(&group, Request::JoinGroup(request))
        .reply(move |response| to_response(response, version))
}

fn to_join_request(
    ctx: &RequestContext,
    group: &GroupId,
    request: JoinGroupRequest,
    random: Uuid,
) -> JoinGroup {
    let rebalance_timeout = match ctx.version {
        0 => request.session_timeout_ms,
        _ => request.rebalance_timeout_ms,
    };
    JoinGroup {
        group: group.clone(),
        member: request.member_id.as_str().into(),
        instance: request.group_instance_id.map(|id| id.as_str().into()),
        client_id: ctx.client_id_or_empty().to_owned(),
        // The leading slash matches how Java formats an address without a host name.
        client_host: format!("/{}", ottla_net::format_like_java(ctx.peer)),
        session_timeout: duration_from_millis(request.session_timeout_ms),
        rebalance_timeout: duration_from_millis(rebalance_timeout),
        protocol_type: request.protocol_type.as_str().into(),
        protocols: request
            .protocols
            .into_iter()
            .map(|protocol| (protocol.name.as_str().into(), protocol.metadata))
            .collect(),
        random,
        member_id_required: ctx.version >= MEMBER_ID_REQUIRED_VERSION,
        skip_assignment: ctx.version >= SKIP_ASSIGNMENT_VERSION,
        reason: request.reason.map(|reason| reason.as_str().to_owned()),
    }
}

/// A random version 4 UUID (RFC 9562), like Java's `UUID.randomUUID()`.
pub(super) fn random_uuid() -> Uuid {
    let mut bytes: [u8; 16] = ottla_sys::random_bytes();
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    Uuid(bytes)
}

/// Converts a request field to a duration; negative values become zero.
fn duration_from_millis(raw: i32) -> Duration {
    Duration::from_millis(u64::try_from(raw).unwrap_or_default())
}

fn to_response(response: Response, version: i16) -> JoinGroupResponse {
    let Response::JoinGroup(joined) = response else {
        unreachable!("expected a JoinGroup response")
    };

    let protocol = joined.protocol_name.as_deref().filter(|name| !name.is_empty());
    let protocol_name = match protocol {
        None if version < NULL_PROTOCOL_VERSION => Some(Str::default()),
        name => name.map(Str::from),
    };
    let members = joined.members.into_iter().map(|member| JoinGroupResponseMember {
        member_id: Str::from(member.member.as_str()),
        group_instance_id: member.instance.as_deref().map(Str::from),
        metadata: member.metadata,
    });

    JoinGroupResponse {
        error_code: group_wire_code(joined.error),
        generation_id: Generation::option_to_wire(joined.generation),
        protocol_type: joined.protocol_type.as_deref().map(Str::from),
        protocol_name,
        leader: Str::from(joined.leader.as_str()),
        skip_assignment: joined.skip_assignment,
        member_id: Str::from(joined.member.as_str()),
        members: members.collect(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use ottla_codec::{Message, encode_to_bytes};
    use ottla_group::{GroupError, JoinedMember};

    use super::*;

    #[test]
    fn responses_encode_in_every_version() {
        let rejected = Joined {
            error: Some(GroupError::MemberIdRequired),
            member: "m".into(),
            ..Joined::default()
        };
        let joined = Joined {
            generation: Some(Generation(3)),
            protocol_type: Some("consumer".into()),
            protocol_name: Some("range".into()),
            leader: "m".into(),
            member: "m".into(),
            members: vec![JoinedMember {
                member: "m".into(),
                instance: Some("i".into()),
                metadata: bytes::Bytes::from_static(b"x"),
            }],
            ..Joined::default()
        };
        for version in JoinGroupResponse::VERSIONS.0..=JoinGroupResponse::VERSIONS.1 {
            for response in [&rejected, &joined] {
                let wire_response = to_response(Response::JoinGroup(response.clone()), version);
                encode_to_bytes(&wire_response, version).unwrap();
            }
        }
        let rejected = Response::JoinGroup(rejected);
        assert_eq!(to_response(rejected.clone(), 6).protocol_name, Some(Str::default()));
        assert_eq!(to_response(rejected.clone(), 7).protocol_name, None);
        assert_eq!(to_response(rejected, 7).generation_id, -1);
    }
}
