//! SaslHandshake (17) and SaslAuthenticate (36): SASL authentication.
//!
//! SaslHandshake selects the mechanism. The mechanism's messages follow in SaslAuthenticate requests or, after a
//! version 0 handshake, as raw frames without headers. A failure is reported after a delay, to slow down password
//! guessing, and the connection is closed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_auth::OAuthMessage;
use ottla_codec::{Message, Part, Parts as Frame, Reader, Str};
use ottla_net::{ConnectionContext, Handled, ServiceResponse};
use ottla_protocol::sasl_authenticate_request::SaslAuthenticateRequest;
use ottla_protocol::sasl_authenticate_response::SaslAuthenticateResponse;
use ottla_protocol::sasl_handshake_request::SaslHandshakeRequest;
use ottla_protocol::sasl_handshake_response::SaslHandshakeResponse;
use ottla_telemetry::RequestSender;
use ottla_types::ErrorCode;

use crate::authentication::{
    AuthOutcome, AuthState, AuthenticatedUser, ClientIdentity, ExchangeStep, Mechanism,
    SaslExchange,
};
use crate::dispatch::{self, ClientSession};
use crate::parts::NodeParts;
use crate::request::RequestContext;
use crate::request_timer::RequestTimer;

pub(crate) fn handshake(
    parts: &Arc<NodeParts>,
    session: &mut ClientSession,
    ctx: RequestContext,
    mut body: Reader,
) -> Handled {
    let request = match SaslHandshakeRequest::decode(&mut body, ctx.version) {
        Ok(request) => request,
        Err(error) => return decode_failure(&ctx, &error),
    };
    let timer = RequestTimer::start(parts, &ctx, RequestSender::Client);

    let now = parts.node.clock.now();
    let accepts_handshake = session.auth_state.lock().accepts_handshake(session.last_reauth, now);
    let listener_auth = match parts.authentication.sasl_listener_auth(&ctx.listener) {
        Some(listener_auth) if accepts_handshake => listener_auth,
        _ => {
            let response = SaslHandshakeResponse {
                error_code: ErrorCode::IllegalSaslState.code(),
                ..Default::default()
            };
            return Handled::Now(dispatch::encode_response(&ctx, response, timer));
        }
    };

    let selected = listener_auth.mechanism(&request.mechanism);
    let response = SaslHandshakeResponse {
        error_code: selected.map_or(ErrorCode::UnsupportedSaslMechanism.code(), |_| 0),
        mechanisms: listener_auth.mechanisms().map(Str::from_static).collect(),
    };
    let reply = dispatch::encode_response(&ctx, response, timer);
    let Some(mechanism) = selected else {
        AuthOutcome::Failed.record(&parts.node.metrics, &ctx.listener);
        let reason =
            format!("failed authentication: unsupported SASL mechanism {:?}", &*request.mechanism);
        return Handled::Now(send_then_close(reply, reason));
    };

    // If the client is re-authenticating, keep its identity and mechanism to compare them with the new ones.
    let mut auth_state = session.auth_state.lock();
    let previous = match &*auth_state {
        AuthState::Authenticated { identity, mechanism, .. } => {
            mechanism.map(|mechanism| (identity.clone(), mechanism))
        }
        AuthState::AwaitingHandshake | AuthState::Exchanging { .. } | AuthState::Failed(_) => None,
    };

    session.last_reauth = previous.is_some().then_some(now);
    let exchange = SaslExchange::First(mechanism);
    *auth_state = AuthState::Exchanging { exchange, mechanism, framed: ctx.version >= 1, previous };
    Handled::Now(reply)
}

pub(crate) fn authenticate(
    parts: &Arc<NodeParts>,
    session: &ClientSession,
    ctx: RequestContext,
    mut body: Reader,
) -> Handled {
    let request = match SaslAuthenticateRequest::decode(&mut body, ctx.version) {
        Ok(request) => request,
        Err(error) => return decode_failure(&ctx, &error),
    };
    let mut timer = RequestTimer::start(parts, &ctx, RequestSender::Client);
    let Some(key_refresh) =
        wait_for_key_refresh(parts, session, &ctx.connection, &request.auth_bytes)
    else {
        return auth_response(parts, session, &ctx, &request, timer);
    };
    timer.end_local_time();
    let parts = parts.clone();
    let session = session.clone();
    Handled::later(async move {
        key_refresh.await;
        auth_response(&parts, &session, &ctx, &request, timer).answer().await
    })
}

