//! DeleteGroups (42): deletes empty groups and their offsets.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinators::{Coordinators, group_code};
use ottla_group::{GroupId, Request, Response};
use ottla_protocol::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::delete_groups_response::{DeletableGroupResult, DeleteGroupsResponse};
use ottla_types::PartitionIndex;

use crate::coordinated::reply_all;
use crate::request::{Reply, RequestContext};

/// Handles one request.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: DeleteGroupsRequest,
) -> Reply<DeleteGroupsResponse> {
    let (mut groups, mut shares) = (Vec::new(), Vec::new());
    let mut seen = HashSet::new();
    let mut refused = Vec::new();
    for name in &request.groups_names {
        if seen.insert(&**name) {
            if let Err(code) = ctx.check_group(name) {
                refused.push(result(name, code.code()));
                continue;
            }
            let group = GroupId::from(&**name);
            let is_share = coordinators.groups.is_share_group(&group);
            if is_share { &mut shares } else { &mut groups }.push(group);
        }
    }
    if shares.is_empty() {
        return delete(coordinators, groups, refused);
    }
    let coordinators = coordinators.clone();
    Reply::Later(Box::pin(async move {
        // Delete the share-partition state first, because only the group knows its partitions.
        for group in shares {
            let deleted = coordinators.shares.delete(&group, None).await;
            match deleted.and_then(|topics| topics.into_iter().try_for_each(|(_, result)| result)) {
                Ok(()) => groups.push(group),
                Err(refusal) => refused.push(result(&group, refusal.code.code())),
            }
        }
        match delete(&coordinators, groups, refused) {
            Reply::Later(wait) => wait.await,
            ready => ready,
        }
    }))
}

fn delete(
    coordinators: &Coordinators,
    groups: Vec<GroupId>,
    mut refused: Vec<DeletableGroupResult>,
) -> Reply<DeleteGroupsResponse> {
    let coordinator = &coordinators.groups;
    // Groups in the same shard are deleted with a single append.
    let mut by_partition: BTreeMap<PartitionIndex, Vec<GroupId>> = BTreeMap::new();
    for group in groups {
        by_partition.entry(coordinator.partition_of(&group)).or_default().push(group);
    }
    let asked = by_partition
        .into_iter()
        .map(|(index, groups)| coordinator.ask_partition(index, Request::DeleteGroups(groups)));
    reply_all(asked.collect(), move |responses| {
        let mut response = answer(responses);
        response.results.append(&mut refused);
        response
    })
}

fn answer(responses: Vec<Response>) -> DeleteGroupsResponse {
    let mut results = Vec::new();
    for response in responses {
        let Response::DeleteGroups(groups) = response else {
            unreachable!("expected a DeleteGroups response")
        };
        let groups = groups.into_iter();
        results.extend(groups.map(|(group, deleted)| result(&group, group_code(deleted.err()))));
    }
    DeleteGroupsResponse { results, ..Default::default() }
}

fn result(group: &str, error_code: i16) -> DeletableGroupResult {
    DeletableGroupResult { group_id: Str::from(group), error_code, ..Default::default() }
}
