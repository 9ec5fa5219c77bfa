//! A client for the REST API of a Confluent-compatible schema registry.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_net::{Endpoint, HttpConnection, StreamingResponse};
use ottla_tls::{ClientTls, StoreType, TlsSettings};
use ottla_types::{Secret, format_with_causes};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use crate::RegistryError;

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const ACCEPTED_TYPES: &str = "application/vnd.schemaregistry.v1+json, application/json";
const WARNING_HEADER: &str = "ottla-warning";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Below the idle timeout of any server, so that a request rarely meets a connection that is being closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// How to reach a registry.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RegistryOptions {
    /// The base URL, or those of several instances separated by commas.
    pub url: String,
    /// `USER:PASSWORD` for Basic authentication.
    pub user_info: Option<Secret>,
    /// A token for Bearer authentication.
    pub bearer_token: Option<Secret>,
    /// A PEM file with the trusted certificates. It applies only if `tls` is not set.
    pub ca_file: Option<PathBuf>,
    /// The trusted certificates and the client certificate for `https`. The default trusts the system's certificates.
    pub tls: Option<Arc<ClientTls>>,
    /// Whether to send the password or token only over `https` or to a loopback address.
    pub protects_credentials: bool,
    /// The time limit of one request, including its connection.
    pub timeout: Duration,
    /// The size limit of a response body.
    pub response_bytes_max: usize,
}

/// A successful response.
#[derive(Clone, Debug)]
pub struct RegistryResponse {
    /// The body; null if it is empty.
    pub body: Value,
    /// Ottla's warnings about a schema change that is compatible but harmful.
    pub warnings: Vec<String>,
}

/// A schema registry's REST API. It connects on the first request, and keeps one idle connection.
pub struct RegistryClient {
    url: String,
    /// Tried in order, until one accepts the connection.
    endpoints: Vec<Endpoint>,
    authorization: Option<Secret>,
    /// Whether there are credentials that are not sent, because the connection would expose them.
    withholds_credentials: bool,
    timeout: Duration,
    response_bytes_max: usize,
    idle: Mutex<Option<Connection>>,
}

struct Connection {
    http: HttpConnection,
    /// The endpoint's path, without a trailing slash.
    base_path: String,
    used_at: Instant,
}

impl RegistryOptions {
    /// Options without credentials.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            user_info: None,
            bearer_token: None,
            ca_file: None,
            tls: None,
            protects_credentials: false,
            timeout: Duration::from_secs(30),
            response_bytes_max: 64 << 20,
        }
    }

    fn endpoint(&self, url: &str) -> Result<Endpoint, RegistryError> {
        // The URL is not quoted, because it may contain a password.
        let invalid =
            |reason: &str| RegistryError::Invalid(format!("invalid schema registry URL: {reason}"));
        if url.contains(['@', '?']) {
            return Err(invalid(
                "it must not have credentials or a query; credentials have their own setting",
            ));
        }
        if !url.contains("://") || url.trim().to_ascii_lowercase().starts_with("file:") {
            return Err(invalid("it must start with http:// or https://"));
        }

        let mut endpoint = Endpoint::parse(url).map_err(|error| invalid(error.reason))?;
        endpoint.connect_timeout = CONNECT_TIMEOUT.min(self.timeout);
        if endpoint.is_encrypted() {
            endpoint.tls = Some(self.client_tls()?);
        } else if self.ca_file.is_some() {
            return Err(invalid("a CA file is set, but the scheme is not https"));
        }
        Ok(endpoint)
    }

    fn client_tls(&self) -> Result<Arc<ClientTls>, RegistryError> {
        if let Some(tls) = &self.tls {
            return Ok(Arc::clone(tls));
        }

        let mut settings = TlsSettings::default();
        settings.trust_store.clone_from(&self.ca_file);
        settings.trust_store_type = StoreType::Pem;
        ClientTls::client(settings).map(Arc::new).map_err(|error| {
            RegistryError::Invalid(format!("schema registry: {}", format_with_causes(&error)))
        })
    }

    fn authorization(&self) -> Result<Option<Secret>, RegistryError> {
        let header = match (&self.user_info, &self.bearer_token) {
            (None, None) => return Ok(None),
            (Some(user_info), None) => format!("Basic {}", STANDARD.encode(user_info.expose())),
            (None, Some(token)) => format!("Bearer {}", token.expose()),
            (Some(_), Some(_)) => {
                let message = "the schema registry takes a password or a bearer token, not both";
                return Err(RegistryError::Invalid(message.to_owned()));
            }
        };
        Ok(Some(header.into()))
    }
}

impl RegistryClient {
    /// Creates a client without connecting.
    ///
    /// # Errors
    /// Fails if the URL or the CA file is invalid, or there are two kinds of credentials.
    pub fn new(options: &RegistryOptions) -> Result<Self, RegistryError> {
        let endpoints = options.url.split(',').map(|url| options.endpoint(url));
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        let urls = endpoints.iter().map(|it| it.to_string().trim_end_matches('/').to_owned());

        let authorization = options.authorization()?;
        let withholds_credentials = authorization.is_some()
            && options.protects_credentials
            && endpoints.iter().any(Endpoint::is_remote_plaintext);

        Ok(Self {
            url: Vec::from_iter(urls).join(","),
            endpoints,
            authorization: if withholds_credentials { None } else { authorization },
            withholds_credentials,
            timeout: options.timeout,
            response_bytes_max: options.response_bytes_max,
            idle: Mutex::default(),
        })
    }

