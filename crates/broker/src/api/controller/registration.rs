//! Broker and controller registration, broker heartbeats, and the other broker lifecycle requests: AssignReplicasToDirs
//! (73), AllocateProducerIds (67), UnregisterBroker (64).

use std::sync::Arc;

use ottla_codec::Str;
use ottla_metadata::controller::{
    AssignReplicasToDirs, Heartbeat, RegisterBroker, RegisterController, Request, Response,
};
use ottla_metadata::features::VersionRange;
use ottla_metadata::{Endpoint, SecurityProtocol};
use ottla_metadata_service::HeartbeatWithLogReports;
use ottla_metadata_service::quorum::ControllerHandle;
use ottla_metadata_service::quorum::balancer::HeartbeatResponse;
use ottla_protocol::assign_replicas_to_dirs_response::{DirectoryData, PartitionData, TopicData};
use ottla_protocol::*;
use ottla_types::{
    BrokerEpoch, DirectoryId, ErrorCode, IncarnationId, NodeId, Offset, PartitionIndex, TopicId,
};

use super::{authorize_cluster, error_fields, send_to_controller, unexpected_response};
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

pub(crate) fn register_broker(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: BrokerRegistrationRequest,
) -> Reply<BrokerRegistrationResponse> {
    let error_response = |code: ErrorCode| BrokerRegistrationResponse {
        error_code: code.code(),
        ..Default::default()
    };
    if let Err(error) = authorize_cluster(ctx) {
        return Reply::Now(error_response(error.code));
    }

    let listeners = request
        .listeners
        .iter()
        .map(|l| endpoint_from_wire(&l.name, &l.host, l.port, l.security_protocol))
        .collect::<Option<Vec<_>>>();
    let (Some(node), Some(listeners)) = (NodeId::from_wire(request.broker_id), listeners) else {
        return Reply::Now(error_response(ErrorCode::InvalidRequest));
    };

    let controller_request = Request::RegisterBroker(RegisterBroker {
        node,
        cluster_id: request.cluster_id.to_string(),
        incarnation: IncarnationId(request.incarnation_id),
        listeners,
        features: request
            .features
            .iter()
            .map(|f| {
                let min = f.min_supported_version;
                let max = f.max_supported_version;
                (f.name.to_string(), VersionRange { min, max })
            })
            .collect(),
        rack: request.rack.map(|rack| rack.to_string()),
        migrating_zk: request.is_migrating_zk_broker,
        log_dirs: request.log_dirs.iter().map(|id| DirectoryId(*id)).collect(),
        previous_epoch: BrokerEpoch::from_wire(request.previous_broker_epoch),
        knows_clean_shutdown: ctx.version >= 3,
    });

    send_to_controller(Ok(()), controller, controller_request, move |response| match response {
        Ok(Response::BrokerRegistered(epoch)) => {
            BrokerRegistrationResponse { broker_epoch: epoch.to_wire(), ..Default::default() }
        }
        Ok(_) => error_response(ErrorCode::UnknownServerError),
        Err(error) => {
            tracing::info!(%node, %error, "rejected broker registration");
            error_response(error.code)
        }
    })
}

fn endpoint_from_wire(name: &str, host: &str, port: u16, protocol: i16) -> Option<Endpoint> {
    let protocol = SecurityProtocol::from_code(protocol)?;
    Some(Endpoint { name: name.to_owned(), host: host.to_owned(), port, protocol })
}

