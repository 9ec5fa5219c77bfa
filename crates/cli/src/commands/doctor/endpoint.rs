//! Identifies the process and protocol at an address that does not respond as a Kafka broker.
//!
//! The probes are a TLS ClientHello, an HTTP request for `/` and, after a failed TLS handshake, an ApiVersions request.
//! They are sent only after a Kafka request has failed.

use std::net::SocketAddr;
use std::time::Duration;

use ottla_client::HostPort;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::timeout;

use super::{Report, Verdict};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds a finding about the service that listens at an address. After a failed TLS handshake, a service that uses TLS
/// is no finding: the handshake's error has the cause.
pub(super) async fn check(address: &HostPort, is_tls_failure: bool, report: &mut Report) {
    let Some(stream) = connect(address).await else {
        if is_loopback(address) {
            explain_failed_connection(address, report);
        }
        return;
    };
    let local = is_local(&stream);
    drop(stream);

    let mut service = identify(address).await;
    if is_tls_failure && service == Service::Tls {
        return;
    }
    if is_tls_failure && service == Service::Closes && is_plaintext_broker(address).await {
        service = Service::PlaintextBroker;
    }

    let (description, advice) = service.describe();
    let owner =
        if local { format!("{} ", describe_port_owner(address.port)) } else { String::new() };
    report.add_with_advice(
        "port",
        Verdict::Failed,
        format!("{address} {description}"),
        format!("{owner}{advice}"),
    );
}

fn explain_failed_connection(address: &HostPort, report: &mut Report) {
    let port = address.port;

    if let Ok(Some(_)) = ottla_sys::port_holder(port) {
        let advice = format!(
            "{} It listens on another address, its queue of new connections is full, or a firewall is in the way; \
             check its `listeners` config and its log.",
            describe_port_owner(port)
        );
        let detail = format!("{address} accepts no connections");
        return report.add_with_advice("port", Verdict::Failed, detail, advice);
    }

    let detail = format!("nothing is listening on port {port} of this machine");
    let advice = "Start a node with `ottla server FILE`, or a throwaway one with `ottla dev`; the `listeners` config \
         sets its port. If the node has exited, the end of its log says why.";
    report.add_with_advice("port", Verdict::Failed, detail, advice);
}

/// A sentence that names the process listening on a local port.
pub fn describe_port_owner(port: u16) -> String {
    let Ok(Some(holder)) = ottla_sys::port_holder(port) else {
        return format!("Port {port} is in use by another process.");
    };
    match holder.process {
        Some((pid, name)) => format!("Process {pid} ({name}) is listening on port {port}."),
        None => format!(
            "A process of user {} is listening on port {port}; run `ss -ltnp` as that user or root to identify it.",
            holder.user
        ),
    }
}

/// Whether connecting to `address` reaches this machine. False if the connection fails or goes through NAT.
pub(super) async fn is_local_address(address: &HostPort) -> bool {
    connect(address).await.is_some_and(|stream| is_local(&stream))
}

/// Whether the host has an IP address of this machine, even if it accepts no connections. Only those can be bound.
pub(super) async fn is_own_host(address: &HostPort) -> bool {
    let lookup = timeout(PROBE_TIMEOUT, lookup_host((address.host.as_str(), 0)));
    let Ok(Ok(mut resolved)) = lookup.await else { return false };

    resolved.any(|local| {
        let socket = if local.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        socket.and_then(|socket| socket.bind(local)).is_ok()
    })
}

/// Whether a process accepts a connection at the address, and then sends something or closes it.
pub(super) async fn responds(address: &HostPort) -> bool {
    identify(address).await != Service::Silent
}

/// Whether the peer is this machine, that is, the local and remote IP addresses are equal.
fn is_local(stream: &TcpStream) -> bool {
    let ip = |address: std::io::Result<SocketAddr>| address.ok().map(|address| address.ip());
    let peer = ip(stream.peer_addr());
    peer.is_some() && ip(stream.local_addr()) == peer
}

fn is_loopback(address: &HostPort) -> bool {
    let ip = address.host.parse::<std::net::IpAddr>();
    address.host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

pub(super) async fn connect(address: &HostPort) -> Option<TcpStream> {
    let connecting = TcpStream::connect((address.host.as_str(), address.port));
    timeout(PROBE_TIMEOUT, connecting).await.ok()?.ok()
}

/// The kind of service, as inferred from its responses.
#[derive(Debug, PartialEq, Eq)]
enum Service {
    Tls,
    PlaintextBroker,
    Http,
    /// Any other service that responds, with the start of its response.
    Other(String),
    /// Closes the connection without responding.
    Closes,
    /// Accepts the connection but never responds.
    Silent,
}

impl Service {
    fn describe(&self) -> (String, &'static str) {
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
async fn identify(address: &HostPort) -> Service {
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
