//! StreamsGroupHeartbeat (88): joins, maintains or leaves the group membership of a Kafka Streams thread (KIP-1071).
//! Missing internal topics of the topology are created here.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_group::generated::StreamsGroupTopologyValue as Topology;
use ottla_group::generated::streams_group_member_metadata_value::{Endpoint, KeyValue};
use ottla_group::generated::streams_group_topology_value::{
    CopartitionGroup, Subtopology, TopicConfig, TopicInfo,
};
use ottla_group::{
    EndpointPartitions, Epoch, StreamsAssignment, StreamsHeartbeat, StreamsRequest,
    StreamsResponse, StreamsStatus, Task, TaskOffsets, TaskRole, Tasks,
};
use ottla_partitions::Refusal;
use ottla_partitions::is_internal;
use ottla_protocol::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    streams_group_heartbeat_request as asked, streams_group_heartbeat_response as answered,
};
use ottla_types::{ErrorCode, TopicName};

use super::outcome::{millis, refused};
use crate::parts::Parts;
use crate::request::{Reply, RequestContext};

/// First version in which members report their task offsets.
const WITH_OFFSETS: i16 = 1;
/// The heartbeat interval while internal topics are being created.
const SOON: Duration = Duration::from_millis(500);

pub(crate) fn handle(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> Reply<StreamsGroupHeartbeatResponse> {
    let beat = beat(ctx, &request);
    let checked = check_group(parts, ctx, &request.group_id)
        .and_then(|()| beat.topology.iter().try_for_each(|it| check_topics(ctx, it)))
        .and_then(|()| check(&request, ctx.version));
    if let Err(refusal) = checked {
        return Reply::Now(refused!(StreamsGroupHeartbeatResponse, refusal));
    }
    let beat = StreamsRequest::Heartbeat(Box::new(beat));
    let answer = parts.coordinators.groups.ask_streams(&request.group_id.as_str().into(), beat);
    let (parts, ctx) = (parts.clone(), ctx.clone());
    Reply::later(async move {
        match answer.await {
            Ok(StreamsResponse::Heartbeat(mut assignment)) => {
                if !assignment.missing_topics.is_empty() {
                    create_topics(&parts, &ctx, &mut assignment).await;
                }
                response(request.member_id, *assignment, ctx.version)
            }
            Ok(_) => unreachable!("expected a Heartbeat response"),
            Err(refusal) => refused!(StreamsGroupHeartbeatResponse, refusal),
        }
    })
}

/// Checks that streams groups are enabled and that the client is authorized for the group.
pub(super) fn check_group(parts: &Parts, ctx: &RequestContext, id: &str) -> Result<(), Refusal> {
    if parts.node.image.load().feature("streams.version") < 1 {
        let text = "streams groups are disabled; enable them with the feature streams.version=1";
        return Err(Refusal::with_text(ErrorCode::UnsupportedVersion, text));
    }
    Ok(ctx.check_group(id)?)
}

/// All topics that a topology references.
pub(super) fn topics_of(topology: &Topology) -> impl Iterator<Item = &Str> {
    topology.subtopologies.iter().flat_map(|it| {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
        it.source_topics
            .iter()
            .chain(&it.repartition_sink_topics)
            .chain(internal.map(|it| &it.name))
    })
}

fn check_topics(ctx: &RequestContext, topology: &Topology) -> Result<(), Refusal> {
    for name in topics_of(topology) {
        let text = match TopicName::parse(name) {
            Ok(topic) if !is_internal(&topic) => continue,
            Ok(_) => format!("A topology must not use the internal topic {name}."),
            Err(error) => format!("The topology contains an invalid topic name: {error}"),
        };
        return Err(Refusal::with_string(ErrorCode::StreamsInvalidTopology, text));
    }
    Ok(topics_of(topology).try_for_each(|name| ctx.check_topic(name))?)
}

/// Runs the validations that need no group state.
fn check(it: &StreamsGroupHeartbeatRequest, version: i16) -> Result<(), Refusal> {
    let lists = [&it.active_tasks, &it.standby_tasks, &it.warmup_tasks];
    let mut parts = it.topology.iter().flat_map(|it| &it.subtopologies);
    let mistake = match it.member_epoch {
        _ if it.instance_id.is_some() => {
            "Streams groups do not support static membership; unset group.instance.id."
        }
        _ if version < WITH_OFFSETS
            && (it.task_offsets.is_some() || it.task_end_offsets.is_some()) =>
        {
            "Task offsets require request version 1 or later."
        }
        _ if parts.any(|it| !it.source_topic_regex.is_empty()) => {
            "Source topic patterns require group.protocol=classic."
        }
        _ if it.member_id.trim().is_empty() => "MemberId can't be empty.",
        _ if it.group_id.trim().is_empty() => "GroupId can't be empty.",
        _ if it.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) => {
            "RackId can't be empty."
        }
        0 if it.rebalance_timeout_ms == -1 => "RebalanceTimeoutMs must be set when joining.",
        0 if !lists.iter().all(|list| list.as_ref().is_some_and(Vec::is_empty)) => {
            "ActiveTasks, StandbyTasks and WarmupTasks must be empty lists when joining."
        }
        0 if it.topology.is_none() => "Topology must be set when joining.",
        0 => return Ok(()),
        ..=-2 => "MemberEpoch is invalid.",
        _ if it.topology.is_some() => "Topology may only be set when joining.",
        _ if lists.iter().any(|list| list.is_some() != it.active_tasks.is_some()) => {
            "ActiveTasks, StandbyTasks and WarmupTasks must be all null or all non-null."
        }
        _ => return Ok(()),
    };
    Err(Refusal::with_text(ErrorCode::InvalidRequest, mistake))
}

