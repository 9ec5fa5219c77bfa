//! OffsetFetch (9): returns the committed offsets of groups.
//!
//! Since version 8, a request may list several groups. Versions before 2 have no group-level error field, so the error
//! is repeated for each partition. Since version 10, topics are identified by id. Topics that the client may not
//! describe get an error, or are omitted if it requests all topics.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{
    CoordinatorResponse, Coordinators, OFFSETS_TOPIC, group_wire_code,
};
use ottla_group::{
    Epoch, GroupError, GroupId, MemberId, OffsetFetch, OffsetFetchTopic, OffsetFetchTopicResult,
    OffsetValue, Request, Response,
};
use ottla_metadata::ClusterImage;
use ottla_protocol::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use ottla_protocol::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use ottla_types::{ErrorCode, LeaderEpoch, PartitionIndex, TopicId, Uuid};

use crate::coordinator_check;
use crate::coordinator_reply::reply_all;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// First version with a group-level error field.
const GROUP_ERROR_VERSION: i16 = 2;
/// First version that supports multiple groups (KIP-709).
const BATCHED_VERSION: i16 = 8;
/// First version that identifies topics by id (KIP-848).
const TOPIC_IDS_VERSION: i16 = 10;

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: OffsetFetchRequest,
) -> Reply<OffsetFetchResponse> {
    let node = &parts.node;
    let version = ctx.version;
    let image = node.image.load_full();
    let require_stable = request.require_stable;
    let groups = into_requested_groups(request, version).into_iter();
    let plans: Vec<GroupPlan> = groups.map(|group| plan_group(&image, group, ctx)).collect();

    // Without a lease, this broker must confirm that it is still the coordinator before it returns stable offsets.
    let unconfirmed = if require_stable && !node.registration.has_lease(ctx.received) {
        coordinator_partitions(parts, &plans)
    } else {
        Vec::new()
    };

    let fetch = PlannedFetch {
        coordinators: parts.coordinators.clone(),
        ctx: ctx.clone(),
        image,
        plans,
        require_stable,
    };
    if unconfirmed.is_empty() {
        return fetch.submit(CoordinatorState::Current);
    }

    let parts = parts.clone();
    let received = ctx.received;
    Reply::Later(Box::pin(async move {
        let is_confirmed =
            coordinator_check::confirm(&parts, OFFSETS_TOPIC, &unconfirmed, received).await;
        let state =
            if is_confirmed { CoordinatorState::Current } else { CoordinatorState::MaybeStale };
        match fetch.submit(state) {
            Reply::Later(reply) => reply.await,
            reply => reply,
        }
    }))
}

/// Whether this broker's offsets may be returned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CoordinatorState {
    Current,
    /// Another broker may have taken over, so the groups get NOT_COORDINATOR.
    MaybeStale,
}

/// A request whose groups are planned, but not yet submitted to their coordinators.
struct PlannedFetch {
    coordinators: Arc<Coordinators>,
    ctx: RequestContext,
    image: Arc<ClusterImage>,
    plans: Vec<GroupPlan>,
    require_stable: bool,
}

impl PlannedFetch {
    fn submit(self, state: CoordinatorState) -> Reply<OffsetFetchResponse> {
        let pending = self.plans.iter().map(|plan| self.submit_group(plan, state)).collect();

        let Self { ctx, image, plans, .. } = self;
        reply_all(pending, move |responses| {
            let groups = plans.into_iter().zip(responses);
            let groups =
                groups.map(|(plan, response)| group_response(&image, plan, response, &ctx));
            build_response(groups.collect(), ctx.version)
        })
    }

