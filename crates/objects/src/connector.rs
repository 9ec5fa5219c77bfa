//! Sends the requests of `object_store` with Ottla's HTTP client, over pooled connections and with timeouts.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::header::HOST;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use ottla_config::StoreConnection;
use ottla_net::{Endpoint, HttpConnection};
use ottla_tier::StoreError;
use ottla_tls::{ClientTls, StoreType, TlsSettings};
use ottla_types::format_with_causes;
use parking_lot::Mutex;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A response may take this long, plus the time for its bytes and the request's at [`MIN_BYTES_PER_SECOND`]. A slower
/// request is retried on a new connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;

/// S3 closes a connection after 20 idle seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Larger than any chunk that fits in a cache, and any segment's indexes.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// The library retries only briefly. Longer outages are left to the caller, which reports them.
pub(crate) fn retry_config(timeout: Option<Duration>) -> RetryConfig {
    RetryConfig {
        max_retries: 2,
        retry_timeout: timeout.unwrap_or(Duration::from_secs(30)),
        ..RetryConfig::default()
    }
}

/// Idle connections by origin, each with the time of its last use. The most recent one is last.
type Pool = HashMap<String, Vec<(HttpConnection, Instant)>>;

#[derive(Clone)]
pub(crate) struct Connector {
    /// The TLS settings, or why there are none. That matters only for `https`.
    tls: Result<Arc<ClientTls>, String>,
    timeout: Option<Duration>,
    is_loopback_only: bool,
    idle: Arc<Mutex<Pool>>,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    pub(crate) fn new(
        config: &StoreConnection,
        timeout: Option<Duration>,
    ) -> Result<Self, StoreError> {
        let mut settings = TlsSettings::default();
        settings.trust_store = config.ca_file.as_ref().map(Into::into);
        settings.trust_store_type = StoreType::Pem;
        match ClientTls::client(settings).map(Arc::new).map_err(|error| format_with_causes(&error))
        {
            Err(text) if config.ca_file.is_some() => Err(StoreError::Failed(text)),
            tls => Ok(Self {
                tls,
                timeout,
                is_loopback_only: config.is_loopback_only,
                idle: Arc::default(),
            }),
        }
    }

    async fn connection_to(&self, origin: &str, host: &str) -> Result<HttpConnection, HttpError> {
        let invalid =
            |text: String| HttpError::new(HttpErrorKind::InvalidRequest, io::Error::other(text));
        if self.is_loopback_only && !ottla_config::is_loopback(host.trim_matches(['[', ']'])) {
            return Err(invalid(format!(
                "{host} is not on this machine, and ottla.tier.loopback.only is set"
            )));
        }

        while let Some(mut connection) = self.take_idle(origin) {
            // A server that has rejected a request early may never read the rest of it.
            if tokio::time::timeout(REUSE_TIMEOUT, connection.is_reusable()).await == Ok(true) {
                return Ok(connection);
            }
        }

        let mut endpoint = Endpoint::parse(origin).map_err(|error| invalid(error.to_string()))?;
        endpoint.connect_timeout = CONNECT_TIMEOUT;
        if endpoint.is_encrypted() {
            endpoint.tls = Some(self.tls.clone().map_err(invalid)?);
        }
        endpoint.connect().await.map_err(|error| http_error(HttpErrorKind::Connect, &error))
    }

    fn take_idle(&self, origin: &str) -> Option<HttpConnection> {
        let mut pool = self.idle.lock();
        let idle = pool.get_mut(origin)?;
        idle.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
        idle.pop().map(|(connection, _)| connection)
    }

    async fn transfer<T>(
        &self,
        bytes: u64,
        kind: HttpErrorKind,
        transfer: impl Future<Output = io::Result<T>>,
    ) -> Result<T, HttpError> {
        let by_size = RESPONSE_TIMEOUT
            + Duration::from_secs(bytes.min(u32::MAX.into()) / MIN_BYTES_PER_SECOND);
        let timeout = self.timeout.unwrap_or(by_size);
        match tokio::time::timeout(timeout, transfer).await {
            Ok(result) => result.map_err(|error| http_error(kind, &error)),
            Err(_) => {
                let text = format!("no response within {} ms", timeout.as_millis());
                Err(HttpError::new(HttpErrorKind::Timeout, io::Error::other(text)))
            }
        }
    }
}

/// The scheme and the host as `object_store` signs it: in lower case, and without a default port.
pub(crate) fn origin(uri: &hyper::Uri) -> String {
    let scheme = uri.scheme_str().unwrap_or_default();
    let host = uri.host().unwrap_or_default();
    let port =
        uri.port_u16().filter(|port| ![("http", 80), ("https", 443)].contains(&(scheme, *port)));
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    format!("{scheme}://{}{port}", host.to_ascii_lowercase())
}

/// `object_store` shows only the first of an error's causes.
fn http_error(kind: HttpErrorKind, error: &(dyn std::error::Error + 'static)) -> HttpError {
    HttpError::new(kind, io::Error::other(format_with_causes(error)))
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let uri = &head.uri;
        let body: Bytes = body.collect().await?.to_bytes();
        let origin = origin(uri);
        let mut connection = self.connection_to(&origin, uri.host().unwrap_or_default()).await?;

        // The connection adds the host.
        let headers = head.headers.iter().filter(|(name, _)| **name != HOST);
        let headers: Result<Vec<_>, _> =
            headers.map(|(name, value)| value.to_str().map(|it| (name.as_str(), it))).collect();
        let headers =
            headers.map_err(|error| HttpError::new(HttpErrorKind::InvalidRequest, error))?;

        let path = uri.path_and_query().map_or("/", |it| it.as_str());
        let len = body.len() as u64;
        let sent = connection.send(head.method.as_str(), path, &headers, body);
        let received = self.transfer(len, HttpErrorKind::Request, sent).await?;

        let mut response = hyper::Response::builder().status(received.status());
        for (name, value) in received.headers() {
            response = response.header(name, value);
        }

        let len = received.header("content-length").and_then(|text| text.parse().ok()).unwrap_or(0);
        let body = self
            .transfer(len, HttpErrorKind::Interrupted, received.body(RESPONSE_BYTES_MAX))
            .await?;

        self.idle.lock().entry(origin).or_default().push((connection, Instant::now()));
        response.body(body.into()).map_err(|error| HttpError::new(HttpErrorKind::Decode, error))
    }
}
