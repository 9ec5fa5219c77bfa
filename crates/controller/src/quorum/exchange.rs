//! A single Fetch (API key 1) of the metadata log: builds the request and parses the response.

use std::sync::Arc;

use bytes::Bytes;
use ottla_client::HostPort;
use ottla_codec::{RecordData, Str};
use ottla_links::{Link, NodeContext, Patience, send_fitted};
use ottla_partitions::METADATA_TOPIC;
use ottla_protocol::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ReplicaState};
use ottla_protocol::fetch_response::{FetchResponse, PartitionData};
use ottla_quorum::{FetchAnswer, FetchOutcome, FetchPlace, LogPlace, ReplicaKey, SnapshotId};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

use super::Latencies;
use super::fetch_snapshot::{FetchError, check};

/// The request's `max_wait_ms` is the fetch timeout divided by this value.
const WAIT_PART: u32 = 4;

/// A parsed Fetch response and the endpoints it contained.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(super) answer: FetchAnswer,
    /// Controller endpoints.
    pub(super) endpoints: Vec<(NodeId, HostPort)>,
}

/// Fetches the metadata log, reusing one connection while the target controller is unchanged. Cheap to clone.
#[derive(Clone)]
pub(super) struct LogFetcher {
    node: Arc<NodeContext>,
    latencies: Arc<Latencies>,
    link: Arc<tokio::sync::Mutex<Link>>,
}

impl LogFetcher {
    pub(super) fn new(node: Arc<NodeContext>, latencies: Arc<Latencies>) -> Self {
        let link = Link::new(format!("broker-{}-metadata", node.id()));
        Self { node, latencies, link: Arc::new(link.into()) }
    }

    /// Sends a Fetch to the controller at `address`.
    pub(super) async fn fetch(
        &self,
        address: HostPort,
        own: ReplicaKey,
        place: FetchPlace,
    ) -> Result<Fetched, FetchError> {
        let mut link = self.link.lock().await;
        let timeout = self.node.config.load().quorum.fetch_timeout;
        let patience = Patience { connect: timeout, answer: timeout };
        let connection =
            link.connect(&address, patience, &self.node.outgoing.load_full().controllers).await?;
        self.latencies.channel.sent(0);
        let sent = send_fitted(&connection, &request(&self.node, own, place)).await;
        let fetched = sent.map_err(FetchError::from).and_then(|response| {
            self.latencies.channel.received(records_of(&response));
            read(response)
        });
        if fetched.is_err() {
            link.close();
        }
        fetched
    }
}

/// Total size of the records in a response, in bytes.
fn records_of(response: &FetchResponse) -> usize {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.filter_map(|partition| Some(partition.records.as_ref()?.len())).sum()
}

fn request(node: &NodeContext, own: ReplicaKey, place: FetchPlace) -> FetchRequest {
    let config = node.config.load();
    let wait = config.quorum.fetch_timeout / WAIT_PART;
    let partition = FetchPartition {
        partition: 0,
        current_leader_epoch: place.epoch.to_wire(),
        fetch_offset: place.at.end.to_wire(),
        last_fetched_epoch: place.at.epoch.to_wire(),
        replica_directory_id: own.directory.unwrap_or_default().0,
        high_watermark: Offset::option_to_wire(place.high_watermark),
        ..Default::default()
    };
    FetchRequest {
        cluster_id: Some(Str::from(node.cluster_id())),
        replica_state: ReplicaState { replica_id: own.node.to_wire(), replica_epoch: -1 },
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

fn read(response: FetchResponse) -> Result<Fetched, FetchError> {
    check(response.error_code)?;
    let endpoints = response.node_endpoints.iter().filter_map(|node| {
        let port = u16::try_from(node.port).ok()?;
        Some((NodeId::from_wire(node.node_id)?, HostPort::new(node.host.to_string(), port)))
    });
    let endpoints = endpoints.collect();
    let partition = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    let partition = partition.ok_or(FetchError::Malformed)?;
    // An error that is unrelated to the node's role may come without an epoch.
    let epoch = LeaderEpoch::from_wire(partition.current_leader.leader_epoch);
    let epoch = epoch.ok_or_else(|| refusal(partition.error_code))?;
    let answer = FetchAnswer {
        epoch,
        leader: NodeId::from_wire(partition.current_leader.leader_id),
        high_watermark: Offset::from_wire(partition.high_watermark),
        news: outcome(partition)?,
    };
    Ok(Fetched { answer, endpoints })
}

fn refusal(code: i16) -> FetchError {
    check(code).err().unwrap_or(FetchError::Malformed)
}

fn outcome(partition: PartitionData) -> Result<FetchOutcome, FetchError> {
    match ErrorCode::from_code(partition.error_code) {
        Some(ErrorCode::None) => {}
        Some(
            ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::NotLeaderOrFollower,
        ) => return Ok(FetchOutcome::NotLeader),
        _ => return Err(refusal(partition.error_code)),
    }
    let place = |end: i64, epoch: i32| {
        Some(LogPlace { end: Offset::from_wire(end)?, epoch: LeaderEpoch::from_wire(epoch)? })
    };
    let snapshot = &partition.snapshot_id;
    if let Some(LogPlace { end, epoch }) = place(snapshot.end_offset, snapshot.epoch) {
        return Ok(FetchOutcome::Snapshot(SnapshotId { end, epoch }));
    }
    let diverging = &partition.diverging_epoch;
    if let Some(place) = place(diverging.end_offset, diverging.epoch) {
        return Ok(FetchOutcome::Diverging(place));
    }
    match partition.records {
        None => Ok(FetchOutcome::Records(Bytes::new())),
        Some(RecordData::Bytes(bytes)) => Ok(FetchOutcome::Records(bytes)),
        Some(RecordData::Parts(_)) => Err(FetchError::Malformed),
    }
}