    fn submit_group(
        &self,
        plan: &GroupPlan,
        state: CoordinatorState,
    ) -> CoordinatorResponse<Response> {
        if plan.denied.is_some() {
            // A placeholder, which `group_response` replaces with the error.
            return CoordinatorResponse::Ready(Response::OffsetFetch(Ok(Vec::new())));
        }

        let request = Request::OffsetFetch(OffsetFetch {
            group: plan.group.clone(),
            topics: plan.to_fetch.clone(),
            member: plan.member.clone(),
            member_epoch: plan.member_epoch,
            require_stable: self.require_stable,
        });
        if state == CoordinatorState::MaybeStale {
            return CoordinatorResponse::Ready(
                request.into_rejection_response(GroupError::NotCoordinator),
            );
        }
        self.coordinators.groups.submit(&plan.group, request)
    }
}

/// The distinct offsets topic partitions of the authorized groups.
fn coordinator_partitions(parts: &NodeParts, plans: &[GroupPlan]) -> Vec<PartitionIndex> {
    let groups = &parts.coordinators.groups;
    let allowed = plans.iter().filter(|plan| plan.denied.is_none());
    let mut partitions: Vec<_> = allowed.map(|plan| groups.partition_for(&plan.group)).collect();
    partitions.sort_unstable();
    partitions.dedup();
    partitions
}

/// Extracts the groups from a request of any version.
fn into_requested_groups(
    request: OffsetFetchRequest,
    version: i16,
) -> Vec<OffsetFetchRequestGroup> {
    if version >= BATCHED_VERSION {
        return request.groups;
    }
    let topics = request.topics.map(|topics| {
        topics
            .into_iter()
            .map(|topic| OffsetFetchRequestTopics {
                name: topic.name,
                partition_indexes: topic.partition_indexes,
                ..Default::default()
            })
            .collect()
    });
    vec![OffsetFetchRequestGroup { group_id: request.group_id, topics, ..Default::default() }]
}

/// The request for one group, split into the part sent to the coordinator and the part resolved here.
struct GroupPlan {
    /// Set if the client may not describe the group, in which case the coordinator is skipped.
    denied: Option<ErrorCode>,
    group: GroupId,
    member: Option<MemberId>,
    member_epoch: Option<Epoch>,
    /// The partitions to request from the coordinator; `None` requests all.
    to_fetch: Option<Vec<OffsetFetchTopic>>,
    /// The topics and partitions sent to the coordinator, in the order of the client's request.
    requested: Vec<(Str, Uuid, Vec<i32>)>,
    /// Topics with an unknown id, or that the client may not describe.
    failed: Vec<OffsetFetchResponseTopics>,
}

fn plan_group(
    image: &ClusterImage,
    group: OffsetFetchRequestGroup,
    ctx: &RequestContext,
) -> GroupPlan {
    let mut plan = GroupPlan {
        denied: ctx.check_group(&group.group_id).err(),
        group: group.group_id.as_str().into(),
        member: group.member_id.as_ref().map(|id| id.as_str().into()),
        member_epoch: Some(Epoch(group.member_epoch)).filter(|epoch| Epoch(0) <= *epoch),
        to_fetch: None,
        requested: Vec::new(),
        failed: Vec::new(),
    };
    let Some(topics) = group.topics else { return plan };

    let mut to_fetch = Vec::with_capacity(topics.len());
    for topic in topics {
        let id = TopicId(topic.topic_id);
        let resolved = if ctx.version >= TOPIC_IDS_VERSION {
            let found = image.topic_by_id(id).map(|topic| Str::from(topic.name.as_str()));
            found.ok_or(ErrorCode::UnknownTopicId)
        } else {
            Ok(topic.name.detached())
        };

        let authorized = match resolved {
            Ok(name) if plan.denied.is_none() => ctx.check_topic(&name).map(|()| name),
            // An unknown id has no name to authorize, and a denied group's error covers all of its topics.
            unchecked => unchecked,
        };
        let name = match authorized {
            Ok(name) => name,
            Err(code) => {
                let indexes = topic.partition_indexes.iter();
                plan.failed.push(OffsetFetchResponseTopics {
                    name: topic.name.detached(),
                    topic_id: topic.topic_id,
                    partitions: indexes
                        .map(|index| partition_without_offset(*index, code.code()))
                        .collect(),
                });
                continue;
            }
        };

        let indexes = topic.partition_indexes.iter();
        to_fetch.push(OffsetFetchTopic {
            topic: (&*name).into(),
            topic_id: id,
            // A negative partition index has no offset and is not sent to the coordinator.
            partitions: indexes.filter_map(|index| PartitionIndex::from_wire(*index)).collect(),
        });
        plan.requested.push((name, topic.topic_id, topic.partition_indexes));
    }

    plan.to_fetch = Some(to_fetch);
    plan
}

