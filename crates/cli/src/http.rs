//! Requests to a node's `ottla.http.listener`, with authentication and TLS if required.
//!
//! Secrets are read from files so that they do not appear in the process list.

mod discovery;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::MAX_STARTUP_TIME;
use ottla_client::HostPort;
use ottla_net::{HttpConnection, TlsStream};
use ottla_tls::{ClientTls, StoreType, TlsSettings};
use ottla_types::format_with_causes;
use tokio::net::TcpStream;

/// The address of a node's HTTP listener and the credentials for it.
#[derive(Debug, Args)]
pub(crate) struct HttpArgs {
    /// Address of the node's HTTP listener (`ottla.http.listener`); prefix it with https:// if the listener uses TLS.
    /// With -b, the default is the listener of that broker
    #[arg(long, value_name = "HOST:PORT", env = "OTTLA_HTTP", default_value = "127.0.0.1:9404")]
    http: String,
    /// File containing the bearer token for the HTTP listener (the node's `ottla.http.token`)
    #[arg(long, value_name = "FILE", env = "OTTLA_HTTP_TOKEN_FILE")]
    http_token_file: Option<PathBuf>,
    /// File containing the password for HTTP basic authentication (the node's `ottla.http.password`)
    #[arg(long, value_name = "FILE", env = "OTTLA_HTTP_PASSWORD_FILE")]
    http_password_file: Option<PathBuf>,
    /// User name for HTTP basic authentication (the node's `ottla.http.user`)
    #[arg(long, value_name = "USER", env = "OTTLA_HTTP_USER", default_value = "ottla")]
    http_user: String,
    /// PEM file with the CA of the node's certificate; defaults to the system trust store
    #[arg(long, value_name = "FILE", env = "OTTLA_HTTP_CA")]
    http_ca: Option<PathBuf>,
}

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 30;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The resolved destination of a request.
struct HttpTarget {
    address: HostPort,
    tls: Option<ClientTls>,
    /// Value of the `Authorization` header.
    authorization: Option<String>,
}

impl HttpArgs {
    /// Sends a GET request, or a POST request if there is a body.
    pub(crate) async fn send(&self, path: &str, post: Option<String>) -> Result<Bytes, Failure> {
        let target = self.resolve_target()?;
        let scheme = if target.tls.is_some() { "https" } else { "http" };
        let context = format!("failed to fetch {scheme}://{}{path}", target.address);

        let result = tokio::time::timeout(REQUEST_TIMEOUT, target.send(path, post)).await;
        let (status, status_text, body) = match result {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                return Err(connection_failure(format!(
                    "{context}: {}",
                    format_with_causes(&error)
                )));
            }
            Err(_) => return Err(connection_failure(format!("{context}: timed out"))),
        };

        match status {
            200..300 => Ok(body),
            401 => {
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
            _ => Err(connection_failure(format!("{context}: {status_text}"))),
        }
    }

    fn resolve_target(&self) -> Result<HttpTarget, Failure> {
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
        Ok(HttpTarget { address, tls, authorization: self.authorization()? })
    }

    fn client_tls(&self) -> Result<ClientTls, Failure> {
        let mut settings = TlsSettings::default();
        settings.trust_store.clone_from(&self.http_ca);
        settings.trust_store_type = StoreType::Pem;
        settings.crl_fetcher =
            ottla_cli_support::is_revocation_check_enabled().then_some(ottla_net::CRL_FETCHER);
        ClientTls::client(settings)
            .map_err(|error| Failure::usage(format!("--http-ca: {}", format_with_causes(&error))))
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

/// Reads a secret from a file, decoding it as the node does and trimming surrounding whitespace.
pub(crate) fn read_secret(file: &Path, option: &str) -> Result<String, Failure> {
    let text = ottla_cli_support::read_properties(file)
        .map_err(|error| Failure::usage(format!("{option} {}: {error}", file.display())))?;
    Ok(text.trim().to_owned())
}

fn connection_failure(message: String) -> Failure {
    let hint = "Set --http to the node's ottla.http.listener, which the node logs at startup. If it uses TLS, prefix \
         the address with https:// and specify the CA with --http-ca (OTTLA_HTTP_CA).";
    Failure::new(Exit::Connection, message).with_hint(hint)
}

impl HttpTarget {
    /// Returns the response's status code, status text and body.
    async fn send(&self, path: &str, post: Option<String>) -> io::Result<(u16, String, Bytes)> {
        let stream = self.connect().await?;
        let authority = self.address.to_string();
        let mut connection = match &self.tls {
            Some(tls) => {
                let stream = TlsStream::connect(stream, tls, &self.address.host, REQUEST_TIMEOUT);
                HttpConnection::from_stream(stream.await?, &authority).await?
            }
            None => HttpConnection::from_stream(stream, &authority).await?,
        };
        let method = if post.is_some() { "POST" } else { "GET" };
        let header = self.authorization.as_deref().map(|value| ("authorization", value));
        let body = post.unwrap_or_default().into();
        let response = connection.send(method, path, header.as_slice(), body).await?;
        Ok((response.status(), response.status_text(), response.body(MAX_RESPONSE_BYTES).await?))
    }

    /// Connects, retrying for a while because the node may still be starting.
    async fn connect(&self) -> io::Result<TcpStream> {
        let started = Instant::now();
        let HostPort { host, port } = &self.address;
        loop {
            match TcpStream::connect((host.as_str(), *port)).await {
                Err(_) if started.elapsed() < MAX_STARTUP_TIME => {
                    tokio::time::sleep(RETRY_BACKOFF).await
                }
                result => return result,
            }
        }
    }
}
