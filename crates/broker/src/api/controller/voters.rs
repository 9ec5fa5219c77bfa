//! AddRaftVoter (80), RemoveRaftVoter (81) and UpdateRaftVoter (82): change the voters of a running quorum (KIP-853).
//! The error messages match those that Kafka's tool prints.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_metadata_service::quorum::{QuorumHandle, VoterRequest, check_controller_address};
use ottla_node_context::NodeContext;
use ottla_protocol::update_raft_voter_response::CurrentLeader;
use ottla_protocol::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
    UpdateRaftVoterRequest, UpdateRaftVoterResponse,
};
use ottla_quorum::{Endpoint, ReplicaKey, Voter, VoterChangeError};
use ottla_types::{DirectoryId, ErrorCode, HostPort, NodeId, Uuid};

use super::fetch::check_epoch;
use super::{authorize_cluster, leader_fields};
use crate::error_code::voter_change_error;
use crate::request::{Reply, RequestContext};

/// Error code and message of a rejected request.
type VoterError = (ErrorCode, Option<String>);

const MAJORITY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Handles AddRaftVoter. The new voter catches up first, then the voter set change is committed. The response is sent
/// after the commit or, if `ack_when_committed` is false, once the voter has caught up.
pub(crate) fn add(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: AddRaftVoterRequest,
) -> Reply<AddRaftVoterResponse> {
    let authorized = authorize_cluster(ctx);
    let node = node.clone();
    let quorum = quorum.clone();
    Reply::later(async move {
        let outcome = match authorized {
            Ok(()) => add_voter(&node, &quorum, &request).await,
            Err(error) => Err((error.code, error.message)),
        };
        let failure = outcome.err();
        let (code, text) = failure.unwrap_or((ErrorCode::None, None));
        AddRaftVoterResponse {
            error_code: code.code(),
            error_message: text.map(Str::from),
            ..Default::default()
        }
    })
}

async fn add_voter(
    node: &NodeContext,
    quorum: &QuorumHandle,
    request: &AddRaftVoterRequest,
) -> Result<(), VoterError> {
    check_cluster_and_leader(node, quorum, request.cluster_id.as_ref())?;

    let key = replica_key(request.voter_id, request.voter_directory_id);
    let key =
        key.ok_or_else(|| invalid_request("Add voter request didn't include a valid voter"))?;

    let endpoint = |l: &ottla_protocol::add_raft_voter_request::Listener| Endpoint {
        name: l.name.to_string(),
        host: l.host.to_string(),
        port: l.port,
    };
    let endpoints: Vec<Endpoint> = request.listeners.iter().map(endpoint).collect();
    let default_name = default_listener(node);
    if !endpoints.iter().any(|endpoint| endpoint.name == default_name) {
        let all = endpoints.iter().map(|Endpoint { name, host, port }| {
            format!("ListenerName({name})={host}/<unresolved>:{port}")
        });
        let all = all.collect::<Vec<_>>().join(", ");
        return Err(invalid_request(&format!(
            "Add voter request didn't include the endpoint (Endpoints(endpoints={{{all}}})) for the \
             default listener ListenerName({default_name})"
        )));
    }

    let voter = Voter::new(key, endpoints);
    let change = VoterRequest::Add { voter, until_committed: request.ack_when_committed };
    let timeout = u64::try_from(request.timeout_ms).unwrap_or_default();
    let timeout = Duration::from_millis(timeout).max(MIN_CATCH_UP_TIMEOUT);
    let result = tokio::time::timeout(timeout, quorum.change_voters(change)).await;
    let outcome = result.unwrap_or(Err(VoterChangeError::Timeout(key.node)));
    outcome.map_err(|error| to_kafka_error(quorum, &error, key, "adding"))
}

pub(crate) fn remove(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: RemoveRaftVoterRequest,
) -> Reply<RemoveRaftVoterResponse> {
    let authorized = authorize_cluster(ctx);
    let node = node.clone();
    let quorum = quorum.clone();
    Reply::later(async move {
        let outcome = match authorized {
            Ok(()) => remove_voter(&node, &quorum, &request).await,
            Err(error) => Err((error.code, error.message)),
        };
        let failure = outcome.err();
        let (code, text) = failure.unwrap_or((ErrorCode::None, None));
        RemoveRaftVoterResponse {
            error_code: code.code(),
            error_message: text.map(Str::from),
            ..Default::default()
        }
    })
}

