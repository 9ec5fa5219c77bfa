//! AlterPartition (56) and ElectLeaders (43).

use ottla_codec::Str;
use ottla_metadata::LeaderRecovery;
use ottla_metadata::controller::{
    AlterPartition, AlteredPartition, ApiError, ElectLeaders, IsrChange, Request, Response,
};
use ottla_metadata_service::quorum::ControllerHandle;
use ottla_protocol::alter_partition_response::{PartitionData, TopicData};
use ottla_protocol::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use ottla_protocol::*;
use ottla_types::{BrokerEpoch, ErrorCode, NodeId, PartitionIndex, TopicId};

use super::{authorize_cluster, error_fields, outcome_fields, send_to_controller};
use crate::request::{Reply, RequestContext};

const PREFERRED_ELECTION: i8 = 0;
const UNCLEAN_ELECTION: i8 = 1;

pub(crate) fn alter(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AlterPartitionRequest,
) -> Reply<AlterPartitionResponse> {
    let error_response =
        |code: ErrorCode| AlterPartitionResponse { error_code: code.code(), ..Default::default() };
    if let Err(error) = authorize_cluster(ctx) {
        return Reply::Now(error_response(error.code));
    }
    if request.topics.is_empty() {
        // As in Kafka, an empty request succeeds without a check of the broker epoch.
        return Reply::Now(AlterPartitionResponse::default());
    }

    let broker = NodeId::from_wire(request.broker_id);
    let epoch = BrokerEpoch::from_wire(request.broker_epoch);
    let (Some(broker), Some(epoch)) = (broker, epoch) else {
        return Reply::Now(error_response(ErrorCode::StaleBrokerEpoch));
    };

    let mut partitions = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let isr = if ctx.version >= 3 {
                let with_epochs = partition.new_isr_with_epochs.iter();
                with_epochs.map(|s| (s.broker_id, BrokerEpoch::from_wire(s.broker_epoch))).collect()
            } else {
                partition.new_isr.iter().map(|id| (*id, None)).collect()
            };
            let recovery = LeaderRecovery::from_code(partition.leader_recovery_state);
            let Some(recovery) = recovery else {
                return Reply::Now(error_response(ErrorCode::InvalidRequest));
            };

            let change = IsrChange {
                partition: partition.partition_index,
                leader_epoch: partition.leader_epoch,
                partition_epoch: partition.partition_epoch,
                isr,
                recovery,
            };
            partitions.push((TopicId(topic.topic_id), change));
        }
    }

    let controller_request = Request::AlterPartition(AlterPartition { broker, epoch, partitions });
    send_to_controller(Ok(()), controller, controller_request, move |response| match response {
        Ok(Response::PartitionsAltered(altered)) => to_alter_response(altered),
        Ok(_) => error_response(ErrorCode::UnknownServerError),
        Err(error) => error_response(error.code),
    })
}

type PartitionOutcome = (TopicId, PartitionIndex, Result<AlteredPartition, ErrorCode>);

fn to_alter_response(altered: Vec<PartitionOutcome>) -> AlterPartitionResponse {
    let mut response = AlterPartitionResponse::default();
    for (topic, partition, result) in altered {
        let mut data = PartitionData { partition_index: partition.to_wire(), ..Default::default() };
        match result {
            Ok(state) => {
                data.leader_id = NodeId::option_to_wire(state.leader);
                data.leader_epoch = state.leader_epoch.to_wire();
                data.isr = state.isr.iter().map(|node| node.to_wire()).collect();
                data.leader_recovery_state = state.recovery.code();
                data.partition_epoch = state.partition_epoch.to_wire();
            }
            Err(code) => data.error_code = code.code(),
        }
        match response.topics.last_mut().filter(|last| last.topic_id == topic.0) {
            Some(last) => last.partitions.push(data),
            None => {
                response.topics.push(TopicData { topic_id: topic.0, partitions: vec![data] });
            }
        }
    }
    response
}

pub(crate) fn elect(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: ElectLeadersRequest,
) -> Reply<ElectLeadersResponse> {
    if let Err(error) = authorize_cluster(ctx) {
        return Reply::Now(election_error(&error, request));
    }

    // Version 0 supports only preferred elections.
    let kind = if ctx.version == 0 { PREFERRED_ELECTION } else { request.election_type };
    if !matches!(kind, PREFERRED_ELECTION | UNCLEAN_ELECTION) {
        let text = format!("Unknown election type {kind}");
        return Reply::Now(election_error(
            &ApiError::new(ErrorCode::InvalidRequest, text),
            request,
        ));
    }

    let all_partitions = request.topic_partitions.is_none();
    let partitions = request
        .topic_partitions
        .map(|topics| topics.iter().map(|t| (t.topic.to_string(), t.partitions.clone())).collect());
    let controller_request = Request::ElectLeaders(ElectLeaders { kind, partitions });

    send_to_controller(Ok(()), controller, controller_request, move |response| {
        let elected = match response {
            Ok(Response::LeadersElected(elected)) => elected,
            Ok(_) => Vec::new(),
            Err(error) => {
                let error_code = error.code.code();
                return ElectLeadersResponse { error_code, ..Default::default() };
            }
        };

        let mut replica_election_results = Vec::new();
        for (topic, partitions) in elected {
            let mut partition_result = Vec::new();
            for (partition, result) in partitions {
                let (error_code, error_message) = outcome_fields(&result);
                // A request for all partitions omits the partitions that needed no election.
                if all_partitions && error_code == ErrorCode::ElectionNotNeeded.code() {
                    continue;
                }
                let partition_id = partition.to_wire();
                partition_result.push(PartitionResult { partition_id, error_code, error_message });
            }

            if !partition_result.is_empty() {
                let topic = Str::from(topic);
                replica_election_results.push(ReplicaElectionResult { topic, partition_result });
            }
        }
        ElectLeadersResponse { replica_election_results, ..Default::default() }
    })
}

/// Builds a response that repeats the top-level error for every partition.
fn election_error(error: &ApiError, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let (error_code, error_message) = error_fields(error);
    let election_error = |partition_id| PartitionResult {
        partition_id,
        error_code,
        error_message: error_message.clone(),
    };
    let topics = request.topic_partitions.unwrap_or_default();
    let replica_election_results = topics
        .iter()
        .map(|topic| ReplicaElectionResult {
            topic: topic.topic.detached(),
            partition_result: topic.partitions.iter().copied().map(&election_error).collect(),
        })
        .collect();
    ElectLeadersResponse { error_code, replica_election_results, ..Default::default() }
}