pub(crate) fn heartbeat(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    HeartbeatWithLogReports { heartbeat: request, logs, usage }: HeartbeatWithLogReports,
) -> Reply<HeartbeatResponse> {
    let controller = parts.controller.as_ref();
    let error_response = |code: ErrorCode| HeartbeatResponse {
        heartbeat: BrokerHeartbeatResponse { error_code: code.code(), ..Default::default() },
        usage_request: None,
    };
    if let Err(error) = authorize_cluster(ctx) {
        return Reply::Now(error_response(error.code));
    }

    let broker = NodeId::from_wire(request.broker_id);
    let epoch = BrokerEpoch::from_wire(request.broker_epoch);
    let (Some(broker), Some(epoch)) = (broker, epoch) else {
        return Reply::Now(error_response(ErrorCode::StaleBrokerEpoch));
    };

    if let Some(controller) = controller {
        controller.report_heartbeat_connection((broker, epoch), ctx.connection.id);
        if !logs.is_empty() {
            controller.report_logs((broker, epoch), logs);
        }
    }

    let dirs = |ids: &[ottla_types::Uuid]| ids.iter().map(|id| DirectoryId(*id)).collect();
    let cordoned = if ctx.version >= 2 { request.cordoned_log_dirs.as_deref() } else { None };
    let controller_request = Request::Heartbeat(Heartbeat {
        node: broker,
        epoch,
        metadata_offset: Offset::from_wire(request.current_metadata_offset),
        want_fence: request.want_fence,
        want_shut_down: request.want_shut_down,
        offline_dirs: dirs(&request.offline_log_dirs),
        cordoned_dirs: cordoned.map(dirs),
    });

    let clock = parts.node.clock;
    let telemetry = parts.telemetry.clone();
    let balancer = parts.balancer.clone();
    send_to_controller(Ok(()), controller, controller_request, move |response| match response {
        Ok(Response::Heartbeat(reply)) => {
            telemetry.record_heartbeat(broker, clock.now());
            let heartbeat = BrokerHeartbeatResponse {
                is_caught_up: reply.caught_up,
                is_fenced: reply.fenced,
                should_shut_down: reply.should_shut_down,
                ..Default::default()
            };
            HeartbeatResponse { heartbeat, usage_request: balancer.exchange(broker, epoch, usage) }
        }
        Ok(_) => error_response(ErrorCode::UnknownServerError),
        Err(error) => error_response(error.code),
    })
}

/// Handles ControllerRegistration (KIP-919).
pub(crate) fn register_controller(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: ControllerRegistrationRequest,
) -> Reply<ControllerRegistrationResponse> {
    if let Err(error) = authorize_cluster(ctx) {
        let (error_code, error_message) = error_fields(&error);
        return Reply::Now(ControllerRegistrationResponse {
            error_code,
            error_message,
            ..Default::default()
        });
    }

    let listeners = request
        .listeners
        .iter()
        .map(|l| endpoint_from_wire(&l.name, &l.host, l.port, l.security_protocol))
        .collect::<Option<Vec<_>>>();
    let (Some(node), Some(listeners)) = (NodeId::from_wire(request.controller_id), listeners)
    else {
        let error_code = ErrorCode::InvalidRequest.code();
        return Reply::Now(ControllerRegistrationResponse { error_code, ..Default::default() });
    };

    let controller_request = Request::RegisterController(RegisterController {
        node,
        incarnation: IncarnationId(request.incarnation_id),
        listeners,
        features: request
            .features
            .iter()
            .map(|f| {
                let min = f.min_supported_version;
                let max = f.max_supported_version;
                (f.name.to_string(), VersionRange { min, max })
            })
            .collect(),
    });

    send_to_controller(Ok(()), controller, controller_request, |response| {
        let (error_code, error_message) = response.map_or_else(|e| error_fields(&e), |_| (0, None));
        ControllerRegistrationResponse { error_code, error_message, ..Default::default() }
    })
}

pub(crate) fn unregister_broker(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: UnregisterBrokerRequest,
) -> Reply<UnregisterBrokerResponse> {
    if let Err(error) = authorize_cluster(ctx) {
        let (error_code, error_message) = error_fields(&error);
        return Reply::Now(UnregisterBrokerResponse {
            error_code,
            error_message,
            ..Default::default()
        });
    }
    let Some(node) = NodeId::from_wire(request.broker_id) else {
        let text = format!("Broker ID {} is not currently registered", request.broker_id);
        return Reply::Now(UnregisterBrokerResponse {
            error_code: ErrorCode::BrokerIdNotRegistered.code(),
            error_message: Some(Str::from(text)),
            ..Default::default()
        });
    };
    send_to_controller(Ok(()), controller, Request::UnregisterBroker(node), |response| {
        let (error_code, error_message) = response.map_or_else(|e| error_fields(&e), |_| (0, None));
        UnregisterBrokerResponse { error_code, error_message, ..Default::default() }
    })
}

