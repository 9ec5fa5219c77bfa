//! TLS handshakes for accepted and outbound connections, with time and size limits.

use std::fmt;
use std::io;
use std::time::Duration;

use ottla_tls::rustls::{self, pki_types::CertificateDer};
use ottla_tls::{
    ServerTls, cipher_suite_name, distinguished_name, handshake_error_text, protocol_name,
};
use tokio::net::TcpStream;

use crate::tls_halves::NonBlockingSocket;

/// The maximum bytes that a client may send during the handshake. The limit keeps rustls's handshake buffer within 16
/// KiB. The client certificate chain is the largest part; most chains need less than half of the limit.
const CLIENT_HANDSHAKE_BYTES_MAX: usize = 12 << 10;
/// The maximum bytes that a server may send during the handshake, including up to 64 KiB of trusted CA names.
const SERVER_HANDSHAKE_BYTES_MAX: usize = 128 << 10;
/// How many bytes are peeked to select the TLS config: enough for a ClientHello, even with a post-quantum key share.
const CLIENT_HELLO_LEN: usize = 4 << 10;

/// A connection's TLS parameters and the client's certificate.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsPeer {
    /// Protocol as Java prints it, for example `TLSv1.3`.
    pub protocol: &'static str,
    /// Cipher suite as Java prints it, for example `TLS_AES_256_GCM_SHA384`.
    pub cipher_suite: &'static str,
    /// Distinguished name of the client's certificate as Java prints it, if the client presented one.
    pub name: Option<String>,
    /// The client's certificate chain, in DER; empty if the client presented none.
    pub certificates: Vec<CertificateDer<'static>>,
}

impl fmt::Debug for TlsPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {:?}", self.protocol, self.cipher_suite, self.name)
    }
}

impl TlsPeer {
    pub(crate) fn from_session(session: &rustls::Connection) -> Self {
        let certificates = session.peer_certificates().unwrap_or_default().to_vec();
        Self {
            protocol: session.protocol_version().map_or("unknown", protocol_name),
            cipher_suite: session
                .negotiated_cipher_suite()
                .map_or("unknown", |suite| cipher_suite_name(suite.suite())),
            name: certificates.first().and_then(|leaf| distinguished_name(leaf)),
            certificates,
        }
    }
}

#[derive(Debug)]
pub(crate) enum HandshakeError {
    /// One side rejected the other, or the handshake exceeded a limit.
    Rejected(String),
    /// The peer closed the connection, or the network failed. This does not indicate a certificate problem.
    ConnectionLost(io::Error),
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(reason) => f.write_str(reason),
            Self::ConnectionLost(error) => error.fmt(f),
        }
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        Self::ConnectionLost(error)
    }
}

/// Runs a handshake to completion, including sending this side's final message.
pub(crate) async fn complete_handshake(
    stream: &TcpStream,
    session: &mut rustls::Connection,
    timeout: Duration,
) -> Result<(), HandshakeError> {
    with_timeout(timeout, exchange_handshake_messages(stream, session)).await
}

/// The server side of a handshake. The session is created only once the client sends data, so a silent client uses
/// little memory.
pub(crate) async fn accept(
    stream: &TcpStream,
    tls: &ServerTls,
    timeout: Duration,
) -> Result<Box<rustls::Connection>, HandshakeError> {
    let handshake = async {
        stream.readable().await?;
        let config = {
            let mut hello = vec![0; CLIENT_HELLO_LEN];
            let len = stream.peek(&mut hello).await?;
            tls.config_for(hello.get(..len).unwrap_or_default())
        };
        let session = rustls::ServerConnection::new(config)
            .map(|session| Box::new(rustls::Connection::from(session)));
        let mut session =
            session.map_err(|error| HandshakeError::Rejected(describe_error(&error)))?;
        exchange_handshake_messages(stream, &mut session).await?;
        Ok(session)
    };
    with_timeout(timeout, handshake).await
}

async fn with_timeout<T>(
    timeout: Duration,
    handshake: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    let timed_out = || {
        HandshakeError::Rejected(format!("handshake timed out after {} ms", timeout.as_millis()))
    };
    tokio::time::timeout(timeout, handshake).await.unwrap_or_else(|_| Err(timed_out()))
}

async fn exchange_handshake_messages(
    stream: &TcpStream,
    session: &mut rustls::Connection,
) -> Result<(), HandshakeError> {
    let is_server = matches!(session, rustls::Connection::Server(_));
    let mut received = 0;
    let limit = if is_server { CLIENT_HANDSHAKE_BYTES_MAX } else { SERVER_HANDSHAKE_BYTES_MAX };

    loop {
        while session.wants_write() {
            stream.writable().await?;
            ignore_not_ready(session.write_tls(&mut NonBlockingSocket(stream)))?;
        }
        if !session.is_handshaking() {
            return Ok(());
        }

        stream.readable().await?;
        match ignore_not_ready(session.read_tls(&mut NonBlockingSocket(stream)))? {
            Some(0) => {
                return Err(HandshakeError::ConnectionLost(io::ErrorKind::UnexpectedEof.into()));
            }
            Some(len) => received += len,
            None => continue,
        }

        if let Err(error) = session.process_new_packets() {
            // Send the alert to the peer, on a best-effort basis.
            let _ = session.write_tls(&mut NonBlockingSocket(stream));
            return Err(HandshakeError::Rejected(describe_error(&error)));
        }
        if session.is_handshaking() && received > limit {
            let reason = format!("the handshake exceeds {limit} bytes");
            return Err(HandshakeError::Rejected(reason));
        }
    }
}

/// Maps `WouldBlock` and `Interrupted` to `None`: the caller must wait for the socket and try again.
fn ignore_not_ready(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) => match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(None),
            _ => Err(error),
        },
    }
}

fn describe_error(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            "the peer does not speak TLS".to_owned()
        }
        rustls::Error::AlertReceived(alert) => format!("received fatal alert: {alert:?}"),
        rustls::Error::NoCertificatesPresented => "the client presented no certificate".to_owned(),
        other => handshake_error_text(other),
    }
}