fn auth_response(
    parts: &NodeParts,
    session: &ClientSession,
    ctx: &RequestContext,
    request: &SaslAuthenticateRequest,
    timer: RequestTimer,
) -> Handled {
    match advance_and_record_outcome(parts, session, &ctx.connection, &request.auth_bytes) {
        Ok((message, lifetime)) => {
            let lifetime = lifetime.map_or(0, |time| time.as_millis());
            let response = SaslAuthenticateResponse {
                auth_bytes: message.into(),
                session_lifetime_ms: i64::try_from(lifetime).unwrap_or(i64::MAX),
                ..Default::default()
            };
            Handled::Now(dispatch::encode_response(ctx, response, timer))
        }
        Err(failure) => {
            let response = SaslAuthenticateResponse {
                error_code: failure.code.code(),
                error_message: Some(Str::from(failure.client_message)),
                ..Default::default()
            };
            let auth_response =
                send_then_close(dispatch::encode_response(ctx, response, timer), failure.cause);
            send_delayed(parts.authentication.failure_delay, auth_response)
        }
    }
}

/// Handles a raw SASL message, which has no request header. Returns `None` if the connection expects regular requests.
pub(crate) fn handle_raw_frame(
    parts: &Arc<NodeParts>,
    session: &ClientSession,
    connection: &Arc<ConnectionContext>,
    frame: &Bytes,
) -> Option<Handled> {
    if !matches!(&*session.auth_state.lock(), AuthState::Exchanging { framed: false, .. }) {
        return None;
    }
    let Some(key_refresh) = wait_for_key_refresh(parts, session, connection, frame) else {
        return Some(handle_raw_message(parts, session, connection, frame));
    };
    let parts = parts.clone();
    let session = session.clone();
    let connection = connection.clone();
    let frame = frame.clone();
    Some(Handled::later(async move {
        key_refresh.await;
        handle_raw_message(&parts, &session, &connection, &frame).answer().await
    }))
}

fn handle_raw_message(
    parts: &NodeParts,
    session: &ClientSession,
    connection: &ConnectionContext,
    frame: &Bytes,
) -> Handled {
    match advance_and_record_outcome(parts, session, connection, frame) {
        Ok((message, _)) => {
            let mut response = Frame::default();
            response.push(Part::Bytes(message.into()));
            Handled::Now(ServiceResponse::Send(response))
        }
        Err(failure) => send_delayed(
            parts.authentication.failure_delay,
            ServiceResponse::Close(failure.cause.into()),
        ),
    }
}

/// Returns a future that waits for a JWKS refresh, if the client's token is signed with an unknown key.
fn wait_for_key_refresh(
    parts: &NodeParts,
    session: &ClientSession,
    connection: &ConnectionContext,
    message: &[u8],
) -> Option<impl Future<Output = ()> + Send + use<>> {
    let is_first_oauth_message = matches!(
        &*session.auth_state.lock(),
        AuthState::Exchanging { exchange: SaslExchange::First(Mechanism::OAuth), .. }
    );
    let listener_auth = parts.authentication.sasl_listener_auth(&connection.listener)?;
    if !is_first_oauth_message {
        return None;
    }

    let message = OAuthMessage::parse(message).ok()?;
    listener_auth
        .issuer()?
        .wait_for_new_keys(message.token.expose(), parts.node.clock.mono_and_wall())
}

/// Maximum number of user name characters logged for a failed authentication.
const MAX_LOGGED_USER_CHARS: usize = 256;

/// Why an authentication failed.
struct AuthFailure {
    code: ErrorCode,
    /// The error message for the client.
    client_message: String,
    /// The reason for the broker's log.
    cause: String,
}

impl AuthFailure {
    fn new(client_message: impl Into<String>, cause: &str) -> Self {
        let code = ErrorCode::SaslAuthenticationFailed;
        Self {
            code,
            client_message: client_message.into(),
            cause: format!("failed authentication: {cause}"),
        }
    }

    /// A failure whose cause is also sent to the client.
    fn disclosed(cause: &str) -> Self {
        Self::new(cause, cause)
    }
}

/// Processes the client's next SASL message. Returns the broker's reply and, once the client is authenticated, the
/// session lifetime if it is limited.
fn advance_and_record_outcome(
    parts: &NodeParts,
    session: &ClientSession,
    connection: &ConnectionContext,
    message: &[u8],
) -> Result<(Vec<u8>, Option<Duration>), AuthFailure> {
    let mut auth_state = session.auth_state.lock();
    let is_reauth = matches!(*auth_state, AuthState::Exchanging { previous: Some(_), .. });
    let result = advance_exchange(parts, &mut auth_state, connection, message);
    let outcome = match (&*auth_state, is_reauth) {
        (AuthState::Exchanging { .. }, _) => return result,
        (AuthState::Authenticated { .. }, false) => AuthOutcome::Succeeded,
        (AuthState::Authenticated { .. }, true) => AuthOutcome::Reauthenticated,
        (_, false) => AuthOutcome::Failed,
        (_, true) => AuthOutcome::ReauthenticationFailed,
    };
    outcome.record(&parts.node.metrics, &connection.listener);
    result
}

