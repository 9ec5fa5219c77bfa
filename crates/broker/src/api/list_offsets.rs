//! ListOffsets (2): looks up an offset by timestamp, or a special offset such as earliest or latest.
//!
//! The result includes all acknowledged records: if the sync that commits them is still pending, the response waits for
//! it.

use std::collections::HashSet;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_partitions::{PendingCommits, Position, Reach, ReplicaManager, Seek};
use ottla_protocol::ApiKey;
use ottla_protocol::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use ottla_types::{ErrorCode, LeaderEpoch, Offset};

use crate::error_code::known_to;
use crate::request::{Reply, RequestContext};

/// Handles one request.
pub(crate) fn handle(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    mut request: ListOffsetsRequest,
) -> Reply<ListOffsetsResponse> {
    let mut barred = Vec::new();
    request.topics.retain_mut(|topic| {
        let right = ctx.check_topic(&topic.name);
        if let Err(code) = right {
            barred.push((std::mem::take(topic), code));
        }
        right.is_ok()
    });
    let barred = barred.iter().map(|(topic, code)| refused(ctx.version, topic, *code)).collect();
    let hosted = request.topics.iter().filter_map(|topic| {
        let hosted = replicas.partitions.find(None, &topic.name)?;
        Some(topic.partitions.iter().filter_map(move |asked| hosted.at(asked.partition_index)))
    });
    let Some(pending) = PendingCommits::of_unsynced(hosted.flatten()) else {
        return Reply::Now(look_up(replicas, ctx, &request, barred));
    };
    let (replicas, ctx) = (replicas.clone(), ctx.clone());
    Reply::later(async move {
        pending.wait().await;
        look_up(&replicas, &ctx, &request, barred)
    })
}

/// The response for a topic that the client may not describe.
fn refused(version: i16, topic: &ListOffsetsTopic, code: ErrorCode) -> ListOffsetsTopicResponse {
    let partitions = topic.partitions.iter();
    let partitions =
        partitions.map(|partition| answer(version, partition.partition_index, Err(code)));
    ListOffsetsTopicResponse { name: topic.name.detached(), partitions: partitions.collect() }
}

fn look_up(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: &ListOffsetsRequest,
    barred: Vec<ListOffsetsTopicResponse>,
) -> ListOffsetsResponse {
    // -1 is a consumer; -2 is a debugging consumer, which also sees uncommitted records.
    let is_consumer = request.replica_id == -1;
    let reach = if is_consumer { Reach::of_consumer(request.isolation_level) } else { Reach::End };
    let mut seen = HashSet::new();
    let mut twice = HashSet::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let key = (topic.name.clone(), partition.partition_index);
            if !seen.insert(key.clone()) {
                twice.insert(key);
            }
        }
    }
    // A partition that is listed twice gets a single result, which is an error.
    let mut refused = HashSet::new();
    let topics = request
        .topics
        .iter()
        .filter(|topic| !topic.partitions.is_empty())
        .map(|topic| {
            let partitions = topic.partitions.iter().filter_map(|partition| {
                let key = (topic.name.clone(), partition.partition_index);
                let found = if !twice.contains(&key) {
                    find(replicas, ctx, reach, &topic.name, partition)
                } else if refused.insert(key) {
                    Err(ErrorCode::InvalidRequest)
                } else {
                    return None;
                };
                Some(answer(ctx.version, partition.partition_index, found))
            });
            ListOffsetsTopicResponse {
                name: topic.name.detached(),
                partitions: partitions.collect(),
            }
        })
        .chain(barred)
        .collect();
    ListOffsetsResponse { topics, ..Default::default() }
}

fn find(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    reach: Reach,
    topic: &Str,
    partition: &ListOffsetsPartition,
) -> Result<Option<Position>, ErrorCode> {
    let seek = seek(partition.timestamp, ctx.version)?;
    let hosted = replicas.partitions.find(None, topic);
    let leader = replicas
        .leader(hosted.as_ref(), None, topic, partition.partition_index)
        .map_err(|refusal| refusal.code)?;
    leader.seek(seek, reach, partition.current_leader_epoch)
}

/// Decodes the special timestamps, each of which requires a minimum version.
fn seek(timestamp: i64, version: i16) -> Result<Seek, ErrorCode> {
    let (seek, since) = match timestamp {
        0.. => (Seek::Timestamp(timestamp), 0),
        -1 => (Seek::Latest, 0),
        -2 => (Seek::Earliest, 0),
        -3 => (Seek::MaxTimestamp, 7),
        -4 => (Seek::Earliest, 8),
        // Tiered storage is not supported, so these offsets never exist.
        -5 => (Seek::Nowhere, 9),
        -6 => (Seek::Nowhere, 11),
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    if version < since { Err(ErrorCode::UnsupportedVersion) } else { Ok(seek) }
}

fn answer(
    version: i16,
    partition_index: i32,
    found: Result<Option<Position>, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let mut response = ListOffsetsPartitionResponse { partition_index, ..Default::default() };
    match found {
        Ok(Some(position)) => {
            response.timestamp = position.timestamp.0;
            response.offset = Offset::option_to_wire(position.offset);
            if version >= 4 {
                response.leader_epoch = LeaderEpoch::option_to_wire(position.epoch);
            }
        }
        Ok(None) => {}
        Err(code) => {
            response.error_code = known_to(ApiKey::ListOffsets, version, code).code();
        }
    }
    response
}
