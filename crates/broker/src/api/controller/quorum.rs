//! DescribeQuorum (55): voters and observers, and the log end offset of each.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_metadata_service::quorum::QuorumHandle;
use ottla_node_context::NodeContext;
use ottla_partitions::METADATA_TOPIC;
use ottla_protocol::describe_quorum_request::DescribeQuorumRequest;
use ottla_protocol::describe_quorum_response::{
    DescribeQuorumResponse, Listener, Node, PartitionData, ReplicaState, TopicData,
};
use ottla_quorum::{QuorumView, ReplicaView};
use ottla_types::{ErrorCode, NodeId, Offset};

use super::{authorize_cluster, error_fields};
use crate::request::{Reply, RequestContext};

pub(crate) fn describe(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: DescribeQuorumRequest,
) -> Reply<DescribeQuorumResponse> {
    if let Err(error) = authorize_cluster(ctx) {
        let (error_code, error_message) = error_fields(&error);
        let error_message = if ctx.version >= 2 { error_message } else { None };
        return Reply::Now(DescribeQuorumResponse {
            error_code,
            error_message,
            ..Default::default()
        });
    }

    let is_metadata_partition = match request.topics.as_slice() {
        [topic] => topic.topic_name == METADATA_TOPIC && is_only_partition_zero(&topic.partitions),
        _ => false,
    };
    if !is_metadata_partition {
        return Reply::Now(unknown_partitions_response(&request));
    }

    let node = node.clone();
    let quorum = quorum.clone();
    let version = ctx.version;
    Reply::later(async move {
        match quorum.describe().await {
            Some(view) => quorum_response(&node, &quorum, &view, version),
            None => {
                crate::api::envelope::report_not_controller();
                let data = PartitionData {
                    error_code: ErrorCode::NotLeaderOrFollower.code(),
                    ..Default::default()
                };
                DescribeQuorumResponse { topics: vec![metadata_topic(data)], ..Default::default() }
            }
        }
    })
}

fn is_only_partition_zero(
    partitions: &[ottla_protocol::describe_quorum_request::PartitionData],
) -> bool {
    matches!(partitions, [partition] if partition.partition_index == 0)
}

fn metadata_topic(data: PartitionData) -> TopicData {
    TopicData { topic_name: Str::from_static(METADATA_TOPIC), partitions: vec![data] }
}

fn unknown_partitions_response(request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    let topics = request
        .topics
        .iter()
        .map(|topic| TopicData {
            topic_name: topic.topic_name.detached(),
            partitions: topic
                .partitions
                .iter()
                .map(|partition| PartitionData {
                    partition_index: partition.partition_index,
                    error_code: ErrorCode::UnknownTopicOrPartition.code(),
                    ..Default::default()
                })
                .collect(),
        })
        .collect();
    DescribeQuorumResponse { topics, ..Default::default() }
}

fn quorum_response(
    node: &NodeContext,
    quorum: &QuorumHandle,
    view: &QuorumView,
    version: i16,
) -> DescribeQuorumResponse {
    let data = PartitionData {
        leader_id: view.leader.to_wire(),
        leader_epoch: view.epoch.to_wire(),
        high_watermark: view.high_watermark.to_wire(),
        current_voters: view.voters.iter().map(|view| replica_state(view, version)).collect(),
        observers: view.observers.iter().map(|view| replica_state(view, version)).collect(),
        ..Default::default()
    };
    let nodes = if version >= 2 { voter_nodes(node, quorum) } else { Vec::new() };
    let mut response =
        DescribeQuorumResponse { topics: vec![metadata_topic(data)], nodes, ..Default::default() };

    // Kafka's clients ignore the message of a response without an error code.
    if let Some(conflict) = node.quorum_conflict.describe()
        && version >= 2
    {
        response.error_message = Some(Str::from(conflict));
    }
    response
}

/// Converts a replica's state to its wire form. The directory id is included since version 2.
fn replica_state(view: &ReplicaView, version: i16) -> ReplicaState {
    let directory = if version >= 2 { view.key.directory } else { None };
    ReplicaState {
        replica_id: view.key.node.to_wire(),
        replica_directory_id: directory.unwrap_or_default().0,
        log_end_offset: Offset::option_to_wire(view.end),
        last_fetch_timestamp: view.last_fetch.map_or(-1, |time| time.as_millis()),
        last_caught_up_timestamp: view.last_caught_up.map_or(-1, |time| time.as_millis()),
    }
}

/// The voters' endpoints: from the voter set or, for a static voter, from the configuration.
fn voter_nodes(node: &NodeContext, quorum: &QuorumHandle) -> Vec<Node> {
    let status = quorum.status();
    status
        .voters
        .iter()
        .map(|voter| Node {
            node_id: voter.key.node.to_wire(),
            listeners: match voter.endpoints.is_empty() {
                true => configured_listener(node, voter.key.node).into_iter().collect(),
                false => voter
                    .endpoints
                    .iter()
                    .map(|endpoint| listener(&endpoint.name, &endpoint.host, endpoint.port))
                    .collect(),
            },
        })
        .collect()
}

fn configured_listener(context: &NodeContext, node: NodeId) -> Option<Listener> {
    let config = context.config.load();
    let voter = config.quorum.voters.iter().find(|voter| voter.id == node)?;
    let name = config.listeners.controller_names.first()?;
    Some(listener(name, &voter.address.host, voter.address.port))
}

fn listener(name: &str, host: &str, port: u16) -> Listener {
    Listener { name: Str::from(name), host: Str::from(host), port }
}
