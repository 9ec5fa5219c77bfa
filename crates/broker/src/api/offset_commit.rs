//! OffsetCommit (8): commits offsets for a group.
//!
//! Unknown or unauthorized topics and partitions are rejected here; the rest is sent to the group coordinator. Since
//! version 10, topics are identified by id.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, group_wire_code};
use ottla_group::{
    CommittedOffset, GroupId, OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, Request,
    Response,
};
use ottla_metadata::{ClusterImage, TopicImage};
use ottla_node_context::NodeContext;
use ottla_protocol::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::offset_commit_response::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ottla_types::{ErrorCode, Generation, LeaderEpoch, PartitionIndex, TopicId};

use crate::api::by_topic::ResponseTopics;
use crate::coordinator_reply::IntoReply;
use crate::request::{Reply, RequestContext};

/// First version that identifies topics by id (KIP-848).
const TOPIC_IDS_VERSION: i16 = 10;
/// First version that returns an error for an unknown group.
const GROUP_ID_NOT_FOUND_VERSION: i16 = 9;
/// Last version whose requests have the `retention_time_ms` field.
const LAST_RETENTION_VERSION: i16 = 4;

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: OffsetCommitRequest,
) -> Reply<OffsetCommitResponse> {
    let image = node.image.load_full();
    let by_id = ctx.version >= TOPIC_IDS_VERSION;
    if let Err(code) = ctx.check_group(&request.group_id) {
        return Reply::Now(error_response(request.topics, by_id, code));
    }

    let mut builder = CommitResponseBuilder::new(by_id);
    let mut topics = Vec::new();
    for topic in request.topics {
        topics.extend(resolve_topic(&image, ctx, by_id, topic, &mut builder));
    }
    if topics.is_empty() {
        return Reply::Now(builder.build());
    }

    let group = GroupId::from(&*request.group_id);
    let retention = request.retention_time_ms;
    let request = OffsetCommit {
        group: group.clone(),
        generation: Generation::from_wire(request.generation_id_or_member_epoch),
        member: request.member_id.as_str().into(),
        instance: request.group_instance_id.map(|id| id.as_str().into()),
        retention: (ctx.version <= LAST_RETENTION_VERSION && retention != -1)
            .then(|| Duration::from_millis(u64::try_from(retention).unwrap_or_default())),
        knows_group_id_not_found: ctx.version >= GROUP_ID_NOT_FOUND_VERSION,
        topics,
    };

    coordinators
        .groups
        .submit(&group, Request::OffsetCommit(request))
        .reply(move |response| to_response(response, builder))
}

/// The response to a client that is not authorized for the group or transactional id. Every partition gets the error.
pub(super) fn error_response(
    topics: impl IntoIterator<Item = OffsetCommitRequestTopic>,
    by_id: bool,
    code: ErrorCode,
) -> OffsetCommitResponse {
    let mut builder = CommitResponseBuilder::new(by_id);
    topics.into_iter().for_each(|topic| builder.reject_topic(&topic, code));
    builder.build()
}

/// Resolves a topic and returns its existing partitions. Adds an error to `builder` for each unknown or unauthorized
/// partition.
pub(super) fn resolve_topic(
    image: &ClusterImage,
    ctx: &RequestContext,
    by_id: bool,
    topic: OffsetCommitRequestTopic,
    builder: &mut CommitResponseBuilder,
) -> Option<OffsetCommitTopic> {
    let id = TopicId(topic.topic_id);
    let found: Option<&Arc<TopicImage>> =
        if by_id { image.topic_by_id(id) } else { image.topic(&topic.name) };
    let unknown =
        if by_id { ErrorCode::UnknownTopicId } else { ErrorCode::UnknownTopicOrPartition };

    // An unknown topic id has no name to authorize.
    let name = if by_id { found.map(|found| found.name.as_str()) } else { Some(&*topic.name) };
    let authorized = name.map_or(Ok(()), |name| ctx.check_topic(name));
    let found = match authorized.and_then(|()| found.ok_or(unknown)) {
        Ok(found) => found,
        Err(code) => {
            builder.reject_topic(&topic, code);
            return None;
        }
    };

    let mut partitions = Vec::with_capacity(topic.partitions.len());
    for partition in topic.partitions {
        let index = PartitionIndex::from_wire(partition.partition_index)
            .filter(|index| found.partitions.contains_key(index));
        match index {
            Some(index) => partitions.push(to_commit_partition(index, partition)),
            None => {
                let code = ErrorCode::UnknownTopicOrPartition.code();
                builder.add(&topic.name, id, partition.partition_index, code);
            }
        }
    }

    let topic = found.name.as_str().into();
    (!partitions.is_empty()).then_some(OffsetCommitTopic { topic, topic_id: found.id, partitions })
}

