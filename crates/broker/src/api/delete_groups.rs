//! DeleteGroups (42): deletes empty groups and their offsets.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{GroupId, Request, Response};
use ottla_protocol::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::delete_groups_response::{DeletableGroupResult, DeleteGroupsResponse};
use ottla_types::PartitionIndex;

use super::share::ensure_state_topic;
use crate::coordinator_reply::reply_all;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: DeleteGroupsRequest,
) -> Reply<DeleteGroupsResponse> {
    let coordinators = &parts.coordinators;
    let mut groups = Vec::new();
    let mut share_groups = Vec::new();
    let mut seen = HashSet::new();
    let mut rejected = Vec::new();
    for name in &request.groups_names {
        if !seen.insert(&**name) {
            continue;
        }
        if let Err(code) = ctx.check_group(name) {
            rejected.push(group_result(name, code.code()));
            continue;
        }

        let group = GroupId::from(&**name);
        if coordinators.groups.is_share_group(&group) {
            share_groups.push(group);
        } else {
            groups.push(group);
        }
    }

    if share_groups.is_empty() {
        return delete(coordinators, groups, rejected);
    }

    // The creation of the state topic may have failed while the group had members.
    ensure_state_topic(parts);

    let coordinators = coordinators.clone();
    Reply::Later(Box::pin(async move {
        // Delete the share-partition state before the group, which holds the only list of its partitions.
        for group in share_groups {
            let deleted = coordinators.shares.delete_group_state(&group, None).await;
            match deleted.and_then(|topics| topics.into_iter().try_for_each(|(_, result)| result)) {
                Ok(()) => groups.push(group),
                Err(rejection) => rejected.push(group_result(&group, rejection.code.code())),
            }
        }
        match delete(&coordinators, groups, rejected) {
            Reply::Later(wait) => wait.await,
            ready => ready,
        }
    }))
}

fn delete(
    coordinators: &Coordinators,
    groups: Vec<GroupId>,
    mut rejected: Vec<DeletableGroupResult>,
) -> Reply<DeleteGroupsResponse> {
    let coordinator = &coordinators.groups;
    // Groups in the same offsets topic partition are deleted with a single append.
    let mut by_partition: BTreeMap<PartitionIndex, Vec<GroupId>> = BTreeMap::new();
    for group in groups {
        by_partition.entry(coordinator.partition_for(&group)).or_default().push(group);
    }
    let pending = by_partition.into_iter().map(|(index, groups)| {
        coordinator.submit_to_partition(index, Request::DeleteGroups(groups))
    });
    reply_all(pending.collect(), move |responses| {
        let mut response = to_response(responses);
        response.results.append(&mut rejected);
        response
    })
}

fn to_response(responses: Vec<Response>) -> DeleteGroupsResponse {
    let mut results = Vec::new();
    for response in responses {
        let Response::DeleteGroups(groups) = response else {
            unreachable!("expected a DeleteGroups response")
        };
        let groups = groups.into_iter();
        results.extend(
            groups.map(|(group, deleted)| group_result(&group, group_wire_code(deleted.err()))),
        );
    }
    DeleteGroupsResponse { results, ..Default::default() }
}

fn group_result(group: &str, error_code: i16) -> DeletableGroupResult {
    DeletableGroupResult { group_id: Str::from(group), error_code, ..Default::default() }
}
