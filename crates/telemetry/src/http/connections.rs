//! Accepts connections for axum, over TLS if the listener has a certificate.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ottla_net::{BoundListener, TlsStream};
use ottla_tls::ServerTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::{AbortHandle, JoinSet};

/// Handshakes that may be under way; a further one ends the oldest, so that idle connections cannot keep probes out.
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Makes a listener of crate `net` usable for axum. Like the Kafka listeners it accepts both address families.
pub(super) struct Connections {
    listener: BoundListener,
    tls: Option<Arc<ServerTls>>,
    /// Connections whose handshake is not done.
    shaking: JoinSet<Option<(Stream, SocketAddr)>>,
    /// Their tasks, oldest first.
    order: VecDeque<AbortHandle>,
}

/// A connection with or without TLS.
pub(super) type Stream = Box<dyn ReadWrite>;

pub(super) trait ReadWrite: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ReadWrite for S {}

impl Connections {
    pub(super) fn new(listener: BoundListener, tls: Option<Arc<ServerTls>>) -> Self {
        Self { listener, tls, shaking: JoinSet::new(), order: VecDeque::new() }
    }
}

impl axum::serve::Listener for Connections {
    type Io = Stream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Stream, SocketAddr) {
        loop {
            let accepted = tokio::select! {
                Some(done) = self.shaking.join_next() => match done {
                    Ok(Some(ready)) => return ready,
                    _ => continue,
                },
                accepted = self.listener.accept() => accepted,
            };
            match (accepted, &self.tls) {
                (Ok((stream, peer)), None) => return (Box::new(stream), peer),
                (Ok((stream, peer)), Some(tls)) => {
                    self.order.retain(|task| !task.is_finished());
                    if HANDSHAKES_MAX <= self.order.len() {
                        self.order.pop_front().inspect(AbortHandle::abort);
                    }
                    let tls = tls.clone();
                    let task = self.shaking.spawn(async move {
                        match TlsStream::accept(stream, &tls, HANDSHAKE_MAX).await {
                            Ok(stream) => Some((Box::new(stream) as Stream, peer)),
                            Err(reason) => {
                                tracing::info!(%peer, %reason, "TLS handshake of the HTTP listener failed");
                                None
                            }
                        }
                    });
                    self.order.push_back(task);
                }
                // Accepting fails if the connection is closed already or no file descriptor is free; an immediate retry
                // would spin.
                (Err(error), _) => {
                    tracing::debug!(%error, "cannot accept for the HTTP listener");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.listener.address())
    }
}
