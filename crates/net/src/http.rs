//! The HTTP/1.1 client. Redirects are followed only on request, and proxies are not supported.
//!
//! [`Endpoint`] fetches documents such as an identity provider's JWKS, from a file or over a new connection, with time
//! and size limits. [`HttpConnection`] is for callers that reuse a connection or set their own limits.

mod redirect;

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
#[cfg(feature = "tls")]
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Request, Response, Uri, http};
use hyper_util::rt::TokioIo;
#[cfg(feature = "tls")]
use ottla_tls::ClientTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

#[cfg(feature = "tls")]
use crate::crl_cache::wall_time;
#[cfg(feature = "tls")]
use crate::outbound::start_tls;
use crate::outbound::{ConnectError, connect_any};
#[cfg(feature = "tls")]
use crate::stream::TlsStream;

/// The default size limit of a document, in bytes.
const DOCUMENT_MAX: usize = 1 << 20;

/// Like [`ottla_types::BoxFuture`], but keeps the public futures of this module `Sync`.
type SyncBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;

/// A document's location and the options for fetching it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    location: Location,
    /// For `https`: the trusted certificates, and optionally a client certificate.
    #[cfg(feature = "tls")]
    pub tls: Option<Arc<ClientTls>>,
    /// The connect timeout.
    pub connect_timeout: Duration,
    /// The response timeout, which starts once connected.
    pub answer_timeout: Duration,
    /// Maximum response size in bytes; 1 MiB by default.
    pub answer_max: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Location {
    File(PathBuf),
    Http {
        is_encrypted: bool,
        host: String,
        port: u16,
        /// Host and port as written in the URL.
        authority: String,
        /// Path and query.
        path: String,
    },
}

/// An invalid document URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid URL {url}: {reason}")]
pub struct InvalidUrl {
    /// The URL as given.
    pub url: String,
    /// Why the URL is invalid.
    pub reason: &'static str,
}

/// An error in fetching a document or sending a request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FetchError {
    /// Reading the file failed.
    #[error("failed to read the file: {0}")]
    File(io::Error),
    /// Connecting failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The server does not speak HTTP, or closed the connection.
    #[error("HTTP request failed: {0}")]
    Http(String),
    /// The response status is not 200.
    #[error("the server responded with status {0}{redirect}", redirect = redirect_hint(*.0))]
    Status(u16),
    /// The response or the file is larger than [`Endpoint::answer_max`].
    #[error("the response or file exceeds the size limit of {0} bytes")]
    TooLong(usize),
    /// The response timed out.
    #[error("no response within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// A redirect is invalid or not allowed.
    #[error("failed to follow a redirect: {0}")]
    Redirect(String),
}

const fn redirect_hint(status: u16) -> &'static str {
    match status {
        300..400 => "; redirects are not followed, so use the target URL",
        _ => "",
    }
}

/// An HTTP response. The body may be secret, so `Debug` omits it.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpResponse {
    /// The status code, for example 200.
    pub status: u16,
    /// The response body.
    pub body: Bytes,
}

impl HttpResponse {
    fn into_document(self) -> Result<Bytes, FetchError> {
        if self.status == 200 { Ok(self.body) } else { Err(FetchError::Status(self.status)) }
    }
}

impl fmt::Debug for HttpResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} with {} bytes", self.status, self.body.len())
    }
}

/// Omits the query, which may be long.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Location::File(path) => write!(f, "{}", path.display()),
            Location::Http { is_encrypted, authority, path, .. } => {
                let scheme = if *is_encrypted { "https" } else { "http" };
                let path = path.split('?').next().unwrap_or_default();
                write!(f, "{scheme}://{authority}{path}")
            }
        }
    }
}

impl Endpoint {
    /// Parses a `file:`, `http:` or `https:` URL.
    ///
    /// # Errors
    /// Fails if the URL is malformed or has another scheme.
    pub fn parse(url: &str) -> Result<Self, InvalidUrl> {
        let url = url.trim();
        let location = match url.split_once(':') {
            Some((scheme, path)) if scheme.eq_ignore_ascii_case("file") => Location::file(path),
            Some(_) => Location::http(url),
            None => Err("missing scheme, such as https:"),
        };
        location
            .map(Self::with_location)
            .map_err(|reason| InvalidUrl { url: url.to_owned(), reason })
    }

