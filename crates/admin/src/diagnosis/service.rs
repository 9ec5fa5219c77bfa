//! Identifies the service at an address that does not respond as a Kafka broker.
//!
//! The probes are a TLS ClientHello, an HTTP request for `/` and, after a failed TLS handshake, an ApiVersions request.
//! They are sent only after a Kafka request has failed.

use std::time::Duration;

use ottla_client::{Admin, ClientError, Connection, HostPort};
use ottla_net::{CallError, ConnectError};
use ottla_protocol::SaslHandshakeRequest;
use ottla_types::ErrorCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::Failure;

/// The timeout of each connection and each probe.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Names the cause if a bootstrap address has certainly failed because it speaks another protocol than the client.
pub(super) async fn explain_protocol_mismatch(error: &ClientError) -> Option<Failure> {
    let ClientError::NoBroker { tried } = error else { return None };
    let (address, cause) = tried.iter().find(|(_, cause)| may_be_other_protocol(cause))?;

    let service = identify_mismatch(address, is_tls_failure(cause)).await?;
    if !matches!(service, Service::Tls | Service::PlaintextBroker | Service::Http) {
        return None;
    }

    let (description, advice) = service.describe();
    let mut failure = Failure::from(error).with_hint(advice);
    failure.message = format!("{address} {description}: {}", failure.message);
    Some(failure)
}

/// Names the cause if a broker has responded to ApiVersions, but returns no metadata without authentication.
pub(crate) async fn explain_missing_sasl(admin: &Admin, error: &ClientError) -> Option<Failure> {
    let mechanisms = required_mechanisms(admin).await?.join(" or ");
    let message = format!("the listener requires SASL authentication with {mechanisms}");
    let hint = "Pass a client config with security.protocol, sasl.mechanism and the credentials (--command-config).";

    Some(Failure::new(Failure::from(error).exit, message).with_hint(hint))
}

/// The listener's SASL mechanisms, if it has any and this client does not authenticate.
async fn required_mechanisms(admin: &Admin) -> Option<Vec<String>> {
    let options = &admin.client().options().connection;
    if options.login.is_some() {
        return None;
    }

    let address = admin.client().connect_to_any_broker().await.ok()?.address().clone();
    let connection = Connection::open(address, options).await.ok()?;
    let response = connection.send(&SaslHandshakeRequest::default()).await.ok()?;

    let is_sasl = response.error_code == ErrorCode::UnsupportedSaslMechanism.code();
    is_sasl.then(|| response.mechanisms.iter().map(|it| it.as_str().to_owned()).collect())
}

fn may_be_other_protocol(error: &ClientError) -> bool {
    match error {
        ClientError::Call(CallError::TimedOut { .. }) => false,
        ClientError::Call(_) => true,
        other => is_tls_failure(other),
    }
}

/// Whether a TLS handshake failed with any address.
pub(crate) fn is_tls_failure(error: &ClientError) -> bool {
    match error {
        ClientError::NoBroker { tried } => tried.iter().any(|(_, error)| is_tls_failure(error)),
        other => matches!(other, ClientError::Connect(ConnectError::Insecure { .. })),
    }
}

/// The service that a client has failed to use. `None` if both use TLS: the handshake's error then has the cause.
pub(crate) async fn identify_mismatch(address: &HostPort, is_tls_failure: bool) -> Option<Service> {
    match identify(address).await {
        Service::Tls if is_tls_failure => None,
        Service::Closes if is_tls_failure && is_plaintext_broker(address).await => {
            Some(Service::PlaintextBroker)
        }
        service => Some(service),
    }
}

/// Opens a TCP connection, within [`PROBE_TIMEOUT`].
pub(crate) async fn connect(address: &HostPort) -> Option<TcpStream> {
    let connecting = TcpStream::connect((address.host.as_str(), address.port));
    timeout(PROBE_TIMEOUT, connecting).await.ok()?.ok()
}

/// The kind of service, as inferred from its responses.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// Responds with a TLS record.
    Tls,
    /// A broker without TLS, as seen by a client with TLS.
    PlaintextBroker,
    /// An HTTP server.
    Http,
    /// Any other service that responds, with the start of its response.
    Other(String),
    /// Closes the connection without responding.
    Closes,
    /// Accepts the connection but never responds.
    Silent,
}