fn group_response(
    image: &ClusterImage,
    plan: GroupPlan,
    response: Response,
    ctx: &RequestContext,
) -> OffsetFetchResponseGroup {
    let version = ctx.version;
    let Response::OffsetFetch(mut result) = response else {
        unreachable!("expected an OffsetFetch response")
    };
    for topic in result.iter_mut().flatten() {
        hide_offsets_of_earlier_topic(image, topic);
    }

    let result = match plan.denied {
        Some(code) => Err(code.code()),
        None => result.map_err(|error| group_wire_code(Some(error))),
    };
    let group_id = Str::from(plan.group.as_str());
    let topics = match (result, plan.to_fetch) {
        (Err(error_code), _) if version >= GROUP_ERROR_VERSION => {
            return OffsetFetchResponseGroup { group_id, error_code, ..Default::default() };
        }
        (Err(code), _) => repeat_group_error(plan.requested, code),
        // A request for all topics omits partitions without an offset, and topics that the client may not describe.
        (Ok(mut found), None) => {
            found.retain_mut(|topic| {
                topic.partitions.retain(|(_, offset)| !matches!(offset, Ok(None)));
                !topic.partitions.is_empty()
            });

            let visible = found.into_iter().filter(|topic| ctx.may_describe_topic(&topic.topic));
            visible.filter_map(|topic| topic_to_wire(image, topic, version)).collect()
        }
        // Otherwise, the results are in the order of the requested topics.
        (Ok(found), Some(_)) => {
            let results = plan.requested.into_iter().zip(found);
            let results = results.map(|((name, topic_id, indexes), found)| {
                let partitions = partition_results(&indexes, found);
                OffsetFetchResponseTopics { name, topic_id, partitions }
            });
            results.chain(plan.failed).collect()
        }
    };
    OffsetFetchResponseGroup { group_id, topics, error_code: 0 }
}

/// Offsets outlive their topic if the coordinator is down at its deletion, or a quorum recovery loses it. Consumers of a
/// new topic with the same name would skip records.
fn hide_offsets_of_earlier_topic(image: &ClusterImage, found: &mut OffsetFetchTopicResult) {
    let Some(current) = image.topic(&found.topic) else { return };

    for offset in found.partitions.iter_mut().flat_map(|(_, result)| result) {
        offset.take_if(|it| !it.topic_id.0.is_zero() && it.topic_id != current.id);
    }
}

/// Repeats a group-level error for every partition, as versions before 2 require.
fn repeat_group_error(
    requested: Vec<(Str, Uuid, Vec<i32>)>,
    code: i16,
) -> Vec<OffsetFetchResponseTopics> {
    let topic = |(name, topic_id, indexes): (Str, Uuid, Vec<i32>)| OffsetFetchResponseTopics {
        name,
        topic_id,
        partitions: indexes
            .into_iter()
            .map(|index| partition_without_offset(index, code))
            .collect(),
    };
    requested.into_iter().map(topic).collect()
}

