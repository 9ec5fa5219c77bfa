//! StreamsGroupHeartbeat (88): joins, maintains or leaves the group membership of a Kafka Streams thread (KIP-1071).
//! Missing internal topics of the topology are created here.

use std::sync::Arc;
use std::time::Duration;

use ottla_auth::{Operation, ResourceType};
use ottla_codec::Str;
use ottla_group::generated::StreamsGroupTopologyValue as Topology;
use ottla_group::generated::streams_group_member_metadata_value::{Endpoint, KeyValue};
use ottla_group::generated::streams_group_topology_value::{
    CopartitionGroup, Subtopology, TopicConfig, TopicInfo,
};
use ottla_group::{
    EndpointPartitions, Epoch, StreamsAssignment, StreamsHeartbeat, StreamsIdentity,
    StreamsRequest, StreamsResponse, StreamsStatus, Task, TaskOffsets, TaskRole, Tasks, TopicView,
};
use ottla_partitions::Rejection;
use ottla_partitions::is_internal;
use ottla_protocol::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    streams_group_heartbeat_request as wire_request,
    streams_group_heartbeat_response as wire_response,
};
use ottla_types::{ErrorCode, TopicName};

use super::response_fields::{error_response, to_wire_millis};
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// First version in which members report their task offsets.
const TASK_OFFSETS_VERSION: i16 = 1;
/// The heartbeat interval while internal topics are being created.
const TOPIC_CREATION_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> Reply<StreamsGroupHeartbeatResponse> {
    let heartbeat = to_heartbeat(ctx, &request);
    let checked = check_group(parts, ctx, &request.group_id)
        .and_then(|()| {
            heartbeat.topology.iter().try_for_each(|topology| check_topics(ctx, topology))
        })
        .and_then(|()| validate_request(&request));
    if let Err(rejection) = checked {
        return Reply::Now(error_response!(StreamsGroupHeartbeatResponse, rejection));
    }

    let heartbeat =
        StreamsRequest::IdentifiedHeartbeat(Box::new(heartbeat), to_identity(ctx, &request));
    let pending =
        parts.coordinators.groups.submit_streams(&request.group_id.as_str().into(), heartbeat);

    let parts = parts.clone();
    let ctx = ctx.clone();
    Reply::later(async move {
        match pending.await {
            Ok(StreamsResponse::Heartbeat(mut assignment)) => {
                if !assignment.missing_topics.is_empty() {
                    create_topics(&parts, &ctx, &mut assignment).await;
                }
                to_response(request.member_id, *assignment, ctx.version)
            }
            Ok(_) => unreachable!("expected a Heartbeat response"),
            Err(rejection) => error_response!(StreamsGroupHeartbeatResponse, rejection),
        }
    })
}

/// Checks that streams groups are enabled and that the client is authorized for the group.
pub(super) fn check_group(
    parts: &NodeParts,
    ctx: &RequestContext,
    id: &str,
) -> Result<(), Rejection> {
    if parts.node.image.load().feature("streams.version") < 1 {
        let text = "streams groups are disabled; enable them with the feature streams.version=1";
        return Err(Rejection::with_static_message(ErrorCode::UnsupportedVersion, text));
    }
    Ok(ctx.check_group(id)?)
}

/// All topics that a topology references.
pub(super) fn topology_topics(topology: &Topology) -> impl Iterator<Item = &Str> {
    topology.subtopologies.iter().flat_map(|it| {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
        it.source_topics
            .iter()
            .chain(&it.repartition_sink_topics)
            .chain(internal.map(|it| &it.name))
    })
}

fn check_topics(ctx: &RequestContext, topology: &Topology) -> Result<(), Rejection> {
    for name in topology_topics(topology) {
        let text = match TopicName::parse(name) {
            Ok(topic) if !is_internal(&topic) => continue,
            Ok(_) => format!("A topology must not use the internal topic {name}."),
            Err(error) => format!("The topology contains an invalid topic name: {error}"),
        };
        return Err(Rejection::with_message(ErrorCode::StreamsInvalidTopology, text));
    }
    Ok(topology_topics(topology).try_for_each(|name| ctx.check_topic(name))?)
}

