//! The JSON API below `/console/api/`. Every call is a POST. It is private to the console's own page.

mod cluster;
mod commands;
mod groups;
mod produce;
mod records;
mod schemas;
mod status;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use ottla_admin::mirror::fetch_reports;
use ottla_admin::{Exit, Failure};
use ottla_client::ClientError;
use ottla_config::ConsoleMode;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::routes::Console;
use crate::session::Caller;
use crate::{guard, sign_in};

pub(crate) use commands::Job;
pub(crate) use groups::{LagHistories, sample_lags};

const TIMEOUT: Duration = Duration::from_secs(45);
const BODY_MAX: usize = 64 << 10;
/// The limit for a request with a position in each partition, and a schema.
const SCAN_BODY_MAX: usize = 4 << 20;
/// The limit for a request with a record.
const RECORD_BODY_MAX: usize = 16 << 20;
/// How much more memory than its text a request may take, when it is parsed and copied.
const REQUEST_EXPANSION: usize = 8;
/// Smaller requests and responses are bounded by the number of connections alone.
const UNCOUNTED_BYTES_MAX: usize = 256 << 10;
/// JavaScript's `Number.MAX_SAFE_INTEGER`.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

pub(crate) type ApiResult = Result<Value, ApiError>;

/// A failed call.
#[derive(Debug)]
pub(crate) struct ApiError {
    status: StatusCode,
    pub(crate) failure: Failure,
}

pub(crate) async fn handle(
    console: &Arc<Console>,
    name: &str,
    request: &Parts,
    body: Body,
) -> Result<Response, ApiError> {
    let with_cookie =
        |cookie| ([(header::SET_COOKIE, cookie)], json_response(Value::Null)).into_response();
    let call = async {
        match name {
            "session" => sign_in::describe_session(console, request).map(json_response),
            "sign-in" => {
                let credentials = read_json(body, BODY_MAX).await?;
                sign_in::sign_in(console, request, credentials).await.map(with_cookie)
            }
            "sign-out" => Ok(with_cookie(sign_in::sign_out(console, request))),
            _ => handle_signed_in(console, name, request, body).await,
        }
    };

    let result = tokio::time::timeout(TIMEOUT, call).await.unwrap_or_else(|_| {
        let message = format!("timed out after {} seconds", TIMEOUT.as_secs());
        Err(Failure::new(Exit::Connection, message)
            .with_hint("A change may still have been applied.")
            .into())
    });
    result.map_err(|error| explain_unreachable(console, error))
}

async fn handle_signed_in(
    console: &Arc<Console>,
    name: &str,
    request: &Parts,
    body: Body,
) -> Result<Response, ApiError> {
    let session = sign_in::find_session(console, request)?.ok_or_else(ApiError::signed_out)?;
    if session.is_revoked().await {
        sign_in::sign_out(console, request);
        return Err(ApiError::signed_out());
    }

    // Permits are granted in order, and the session's comes first, so one user cannot take them all.
    let _permits = (session.requests.acquire().await, console.requests.acquire().await);
    let size = body.size_hint().upper().and_then(|it| usize::try_from(it).ok());
    let size = size.unwrap_or(usize::MAX).min(body_limit(name));
    let request_buffer = reserve_request(console, size)?;

    let mut caller = session.caller();
    caller.browser = guard::peer_address(request);
    let value = Box::pin(dispatch(console, &caller, name, body)).await?;
    drop(request_buffer);
    counted_response(&console.buffers, value)
}

/// The client's hint is to start a broker, which is wrong if that broker serves this page.
fn explain_unreachable(console: &Console, error: ApiError) -> ApiError {
    let addresses = error.failure.message.strip_prefix("no broker is reachable at ");

    match addresses {
        Some(addresses) if console.settings.is_in_broker => {
            let message = format!(
                "the console cannot reach its own broker at the advertised address {addresses}"
            );
            let hint = "Correct advertised.listeners, or select another listener with ottla.console.listener.name.";
            Failure::new(Exit::Connection, message).with_hint(hint).into()
        }
        _ => error,
    }
}

fn body_limit(name: &str) -> usize {
    match name {
        "produce" => RECORD_BODY_MAX,
        "record" | "records" | "resend" | "schemas" => SCAN_BODY_MAX,
        _ => BODY_MAX,
    }
}

async fn dispatch(console: &Console, session: &Caller<'_>, name: &str, body: Body) -> ApiResult {
    let limit = body_limit(name);

    match name {
        "command" => commands::run(console, session, read_json(body, limit).await?).await,
        "job-start" => commands::start_job(console, session, read_json(body, limit).await?),
        "job-dismiss" => commands::dismiss_job(console, session),
        "job" => Ok(commands::describe_job(session)),
        "cluster" => cluster::describe(session).await,
        "disks" => cluster::disks(session).await,
        "mirrors" => Ok(json!(Box::pin(fetch_reports(&session.admin())).await?)),
        "reassignments" => cluster::reassignments(session).await,
        "topics" => topics::list(session, read_json(body, limit).await?).await,
        "topic" => topics::describe(session, read_json(body, limit).await?).await,
        "topic-groups" => groups::of_topics(session, read_json(body, limit).await?).await,
        "group" => groups::describe(console, session, read_json(body, limit).await?).await,
        "group-lags" => Ok(groups::lags(session, read_json(body, limit).await?).await),
        "group-history" => status::group_history(session, read_json(body, limit).await?).await,
        "status" => status::of_brokers(session, read_json(body, limit).await?).await,
        "records" => records::scan(console, session, read_json(body, limit).await?).await,
        "record" => records::get(console, session, read_json(body, limit).await?).await,
        "schemas" => {
            Box::pin(schemas::query(console, session, read_json(body, limit).await?)).await
        }
        "produce" => produce::produce(console, session, read_json(body, limit).await?).await,
        "resend" => {
            Box::pin(produce::resend(console, session, read_json(body, limit).await?)).await
        }
        _ => Err(Failure::new(Exit::NotFound, "no such API call").into()),
    }
}