/// Like [`advance_and_record_outcome`], without the metrics.
fn advance_exchange(
    parts: &NodeParts,
    auth_state: &mut AuthState,
    connection: &ConnectionContext,
    message: &[u8],
) -> Result<(Vec<u8>, Option<Duration>), AuthFailure> {
    // Set `Failed` up front and overwrite it only on success, so that pipelined requests get no second attempt.
    let failure =
        AuthState::Failed("authentication has already failed on this connection".to_owned());
    let AuthState::Exchanging { exchange, mechanism, framed, previous } =
        std::mem::replace(auth_state, failure)
    else {
        let text = "SaslAuthenticate request received without a preceding SaslHandshake request";
        return Err(AuthFailure {
            code: ErrorCode::IllegalSaslState,
            ..AuthFailure::disclosed(text)
        });
    };

    // `previous` is set during re-authentication, which may change neither the mechanism nor the principal.
    if let Some((_, previous_mechanism)) = &previous
        && *previous_mechanism != mechanism
    {
        let name = mechanism.name();
        let previous_mechanism = previous_mechanism.name();
        let text = format!(
            "SASL mechanism '{name}' requested by client is not supported for re-authentication of mechanism '{previous_mechanism}'"
        );
        return Err(AuthFailure::disclosed(&text));
    }

    let authentication = &parts.authentication;
    let listener_auth = authentication.sasl_listener_auth(&connection.listener);
    let Some(listener_auth) =
        listener_auth.filter(|listener_auth| listener_auth.mechanism(mechanism.name()).is_some())
    else {
        let text = format!("SASL mechanism {} is no longer enabled", mechanism.name());
        return Err(AuthFailure::disclosed(&text));
    };

    let image = parts.node.image.load();
    let nonce = ottla_sys::random_bytes();
    let now = parts.node.clock.mono_and_wall();
    let context =
        authentication.exchange_context(&listener_auth, mechanism, &image, nonce, now.wall);
    // Read the user name for the failure log now, because the step consumes the exchange.
    let claimed_user = exchange.claimed_user(message);
    let (authenticated, response) = match exchange.step(message, &context) {
        Ok(ExchangeStep::Next(exchange, response)) => {
            *auth_state = AuthState::Exchanging { exchange, mechanism, framed, previous };
            return Ok((response, None));
        }
        Ok(ExchangeStep::Done(authenticated, response)) => (authenticated, response),
        Err(failure) => {
            let user = claimed_user
                .map(|user| format!(", user {user:.MAX_LOGGED_USER_CHARS$}"))
                .unwrap_or_default();
            let cause = format!("{} ({}{user})", failure.cause(), mechanism.name());
            return Err(AuthFailure::new(failure.to_string(), &cause));
        }
    };

    let AuthenticatedUser { principal, by_token, expires } = authenticated;
    if let Some((previous_identity, _)) = previous
        && previous_identity.principal != principal
    {
        let text = format!(
            "Cannot change principals during re-authentication from {} to {principal}",
            previous_identity.principal
        );
        return Err(AuthFailure::disclosed(&text));
    }

    let lifetime = listener_auth.session_lifetime(mechanism, expires, now.wall);
    let host = ottla_auth::host_name(connection.peer.ip());
    let identity = Arc::new(ClientIdentity { principal, by_token, host });
    let expires_at = lifetime.map(|time| now.mono.after(time));
    *auth_state = AuthState::Authenticated { identity, expires_at, mechanism: Some(mechanism) };
    Ok((response, lifetime))
}

/// Closes the connection after sending the response.
fn send_then_close(response: ServiceResponse, reason: String) -> ServiceResponse {
    match response {
        ServiceResponse::Send(parts) => ServiceResponse::SendAndClose(parts, reason.into()),
        other => other,
    }
}

fn send_delayed(delay: Duration, response: ServiceResponse) -> Handled {
    Handled::later(async move {
        tokio::time::sleep(delay).await;
        response
    })
}

fn decode_failure(ctx: &RequestContext, error: &ottla_codec::DecodeError) -> Handled {
    Handled::Now(ServiceResponse::Close(
        format!("failed to decode {} request: {error}", ctx.api.name()).into(),
    ))
}