/// Runs the validations that need no group state.
fn validate_request(request: &StreamsGroupHeartbeatRequest) -> Result<(), Rejection> {
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let message = match request.member_epoch {
        _ if request.instance_id.as_ref().is_some_and(|id| id.trim().is_empty()) => {
            "InstanceId can't be empty."
        }
        _ if request.member_id.trim().is_empty() => "MemberId can't be empty.",
        _ if request.group_id.trim().is_empty() => "GroupId can't be empty.",
        _ if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) => {
            "RackId can't be empty."
        }
        0 if request.rebalance_timeout_ms == -1 => "RebalanceTimeoutMs must be set when joining.",
        0 if !lists.iter().all(|list| list.as_ref().is_some_and(Vec::is_empty)) => {
            "ActiveTasks, StandbyTasks and WarmupTasks must be empty lists when joining."
        }
        0 if request.topology.is_none() => "Topology must be set when joining.",
        0 => return Ok(()),
        -2 if request.instance_id.is_none() => "InstanceId can't be null.",
        ..=-3 => "MemberEpoch is invalid.",
        _ if request.topology.is_some() => "Topology may only be set when joining.",
        _ if lists.iter().any(|list| list.is_some() != request.active_tasks.is_some()) => {
            "ActiveTasks, StandbyTasks and WarmupTasks must be all null or all non-null."
        }
        _ => return Ok(()),
    };
    Err(Rejection::with_static_message(ErrorCode::InvalidRequest, message))
}

/// Copies the string, so that the group does not retain the request buffer.
fn copy_str(text: &Str) -> Str {
    Str::from(text.as_str())
}

fn to_identity(ctx: &RequestContext, request: &StreamsGroupHeartbeatRequest) -> StreamsIdentity {
    let mut identity = StreamsIdentity::default();
    identity.instance = request.instance_id.as_ref().map(copy_str);
    if ctx.permissions.has_authorizer() {
        let permissions = ctx.permissions.clone();
        identity.view = TopicView::new(move |topic| {
            permissions.allows_silently(Operation::Describe, ResourceType::Topic, topic)
        });
    }
    identity
}

fn to_heartbeat(ctx: &RequestContext, request: &StreamsGroupHeartbeatRequest) -> StreamsHeartbeat {
    let task_offset = |entry: &wire_request::TaskOffset| {
        (
            Task { subtopology: entry.subtopology_id.clone(), partition: entry.partition },
            entry.offset,
        )
    };
    let reached = request.task_offsets.as_ref().map(|all| all.iter().map(task_offset).collect());
    let ends = request.task_end_offsets.as_ref().map(|all| all.iter().map(task_offset).collect());

    let tag = |tag: &wire_request::KeyValue| KeyValue {
        key: copy_str(&tag.key),
        value: copy_str(&tag.value),
    };

    StreamsHeartbeat {
        member: request.member_id.as_str().into(),
        epoch: Epoch(request.member_epoch),
        rack: request.rack_id.as_ref().map(copy_str),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|millis| *millis != -1),
        topology: request.topology.as_ref().map(|topology| Topology {
            epoch: topology.epoch,
            subtopologies: topology.subtopologies.iter().map(copy_subtopology).collect(),
        }),
        owned: request.active_tasks.is_some().then(|| owned_tasks(request)),
        offsets: (ctx.version >= TASK_OFFSETS_VERSION).then_some(TaskOffsets { reached, ends }),
        process: request.process_id.as_ref().map(copy_str),
        endpoint: request
            .user_endpoint
            .as_ref()
            .map(|it| Endpoint { host: copy_str(&it.host), port: it.port }),
        tags: request.client_tags.as_ref().map(|tags| tags.iter().map(tag).collect()),
        endpoints_epoch: request.endpoint_information_epoch,
        shuts_down: request.shutdown_application,
        client_id: ctx.client_id_or_empty().to_owned(),
        client_host: format!("/{}", ottla_net::format_like_java(ctx.peer)),
    }
}

/// The tasks that the member reports, in all roles.
fn owned_tasks(request: &StreamsGroupHeartbeatRequest) -> Tasks {
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let mut tasks = Tasks::default();
    for (role, list) in TaskRole::ALL.into_iter().zip(lists) {
        for ids in list.iter().flatten() {
            tasks.extend(role.expand_to_tasks(&ids.subtopology_id, &ids.partitions));
        }
    }
    tasks
}

fn copy_subtopology(subtopology: &wire_request::Subtopology) -> Subtopology {
    let config = |config: &wire_request::KeyValue| TopicConfig {
        key: copy_str(&config.key),
        value: copy_str(&config.value),
    };
    let topic = |topic: &wire_request::TopicInfo| TopicInfo {
        name: copy_str(&topic.name),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: topic.topic_configs.iter().map(config).collect(),
    };
    let copartition_group = |group: &wire_request::CopartitionGroup| CopartitionGroup {
        source_topics: group.source_topics.clone(),
        source_topic_regex: group.source_topic_regex.clone(),
        repartition_source_topics: group.repartition_source_topics.clone(),
    };
    Subtopology {
        subtopology_id: copy_str(&subtopology.subtopology_id),
        source_topics: subtopology.source_topics.iter().map(copy_str).collect(),
        source_topic_regex: subtopology.source_topic_regex.iter().map(copy_str).collect(),
        state_changelog_topics: subtopology.state_changelog_topics.iter().map(topic).collect(),
        repartition_sink_topics: subtopology.repartition_sink_topics.iter().map(copy_str).collect(),
        repartition_source_topics: subtopology
            .repartition_source_topics
            .iter()
            .map(topic)
            .collect(),
        copartition_groups: subtopology.copartition_groups.iter().map(copartition_group).collect(),
    }
}

