//! ListGroups (16): the groups that this broker coordinates and the client may describe.

use std::sync::Arc;

use ottla_codec::{EncodeError, Sink, Str};
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{GroupError, ListGroups, ListedGroup as Listed, Request, Response};
use ottla_protocol::list_groups_request::ListGroupsRequest;
use ottla_protocol::list_groups_response::{ListGroupsResponse, ListedGroup};

use crate::coordinator_reply::reply_all;
use crate::quotas::Quotas;
use crate::request::{Reply, RequestContext};
use crate::streamed::{Elements, Streamed};

pub(crate) fn handle(
    (coordinators, quotas): (&Arc<Coordinators>, &Arc<Quotas>),
    ctx: &RequestContext,
    request: ListGroupsRequest,
) -> Reply<Streamed<ListGroupsResponse, GroupsByShard>> {
    let to_strings = |names: &[Str]| names.iter().map(|name| name.as_str().to_owned()).collect();
    let filter = ListGroups {
        states: to_strings(&request.states_filter),
        kinds: to_strings(&request.types_filter),
    };
    let (ctx, has_client_quotas) = (ctx.clone(), quotas.has_client_quotas());
    reply_all(coordinators.groups.submit_to_all(&Request::ListGroups(filter)), move |responses| {
        let mut streamed = merge_responses(responses);
        // A client with Describe permission on the cluster sees all groups.
        if ctx.check_cluster().is_err() {
            for groups in streamed.elements.iter_mut().flat_map(|shards| &mut shards.0) {
                groups.retain(|listed| ctx.check_group(listed.group.as_str()).is_ok());
            }
        }
        streamed.chargeable(has_client_quotas)
    })
}

/// The groups of each coordinator shard (offsets topic partition).
pub(crate) struct GroupsByShard(Vec<Vec<Listed>>);

impl Elements<ListGroupsResponse> for GroupsByShard {
    fn encode<S: Sink>(
        &self,
        response: &ListGroupsResponse,
        version: i16,
        sink: &mut S,
    ) -> Result<(), EncodeError> {
        let groups = Vec::from_iter(self.0.iter().flatten());
        response.encode_with_groups(version, sink, groups.into_iter().map(group_to_wire))
    }

    fn store_in(&self, response: &mut ListGroupsResponse) {
        response.groups = self.0.iter().flatten().map(group_to_wire).collect();
    }
}

/// Merges the groups of all shards. Skips shards that this broker no longer coordinates.
fn merge_responses(responses: Vec<Response>) -> Streamed<ListGroupsResponse, GroupsByShard> {
    let mut shards = Vec::with_capacity(responses.len());
    for response in responses {
        let Response::ListGroups(listed) = response else {
            unreachable!("expected a ListGroups response")
        };
        match listed {
            Ok(listed) => shards.push(listed),
            Err(GroupError::NotCoordinator) => {}
            Err(error) => {
                let error_code = group_wire_code(Some(error));
                return ListGroupsResponse { error_code, ..Default::default() }.into();
            }
        }
    }
    Streamed { response: ListGroupsResponse::default(), elements: Some(GroupsByShard(shards)) }
}

fn group_to_wire(group: &Listed) -> ListedGroup {
    ListedGroup {
        group_id: Str::from(group.group.as_str()),
        protocol_type: Str::from(group.protocol_type.as_str()),
        group_state: Str::from_static(group.state),
        group_type: Str::from_static(group.kind.name()),
    }
}

#[cfg(test)]
mod tests {
    use ottla_codec::{decode_exact, encode_to_bytes};
    use ottla_group::GroupKind;

    use super::*;

    fn received_response(responses: Vec<Response>) -> ListGroupsResponse {
        let streamed = merge_responses(responses).chargeable(false);
        assert!(streamed.response.groups.is_empty());
        let received = decode_exact(encode_to_bytes(&streamed, 5).unwrap(), 5).unwrap();
        assert_eq!(streamed.chargeable(true).response, received, "with quotas");
        received
    }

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
        let response = received_response(vec![loaded.clone(), moved]);
        assert_eq!((response.error_code, response.groups.len()), (0, 1));
        assert_eq!(&*response.groups[0].group_type, "classic");
        let response = received_response(vec![loaded, loading]);
        assert_eq!((response.error_code, response.groups.len()), (14, 0));
    }
}