pub(crate) fn allocate_producer_ids(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AllocateProducerIdsRequest,
) -> Reply<AllocateProducerIdsResponse> {
    let error_response = |code: ErrorCode| AllocateProducerIdsResponse {
        error_code: code.code(),
        ..Default::default()
    };
    if let Err(error) = authorize_cluster(ctx) {
        return Reply::Now(error_response(error.code));
    }

    let broker = NodeId::from_wire(request.broker_id);
    let epoch = BrokerEpoch::from_wire(request.broker_epoch);
    let (Some(broker), Some(epoch)) = (broker, epoch) else {
        return Reply::Now(error_response(ErrorCode::StaleBrokerEpoch));
    };

    let controller_request = Request::AllocateProducerIds { broker, epoch };
    send_to_controller(Ok(()), controller, controller_request, move |response| match response {
        Ok(Response::ProducerIds { first, len }) => AllocateProducerIdsResponse {
            producer_id_start: first.to_wire(),
            producer_id_len: i32::try_from(len).unwrap_or(i32::MAX),
            ..Default::default()
        },
        Ok(_) => error_response(ErrorCode::UnknownServerError),
        Err(error) => error_response(error.code),
    })
}

/// Handles AssignReplicasToDirs (KIP-858).
pub(crate) fn assign_replicas(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AssignReplicasToDirsRequest,
) -> Reply<AssignReplicasToDirsResponse> {
    let error_response = |code: ErrorCode| AssignReplicasToDirsResponse {
        error_code: code.code(),
        ..Default::default()
    };
    if let Err(error) = authorize_cluster(ctx) {
        return Reply::Now(error_response(error.code));
    }

    let broker = NodeId::from_wire(request.broker_id);
    let epoch = BrokerEpoch::from_wire(request.broker_epoch);
    let (Some(broker), Some(epoch)) = (broker, epoch) else {
        return Reply::Now(error_response(ErrorCode::StaleBrokerEpoch));
    };

    let mut replicas = Vec::new();
    for directory in &request.directories {
        for topic in &directory.topics {
            for partition in &topic.partitions {
                let Some(index) = PartitionIndex::from_wire(partition.partition_index) else {
                    return Reply::Now(error_response(ErrorCode::InvalidRequest));
                };
                replicas.push((DirectoryId(directory.id), TopicId(topic.topic_id), index));
            }
        }
    }

    let controller_request =
        Request::AssignReplicasToDirs(AssignReplicasToDirs { broker, epoch, replicas });
    send_to_controller(Ok(()), controller, controller_request, move |response| match response {
        Ok(Response::ReplicasAssigned(assigned)) => assign_replicas_response(&assigned),
        Ok(_) => error_response(unexpected_response().code),
        Err(error) => error_response(error.code),
    })
}

fn assign_replicas_response(
    assigned: &[(DirectoryId, TopicId, PartitionIndex, ErrorCode)],
) -> AssignReplicasToDirsResponse {
    let mut response = AssignReplicasToDirsResponse::default();
    for (directory, topic, partition, code) in assigned {
        let result =
            PartitionData { partition_index: partition.to_wire(), error_code: code.code() };
        let same_directory = response.directories.last().is_some_and(|d| d.id == directory.0);
        if !same_directory {
            response.directories.push(DirectoryData { id: directory.0, topics: Vec::new() });
        }
        let Some(directory) = response.directories.last_mut() else { continue };
        match directory.topics.last_mut().filter(|last| last.topic_id == topic.0) {
            Some(topic) => topic.partitions.push(result),
            None => {
                directory.topics.push(TopicData { topic_id: topic.0, partitions: vec![result] });
            }
        }
    }
    response
}
