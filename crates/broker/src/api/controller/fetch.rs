//! Fetch (1) and FetchSnapshot (59) on a controller listener: observers replicate the metadata log.
//!
//! Only committed batches are served. If the fetch offset is beyond this log or belongs to another epoch, the response
//! carries the diverging epoch. If it is below the log start offset, the response carries the id of the snapshot to
//! fetch.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::{RecordData, Str};
use ottla_metadata_service::quorum::{QuorumHandle, QuorumStatus, read_snapshot_part};
use ottla_node_context::NodeContext;
use ottla_partitions::{FsLog, METADATA_TOPIC};
use ottla_protocol::fetch_request::{FetchPartition, FetchRequest};
use ottla_protocol::fetch_response::{
    EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint,
    PartitionData, SnapshotId as WireSnapshotId,
};
use ottla_protocol::fetch_snapshot_request::{
    FetchSnapshotRequest, PartitionSnapshot as SnapshotRequest,
};
use ottla_protocol::fetch_snapshot_response::{
    FetchSnapshotResponse, LeaderIdAndEpoch as SnapshotLeader, NodeEndpoint as SnapshotNode,
    PartitionSnapshot, SnapshotId as ResponseSnapshotId, TopicSnapshot,
};
use ottla_quorum::{ReplicaKey, SnapshotId};
use ottla_types::{DirectoryId, ErrorCode, LeaderEpoch, Offset, Uuid};

use super::{authorize_raft_client, leader_fields};
use crate::api::fetch::replica_id;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// The quorum thread holds the lock of the log while it writes, and a hung disk must not block the listener too.
const LOG_LOCK_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn fetch(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: FetchRequest,
) -> Reply<FetchResponse> {
    let error_response =
        |code: ErrorCode| FetchResponse { error_code: code.code(), ..Default::default() };
    if let Err(code) = authorize_raft_client(ctx) {
        return Reply::Now(error_response(code));
    }

    let other_cluster =
        request.cluster_id.as_ref().is_some_and(|id| id.as_str() != parts.node.cluster_id());
    if other_cluster {
        return Reply::Now(error_response(ErrorCode::InconsistentClusterId));
    }
    let Some(requested) = single_partition(&request, ctx.version) else {
        return Reply::Now(error_response(ErrorCode::InvalidRequest));
    };

    let quorum = parts.quorum.clone();
    let configured_max = parts.node.config.load().quorum.fetch_bytes_max;
    let limit = u64::try_from(request.max_bytes).unwrap_or_default().min(configured_max);
    let fetch = ObserverFetch {
        parts: parts.clone(),
        quorum,
        requested: requested.clone(),
        observer: observer_key(&request, requested, ctx.version),
        version: ctx.version,
        limit: usize::try_from(limit).unwrap_or(usize::MAX),
        listener: ctx.listener.clone(),
    };

    let status = fetch.quorum.status();
    let wait = match u64::try_from(request.max_wait_ms) {
        Ok(millis) if is_valid_position(requested) => Duration::from_millis(millis),
        _ => {
            let mut data = fetch.empty_partition();
            data.error_code = ErrorCode::InvalidRequest.code();
            return Reply::Now(fetch.build_response(&status, data));
        }
    };

    match fetch.try_read(&status) {
        FetchAttempt::Empty(_) if !wait.is_zero() => Reply::later(fetch.wait_and_respond(wait)),
        FetchAttempt::Empty(data) | FetchAttempt::Ready(data) => {
            Reply::Now(fetch.build_response(&status, data))
        }
    }
}

fn single_partition(request: &FetchRequest, version: i16) -> Option<&FetchPartition> {
    let [topic] = request.topics.as_slice() else { return None };
    // Kafka identifies the metadata topic by id, so it rejects versions up to 12, which carry no topic id.
    let is_metadata_topic = version >= 13 && topic.topic_id == Uuid::ONE;
    match topic.partitions.as_slice() {
        [partition] if is_metadata_topic && partition.partition == 0 => Some(partition),
        _ => None,
    }
}

fn is_valid_position(requested: &FetchPartition) -> bool {
    let epochs = 0..=requested.current_leader_epoch;
    requested.fetch_offset >= 0 && epochs.contains(&requested.last_fetched_epoch)
}

fn observer_key(
    request: &FetchRequest,
    requested: &FetchPartition,
    version: i16,
) -> Option<ReplicaKey> {
    let directory = DirectoryId(requested.replica_directory_id);
    replica_id(request, version).map(|node| ReplicaKey::new(node, directory))
}

struct ObserverFetch {
    parts: Arc<NodeParts>,
    quorum: QuorumHandle,
    requested: FetchPartition,
    observer: Option<ReplicaKey>,
    version: i16,
    limit: usize,
    listener: Arc<str>,
}

