//! StreamsGroupDescribe (89): the topology, members and tasks of streams groups.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_group::generated::streams_group_topology_value::{Subtopology, TopicInfo};
use ottla_group::{StreamsMember, StreamsRequest, StreamsResponse, TaskRole, Tasks};
use ottla_partitions::Refusal;
use ottla_protocol::streams_group_describe_response::{
    self as described, DescribedGroup, KeyValue,
};
use ottla_protocol::{StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};

use super::outcome::refused;
use super::streams_group_heartbeat::{check_group, topics_of};
use crate::parts::Parts;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> Reply<StreamsGroupDescribeResponse> {
    let (parts, ctx) = (parts.clone(), ctx.clone());
    Reply::later(async move {
        let mut groups = Vec::new();
        for group_id in request.group_ids {
            let found = describe(&parts, &ctx, &group_id).await;
            let mut group = found.unwrap_or_else(|it| refused!(DescribedGroup, it));
            if request.include_authorized_operations && group.error_code == 0 {
                group.authorized_operations = ctx.group_operations(&group_id);
            }
            groups.push(DescribedGroup { group_id, ..group });
        }
        StreamsGroupDescribeResponse { groups, ..Default::default() }
    })
}

async fn describe(
    parts: &Parts,
    ctx: &RequestContext,
    id: &str,
) -> Result<DescribedGroup, Refusal> {
    check_group(parts, ctx, id)?;
    let answer =
        parts.coordinators.groups.ask_streams(&id.into(), StreamsRequest::Describe).await?;
    let StreamsResponse::Described(group) = answer else {
        unreachable!("expected a Described response")
    };
    topics_of(&group.topology).try_for_each(|name| ctx.check_topic(name))?;
    let subtopologies = Some(group.topology.subtopologies.into_iter().map(subtopology).collect());
    Ok(DescribedGroup {
        group_state: Str::from_static(group.state),
        group_epoch: group.epoch.0,
        assignment_epoch: group.assignment_epoch.0,
        topology: Some(described::Topology { epoch: group.topology.epoch, subtopologies }),
        members: group.members.into_iter().map(member).collect(),
        ..Default::default()
    })
}

fn subtopology(it: Subtopology) -> described::Subtopology {
    let topic = |it: TopicInfo| described::TopicInfo {
        name: it.name,
        partitions: it.partitions,
        replication_factor: it.replication_factor,
        topic_configs: it
            .topic_configs
            .into_iter()
            .map(|it| KeyValue { key: it.key, value: it.value })
            .collect(),
    };
    described::Subtopology {
        subtopology_id: it.subtopology_id,
        source_topics: it.source_topics,
        repartition_sink_topics: it.repartition_sink_topics,
        state_changelog_topics: it.state_changelog_topics.into_iter().map(topic).collect(),
        repartition_source_topics: it.repartition_source_topics.into_iter().map(topic).collect(),
    }
}

fn member(it: StreamsMember) -> described::Member {
    let own = it.metadata;
    described::Member {
        member_id: Str::from(it.member.as_str()),
        member_epoch: it.epoch.0,
        instance_id: own.instance_id,
        rack_id: own.rack_id,
        client_id: own.client_id,
        client_host: own.client_host,
        topology_epoch: own.topology_epoch,
        process_id: own.process_id,
        user_endpoint: own
            .user_endpoint
            .map(|it| described::Endpoint { host: it.host, port: it.port }),
        client_tags: own
            .client_tags
            .into_iter()
            .map(|it| KeyValue { key: it.key, value: it.value })
            .collect(),
        assignment: assignment(&it.tasks),
        target_assignment: assignment(&it.target),
        ..Default::default()
    }
}

fn assignment(tasks: &Tasks) -> described::Assignment {
    let ids = |(subtopology_id, partitions)| described::TaskIds { subtopology_id, partitions };
    let [active_tasks, standby_tasks, warmup_tasks] =
        TaskRole::ALL.map(|role| role.among(tasks).into_iter().map(ids).collect());
    described::Assignment { active_tasks, standby_tasks, warmup_tasks }
}