/// Creates the missing internal topics. A failure is reported in the response's status, and the next heartbeat retries.
async fn create_topics(
    parts: &NodeParts,
    ctx: &RequestContext,
    assignment: &mut StreamsAssignment,
) {
    let missing = std::mem::take(&mut assignment.missing_topics);
    let unauthorized = Vec::from_iter(
        missing.iter().map(|topic| topic.name.as_str()).filter(|name| !ctx.may_create(name)),
    );

    let reason = if unauthorized.is_empty() {
        let topics = missing.into_iter().map(to_creatable_topic).collect();
        let creation = parts.topic_creation.create(topics, Some(ctx));
        let failures =
            tokio::time::timeout(assignment.interval, creation).await.unwrap_or_default();

        let Some((name, reason)) = failures.into_iter().next() else {
            assignment.interval = assignment.interval.min(TOPIC_CREATION_INTERVAL);
            return;
        };
        format!("Creation failed: {name} ({reason:.1000})")
    } else {
        format!("Unauthorized to CREATE on topics {:.1000}", unauthorized.join(", "))
    };

    for (status, detail) in &mut assignment.status {
        if *status == StreamsStatus::MissingInternalTopics {
            *detail = format!("{detail}; {reason}.");
        }
    }
}

fn to_creatable_topic(topic: TopicInfo) -> CreatableTopic {
    let config =
        |config: TopicConfig| CreatableTopicConfig { name: config.key, value: Some(config.value) };
    CreatableTopic {
        name: topic.name,
        num_partitions: topic.partitions,
        replication_factor: match topic.replication_factor {
            0 => -1,
            factor => factor,
        },
        configs: topic.topic_configs.into_iter().map(config).collect(),
        ..Default::default()
    }
}

fn to_response(
    member_id: Str,
    assigned: StreamsAssignment,
    version: i16,
) -> StreamsGroupHeartbeatResponse {
    let ids = |(subtopology_id, partitions)| wire_response::TaskIds { subtopology_id, partitions };
    let list = |role: TaskRole| {
        assigned.tasks.as_ref().map(|tasks: &Tasks| {
            role.partitions_by_subtopology(tasks).into_iter().map(ids).collect()
        })
    };
    let [active_tasks, standby_tasks, warmup_tasks] = TaskRole::ALL.map(list);

    // The detail may contain client-supplied strings, and must fit in a protocol string.
    let status = |(code, detail)| wire_response::Status {
        status_code: code as i8,
        status_detail: Str::from(format!("{detail:.4000}")),
    };

    let v1_fields = match version < TASK_OFFSETS_VERSION || assigned.epoch < Epoch(0) {
        true => StreamsGroupHeartbeatResponse::default(),
        false => StreamsGroupHeartbeatResponse {
            acceptable_recovery_lag: assigned.recovery_lag,
            topology_description_required: assigned.needs_topology_description,
            ..Default::default()
        },
    };

    StreamsGroupHeartbeatResponse {
        member_id,
        member_epoch: assigned.epoch.0,
        heartbeat_interval_ms: to_wire_millis(assigned.interval),
        task_offset_interval_ms: to_wire_millis(assigned.offsets_interval),
        status: Some(assigned.status.into_iter().map(status).collect()),
        active_tasks,
        standby_tasks,
        warmup_tasks,
        endpoint_information_epoch: assigned.endpoints_epoch,
        partitions_by_user_endpoint: assigned
            .endpoints
            .map(|all| all.iter().map(endpoint_to_wire).collect()),
        ..v1_fields
    }
}

fn endpoint_to_wire(entry: &EndpointPartitions) -> wire_response::EndpointToPartitions {
    let topic = |(topic, partitions)| wire_response::TopicPartition { topic, partitions };
    wire_response::EndpointToPartitions {
        user_endpoint: wire_response::Endpoint { host: entry.host.clone(), port: entry.port },
        active_partitions: entry.active.iter().cloned().map(topic).collect(),
        standby_partitions: entry.standby.iter().cloned().map(topic).collect(),
    }
}
