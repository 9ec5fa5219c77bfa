//! A single Fetch (API key 1) of the metadata log: builds the request and parses the response.

use std::sync::Arc;

use bytes::Bytes;
use ottla_client::HostPort;
use ottla_codec::{RecordData, Str};
use ottla_node_context::{Link, LinkTimeouts, NodeContext, send_downgraded};
use ottla_partitions::METADATA_TOPIC;
use ottla_protocol::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ReplicaState};
use ottla_protocol::fetch_response::{FetchResponse, PartitionData};
use ottla_quorum::{
    FetchOutcome, MetadataFetchPosition, MetadataFetchResponse, OffsetAndEpoch, ReplicaKey,
    SnapshotId,
};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

use super::QuorumMetrics;
use super::fetch_snapshot::{FetchError, check_error_code};

/// The request's `max_wait_ms` is the fetch timeout divided by this value.
const MAX_WAIT_DIVISOR: u32 = 4;

/// A parsed Fetch response and the endpoints it contained.
#[derive(Debug)]
pub(crate) struct FetchResult {
    pub(super) response: MetadataFetchResponse,
    pub(super) endpoints: Vec<(NodeId, HostPort)>,
}

/// Fetches the metadata log, reusing one connection while the target controller is unchanged. Cheap to clone.
#[derive(Clone)]
pub(super) struct LogFetcher {
    node: Arc<NodeContext>,
    metrics: Arc<QuorumMetrics>,
    link: Arc<tokio::sync::Mutex<Link>>,
}

impl LogFetcher {
    pub(super) fn new(node: Arc<NodeContext>, metrics: Arc<QuorumMetrics>) -> Self {
        let link = Link::new(format!("broker-{}-metadata", node.id()));
        Self { node, metrics, link: Arc::new(link.into()) }
    }

    /// Without `replica`, the leader does not track this node's position.
    pub(super) async fn fetch(
        &self,
        address: HostPort,
        replica: Option<ReplicaKey>,
        position: MetadataFetchPosition,
    ) -> Result<FetchResult, FetchError> {
        let mut link = self.link.lock().await;
        let timeout = self.node.config.load().quorum.fetch_timeout;
        let timeouts = LinkTimeouts { connect: timeout, request: timeout };
        let connection =
            link.connect(&address, timeouts, &self.node.outgoing.load_full().controllers).await?;
        self.metrics.channel.record_sent(0);
        let sent =
            send_downgraded(&connection, &build_request(&self.node, replica, position)).await;
        let fetched = sent.map_err(FetchError::from).and_then(|response| {
            self.metrics.channel.record_received(records_size(&response));
            parse_response(response)
        });
        if fetched.is_err() {
            link.close();
        }
        fetched
    }
}

/// Total size of the records in a response, in bytes.
fn records_size(response: &FetchResponse) -> usize {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.filter_map(|partition| Some(partition.records.as_ref()?.len())).sum()
}

fn build_request(
    node: &NodeContext,
    replica: Option<ReplicaKey>,
    position: MetadataFetchPosition,
) -> FetchRequest {
    let config = node.config.load();
    let wait = config.quorum.fetch_timeout / MAX_WAIT_DIVISOR;
    let partition = FetchPartition {
        partition: 0,
        current_leader_epoch: position.epoch.to_wire(),
        fetch_offset: position.at.end.to_wire(),
        last_fetched_epoch: position.at.epoch.to_wire(),
        replica_directory_id: replica.and_then(|it| it.directory).unwrap_or_default().0,
        high_watermark: Offset::option_to_wire(position.high_watermark),
        ..Default::default()
    };

    FetchRequest {
        cluster_id: Some(Str::from(node.cluster_id())),
        replica_state: ReplicaState {
            replica_id: NodeId::option_to_wire(replica.map(|it| it.node)),
            replica_epoch: -1,
        },
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
        max_bytes: i32::try_from(config.quorum.fetch_bytes_max).unwrap_or(i32::MAX),
        topics: [FetchTopic {
            topic: Str::from_static(METADATA_TOPIC),
            topic_id: Uuid::ONE,
            partitions: [partition].into(),
        }]
        .into(),
        ..Default::default()
    }
}

pub(super) fn parse_response(response: FetchResponse) -> Result<FetchResult, FetchError> {
    check_error_code(response.error_code)?;
    let endpoints = response.node_endpoints.iter().filter_map(|node| {
        let port = u16::try_from(node.port).ok()?;
        Some((NodeId::from_wire(node.node_id)?, HostPort::new(node.host.to_string(), port)))
    });
    let endpoints = endpoints.collect();
    let partition = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    let partition = partition.ok_or(FetchError::Malformed)?;
    // A response with an error other than a leadership error may lack the leader epoch; return that error if it does.
    let epoch = LeaderEpoch::from_wire(partition.current_leader.leader_epoch);
    let epoch = epoch.ok_or_else(|| error_from_code(partition.error_code))?;
    let parsed = MetadataFetchResponse {
        epoch,
        leader: NodeId::from_wire(partition.current_leader.leader_id),
        high_watermark: Offset::from_wire(partition.high_watermark),
        news: parse_outcome(partition)?,
    };
    Ok(FetchResult { response: parsed, endpoints })
}

fn error_from_code(code: i16) -> FetchError {
    check_error_code(code).err().unwrap_or(FetchError::Malformed)
}

fn parse_outcome(partition: PartitionData) -> Result<FetchOutcome, FetchError> {
    match ErrorCode::from_code(partition.error_code) {
        Some(ErrorCode::None) => {}
        Some(
            ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::NotLeaderOrFollower,
        ) => return Ok(FetchOutcome::NotLeader),
        _ => return Err(error_from_code(partition.error_code)),
    }

    let log_position = |end: i64, epoch: i32| {
        Some(OffsetAndEpoch { end: Offset::from_wire(end)?, epoch: LeaderEpoch::from_wire(epoch)? })
    };
    let snapshot = &partition.snapshot_id;
    if let Some(OffsetAndEpoch { end, epoch }) = log_position(snapshot.end_offset, snapshot.epoch) {
        return Ok(FetchOutcome::Snapshot(SnapshotId { end, epoch }));
    }
    let diverging = &partition.diverging_epoch;
    if let Some(log_position) = log_position(diverging.end_offset, diverging.epoch) {
        return Ok(FetchOutcome::Diverging(log_position));
    }

    match partition.records {
        None => Ok(FetchOutcome::Records(Bytes::new())),
        Some(RecordData::Bytes(bytes)) => Ok(FetchOutcome::Records(bytes)),
        Some(RecordData::Parts(_)) => Err(FetchError::Malformed),
    }
}
