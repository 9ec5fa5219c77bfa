//! DeleteRecords (21): advances a partition's log start offset (KIP-107).
//!
//! The response waits until every live replica has advanced it too. Only committed records can be deleted, so the
//! request first waits for the requested records to be committed.

use std::sync::Arc;
use std::time::Duration;

use ottla_auth::{CLUSTER_NAME, Operation, ResourceType};
use ottla_codec::Str;
use ottla_node_context::NodeContext;
use ottla_partitions::{Partition, PendingCommits, ReplicaManager, RequestWaiter};
use ottla_protocol::delete_records_request::{DeleteRecordsPartition, DeleteRecordsRequest};
use ottla_protocol::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use ottla_types::{ErrorCode, MonoTime, Offset};

use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: DeleteRecordsRequest,
) -> Reply<DeleteRecordsResponse> {
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let deadline = node.clock.now().after(timeout);

    // Resolve the offsets before the wait, so that records produced during it are kept.
    let targets = deletion_targets(replicas, &request);
    let ends: Vec<_> = targets.iter().map(|target| target.as_ref().map(|(_, end)| *end)).collect();
    let pending = PendingCommits::for_offsets(targets.into_iter().flatten());

    let node = node.clone();
    let replicas = replicas.clone();
    let ctx = ctx.clone();
    let Some(pending) = pending else {
        let timed_out = false;
        let deletion = Deletion::start(&node, &replicas, &ctx, &request, &ends, timed_out);
        if deletion.replicating.is_empty() {
            return Reply::Now(deletion.response);
        }
        return Reply::later(deletion.finish(node, deadline));
    };

    Reply::later(async move {
        let timed_out = !pending.wait().await;
        Deletion::start(&node, &replicas, &ctx, &request, &ends, timed_out)
            .finish(node, deadline)
            .await
    })
}

/// Each requested partition with the offset to delete up to, in request order. An entry is `None` if this broker does
/// not lead the partition, or if the offset is out of range.
fn deletion_targets(
    replicas: &ReplicaManager,
    request: &DeleteRecordsRequest,
) -> Vec<Option<(Arc<Partition>, Offset)>> {
    let mut targets = Vec::new();
    for topic in &request.topics {
        let hosted = replicas.partitions.find(None, &topic.name);
        targets.extend(topic.partitions.iter().map(|requested| {
            let partition = hosted.as_ref()?.partition_from_wire(requested.partition_index)?;
            let end = partition.deletion_end_offset(requested.offset)?;
            Some((partition, end))
        }));
    }
    targets
}

/// A DeleteRecords request that this leader has applied, and that may still have to wait for the followers.
struct Deletion {
    response: DeleteRecordsResponse,
    replicating: Vec<ReplicatingDeletion>,
}

/// A partition whose followers still have the deleted records.
struct ReplicatingDeletion {
    /// The position of the topic in the response.
    topic_position: usize,
    /// The position of the partition within that topic.
    partition_position: usize,
    partition: Arc<Partition>,
    log_start: Offset,
}

impl Deletion {
    /// Deletes the records on this broker. `ends` holds the offset to delete up to for each partition, with -1 resolved
    /// to the log end offset when the request arrived. `timed_out` is set if the wait for these records to be committed
    /// timed out.
    fn start(
        node: &NodeContext,
        replicas: &ReplicaManager,
        ctx: &RequestContext,
        request: &DeleteRecordsRequest,
        ends: &[Option<Offset>],
        timed_out: bool,
    ) -> Self {
        let mut replicating = Vec::new();
        let mut ends = ends.iter().copied();
        let mut topics: Vec<DeleteRecordsTopicResult> = Vec::new();

        for topic in &request.topics {
            let authorized = ctx.check_topic(&topic.name);
            let mut partitions = Vec::new();
            for requested in &topic.partitions {
                let end = ends.next().flatten();
                let deleted = authorized
                    .and_then(|()| delete(replicas, ctx, &topic.name, requested, end, timed_out));
                let (low_watermark, error_code) = match deleted {
                    Ok((partition, log_start)) => {
                        let is_replicated = low_watermark(node, &partition) == Ok(log_start);
                        if !is_replicated {
                            replicating.push(ReplicatingDeletion {
                                topic_position: topics.len(),
                                partition_position: partitions.len(),
                                partition,
                                log_start,
                            });
                        }
                        (log_start.to_wire(), ErrorCode::None.code())
                    }
                    Err(code) => (-1, code.code()),
                };

                let partition_index = requested.partition_index;
                partitions.push(DeleteRecordsPartitionResult {
                    partition_index,
                    low_watermark,
                    error_code,
                });
            }
            topics.push(DeleteRecordsTopicResult { name: topic.name.detached(), partitions });
        }

        Self { response: DeleteRecordsResponse { topics, ..Default::default() }, replicating }
    }