/// Copies the string, so that the group does not retain the request buffer.
fn own(text: &Str) -> Str {
    Str::from(text.as_str())
}

fn beat(ctx: &RequestContext, it: &StreamsGroupHeartbeatRequest) -> StreamsHeartbeat {
    let lists =
        TaskRole::ALL.into_iter().zip([&it.active_tasks, &it.standby_tasks, &it.warmup_tasks]);
    let owned = lists.flat_map(|(role, list)| {
        list.iter().flatten().flat_map(move |ids| role.of(&ids.subtopology_id, &ids.partitions))
    });
    let sum = |it: &asked::TaskOffset| {
        (Task { subtopology: it.subtopology_id.clone(), partition: it.partition }, it.offset)
    };
    let [reached, ends] = [&it.task_offsets, &it.task_end_offsets]
        .map(|all| all.as_ref().map(|all| all.iter().map(sum).collect()));
    let tag = |tag: &asked::KeyValue| KeyValue { key: own(&tag.key), value: own(&tag.value) };
    StreamsHeartbeat {
        member: it.member_id.as_str().into(),
        epoch: Epoch(it.member_epoch),
        rack: it.rack_id.as_ref().map(own),
        rebalance_timeout_ms: Some(it.rebalance_timeout_ms).filter(|millis| *millis != -1),
        topology: it.topology.as_ref().map(|it| Topology {
            epoch: it.epoch,
            subtopologies: it.subtopologies.iter().map(subtopology).collect(),
        }),
        owned: it.active_tasks.is_some().then(|| owned.collect()),
        offsets: (WITH_OFFSETS <= ctx.version).then_some(TaskOffsets { reached, ends }),
        process: it.process_id.as_ref().map(own),
        endpoint: it
            .user_endpoint
            .as_ref()
            .map(|it| Endpoint { host: own(&it.host), port: it.port }),
        tags: it.client_tags.as_ref().map(|tags| tags.iter().map(tag).collect()),
        endpoints_epoch: it.endpoint_information_epoch,
        shuts_down: it.shutdown_application,
        client_id: ctx.client().to_owned(),
        client_host: format!("/{}", ottla_net::java_text(ctx.peer)),
    }
}

