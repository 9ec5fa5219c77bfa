//! CreateDelegationToken (38), RenewDelegationToken (39), ExpireDelegationToken (40), DescribeDelegationToken (41).
//!
//! Clients that are unauthenticated, or that authenticated with a token, may not use these APIs (KIP-48). The broker
//! that receives the request enforces this; the active controller creates and updates the tokens.

use std::sync::Arc;

use bytes::Bytes;
use ottla_auth::{Operation, Principal, ResourceType};
use ottla_codec::Str;
use ottla_config::SecurityProtocol;
use ottla_metadata::controller::{
    ApiError, ChangeToken, CreateToken, CreatedToken, Request, Response,
};
use ottla_metadata::{DelegationToken, TokenKey};
use ottla_protocol::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use ottla_protocol::*;
use ottla_types::ErrorCode;

use super::controller::{send_to_controller, unexpected_response};
use super::forward::forward;
use crate::parts::NodeParts;
use crate::request::{ListenerKind, Reply, RequestContext};

/// The timestamp in error responses.
const NO_TIMESTAMP: i64 = -1;

/// Checks that the client's authentication method permits token requests.
fn check_token_requests_allowed(parts: &NodeParts, ctx: &RequestContext) -> Result<(), ErrorCode> {
    let identity = &ctx.permissions.identity;
    let protocol = parts.node.config.load().security.protocol(&ctx.listener);
    let is_authenticated = match protocol {
        // The forwarding broker has already checked the client's listener. Here, `protocol` would only describe the
        // controller listener.
        _ if ctx.forwarded => true,
        SecurityProtocol::Plaintext => false,
        SecurityProtocol::Ssl => identity.principal != Principal::anonymous(),
        SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => true,
    };
    match is_authenticated && !identity.by_token {
        true => Ok(()),
        false => Err(ErrorCode::DelegationTokenRequestNotAllowed),
    }
}

pub(crate) fn create(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: CreateDelegationTokenRequest,
) -> Reply<CreateDelegationTokenResponse> {
    let requester = ctx.permissions.identity.principal.clone();
    let version = ctx.version;
    let owner = match request.owner_principal_name.as_deref() {
        None | Some("") => requester.to_string(),
        Some(name) => {
            format!("{}:{name}", request.owner_principal_type.as_deref().unwrap_or_default())
        }
    };
    let is_for_requester = owner == requester.as_str();

    let checked = check_token_requests_allowed(parts, ctx).and_then(|()| {
        let may_create = is_for_requester
            || ctx.permissions.allows(Operation::CreateTokens, ResourceType::User, &owner);
        if may_create { Ok(()) } else { Err(ErrorCode::DelegationTokenAuthorizationFailed) }
    });

    // A broker forwards a permitted request. A denied one gets its error response below, as on a controller.
    if checked.is_ok() && ctx.kind == ListenerKind::Broker {
        return forward(&parts.forwarder, ctx, request);
    }

    let renewers = request.renewers.iter();
    let controller_request = Request::CreateToken(CreateToken {
        requester: requester.to_string(),
        owner: (!is_for_requester).then(|| owner.clone()),
        renewers: renewers.map(|r| format!("{}:{}", r.principal_type, r.principal_name)).collect(),
        max_lifetime_ms: request.max_lifetime_ms,
    });

    let authorized = checked.map_err(ApiError::from);
    send_to_controller(authorized, parts.controller.as_ref(), controller_request, move |result| {
        match result {
            Ok(Response::TokenCreated(created)) => create_token_response(&created, version),
            other => {
                let error = other.err().unwrap_or_else(unexpected_response);
                let (principal_type, principal_name) = split_principal(&owner);
                let response = CreateDelegationTokenResponse {
                    error_code: error.code.code(),
                    principal_type,
                    principal_name,
                    issue_timestamp_ms: NO_TIMESTAMP,
                    expiry_timestamp_ms: NO_TIMESTAMP,
                    max_timestamp_ms: NO_TIMESTAMP,
                    ..Default::default()
                };
                with_requester(response, requester.as_str(), version)
            }
        }
    })
}

fn create_token_response(created: &CreatedToken, version: i16) -> CreateDelegationTokenResponse {
    let CreatedToken { id, hmac, token } = created;
    let (principal_type, principal_name) = split_principal(&token.owner);
    let response = CreateDelegationTokenResponse {
        principal_type,
        principal_name,
        issue_timestamp_ms: token.issued.as_millis(),
        expiry_timestamp_ms: token.expires.as_millis(),
        max_timestamp_ms: token.max.as_millis(),
        token_id: Str::from(id.as_str()),
        hmac: Bytes::copy_from_slice(&hmac.0),
        ..Default::default()
    };
    with_requester(response, &token.requester, version)
}

/// Adds the token requester, which responses include since version 3.
fn with_requester(
    mut response: CreateDelegationTokenResponse,
    requester: &str,
    version: i16,
) -> CreateDelegationTokenResponse {
    if version >= 3 {
        let (kind, name) = split_principal(requester);
        response.token_requester_principal_type = kind;
        response.token_requester_principal_name = name;
    }
    response
}

/// Splits a principal into its type and name.
fn split_principal(principal: &str) -> (Str, Str) {
    let (kind, name) = principal.split_once(':').unwrap_or(("", principal));
    (Str::from(kind), Str::from(name))
}