fn to_commit_partition(
    index: PartitionIndex,
    partition: OffsetCommitRequestPartition,
) -> OffsetCommitPartition {
    OffsetCommitPartition {
        partition: index,
        offset: CommittedOffset(partition.committed_offset),
        leader_epoch: LeaderEpoch::from_wire(partition.committed_leader_epoch),
        metadata: partition
            .committed_metadata
            .map(|text| text.as_str().to_owned())
            .unwrap_or_default(),
    }
}

pub(super) fn to_response(
    response: Response,
    mut builder: CommitResponseBuilder,
) -> OffsetCommitResponse {
    let Response::OffsetCommit(topics) = response else {
        unreachable!("expected an OffsetCommit response")
    };
    for topic in topics {
        for (index, result) in topic.partitions {
            let code = group_wire_code(result.err());
            builder.add(&topic.topic, topic.topic_id, index.to_wire(), code);
        }
    }
    builder.build()
}

/// Builds the response: first the partitions rejected here, then the coordinator's results.
pub(super) struct CommitResponseBuilder {
    by_id: bool,
    topics: ResponseTopics<(TopicId, String), OffsetCommitResponseTopic>,
}

impl CommitResponseBuilder {
    /// Creates an empty builder. `by_id` is set if the request identifies topics by id.
    pub(super) fn new(by_id: bool) -> Self {
        Self { by_id, topics: ResponseTopics::new() }
    }

    pub(super) fn add(&mut self, name: &str, id: TopicId, partition_index: i32, error_code: i16) {
        // The response carries either the id or the name, depending on its version.
        let (id, name) = if self.by_id { (id, "") } else { (TopicId::default(), name) };
        let topic =
            self.topics.get_or_insert_with((id, name.to_owned()), || OffsetCommitResponseTopic {
                name: Str::from(name),
                topic_id: id.0,
                ..Default::default()
            });
        if let Some(topic) = topic {
            topic.partitions.push(OffsetCommitResponsePartition { partition_index, error_code });
        }
    }

    /// Adds an error for every partition of a topic.
    fn reject_topic(&mut self, topic: &OffsetCommitRequestTopic, code: ErrorCode) {
        for partition in &topic.partitions {
            let index = partition.partition_index;
            self.add(&topic.name, TopicId(topic.topic_id), index, code.code());
        }
    }

    pub(super) fn build(self) -> OffsetCommitResponse {
        OffsetCommitResponse { topics: self.topics.into_topics(), ..Default::default() }
    }
}

#[cfg(test)]
mod tests {
    use ottla_auth::{Operation, ResourceType};
    use ottla_protocol::ApiKey;

    use super::*;
    use crate::authorization::testing::{GrantedAcls, request_context};

    #[test]
    fn unauthorized_client_does_not_learn_whether_a_topic_exists() {
        let code = |acls: Option<GrantedAcls<'_>>| {
            let partitions = vec![OffsetCommitRequestPartition::default()];
            let name = Str::from("t");
            let topic = OffsetCommitRequestTopic { name, partitions, ..Default::default() };
            let ctx = request_context(ApiKey::OffsetCommit, 9, acls);
            let mut builder = CommitResponseBuilder::new(false);
            assert!(
                resolve_topic(&ClusterImage::new(), &ctx, false, topic, &mut builder).is_none()
            );
            builder.build().topics[0].partitions[0].error_code
        };
        assert_eq!(code(None), ErrorCode::UnknownTopicOrPartition.code());
        let read = (Operation::Read, ResourceType::Topic, "t");
        assert_eq!(code(Some(&[read])), ErrorCode::UnknownTopicOrPartition.code());
        assert_eq!(code(Some(&[])), ErrorCode::TopicAuthorizationFailed.code());
    }
}
