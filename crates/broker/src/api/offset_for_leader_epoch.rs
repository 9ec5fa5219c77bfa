//! OffsetForLeaderEpoch (23): the end offset of a leader epoch, which clients use to detect truncation (KIP-320).

use std::sync::Arc;

use ottla_partitions::ReplicaManager;
use ottla_protocol::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderTopic,
};
use ottla_protocol::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use ottla_types::{ErrorCode, LeaderEpoch, Offset};

use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> Reply<OffsetForLeaderEpochResponse> {
    // Followers may query any topic; consumers only the topics they may describe.
    let is_follower = ctx.check_cluster().is_ok();

    let mut topics = Vec::new();
    let mut denied = Vec::new();
    for topic in &request.topics {
        let authorized = if is_follower { Ok(()) } else { ctx.check_topic(&topic.topic) };
        match authorized {
            Ok(()) => topics.push(epoch_ends(replicas, topic)),
            Err(code) => denied.push(error_results(topic, code)),
        }
    }

    topics.append(&mut denied);
    Reply::Now(OffsetForLeaderEpochResponse { topics, ..Default::default() })
}

fn epoch_ends(
    replicas: &Arc<ReplicaManager>,
    topic: &OffsetForLeaderTopic,
) -> OffsetForLeaderTopicResult {
    let hosted = replicas.partitions.find(None, &topic.topic);
    let partitions = topic.partitions.iter().map(|requested| {
        let found = replicas
            .partition_or_error(hosted.as_ref(), None, &topic.topic, requested.partition)
            .map_err(|rejection| rejection.code)
            .and_then(|leader| {
                leader.end_of_epoch(requested.leader_epoch, requested.current_leader_epoch)
            });

        let mut response = EpochEndOffset { partition: requested.partition, ..Default::default() };
        match found {
            Ok(found) => {
                let (epoch, end) = found.unzip();
                response.leader_epoch = LeaderEpoch::option_to_wire(epoch);
                response.end_offset = Offset::option_to_wire(end);
            }
            Err(code) => response.error_code = code.code(),
        }
        response
    });
    OffsetForLeaderTopicResult { topic: topic.topic.detached(), partitions: partitions.collect() }
}

fn error_results(topic: &OffsetForLeaderTopic, code: ErrorCode) -> OffsetForLeaderTopicResult {
    let error_results = topic.partitions.iter().map(|requested| EpochEndOffset {
        partition: requested.partition,
        error_code: code.code(),
        ..Default::default()
    });
    OffsetForLeaderTopicResult {
        topic: topic.topic.detached(),
        partitions: error_results.collect(),
    }
}