    /// Creates an endpoint for a file path.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self::with_location(Location::File(path.into()))
    }

    fn with_location(location: Location) -> Self {
        let timeout = Duration::from_secs(10);
        Self {
            location,
            #[cfg(feature = "tls")]
            tls: None,
            connect_timeout: timeout,
            answer_timeout: timeout,
            answer_max: DOCUMENT_MAX,
        }
    }

    /// Whether the endpoint is a local file.
    pub fn is_file(&self) -> bool {
        matches!(self.location, Location::File(_))
    }

    /// Whether the endpoint uses TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.location, Location::Http { is_encrypted: true, .. })
    }

    /// Whether the endpoint is remote and does not use TLS, so that responses can be read or altered in transit.
    pub fn is_remote_plaintext(&self) -> bool {
        let Location::Http { is_encrypted: false, host, .. } = &self.location else { return false };
        let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
        host != "localhost" && !address.is_ok_and(|address| address.is_loopback())
    }

    /// Fetches the document.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn get(&self) -> Result<Bytes, FetchError> {
        if let Location::File(path) = &self.location {
            let path = path.clone();
            let max = self.answer_max;
            let read = tokio::task::spawn_blocking(move || read_file(&path, max)).await;
            return read.unwrap_or_else(|error| Err(FetchError::File(error.into())));
        }
        self.send_and_read_response(Request::get(self.path()), Bytes::new()).await?.into_document()
    }

    /// Posts a form, and returns the response regardless of its status.
    ///
    /// # Errors
    /// See [`FetchError`]. Always fails for a file endpoint.
    pub async fn post(
        &self,
        authorization: &str,
        form: String,
    ) -> Result<HttpResponse, FetchError> {
        self.post_form(Some(authorization), form).await
    }

    /// Like [`Self::post`], but the `Authorization` header is optional, because the form may contain the credentials.
    ///
    /// # Errors
    /// See [`Self::post`].
    pub async fn post_form(
        &self,
        authorization: Option<&str>,
        form: String,
    ) -> Result<HttpResponse, FetchError> {
        let mut request =
            Request::post(self.path()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        if let Some(authorization) = authorization {
            let mut authorization = HeaderValue::from_str(authorization).map_err(|_| {
                FetchError::Http("the credentials are not a valid header value".to_owned())
            })?;
            authorization.set_sensitive(true);
            request = request.header(AUTHORIZATION, authorization);
        }
        self.send_and_read_response(request, form.into()).await
    }

    /// Posts a body of any type with these headers, and returns the response regardless of its status.
    ///
    /// # Errors
    /// See [`Self::post`].
    pub async fn send(
        &self,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<HttpResponse, FetchError> {
        self.send_and_read_response(with_headers(Request::post(self.path()), headers), body).await
    }

    /// The path and query of an HTTP endpoint.
    pub fn path(&self) -> &str {
        match &self.location {
            Location::Http { path, .. } => path,
            Location::File(_) => "/",
        }
    }

    async fn send_and_read_response(
        &self,
        request: http::request::Builder,
        body: Bytes,
    ) -> Result<HttpResponse, FetchError> {
        Ok(self.exchange(request, body).await?.0)
    }

    /// Returns the response and its `Location` header.
    fn exchange(
        &self,
        request: http::request::Builder,
        body: Bytes,
    ) -> SyncBoxFuture<'_, Result<(HttpResponse, Option<String>), FetchError>> {
        Box::pin(async move {
            let Location::Http { authority, .. } = &self.location else {
                return Err(FetchError::File(io::ErrorKind::Unsupported.into()));
            };
            let request = request
                .header(HOST, authority)
                .header(ACCEPT, "application/json")
                .header(CACHE_CONTROL, "no-cache")
                .body(Full::new(body))
                .map_err(|error| FetchError::Http(error.to_string()))?;

            let mut connection = self.connect().await?;
            let send_and_receive = async {
                let response = connection.send_request(request).await?;
                let location = response.header("location").map(str::to_owned);
                let status = response.status();
                let body = response.body(self.answer_max).await?;
                io::Result::Ok((HttpResponse { status, body }, location))
            };
            let Ok(result) = tokio::time::timeout(self.answer_timeout, send_and_receive).await
            else {
                return Err(FetchError::TimedOut(self.answer_timeout));
            };

            result.map_err(|error| match error.kind() {
                io::ErrorKind::FileTooLarge => FetchError::TooLong(self.answer_max),
                _ => FetchError::Http(ottla_types::format_with_causes(&error)),
            })
        })
    }

    /// Opens a connection to the endpoint's server, within [`Self::connect_timeout`]. For `https`, the key store, trust
    /// store and CRL file are reloaded first.
    ///
    /// # Errors
    /// See [`Self::post`].
    pub async fn connect(&self) -> Result<HttpConnection, FetchError> {
        self.open_connection().await
    }

    fn open_connection(&self) -> SyncBoxFuture<'_, Result<HttpConnection, FetchError>> {
        Box::pin(async move {
            let Location::Http { host, port, authority, is_encrypted, .. } = &self.location else {
                return Err(FetchError::File(io::ErrorKind::Unsupported.into()));
            };

            #[cfg(feature = "tls")]
            if *is_encrypted {
                self.reload_tls_stores(host).await;
            }

            let timeout = self.connect_timeout;
            let connect = async {
                let stream = connect_any(host, *port, timeout).await?;
                if *is_encrypted {
                    self.start_https(stream, host, authority).await
                } else {
                    start_http(stream, authority).await
                }
            };

            let Ok(result) = tokio::time::timeout(timeout, connect).await else {
                return Err(
                    ConnectError::TimedOut { host: host.clone(), port: *port, timeout }.into()
                );
            };
            result
        })
    }

    /// A failure is only logged, and the previous stores stay in use.
    #[cfg(feature = "tls")]
    async fn reload_tls_stores(&self, host: &str) {
        let Some(tls) = self.tls.clone() else { return };

        let reloaded = tokio::task::spawn_blocking(move || tls.reload(wall_time())).await;
        if let Ok(Err(error)) = reloaded {
            let error = ottla_types::format_with_causes(&error);
            tracing::warn!(%host, %error, "failed to reload the stores for HTTPS; keeping the previous ones");
        }
    }

    #[cfg_attr(not(feature = "tls"), allow(unused_variables, reason = "always fails without TLS"))]
    async fn start_https(
        &self,
        stream: TcpStream,
        host: &str,
        authority: &str,
    ) -> Result<HttpConnection, FetchError> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            let session = start_tls(&stream, host, tls, self.connect_timeout).await?;
            return start_http(TlsStream::from_session(stream, session), authority).await;
        }

        let reason = "TLS is not configured".to_owned();
        Err(ConnectError::Insecure { host: host.to_owned(), reason }.into())
    }
}