async fn remove_voter(
    node: &NodeContext,
    quorum: &QuorumHandle,
    request: &RemoveRaftVoterRequest,
) -> Result<(), VoterError> {
    check_cluster_and_leader(node, quorum, request.cluster_id.as_ref())?;
    let key = replica_key(request.voter_id, request.voter_directory_id);
    let key =
        key.ok_or_else(|| invalid_request("Remove voter request didn't include a valid voter"))?;

    let outcome = match confirm_majority_without(node, quorum, key).await {
        Ok(()) => quorum.change_voters(VoterRequest::Remove(key)).await,
        Err(error) => Err(error),
    };
    outcome.map_err(|error| to_kafka_error(quorum, &error, key, "removing"))
}

/// Waits until a majority of the remaining voters have responded after the request. The quorum itself takes a voter for
/// running until its fetch timeout has passed, and nothing could undo a removal that leaves no majority.
async fn confirm_majority_without(
    node: &NodeContext,
    quorum: &QuorumHandle,
    removed: ReplicaKey,
) -> Result<(), VoterChangeError> {
    // The margin covers the rounding of the reported times.
    let requested = node.clock.wall().plus(Duration::from_millis(10));
    let deadline = node.clock.now().after(node.config.load().quorum.fetch_timeout);

    loop {
        let view = quorum.describe().await.ok_or(VoterChangeError::NotLeader)?;
        let remaining = Vec::from_iter(view.voters.iter().filter(|it| it.key != removed));

        // The quorum rejects an unknown voter, and the last one.
        if remaining.len() == view.voters.len() || remaining.is_empty() {
            return Ok(());
        }

        let silent = Vec::from_iter(remaining.iter().filter(|it| it.last_fetch < Some(requested)));
        let Some(first) = silent.first() else { return Ok(()) };
        if 2 * silent.len() < remaining.len() {
            return Ok(());
        }
        if node.clock.now() >= deadline {
            return Err(VoterChangeError::Timeout(first.key.node));
        }

        tokio::time::sleep(MAJORITY_POLL_INTERVAL).await;
    }
}

/// Handles UpdateRaftVoter, in which a voter reports its endpoints.
pub(crate) fn update(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: UpdateRaftVoterRequest,
) -> Reply<UpdateRaftVoterResponse> {
    if let Err(error) = authorize_cluster(ctx) {
        let error_code = error.code.code();
        return Reply::Now(UpdateRaftVoterResponse { error_code, ..Default::default() });
    }

    let node = node.clone();
    let quorum = quorum.clone();
    let listener = ctx.listener.clone();
    Reply::later(async move {
        let outcome = update_voter(&node, &quorum, &request).await;

        let mut current_leader = CurrentLeader::default();
        let status = quorum.status();
        current_leader.leader_epoch = status.epoch.to_wire();
        let (leader_id, endpoint) = leader_fields(quorum.leader_hint(&node, &status, &listener));
        current_leader.leader_id = leader_id;
        if let Some((host, port)) = endpoint {
            current_leader.host = host;
            current_leader.port = port.into();
        }

        let error_code = outcome.err().unwrap_or(ErrorCode::None).code();
        UpdateRaftVoterResponse { error_code, current_leader, ..Default::default() }
    })
}

