//! Asks controllers for their epoch and leader. It needs no running node, so offline commands use it too.

use std::io::ErrorKind;
use std::time::Duration;

use ottla_client::{ClientError, HostPort, Security};
use ottla_codec::Str;
use ottla_net::ConnectError;
use ottla_node_context::{Link, LinkTimeouts, NodeContext, send_downgraded};
use ottla_protocol::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Uuid, format_with_causes};
use tokio::task::JoinSet;

use super::fetch_snapshot::FetchError;
use super::log_fetcher::{FetchResult, parse_response};

const TIMEOUT: Duration = Duration::from_secs(2);

/// What one controller knows about its quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerReport {
    /// The address that was asked.
    pub address: HostPort,
    /// The controller's epoch.
    pub epoch: LeaderEpoch,
    /// The leader of that epoch.
    pub leader: Option<NodeId>,
    /// The leader's advertised address.
    pub leader_address: Option<HostPort>,
}

/// Asks all addresses at once. Returns the reports from this cluster's controllers, and the addresses at which one may
/// be running but gave no report, each with the reason.
pub async fn probe_controllers(
    addresses: Vec<HostPort>,
    cluster_id: &str,
    security: &Security,
) -> (Vec<ControllerReport>, Vec<String>) {
    let mut probes = JoinSet::new();
    for address in addresses {
        let cluster_id = Str::from(cluster_id);
        let security = security.clone();
        probes.spawn(async move { (probe(&address, cluster_id, &security).await, address) });
    }
    let mut outcomes = probes.join_all().await;
    outcomes.sort_by_cached_key(|(_, address)| address.to_string());
    let mut reports = Vec::new();
    let mut failures = Vec::new();
    for (outcome, address) in outcomes {
        match outcome {
            Ok(report) => reports.push(report),
            Err(error) => {
                tracing::debug!(%address, %error, "failed to probe a controller");
                if !proves_absence(&error) {
                    failures.push(format!("{address}: {}", format_with_causes(&error)));
                }
            }
        }
    }
    (reports, failures)
}

/// Checks that a controller of this node's cluster responds at `address`.
///
/// # Errors
/// The reason why none does.
pub async fn check_controller_address(
    node: &NodeContext,
    address: &HostPort,
) -> Result<(), String> {
    let outgoing = node.outgoing.load_full();
    let report = probe(address, Str::from(node.cluster_id()), &outgoing.controllers).await;
    report.map(drop).map_err(|error| format_with_causes(&error))
}

fn proves_absence(error: &FetchError) -> bool {
    match error {
        FetchError::Client(ClientError::Connect(ConnectError::Refused { source, .. })) => {
            source.kind() == ErrorKind::ConnectionRefused
        }
        other => matches!(other, FetchError::Rejected(ErrorCode::InconsistentClusterId)),
    }
}

async fn probe(
    address: &HostPort,
    cluster_id: Str,
    security: &Security,
) -> Result<ControllerReport, FetchError> {
    // No leader has epoch 0, so every controller rejects this Fetch and returns its own epoch and leader.
    let partition =
        FetchPartition { current_leader_epoch: 0, last_fetched_epoch: 0, ..Default::default() };
    let topic =
        FetchTopic { topic_id: Uuid::ONE, partitions: [partition].into(), ..Default::default() };
    let request =
        FetchRequest { cluster_id: Some(cluster_id), topics: [topic].into(), ..Default::default() };
    let timeouts = LinkTimeouts { connect: TIMEOUT, request: TIMEOUT };
    let connection =
        Link::new("quorum-probe".to_owned()).connect(address, timeouts, security).await?;
    let FetchResult { response, endpoints } =
        parse_response(send_downgraded(&connection, &request).await?)?;
    let epoch = response.epoch;
    let leader = response.leader;
    let leader_address = endpoints.into_iter().find(|it| Some(it.0) == leader).map(|it| it.1);
    Ok(ControllerReport { address: address.clone(), epoch, leader, leader_address })
}
