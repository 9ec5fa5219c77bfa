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

use super::controller::{ask, mismatched};
use super::forward::forward;
use crate::parts::Parts;
use crate::request::{ListenerKind, Reply, RequestContext};

/// The timestamp in error responses.
const NO_TIME: i64 = -1;

/// Checks that the client's authentication method permits token requests.
fn check_login(parts: &Parts, ctx: &RequestContext) -> Result<(), ErrorCode> {
    let identity = &ctx.rights.identity;
    let protocol = parts.node.config.load().security.protocol(&ctx.listener);
    let is_known = match protocol {
        // This is the controller listener; the forwarding broker has already checked the client's listener.
        _ if ctx.forwarded => true,
        SecurityProtocol::Plaintext => false,
        SecurityProtocol::Ssl => identity.principal != Principal::anonymous(),
        SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => true,
    };
    match is_known && !identity.by_token {
        true => Ok(()),
        false => Err(ErrorCode::DelegationTokenRequestNotAllowed),
    }
}

/// Handles CreateDelegationToken.
pub(crate) fn create(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: CreateDelegationTokenRequest,
) -> Reply<CreateDelegationTokenResponse> {
    let requester = ctx.rights.identity.principal.clone();
    let version = ctx.version;
    let name = request.owner_principal_name.as_deref().filter(|name| !name.is_empty());
    let owner = name.map_or_else(
        || requester.to_string(),
        |name| format!("{}:{name}", request.owner_principal_type.as_deref().unwrap_or_default()),
    );
    let is_own = owner == requester.as_str();
    let may_create =
        || is_own || ctx.rights.allow(Operation::CreateTokens, ResourceType::User, &owner);
    let checked = check_login(parts, ctx).and_then(|()| match may_create() {
        true => Ok(()),
        false => Err(ErrorCode::DelegationTokenAuthorizationFailed),
    });
    if checked.is_ok() && ctx.kind == ListenerKind::Broker {
        return forward(&parts.forwarder, ctx, &request);
    }
    let renewers = request.renewers.iter();
    let decision = Request::CreateToken(CreateToken {
        requester: requester.to_string(),
        owner: (!is_own).then(|| owner.clone()),
        renewers: renewers.map(|r| format!("{}:{}", r.principal_type, r.principal_name)).collect(),
        max_lifetime_ms: request.max_lifetime_ms,
    });
    let right = checked.map_err(ApiError::from);
    ask(right, parts.controller.as_ref(), decision, move |answer| match answer {
        Ok(Response::TokenCreated(created)) => created_response(&created, version),
        other => {
            let error = other.err().unwrap_or_else(mismatched);
            let (principal_type, principal_name) = written(&owner);
            let response = CreateDelegationTokenResponse {
                error_code: error.code.code(),
                principal_type,
                principal_name,
                issue_timestamp_ms: NO_TIME,
                expiry_timestamp_ms: NO_TIME,
                max_timestamp_ms: NO_TIME,
                ..Default::default()
            };
            with_requester(response, requester.as_str(), version)
        }
    })
}

fn created_response(created: &CreatedToken, version: i16) -> CreateDelegationTokenResponse {
    let CreatedToken { id, hmac, token } = created;
    let (principal_type, principal_name) = written(&token.owner);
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
        let (kind, name) = written(requester);
        response.token_requester_principal_type = kind;
        response.token_requester_principal_name = name;
    }
    response
}

/// Splits a principal into its type and name.
fn written(principal: &str) -> (Str, Str) {
    let (kind, name) = principal.split_once(':').unwrap_or(("", principal));
    (Str::from(kind), Str::from(name))
}

/// Handles RenewDelegationToken.
pub(crate) fn renew(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: RenewDelegationTokenRequest,
) -> Reply<RenewDelegationTokenResponse> {
    let checked = check_login(parts, ctx);
    if checked.is_ok() && ctx.kind == ListenerKind::Broker {
        return forward(&parts.forwarder, ctx, &request);
    }
    let change = change(ctx, request.hmac, request.renew_period_ms);
    let (right, decision) = (checked.map_err(ApiError::from), Request::RenewToken(change));
    ask(right, parts.controller.as_ref(), decision, |answer| {
        let (error_code, expiry_timestamp_ms) = end(answer);
        RenewDelegationTokenResponse { error_code, expiry_timestamp_ms, ..Default::default() }
    })
}

