//! DescribeShareGroupOffsets (90), AlterShareGroupOffsets (91) and DeleteShareGroupOffsets (92). The group coordinator
//! handles them by calling the share coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_group::{GroupId, PartitionSet, ShareRequest, ShareResponse, ShareStatePartitions};
use ottla_partitions::Rejection;
use ottla_protocol::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use ottla_protocol::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use ottla_protocol::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use ottla_protocol::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use ottla_protocol::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::*;
use ottla_share::{PersistedState, StateRequest};
use ottla_types::{ErrorCode, NodeId, Offset, PartitionIndex, TopicId};

use super::{check_group, ensure_state_topic, error_fields, error_response};
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

type TopicIdPartition = (TopicId, PartitionIndex);

/// Authorizes a topic and returns its id; fails if it does not exist.
fn find_topic(parts: &NodeParts, ctx: &RequestContext, name: &str) -> Result<TopicId, Rejection> {
    ctx.check_topic(name)?;
    Ok(parts.node.image.load().topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)?.id)
}

fn find_partition(
    parts: &NodeParts,
    topic: &Result<TopicId, Rejection>,
    index: i32,
) -> Result<TopicIdPartition, Rejection> {
    let topic = topic.clone()?;
    let image = parts.node.image.load();
    let exists =
        |index: &_| image.topic_by_id(topic).is_some_and(|it| it.partitions.contains_key(index));
    Ok((
        topic,
        PartitionIndex::from_wire(index)
            .filter(exists)
            .ok_or(ErrorCode::UnknownTopicOrPartition)?,
    ))
}

fn to_partition_set(keys: impl Iterator<Item = TopicIdPartition>) -> PartitionSet {
    let mut set = PartitionSet::new();
    for (topic, index) in keys {
        set.entry(topic).or_default().insert(index);
    }
    set
}

async fn request_state_partitions(
    parts: &NodeParts,
    group: &GroupId,
    request: ShareRequest,
) -> Result<ShareStatePartitions, Rejection> {
    match parts.coordinators.groups.submit_share(group, request).await? {
        ShareResponse::Work(state_work) => Ok(state_work),
        _ => unreachable!("expected a Work response"),
    }
}