async fn start_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    authority: &str,
) -> Result<HttpConnection, FetchError> {
    let connection = HttpConnection::from_stream(stream, authority).await;
    connection.map_err(|error| FetchError::Http(ottla_types::format_with_causes(&error)))
}

impl Location {
    fn file(path: &str) -> Result<Self, &'static str> {
        let path = match path.strip_prefix("//") {
            Some(rest) => rest.strip_prefix("localhost").unwrap_or(rest),
            None => path,
        };
        if path.starts_with('/') {
            Ok(Self::File(path.into()))
        } else {
            Err("a file URL needs an absolute path, as in file:///etc/keys.json")
        }
    }

    fn http(url: &str) -> Result<Self, &'static str> {
        let uri: Uri = url.parse().map_err(|_| "malformed syntax")?;
        let is_encrypted = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err("the scheme must be https:, http: or file:"),
        };
        let host = uri.host().filter(|host| !host.is_empty()).ok_or("missing host")?.to_owned();
        let port = uri.port_u16();
        let authority = port.map_or_else(|| host.clone(), |port| format!("{host}:{port}"));
        let port = port.unwrap_or(if is_encrypted { 443 } else { 80 });
        let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        Ok(Self::Http { is_encrypted, host, port, authority, path })
    }
}

fn read_file(path: &std::path::Path, max: usize) -> Result<Bytes, FetchError> {
    let length = std::fs::metadata(path).map_err(FetchError::File)?.len();
    if usize::try_from(length).is_ok_and(|length| length <= max) {
        Ok(std::fs::read(path).map_err(FetchError::File)?.into())
    } else {
        Err(FetchError::TooLong(max))
    }
}