    /// The base URL, without a trailing slash.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Sends a request. `path` is relative to the base URL, with or without a leading slash, and may have a query.
    /// Escape subjects in it with [`encode_segment`].
    ///
    /// # Errors
    /// Fails if the registry is unreachable, rejects the request, or does not respond with JSON.
    pub async fn request(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<RegistryResponse, RegistryError> {
        let body = body.map(|body| Bytes::from(body.to_string()));
        let exchange = Box::pin(self.exchange(method, path.trim_start_matches('/'), body));

        tokio::time::timeout(self.timeout, exchange).await.unwrap_or_else(|_| {
            Err(self.unreachable(format!("no response within {} ms", self.timeout.as_millis())))
        })
    }

    async fn exchange(
        &self,
        method: &str,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<RegistryResponse, RegistryError> {
        let mut headers = vec![("accept", ACCEPTED_TYPES)];
        headers.extend(body.as_ref().map(|_| ("content-type", MEDIA_TYPE)));
        headers.extend(self.authorization.as_ref().map(|it| ("authorization", it.expose())));

        let mut connection = self.connection().await?;
        let path = format!("{}/{path}", connection.base_path);
        let sent = connection.http.send(method, &path, &headers, body.unwrap_or_default()).await;
        let response = sent.map_err(|error| self.unreachable(format_with_causes(&error)))?;

        let status = response.status();
        let status_text = response.status_text();
        let warnings = read_warnings(&response);
        let body = self.read_body(response).await?;

        connection.used_at = Instant::now();
        *self.idle.lock() = Some(connection);

        if !(200..300).contains(&status) {
            return Err(self.rejection(status, &status_text, &body));
        }
        if body.is_empty() {
            return Ok(RegistryResponse { body: Value::Null, warnings });
        }

        let body = serde_json::from_slice(&body)
            .map_err(|error| RegistryError::Malformed(format!("it is not JSON: {error}")))?;
        Ok(RegistryResponse { body, warnings })
    }

    async fn connection(&self) -> Result<Connection, RegistryError> {
        let idle = self.idle.lock().take();
        if let Some(mut connection) = idle.filter(|it| it.used_at.elapsed() < IDLE_TIMEOUT)
            && connection.http.is_reusable().await
        {
            return Ok(connection);
        }

        let mut reasons = Vec::new();
        for endpoint in &self.endpoints {
            let base_path = endpoint.path().trim_end_matches('/').to_owned();
            match endpoint.connect().await {
                Ok(http) => return Ok(Connection { http, base_path, used_at: Instant::now() }),
                Err(error) => reasons.push(format_with_causes(&error)),
            }
        }
        Err(self.unreachable(reasons.join("; ")))
    }

    async fn read_body(&self, response: StreamingResponse) -> Result<Bytes, RegistryError> {
        let max = self.response_bytes_max;

        response.body(max).await.map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => {
                RegistryError::Malformed(format!("it is larger than {max} bytes"))
            }
            _ => self.unreachable(format_with_causes(&error)),
        })
    }

    fn rejection(&self, status: u16, status_text: &str, body: &[u8]) -> RegistryError {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let code = body.get("error_code").and_then(Value::as_u64);
        let code = code.and_then(|code| u32::try_from(code).ok()).unwrap_or_else(|| status.into());

        let mut message = match body.get("message").and_then(Value::as_str) {
            Some(message) => message.to_owned(),
            None => format!("{} responded with {status_text}", self.url),
        };
        if self.withholds_credentials && matches!(status, 401 | 403) {
            message += &format!("; the credentials were not sent, because {} lacks TLS", self.url);
        }

        RegistryError::Api { code, message }
    }

    fn unreachable(&self, reason: String) -> RegistryError {
        RegistryError::Unreachable { url: self.url.clone(), reason }
    }
}

impl fmt::Debug for RegistryClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegistryClient({})", self.url)
    }
}

/// Each header is a JSON string. One that is not is kept as it is.
fn read_warnings(response: &StreamingResponse) -> Vec<String> {
    let headers = response.headers().filter(|(name, _)| *name == WARNING_HEADER);
    let parse = |value: &[u8]| {
        serde_json::from_slice(value).unwrap_or_else(|_| String::from_utf8_lossy(value).into())
    };

    headers.map(|(_, value)| parse(value)).collect()
}

/// Escapes `text` for use as one segment of a URL's path, or as a value in its query.
pub fn encode_segment(text: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_are_rejected_without_quoting_them() {
        for url in [
            "https://user:hunter2@registry",
            "registry:8081/hunter2",
            "file:///hunter2",
            "http://a,hunter2",
        ] {
            let message = RegistryClient::new(&RegistryOptions::new(url)).unwrap_err().to_string();

            assert!(message.starts_with("invalid schema registry URL"), "{message}");
            assert!(!message.contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn protected_credentials_need_tls_or_loopback() {
        for (url, is_sent) in [
            ("http://127.0.0.1:8081", true),
            ("https://registry.invalid", true),
            ("http://registry.invalid", false),
            ("http://localhost,http://registry.invalid", false),
        ] {
            let mut options = RegistryOptions::new(url);
            options.user_info = Some("alice:secret".into());
            options.protects_credentials = true;

            let client = RegistryClient::new(&options).unwrap();
            let rejection = client.rejection(401, "401 Unauthorized", b"").to_string();
            assert_eq!(client.authorization.is_some(), is_sent, "{url}");
            assert_eq!(rejection.contains("were not sent"), !is_sent, "{rejection}");
        }
    }
}
