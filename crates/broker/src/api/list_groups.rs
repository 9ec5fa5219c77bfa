//! ListGroups (16): the groups that this broker coordinates and the client may describe.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{GroupError, ListGroups, ListedGroup as Listed, Request, Response};
use ottla_protocol::list_groups_request::ListGroupsRequest;
use ottla_protocol::list_groups_response::{ListGroupsResponse, ListedGroup};

use crate::coordinator_reply::reply_all;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: ListGroupsRequest,
) -> Reply<ListGroupsResponse> {
    let to_strings = |names: &[Str]| names.iter().map(|name| name.as_str().to_owned()).collect();
    let filter = ListGroups {
        states: to_strings(&request.states_filter),
        kinds: to_strings(&request.types_filter),
    };
    let ctx = ctx.clone();
    reply_all(coordinators.groups.submit_to_all(&Request::ListGroups(filter)), move |responses| {
        let mut response = merge_responses(responses);
        // A client with Describe permission on the cluster sees all groups.
        if ctx.check_cluster().is_err() {
            response.groups.retain(|group| ctx.check_group(&group.group_id).is_ok());
        }
        response
    })
}

/// Merges the groups of all coordinator shards (offsets topic partitions). Skips shards that this broker no longer
/// coordinates.
fn merge_responses(responses: Vec<Response>) -> ListGroupsResponse {
    let count = |response: &Response| match response {
        Response::ListGroups(Ok(listed)) => listed.len(),
        _ => 0,
    };
    let mut groups = Vec::with_capacity(responses.iter().map(count).sum());
    for response in responses {
        let Response::ListGroups(listed) = response else {
            unreachable!("expected a ListGroups response")
        };
        match listed {
            Ok(listed) => groups.extend(listed.into_iter().map(group_to_wire)),
            Err(GroupError::NotCoordinator) => {}
            Err(error) => {
                let error_code = group_wire_code(Some(error));
                return ListGroupsResponse { error_code, ..Default::default() };
            }
        }
    }
    ListGroupsResponse { groups, ..Default::default() }
}

fn group_to_wire(group: Listed) -> ListedGroup {
    ListedGroup {
        group_id: Str::from(group.group.as_str()),
        protocol_type: Str::from(group.protocol_type.as_str()),
        group_state: Str::from_static(group.state),
        group_type: Str::from_static(group.kind.name()),
    }
}

#[cfg(test)]
mod tests {
    use ottla_group::GroupKind;

    use super::*;

    #[test]
    fn moved_shard_is_skipped_and_loading_shard_fails_the_request() {
        let listed = Listed {
            group: "g".into(),
            protocol_type: "consumer".into(),
            state: "Stable",
            kind: GroupKind::Classic,
        };
        let loaded = Response::ListGroups(Ok(vec![listed]));
        let moved = Response::ListGroups(Err(GroupError::NotCoordinator));
        let loading = Response::ListGroups(Err(GroupError::CoordinatorLoadInProgress));
        let response = merge_responses(vec![loaded.clone(), moved]);
        assert_eq!((response.error_code, response.groups.len()), (0, 1));
        assert_eq!(&*response.groups[0].group_type, "classic");
        let response = merge_responses(vec![loaded, loading]);
        assert_eq!((response.error_code, response.groups.len()), (14, 0));
    }
}