pub(crate) fn describe(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> Reply<DescribeShareGroupOffsetsResponse> {
    let parts = parts.clone();
    let ctx = ctx.clone();
    Reply::later(async move {
        let mut groups = Vec::new();
        for group in request.groups {
            let topics = describe_group(&parts, &ctx, &group).await;
            let (error_code, error_message) = error_fields(&topics);
            let group_id = group.group_id;
            groups.push(DescribeShareGroupOffsetsResponseGroup {
                group_id,
                topics: topics.unwrap_or_default(),
                error_code,
                error_message,
            });
        }
        DescribeShareGroupOffsetsResponse { groups, ..Default::default() }
    })
}

async fn describe_group(
    parts: &NodeParts,
    ctx: &RequestContext,
    group: &DescribeShareGroupOffsetsRequestGroup,
) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>, Rejection> {
    check_group(parts, ctx, &group.group_id)?;

    let group_id = GroupId::from(&*group.group_id);
    let initialized =
        match request_state_partitions(parts, &group_id, ShareRequest::Partitions).await {
            Ok(found) => found.partitions,
            Err(rejection) if rejection.code == ErrorCode::GroupIdNotFound => PartitionSet::new(),
            Err(rejection) => return Err(rejection),
        };
    let requested = topics_to_describe(parts, ctx, group, &initialized);

    // Only partitions that exist and that the group has initialized have any state.
    let existing = requested.iter().flat_map(|topic| {
        topic.indexes.iter().filter_map(|index| find_partition(parts, &topic.id, *index).ok())
    });
    let to_summarize =
        to_partition_set(existing.filter(|(id, index)| {
            initialized.get(id).is_some_and(|indexes| indexes.contains(index))
        }));
    if !to_summarize.is_empty() {
        ensure_state_topic(parts);
    }

    let states = parts
        .coordinators
        .shares
        .store
        .call_for_each_partition(&group.group_id, &to_summarize, |_, _| StateRequest::Summarize)
        .await;
    let states: BTreeMap<_, _> =
        states.into_iter().map(|(key, state)| ((key.topic, key.partition), state)).collect();
    let ends = fetch_high_watermarks(parts, &to_summarize).await;

    let describe_partition = |topic: &RequestedTopic, index| {
        let key = match find_partition(parts, &topic.id, index) {
            Ok(key) => key,
            Err(rejection) if rejection.code == ErrorCode::TopicAuthorizationFailed => {
                return partition_response(index, Err(rejection), None);
            }
            // As in Kafka, an unknown partition has no offset and no error.
            Err(_) => return partition_response(index, Ok(PersistedState::default()), None),
        };
        let state = states.get(&key).cloned().unwrap_or_else(|| Ok(PersistedState::default()));
        partition_response(index, state, ends.get(&key).copied())
    };

    let topics = requested.into_iter().map(|topic| DescribeShareGroupOffsetsResponseTopic {
        partitions: topic.indexes.iter().map(|index| describe_partition(&topic, *index)).collect(),
        topic_name: topic.name,
        topic_id: topic.id.unwrap_or_default().0,
    });
    Ok(topics.collect())
}

struct RequestedTopic {
    name: Str,
    /// An error if the topic is unknown or unauthorized.
    id: Result<TopicId, Rejection>,
    indexes: Vec<i32>,
}

/// The topics in the request or, if it lists none, the group's initialized topics that the client may describe.
fn topics_to_describe(
    parts: &NodeParts,
    ctx: &RequestContext,
    group: &DescribeShareGroupOffsetsRequestGroup,
    initialized: &PartitionSet,
) -> Vec<RequestedTopic> {
    let topics: Vec<(Str, Vec<i32>)> = match &group.topics {
        Some(topics) => topics
            .iter()
            .map(|topic| (topic.topic_name.clone(), topic.partitions.clone()))
            .collect(),
        None => Vec::from_iter(initialized.iter().filter_map(|(id, indexes)| {
            let name = Str::from(parts.node.image.load().topic_by_id(*id)?.name.as_str());
            ctx.check_topic(&name).ok()?;
            Some((name, indexes.iter().map(|index| index.to_wire()).collect()))
        })),
    };

    topics
        .into_iter()
        .map(|(name, indexes)| RequestedTopic { id: find_topic(parts, ctx, &name), name, indexes })
        .collect()
}

/// Builds a partition's result. Its lag counts the records from the start offset to `end` whose delivery is incomplete.
fn partition_response(
    partition_index: i32,
    state: Result<PersistedState, Rejection>,
    end: Option<Offset>,
) -> DescribeShareGroupOffsetsResponsePartition {
    let (error_code, error_message) = error_fields(&state);
    let state = state.unwrap_or_default();
    let delivered = state
        .records
        .start
        .zip(state.records.complete)
        .map(|(start, count)| start.plus(count.into()));
    let lag = end.zip(delivered).map(|(end, to)| end.to_wire() - to.to_wire());
    DescribeShareGroupOffsetsResponsePartition {
        partition_index,
        start_offset: Offset::option_to_wire(state.records.start),
        leader_epoch: state.leader_epoch.to_wire(),
        lag: lag.map_or(-1, |lag| lag.max(0)),
        error_code,
        error_message,
    }
}

/// The high watermarks of these partitions, except those whose leader does not respond.
async fn fetch_high_watermarks(
    parts: &NodeParts,
    partitions: &PartitionSet,
) -> BTreeMap<TopicIdPartition, Offset> {
    const LATEST_TIMESTAMP: i64 = -1;
    const CONSUMER_REPLICA_ID: i32 = -1;

    let mut requests: BTreeMap<(NodeId, TopicId), ListOffsetsTopic> = BTreeMap::new();
    for (id, indexes) in partitions {
        let image = parts.node.image.load();
        let Some(topic) = image.topic_by_id(*id) else { continue };
        for index in indexes {
            let Some(leader) = topic.partitions.get(index).and_then(|state| state.leader) else {
                continue;
            };
            let entry = requests.entry((leader, *id)).or_default();
            entry.name = Str::from(topic.name.as_str());
            entry.partitions.push(ListOffsetsPartition {
                partition_index: index.to_wire(),
                timestamp: LATEST_TIMESTAMP,
                ..Default::default()
            });
        }
    }

    let mut ends = BTreeMap::new();
    for ((leader, id), topic) in requests {
        let request = ListOffsetsRequest {
            replica_id: CONSUMER_REPLICA_ID,
            topics: vec![topic],
            ..Default::default()
        };
        let response = parts.coordinators.shares.store.links().send(leader, &request).await;
        let topics = response.into_iter().flat_map(|response| response.topics);
        for partition in topics.flat_map(|topic| topic.partitions) {
            if let Some(index) = PartitionIndex::from_wire(partition.partition_index)
                && let Some(end) = Offset::from_wire(partition.offset)
            {
                ends.insert((id, index), end);
            }
        }
    }

    ends
}

pub(crate) fn alter(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> Reply<AlterShareGroupOffsetsResponse> {
    let parts = parts.clone();
    let ctx = ctx.clone();
    Reply::later(async move {
        match reset_offsets(&parts, &ctx, request).await {
            Ok(responses) => AlterShareGroupOffsetsResponse { responses, ..Default::default() },
            Err(rejection) => error_response!(AlterShareGroupOffsetsResponse, rejection),
        }
    })
}

async fn reset_offsets(
    parts: &NodeParts,
    ctx: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlterShareGroupOffsetsResponseTopic>, Rejection> {
    check_group(parts, ctx, &request.group_id)?;

    let topics = Vec::from_iter(
        request.topics.into_iter().map(|topic| (find_topic(parts, ctx, &topic.topic_name), topic)),
    );

    let mut starts = BTreeMap::new();
    for (id, topic) in &topics {
        for partition in &topic.partitions {
            // A partition that is not found gets its error below.
            if let Ok(key) = find_partition(parts, id, partition.partition_index) {
                starts.insert(key, Offset::from_wire(partition.start_offset));
            }
        }
    }

    let group = GroupId::from(&*request.group_id);
    let work = request_state_partitions(
        parts,
        &group,
        ShareRequest::Reset(to_partition_set(starts.keys().copied())),
    )
    .await?;
    ensure_state_topic(parts);

    let failed = parts
        .coordinators
        .shares
        .initialize_group_state(&group, work, |id, index| {
            starts.get(&(id, index)).copied().flatten()
        })
        .await?;
    let failed: BTreeMap<_, _> =
        failed.into_iter().map(|(id, index, rejection)| ((id, index), rejection)).collect();

    let topics = topics.into_iter().map(|(id, topic)| {
        let partitions = Vec::from_iter(topic.partitions.iter().map(|partition| {
            let key = find_partition(parts, &id, partition.partition_index);
            let result = key.and_then(|key| match failed.get(&key) {
                Some(rejection) => Err(rejection.clone()),
                None => Ok(()),
            });
            let (error_code, error_message) = error_fields(&result);
            AlterShareGroupOffsetsResponsePartition {
                partition_index: partition.partition_index,
                error_code,
                error_message,
            }
        }));
        AlterShareGroupOffsetsResponseTopic {
            topic_name: topic.topic_name,
            topic_id: id.unwrap_or_default().0,
            partitions,
        }
    });
    Ok(topics.collect())
}

pub(crate) fn delete(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> Reply<DeleteShareGroupOffsetsResponse> {
    if let Err(rejection) = check_group(parts, ctx, &request.group_id) {
        return Reply::Now(error_response!(DeleteShareGroupOffsetsResponse, rejection));
    }

    let topics = Vec::from_iter(
        request
            .topics
            .into_iter()
            .map(|topic| (find_topic(parts, ctx, &topic.topic_name), topic.topic_name)),
    );

    let shares = parts.coordinators.shares.clone();
    let group = GroupId::from(&*request.group_id);
    if parts.coordinators.groups.is_share_group(&group) {
        ensure_state_topic(parts);
    }

    Reply::later(async move {
        let ids = topics.iter().filter_map(|(id, _)| id.clone().ok()).collect();
        let results: BTreeMap<_, _> = match shares.delete_group_state(&group, Some(ids)).await {
            Ok(results) => results.into_iter().collect(),
            Err(rejection) => return error_response!(DeleteShareGroupOffsetsResponse, rejection),
        };

        let no_offsets = || {
            Err(Rejection::with_static_message(
                ErrorCode::UnknownTopicOrPartition,
                "the group has no offsets for this topic",
            ))
        };
        let topics = topics.into_iter().map(|(id, topic_name)| {
            let result = match &id {
                Ok(id) => results.get(id).cloned().unwrap_or_else(no_offsets),
                Err(rejection) => Err(rejection.clone()),
            };
            let (error_code, error_message) = error_fields(&result);
            DeleteShareGroupOffsetsResponseTopic {
                topic_name,
                topic_id: id.unwrap_or_default().0,
                error_code,
                error_message,
            }
        });
        DeleteShareGroupOffsetsResponse { responses: topics.collect(), ..Default::default() }
    })
}
