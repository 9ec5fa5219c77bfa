//! ConsumerGroupDescribe (69): describes consumer groups (KIP-848).

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{
    ConsumerAssignment, ConsumerMember, DescribedConsumerGroup, GroupId, Request, RequestRejection,
    Response,
};
use ottla_node_context::NodeContext;
use ottla_protocol::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla_protocol::consumer_group_describe_response::{
    Assignment, ConsumerGroupDescribeResponse, DescribedGroup, Member, TopicPartitions,
};
use ottla_types::{ErrorCode, PartitionIndex};

use super::consumer_group_heartbeat::is_enabled;
use crate::coordinator_reply::reply_all;
use crate::request::{Reply, RequestContext};

/// Values of the `member_type` field, which responses include since version 1.
const CLASSIC: i8 = 0;
const CONSUMER: i8 = 1;

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> Reply<ConsumerGroupDescribeResponse> {
    if !is_enabled(node) {
        let code = ErrorCode::UnsupportedVersion.code();
        let groups = request.group_ids.iter().map(|id| group_error(id, code, None)).collect();
        return Reply::Now(ConsumerGroupDescribeResponse { groups, ..Default::default() });
    }

    let include_operations = request.include_authorized_operations;
    let mut groups = Vec::new();
    let mut pending = Vec::new();
    for id in &request.group_ids {
        if let Err(code) = ctx.check_group(id) {
            groups.push(group_error(id, code.code(), None));
            continue;
        }
        let group = GroupId::from(&**id);
        let request = Request::ConsumerGroupDescribe(vec![group.clone()]);
        pending.push(coordinators.groups.submit(&group, request));
    }

    let ctx = ctx.clone();
    reply_all(pending, move |responses| {
        let described = responses.into_iter().flat_map(into_groups);
        groups.extend(described.map(|(id, group)| match group {
            Ok(group) => match check_topics(&ctx, &group) {
                Ok(()) => described_group(group, include_operations.then_some(&ctx)),
                Err(code) => {
                    group_error(&id, code.code(), Some(UNAUTHORIZED_TOPICS_MESSAGE.to_owned()))
                }
            },
            Err(RequestRejection { error, message }) => {
                group_error(&id, group_wire_code(Some(error)), message)
            }
        }));
        ConsumerGroupDescribeResponse { groups, ..Default::default() }
    })
}

const UNAUTHORIZED_TOPICS_MESSAGE: &str =
    "The group has described topic(s) that the client is not authorized to describe.";

/// Checks that the client may describe every topic assigned in the group.
fn check_topics(ctx: &RequestContext, group: &DescribedConsumerGroup) -> Result<(), ErrorCode> {
    if !ctx.permissions.has_authorizer() {
        return Ok(());
    }
    let assigned =
        group.members.iter().flat_map(|member| member.assignment.iter().chain(&member.target));
    let names: BTreeSet<&str> = assigned.map(|assigned| &*assigned.topic).collect();
    names.into_iter().try_for_each(|name| ctx.check_topic(name))
}

fn into_groups(
    response: Response,
) -> Vec<(GroupId, Result<DescribedConsumerGroup, RequestRejection>)> {
    let Response::ConsumerGroupDescribe(groups) = response else {
        unreachable!("expected a ConsumerGroupDescribe response")
    };
    groups
}

fn group_error(id: &str, error_code: i16, message: Option<String>) -> DescribedGroup {
    DescribedGroup {
        error_code,
        error_message: message.map(Str::from),
        group_id: Str::from(id),
        ..Default::default()
    }
}

/// Converts a group to its wire form. If `requester` is set, includes that client's authorized operations on the group.
fn described_group(
    group: DescribedConsumerGroup,
    requester: Option<&RequestContext>,
) -> DescribedGroup {
    let mut described_group = DescribedGroup {
        group_id: Str::from(group.group.as_str()),
        group_state: Str::from_static(group.state),
        group_epoch: group.epoch.0,
        assignment_epoch: group.assignment_epoch.0,
        assignor_name: Str::from(group.assignor),
        members: group.members.into_iter().map(member_to_wire).collect(),
        ..Default::default()
    };
    if let Some(ctx) = requester {
        described_group.authorized_operations = ctx.group_operations(&described_group.group_id);
    }
    described_group
}

fn member_to_wire(member: ConsumerMember) -> Member {
    Member {
        member_id: Str::from(member.member.as_str()),
        instance_id: member.instance.as_deref().map(Str::from),
        rack_id: member.rack.map(Str::from),
        member_epoch: member.epoch.0,
        client_id: Str::from(member.client_id),
        client_host: Str::from(member.client_host),
        subscribed_topic_names: member.topics.iter().map(|topic| Str::from(&**topic)).collect(),
        subscribed_topic_regex: member.regex.map(Str::from),
        assignment: assignment_to_wire(member.assignment),
        target_assignment: assignment_to_wire(member.target),
        member_type: if member.is_classic { CLASSIC } else { CONSUMER },
    }
}

fn assignment_to_wire(topics: Vec<ConsumerAssignment>) -> Assignment {
    let topic = |topic: ConsumerAssignment| TopicPartitions {
        topic_id: topic.topic_id.0,
        topic_name: Str::from(&*topic.topic),
        partitions: topic.partitions.into_iter().map(PartitionIndex::to_wire).collect(),
    };
    Assignment { topic_partitions: topics.into_iter().map(topic).collect() }
}
