//! Signing in and out. The brokers check the credentials; the browser keeps only a random cookie.

use std::sync::Arc;
use std::time::Duration;

use axum::http::header;
use axum::http::request::Parts;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ottla_admin::{Exit, Failure};
use ottla_auth::ScramMechanism;
use ottla_client::{ClientOptions, Login};
use ottla_config::ConsoleMode;
use ottla_types::Secret;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::time::Instant;

use crate::api::ApiError;
use crate::guard;
use crate::routes::Console;
use crate::session::{Session, SessionKey};

/// Slows down guessing. The brokers add `connection.failed.authentication.delay.ms`.
const FAILURE_DELAY: Duration = Duration::from_millis(250);

#[derive(Deserialize)]
pub(crate) struct Credentials {
    #[serde(default)]
    user: String,
    /// The password, or the access code.
    password: String,
    #[serde(default)]
    mechanism: String,
}

/// Returns the request's session; `None` if the user must sign in.
pub(crate) fn find_session(
    console: &Console,
    request: &Parts,
) -> Result<Option<Arc<Session>>, ApiError> {
    let now = Instant::now();
    let settings = &console.settings;
    let needs_sign_in = settings.cluster.requires_sign_in() || settings.access_code.is_some();

    // A listener with authentication may have been added since the shared session started.
    for key in cookie_keys(request).chain((!needs_sign_in).then_some(None)) {
        if let Some(session) = console.sessions.lock().get(&key, now) {
            return Ok(Some(session));
        }
    }
    if needs_sign_in {
        return Ok(None);
    }

    let mut listeners = listeners(console)?.into_iter();
    let Some((options, _)) = listeners.next().filter(|(_, mechanisms)| mechanisms.is_empty())
    else {
        return Ok(None);
    };

    let shared = Arc::new(Session::new(None, options));
    console.sessions.lock().insert(None, shared.clone(), now);
    Ok(Some(shared))
}

fn listeners(console: &Console) -> Result<Vec<(ClientOptions, Vec<String>)>, ApiError> {
    console.settings.cluster.listeners().map_err(ApiError::unavailable)
}

/// The mechanisms of all listeners, with those that only the first has last: it is usually the brokers' own.
fn offered_mechanisms(listeners: &[(ClientOptions, Vec<String>)]) -> Vec<String> {
    let mut offered = Vec::new();

    for mechanism in listeners.iter().skip(1).chain(listeners.first()).flat_map(|(_, it)| it) {
        if !offered.contains(mechanism) {
            offered.push(mechanism.clone());
        }
    }
    offered
}

/// What the page needs before it shows a view or the sign-in form.
pub(crate) fn describe_session(console: &Console, request: &Parts) -> Result<Value, ApiError> {
    let settings = &console.settings;
    let Some(session) = find_session(console, request)? else {
        let mechanisms = offered_mechanisms(&listeners(console)?);
        return Ok(
            json!({"signedIn": false, "mechanisms": mechanisms, "clusterName": settings.cluster_name}),
        );
    };
    let brokers = Vec::from_iter(session.options.bootstrap.iter().map(ToString::to_string));
    Ok(json!({
        "signedIn": true,
        "user": session.user,
        "clusterName": settings.cluster_name,
        "canSignOut": session.user.is_some() || settings.access_code.is_some(),
        "readOnly": settings.mode == ConsoleMode::ReadOnly,
        "brokers": brokers.join(","),
        "hasSchemaRegistry": settings.schema_registry.is_some(),
        "version": env!("CARGO_PKG_VERSION"),
    }))
}

