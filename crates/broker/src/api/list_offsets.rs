//! ListOffsets (2): looks up an offset by timestamp, or a special offset such as earliest or latest.
//!
//! The result includes all acknowledged records: if the sync that commits them is still pending, the response waits for
//! it.

use std::collections::HashSet;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_partitions::{
    FetchIsolation, OffsetSpec, PendingCommits, ReplicaManager, TimestampAndOffset,
};
use ottla_protocol::ApiKey;
use ottla_protocol::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use ottla_types::{ErrorCode, LeaderEpoch, Offset};

use crate::error_code::downgrade_error;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    mut request: ListOffsetsRequest,
) -> Reply<ListOffsetsResponse> {
    let mut denied = Vec::new();
    request.topics.retain_mut(|topic| {
        let authorized = ctx.check_topic(&topic.name);
        if let Err(code) = authorized {
            denied.push((std::mem::take(topic), code));
        }
        authorized.is_ok()
    });
    let denied =
        denied.iter().map(|(topic, code)| topic_error(ctx.version, topic, *code)).collect();
    let hosted = request.topics.iter().filter_map(|topic| {
        let hosted = replicas.partitions.find(None, &topic.name)?;
        Some(
            topic
                .partitions
                .iter()
                .filter_map(move |requested| hosted.partition_from_wire(requested.partition_index)),
        )
    });
    let Some(pending) = PendingCommits::for_unsynced(hosted.flatten()) else {
        return Reply::Now(look_up_offsets(replicas, ctx, &request, denied));
    };
    let (replicas, ctx) = (replicas.clone(), ctx.clone());
    Reply::later(async move {
        pending.wait().await;
        look_up_offsets(&replicas, &ctx, &request, denied)
    })
}

/// The response for a topic that the client may not describe.
fn topic_error(
    version: i16,
    topic: &ListOffsetsTopic,
    code: ErrorCode,
) -> ListOffsetsTopicResponse {
    let partitions = topic.partitions.iter();
    let partitions = partitions
        .map(|partition| partition_response(version, partition.partition_index, Err(code)));
    ListOffsetsTopicResponse { name: topic.name.detached(), partitions: partitions.collect() }
}

fn look_up_offsets(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: &ListOffsetsRequest,
    denied: Vec<ListOffsetsTopicResponse>,
) -> ListOffsetsResponse {
    // -1 is a consumer; -2 is a debugging consumer, which also sees uncommitted records.
    let is_consumer = request.replica_id == -1;
    let isolation = if is_consumer {
        FetchIsolation::for_consumer(request.isolation_level)
    } else {
        FetchIsolation::LogEnd
    };
    let mut seen = HashSet::new();
    let mut duplicates = HashSet::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let key = (topic.name.clone(), partition.partition_index);
            if !seen.insert(key.clone()) {
                duplicates.insert(key);
            }
        }
    }
    // A partition that is listed twice gets a single result, which is an error.
    let mut reported = HashSet::new();
    let topics = request
        .topics
        .iter()
        .filter(|topic| !topic.partitions.is_empty())
        .map(|topic| {
            let partitions = topic.partitions.iter().filter_map(|partition| {
                let key = (topic.name.clone(), partition.partition_index);
                let found = if !duplicates.contains(&key) {
                    find_offset(replicas, ctx, isolation, &topic.name, partition)
                } else if reported.insert(key) {
                    Err(ErrorCode::InvalidRequest)
                } else {
                    return None;
                };
                Some(partition_response(ctx.version, partition.partition_index, found))
            });
            ListOffsetsTopicResponse {
                name: topic.name.detached(),
                partitions: partitions.collect(),
            }
        })
        .chain(denied)
        .collect();
    ListOffsetsResponse { topics, ..Default::default() }
}

fn find_offset(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    isolation: FetchIsolation,
    topic: &Str,
    partition: &ListOffsetsPartition,
) -> Result<Option<TimestampAndOffset>, ErrorCode> {
    let spec = offset_spec(partition.timestamp, ctx.version)?;
    let hosted = replicas.partitions.find(None, topic);
    let leader = replicas
        .partition_or_error(hosted.as_ref(), None, topic, partition.partition_index)
        .map_err(|rejection| rejection.code)?;
    leader.list_offset(spec, isolation, partition.current_leader_epoch)
}

/// Decodes a request's timestamp. Negative values select special offsets, some of which require a minimum version.
fn offset_spec(timestamp: i64, version: i16) -> Result<OffsetSpec, ErrorCode> {
    let (offset_spec, min_version) = match timestamp {
        0.. => (OffsetSpec::Timestamp(timestamp), 0),
        -1 => (OffsetSpec::Latest, 0),
        -2 => (OffsetSpec::Earliest, 0),
        -3 => (OffsetSpec::MaxTimestamp, 7),
        -4 => (OffsetSpec::Earliest, 8),
        // Tiered storage is not supported, so these offsets never exist.
        -5 => (OffsetSpec::TieredOnly, 9),
        -6 => (OffsetSpec::TieredOnly, 11),
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    if version < min_version { Err(ErrorCode::UnsupportedVersion) } else { Ok(offset_spec) }
}

fn partition_response(
    version: i16,
    partition_index: i32,
    found: Result<Option<TimestampAndOffset>, ErrorCode>,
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
            response.error_code = downgrade_error(ApiKey::ListOffsets, version, code).code();
        }
    }
    response
}
