//! Requests to a node's `ottla.http.listener`, with authentication and TLS if required.
//!
//! Secrets are read from files so that they do not appear in the process list.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use ottla_cli_support::MAX_STARTUP_TIME;
use ottla_client::HostPort;
use ottla_net::TlsStream;
use ottla_tls::{ClientTls, StoreType, TlsSettings};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::exit::{Exit, Failure, with_causes};

/// The address of a node's HTTP listener and the credentials for it.
#[derive(Debug, Args)]
pub(crate) struct HttpArgs {
    /// The node's `ottla.http.listener`; prefix with https:// if it uses TLS
    #[arg(long, value_name = "HOST:PORT", env = "OTTLA_HTTP", default_value = "127.0.0.1:9404")]
    http: String,
    /// File containing the node's `ottla.http.token`
    #[arg(long, value_name = "FILE", env = "OTTLA_HTTP_TOKEN_FILE")]
    http_token_file: Option<PathBuf>,
    /// File containing the node's `ottla.http.password`
    #[arg(long, value_name = "FILE", env = "OTTLA_HTTP_PASSWORD_FILE")]
    http_password_file: Option<PathBuf>,
    /// The node's `ottla.http.user`, for password authentication
    #[arg(long, value_name = "USER", env = "OTTLA_HTTP_USER", default_value = "ottla")]
    http_user: String,
    /// PEM file with the CA of the node's certificate; defaults to the system trust store
    #[arg(long, value_name = "FILE", env = "OTTLA_HTTP_CA")]
    http_ca: Option<PathBuf>,
}

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The resolved destination of a request.
struct Target {
    address: HostPort,
    tls: Option<ClientTls>,
    /// Value of the `Authorization` header.
    authorization: Option<String>,
}

impl HttpArgs {
    /// Sends a GET request, or a POST request if there is a body.
    pub(crate) async fn send(&self, path: &str, post: Option<String>) -> Result<Bytes, Failure> {
        let target = self.target()?;
        let scheme = if target.tls.is_some() { "https" } else { "http" };
        let context = format!("failed to fetch {scheme}://{}{path}", target.address);
        let result = tokio::time::timeout(REQUEST_TIMEOUT, target.send(path, post)).await;
        let (status, body) = match result {
            Ok(Ok(response)) => response,
            Ok(Err(reason)) => return Err(connection_failure(format!("{context}: {reason}"))),
            Err(_) => return Err(connection_failure(format!("{context}: timed out"))),
        };
        match status {
            _ if status.is_success() => Ok(body),
            StatusCode::UNAUTHORIZED => {
                let reason = if target.authorization.is_some() {
                    "authentication failed"
                } else {
                    "authentication required"
                };
                let hint = "Set --http-token-file (OTTLA_HTTP_TOKEN_FILE) or --http-password-file \
                     (OTTLA_HTTP_PASSWORD_FILE) to a file containing the node's ottla.http.token or \
                     ottla.http.password.";
                Err(Failure::new(Exit::Denied, format!("{context}: {reason}")).with_hint(hint))
            }
            _ => Err(connection_failure(format!("{context}: {status}"))),
        }
    }

    fn target(&self) -> Result<Target, Failure> {
        // Allow a trailing slash, as in URLs copied from a browser.
        let address = self.http.trim().trim_end_matches('/');
        let (encrypted, address) = match address.split_once("://") {
            Some(("https", address)) => (true, address),
            Some(("http", address)) => (false, address),
            Some(_) | None => (false, address),
        };
        let address = address.parse::<HostPort>();
        let address = address.map_err(|error| Failure::usage(format!("--http: {error}")))?;
        let tls = encrypted.then(|| self.client_tls()).transpose()?;
        Ok(Target { address, tls, authorization: self.authorization()? })
    }

    fn client_tls(&self) -> Result<ClientTls, Failure> {
        let mut settings = TlsSettings::default();
        settings.trust_store.clone_from(&self.http_ca);
        settings.trust_store_type = StoreType::Pem;
        settings.crl_fetcher =
            ottla_cli_support::checks_revocation().then_some(ottla_net::CRL_FETCHER);
        ClientTls::client(settings)
            .map_err(|error| Failure::usage(format!("--http-ca: {}", with_causes(&error))))
    }

    fn authorization(&self) -> Result<Option<String>, Failure> {
        if let Some(file) = &self.http_token_file {
            return Ok(Some(format!("Bearer {}", read_secret(file, "--http-token-file")?)));
        }
        let Some(file) = &self.http_password_file else { return Ok(None) };
        let password = read_secret(file, "--http-password-file")?;
        Ok(Some(format!("Basic {}", STANDARD.encode(format!("{}:{password}", self.http_user)))))
    }
}

/// Reads a secret from a file, trimming surrounding whitespace.
fn read_secret(file: &Path, option: &str) -> Result<String, Failure> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| Failure::usage(format!("{option} {}: {error}", file.display())))?;
    Ok(text.trim().to_owned())
}

fn connection_failure(message: String) -> Failure {
    let hint = "Set --http to the node's ottla.http.listener, which the node logs at startup. If it uses TLS, prefix \
         the address with https:// and specify the CA with --http-ca (OTTLA_HTTP_CA).";
    Failure::new(Exit::Connection, message).with_hint(hint)
}

impl Target {
    async fn send(&self, path: &str, post: Option<String>) -> Result<(StatusCode, Bytes), String> {
        let method = if post.is_some() { Method::POST } else { Method::GET };
        let request = Request::builder().method(method).uri(path);
        let mut request = request.header(HOST, self.address.to_string());
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let body = Full::new(Bytes::from(post.unwrap_or_default()));
        let request = request.body(body).map_err(|error| error.to_string())?;
        let stream = self.connect().await?;
        let Some(tls) = &self.tls else { return exchange(stream, request).await };
        let host = &self.address.host;
        let stream = TlsStream::connect(stream, tls, host, REQUEST_TIMEOUT).await;
        exchange(stream.map_err(|error| error.to_string())?, request).await
    }

    /// Connects, retrying for a while because the node may still be starting.
    async fn connect(&self) -> Result<TcpStream, String> {
        let started = Instant::now();
        let HostPort { host, port } = &self.address;
        loop {
            match TcpStream::connect((host.as_str(), *port)).await {
                Ok(stream) => return Ok(stream),
                Err(_) if started.elapsed() < MAX_STARTUP_TIME => {
                    tokio::time::sleep(RETRY_BACKOFF).await
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}

/// Sends one request and reads the response.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), String> {
    let to_message = |error: hyper::Error| with_causes(&error);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(to_message)?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await.map_err(to_message)?;
    let status = response.status();
    Ok((status, response.into_body().collect().await.map_err(to_message)?.to_bytes()))
}
