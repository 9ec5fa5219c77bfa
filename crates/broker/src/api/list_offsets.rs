//! ListOffsets (2): looks up an offset by timestamp, or a special offset such as earliest or latest.
//!
//! The result includes all acknowledged records: if the sync that commits them is still pending, the response waits for
//! it.

use std::collections::HashSet;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ottla_codec::Str;
use ottla_partitions::{
    FetchIsolation, OffsetSpec, PendingCommits, ReplicaManager, TOMBSTONES_COMPLETE_FROM,
    TOMBSTONES_KEPT_FROM, TimestampAndOffset,
};
use ottla_protocol::ApiKey;
use ottla_protocol::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use ottla_registry_service::{TOPIC as SCHEMAS_TOPIC, is_registry_client};
use ottla_types::{ErrorCode, LeaderEpoch, Offset, PartitionIndex};

use crate::coordinator_check;
use crate::error_code::downgrade_error;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// The first and the longest interval at which lookups that wait for remote storage are repeated.
const REMOTE_POLL_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(5), Duration::from_millis(500));

/// A lookup that waits for remote storage.
struct PendingLookup {
    /// The position of the topic in the response.
    topic_position: usize,
    /// The position of the partition within that topic.
    partition_position: usize,
    requested: ListOffsetsPartition,
}

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ListOffsetsRequest,
) -> Reply<ListOffsetsResponse> {
    if !is_registry_client(ctx.client_id_or_empty()) {
        return respond(parts, ctx, request);
    }

    let parts = parts.clone();
    let ctx = ctx.clone();
    Reply::Later(Box::pin(async move {
        let partitions = [PartitionIndex(0)];
        if !coordinator_check::confirm(&parts, SCHEMAS_TOPIC, &partitions, ctx.received).await {
            let reject = |topic| topic_error(ctx.version, topic, ErrorCode::NotLeaderOrFollower);
            let topics = request.topics.iter().map(reject).collect();
            return Reply::Now(ListOffsetsResponse { topics, ..Default::default() });
        }

        match respond(&parts, &ctx, request) {
            Reply::Later(wait) => wait.await,
            ready => ready,
        }
    }))
}

fn respond(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    mut request: ListOffsetsRequest,
) -> Reply<ListOffsetsResponse> {
    let replicas = &parts.replicas;
    let denied = remove_unauthorized(ctx, &mut request);

    let Some(pending) = pending_commits(replicas, &request) else {
        let (response, remote) = look_up_offsets(replicas, ctx, &request, denied);
        if remote.is_empty() {
            return Reply::Now(response);
        }
        return Reply::later(wait_for_remote(
            parts.clone(),
            ctx.clone(),
            request,
            response,
            remote,
        ));
    };

    let parts = parts.clone();
    let ctx = ctx.clone();
    Reply::later(async move {
        pending.wait().await;
        let (response, remote) = look_up_offsets(&parts.replicas, &ctx, &request, denied);
        wait_for_remote(parts, ctx, request, response, remote).await
    })
}

/// The wait for the requested partitions whose records need only a local sync to be committed, if there are any.
fn pending_commits(
    replicas: &ReplicaManager,
    request: &ListOffsetsRequest,
) -> Option<PendingCommits> {
    let partitions_by_topic = request.topics.iter().filter_map(|topic| {
        let hosted = replicas.partitions.find(None, &topic.name)?;
        let indexes = topic.partitions.iter().map(|requested| requested.partition_index);
        Some(indexes.filter_map(move |index| hosted.partition_from_wire(index)))
    });
    PendingCommits::for_unsynced(partitions_by_topic.flatten())
}

/// Removes the topics that the client may not describe from the request, and returns their responses.
fn remove_unauthorized(
    ctx: &RequestContext,
    request: &mut ListOffsetsRequest,
) -> Vec<ListOffsetsTopicResponse> {
    let mut denied = Vec::new();
    request.topics.retain(|topic| match ctx.check_topic(&topic.name) {
        Ok(()) => true,
        Err(code) => {
            denied.push(topic_error(ctx.version, topic, code));
            false
        }
    });
    denied
}

/// Repeats the pending lookups until they finish. Those that time out keep their error in the response.
async fn wait_for_remote(
    parts: Arc<NodeParts>,
    ctx: RequestContext,
    request: ListOffsetsRequest,
    mut response: ListOffsetsResponse,
    mut pending: Vec<PendingLookup>,
) -> ListOffsetsResponse {
    let timeout = match (u64::try_from(request.timeout_ms), &parts.tiering) {
        (Ok(millis), _) if millis > 0 => Duration::from_millis(millis),
        (_, Some(tiering)) => tiering.config().list_offsets_timeout,
        (_, None) => Duration::ZERO,
    };

    let repeat = async {
        let (mut interval, longest) = REMOTE_POLL_INTERVAL;
        while !pending.is_empty() {
            tokio::time::sleep(interval).await;
            interval = longest.min(interval * 5 / 4);
            pending.retain(|lookup| {
                repeat_lookup(&parts, &ctx, &request, lookup, &mut response).is_pending()
            });
        }
    };

    tokio::select! {
        biased;
        () = repeat => {}
        () = tokio::time::sleep(timeout) => {}
        () = parts.wait_for_shutdown() => {}
    }

    response
}