/// A connection that sends one request at a time, without timeouts. Closed on drop.
#[derive(Debug)]
#[non_exhaustive]
pub struct HttpConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    authority: String,
    /// The task that does the I/O. Its errors also surface through the responses.
    _driver: JoinSet<hyper::Result<()>>,
}

impl HttpConnection {
    /// Takes over a connected stream. `authority` is the value of the `Host` header.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn from_stream(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        authority: &str,
    ) -> io::Result<Self> {
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(io::Error::other)?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Self { sender, authority: authority.to_owned(), _driver: driver })
    }

    /// Waits until the previous response is complete, and returns whether another request can be sent.
    pub async fn is_reusable(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request with `Host` and these headers, and waits for the response headers.
    ///
    /// # Errors
    /// Fails if the request is malformed, the connection fails, or the server does not speak HTTP.
    pub async fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> io::Result<StreamingResponse> {
        let request = Request::builder().method(method).uri(path).header(HOST, &self.authority);
        let request = with_headers(request, headers).body(Full::new(body));
        self.send_request(request.map_err(io::Error::other)?).await
    }

    async fn send_request(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> io::Result<StreamingResponse> {
        self.sender.send_request(request).await.map(StreamingResponse).map_err(io::Error::other)
    }
}

fn with_headers(
    request: http::request::Builder,
    headers: &[(&str, &str)],
) -> http::request::Builder {
    headers.iter().fold(request, |request, (name, value)| request.header(*name, *value))
}

/// A response whose body has not been read yet. Its [`HttpConnection`] must stay alive until the body is read.
#[derive(Debug)]
#[non_exhaustive]
pub struct StreamingResponse(Response<Incoming>);

impl StreamingResponse {
    /// The status code, for example 200.
    pub fn status(&self) -> u16 {
        self.0.status().as_u16()
    }

    /// The status code with its standard reason phrase, for example `404 Not Found`.
    pub fn status_text(&self) -> String {
        self.0.status().to_string()
    }

    /// The value of a header, if it is present and ASCII.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.0.headers().get(name)?.to_str().ok()
    }

    /// The names and values of all headers.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()))
    }

    /// Reads the body.
    ///
    /// # Errors
    /// Fails on a connection error, or with [`io::ErrorKind::FileTooLarge`] if the body exceeds `max` bytes.
    pub async fn body(self, max: usize) -> io::Result<Bytes> {
        match Limited::new(self.0.into_body(), max).collect().await {
            Ok(body) => Ok(body.to_bytes()),
            Err(error) if error.is::<hyper::Error>() => Err(io::Error::other(error)),
            Err(_) => Err(io::ErrorKind::FileTooLarge.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn urls_are_parsed_as_in_kafka() {
        for (url, displayed) in [
            ("file:///etc/keys.json", "/etc/keys.json"),
            ("file:/etc/keys.json", "/etc/keys.json"),
            (" https://login/keys?v=2 ", "https://login/keys"),
            ("HTTP://login:81", "http://login:81/"),
            ("http://[::1]:81/a", "http://[::1]:81/a"),
        ] {
            assert_eq!(Endpoint::parse(url).unwrap().to_string(), displayed, "{url}");
        }
        for url in ["", "login/keys", "ftp://login/keys", "file:keys.json", "https://", "http:a b"]
        {
            assert!(Endpoint::parse(url).is_err(), "{url}");
        }
        let is_exposed = |url| Endpoint::parse(url).unwrap().is_remote_plaintext();
        assert!(is_exposed("http://login/keys") && is_exposed("http://10.0.0.1/keys"));
        for safe in ["https://login", "http://localhost:80", "http://[::1]/", "file:///keys"] {
            assert!(!is_exposed(safe), "{safe}");
        }
    }

    /// Serves one request with the given response; returns the request and the client's result.
    async fn post_to_mock_server(response: &str) -> (String, Result<HttpResponse, FetchError>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/token?a=b", listener.local_addr().unwrap());
        let mut endpoint = Endpoint::parse(&url).unwrap();
        endpoint.answer_timeout = Duration::from_millis(500);
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut read = vec![0; 1_000];
            let mut len = 0;
            while !read[..len].ends_with(b"END") {
                len += stream.read(&mut read[len..]).await.unwrap();
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8(read[..len].to_vec()).unwrap()
        };
        tokio::join!(serve, endpoint.post("Basic hush", "form END".to_owned()))
    }

    #[tokio::test]
    async fn post_sends_the_form_and_returns_the_response() {
        let (request, response) =
            post_to_mock_server("HTTP/1.1 400 Bad\r\ncontent-length: 4\r\n\r\nhush").await;
        assert!(request.starts_with("POST /token?a=b HTTP/1.1\r\n"), "{request}");
        assert!(request.contains("host: 127.0.0.1:"), "{request}");
        assert!(request.contains("authorization: Basic hush\r\n"), "{request}");
        let response = response.unwrap();
        assert_eq!((response.status, &response.body[..]), (400, &b"hush"[..]));
        assert!(!format!("{response:?}").contains("hush"));
    }

    #[tokio::test]
    async fn missing_or_invalid_response_is_an_error() {
        let (_, silent) = post_to_mock_server("").await;
        assert!(matches!(silent, Err(FetchError::Http(_) | FetchError::TimedOut(_))), "{silent:?}");
        let (_, other) = post_to_mock_server("SSH-2.0-OpenSSH\r\n\r\n").await;
        assert!(matches!(other, Err(FetchError::Http(_))), "{other:?}");
        let (_, long) =
            post_to_mock_server("HTTP/1.1 200 OK\r\ncontent-length: 9999999\r\n\r\n").await;
        assert!(long.is_err(), "{long:?}");
        let missing = Endpoint::parse("file:///no/such/file").unwrap().get().await;
        assert!(matches!(missing, Err(FetchError::File(_))), "{missing:?}");
    }

    /// The path of a test store in the `tls` crate; every password is `secret`.
    #[cfg(feature = "tls")]
    fn test_store_path(name: &str) -> Option<PathBuf> {
        Some(format!("{}/../tls/tests/stores/{name}", env!("CARGO_MANIFEST_DIR")).into())
    }

    #[cfg(feature = "tls")]
    #[tokio::test]
    async fn https_fetch_requires_a_trusted_certificate() {
        use std::io::{Read as _, Write as _};

        use ottla_tls::{StoreType, TlsSettings, rustls};

        let mut server_tls = TlsSettings::default();
        (server_tls.key_store, server_tls.key_store_type) =
            (test_store_path("server.p12"), StoreType::Pkcs12);
        server_tls.key_store_password = Some("secret".into());
        let server_tls = server_tls.server_config().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://localhost:{}/keys", listener.local_addr().unwrap().port());
        let server = std::thread::spawn(move || {
            for stream in listener.incoming().take(2) {
                let session = rustls::ServerConnection::new(Arc::clone(&server_tls)).unwrap();
                let mut stream = rustls::StreamOwned::new(session, stream.unwrap());
                let mut read = [0; 1_000];
                // The second client does not trust this server, and disconnects.
                if stream.read(&mut read).is_ok() {
                    let body = "x".repeat(100_000);
                    let length = body.len();
                    write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}")
                        .unwrap();
                }
            }
        });
        let mut endpoint = Endpoint::parse(&url).unwrap();
        let mut trust = TlsSettings::default();
        (trust.trust_store, trust.trust_store_password) =
            (test_store_path("trust.jks"), Some("secret".into()));
        endpoint.tls = Some(Arc::new(ClientTls::client(trust).unwrap()));
        assert_eq!(endpoint.get().await.unwrap().len(), 100_000);
        // Replace the loaded trust store with one that lacks the server's CA; the next fetch must reload it and fail.
        let path = std::env::temp_dir().join(format!("ottla-https-{}.pem", std::process::id()));
        std::fs::copy(test_store_path("ca.pem").unwrap(), &path).unwrap();
        let mut other = TlsSettings::default();
        (other.trust_store, other.trust_store_type) = (Some(path.clone()), StoreType::Pem);
        endpoint.tls = Some(Arc::new(ClientTls::client(other).unwrap()));
        std::fs::copy(test_store_path("self-signed.pem").unwrap(), &path).unwrap();
        let error = endpoint.get().await.unwrap_err();
        assert!(matches!(error, FetchError::Connect(ConnectError::Insecure { .. })), "{error}");
        std::fs::remove_file(path).unwrap();
        server.join().unwrap();
    }
}
