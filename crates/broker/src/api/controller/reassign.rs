//! AlterPartitionReassignments (45) and ListPartitionReassignments (46).

use ottla_codec::Str;
use ottla_controller::quorum::ControllerHandle;
use ottla_metadata::controller::{
    AlterReassignments, ApiError, Outcome, Reassignment, Request, Response, TopicTargets,
};
use ottla_protocol::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use ottla_protocol::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use ottla_protocol::*;
use ottla_types::NodeId;

use super::{ask, mismatched, outcome, right, told};
use crate::request::{Reply, RequestContext};

/// Handles AlterPartitionReassignments.
pub(crate) fn alter(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> Reply<AlterPartitionReassignmentsResponse> {
    let right = right(ctx);
    if request.topics.is_empty() && right.is_ok() {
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
    let asked = topics.clone();
    let factor_may_change = request.allow_replication_factor_change;
    let decision = Request::AlterReassignments(AlterReassignments { topics, factor_may_change });
    ask(right, controller, decision, move |answer| {
        let (responses, error) = match answer {
            Ok(Response::ReassignmentsAltered(topics)) => (topics, None),
            other => {
                let error = other.err().unwrap_or_else(mismatched);
                (refused(asked, &error), Some(error))
            }
        };
        let (error_code, error_message) = error.map_or((0, None), |error| told(&error));
        AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: factor_may_change,
            error_code,
            error_message,
            responses: responses.into_iter().map(altered_topic).collect(),
            ..Default::default()
        }
    })
}

type Outcomes = Vec<(String, Vec<(i32, Outcome)>)>;

/// Repeats the top-level error for every partition.
fn refused(asked: Vec<TopicTargets>, error: &ApiError) -> Outcomes {
    let each = |(index, _)| (index, Err(error.clone()));
    asked
        .into_iter()
        .map(|(topic, partitions)| (topic, partitions.into_iter().map(each).collect()))
        .collect()
}

fn altered_topic((name, partitions): (String, Vec<(i32, Outcome)>)) -> ReassignableTopicResponse {
    let partitions = partitions.into_iter().map(|(partition_index, result)| {
        let (error_code, error_message) = outcome(&result);
        ReassignablePartitionResponse { partition_index, error_code, error_message }
    });
    ReassignableTopicResponse { name: Str::from(name), partitions: partitions.collect() }
}

/// Handles ListPartitionReassignments.
pub(crate) fn list(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> Reply<ListPartitionReassignmentsResponse> {
    let answer = |topics| ListPartitionReassignmentsResponse {
        error_message: None,
        topics,
        ..Default::default()
    };
    let asked: Option<Vec<(String, Vec<i32>)>> = request.topics.map(|topics| {
        topics.iter().map(|t| (t.name.to_string(), t.partition_indexes.clone())).collect()
    });
    let right = right(ctx);
    if asked.as_ref().is_some_and(Vec::is_empty) && right.is_ok() {
        return Reply::Now(answer(Vec::new()));
    }
    let again = asked.clone().unwrap_or_default();
    let decision = Request::ListReassignments(asked);
    ask(right, controller, decision, move |response| match response {
        Ok(Response::Reassignments(topics)) => {
            answer(topics.into_iter().map(ongoing_topic).collect())
        }
        other => {
            let (error_code, error_message) = told(&other.err().unwrap_or_else(mismatched));
            let topics = again.into_iter().map(unlisted_topic).collect();
            ListPartitionReassignmentsResponse { error_code, error_message, ..answer(topics) }
        }
    })
}

fn ongoing_topic((name, partitions): (String, Vec<Reassignment>)) -> OngoingTopicReassignment {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.to_wire()).collect();
    let partitions = partitions.into_iter().map(|moving| OngoingPartitionReassignment {
        partition_index: moving.partition.to_wire(),
        replicas: ids(&moving.replicas),
        adding_replicas: ids(&moving.adding),
        removing_replicas: ids(&moving.removing),
    });
    OngoingTopicReassignment { name: Str::from(name), partitions: partitions.collect() }
}

/// Builds a topic entry for a failed request. As in Kafka, it echoes the requested partitions.
fn unlisted_topic((name, partitions): (String, Vec<i32>)) -> OngoingTopicReassignment {
    let partitions = partitions.into_iter().map(|partition_index| OngoingPartitionReassignment {
        partition_index,
        ..Default::default()
    });
    OngoingTopicReassignment { name: Str::from(name), partitions: partitions.collect() }
}
