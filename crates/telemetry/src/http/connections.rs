//! Accepts connections for axum, over TLS if the listener has a certificate.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ottla_net::{BoundListener, TlsStream};
use ottla_tls::ServerTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};

/// Maximum number of concurrent TLS handshakes. At the limit, a new handshake aborts the oldest, so that idle
/// connections cannot lock out health probes.
const MAX_HANDSHAKES: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Adapts a [`BoundListener`] for axum. Like the Kafka listeners, it accepts both IPv4 and IPv6.
pub(super) struct HttpAcceptor {
    listener: BoundListener,
    tls: Option<Arc<ServerTls>>,
    /// TLS handshakes in progress.
    handshakes: JoinSet<Option<(Stream, SocketAddr)>>,
    /// The handshake tasks, oldest first.
    handshake_order: VecDeque<AbortHandle>,
}

/// A connection with or without TLS.
pub(super) type Stream = Box<dyn ReadWrite>;

pub(super) trait ReadWrite: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ReadWrite for S {}

impl HttpAcceptor {
    pub(super) fn new(listener: BoundListener, tls: Option<Arc<ServerTls>>) -> Self {
        Self { listener, tls, handshakes: JoinSet::new(), handshake_order: VecDeque::new() }
    }

    /// Runs a TLS handshake in a task, so that a slow client does not delay the others.
    fn start_handshake(&mut self, stream: TcpStream, peer: SocketAddr, tls: Arc<ServerTls>) {
        self.handshake_order.retain(|task| !task.is_finished());
        if self.handshake_order.len() >= MAX_HANDSHAKES
            && let Some(oldest) = self.handshake_order.pop_front()
        {
            oldest.abort();
        }

        let task = self.handshakes.spawn(async move {
            match TlsStream::accept(stream, &tls, HANDSHAKE_TIMEOUT).await {
                Ok(stream) => Some((Box::new(stream) as Stream, peer)),
                Err(reason) => {
                    tracing::info!(%peer, %reason, "TLS handshake failed on the HTTP listener");
                    None
                }
            }
        });
        self.handshake_order.push_back(task);
    }
}

impl axum::serve::Listener for HttpAcceptor {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        loop {
            let accepted = tokio::select! {
                Some(done) = self.handshakes.join_next() => match done {
                    Ok(Some(ready)) => return ready,
                    // The handshake failed or was aborted.
                    Ok(None) | Err(_) => continue,
                },
                accepted = self.listener.accept() => accepted,
            };

            match (accepted, &self.tls) {
                (Ok((stream, peer)), None) => return (Box::new(stream), peer),
                (Ok((stream, peer)), Some(tls)) => self.start_handshake(stream, peer, tls.clone()),
                // Accept fails if the connection is already closed or no file descriptor is available; retrying
                // immediately would spin.
                (Err(error), _) => {
                    tracing::debug!(%error, "failed to accept a connection on the HTTP listener");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.listener.address())
    }
}