enum FetchAttempt {
    /// No new records yet. Holds the response to send if the wait times out.
    Empty(PartitionData),
    Ready(PartitionData),
}

impl ObserverFetch {
    /// A partition response with no records, high watermark or error.
    fn empty_partition(&self) -> PartitionData {
        PartitionData {
            high_watermark: -1,
            log_start_offset: self
                .quorum
                .log()
                .try_lock()
                .map_or(-1, |log| log.log_start_offset().to_wire()),
            records: Some(RecordData::default()),
            ..Default::default()
        }
    }

    fn try_read(&self, status: &QuorumStatus) -> FetchAttempt {
        let mut data = self.empty_partition();
        if let Err(code) = check_epoch(status, self.requested.current_leader_epoch) {
            data.error_code = code.code();
            return FetchAttempt::Ready(data);
        }

        data.high_watermark = status.high_watermark.to_wire();
        let offset = Offset::from_wire(self.requested.fetch_offset).unwrap_or_default();
        let last_epoch =
            LeaderEpoch::from_wire(self.requested.last_fetched_epoch).unwrap_or_default();
        let Some(mut log) = self.quorum.log().try_lock_for(LOG_LOCK_TIMEOUT) else {
            // The position is unchecked, so the high watermark could commit records of a diverged log.
            data.high_watermark = -1;
            data.error_code = ErrorCode::NotLeaderOrFollower.code();
            return FetchAttempt::Ready(data);
        };

        data.log_start_offset = log.log_start_offset().to_wire();
        match validate_position(&log, status, offset, last_epoch) {
            PositionStatus::Valid => {}
            PositionStatus::Unknown => {
                data.high_watermark = -1;
                data.error_code = ErrorCode::NotLeaderOrFollower.code();
                return FetchAttempt::Ready(data);
            }
            PositionStatus::Snapshot(id) => {
                data.snapshot_id =
                    WireSnapshotId { end_offset: id.end.to_wire(), epoch: id.epoch.to_wire() };
                return FetchAttempt::Ready(data);
            }
            PositionStatus::Diverging { epoch, end } => {
                data.diverging_epoch =
                    EpochEndOffset { epoch: epoch.to_wire(), end_offset: end.to_wire() };
                return FetchAttempt::Ready(data);
            }
        }

        if let Some(observer) = self.observer {
            self.quorum.record_observer_fetch(observer, offset);
        }
        if status.high_watermark <= offset {
            // A follower with a stale high watermark gets the new one immediately (KIP-1166).
            if self.requested.high_watermark < data.high_watermark {
                return FetchAttempt::Ready(data);
            }
            return FetchAttempt::Empty(data);
        }

        let min_one_batch = true;
        match log.read(offset, self.limit, status.high_watermark, min_one_batch) {
            Ok(slice) => {
                let parts = slice.records.into_iter().collect();
                data.records = Some(RecordData::Parts(parts));
            }
            Err(error) => data.error_code = ottla_partitions::read_error_code(&error).code(),
        }
        FetchAttempt::Ready(data)
    }

    async fn wait_and_respond(self, timeout: Duration) -> FetchResponse {
        let mut high_watermark = self.parts.controllers.watch_committed_offset();
        let from = Offset::from_wire(self.requested.fetch_offset).unwrap_or_default();
        let advanced = tokio::time::timeout(timeout, high_watermark.wait_for(|end| from < *end));
        // A timeout is a normal outcome here. Shutdown also ends the wait.
        tokio::select! {
            _ = advanced => {}
            () = self.parts.wait_for_shutdown() => {}
        }
        let status = self.quorum.status();
        let (FetchAttempt::Empty(data) | FetchAttempt::Ready(data)) = self.try_read(&status);
        self.build_response(&status, data)
    }

    /// `status` must be the one that `data` was read with, so that the error code, epoch, leader and endpoint agree.
    fn build_response(&self, status: &QuorumStatus, mut data: PartitionData) -> FetchResponse {
        let (leader_id, endpoint) =
            leader_fields(self.quorum.leader_hint(&self.parts.node, status, &self.listener));
        data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch: status.epoch.to_wire() };

        let (topic, topic_id) = match self.version {
            13.. => (Str::default(), Uuid::ONE),
            _ => (Str::from_static(METADATA_TOPIC), Uuid::ZERO),
        };
        let responses = vec![FetchableTopicResponse { topic, topic_id, partitions: [data].into() }];

        let node_endpoints = match endpoint {
            Some((host, port)) if self.version >= 17 => {
                vec![NodeEndpoint { node_id: leader_id, host, port: port.into(), rack: None }]
            }
            _ => Vec::new(),
        };

        FetchResponse { responses: responses.into(), node_endpoints, ..Default::default() }
    }
}

