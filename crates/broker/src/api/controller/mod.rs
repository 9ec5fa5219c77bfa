//! Requests that the active controller decides, on its listener.
//!
//! Each handler turns the wire message into the controller's own request, waits for the commit, and turns the answer
//! back. The controller itself knows no clients: what they may do is decided here, by the rights of a request.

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

/// Whether the client has the right to the cluster that the API needs; if not, the error for its request.
pub(crate) fn right(ctx: &RequestContext) -> Outcome {
    ctx.check_cluster().map_err(ApiError::from)
}

/// As [`right`], where a controller wants another right than a broker for the same API.
pub(crate) fn right_to(ctx: &RequestContext, operation: Operation) -> Outcome {
    match ctx.rights.allow_cluster(operation) {
        true => Ok(()),
        false => Err(ErrorCode::ClusterAuthorizationFailed.into()),
    }
}

/// Sends a request to the controller, if the client has the [`right`], and builds the response from its answer.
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

/// As [`ask`], for a change that `answer` writes to the audit log. It does so even if the client disconnects first.
pub(crate) fn ask_audited<R: Send + 'static>(
    right: Outcome,
    controller: Option<&ControllerHandle>,
    request: Request,
    answer: impl FnOnce(Result<Response, ApiError>) -> R + Send + 'static,
) -> Reply<R> {
    ask(right, controller, request, answer).completed_in_any_case()
}

/// What a request within a quota uses.
pub(super) type Limited<'a> = (Option<&'a ControllerHandle>, &'a Arc<NodeContext>, &'a Arc<Quotas>);

/// Sends a request to the controller, as far as the client has the rights, within its quota for creating and deleting
/// partitions (KIP-599). A client whose request is older than version `strict_since` is throttled instead of refused.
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

/// The id of the quorum's leader and its endpoint at the listener with this name.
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
    // The quorum has no addresses of static voters, so their controller registrations are used.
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

/// Code and message of an error, as responses carry them.
pub(crate) fn told(error: &ApiError) -> (i16, Option<Str>) {
    (error.code.code(), error.message.as_deref().map(Str::from))
}

/// Code and message of an outcome.
pub(crate) fn outcome(outcome: &Outcome) -> (i16, Option<Str>) {
    outcome.as_ref().map_or_else(told, |()| (0, None))
}

/// The error for an answer of the controller that does not match the request.
pub(crate) fn mismatched() -> ApiError {
    ApiError::new(ErrorCode::UnknownServerError, "the controller gave another answer")
}