/// Converts one topic to its wire form, when the client requested all topics. Returns `None` if this version needs a
/// topic id and the id is unknown.
fn topic_to_wire(
    image: &ClusterImage,
    found: OffsetFetchTopicResult,
    version: i16,
) -> Option<OffsetFetchResponseTopics> {
    let mut topic_id = found.topic_id;
    if version >= TOPIC_IDS_VERSION && topic_id.0.is_zero() {
        topic_id = image.topic(&found.topic)?.id;
    }
    let partitions = found.partitions.into_iter();
    Some(OffsetFetchResponseTopics {
        name: Str::from(found.topic.as_str()),
        topic_id: topic_id.0,
        partitions: partitions
            .map(|(index, result)| partition_to_wire(index.to_wire(), result))
            .collect(),
    })
}

/// The partition results in request order. The coordinator's results are in the same order.
fn partition_results(
    requested: &[i32],
    found: OffsetFetchTopicResult,
) -> Vec<OffsetFetchResponsePartitions> {
    let mut found = found.partitions.into_iter();
    let result_for = |index: &i32| match PartitionIndex::from_wire(*index) {
        None => partition_without_offset(*index, 0),
        Some(_) => partition_to_wire(*index, found.next().map_or(Ok(None), |(_, result)| result)),
    };
    requested.iter().map(result_for).collect()
}

fn partition_to_wire(
    index: i32,
    result: Result<Option<OffsetValue>, GroupError>,
) -> OffsetFetchResponsePartitions {
    match result {
        Ok(None) => partition_without_offset(index, 0),
        Err(error) => partition_without_offset(index, group_wire_code(Some(error))),
        Ok(Some(value)) => OffsetFetchResponsePartitions {
            partition_index: index,
            committed_offset: value.offset.0,
            committed_leader_epoch: LeaderEpoch::option_to_wire(value.leader_epoch),
            metadata: Some(Str::from(&*value.metadata)),
            error_code: 0,
        },
    }
}

fn partition_without_offset(
    partition_index: i32,
    error_code: i16,
) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(Str::default()),
        error_code,
    }
}