/// Checks that this node is the quorum leader in the request's epoch.
pub(super) fn check_epoch(status: &QuorumStatus, request_epoch: i32) -> Result<(), ErrorCode> {
    match request_epoch.cmp(&status.epoch.to_wire()) {
        Ordering::Less => Err(ErrorCode::FencedLeaderEpoch),
        Ordering::Greater => Err(ErrorCode::UnknownLeaderEpoch),
        Ordering::Equal if !status.active => Err(ErrorCode::NotLeaderOrFollower),
        Ordering::Equal => Ok(()),
    }
}

/// How a follower's fetch position relates to this log.
#[derive(Debug, PartialEq)]
enum PositionStatus {
    /// The log was trimmed to a new snapshot after the status was published. The follower retries.
    Unknown,
    /// The follower can continue from its position.
    Valid,
    /// The follower needs a snapshot, because its position was deleted or a snapshot is faster.
    Snapshot(SnapshotId),
    /// The follower's log has diverged. `end` is the end offset of `epoch` in this log; the two logs match at most up
    /// to that offset.
    Diverging { epoch: LeaderEpoch, end: Offset },
}

/// Validates a fetch position against this log, like Kafka's `RaftLog.validateOffsetAndEpoch`.
fn validate_position(
    log: &FsLog,
    status: &QuorumStatus,
    offset: Offset,
    last_epoch: LeaderEpoch,
) -> PositionStatus {
    let start = log.log_start_offset();
    // The bootstrap checkpoint is local to this node and is never served.
    let newest = status.snapshot.filter(|id| *id != SnapshotId::BOOTSTRAP);
    let snapshots = newest.map(|newest| [status.oldest_snapshot.unwrap_or(newest), newest]);
    if let Some(required) = required_snapshot(start, snapshots, offset, last_epoch) {
        return required;
    }

    if offset == Offset::ZERO && start == Offset::ZERO {
        return PositionStatus::Valid;
    }
    // A former Raft voter may have acknowledged batches that are not committed yet, and must not truncate them.
    if last_epoch == status.epoch && offset <= status.quorum.log_end {
        return PositionStatus::Valid;
    }
    let epoch_end = log.end_offset_for_epoch(last_epoch).map(|end| (end.epoch, end.end_offset));
    let (epoch, end) =
        epoch_end.unwrap_or_else(|| (log.latest_epoch().unwrap_or_default(), log.end_offset()));
    if epoch == last_epoch && offset <= end {
        PositionStatus::Valid
    } else {
        PositionStatus::Diverging { epoch, end }
    }
}

/// `None` if the log can validate the position. The snapshot ids may be from before the log was trimmed to `start`.
fn required_snapshot(
    start: Offset,
    snapshots: Option<[SnapshotId; 2]>,
    offset: Offset,
    last_epoch: LeaderEpoch,
) -> Option<PositionStatus> {
    let Some([oldest, newest]) = snapshots else {
        return (start != Offset::ZERO && offset <= start).then_some(PositionStatus::Unknown);
    };

    let continues_oldest = oldest.epoch == last_epoch && start <= oldest.end;
    let is_deleted = offset < start || (offset == start && !continues_oldest);
    if offset != Offset::ZERO && !is_deleted && oldest.epoch <= last_epoch {
        return None;
    }

    Some(if newest.end < start {
        PositionStatus::Unknown
    } else {
        PositionStatus::Snapshot(newest)
    })
}

pub(crate) fn fetch_snapshot(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: FetchSnapshotRequest,
) -> Reply<FetchSnapshotResponse> {
    let error_response =
        |code: ErrorCode| FetchSnapshotResponse { error_code: code.code(), ..Default::default() };
    if let Err(code) = authorize_raft_client(ctx) {
        return Reply::Now(error_response(code));
    }

    let other_cluster =
        request.cluster_id.as_ref().is_some_and(|id| id.as_str() != node.cluster_id());
    if other_cluster {
        return Reply::Now(error_response(ErrorCode::InconsistentClusterId));
    }

    let [topic] = request.topics.as_slice() else {
        return Reply::Now(error_response(ErrorCode::InvalidRequest));
    };
    let [requested] = topic.partitions.as_slice() else {
        return Reply::Now(error_response(ErrorCode::InvalidRequest));
    };

    let status = quorum.status();
    let (leader_id, endpoint) = leader_fields(quorum.leader_hint(node, &status, &ctx.listener));
    let leader = match endpoint {
        Some((host, port)) if ctx.version >= 1 => Some((leader_id, host, port)),
        _ => None,
    };
    let respond = snapshot_responder(topic.name.detached(), leader);
    if topic.name != METADATA_TOPIC || requested.partition != 0 {
        return Reply::Now(respond(PartitionSnapshot {
            index: requested.partition,
            error_code: ErrorCode::UnknownTopicOrPartition.code(),
            ..Default::default()
        }));
    }

    let requested = requested.clone();
    let quorum = quorum.clone();
    let configured_max = node.config.load().quorum.fetch_snapshot_bytes_max;
    let limit = u64::try_from(request.max_bytes).unwrap_or_default().min(configured_max);
    Reply::later(async move {
        let read = tokio::task::spawn_blocking(move || {
            read_snapshot(&quorum, &status, leader_id, &requested, limit)
        });
        match read.await {
            Ok(partition) => respond(partition),
            Err(_) => error_response(ErrorCode::UnknownServerError),
        }
    })
}

