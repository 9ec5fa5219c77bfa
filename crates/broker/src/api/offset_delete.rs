//! OffsetDelete (47): deletes committed offsets of a group.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{GroupId, OffsetDelete, Request, Response, Topic};
use ottla_node_context::NodeContext;
use ottla_protocol::offset_delete_request::OffsetDeleteRequest;
use ottla_protocol::offset_delete_response::{
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use ottla_types::{ErrorCode, PartitionIndex};

use crate::api::by_topic::ResponseTopics;
use crate::coordinator_reply::IntoReply;
use crate::request::{Reply, RequestContext};

type TopicResults = ResponseTopics<String, OffsetDeleteResponseTopic>;

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: OffsetDeleteRequest,
) -> Reply<OffsetDeleteResponse> {
    if let Err(code) = ctx.check_group(&request.group_id) {
        let error_code = code.code();
        return Reply::Now(OffsetDeleteResponse { error_code, ..Default::default() });
    }

    let group = GroupId::from(&*request.group_id);
    let image = node.image.load_full();
    let mut topics = Vec::new();
    let mut rejected = TopicResults::new();
    for topic in request.topics {
        let resolved = ctx
            .check_topic(&topic.name)
            .and_then(|()| image.topic(&topic.name).ok_or(ErrorCode::UnknownTopicOrPartition));

        let mut to_delete = Vec::new();
        for partition in topic.partitions {
            let raw = partition.partition_index;
            let index = resolved.and_then(|known| {
                PartitionIndex::from_wire(raw)
                    .filter(|index| known.partitions.contains_key(index))
                    .ok_or(ErrorCode::UnknownTopicOrPartition)
            });
            match index {
                Ok(index) => to_delete.push(index),
                Err(code) => add_result(&mut rejected, &topic.name, raw, code.code()),
            }
        }

        if !to_delete.is_empty() {
            topics.push((Topic::from(&*topic.name), to_delete));
        }
    }

    let request = OffsetDelete { group: group.clone(), topics };
    coordinators
        .groups
        .submit(&group, Request::OffsetDelete(request))
        .reply(move |response| to_response(response, rejected))
}

fn to_response(response: Response, rejected: TopicResults) -> OffsetDeleteResponse {
    let Response::OffsetDelete(result) = response else {
        unreachable!("expected an OffsetDelete response")
    };
    let deleted = match result {
        Ok(deleted) => deleted,
        Err(error) => {
            let error_code = group_wire_code(Some(error));
            return OffsetDeleteResponse { error_code, ..Default::default() };
        }
    };
    let mut topics = rejected;
    for topic in deleted {
        for (index, result) in topic.partitions {
            add_result(&mut topics, &topic.topic, index.to_wire(), group_wire_code(result.err()));
        }
    }
    OffsetDeleteResponse { topics: topics.into_topics(), ..Default::default() }
}

fn add_result(topics: &mut TopicResults, name: &str, partition_index: i32, error_code: i16) {
    let make = || OffsetDeleteResponseTopic { name: Str::from(name), ..Default::default() };
    if let Some(topic) = topics.get_or_insert_with(name.to_owned(), make) {
        topic.partitions.push(OffsetDeleteResponsePartition { partition_index, error_code });
    }
}
