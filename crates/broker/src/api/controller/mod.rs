//! Requests that the active controller handles, on a controller listener.
//!
//! Each handler converts the wire message to a controller request, waits for the commit, and converts the response
//! back. The controller knows nothing about clients, so requests are authorized here.

pub(crate) mod acls;
pub(crate) mod cluster;
pub(crate) mod configs;
pub(crate) mod fetch;
pub(crate) mod partitions;
pub(crate) mod quorum;
pub(crate) mod reassign;
pub(crate) mod registration;
pub(crate) mod scram;
pub(crate) mod topics;
pub(crate) mod voters;

use std::future::Future;
use std::sync::Arc;

use ottla_auth::Operation;
use ottla_codec::{Message, Str};
use ottla_controller::quorum::{ControllerHandle, MutationQuota, QuorumHandle};
use ottla_links::NodeContext;
use ottla_metadata::controller::{ApiError, Outcome, Request, Response};
use ottla_types::ErrorCode;

use crate::quotas::{Mutations, Quotas};
use crate::request::{Reply, RequestContext};

/// Checks the cluster permission that the request's API requires.
pub(crate) fn right(ctx: &RequestContext) -> Outcome {
    ctx.check_cluster().map_err(ApiError::from)
}

/// Like [`authorize_cluster`], for APIs that require a different operation on a controller than on a broker.
pub(crate) fn right_to(ctx: &RequestContext, operation: Operation) -> Outcome {
    match ctx.rights.allow_cluster(operation) {
        true => Ok(()),
        false => Err(ErrorCode::ClusterAuthorizationFailed.into()),
    }
}

/// Sends a request to the controller unless `authorized` is an error, and passes the result to `respond` to build the
/// response.
pub(crate) fn ask<R: Send + 'static>(
    right: Outcome,
    controller: Option<&ControllerHandle>,
    request: Request,
    answer: impl FnOnce(Result<Response, ApiError>) -> R + Send + 'static,
) -> Reply<R> {
    if let Err(error) = right {
        return Reply::Now(answer(Err(error)));
    }
    let wait = decision(controller, request);
    Reply::later(async move { answer(wait.await) })
}

/// Like [`send_to_controller`], for a change that `respond` writes to the audit log. `respond` runs even if the client
/// disconnects first.
pub(crate) fn ask_audited<R: Send + 'static>(
    right: Outcome,
    controller: Option<&ControllerHandle>,
    request: Request,
    answer: impl FnOnce(Result<Response, ApiError>) -> R + Send + 'static,
) -> Reply<R> {
    ask(right, controller, request, answer).completed_in_any_case()
}

/// The node parts needed by handlers that enforce the controller mutation quota.
pub(super) type Limited<'a> = (Option<&'a ControllerHandle>, &'a Arc<NodeContext>, &'a Arc<Quotas>);

/// Sends an authorized request to the controller under the client's controller mutation quota (KIP-599). Requests older
/// than version `strict_since` are throttled instead of rejected.
pub(super) fn ask_within_quota<R: Message + Send + 'static>(
    (controller, node, quotas): Limited<'_>,
    ctx: &RequestContext,
    strict_since: i16,
    request: Request,
    answer: impl FnOnce(Result<Response, ApiError>) -> R + Send + 'static,
) -> Reply<R> {
    let (config, clock) = (node.config.load(), node.clock);
    let quota = quotas.mutations(ctx, strict_since, &config.quotas, clock.now());
    let wait = decision_within(controller, request, quota.clone());
    Reply::later(async move {
        let mut response = answer(wait.await);
        if let (Some(quota), Some(said)) = (quota, response.throttle_time_ms()) {
            let wait = quota.throttle_time(clock.now());
            *said = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
        }
        response
    })
}

pub(super) fn decision(
    controller: Option<&ControllerHandle>,
    request: Request,
) -> impl Future<Output = Result<Response, ApiError>> + Send + 'static {
    decision_within(controller, request, None)
}

fn decision_within(
    controller: Option<&ControllerHandle>,
    request: Request,
    quota: Option<Arc<Mutations>>,
) -> impl Future<Output = Result<Response, ApiError>> + Send + 'static {
    let controller = controller.cloned();
    async move {
        let Some(controller) = controller else { return Err(ErrorCode::NotController.into()) };
        match controller.request(request, quota.map(|quota| quota as Arc<dyn MutationQuota>)).await
        {
            Response::Refused(error) => Err(error),
            response => Ok(response),
        }
    }
}

/// The quorum leader's id and its endpoint for the given listener.
pub(crate) fn leader_endpoint(
    node: &NodeContext,
    quorum: &QuorumHandle,
    listener: &str,
) -> Option<(i32, Str, u16)> {
    let status = quorum.status();
    let leader = status.leader?;
    let voter = status.voters.iter().find(|voter| voter.key.node == leader);
    let known = voter.and_then(|voter| voter.endpoints.iter().find(|e| e.name == listener));
    if let Some(endpoint) = known {
        return Some((leader.to_wire(), Str::from(endpoint.host.as_str()), endpoint.port));
    }
    // The voter set has no endpoints for static voters, so fall back to their controller registrations.
    let image = node.image.load();
    let registered = image.controllers().get(&leader).map(|controller| controller.listeners.iter());
    let mut registered = registered.into_iter().flatten();
    if let Some(endpoint) = registered.find(|endpoint| endpoint.name == listener) {
        return Some((leader.to_wire(), Str::from(endpoint.host.as_str()), endpoint.port));
    }
    let config = node.config.load();
    config.listeners.controller_names.first().filter(|first| *first == listener)?;
    let address = &config.quorum.voters.iter().find(|voter| voter.id == leader)?.address;
    Some((leader.to_wire(), Str::from(address.host.as_str()), address.port))
}

/// Converts an error to the error code and message fields of a response.
pub(crate) fn told(error: &ApiError) -> (i16, Option<Str>) {
    (error.code.code(), error.message.as_deref().map(Str::from))
}

/// Converts an outcome to the error code and message fields of a response.
pub(crate) fn outcome(outcome: &Outcome) -> (i16, Option<Str>) {
    outcome.as_ref().map_or_else(told, |()| (0, None))
}

/// The error for a controller response that does not match the request.
pub(crate) fn mismatched() -> ApiError {
    ApiError::new(ErrorCode::UnknownServerError, "unexpected response type from the controller")
}