/// Starts a session, and returns the `Set-Cookie` header for it.
pub(crate) async fn sign_in(
    console: &Console,
    request: &Parts,
    credentials: Credentials,
) -> Result<String, ApiError> {
    let _permit = console.sign_ins.acquire().await;
    let browser = guard::peer_address(request).map(tracing::field::display);
    let session = authenticate(console, credentials).await;

    match &session {
        Ok(session) => tracing::info!(browser, user = session.user, "signed in to the console"),
        Err(error) => {
            // The name is not logged, because people type their password there by mistake.
            tracing::info!(
                browser,
                reason = error.failure.message,
                "failed to sign in to the console"
            );
            tokio::time::sleep(FAILURE_DELAY).await;
        }
    }

    let token = URL_SAFE_NO_PAD.encode(ottla_sys::random_bytes::<32>());
    console.sessions.lock().insert(key_of(&token), Arc::new(session?), Instant::now());
    Ok(cookie(console, request, &token))
}

async fn authenticate(console: &Console, credentials: Credentials) -> Result<Session, ApiError> {
    let Credentials { user, password, mechanism } = credentials;
    let password = Secret::from(password);
    let listeners = listeners(console)?;
    let mechanisms = offered_mechanisms(&listeners);

    if mechanisms.is_empty() {
        // Without SASL, the password is the console's access code.
        let is_correct = |code: &Secret| {
            code.expose().as_bytes().ct_eq(password.expose().trim().as_bytes()).into()
        };

        return match listeners.into_iter().next() {
            Some((options, _)) if console.settings.access_code.as_ref().is_some_and(is_correct) => {
                Ok(Session::new(None, options))
            }
            _ => Err(ApiError::denied(
                "the access code is wrong; `ottla console` printed it when it started",
            )),
        };
    }

    let login = match ScramMechanism::from_name(&mechanism) {
        Some(mechanism) => {
            Login::Scram { mechanism, user: user.clone(), password, is_token: false }
        }
        None => Login::Plain { user: user.clone(), password },
    };

    // Try each listener that offers the mechanism. The initial error remains if there is none.
    let mut error =
        ApiError::invalid(format!("the mechanism must be one of {}", mechanisms.join(", ")));
    for (mut options, _) in
        listeners.into_iter().filter(|(_, offered)| offered.contains(&mechanism))
    {
        options.connection.login = Some(login.clone());
        let session = Session::new(Some(user.clone()), options);

        let connected = session.caller().admin().client().connect_to_any_broker().await;
        match connected {
            Ok(_) => return Ok(session),
            // Keep an earlier rejection, which says more than an unreachable listener.
            Err(_) if error.failure.exit == Exit::Denied => {}
            // The hints are about client config files.
            Err(failed) => error = Failure { hint: None, ..failed.into() }.into(),
        }
    }
    Err(error)
}

/// Ends the request's session, and returns the `Set-Cookie` header that deletes its cookie.
pub(crate) fn sign_out(console: &Console, request: &Parts) -> String {
    cookie_keys(request).for_each(|key| console.sessions.lock().remove(&key));
    cookie(console, request, "") + "; Max-Age=0"
}

/// Without a `Path`, the cookie is sent only to the directory of the request that set it, which is the API.
fn cookie(console: &Console, request: &Parts, token: &str) -> String {
    let origin = request.headers.get(header::ORIGIN);
    let is_encrypted = console.settings.is_encrypted
        || origin.is_some_and(|it| it.as_bytes().starts_with(b"https:"));
    let secure = if is_encrypted { "; Secure" } else { "" };
    format!("{}={token}; HttpOnly; SameSite=Strict{secure}", cookie_name(request))
}

/// Browsers share cookies between the ports of a host, so two consoles need different names.
fn cookie_name(request: &Parts) -> String {
    format!(
        "ottla-console-{}",
        guard::host_header(request).and_then(|it| it.port_u16()).unwrap_or(0)
    )
}

fn cookie_keys(request: &Parts) -> impl Iterator<Item = SessionKey> {
    let name = cookie_name(request);
    let lines = request.headers.get_all(header::COOKIE).into_iter();
    // Other applications' cookies may not be ASCII.
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let pairs = pairs.filter_map(|pair| std::str::from_utf8(pair).ok()?.trim().split_once('='));
    pairs.filter(move |(key, _)| *key == name).map(|(_, token)| key_of(token))
}

fn key_of(token: &str) -> SessionKey {
    Some(Sha256::digest(token).into())
}
