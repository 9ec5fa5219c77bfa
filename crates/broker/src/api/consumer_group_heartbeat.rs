//! ConsumerGroupHeartbeat (68): joins, maintains or leaves a consumer group membership (KIP-848).

use std::sync::Arc;
use std::time::Duration;

use ottla_auth::{Operation, ResourceType};
use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{
    Assignor, ConsumerGroupHeartbeat, Epoch, GroupId, HeartbeatKind, Request, RequestRejection,
    Response, TopicView,
};
use ottla_node_context::NodeContext;
use ottla_partitions::Rejection;
use ottla_protocol::consumer_group_heartbeat_request::{self, ConsumerGroupHeartbeatRequest};
use ottla_protocol::consumer_group_heartbeat_response::{
    Assignment, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use ottla_types::{ErrorCode, PartitionIndex, TopicId};

use super::join_group::random_uuid;
use crate::coordinator_reply::IntoReply;
use crate::request::{Reply, RequestContext};

/// First version in which members generate their own ids.
const CLIENT_MEMBER_ID_VERSION: i16 = 1;

/// The member epoch of a request that joins the group.
const JOIN_EPOCH: i32 = 0;
/// The member epoch of a request that leaves the group.
const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves the group temporarily.
const STATIC_LEAVE_EPOCH: i32 = -2;

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> Reply<ConsumerGroupHeartbeatResponse> {
    if !is_enabled(node) {
        return Reply::Now(error_response(ErrorCode::UnsupportedVersion.code(), None));
    }

    let mut topics = request.subscribed_topic_names.iter().flatten();
    let authorized = ctx.check_group(&request.group_id);
    if let Err(code) = authorized.and_then(|()| topics.try_for_each(|topic| ctx.check_topic(topic)))
    {
        return Reply::Now(error_response(code.code(), None));
    }

    let config = node.config.load();
    if let Err(rejection) =
        validate_request(&request, ctx.version, &config.groups.consumer.assignors)
    {
        let text = rejection.message().map(str::to_owned);
        return Reply::Now(error_response(rejection.code.code(), text));
    }

    let group = GroupId::from(&*request.group_id);
    let heartbeat = Box::new(to_heartbeat(ctx, &group, request));
    let heartbeat = if ctx.permissions.has_authorizer() {
        let permissions = ctx.permissions.clone();
        let may_describe = move |topic: &str| {
            permissions.allows_silently(Operation::Describe, ResourceType::Topic, topic)
        };
        Request::LimitedConsumerGroupHeartbeat(heartbeat, TopicView::new(may_describe))
    } else {
        Request::ConsumerGroupHeartbeat(heartbeat)
    };

    coordinators.groups.submit(&group, heartbeat).reply(to_response)
}

/// Whether the `group.version` feature enables the consumer group protocol.
pub(crate) fn is_enabled(node: &NodeContext) -> bool {
    node.image.load().feature("group.version") >= 1
}

/// Runs the validations that need no group state, in the same order as Kafka.
fn validate_request(
    request: &ConsumerGroupHeartbeatRequest,
    version: i16,
    assignors: &[String],
) -> Result<(), Rejection> {
    let invalid = |text| Err(Rejection::with_static_message(ErrorCode::InvalidRequest, text));
    let epoch = request.member_epoch;
    let is_blank = |text: &str| text.trim().is_empty();
    let is_set_but_blank = |text: &Option<Str>| text.as_ref().is_some_and(|text| is_blank(text));

    let needs_id =
        version >= CLIENT_MEMBER_ID_VERSION || epoch > JOIN_EPOCH || epoch == LEAVE_EPOCH;
    if needs_id && is_blank(&request.member_id) {
        return invalid("MemberId can't be empty.");
    }
    if is_blank(&request.group_id) {
        return invalid("GroupId can't be empty.");
    }
    if is_set_but_blank(&request.instance_id) {
        return invalid("InstanceId can't be empty.");
    }
    if is_set_but_blank(&request.rack_id) {
        return invalid("RackId can't be empty.");
    }

    if epoch == JOIN_EPOCH {
        if request.rebalance_timeout_ms == -1 {
            return invalid("RebalanceTimeoutMs must be provided in first request.");
        }
        if request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) {
            return invalid("TopicPartitions must be empty when (re-)joining.");
        }
        if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() {
            return invalid(
                "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when \
                 (re-)joining.",
            );
        }
    } else if epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none() {
        return invalid("InstanceId can't be null.");
    } else if epoch < STATIC_LEAVE_EPOCH {
        return invalid("MemberEpoch is invalid.");
    }

    match &request.server_assignor {
        Some(name) => validate_assignor(name, assignors),
        None => Ok(()),
    }
}

