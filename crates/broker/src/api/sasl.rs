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
use ottla_net::{Answer, ConnectionContext, Handled};
use ottla_protocol::sasl_authenticate_request::SaslAuthenticateRequest;
use ottla_protocol::sasl_authenticate_response::SaslAuthenticateResponse;
use ottla_protocol::sasl_handshake_request::SaslHandshakeRequest;
use ottla_protocol::sasl_handshake_response::SaslHandshakeResponse;
use ottla_telemetry::Sender;
use ottla_types::ErrorCode;

use crate::authentication::{Access, Exchange, Identity, Mechanism, Outcome, Proved, Step};
use crate::dispatch::{self, ClientSession};
use crate::parts::Parts;
use crate::request::RequestContext;
use crate::request_timer::RequestTimer;

/// Handles SaslHandshake.
pub(crate) fn handshake(
    parts: &Arc<Parts>,
    session: &mut ClientSession,
    ctx: RequestContext,
    mut body: Reader,
) -> Handled {
    let request = match SaslHandshakeRequest::decode(&mut body, ctx.version) {
        Ok(request) => request,
        Err(error) => return unreadable(&ctx, &error),
    };
    let timer = RequestTimer::start(parts, &ctx, Sender::Client);
    let now = parts.node.clock.now();
    let takes_login = session.access.lock().takes_login(session.renewed, now);
    let Some(login) = parts.authentication.sasl(&ctx.listener).filter(|_| takes_login) else {
        let response = SaslHandshakeResponse {
            error_code: ErrorCode::IllegalSaslState.code(),
            ..Default::default()
        };
        return Handled::Now(dispatch::answer(&ctx, response, timer));
    };
    let found = login.mechanism(&request.mechanism);
    let response = SaslHandshakeResponse {
        error_code: found.map_or(ErrorCode::UnsupportedSaslMechanism.code(), |_| 0),
        mechanisms: login.mechanisms().map(Str::from_static).collect(),
    };
    let answer = dispatch::answer(&ctx, response, timer);
    let Some(mechanism) = found else {
        Outcome::Failed.count(&parts.node.metrics, &ctx.listener);
        let reason =
            format!("failed authentication: unsupported SASL mechanism {:?}", &*request.mechanism);
        return Handled::Now(with_end(answer, reason));
    };
    let mut access = session.access.lock();
    let before = match &*access {
        Access::Granted { identity, mechanism, .. } => mechanism.map(|it| (identity.clone(), it)),
        Access::Expected | Access::Exchanging { .. } | Access::Refused(_) => None,
    };
    session.renewed = before.is_some().then_some(now);
    let exchange = Exchange::First(mechanism);
    *access = Access::Exchanging { exchange, mechanism, framed: 1 <= ctx.version, before };
    Handled::Now(answer)
}

/// Handles SaslAuthenticate.
pub(crate) fn authenticate(
    parts: &Arc<Parts>,
    session: &ClientSession,
    ctx: RequestContext,
    mut body: Reader,
) -> Handled {
    let request = match SaslAuthenticateRequest::decode(&mut body, ctx.version) {
        Ok(request) => request,
        Err(error) => return unreadable(&ctx, &error),
    };
    let mut timer = RequestTimer::start(parts, &ctx, Sender::Client);
    let Some(new_keys) = new_keys(parts, session, &ctx.connection, &request.auth_bytes) else {
        return answer(parts, session, &ctx, &request, timer);
    };
    timer.waits();
    let (parts, session) = (parts.clone(), session.clone());
    Handled::later(async move {
        new_keys.await;
        answer(&parts, &session, &ctx, &request, timer).answer().await
    })
}

