//! DescribeGroups (15): describes classic groups.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{DescribedGroup as Described, GroupError, GroupId, Request, Response};
use ottla_protocol::describe_groups_request::DescribeGroupsRequest;
use ottla_protocol::describe_groups_response::{
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};

use crate::coordinator_reply::reply_all;
use crate::request::{Reply, RequestContext};

/// First version that includes the authorized operations.
const OPERATIONS_VERSION: i16 = 3;
/// First version that returns an error for an unknown group (KIP-1043).
const NOT_FOUND_VERSION: i16 = 6;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: DescribeGroupsRequest,
) -> Reply<DescribeGroupsResponse> {
    let version = ctx.version;
    let include_operations = version >= OPERATIONS_VERSION && request.include_authorized_operations;

    let mut groups = Vec::new();
    let mut pending = Vec::new();
    for id in &request.groups {
        if let Err(code) = ctx.check_group(id) {
            let error_code = code.code();
            let group_id = id.detached();
            groups.push(DescribedGroup { error_code, group_id, ..Default::default() });
            continue;
        }
        let group = GroupId::from(&**id);
        let request = Request::DescribeGroups(vec![group.clone()]);
        pending.push(coordinators.groups.submit(&group, request));
    }

    let ctx = ctx.clone();
    reply_all(pending, move |responses| {
        let described = responses.into_iter().flat_map(into_groups);
        let requester = include_operations.then_some(&ctx);
        groups.extend(described.map(|group| described_group(group, version, requester)));
        DescribeGroupsResponse { groups, ..Default::default() }
    })
}

fn into_groups(response: Response) -> Vec<Described> {
    let Response::DescribeGroups(groups) = response else {
        unreachable!("expected a DescribeGroups response")
    };
    groups
}

/// Converts a group to its wire form. If `requester` is set, includes that client's authorized operations on the group.
fn described_group(
    group: Described,
    version: i16,
    requester: Option<&RequestContext>,
) -> DescribedGroup {
    // Before version 6, an unknown group is reported as Dead.
    let hides_error =
        version < NOT_FOUND_VERSION && group.error == Some(GroupError::GroupIdNotFound);
    let error = if hides_error { None } else { group.error };
    let message = if version >= NOT_FOUND_VERSION { group.error_message } else { None };

    let members = group.members.into_iter().map(|member| DescribedGroupMember {
        member_id: Str::from(member.member.as_str()),
        group_instance_id: member.instance.as_deref().map(Str::from),
        client_id: Str::from(member.client_id),
        client_host: Str::from(member.client_host),
        member_metadata: member.metadata,
        member_assignment: member.assignment,
    });

    let mut described_group = DescribedGroup {
        error_code: group_wire_code(error),
        error_message: message.map(Str::from),
        group_id: Str::from(group.group.as_str()),
        group_state: Str::from_static(group.state),
        protocol_type: Str::from(group.protocol_type.as_str()),
        protocol_data: Str::from(group.protocol_name.as_str()),
        members: members.collect(),
        ..Default::default()
    };

    if let Some(ctx) = requester
        && error.is_none()
    {
        described_group.authorized_operations = ctx.group_operations(&described_group.group_id);
    }
    described_group
}

#[cfg(test)]
mod tests {
    use ottla_codec::encode_to_bytes;
    use ottla_protocol::ApiKey;

    use super::*;
    use crate::authorization::testing::request_context;

    fn missing_group() -> Described {
        Described {
            group: "g".into(),
            error: Some(GroupError::GroupIdNotFound),
            error_message: Some("Group g not found.".to_owned()),
            state: "Dead",
            protocol_type: "".into(),
            protocol_name: "".into(),
            members: Vec::new(),
        }
    }

    #[test]
    fn a_missing_group_is_dead_before_version_6() {
        let ctx = request_context(ApiKey::DescribeGroups, 5, None);
        let old = described_group(missing_group(), 5, Some(&ctx));
        assert_eq!((old.error_code, &*old.group_state), (0, "Dead"));
        assert_eq!((old.error_message, old.authorized_operations), (None, 3400));
        let new = described_group(missing_group(), 6, Some(&ctx));
        assert_eq!((new.error_code, &*new.group_state), (69, "Dead"));
        assert_eq!(new.error_message.as_deref(), Some("Group g not found."));
        assert_eq!(new.authorized_operations, i32::MIN);
        for version in 0..=6 {
            let groups = vec![described_group(
                missing_group(),
                version,
                (version >= OPERATIONS_VERSION).then_some(&ctx),
            )];
            let response = DescribeGroupsResponse { groups, ..Default::default() };
            encode_to_bytes(&response, version).unwrap();
        }
    }
}