/// Returns a function that wraps the single partition in a response.
fn snapshot_responder(
    name: Str,
    leader: Option<(i32, Str, u16)>,
) -> impl FnOnce(PartitionSnapshot) -> FetchSnapshotResponse + Send {
    move |partition| FetchSnapshotResponse {
        topics: vec![TopicSnapshot { name, partitions: [partition].into() }],
        node_endpoints: leader
            .into_iter()
            .map(|(node_id, host, port)| SnapshotNode { node_id, host, port })
            .collect(),
        ..Default::default()
    }
}

fn read_snapshot(
    quorum: &QuorumHandle,
    status: &QuorumStatus,
    leader_id: i32,
    requested: &SnapshotRequest,
    limit: u64,
) -> PartitionSnapshot {
    let mut response = PartitionSnapshot {
        snapshot_id: ResponseSnapshotId {
            end_offset: requested.snapshot_id.end_offset,
            epoch: requested.snapshot_id.epoch,
        },
        current_leader: SnapshotLeader { leader_id, leader_epoch: status.epoch.to_wire() },
        position: requested.position,
        ..Default::default()
    };
    let leader_check = check_epoch(status, requested.current_leader_epoch);
    match leader_check.and_then(|()| read_chunk(quorum, requested, limit)) {
        Ok((size, bytes)) => {
            response.size = i64::try_from(size).unwrap_or(i64::MAX);
            response.unaligned_records = RecordData::Bytes(bytes);
        }
        Err(code) => response.error_code = code.code(),
    }
    response
}

fn read_chunk(
    quorum: &QuorumHandle,
    requested: &SnapshotRequest,
    limit: u64,
) -> Result<(u64, Bytes), ErrorCode> {
    let end = Offset::from_wire(requested.snapshot_id.end_offset);
    let epoch = LeaderEpoch::from_wire(requested.snapshot_id.epoch);
    let id = end.zip(epoch).map(|(end, epoch)| SnapshotId { end, epoch });
    // The bootstrap checkpoint is local to this node and is never served.
    let id = id.filter(|id| *id != SnapshotId::BOOTSTRAP).ok_or(ErrorCode::SnapshotNotFound)?;
    let position = u64::try_from(requested.position).map_err(|_| ErrorCode::PositionOutOfRange)?;
    let max_len = usize::try_from(limit).unwrap_or(usize::MAX);
    let (size, part) = read_snapshot_part(quorum.directory(), id, position, max_len)
        .map_err(|_| ErrorCode::KafkaStorageError)?
        .ok_or(ErrorCode::SnapshotNotFound)?;
    if position >= size {
        return Err(ErrorCode::PositionOutOfRange);
    }
    Ok((size, part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_at_the_first_trim_is_unknown_until_its_snapshot_is_published() {
        let required =
            |start, offset| required_snapshot(Offset(start), None, Offset(offset), LeaderEpoch(3));

        assert_eq!(required(100, 100), Some(PositionStatus::Unknown));
        assert_eq!(required(100, 101), None);
        assert_eq!(required(0, 0), None);
    }

    #[test]
    fn snapshots_from_before_a_trim_are_neither_offered_nor_trusted() {
        let old = SnapshotId { end: Offset(50), epoch: LeaderEpoch(3) };
        let new = SnapshotId { end: Offset(100), epoch: LeaderEpoch(5) };

        for (snapshots, offset, epoch, expected) in [
            ([old, old], 90, 5, Some(PositionStatus::Unknown)),
            ([old, old], 100, 3, Some(PositionStatus::Unknown)),
            ([old, old], 101, 5, None),
            ([old, new], 100, 3, Some(PositionStatus::Snapshot(new))),
            ([new, new], 90, 5, Some(PositionStatus::Snapshot(new))),
            ([new, new], 100, 5, None),
        ] {
            let required =
                required_snapshot(new.end, Some(snapshots), Offset(offset), LeaderEpoch(epoch));
            assert_eq!(required, expected, "{snapshots:?} at {offset} in epoch {epoch}");
        }
    }
}