fn answer(
    parts: &Parts,
    session: &ClientSession,
    ctx: &RequestContext,
    request: &SaslAuthenticateRequest,
    timer: RequestTimer,
) -> Handled {
    match advance(parts, session, &ctx.connection, &request.auth_bytes) {
        Ok((message, lifetime)) => {
            let lifetime = lifetime.map_or(0, |time| time.as_millis());
            let response = SaslAuthenticateResponse {
                auth_bytes: message.into(),
                session_lifetime_ms: i64::try_from(lifetime).unwrap_or(i64::MAX),
                ..Default::default()
            };
            Handled::Now(dispatch::answer(ctx, response, timer))
        }
        Err(refusal) => {
            let response = SaslAuthenticateResponse {
                error_code: refusal.code.code(),
                error_message: Some(Str::from(refusal.told)),
                ..Default::default()
            };
            let answer = with_end(dispatch::answer(ctx, response, timer), refusal.cause);
            later(parts.authentication.refusal_delay, answer)
        }
    }
}

/// Handles a raw SASL message, which has no request header. Returns `None` if the connection expects regular requests.
pub(crate) fn bare(
    parts: &Arc<Parts>,
    session: &ClientSession,
    connection: &Arc<ConnectionContext>,
    frame: &Bytes,
) -> Option<Handled> {
    if !matches!(&*session.access.lock(), Access::Exchanging { framed: false, .. }) {
        return None;
    }
    let Some(new_keys) = new_keys(parts, session, connection, frame) else {
        return Some(bare_answer(parts, session, connection, frame));
    };
    let (parts, session, connection) = (parts.clone(), session.clone(), connection.clone());
    let frame = frame.clone();
    Some(Handled::later(async move {
        new_keys.await;
        bare_answer(&parts, &session, &connection, &frame).answer().await
    }))
}

fn bare_answer(
    parts: &Parts,
    session: &ClientSession,
    connection: &ConnectionContext,
    frame: &Bytes,
) -> Handled {
    match advance(parts, session, connection, frame) {
        Ok((message, _)) => {
            let mut answer = Frame::default();
            answer.push(Part::Bytes(message.into()));
            Handled::Now(Answer::Send(answer))
        }
        Err(refusal) => {
            later(parts.authentication.refusal_delay, Answer::Close(refusal.cause.into()))
        }
    }
}

/// Returns a future that waits for a JWKS refresh, if the client's token is signed with an unknown key.
fn new_keys(
    parts: &Parts,
    session: &ClientSession,
    connection: &ConnectionContext,
    message: &[u8],
) -> Option<impl Future<Output = ()> + Send + use<>> {
    let begins = matches!(
        &*session.access.lock(),
        Access::Exchanging { exchange: Exchange::First(Mechanism::OAuth), .. }
    );
    let login = parts.authentication.sasl(&connection.listener).filter(|_| begins)?;
    let message = OAuthMessage::parse(message).ok()?;
    login.issuer()?.new_keys(message.token.expose(), parts.node.clock.both())
}

/// Maximum number of user name characters logged for a failed authentication.
const USER_SHOWN_MAX: usize = 256;

/// Why an authentication failed.
struct Refusal {
    code: ErrorCode,
    /// The error message for the client.
    told: String,
    /// The reason for the broker's log.
    cause: String,
}

impl Refusal {
    fn new(told: impl Into<String>, cause: &str) -> Self {
        let code = ErrorCode::SaslAuthenticationFailed;
        Self { code, told: told.into(), cause: format!("failed authentication: {cause}") }
    }
}

/// Processes the client's next SASL message. Returns the broker's reply and, once the client is authenticated, the
/// session lifetime if it is limited.
fn advance(
    parts: &Parts,
    session: &ClientSession,
    connection: &ConnectionContext,
    message: &[u8],
) -> Result<(Vec<u8>, Option<Duration>), Refusal> {
    let mut access = session.access.lock();
    let is_again = matches!(*access, Access::Exchanging { before: Some(_), .. });
    let stepped = step(parts, &mut access, connection, message);
    let outcome = match (&*access, is_again) {
        (Access::Exchanging { .. }, _) => return stepped,
        (Access::Granted { .. }, false) => Outcome::Succeeded,
        (Access::Granted { .. }, true) => Outcome::Reauthenticated,
        (_, false) => Outcome::Failed,
        (_, true) => Outcome::ReauthenticationFailed,
    };
    outcome.count(&parts.node.metrics, &connection.listener);
    stepped
}