/// Must be called before anything that changes the cluster. It logs the browser's address, which the brokers do not see.
fn ensure_writable(console: &Console, session: &Caller<'_>, action: &str) -> Result<(), ApiError> {
    if !matches!(console.settings.mode, ConsoleMode::Local | ConsoleMode::ReadWrite) {
        return Err(ApiError::denied("this console is read-only"));
    }

    let browser = session.browser.map(tracing::field::display);
    tracing::info!(browser, user = session.user, action, "a console user requests a change");
    Ok(())
}

async fn read_json<T: DeserializeOwned>(body: Body, limit: usize) -> Result<T, ApiError> {
    let bytes = axum::body::to_bytes(body, limit).await;
    let bytes = bytes.map_err(|_| {
        ApiError::invalid(format!("the request is incomplete or larger than {} KiB", limit >> 10))
    })?;
    // The parser's message could quote a password.
    serde_json::from_slice(&bytes).map_err(|error| {
        ApiError::invalid(format!("the request is malformed at column {}", error.column()))
    })
}

const JSON: [(header::HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];

fn json_text(mut value: Value) -> String {
    quote_large_integers(&mut value);
    value.to_string()
}

fn json_response(value: Value) -> Response {
    (JSON, json_text(value)).into_response()
}

fn reserve_request(console: &Console, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
    let bytes_max = console.buffered_bytes_max / REQUEST_EXPANSION;
    if bytes > bytes_max {
        return Err(ApiError::invalid(format!(
            "this node has only enough memory for requests of {bytes_max} bytes; use `ottla produce` for a larger record"
        )));
    }

    reserve(&console.buffers, bytes * REQUEST_EXPANSION)
}

fn reserve(buffers: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
    let permits =
        if bytes <= UNCOUNTED_BYTES_MAX { 0 } else { u32::try_from(bytes).unwrap_or(u32::MAX) };
    let permit = buffers.clone().try_acquire_many_owned(permits);
    permit
        .map_err(|_| ApiError::unavailable("the console is transferring too much data; try again"))
}

/// A response that counts against `buffers` until it has been sent, which a slow browser delays.
fn counted_response(buffers: &Arc<Semaphore>, mut value: Value) -> Result<Response, ApiError> {
    struct Counted {
        text: Vec<u8>,
        _permit: OwnedSemaphorePermit,
    }
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.text
        }
    }

    // The size is measured first, so that a response that does not fit is never built.
    quote_large_integers(&mut value);
    let mut size = ByteCount(0);
    serde_json::to_writer(&mut size, &value).expect("counting cannot fail");
    let permit = reserve(buffers, size.0)?;

    let mut text = Vec::with_capacity(size.0);
    serde_json::to_writer(&mut text, &value).expect("writing to memory cannot fail");
    Ok((JSON, Bytes::from_owner(Counted { text, _permit: permit })).into_response())
}

struct ByteCount(usize);

impl std::io::Write for ByteCount {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Turns the integers that JavaScript would round into strings.
fn quote_large_integers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(quote_large_integers),
        Value::Object(fields) => fields.values_mut().for_each(quote_large_integers),
        Value::Number(number) => {
            let magnitude = number.as_u64().or_else(|| number.as_i64().map(i64::unsigned_abs));
            if magnitude.is_some_and(|it| it > SAFE_INTEGER_MAX) {
                *value = Value::String(number.to_string());
            }
        }
        _ => {}
    }
}

/// The wall clock, in milliseconds since the Unix epoch.
fn now_ms() -> i64 {
    chrono::Utc::now().timestamp_millis()
}

impl ApiError {
    pub(crate) fn denied(message: impl Into<String>) -> Self {
        Failure::new(Exit::Denied, message).into()
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Failure::usage(message).into()
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Failure::new(Exit::Connection, message).into()
    }

    /// Not 401, which would make the browser forget the HTTP listener's Basic credentials.
    fn signed_out() -> Self {
        let failure = Failure::new(Exit::Denied, "you are not signed in");
        Self { status: StatusCode::PRECONDITION_REQUIRED, failure }
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        let status = match failure.exit {
            Exit::Usage => StatusCode::BAD_REQUEST,
            Exit::Denied => StatusCode::FORBIDDEN,
            Exit::NotFound => StatusCode::NOT_FOUND,
            Exit::Connection => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::CONFLICT,
        };
        Self { status, failure }
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        Failure::from(error).into()
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, json_response(json!(self.failure))).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsent_responses_are_limited_in_total() {
        let buffers = Arc::new(Semaphore::new(3 << 19));
        let respond = |bytes| counted_response(&buffers, json!("a".repeat(bytes)));
        let unsent = respond(1 << 20).unwrap();
        assert!(respond(1 << 20).is_err() && respond(1_000).is_ok());
        drop(unsent);
        assert!(respond(1 << 20).is_ok());
    }

    #[test]
    fn integers_that_javascript_would_round_become_strings() {
        let mut value = json!({"a": [SAFE_INTEGER_MAX, SAFE_INTEGER_MAX + 1, i64::MIN, -1, 1e300]});
        quote_large_integers(&mut value);
        let expected =
            json!({"a": [SAFE_INTEGER_MAX, "9007199254740992", "-9223372036854775808", -1, 1e300]});
        assert_eq!(value, expected);
    }
}