fn subtopology(it: &asked::Subtopology) -> Subtopology {
    let config = |it: &asked::KeyValue| TopicConfig { key: own(&it.key), value: own(&it.value) };
    let topic = |it: &asked::TopicInfo| TopicInfo {
        name: own(&it.name),
        partitions: it.partitions,
        replication_factor: it.replication_factor,
        topic_configs: it.topic_configs.iter().map(config).collect(),
    };
    let joined = |it: &asked::CopartitionGroup| CopartitionGroup {
        source_topics: it.source_topics.clone(),
        source_topic_regex: it.source_topic_regex.clone(),
        repartition_source_topics: it.repartition_source_topics.clone(),
    };
    Subtopology {
        subtopology_id: own(&it.subtopology_id),
        source_topics: it.source_topics.iter().map(own).collect(),
        source_topic_regex: Vec::new(),
        state_changelog_topics: it.state_changelog_topics.iter().map(topic).collect(),
        repartition_sink_topics: it.repartition_sink_topics.iter().map(own).collect(),
        repartition_source_topics: it.repartition_source_topics.iter().map(topic).collect(),
        copartition_groups: it.copartition_groups.iter().map(joined).collect(),
    }
}

/// Creates the missing internal topics. Any failure is added to the status; the member's next heartbeat retries.
async fn create_topics(parts: &Parts, ctx: &RequestContext, assignment: &mut StreamsAssignment) {
    let missing = std::mem::take(&mut assignment.missing_topics);
    let forbidden =
        Vec::from_iter(missing.iter().map(|it| it.name.as_str()).filter(|it| !ctx.may_create(it)));
    let why = if forbidden.is_empty() {
        let config = |it: TopicConfig| CreatableTopicConfig { name: it.key, value: Some(it.value) };
        let topics = missing.into_iter().map(|it| CreatableTopic {
            name: it.name,
            num_partitions: it.partitions,
            replication_factor: if it.replication_factor == 0 { -1 } else { it.replication_factor },
            configs: it.topic_configs.into_iter().map(config).collect(),
            ..Default::default()
        });
        let failures = tokio::time::timeout(
            assignment.interval,
            parts.topic_creation.create(topics.collect(), Some(ctx)),
        );
        let Some((name, why)) = failures.await.ok().and_then(|all| all.into_iter().next()) else {
            assignment.interval = assignment.interval.min(SOON);
            return;
        };
        format!("Creation failed: {name} ({why:.1000})")
    } else {
        format!("Unauthorized to CREATE on topics {:.1000}", forbidden.join(", "))
    };
    for (_, detail) in
        assignment.status.iter_mut().filter(|it| it.0 == StreamsStatus::MissingInternalTopics)
    {
        *detail = format!("{detail}; {why}.");
    }
}

fn response(member_id: Str, it: StreamsAssignment, version: i16) -> StreamsGroupHeartbeatResponse {
    let ids = |(subtopology_id, partitions)| answered::TaskIds { subtopology_id, partitions };
    let list = |role: TaskRole| {
        it.tasks.as_ref().map(|tasks: &Tasks| role.among(tasks).into_iter().map(ids).collect())
    };
    let [active_tasks, standby_tasks, warmup_tasks] = TaskRole::ALL.map(list);
    // The detail may contain client-supplied strings, and must fit in a protocol string.
    let status = |(code, detail)| answered::Status {
        status_code: code as i8,
        status_detail: Str::from(format!("{detail:.4000}")),
    };
    let warming = match version < WITH_OFFSETS {
        true => StreamsGroupHeartbeatResponse::default(),
        false => StreamsGroupHeartbeatResponse {
            acceptable_recovery_lag: it.recovery_lag,
            task_offset_interval_ms: millis(it.offsets_interval),
            ..Default::default()
        },
    };
    StreamsGroupHeartbeatResponse {
        member_id,
        member_epoch: it.epoch.0,
        heartbeat_interval_ms: millis(it.interval),
        status: Some(it.status.into_iter().map(status).collect()),
        active_tasks,
        standby_tasks,
        warmup_tasks,
        endpoint_information_epoch: it.endpoints_epoch,
        partitions_by_user_endpoint: it.endpoints.map(|all| all.iter().map(endpoint).collect()),
        ..warming
    }
}

fn endpoint(it: &EndpointPartitions) -> answered::EndpointToPartitions {
    let topic = |(topic, partitions)| answered::TopicPartition { topic, partitions };
    answered::EndpointToPartitions {
        user_endpoint: answered::Endpoint { host: it.host.clone(), port: it.port },
        active_partitions: it.active.iter().cloned().map(topic).collect(),
        standby_partitions: it.standby.iter().cloned().map(topic).collect(),
    }
}