async fn update_voter(
    node: &NodeContext,
    quorum: &QuorumHandle,
    request: &UpdateRaftVoterRequest,
) -> Result<(), ErrorCode> {
    check_cluster_id(node, request.cluster_id.as_ref()).map_err(|(code, _)| code)?;
    check_epoch(&quorum.status(), request.current_leader_epoch)?;

    let key = replica_key(request.voter_id, request.voter_directory_id);
    let mut voter = Voter::new(key.ok_or(ErrorCode::InvalidRequest)?, Vec::new());
    let feature = &request.kraft_version_feature;
    voter.kraft_versions = (feature.min_supported_version, feature.max_supported_version);
    voter.endpoints = request
        .listeners
        .iter()
        .map(|l| Endpoint { name: l.name.to_string(), host: l.host.to_string(), port: l.port })
        .collect();

    let default_name = default_listener(node);
    let endpoint = voter.endpoints.iter().find(|endpoint| endpoint.name == default_name);
    let endpoint = endpoint.ok_or(ErrorCode::InvalidRequest)?;
    let (low, high) = voter.kraft_versions;
    if low < 0 || high < low {
        return Err(ErrorCode::InvalidRequest);
    }
    if !quorum.status().voters.is_voter(voter.key) {
        return Err(ErrorCode::VoterNotFound);
    }

    // Committing an address that does not work would cut the voter off, and enough of those would lose the majority.
    let address = HostPort::new(endpoint.host.clone(), endpoint.port);
    if let Err(error) = check_controller_address(node, &address).await {
        tracing::warn!(
            voter = %voter.key.node, %address, error,
            "rejected a voter's unreachable address; check its advertised.listeners"
        );
        return Err(ErrorCode::RequestTimedOut);
    }

    // The leader may have changed during the check.
    check_epoch(&quorum.status(), request.current_leader_epoch)?;
    let outcome = quorum.change_voters(VoterRequest::Describe(voter)).await;
    outcome.map_err(|error| voter_change_error(&error))
}

/// Minimum time that a new voter gets to catch up, even if the request timeout is shorter.
const MIN_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

fn check_cluster_and_leader(
    node: &NodeContext,
    quorum: &QuorumHandle,
    cluster_id: Option<&Str>,
) -> Result<(), VoterError> {
    check_cluster_id(node, cluster_id)?;
    let active = quorum.status().active;
    if active { Ok(()) } else { Err((ErrorCode::NotLeaderOrFollower, None)) }
}

fn check_cluster_id(node: &NodeContext, cluster_id: Option<&Str>) -> Result<(), VoterError> {
    let own_id = node.cluster_id();
    match cluster_id.filter(|id| id.as_str() != own_id) {
        None => Ok(()),
        Some(other) => {
            let text =
                format!("The given id \"{other}\" doesn't match the cluster id \"{own_id}\"");
            Err((ErrorCode::InconsistentClusterId, Some(text)))
        }
    }
}

fn replica_key(node: i32, directory: Uuid) -> Option<ReplicaKey> {
    let directory = Some(DirectoryId(directory)).filter(|directory| !directory.0.is_zero());
    Some(ReplicaKey::new(NodeId::from_wire(node)?, directory?))
}

/// The listener that controllers use to reach each other.
fn default_listener(node: &NodeContext) -> String {
    node.config.load().listeners.controller_names.first().cloned().unwrap_or_default()
}

fn invalid_request(text: &str) -> VoterError {
    (ErrorCode::InvalidRequest, Some(text.to_owned()))
}

/// Kafka's error code and message for a rejected voter change.
fn to_kafka_error(
    quorum: &QuorumHandle,
    error: &VoterChangeError,
    key: ReplicaKey,
    action: &str,
) -> VoterError {
    let voters = || {
        let status = quorum.status();
        status.voters.keys().map(format_replica_key).collect::<Vec<_>>().join(", ")
    };
    let node = key.node;
    let key = format_replica_key(key);

    let text = match error {
        VoterChangeError::NotLeader => None,
        VoterChangeError::Static => Some(format!(
            "Cluster doesn't support {action} voter because the kraft.version feature is 0"
        )),
        VoterChangeError::Busy => Some(
            "Request timed out waiting for leader to handle previous voter change request"
                .to_owned(),
        ),
        VoterChangeError::Duplicate(_) => Some(format!(
            "The voter id for {key} is already part of the set of voters [{}].",
            voters()
        )),
        VoterChangeError::NotFound(_) | VoterChangeError::LastVoter => {
            Some(format!("Cannot remove voter {key} from the set of voters [{}]", voters()))
        }
        // Clients would retry a timeout.
        VoterChangeError::Timeout(down) if *down != node => {
            return invalid_request(&format!(
                "Cannot remove voter {key} while voter {down} is down: no majority would remain"
            ));
        }
        VoterChangeError::Timeout(_) => {
            Some(format!("Aborted add voter operation for {key} since it is lagging behind"))
        }
        VoterChangeError::Unsupported(_) => Some(error.to_string()),
    };

    (voter_change_error(error), text)
}

fn format_replica_key(key: ReplicaKey) -> String {
    let directory = key.directory.map_or_else(|| "<undefined>".to_owned(), |id| id.to_string());
    format!("ReplicaKey(id={}, directoryId={directory})", key.node)
}