impl Service {
    /// The predicate of a sentence about the address, and the advice.
    pub(crate) fn describe(&self) -> (String, &'static str) {
        match self {
            Self::Tls => (
                "uses TLS".to_owned(),
                "Pass a file with security.protocol=SSL or SASL_SSL and the trust store via --command-config or \
                 OTTLA_CLIENT_CONFIG. If you already did, the broker rejects this client's certificate.",
            ),
            Self::PlaintextBroker => (
                "does not use TLS, but this client does".to_owned(),
                "Set security.protocol to PLAINTEXT or SASL_PLAINTEXT, or use the port of a TLS listener.",
            ),
            Self::Http => (
                "is an HTTP server, not a Kafka broker".to_owned(),
                "Use the broker's port, or stop that process and start the broker.",
            ),
            Self::Other(prefix) => (
                format!("is not a Kafka broker; it responded with {prefix:?}"),
                "Use the broker's port, or stop that process and start the broker.",
            ),
            Self::Closes => (
                "accepts connections and closes them".to_owned(),
                "Possible causes are a security.protocol that differs from the listener's, a connection limit, or a \
                 proxy whose broker is down; check the broker's log.",
            ),
            Self::Silent => (
                "accepts connections but does not respond".to_owned(),
                "A broker does that while it starts, until the controllers have unfenced it; its log and its /readyz say \
                 what it waits for. Otherwise the process is suspended, or is not a Kafka broker.",
            ),
        }
    }
}

/// Identifies a service by its response to a TLS ClientHello or, failing that, to an HTTP request.
pub(crate) async fn identify(address: &HostPort) -> Service {
    let first = probe(address, &client_hello()).await;
    match classify(&first) {
        service @ (Service::Tls | Service::Http | Service::Other(_)) => service,
        unknown => {
            let second = probe(address, b"GET / HTTP/1.0\r\n\r\n").await;
            match (classify(&second), unknown) {
                (Service::Closes | Service::Silent, Service::Silent) => Service::Silent,
                (service, _) => service,
            }
        }
    }
}

/// Whether an unencrypted ApiVersions request gets a response with its correlation id.
async fn is_plaintext_broker(address: &HostPort) -> bool {
    // The size, API key 18, version 0, correlation id 7 and a null client id.
    const API_VERSIONS: &[u8] = b"\0\0\0\x0a\0\x12\0\0\0\0\0\x07\xff\xff";

    let response = probe(address, API_VERSIONS).await;
    matches!(response.as_deref(), Some([_, _, _, _, 0, 0, 0, 7, ..]))
}

/// Sends `request` and returns the first bytes of the response, or `None` on timeout.
async fn probe(address: &HostPort, request: &[u8]) -> Option<Vec<u8>> {
    let mut stream = connect(address).await?;
    let mut response = vec![0; 64];
    let exchange = async {
        // Write errors are ignored: the read shows whether the service has closed the connection.
        let _ = stream.write_all(request).await;
        stream.read(&mut response).await.unwrap_or(0)
    };
    let len = timeout(PROBE_TIMEOUT, exchange).await.ok()?;
    response.truncate(len);
    Some(response)
}

fn classify(response: &Option<Vec<u8>>) -> Service {
    match response.as_deref() {
        None => Service::Silent,
        Some([]) => Service::Closes,
        // A TLS alert or handshake record of any version.
        Some([0x15 | 0x16, 0x03, ..]) => Service::Tls,
        Some(text) if text.starts_with(b"HTTP/") => Service::Http,
        Some(other) => {
            let line = other.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
            Service::Other(String::from_utf8_lossy(line).into_owned())
        }
    }
}

/// The shortest ClientHello that a TLS server responds to, at least with an alert (RFC 5246, 7.4.1.2). The random
/// field is all zeros, since the handshake is never completed.
fn client_hello() -> Vec<u8> {
    const RANDOM: [u8; 32] = [0; 32];
    let mut hello = vec![0x03, 0x03];
    hello.extend(RANDOM);
    // No session; ECDHE-RSA and RSA with AES-128-GCM; no compression.
    hello.extend([0x00, 0x00, 0x04, 0xc0, 0x2f, 0x00, 0x9c, 0x01, 0x00]);
    let len = u8::try_from(hello.len()).unwrap_or(u8::MAX);
    let mut record = vec![0x16, 0x03, 0x01, 0x00, len + 4, 0x01, 0x00, 0x00, len];
    record.extend(hello);
    record
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_classified_by_response() {
        for (response, service) in [
            (None, Service::Silent),
            (Some(&b""[..]), Service::Closes),
            (Some(b"\x15\x03\x03\x00\x02\x02\x28"), Service::Tls),
            (Some(b"\x16\x03\x03\x00\x40"), Service::Tls),
            (Some(b"HTTP/1.1 400 Bad Request\r\n"), Service::Http),
            (Some(b"SSH-2.0-OpenSSH_9.2\r\n"), Service::Other("SSH-2.0-OpenSSH_9.2".to_owned())),
        ] {
            assert_eq!(classify(&response.map(<[u8]>::to_vec)), service);
        }
    }

    #[test]
    fn client_hello_has_consistent_lengths() {
        let hello = client_hello();
        assert_eq!(hello.len(), 5 + usize::from(hello[4]));
        assert_eq!(hello.len(), 9 + usize::from(hello[8]));
    }
}
