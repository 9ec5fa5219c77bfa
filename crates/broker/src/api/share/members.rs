//! ShareGroupHeartbeat (76) and ShareGroupDescribe (77).

use std::sync::Arc;

use ottla_codec::Str;
use ottla_group::{
    ConsumerAssignment, ConsumerMember, Epoch, GroupId, ShareHeartbeat, ShareRequest,
    ShareResponse, ShareStatePartitions,
};
use ottla_partitions::Rejection;
use ottla_protocol::share_group_describe_response::{self as described, DescribedGroup};
use ottla_protocol::share_group_heartbeat_response::{Assignment, TopicPartitions};
use ottla_protocol::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
};
use ottla_types::{ErrorCode, PartitionIndex};

use super::{check_group, check_member_id, ensure_state_topic, error_response, to_wire_millis};
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

pub(crate) fn heartbeat(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> Reply<ShareGroupHeartbeatResponse> {
    if let Err(rejection) = validate_heartbeat(parts, ctx, &request) {
        return Reply::Now(error_response!(ShareGroupHeartbeatResponse, rejection));
    }

    let heartbeat = ShareHeartbeat {
        member: request.member_id.as_str().into(),
        epoch: Epoch(request.member_epoch),
        rack: request.rack_id.map(|rack| rack.to_string()),
        topics: request
            .subscribed_topic_names
            .map(|names| names.iter().map(|name| name.as_str().into()).collect()),
        client_id: ctx.client_id_or_empty().to_owned(),
        client_host: format!("/{}", ottla_net::format_like_java(ctx.peer)),
    };

    let parts = parts.clone();
    let group = GroupId::from(&*request.group_id);
    let pending = parts
        .coordinators
        .groups
        .submit_share(&group, ShareRequest::Heartbeat(Box::new(heartbeat)));

    Reply::later(async move {
        let (heartbeat, work) = match pending.await {
            Ok(ShareResponse::Heartbeat(heartbeat, work)) => (heartbeat, work),
            Ok(_) => unreachable!("expected a Heartbeat response"),
            Err(rejection) => return error_response!(ShareGroupHeartbeatResponse, rejection),
        };
        if !work.partitions.is_empty() {
            tokio::spawn(initialize_share_state(parts, group, work));
        }

        let topic = |(id, partitions): (ottla_types::TopicId, Vec<_>)| TopicPartitions {
            topic_id: id.0,
            partitions: partitions_to_wire(partitions),
        };
        ShareGroupHeartbeatResponse {
            member_id: Some(Str::from(heartbeat.member.as_str())),
            member_epoch: heartbeat.epoch.0,
            heartbeat_interval_ms: heartbeat.interval.map_or(0, to_wire_millis),
            assignment: heartbeat
                .assignment
                .map(|all| Assignment { topic_partitions: all.into_iter().map(topic).collect() }),
            ..Default::default()
        }
    })
}

fn validate_heartbeat(
    parts: &NodeParts,
    ctx: &RequestContext,
    request: &ShareGroupHeartbeatRequest,
) -> Result<(), Rejection> {
    check_group(parts, ctx, &request.group_id)?;
    check_member_id(&request.member_id)?;
    let mut topics = request.subscribed_topic_names.iter().flatten();
    let has_topics = topics.clone().next().is_some();
    topics.try_for_each(|topic| ctx.check_topic(topic))?;
    let message = match request.member_epoch {
        _ if request.member_id.trim().is_empty() => "MemberId can't be empty.",
        _ if request.group_id.trim().is_empty() => "GroupId can't be empty.",
        _ if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) => {
            "RackId can't be empty."
        }
        0 if !has_topics => "SubscribedTopicNames must be set in first request.",
        epoch if epoch < -1 => "MemberEpoch is invalid.",
        _ => return Ok(()),
    };
    Err(Rejection::with_static_message(ErrorCode::InvalidRequest, message))
}

/// Initializes share-partition state. The next heartbeat retries any failures.
async fn initialize_share_state(parts: Arc<NodeParts>, group: GroupId, work: ShareStatePartitions) {
    ensure_state_topic(&parts);
    let failed = parts.coordinators.shares.initialize_group_state(&group, work, |_, _| None).await;
    if let Some((.., rejection)) = failed.iter().flatten().next() {
        let code = rejection.code;
        let reason = rejection.message();
        tracing::warn!(%group, %code, why = reason, "failed to initialize share-partition state; the affected partitions are not assigned yet");
    }
}

pub(crate) fn describe(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ShareGroupDescribeRequest,
) -> Reply<ShareGroupDescribeResponse> {
    let parts = parts.clone();
    let ctx = ctx.clone();
    Reply::later(async move {
        let mut groups = Vec::new();
        for group_id in request.group_ids {
            let mut group = describe_one(&parts, &ctx, &group_id)
                .await
                .unwrap_or_else(|it| error_response!(DescribedGroup, it));
            if request.include_authorized_operations && group.error_code == 0 {
                group.authorized_operations = ctx.group_operations(&group_id);
            }
            groups.push(DescribedGroup { group_id, ..group });
        }
        ShareGroupDescribeResponse { groups, ..Default::default() }
    })
}

async fn describe_one(
    parts: &NodeParts,
    ctx: &RequestContext,
    id: &str,
) -> Result<DescribedGroup, Rejection> {
    check_group(parts, ctx, id)?;
    let ShareResponse::Described(group) =
        parts.coordinators.groups.submit_share(&id.into(), ShareRequest::Describe).await?
    else {
        unreachable!("expected a Described response")
    };

    group
        .members
        .iter()
        .flat_map(|member| &member.assignment)
        .try_for_each(|assigned| ctx.check_topic(&assigned.topic))?;

    Ok(DescribedGroup {
        group_state: Str::from_static(group.state),
        group_epoch: group.epoch.0,
        assignment_epoch: group.assignment_epoch.0,
        assignor_name: Str::from(group.assignor),
        members: group.members.into_iter().map(member_to_wire).collect(),
        ..Default::default()
    })
}

fn member_to_wire(member: ConsumerMember) -> described::Member {
    let topic = |it: ConsumerAssignment| described::TopicPartitions {
        topic_id: it.topic_id.0,
        topic_name: Str::from(it.topic.as_str()),
        partitions: partitions_to_wire(it.partitions),
    };
    described::Member {
        member_id: Str::from(member.member.as_str()),
        rack_id: member.rack.map(Str::from),
        member_epoch: member.epoch.0,
        client_id: Str::from(member.client_id),
        client_host: Str::from(member.client_host),
        subscribed_topic_names: member.topics.iter().map(|it| Str::from(it.as_str())).collect(),
        assignment: described::Assignment {
            topic_partitions: member.assignment.into_iter().map(topic).collect(),
        },
    }
}

fn partitions_to_wire(partitions: Vec<PartitionIndex>) -> Vec<i32> {
    partitions.into_iter().map(PartitionIndex::to_wire).collect()
}
