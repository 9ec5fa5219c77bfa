//! Requests that the active controller handles, on a controller listener.
//!
//! Each handler converts the wire message to a controller request, waits for the commit, and converts the response
//! back. The controller knows nothing about clients, so requests are authorized here.

pub(crate) mod acls;
pub(crate) mod cluster;
pub(crate) mod configs;
pub(crate) mod fetch;
pub(crate) mod kraft;
pub(crate) mod partitions;
pub(crate) mod quorum;
pub(crate) mod reassign;
pub(crate) mod registration;
pub(crate) mod scram;
pub(crate) mod topics;
pub(crate) mod unregister_controller;
pub(crate) mod voters;

use std::future::Future;
use std::sync::Arc;

use ottla_auth::Operation;
use ottla_codec::{Message, Str};
use ottla_metadata::controller::{ApiError, Outcome, Request, Response};
use ottla_metadata_service::quorum::{ControllerHandle, LeaderHint, MutationQuota};
use ottla_node_context::NodeContext;
use ottla_types::{ErrorCode, NodeId};

use crate::parts::{FromParts, NodeParts};
use crate::quotas::{ClientMutationQuota, Quotas};
use crate::request::{Reply, RequestContext};

/// Checks the cluster permission that the request's API requires.
pub(crate) fn authorize_cluster(ctx: &RequestContext) -> Outcome {
    ctx.check_cluster().map_err(ApiError::from)
}

/// Like [`authorize_cluster`], for the requests of Kafka's raft client. It exits on an authorization error, so it gets one
/// that it retries until the ACLs are loaded.
fn authorize_raft_client(ctx: &RequestContext) -> Result<(), ErrorCode> {
    authorize_cluster(ctx).map_err(|error| {
        if ctx.permissions.is_waiting_for_acls() {
            ErrorCode::BrokerNotAvailable
        } else {
            error.code
        }
    })
}

/// Checks that the client may perform `operation` on the cluster, regardless of the API's row in the permission table.
pub(crate) fn authorize_cluster_operation(ctx: &RequestContext, operation: Operation) -> Outcome {
    match ctx.permissions.allows_on_cluster(operation) {
        true => Ok(()),
        false => Err(ErrorCode::ClusterAuthorizationFailed.into()),
    }
}

/// Sends a request to the controller unless `authorized` is an error, and passes the result to `respond` to build the
/// response.
pub(crate) fn send_to_controller<R: Send + 'static>(
    authorized: Outcome,
    controller: Option<&ControllerHandle>,
    request: Request,
    respond: impl FnOnce(Result<Response, ApiError>) -> R + Send + 'static,
) -> Reply<R> {
    if let Err(error) = authorized {
        return Reply::Now(respond(Err(error)));
    }
    let wait = call_controller(controller, request);
    Reply::later(async move { respond(wait.await) })
}

/// Like [`send_to_controller`], but `respond` runs even if the client disconnects first, so that it can always write
/// the change to the audit log.
pub(crate) fn send_audited<R: Send + 'static>(
    authorized: Outcome,
    controller: Option<&ControllerHandle>,
    request: Request,
    respond: impl FnOnce(Result<Response, ApiError>) -> R + Send + 'static,
) -> Reply<R> {
    send_to_controller(authorized, controller, request, respond).complete_on_drop()
}

/// The node parts needed by handlers that enforce the controller mutation quota.
pub(crate) struct MutationParts<'a> {
    controller: Option<&'a ControllerHandle>,
    node: &'a NodeContext,
    quotas: &'a Arc<Quotas>,
}

impl<'a> FromParts<'a> for MutationParts<'a> {
    fn from_parts(parts: &'a Arc<NodeParts>) -> Self {
        Self { controller: parts.controller.as_ref(), node: &parts.node, quotas: &parts.quotas }
    }
}

/// Sends an authorized request to the controller under the client's controller mutation quota (KIP-599). Requests older
/// than version `strict_since` are throttled instead of rejected.
pub(super) fn send_within_quota<R: Message + Send + 'static>(
    MutationParts { controller, node, quotas }: MutationParts<'_>,
    ctx: &RequestContext,
    strict_since: i16,
    request: Request,
    respond: impl FnOnce(Result<Response, ApiError>) -> R + Send + 'static,
) -> Reply<R> {
    let config = node.config.load();
    let clock = node.clock;
    let quota = quotas.mutation_quota(ctx, strict_since, &config.quotas, clock.now());
    let wait = call_controller_within_quota(controller, request, quota.clone());
    Reply::later(async move {
        let mut response = respond(wait.await);
        if let (Some(quota), Some(throttle_time_ms)) = (quota, response.throttle_time_ms()) {
            let wait = quota.throttle_time(clock.now());
            *throttle_time_ms = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
        }
        response
    })
}

pub(super) fn call_controller(
    controller: Option<&ControllerHandle>,
    request: Request,
) -> impl Future<Output = Result<Response, ApiError>> + Send + 'static {
    call_controller_within_quota(controller, request, None)
}

fn call_controller_within_quota(
    controller: Option<&ControllerHandle>,
    request: Request,
    quota: Option<Arc<ClientMutationQuota>>,
) -> impl Future<Output = Result<Response, ApiError>> + Send + 'static {
    let controller = controller.cloned();
    async move {
        let Some(controller) = controller else { return Err(ErrorCode::NotController.into()) };
        let quota = quota.map(|quota| quota as Arc<dyn MutationQuota>);
        into_result(controller.send_request(request, quota).await)
    }
}

/// Separates the controller's rejections from its other responses.
pub(super) fn into_result(response: Response) -> Result<Response, ApiError> {
    let Response::Refused(error) = response else { return Ok(response) };
    if error.code == ErrorCode::NotController {
        super::envelope::report_not_controller();
    }
    Err(error)
}

/// A leader's id and endpoint, as response fields.
pub(crate) fn leader_fields(leader: Option<LeaderHint>) -> (i32, Option<(Str, u16)>) {
    let id = NodeId::option_to_wire(leader.as_ref().map(|leader| leader.id));
    let address = leader.and_then(|leader| leader.address);
    (id, address.map(|address| (Str::from(address.host.as_str()), address.port)))
}

/// Converts an error to the error code and message fields of a response.
pub(crate) fn error_fields(error: &ApiError) -> (i16, Option<Str>) {
    (error.code.code(), error.message.as_deref().map(Str::from))
}

/// Converts an outcome to the error code and message fields of a response.
pub(crate) fn outcome_fields(outcome: &Outcome) -> (i16, Option<Str>) {
    outcome.as_ref().map_or_else(error_fields, |()| (0, None))
}

/// The error for a controller response that does not match the request.
pub(crate) fn unexpected_response() -> ApiError {
    ApiError::new(ErrorCode::UnknownServerError, "unexpected response type from the controller")
}
