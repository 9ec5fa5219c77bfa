//! Turns one HTTP request into its response.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Method, Response, StatusCode};
use ottla_config::{ConsoleConfig, RegistryConfig};
use ottla_metrics::{label, table};
use ottla_net::TlsPeer;
use ottla_registry::limits::BODY_BYTES_MAX;
use ottla_registry::{ApiError, Request, RequestKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::headers;
use crate::api::{Api, Call, code, internal_error};
use crate::context::Context;
use crate::{AuthenticationError, Caller, ClientCredentials, Security};

/// The memory for the bodies of all requests and responses, beyond their uncounted bytes.
const BUFFERED_BYTES_MAX: usize = 128 << 20;
/// Small bodies need no share of that, so that most requests work while it is exhausted.
const UNCOUNTED_BYTES: usize = 64 << 10;
/// The limit on writes in progress, which continue after their clients have left.
const WRITES_MAX: usize = 1024;

const STATUS_PATH: &str = "/ottla/status";

pub(super) struct Server {
    context: Arc<Context>,
    api: Api,
    pub(super) security: Arc<dyn Security>,
    /// If the listener is on loopback: its host names, besides `localhost` and IP addresses.
    loopback_hosts: Option<Vec<String>>,
    memory: Arc<Semaphore>,
    writes: Arc<Semaphore>,
}

/// The other end of a connection.
pub(super) struct Client {
    pub(super) peer: SocketAddr,
    pub(super) tls: Option<TlsPeer>,
}

/// The body and the warnings of a successful response.
struct Success {
    body: String,
    warnings: Vec<String>,
}

/// Bytes that hold their share of the memory limit until they are dropped.
struct Buffered {
    bytes: Vec<u8>,
    permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Buffered {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Server {
    pub(super) fn new(
        context: Arc<Context>,
        config: &RegistryConfig,
        security: Arc<dyn Security>,
        local: IpAddr,
    ) -> Self {
        let node = &context.node;
        let mut hosts =
            ConsoleConfig::read(&node.config.load(), node.layers.load().texts()).allowed_hosts;
        hosts.push(config.listener.host.clone());

        Self {
            api: Api::new(context.clone(), config),
            context,
            security,
            loopback_hosts: local.is_loopback().then_some(hosts),
            writes: Arc::new(Semaphore::new(WRITES_MAX)),
            memory: Arc::new(Semaphore::new(BUFFERED_BYTES_MAX)),
        }
    }

    pub(super) async fn respond(
        self: Arc<Self>,
        client: Arc<Client>,
        request: hyper::Request<Incoming>,
    ) -> Response<Full<Bytes>> {
        // It stays that if the request is not authenticated or not understood.
        let mut operation = "other";
        let result = self.handle(&client, request, &mut operation).await;
        let response = result.and_then(|success| self.success_response(success));
        let response = response.unwrap_or_else(|error| error_response(&error));

        let status = response.status();
        let labels = label::RegistryRequest { operation, status: status.as_str() };
        self.context.node.metrics.counter(&table::REGISTRY_REQUESTS, &labels.pairs()).add(1);
        response
    }

    async fn handle(
        self: &Arc<Self>,
        client: &Client,
        request: hyper::Request<Incoming>,
        operation: &mut &'static str,
    ) -> Result<Success, ApiError> {
        let (head, body) = request.into_parts();
        let caller = self.authenticate(client, &head.headers).await?;

        if head.method == Method::GET && head.uri.path() == STATUS_PATH {
            *operation = "status";
            return Ok(Success { body: self.api.status(&*caller).await?, warnings: Vec::new() });
        }

        let has_body = [Method::POST, Method::PUT].contains(&head.method);
        if has_body && !headers::has_accepted_content_type(&head.headers) {
            return Err(ApiError::new(
                415,
                format!("set Content-Type to {}", headers::CONTENT_TYPE),
            ));
        }

        let body = if has_body { Some(self.read_body(body).await?) } else { None };
        let is_large = body.as_ref().is_some_and(|it| it.bytes.len() > UNCOUNTED_BYTES);
        let parse = move || {
            let bytes = body.as_ref().map_or(&[][..], |it| &it.bytes);
            let query = head.uri.query().unwrap_or_default();
            (Request::parse(head.method.as_str(), head.uri.path(), query, bytes), body)
        };

        // The body keeps its share of the memory limit, which then stands for the parsed request.
        let (request, body) = if is_large {
            self.context.parsers.run(parse).await.ok_or_else(internal_error)?
        } else {
            parse()
        };
        let request = request?;
        *operation = request.name();

        let call = Call { request: Arc::new(request), caller };
        let outcome = if call.request.kind() == RequestKind::Write {
            // In a task of its own, because this one ends when the client disconnects.
            let permit = self.writes.clone().try_acquire_owned().map_err(|_| overloaded())?;
            let server = self.clone();
            let task = tokio::spawn(async move {
                let _memory = (permit, body);
                server.api.handle(&call).await
            });
            task.await.map_err(|_| internal_error())??
        } else {
            self.api.handle(&call).await?
        };
        Ok(Success { body: outcome.body, warnings: outcome.warnings })
    }

    async fn authenticate(
        &self,
        client: &Client,
        headers: &HeaderMap,
    ) -> Result<Arc<dyn Caller>, ApiError> {
        let credentials = ClientCredentials {
            peer: client.peer,
            tls: client.tls.as_ref(),
            credentials: headers::credentials(headers),
        };
        let caller =
            self.security.authenticate(credentials).await.map_err(|error| match error {
                AuthenticationError::Rejected(message) => {
                    ApiError::new(code::UNAUTHENTICATED, message)
                }
                AuthenticationError::Unavailable(message) => {
                    ApiError::new(code::UNAVAILABLE, message)
                }
            })?;

        if let Some(hosts) = &self.loopback_hosts
            && caller.is_anonymous()
            && !headers::has_known_host(headers, hosts)
        {
            let message = "the schema registry is not served under that host name; use localhost, or add the name to \
                ottla.console.allowed.hosts";
            return Err(ApiError::new(code::DENIED, message));
        }
        Ok(caller)
    }

    /// Reserves memory as the bytes arrive, so that a client that stalls holds only what it has sent.
    async fn read_body(&self, mut body: Incoming) -> Result<Buffered, ApiError> {
        let too_large = || {
            ApiError::new(code::TOO_LARGE, format!("the request exceeds {BODY_BYTES_MAX} bytes"))
        };
        if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
            return Err(too_large());
        }

        let mut buffered = Buffered { bytes: Vec::new(), permit: self.reserve(0)? };
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                ApiError::new(400, format!("failed to read the request: {error}"))
            })?;
            let data = frame.into_data().unwrap_or_default();
            if buffered.bytes.len() + data.len() > BODY_BYTES_MAX {
                return Err(too_large());
            }

            let counted = (buffered.bytes.len() + data.len()).saturating_sub(UNCOUNTED_BYTES);
            buffered.permit.merge(self.reserve(counted - buffered.permit.num_permits())?);
            buffered.bytes.extend_from_slice(&data);
        }
        Ok(buffered)
    }

    fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.memory.clone().try_acquire_many_owned(permits).map_err(|_| overloaded())
    }

    fn success_response(&self, success: Success) -> Result<Response<Full<Bytes>>, ApiError> {
        let Success { body, warnings } = success;
        let permit = self.reserve(body.len().saturating_sub(UNCOUNTED_BYTES))?;
        let body = Bytes::from_owner(Buffered { bytes: body.into_bytes(), permit });

        let mut response = json_response(StatusCode::OK, body);
        headers::add_warnings(response.headers_mut(), &warnings);
        Ok(response)
    }
}

fn overloaded() -> ApiError {
    ApiError::new(code::UNAVAILABLE, "too many writes or large requests are in progress; try again")
}

fn error_response(error: &ApiError) -> Response<Full<Bytes>> {
    let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = json_response(status, error.body().into());

    if status == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Basic realm=\"ottla\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

fn json_response(status: StatusCode, body: Bytes) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(headers::CONTENT_TYPE));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
