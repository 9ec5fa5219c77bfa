//! Fetches the snapshot that the leader offered (FetchSnapshot, API key 59).
//!
//! The snapshot is written under a temporary name, validated by reading it back in full, and only then renamed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::ClientError;
use ottla_codec::{RecordData, Str};
use ottla_log::FsStorage;
use ottla_node_context::{ControllerView, Link, LinkTimeouts, NodeContext};
use ottla_partitions::METADATA_TOPIC;
use ottla_protocol::fetch_snapshot_request::{
    FetchSnapshotRequest, PartitionSnapshot, SnapshotId as WireSnapshotId, TopicSnapshot,
};
use ottla_quorum::{ControlState, SnapshotId};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, WallTime};

use super::disk::{MetadataDisk, MetadataSpace, PartialSnapshot, log_path};
use super::{MetadataDiskError, exit_on_error};

/// Delays the report of a disk error, because the next attempt follows at once and starts from the first byte.
const DISK_ERROR_BACKOFF: Duration = Duration::from_secs(1);

/// Why a Fetch or FetchSnapshot request failed. After a failed snapshot fetch, the leader offers a snapshot again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("no controller is known")]
    NoController,
    #[error("the address of node {0} is unknown")]
    NoAddress(NodeId),
    #[error(
        "controller {0} has deleted the records that this one lacks; start Kafka on this node until it has caught up"
    )]
    TooFarBehind(NodeId),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the controller returned {0}")]
    Rejected(ErrorCode),
    #[error("the controller's response is malformed")]
    Malformed,
    #[error(transparent)]
    Disk(#[from] MetadataDiskError),
    #[error("the task that writes the fetched snapshot panicked or was cancelled")]
    Interrupted,
}

/// Syncs the log, because a start does not repair a gap that precedes a snapshot. Returns the argument for [`fetch`].
pub(super) fn prepare(disk: &mut MetadataDisk, now: WallTime) -> Arc<MetadataSpace> {
    exit_on_error("syncing the metadata log", disk.sync_log(now));
    disk.space.clone()
}

/// Fetches a snapshot into the metadata log directory; returns its control state.
///
/// It may use the disk reserve if that is enough, because it may have the config change or deletion that frees space.
pub(super) async fn fetch(
    node: &NodeContext,
    controllers: &ControllerView,
    from: NodeId,
    id: SnapshotId,
    epoch: LeaderEpoch,
    space: Arc<MetadataSpace>,
) -> Result<ControlState, FetchError> {
    let address = controllers.remote_address(node, from).ok_or(FetchError::NoAddress(from))?;
    let network = node.config.load().network.clone();
    let timeouts =
        LinkTimeouts { connect: network.setup_timeout, request: network.controller_timeout };
    let mut link = Link::new(format!("controller-{}-snapshots", node.id()));
    let connection =
        link.connect(&address, timeouts, &node.outgoing.load_full().controllers).await?;

    let mut incoming = on_disk(&space, move |space| {
        let directory = log_path(space.dir());
        space.write_using_reserve(|| PartialSnapshot::create(&FsStorage::default(), &directory, id))
    })
    .await?;

    loop {
        let request = build_request(node, id, epoch, incoming.position());
        let (size, bytes) = parse_response(connection.send(&request).await?)?;
        if bytes.is_empty() || size < incoming.position() {
            return Err(FetchError::Malformed);
        }

        incoming = on_disk(&space, move |space| {
            if size - incoming.position() <= space.reserve().remaining() {
                space.write_using_reserve(|| incoming.write(&bytes))?;
            } else {
                incoming.write(&bytes)?;
            }
            Ok(incoming)
        })
        .await?;
        if incoming.position() >= size {
            break;
        }
    }

    on_disk(&space, |space| {
        incoming.validate_and_complete(&FsStorage::default(), &log_path(space.dir()))
    })
    .await
}

async fn on_disk<T: Send + 'static>(
    space: &Arc<MetadataSpace>,
    call: impl FnOnce(&MetadataSpace) -> Result<T, MetadataDiskError> + Send + 'static,
) -> Result<T, FetchError> {
    let space = space.clone();
    let result = tokio::task::spawn_blocking(move || call(&space)).await;

    if matches!(result, Ok(Err(_))) {
        tokio::time::sleep(DISK_ERROR_BACKOFF).await;
    }
    Ok(result.map_err(|_| FetchError::Interrupted)??)
}

fn build_request(
    node: &NodeContext,
    id: SnapshotId,
    epoch: LeaderEpoch,
    position: u64,
) -> FetchSnapshotRequest {
    let config = node.config.load();
    let max_bytes = config.quorum.fetch_snapshot_bytes_max;
    FetchSnapshotRequest {
        cluster_id: Some(Str::from(node.cluster_id())),
        replica_id: node.id().to_wire(),
        max_bytes: i32::try_from(max_bytes).unwrap_or(i32::MAX),
        topics: vec![TopicSnapshot {
            name: Str::from_static(METADATA_TOPIC),
            partitions: vec![PartitionSnapshot {
                partition: 0,
                current_leader_epoch: epoch.to_wire(),
                snapshot_id: WireSnapshotId {
                    end_offset: id.end.to_wire(),
                    epoch: id.epoch.to_wire(),
                },
                position: i64::try_from(position).unwrap_or(i64::MAX),
                ..Default::default()
            }],
        }],
    }
}

/// Returns the total snapshot size and the chunk in this response.
fn parse_response(
    response: ottla_protocol::FetchSnapshotResponse,
) -> Result<(u64, Bytes), FetchError> {
    check_error_code(response.error_code)?;
    let partition = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
    let partition = partition.ok_or(FetchError::Malformed)?;
    check_error_code(partition.error_code)?;
    let size = u64::try_from(partition.size).map_err(|_| FetchError::Malformed)?;
    let bytes = match partition.unaligned_records {
        RecordData::Bytes(bytes) => bytes,
        RecordData::Parts(_) => return Err(FetchError::Malformed),
    };
    Ok((size, bytes))
}

pub(super) fn check_error_code(code: i16) -> Result<(), FetchError> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => Ok(()),
        other => Err(FetchError::Rejected(other.unwrap_or(ErrorCode::UnknownServerError))),
    }
}