    async fn finish(self, node: Arc<NodeContext>, deadline: MonoTime) -> DeleteRecordsResponse {
        let Self { mut response, replicating } = self;
        for ReplicatingDeletion { topic_position, partition_position, partition, log_start } in
            replicating
        {
            let result = wait_for_low_watermark(&node, &partition, log_start, deadline).await;
            let topic = response.topics.get_mut(topic_position);
            let entry = topic.and_then(|topic| topic.partitions.get_mut(partition_position));
            if let (Some(entry), Err(code)) = (entry, result) {
                entry.low_watermark = -1;
                entry.error_code = code.code();
            }
        }
        response
    }
}

/// Completes when every live replica has deleted the records too.
async fn wait_for_low_watermark(
    node: &NodeContext,
    partition: &Partition,
    start: Offset,
    deadline: MonoTime,
) -> Result<(), ErrorCode> {
    loop {
        let wait = RequestWaiter::new(1);
        partition.wake_on_next_change(&wait);
        if start <= low_watermark(node, partition)? {
            return Ok(());
        }
        let remaining = node.clock.time_until(deadline);
        if tokio::time::timeout(remaining, wait.wait_until_done()).await.is_err() {
            return Err(ErrorCode::RequestTimedOut);
        }
    }
}

fn low_watermark(node: &NodeContext, partition: &Partition) -> Result<Offset, ErrorCode> {
    let image = node.image.load();
    partition.low_watermark(|node| image.is_active(node))
}

/// Deletes one partition's records on this broker, and returns the partition and its new log start offset. `end` and
/// `timed_out` are as for [`Deletion::start`].
fn delete(
    replicas: &ReplicaManager,
    ctx: &RequestContext,
    topic: &Str,
    requested: &DeleteRecordsPartition,
    end: Option<Offset>,
    timed_out: bool,
) -> Result<(Arc<Partition>, Offset), ErrorCode> {
    let hosted = replicas.partitions.find(None, topic);
    let leader = replicas
        .partition_or_error(hosted.as_ref(), None, topic, requested.partition_index)
        .map_err(|rejection| rejection.code)?;

    // Fail if the records to delete are still waiting for a sync. Otherwise a request for offset -1 would succeed but
    // leave records that Kafka would have deleted.
    let is_uncommitted = end > Some(leader.high_watermark());
    if timed_out && is_uncommitted && leader.end_awaiting_local_sync().is_some() {
        return Err(ErrorCode::RequestTimedOut);
    }

    // Keep the records that were produced during the wait.
    let offset = match end {
        Some(end) if requested.offset == -1 => end.min(leader.high_watermark()).to_wire(),
        _ => requested.offset,
    };

    // For a restore, the log of a read-only partition may be moved beyond its end. A wrong offset stops the imports, so
    // this needs the same permission as `ottla.tier.source`.
    if leader.is_read_only()
        && Offset::from_wire(offset) > Some(leader.high_watermark())
        && ctx.permissions.allows(Operation::Alter, ResourceType::Cluster, CLUSTER_NAME)
    {
        leader.extend_for_deletion(offset, replicas.node.clock.wall())?;
    }

    let start = leader.delete_records(offset)?;
    replicas.directories.write_checkpoints_soon();
    Ok((leader, start))
}