/// Repeats one lookup, and writes its result into `response` if it has finished.
fn repeat_lookup(
    parts: &NodeParts,
    ctx: &RequestContext,
    request: &ListOffsetsRequest,
    lookup: &PendingLookup,
    response: &mut ListOffsetsResponse,
) -> Poll<()> {
    let Some(topic) = response.topics.get_mut(lookup.topic_position) else {
        return Poll::Ready(());
    };
    let found =
        find_offset(&parts.replicas, ctx, isolation(request), &topic.name, &lookup.requested);
    let Poll::Ready(found) = found else { return Poll::Pending };
    let Some(slot) = topic.partitions.get_mut(lookup.partition_position) else {
        return Poll::Pending;
    };

    // The client chooses how long to wait, and may have lost its permissions meanwhile.
    let found = ctx.check_topic(&topic.name).and(found);
    *slot = partition_response(ctx.version, lookup.requested.partition_index, found);
    Poll::Ready(())
}

fn isolation(request: &ListOffsetsRequest) -> FetchIsolation {
    // -1 is a consumer; -2 is a debugging consumer, which also sees uncommitted records.
    match request.replica_id {
        -1 => FetchIsolation::for_consumer(request.isolation_level),
        _ => FetchIsolation::LogEnd,
    }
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

/// Returns the response, and the lookups that wait for remote storage. Until they finish, their entries in the response
/// hold REQUEST_TIMED_OUT.
fn look_up_offsets(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: &ListOffsetsRequest,
    denied: Vec<ListOffsetsTopicResponse>,
) -> (ListOffsetsResponse, Vec<PendingLookup>) {
    // A partition that is listed twice gets a single result, which is an error.
    let duplicates = duplicate_partitions(request);
    let mut reported = HashSet::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut pending = Vec::new();
    for topic in request.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let key = (topic.name.clone(), partition.partition_index);
            let found = if !duplicates.contains(&key) {
                find_offset(replicas, ctx, isolation(request), &topic.name, partition)
            } else if reported.insert(key) {
                Poll::Ready(Err(ErrorCode::InvalidRequest))
            } else {
                continue;
            };

            let found = match found {
                Poll::Ready(found) => found,
                Poll::Pending => {
                    pending.push(PendingLookup {
                        topic_position: topics.len(),
                        partition_position: partitions.len(),
                        requested: partition.clone(),
                    });
                    Err(ErrorCode::RequestTimedOut)
                }
            };
            partitions.push(partition_response(ctx.version, partition.partition_index, found));
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name.detached(), partitions });
    }

    topics.extend(denied);
    (ListOffsetsResponse { topics, ..Default::default() }, pending)
}

fn duplicate_partitions(request: &ListOffsetsRequest) -> HashSet<(Str, i32)> {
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
    duplicates
}

fn find_offset(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    isolation: FetchIsolation,
    topic: &Str,
    partition: &ListOffsetsPartition,
) -> Poll<Result<Option<TimestampAndOffset>, ErrorCode>> {
    let spec = offset_spec(partition.timestamp, ctx.version)?;
    let hosted = replicas.partitions.find(None, topic);
    let leader = replicas
        .partition_or_error(hosted.as_ref(), None, topic, partition.partition_index)
        .map_err(|rejection| rejection.code)?;
    leader.poll_offset(spec, isolation, partition.current_leader_epoch)
}

/// Decodes a request's timestamp. Negative values select special offsets, some of which require a minimum version.
fn offset_spec(timestamp: i64, version: i16) -> Result<OffsetSpec, ErrorCode> {
    let (offset_spec, min_version) = match timestamp {
        0.. => (OffsetSpec::Timestamp(timestamp), 0),
        -1 => (OffsetSpec::Latest, 0),
        -2 => (OffsetSpec::Earliest, 0),
        -3 => (OffsetSpec::MaxTimestamp, 7),
        -4 => (OffsetSpec::EarliestLocal, 8),
        -5 => (OffsetSpec::LatestTiered, 9),
        -6 => (OffsetSpec::EarliestPendingUpload, 11),
        TOMBSTONES_KEPT_FROM => (OffsetSpec::TombstonesKeptFrom, 0),
        TOMBSTONES_COMPLETE_FROM => (OffsetSpec::TombstonesCompleteFrom, 0),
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