/// Handles ExpireDelegationToken.
pub(crate) fn expire(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: ExpireDelegationTokenRequest,
) -> Reply<ExpireDelegationTokenResponse> {
    let checked = check_login(parts, ctx);
    if checked.is_ok() && ctx.kind == ListenerKind::Broker {
        return forward(&parts.forwarder, ctx, &request);
    }
    let change = change(ctx, request.hmac, request.expiry_time_period_ms);
    let (right, decision) = (checked.map_err(ApiError::from), Request::ExpireToken(change));
    ask(right, parts.controller.as_ref(), decision, |answer| {
        let (error_code, expiry_timestamp_ms) = end(answer);
        ExpireDelegationTokenResponse { error_code, expiry_timestamp_ms, ..Default::default() }
    })
}

fn change(ctx: &RequestContext, hmac: Bytes, period_ms: i64) -> ChangeToken {
    ChangeToken { principal: ctx.rights.identity.principal.to_string(), hmac, period_ms }
}

/// The error code and the token's expiry timestamp.
fn end(answer: Result<Response, ApiError>) -> (i16, i64) {
    match answer {
        Ok(Response::TokenExpires(at)) => (ErrorCode::None.code(), at.as_millis()),
        other => (other.err().unwrap_or_else(mismatched).code.code(), NO_TIME),
    }
}

/// Handles DescribeDelegationToken, which brokers serve from the metadata.
pub(crate) fn describe(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: DescribeDelegationTokenRequest,
) -> Reply<DescribeDelegationTokenResponse> {
    let refused = |code: ErrorCode| {
        let error_code = code.code();
        Reply::Now(DescribeDelegationTokenResponse { error_code, ..Default::default() })
    };
    if let Err(code) = check_login(parts, ctx) {
        return refused(code);
    }
    let config = parts.node.config.load();
    let Some(rules) = &config.security.tokens else {
        return refused(ErrorCode::DelegationTokenAuthDisabled);
    };
    let key = TokenKey::new(&rules.secret);
    let owners: Option<Vec<String>> = request.owners.map(|owners| {
        owners.iter().map(|o| format!("{}:{}", o.principal_type, o.principal_name)).collect()
    });
    let image = parts.node.image.load();
    let tokens = image.delegation_tokens().iter().filter(|(id, token)| {
        let is_asked_for =
            owners.as_ref().is_none_or(|owners| owners.iter().any(|owner| concerns(token, owner)));
        is_asked_for && is_seen(ctx, id, token)
    });
    let tokens = tokens.map(|(id, token)| described(id, token, &key, ctx.version)).collect();
    Reply::Now(DescribeDelegationTokenResponse { tokens, ..Default::default() })
}

/// Whether the principal is the token's owner, its requester or one of its renewers.
fn concerns(token: &DelegationToken, principal: &str) -> bool {
    token.requester == principal || token.may_renew(principal)
}

/// Whether the client may describe a token, which also reveals its HMAC.
fn is_seen(ctx: &RequestContext, id: &str, token: &DelegationToken) -> bool {
    let rights = &ctx.rights;
    concerns(token, rights.identity.principal.as_str())
        || rights.allow(Operation::Describe, ResourceType::DelegationToken, id)
        || rights.allow(Operation::DescribeTokens, ResourceType::User, &token.owner)
}

fn described(
    id: &str,
    token: &DelegationToken,
    key: &TokenKey,
    version: i16,
) -> DescribedDelegationToken {
    let (principal_type, principal_name) = written(&token.owner);
    let renewer = |renewer: &String| {
        let (principal_type, principal_name) = written(renewer);
        DescribedDelegationTokenRenewer { principal_type, principal_name }
    };
    let mut described = DescribedDelegationToken {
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
        let (kind, name) = written(&token.requester);
        described.token_requester_principal_type = kind;
        described.token_requester_principal_name = name;
    }
    described
}
