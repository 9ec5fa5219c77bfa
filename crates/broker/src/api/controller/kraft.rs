//! Vote (52), BeginQuorumEpoch (53) and EndQuorumEpoch (54): the requests of voters that run Kafka, during a migration.
//!
//! No vote is ever granted. The responses only name the epoch and its leader, so that Kafka follows an Ottla leader.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_metadata_service::quorum::{KraftRequest, KraftResponse, QuorumHandle};
use ottla_node_context::NodeContext;
use ottla_partitions::METADATA_TOPIC;
use ottla_protocol::{
    BeginQuorumEpochRequest, BeginQuorumEpochResponse, EndQuorumEpochRequest,
    EndQuorumEpochResponse, VoteRequest, VoteResponse, begin_quorum_epoch_response,
    end_quorum_epoch_response, vote_response,
};
use ottla_quorum::ReplicaKey;
use ottla_types::{DirectoryId, ErrorCode, LeaderEpoch, NodeId, Uuid};

use super::authorize_raft_client;
use crate::request::{Reply, RequestContext};

/// The only partition of a request, if that is the metadata partition.
macro_rules! metadata_partition {
    ($request:expr) => {
        match $request.topics.as_slice() {
            [topic] if topic.topic_name == METADATA_TOPIC => match topic.partitions.as_slice() {
                [partition] if partition.partition_index == 0 => Some(partition),
                _ => None,
            },
            _ => None,
        }
    };
}

/// The three responses have the same fields. They name no endpoint, because a voter knows those of the others.
macro_rules! respond {
    ($outcome:expr, $module:ident, $response:ident $(, $granted:ident)?) => {{
        let outcome = $outcome;
        Reply::later(async move {
            let response = match outcome.await {
                Ok(response) => response,
                Err(code) => return $response { error_code: code.code(), ..Default::default() },
            };
            let partitions = vec![$module::PartitionData {
                partition_index: 0,
                error_code: response.error.code(),
                leader_id: NodeId::option_to_wire(response.leader),
                leader_epoch: response.epoch.to_wire(),
                $($granted: false,)?
            }];
            let topic = $module::TopicData { topic_name: Str::from_static(METADATA_TOPIC), partitions };
            $response { topics: vec![topic], ..Default::default() }
        })
    }};
}

pub(crate) fn vote(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: VoteRequest,
) -> Reply<VoteResponse> {
    let parsed = metadata_partition!(request).and_then(|it| {
        let candidate = NodeId::from_wire(it.replica_id)?;
        let epoch = LeaderEpoch::from_wire(it.replica_epoch)?;
        Some((
            KraftRequest::Vote(candidate, epoch),
            replica_key(request.voter_id, it.voter_directory_id),
        ))
    });
    respond!(
        handle(node, quorum, ctx, request.cluster_id, parsed),
        vote_response,
        VoteResponse,
        vote_granted
    )
}

pub(crate) fn begin_epoch(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: BeginQuorumEpochRequest,
) -> Reply<BeginQuorumEpochResponse> {
    let parsed = metadata_partition!(request).and_then(|it| {
        let leader = NodeId::from_wire(it.leader_id)?;
        let epoch = LeaderEpoch::from_wire(it.leader_epoch)?;
        Some((
            KraftRequest::Begin(leader, epoch),
            replica_key(request.voter_id, it.voter_directory_id),
        ))
    });
    let outcome = handle(node, quorum, ctx, request.cluster_id, parsed);
    respond!(outcome, begin_quorum_epoch_response, BeginQuorumEpochResponse)
}

pub(crate) fn end_epoch(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: EndQuorumEpochRequest,
) -> Reply<EndQuorumEpochResponse> {
    let parsed = metadata_partition!(request).and_then(|it| {
        let leader = NodeId::from_wire(it.leader_id)?;
        let epoch = LeaderEpoch::from_wire(it.leader_epoch)?;
        Some((KraftRequest::End(leader, epoch), None))
    });
    let outcome = handle(node, quorum, ctx, request.cluster_id, parsed);
    respond!(outcome, end_quorum_epoch_response, EndQuorumEpochResponse)
}

fn replica_key(node: i32, directory: Uuid) -> Option<ReplicaKey> {
    let directory = (!directory.is_zero()).then_some(DirectoryId(directory));
    Some(ReplicaKey { node: NodeId::from_wire(node)?, directory })
}

/// `parsed` is the request and the voter that it is meant for, or `None` if it is invalid. The error is for the whole
/// response.
fn handle(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    cluster_id: Option<Str>,
    parsed: Option<(KraftRequest, Option<ReplicaKey>)>,
) -> impl Future<Output = Result<KraftResponse, ErrorCode>> + use<> {
    let checked = match authorize_raft_client(ctx) {
        Err(code) => Err(code),
        Ok(()) if cluster_id.is_some_and(|id| id.as_str() != node.cluster_id()) => {
            Err(ErrorCode::InconsistentClusterId)
        }
        Ok(()) => parsed.ok_or(ErrorCode::InvalidRequest),
    };
    let quorum = quorum.clone();
    async move {
        let (request, voter) = checked?;
        let mut response = if voter.is_some_and(|voter| !voter.matches(quorum.replica_key())) {
            let error = ErrorCode::InvalidVoterKey;
            let epoch = quorum.status().epoch;
            KraftResponse { error, epoch, leader: None }
        } else {
            quorum.handle_kraft_request(request).await.ok_or(ErrorCode::BrokerNotAvailable)?
        };
        // Kafka exits if it is named as the leader when it is not.
        response.leader.take_if(|leader| *leader == request.sender_and_epoch().0);
        Ok(response)
    }
}
