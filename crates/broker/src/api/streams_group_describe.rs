//! StreamsGroupDescribe (89): the topology, members and tasks of streams groups.

use std::collections::HashSet;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_group::generated::streams_group_topology_value::{Subtopology, TopicInfo};
use ottla_group::{StreamsMember, StreamsRequest, StreamsResponse, TaskRole, Tasks};
use ottla_partitions::Rejection;
use ottla_protocol::streams_group_describe_response::{
    self as described, DescribedGroup, KeyValue,
};
use ottla_protocol::{StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};

use super::response_fields::error_response;
use super::streams_group_heartbeat::{check_group, topology_topics};
use super::streams_topology_description::decode_description;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// Values of `TopologyDescriptionStatus`.
const NOT_REQUESTED: i8 = 0;
const NOT_STORED: i8 = 1;
const ERROR: i8 = 2;
const AVAILABLE: i8 = 3;

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> Reply<StreamsGroupDescribeResponse> {
    let parts = parts.clone();
    let ctx = ctx.clone();
    Reply::later(async move {
        // A description can take megabytes, so a short request must not be able to repeat it.
        let mut groups = Vec::new();
        let mut seen = HashSet::new();
        for group_id in request.group_ids.into_iter().filter(|id| seen.insert(id.clone())) {
            let found =
                describe(&parts, &ctx, &group_id, request.include_topology_description).await;
            let mut group = found.unwrap_or_else(|it| error_response!(DescribedGroup, it));
            if request.include_authorized_operations && group.error_code == 0 {
                group.authorized_operations = ctx.group_operations(&group_id);
            }
            groups.push(DescribedGroup { group_id, ..group });
        }
        StreamsGroupDescribeResponse { groups, ..Default::default() }
    })
}

async fn describe(
    parts: &NodeParts,
    ctx: &RequestContext,
    id: &str,
    includes_description: bool,
) -> Result<DescribedGroup, Rejection> {
    check_group(parts, ctx, id)?;

    let response =
        parts.coordinators.groups.submit_streams(&id.into(), StreamsRequest::Describe).await?;
    let StreamsResponse::Described(group) = response else {
        unreachable!("expected a Described response")
    };
    topology_topics(&group.topology).try_for_each(|name| ctx.check_topic(name))?;

    let subtopologies =
        Some(group.topology.subtopologies.into_iter().map(subtopology_to_wire).collect());
    let (topology_description_status, topology_description) = if includes_description {
        match group.topology_description.map(decode_description) {
            None => (NOT_STORED, None),
            Some(Err(_)) => (ERROR, None),
            Some(Ok(description)) => (AVAILABLE, Some(description)),
        }
    } else {
        (NOT_REQUESTED, None)
    };

    Ok(DescribedGroup {
        topology_description,
        topology_description_status,
        assignor_name: Some(Str::from_static("sticky")),
        group_state: Str::from_static(group.state),
        group_epoch: group.epoch.0,
        assignment_epoch: group.assignment_epoch.0,
        topology: Some(described::Topology { epoch: group.topology.epoch, subtopologies }),
        members: group.members.into_iter().map(member_to_wire).collect(),
        ..Default::default()
    })
}

fn subtopology_to_wire(subtopology: Subtopology) -> described::Subtopology {
    let topic = |topic: TopicInfo| described::TopicInfo {
        name: topic.name,
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: topic
            .topic_configs
            .into_iter()
            .map(|it| KeyValue { key: it.key, value: it.value })
            .collect(),
    };
    described::Subtopology {
        subtopology_id: subtopology.subtopology_id,
        source_topics: subtopology.source_topics,
        repartition_sink_topics: subtopology.repartition_sink_topics,
        state_changelog_topics: subtopology.state_changelog_topics.into_iter().map(topic).collect(),
        repartition_source_topics: subtopology
            .repartition_source_topics
            .into_iter()
            .map(topic)
            .collect(),
    }
}

fn member_to_wire(member: StreamsMember) -> described::Member {
    let metadata = member.metadata;
    let [task_offsets, task_end_offsets] =
        [member.offsets.reached, member.offsets.ends].map(|all| {
            let all = all.into_iter().flatten();
            all.map(|(task, offset)| described::TaskOffset {
                subtopology_id: task.subtopology,
                partition: task.partition,
                offset,
            })
            .collect()
        });

    described::Member {
        member_id: Str::from(member.member.as_str()),
        member_epoch: member.epoch.0,
        instance_id: metadata.instance_id,
        rack_id: metadata.rack_id,
        client_id: metadata.client_id,
        client_host: metadata.client_host,
        topology_epoch: metadata.topology_epoch,
        process_id: metadata.process_id,
        user_endpoint: metadata
            .user_endpoint
            .map(|it| described::Endpoint { host: it.host, port: it.port }),
        client_tags: metadata
            .client_tags
            .into_iter()
            .map(|it| KeyValue { key: it.key, value: it.value })
            .collect(),
        task_offsets,
        task_end_offsets,
        assignment: assignment_to_wire(&member.tasks),
        target_assignment: assignment_to_wire(&member.target),
        ..Default::default()
    }
}

fn assignment_to_wire(tasks: &Tasks) -> described::Assignment {
    let ids = |(subtopology_id, partitions)| described::TaskIds { subtopology_id, partitions };
    let [active_tasks, standby_tasks, warmup_tasks] = TaskRole::ALL
        .map(|role| role.partitions_by_subtopology(tasks).into_iter().map(ids).collect());
    described::Assignment { active_tasks, standby_tasks, warmup_tasks }
}
