//! DescribeTopicPartitions (75): paginated topic metadata, including eligible leader replicas (KIP-966).

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_metadata::{ClusterImage, TopicImage};
use ottla_node_context::NodeContext;
use ottla_partitions::is_internal;
use ottla_protocol::describe_topic_partitions_request::{
    DescribeTopicPartitionsRequest, TopicRequest,
};
use ottla_protocol::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
};
use ottla_types::{ErrorCode, NodeId, PartitionIndex, TopicName};

use super::metadata::node_ids_to_wire;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    ctx: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> Reply<DescribeTopicPartitionsResponse> {
    let image = node.image.load_full();
    let names: BTreeSet<String> = if request.topics.is_empty() {
        let visible = image.topic_ids().keys().filter(|name| ctx.may_describe_topic(name));
        visible.map(|name| name.to_string()).collect()
    } else {
        request.topics.iter().map(|topic| topic.name.to_string()).collect()
    };

    // A cursor must point at one of the requested topics.
    if let Some(start) = &request.cursor {
        let is_requested = request.topics.is_empty() || names.contains(start.topic_name.as_str());
        if start.partition_index < 0 || !is_requested {
            return Reply::Now(invalid_cursor_response(&request.topics));
        }
    }

    let configured_max = node.config.load().fetch.describe_partitions_max;
    let requested_max = usize::try_from(request.response_partition_limit.max(1)).unwrap_or(1);
    let mut remaining = requested_max.min(usize::try_from(configured_max).unwrap_or(usize::MAX));

    let mut response = DescribeTopicPartitionsResponse::default();
    let mut denied = Vec::new();
    for name in names {
        let first_partition = match &request.cursor {
            Some(start) if name.as_str() < start.topic_name.as_str() => continue,
            Some(start) if name == start.topic_name.as_str() => start.partition_index,
            _ => 0,
        };

        if let Err(code) = ctx.check_topic(&name) {
            denied.push(topic_error(&name, code));
            continue;
        }
        if remaining == 0 {
            response.next_cursor = Some(cursor(&name, 0));
            break;
        }
        let Some(topic) = image.topic(&name) else {
            response.topics.push(unknown_topic(&name, ctx));
            continue;
        };

        let (entry, next) = describe(&image, topic, ctx, first_partition, remaining);
        remaining -= entry.partitions.len();
        response.topics.push(entry);
        if let Some(next) = next {
            response.next_cursor = Some(cursor(&name, next));
            break;
        }
    }

    response.topics.extend(denied);
    Reply::Now(response)
}

fn cursor(topic: &str, partition_index: i32) -> Cursor {
    Cursor { topic_name: Str::from(topic), partition_index }
}

/// The response to an invalid cursor: every requested topic gets the error.
fn invalid_cursor_response(topics: &[TopicRequest]) -> DescribeTopicPartitionsResponse {
    let invalid_cursor = |topic: &TopicRequest| topic_error(&topic.name, ErrorCode::InvalidRequest);
    DescribeTopicPartitionsResponse {
        topics: topics.iter().map(invalid_cursor).collect(),
        ..Default::default()
    }
}

fn topic_error(name: &str, code: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: code.code(),
        name: Some(Str::from(name)),
        ..Default::default()
    }
}

fn unknown_topic(name: &str, ctx: &RequestContext) -> DescribeTopicPartitionsResponseTopic {
    let code = match TopicName::parse(name) {
        Ok(_) => ErrorCode::UnknownTopicOrPartition,
        Err(_) => ErrorCode::InvalidTopicException,
    };
    DescribeTopicPartitionsResponseTopic {
        topic_authorized_operations: ctx.topic_operations(name),
        ..topic_error(name, code)
    }
}

/// Describes up to `limit` partitions starting at `first`. Also returns the index of the next partition, if any.
fn describe(
    image: &ClusterImage,
    topic: &TopicImage,
    ctx: &RequestContext,
    first: i32,
    limit: usize,
) -> (DescribeTopicPartitionsResponseTopic, Option<i32>) {
    let first = PartitionIndex::from_wire(first).unwrap_or_default();
    let mut rest = topic.partitions.range(first..);
    let partitions = rest
        .by_ref()
        .take(limit)
        .map(|(index, state)| {
            let view = image.partition_view(*index, state, &ctx.listener);
            let error_code = match view.leader {
                Ok(_) => 0,
                Err(_) => ErrorCode::LeaderNotAvailable.code(),
            };
            DescribeTopicPartitionsResponsePartition {
                error_code,
                partition_index: index.to_wire(),
                leader_id: NodeId::option_to_wire(view.leader.ok()),
                leader_epoch: view.leader_epoch.to_wire(),
                replica_nodes: node_ids_to_wire(&view.replicas),
                isr_nodes: node_ids_to_wire(&view.isr),
                eligible_leader_replicas: Some(node_ids_to_wire(&view.elr)),
                last_known_elr: Some(node_ids_to_wire(&view.last_known_elr)),
                offline_replicas: node_ids_to_wire(&view.offline),
            }
        })
        .collect();

    let entry = DescribeTopicPartitionsResponseTopic {
        name: Some(Str::from(topic.name.as_str())),
        topic_id: topic.id.0,
        is_internal: is_internal(&topic.name),
        partitions,
        topic_authorized_operations: ctx.topic_operations(&topic.name),
        ..Default::default()
    };
    (entry, rest.next().map(|(index, _)| index.to_wire()))
}
