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

/// Handles one request.
pub(crate) fn handle(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> Reply<OffsetForLeaderEpochResponse> {
    // Followers may query any topic; consumers only the topics they may describe.
    let is_follower = ctx.check_cluster().is_ok();
    let mut barred = Vec::new();
    let allowed = request.topics.iter().filter(|topic| {
        let right = if is_follower { Ok(()) } else { ctx.check_topic(&topic.topic) };
        right.map_err(|code| barred.push(refused(topic, code))).is_ok()
    });
    let mut topics: Vec<_> = allowed
        .map(|topic| {
            let hosted = replicas.partitions.find(None, &topic.topic);
            let partitions = topic.partitions.iter().map(|asked| {
                let found = replicas
                    .leader(hosted.as_ref(), None, &topic.topic, asked.partition)
                    .map_err(|refusal| refusal.code)
                    .and_then(|leader| {
                        leader.end_of_epoch(asked.leader_epoch, asked.current_leader_epoch)
                    });
                let mut answer =
                    EpochEndOffset { partition: asked.partition, ..Default::default() };
                match found {
                    Ok(found) => {
                        let (epoch, end) = found.unzip();
                        answer.leader_epoch = LeaderEpoch::option_to_wire(epoch);
                        answer.end_offset = Offset::option_to_wire(end);
                    }
                    Err(code) => answer.error_code = code.code(),
                }
                answer
            });
            OffsetForLeaderTopicResult {
                topic: topic.topic.detached(),
                partitions: partitions.collect(),
            }
        })
        .collect();
    topics.append(&mut barred);
    Reply::Now(OffsetForLeaderEpochResponse { topics, ..Default::default() })
}

fn refused(topic: &OffsetForLeaderTopic, code: ErrorCode) -> OffsetForLeaderTopicResult {
    let refused = topic.partitions.iter().map(|asked| EpochEndOffset {
        partition: asked.partition,
        error_code: code.code(),
        ..Default::default()
    });
    OffsetForLeaderTopicResult { topic: topic.topic.detached(), partitions: refused.collect() }
}