fn validate_assignor(name: &str, assignors: &[String]) -> Result<(), Rejection> {
    let is_supported = |name: &str| assignors.iter().any(|assignor| assignor == name);
    if is_supported(name) {
        return Ok(());
    }

    // The error message lists the assignors in the iteration order of Kafka's hash set.
    let supported: Vec<&str> =
        ["uniform", "range"].into_iter().filter(|name| is_supported(name)).collect();
    let supported = supported.join(", ");
    let text = format!("ServerAssignor {name} is not supported. Supported assignors: {supported}.");
    Err(Rejection::with_message(ErrorCode::UnsupportedAssignor, text))
}

fn to_heartbeat(
    ctx: &RequestContext,
    group: &GroupId,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeat {
    let member = match request.member_id.as_str() {
        "" => random_uuid().to_string(),
        id => id.to_owned(),
    };
    let timeout = u64::try_from(request.rebalance_timeout_ms).unwrap_or_default();
    let topic = |topic: consumer_group_heartbeat_request::TopicPartitions| {
        let all = topic.partitions.into_iter().filter_map(PartitionIndex::from_wire);
        (TopicId(topic.topic_id), all.collect())
    };

    ConsumerGroupHeartbeat {
        group: group.clone(),
        member: member.into(),
        beat: match request.member_epoch {
            JOIN_EPOCH => HeartbeatKind::Join,
            LEAVE_EPOCH => HeartbeatKind::Leave,
            STATIC_LEAVE_EPOCH => HeartbeatKind::LeaveForNow,
            epoch => HeartbeatKind::Stay(Epoch(epoch)),
        },
        instance: request.instance_id.map(|id| id.as_str().into()),
        rack: request.rack_id.map(|rack| rack.to_string()),
        rebalance_timeout: (request.rebalance_timeout_ms != -1)
            .then(|| Duration::from_millis(timeout)),
        topics: request
            .subscribed_topic_names
            .map(|names| names.iter().map(|name| name.as_str().into()).collect()),
        regex: request.subscribed_topic_regex.map(|regex| regex.to_string()),
        assignor: request.server_assignor.as_deref().and_then(Assignor::named),
        owned: request.topic_partitions.map(|topics| topics.into_iter().map(topic).collect()),
        client_id: ctx.client_id_or_empty().to_owned(),
        client_host: format!("/{}", ottla_net::format_like_java(ctx.peer)),
    }
}

fn to_response(response: Response) -> ConsumerGroupHeartbeatResponse {
    let Response::ConsumerGroupHeartbeat(result) = response else {
        unreachable!("expected a ConsumerGroupHeartbeat response")
    };
    let heartbeat = match result {
        Err(RequestRejection { error, message }) => {
            return error_response(group_wire_code(Some(error)), message);
        }
        Ok(heartbeat) => heartbeat,
    };

    let topic = |(topic, partitions): (TopicId, Vec<PartitionIndex>)| TopicPartitions {
        topic_id: topic.0,
        partitions: partitions.into_iter().map(PartitionIndex::to_wire).collect(),
    };
    let interval = heartbeat.interval.map_or(0, |interval| interval.as_millis());
    ConsumerGroupHeartbeatResponse {
        member_id: Some(Str::from(heartbeat.member.as_str())),
        member_epoch: heartbeat.epoch.0,
        heartbeat_interval_ms: i32::try_from(interval).unwrap_or(i32::MAX),
        assignment: heartbeat
            .assignment
            .map(|topics| Assignment { topic_partitions: topics.into_iter().map(topic).collect() }),
        ..Default::default()
    }
}

fn error_response(error_code: i16, message: Option<String>) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse {
        error_code,
        error_message: message.map(Str::from),
        ..Default::default()
    }
}
