//! Describes the quorum's voters and observers, with their lag.

use ottla_client::{Admin, QuorumDescription, QuorumReplica};
use serde::Serialize;

use crate::Failure;

/// The metadata quorum, as its leader sees it.
#[derive(Debug, Serialize)]
pub struct QuorumReport {
    /// The leader's node ID.
    pub leader: Option<u32>,
    /// The current epoch.
    pub leader_epoch: Option<u32>,
    /// The end of the committed metadata.
    pub high_watermark: Option<u64>,
    /// The voters, and then the observers.
    pub replicas: Vec<ReplicaRow>,
    /// The controllers' listeners.
    pub endpoints: Vec<EndpointRow>,
}

/// A replica of the metadata log.
#[derive(Debug, Serialize)]
pub struct ReplicaRow {
    /// The node ID.
    pub id: u32,
    /// The ID of its metadata log directory.
    pub directory: String,
    /// `leader`, `follower` or `observer`.
    pub role: &'static str,
    /// `None` if the leader does not know it.
    pub log_end_offset: Option<u64>,
    /// How many offsets it is behind the leader's log end.
    pub lag: Option<u64>,
    /// When it last fetched, in milliseconds since the Unix epoch.
    pub last_fetch_ms: Option<i64>,
    /// When it was last caught up, in milliseconds since the Unix epoch.
    pub last_caught_up_ms: Option<i64>,
}

/// A controller's listener.
#[derive(Debug, Serialize)]
pub struct EndpointRow {
    /// The node ID.
    pub id: u32,
    /// The listener's name.
    pub listener: String,
    /// The host and port.
    pub address: String,
}

/// Describes the quorum, and computes each replica's role and lag.
pub async fn describe_quorum(admin: &Admin) -> Result<QuorumReport, Failure> {
    let quorum = admin.describe_quorum().await?;

    let voters = quorum.voters.iter().map(|voter| replica_row(&quorum, voter, "follower"));
    let observers =
        quorum.observers.iter().map(|observer| replica_row(&quorum, observer, "observer"));
    let endpoints = quorum.endpoints.iter().map(|(id, listener, address)| EndpointRow {
        id: id.0,
        listener: listener.clone(),
        address: address.to_string(),
    });

    Ok(QuorumReport {
        leader: quorum.leader.map(|id| id.0),
        leader_epoch: quorum.leader_epoch.map(|epoch| epoch.0),
        high_watermark: quorum.high_watermark.map(|offset| offset.0),
        replicas: voters.chain(observers).collect(),
        endpoints: endpoints.collect(),
    })
}

/// `role` applies unless the replica has the leader's node ID.
fn replica_row(
    quorum: &QuorumDescription,
    replica: &QuorumReplica,
    role: &'static str,
) -> ReplicaRow {
    let leader = quorum.voters.iter().find(|voter| Some(voter.id) == quorum.leader);
    let leader_end = leader.and_then(|leader| leader.log_end);

    ReplicaRow {
        id: replica.id.0,
        directory: replica.directory.to_string(),
        role: if Some(replica.id) == quorum.leader { "leader" } else { role },
        log_end_offset: replica.log_end.map(|offset| offset.0),
        lag: leader_end.zip(replica.log_end).map(|(leader_end, end)| leader_end.since(end)),
        last_fetch_ms: replica.last_fetch.map(|time| time.0),
        last_caught_up_ms: replica.last_caught_up.map(|time| time.0),
    }
}