pub(crate) fn renew(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: RenewDelegationTokenRequest,
) -> Reply<RenewDelegationTokenResponse> {
    let checked = check_token_requests_allowed(parts, ctx);
    if checked.is_ok() && ctx.kind == ListenerKind::Broker {
        return forward(&parts.forwarder, ctx, request);
    }
    let change = token_change(ctx, request.hmac, request.renew_period_ms);
    let authorized = checked.map_err(ApiError::from);
    let controller_request = Request::RenewToken(change);
    send_to_controller(authorized, parts.controller.as_ref(), controller_request, |response| {
        let (error_code, expiry_timestamp_ms) = expiry_fields(response);
        RenewDelegationTokenResponse { error_code, expiry_timestamp_ms, ..Default::default() }
    })
}

pub(crate) fn expire(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ExpireDelegationTokenRequest,
) -> Reply<ExpireDelegationTokenResponse> {
    let checked = check_token_requests_allowed(parts, ctx);
    if checked.is_ok() && ctx.kind == ListenerKind::Broker {
        return forward(&parts.forwarder, ctx, request);
    }
    let change = token_change(ctx, request.hmac, request.expiry_time_period_ms);
    let authorized = checked.map_err(ApiError::from);
    let controller_request = Request::ExpireToken(change);
    send_to_controller(authorized, parts.controller.as_ref(), controller_request, |response| {
        let (error_code, expiry_timestamp_ms) = expiry_fields(response);
        ExpireDelegationTokenResponse { error_code, expiry_timestamp_ms, ..Default::default() }
    })
}

fn token_change(ctx: &RequestContext, hmac: Bytes, period_ms: i64) -> ChangeToken {
    ChangeToken { principal: ctx.permissions.identity.principal.to_string(), hmac, period_ms }
}

/// The error code and the token's expiry timestamp.
fn expiry_fields(response: Result<Response, ApiError>) -> (i16, i64) {
    match response {
        Ok(Response::TokenExpires(at)) => (ErrorCode::None.code(), at.as_millis()),
        other => (other.err().unwrap_or_else(unexpected_response).code.code(), NO_TIMESTAMP),
    }
}

/// Handles DescribeDelegationToken, which brokers serve from the metadata.
pub(crate) fn describe(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: DescribeDelegationTokenRequest,
) -> Reply<DescribeDelegationTokenResponse> {
    let error_reply = |code: ErrorCode| {
        let error_code = code.code();
        Reply::Now(DescribeDelegationTokenResponse { error_code, ..Default::default() })
    };
    if let Err(code) = check_token_requests_allowed(parts, ctx) {
        return error_reply(code);
    }

    let config = parts.node.config.load();
    let Some(rules) = &config.security.tokens else {
        return error_reply(ErrorCode::DelegationTokenAuthDisabled);
    };

    let key = TokenKey::new(&rules.secret);
    let owners: Option<Vec<String>> = request.owners.map(|owners| {
        owners.iter().map(|o| format!("{}:{}", o.principal_type, o.principal_name)).collect()
    });

    let image = parts.node.image.load();
    let tokens = image.delegation_tokens().iter().filter(|(id, token)| {
        let is_requested = owners
            .as_ref()
            .is_none_or(|owners| owners.iter().any(|owner| involves_principal(token, owner)));
        is_requested && may_describe(ctx, id, token)
    });
    let tokens = tokens.map(|(id, token)| described_token(id, token, &key, ctx.version)).collect();
    Reply::Now(DescribeDelegationTokenResponse { tokens, ..Default::default() })
}

/// Whether the principal is the token's owner, its requester or one of its renewers.
fn involves_principal(token: &DelegationToken, principal: &str) -> bool {
    token.requester == principal || token.may_renew(principal)
}

/// Whether the client may describe a token, which also reveals its HMAC.
fn may_describe(ctx: &RequestContext, id: &str, token: &DelegationToken) -> bool {
    let permissions = &ctx.permissions;
    involves_principal(token, permissions.identity.principal.as_str())
        || permissions.allows(Operation::Describe, ResourceType::DelegationToken, id)
        || permissions.allows(Operation::DescribeTokens, ResourceType::User, &token.owner)
}

fn described_token(
    id: &str,
    token: &DelegationToken,
    key: &TokenKey,
    version: i16,
) -> DescribedDelegationToken {
    let (principal_type, principal_name) = split_principal(&token.owner);
    let renewer = |renewer: &String| {
        let (principal_type, principal_name) = split_principal(renewer);
        DescribedDelegationTokenRenewer { principal_type, principal_name }
    };

    let mut described_token = DescribedDelegationToken {
        principal_type,
        principal_name,
        issue_timestamp: token.issued.as_millis(),
        expiry_timestamp: token.expires.as_millis(),
        max_timestamp: token.max.as_millis(),
        token_id: Str::from(id),
        hmac: Bytes::copy_from_slice(&key.hmac(id).0),
        renewers: token.renewers.iter().map(renewer).collect(),
        ..Default::default()
    };

    if version >= 3 {
        let (kind, name) = split_principal(&token.requester);
        described_token.token_requester_principal_type = kind;
        described_token.token_requester_principal_name = name;
    }
    described_token
}