/// Builds the response in the format of the given version.
fn build_response(mut groups: Vec<OffsetFetchResponseGroup>, version: i16) -> OffsetFetchResponse {
    if version >= BATCHED_VERSION {
        return OffsetFetchResponse { groups, ..Default::default() };
    }
    let Some(group) = groups.pop() else { return OffsetFetchResponse::default() };
    let topics = group.topics.into_iter().map(|topic| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic
            .partitions
            .into_iter()
            .map(|partition| OffsetFetchResponsePartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                metadata: partition.metadata,
                error_code: partition.error_code,
            })
            .collect(),
    });
    OffsetFetchResponse {
        topics: topics.collect(),
        error_code: group.error_code,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use ottla_auth::{Operation, ResourceType};
    use ottla_codec::{Message, encode_to_bytes};
    use ottla_group::CommittedOffset;
    use ottla_protocol::ApiKey;
    use ottla_protocol::offset_fetch_request::OffsetFetchRequestTopic;
    use ottla_types::Timestamp;

    use super::*;
    use crate::authorization::testing::{GrantedAcls, request_context};

    fn request(version: i16) -> OffsetFetchRequest {
        let partition_indexes = vec![-1, 2];
        let name = Str::from("t");
        if version >= BATCHED_VERSION {
            let topic = OffsetFetchRequestTopics { name, partition_indexes, ..Default::default() };
            let group = OffsetFetchRequestGroup {
                group_id: Str::from("g"),
                topics: Some(vec![topic]),
                ..Default::default()
            };
            return OffsetFetchRequest { groups: vec![group], ..Default::default() };
        }
        OffsetFetchRequest {
            group_id: Str::from("g"),
            topics: Some(vec![OffsetFetchRequestTopic { name, partition_indexes }]),
            ..Default::default()
        }
    }

    fn fetch_to_string(version: i16, result: Result<(), GroupError>) -> String {
        fetch_to_string_with_acls(None, version, result)
    }

    fn fetch_to_string_with_acls(
        acls: Option<GrantedAcls<'_>>,
        version: i16,
        result: Result<(), GroupError>,
    ) -> String {
        let ctx = request_context(ApiKey::OffsetFetch, version, acls);
        let image = ClusterImage::new();
        let group_request = into_requested_groups(request(version), version).remove(0);
        let plan = plan_group(&image, group_request, &ctx);
        let to_fetch = plan.to_fetch.clone().unwrap();
        let value = OffsetValue {
            offset: CommittedOffset(7),
            leader_epoch: None,
            metadata: "m".into(),
            committed_at: Timestamp(1),
            expires_at: None,
            topic_id: TopicId::default(),
        };
        let found = to_fetch.into_iter().map(|topic| OffsetFetchTopicResult {
            topic: topic.topic,
            topic_id: topic.topic_id,
            partitions: topic
                .partitions
                .into_iter()
                .map(|p| (p, Ok(Some(value.clone()))))
                .collect(),
        });
        let result = result.map(|()| found.collect());
        let group = group_response(&image, plan, Response::OffsetFetch(result), &ctx);
        let response = build_response(vec![group], version);
        let bytes = encode_to_bytes(&response, version).unwrap();
        let response: OffsetFetchResponse = ottla_codec::decode_exact(bytes, version).unwrap();
        let mut out = format!("top {}", response.error_code);
        for topic in &response.topics {
            for p in &topic.partitions {
                let (offset, code) = (p.committed_offset, p.error_code);
                out += &format!(" {}-{}:{offset}/{code}", topic.name, p.partition_index);
            }
        }
        for group in &response.groups {
            out += &format!(" group {} {}", group.group_id, group.error_code);
            for topic in &group.topics {
                for p in &topic.partitions {
                    let (offset, code) = (p.committed_offset, p.error_code);
                    out += &format!(" {}-{}:{offset}/{code}", topic.name, p.partition_index);
                }
            }
        }
        out
    }

    #[test]
    fn response_format_follows_the_version() {
        let (low, high) = OffsetFetchResponse::VERSIONS;
        assert_eq!((low, high), (1, 10));
        for version in low..BATCHED_VERSION {
            assert_eq!(fetch_to_string(version, Ok(())), "top 0 t--1:-1/0 t-2:7/0");
        }
        for version in BATCHED_VERSION..TOPIC_IDS_VERSION {
            assert_eq!(fetch_to_string(version, Ok(())), "top 0 group g 0 t--1:-1/0 t-2:7/0");
        }
        // Version 10 requests topics by id, and the id is unknown.
        assert_eq!(fetch_to_string(10, Ok(())), "top 0 group g 0 --1:-1/100 -2:-1/100");
    }

    #[test]
    fn unauthorized_group_or_topic_is_denied() {
        assert_eq!(fetch_to_string_with_acls(Some(&[]), 1, Ok(())), "top 0 t--1:-1/30 t-2:-1/30");
        assert_eq!(fetch_to_string_with_acls(Some(&[]), 7, Ok(())), "top 30");
        assert_eq!(fetch_to_string_with_acls(Some(&[]), 9, Ok(())), "top 0 group g 30");
        let describe_group = [(Operation::Describe, ResourceType::Group, "g")];
        assert_eq!(
            fetch_to_string_with_acls(Some(&describe_group), 7, Ok(())),
            "top 0 t--1:-1/29 t-2:-1/29"
        );
        assert_eq!(
            fetch_to_string_with_acls(Some(&describe_group), 9, Ok(())),
            "top 0 group g 0 t--1:-1/29 t-2:-1/29"
        );
    }

    #[test]
    fn group_error_location_depends_on_the_version() {
        let error = Err(GroupError::NotCoordinator);
        assert_eq!(fetch_to_string(1, error), "top 0 t--1:-1/16 t-2:-1/16");
        assert_eq!(fetch_to_string(2, error), "top 16");
        assert_eq!(fetch_to_string(7, error), "top 16");
        assert_eq!(fetch_to_string(8, error), "top 0 group g 16");
    }
}