fn step(
    parts: &Parts,
    access: &mut Access,
    connection: &ConnectionContext,
    message: &[u8],
) -> Result<(Vec<u8>, Option<Duration>), Refusal> {
    // This state remains if the step fails, so a client gets one attempt per connection even if it has pipelined more.
    let refused =
        Access::Refused("authentication has already failed on this connection".to_owned());
    let Access::Exchanging { exchange, mechanism, framed, before } =
        std::mem::replace(access, refused)
    else {
        let text = "SaslAuthenticate request received without a preceding SaslHandshake request";
        return Err(Refusal { code: ErrorCode::IllegalSaslState, ..Refusal::new(text, text) });
    };
    if let Some((_, earlier)) = before.as_ref().filter(|(_, earlier)| *earlier != mechanism) {
        let (name, earlier) = (mechanism.name(), earlier.name());
        let text = format!(
            "SASL mechanism '{name}' requested by client is not supported for re-authentication of mechanism '{earlier}'"
        );
        return Err(Refusal::new(text.clone(), &text));
    }
    let authentication = &parts.authentication;
    let login = authentication.sasl(&connection.listener);
    let Some(login) = login.filter(|login| login.mechanism(mechanism.name()).is_some()) else {
        let text = format!("SASL mechanism {} is no longer enabled", mechanism.name());
        return Err(Refusal::new(text.clone(), &text));
    };
    let (image, nonce) = (parts.node.image.load(), ottla_sys::random_bytes());
    let now = parts.node.clock.both();
    let known = authentication.known((&login, mechanism), &image, nonce, now.wall);
    let user = exchange.claimed_user(message);
    let step = exchange.step(message, &known);
    let (proved, answer) = match step {
        Ok(Step::Next(exchange, answer)) => {
            *access = Access::Exchanging { exchange, mechanism, framed, before };
            return Ok((answer, None));
        }
        Ok(Step::Done(proved, answer)) => (proved, answer),
        Err(refused) => {
            let user =
                user.map(|user| format!(", user {user:.USER_SHOWN_MAX$}")).unwrap_or_default();
            let cause = format!("{} ({}{user})", refused.cause(), mechanism.name());
            return Err(Refusal::new(refused.to_string(), &cause));
        }
    };
    let Proved { principal, by_token, expires } = proved;
    if let Some((before, _)) = before.filter(|(before, _)| before.principal != principal) {
        let text = format!(
            "Cannot change principals during re-authentication from {} to {principal}",
            before.principal
        );
        return Err(Refusal::new(text.clone(), &text));
    }
    let lifetime = login.lifetime(mechanism, expires, now.wall);
    let host = ottla_auth::host_name(connection.peer.ip());
    let identity = Arc::new(Identity { principal, by_token, host });
    let until = lifetime.map(|time| now.mono.after(time));
    *access = Access::Granted { identity, until, mechanism: Some(mechanism) };
    Ok((answer, lifetime))
}

/// Closes the connection after sending the response.
fn with_end(answer: Answer, reason: String) -> Answer {
    match answer {
        Answer::Send(parts) => Answer::SendAndClose(parts, reason.into()),
        other => other,
    }
}

fn later(pause: Duration, answer: Answer) -> Handled {
    Handled::later(async move {
        tokio::time::sleep(pause).await;
        answer
    })
}

fn unreadable(ctx: &RequestContext, error: &ottla_codec::DecodeError) -> Handled {
    Handled::Now(Answer::Close(
        format!("failed to decode {} request: {error}", ctx.api.name()).into(),
    ))
}
