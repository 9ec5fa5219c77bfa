//! AlterPartitionReassignments (45) and ListPartitionReassignments (46).

use ottla_codec::Str;
use ottla_metadata::controller::{
    AlterReassignments, ApiError, Outcome, Reassignment, Request, Response, TopicTargets,
};
use ottla_metadata_service::quorum::ControllerHandle;
use ottla_protocol::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use ottla_protocol::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use ottla_protocol::*;
use ottla_types::NodeId;

use super::{
    authorize_cluster, error_fields, outcome_fields, send_to_controller, unexpected_response,
};
use crate::request::{Reply, RequestContext};

pub(crate) fn alter(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> Reply<AlterPartitionReassignmentsResponse> {
    let authorized = authorize_cluster(ctx);
    if request.topics.is_empty() && authorized.is_ok() {
        return Reply::Now(AlterPartitionReassignmentsResponse::default());
    }

    let topics: Vec<TopicTargets> = request
        .topics
        .iter()
        .map(|topic| {
            let partitions = topic.partitions.iter();
            let targets = partitions.map(|p| (p.partition_index, p.replicas.clone())).collect();
            (topic.name.to_string(), targets)
        })
        .collect();

    let requested = topics.clone();
    let factor_may_change = request.allow_replication_factor_change;
    let controller_request =
        Request::AlterReassignments(AlterReassignments { topics, factor_may_change });

    send_to_controller(authorized, controller, controller_request, move |response| {
        let (responses, error) = match response {
            Ok(Response::ReassignmentsAltered(topics)) => (topics, None),
            other => {
                let error = other.err().unwrap_or_else(unexpected_response);
                (fail_all_partitions(requested, &error), Some(error))
            }
        };

        let (error_code, error_message) = error.map_or((0, None), |error| error_fields(&error));
        AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: factor_may_change,
            error_code,
            error_message,
            responses: responses
                .into_iter()
                .map(|(name, partitions)| topic_outcomes_to_wire(name, partitions))
                .collect(),
            ..Default::default()
        }
    })
}

type Outcomes = Vec<(String, Vec<(i32, Outcome)>)>;

/// Repeats the top-level error for every partition.
fn fail_all_partitions(requested: Vec<TopicTargets>, error: &ApiError) -> Outcomes {
    let fail = |(index, _)| (index, Err(error.clone()));
    requested
        .into_iter()
        .map(|(topic, partitions)| (topic, partitions.into_iter().map(fail).collect()))
        .collect()
}

fn topic_outcomes_to_wire(
    name: String,
    partitions: Vec<(i32, Outcome)>,
) -> ReassignableTopicResponse {
    let partitions = partitions.into_iter().map(|(partition_index, result)| {
        let (error_code, error_message) = outcome_fields(&result);
        ReassignablePartitionResponse { partition_index, error_code, error_message }
    });
    ReassignableTopicResponse { name: Str::from(name), partitions: partitions.collect() }
}

pub(crate) fn list(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> Reply<ListPartitionReassignmentsResponse> {
    let respond = |topics| ListPartitionReassignmentsResponse {
        error_message: None,
        topics,
        ..Default::default()
    };

    let requested: Option<Vec<(String, Vec<i32>)>> = request.topics.map(|topics| {
        topics.iter().map(|t| (t.name.to_string(), t.partition_indexes.clone())).collect()
    });
    let authorized = authorize_cluster(ctx);
    if requested.as_ref().is_some_and(Vec::is_empty) && authorized.is_ok() {
        return Reply::Now(respond(Vec::new()));
    }

    let echoed = requested.clone().unwrap_or_default();
    let controller_request = Request::ListReassignments(requested);
    send_to_controller(authorized, controller, controller_request, move |response| match response {
        Ok(Response::Reassignments(topics)) => {
            let topics = topics
                .into_iter()
                .map(|(name, partitions)| reassignments_to_wire(name, partitions));
            respond(topics.collect())
        }
        other => {
            let (error_code, error_message) =
                error_fields(&other.err().unwrap_or_else(unexpected_response));
            let topics = echoed
                .into_iter()
                .map(|(name, partitions)| echo_requested_topic(name, partitions))
                .collect();
            ListPartitionReassignmentsResponse { error_code, error_message, ..respond(topics) }
        }
    })
}

fn reassignments_to_wire(name: String, partitions: Vec<Reassignment>) -> OngoingTopicReassignment {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.to_wire()).collect();
    let partitions = partitions.into_iter().map(|reassignment| OngoingPartitionReassignment {
        partition_index: reassignment.partition.to_wire(),
        replicas: ids(&reassignment.replicas),
        adding_replicas: ids(&reassignment.adding),
        removing_replicas: ids(&reassignment.removing),
    });
    OngoingTopicReassignment { name: Str::from(name), partitions: partitions.collect() }
}

/// Builds a topic entry for a failed request. As in Kafka, it echoes the requested partitions.
fn echo_requested_topic(name: String, partitions: Vec<i32>) -> OngoingTopicReassignment {
    let partitions = partitions.into_iter().map(|partition_index| OngoingPartitionReassignment {
        partition_index,
        ..Default::default()
    });
    OngoingTopicReassignment { name: Str::from(name), partitions: partitions.collect() }
}
