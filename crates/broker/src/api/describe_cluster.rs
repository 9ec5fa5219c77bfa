//! DescribeCluster (60): the brokers or the controllers of the cluster, and the active controller.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_metadata_service::quorum::QuorumHandle;
use ottla_node_context::{ControllerView, NodeContext};
use ottla_protocol::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::describe_cluster_response::{DescribeClusterBroker, DescribeClusterResponse};
use ottla_types::{ErrorCode, NodeId};

use super::metadata::any_alive_broker;
use crate::request::{ListenerKind, Reply, RequestContext};

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    quorum: &QuorumHandle,
    controllers: &Arc<ControllerView>,
    ctx: &RequestContext,
    request: DescribeClusterRequest,
) -> Reply<DescribeClusterResponse> {
    let (kind, name) = match ctx.kind {
        ListenerKind::Broker => (BROKERS, "BROKER"),
        ListenerKind::Controller => (CONTROLLERS, "CONTROLLER"),
    };
    if request.endpoint_type != kind {
        let mismatch_message = |requested: &str| {
            let text = "The request was sent to an endpoint of type";
            format!("{text} {name}, but we wanted an endpoint of type {requested}")
        };
        let (code, text) = match request.endpoint_type {
            BROKERS => (ErrorCode::MismatchedEndpointType, mismatch_message("BROKER")),
            CONTROLLERS => (ErrorCode::MismatchedEndpointType, mismatch_message("CONTROLLER")),
            other => {
                (ErrorCode::UnsupportedEndpointType, format!("Unsupported endpoint type {other}"))
            }
        };

        // Version 0 has no endpoint type field.
        let code = if ctx.version == 0 { ErrorCode::InvalidRequest } else { code };
        return Reply::Now(DescribeClusterResponse {
            error_code: code.code(),
            error_message: Some(Str::from(text)),
            // As in Kafka, an error response leaves the endpoint type at its default.
            ..Default::default()
        });
    }

    let leaderless = quorum.leader().is_none();
    if ctx.kind == ListenerKind::Controller && leaderless {
        let node = node.clone();
        let quorum = quorum.clone();
        let ctx = ctx.clone();
        let controllers = controllers.clone();
        return Reply::later(async move {
            // If there is still no leader after the timeout, the response reports none.
            let _ = tokio::time::timeout(ELECTION_WAIT, controllers.wait_for_leader()).await;
            describe(&node, &quorum, &ctx, &request)
        });
    }

    Reply::Now(describe(node, quorum, ctx, &request))
}

/// How long DescribeCluster waits for a quorum leader to be elected. A response without a leader is costly, because
/// Kafka's admin client does not resend the request and waits for a minute.
const ELECTION_WAIT: Duration = Duration::from_secs(5);

fn describe(
    node: &NodeContext,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
    request: &DescribeClusterRequest,
) -> DescribeClusterResponse {
    let (controller, brokers) = match ctx.kind {
        ListenerKind::Broker => brokers(node, ctx, request.include_fenced_brokers),
        ListenerKind::Controller => controllers(node, quorum, ctx),
    };

    // `ottla migrate` takes a controller id as proof that a standby can take over.
    let controller = match controller {
        Some(id) if !quorum.is_lagging_standby(node.clock.now()) => Some(id),
        _ => None,
    };
    let authorized = match request.include_cluster_authorized_operations {
        true => ctx.cluster_operations(),
        false => i32::MIN,
    };

    DescribeClusterResponse {
        endpoint_type: request.endpoint_type,
        cluster_id: Str::from(node.cluster_id()),
        controller_id: NodeId::option_to_wire(controller),
        brokers,
        cluster_authorized_operations: authorized,
        ..Default::default()
    }
}

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

type ControllerIdAndNodes = (Option<NodeId>, Vec<DescribeClusterBroker>);

fn brokers(node: &NodeContext, ctx: &RequestContext, with_fenced: bool) -> ControllerIdAndNodes {
    let image = node.image.load();
    let brokers = image
        .brokers()
        .values()
        .filter(|broker| with_fenced || !broker.fenced)
        .filter_map(|broker| {
            let endpoint = broker.endpoint(&ctx.listener)?;
            Some(DescribeClusterBroker {
                broker_id: broker.id.to_wire(),
                host: Str::from(endpoint.host.as_str()),
                port: endpoint.port.into(),
                rack: broker.rack.as_deref().map(Str::from),
                is_fenced: broker.fenced && ctx.version >= 2,
            })
        })
        .collect();
    (any_alive_broker(node, &image), brokers)
}

fn controllers(
    node: &NodeContext,
    quorum: &QuorumHandle,
    ctx: &RequestContext,
) -> ControllerIdAndNodes {
    let image = node.image.load();
    let nodes = image
        .controllers()
        .values()
        .filter_map(|controller| {
            let endpoint = controller.listeners.iter().find(|e| e.name == *ctx.listener)?;
            Some(DescribeClusterBroker {
                broker_id: controller.id.to_wire(),
                host: Str::from(endpoint.host.as_str()),
                port: endpoint.port.into(),
                ..Default::default()
            })
        })
        .collect();
    (quorum.leader(), nodes)
}
